//! Tests of the conformance suite's runner.

#![allow(clippy::panic, reason = "a case that panics is one of the subjects")]

mod small_fixtures;

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use libtest_mimic::Arguments;

use super::case::CaseFn;
use super::progress::Progress;
use super::run::{THREAD_TIMEOUT, run_case_within};
use super::runner::{Play, Report, play_all};
use super::{Adapter, Case, Checked, Clock, Failure, FailureKind, Fault, cases_of};
use crate::reference::ReferenceAdapter;

fn broken() -> Checked {
    Err(Failure::new("deliver", "Ok", "an error"))
}

fn not_there() -> Checked {
    Err(Failure::not_applicable("the schema has no table"))
}

fn without_fixture() -> Checked {
    Err(Failure::of_kit("build the fixture", "no server listens"))
}

/// A function that returns a case's result, and the reason if the case is listed as a divergence.
type Ending = (fn() -> Checked, Option<&'static str>);

/// Runs these cases and returns the result of the run. At least `expected` cases must run.
fn run(plays: &[Ending], expected: usize, filter: Option<&str>) -> Result<(), String> {
    output(plays, expected, filter).map(drop)
}

/// Like [`run`], but returns the harness's output.
fn output(plays: &[Ending], expected: usize, filter: Option<&str>) -> Result<String, String> {
    let plays = plays.iter().enumerate().map(|(number, (run, divergence))| {
        let run = *run;
        Play {
            name: format!("mode::case-{number}"),
            rule: "a rule",
            is_optional: true,
            divergence: *divergence,
            gaps: [].into(),
            run: Box::new(move |_, _| run()),
        }
    });
    // Some of these tests fail on purpose, so their output goes to a temporary file.
    let log = tempfile::NamedTempFile::new().unwrap();
    let arguments = Arguments {
        filter: filter.map(str::to_owned),
        logfile: Some(log.path().display().to_string()),
        ..Arguments::default()
    };
    play_all(arguments, plays.collect(), expected, Report::default())?;
    Ok(std::fs::read_to_string(log).unwrap())
}

#[test]
fn a_case_that_does_not_apply_is_listed_only_in_a_filtered_run() {
    for (filter, ignored) in [(None, 0), (Some("case"), 1)] {
        let output = output(&[(|| Ok(()), None), (not_there, None)], 1, filter).unwrap();
        let totals = format!("1 passed; 0 failed; {ignored} ignored");
        assert!(output.contains(&totals), "{output}");
    }
}

#[test]
fn a_run_fails_for_a_case_that_fails_and_for_one_that_is_not_played() {
    let passes = (|| Ok(())) as fn() -> Checked;
    let known = Some("the emulator does otherwise");
    let failed = Err("1 cases failed".to_owned());
    let played = |played, expected| {
        Err(format!(
            "only {played} cases ran, but the minimum is {expected}: find the case that no \
             longer applies, or lower the argument of `conformance::main`"
        ))
    };
    assert_eq!(run(&[(passes, None), (not_there, None)], 1, None), Ok(()));
    assert_eq!(run(&[(passes, None), (broken, None)], 2, None), failed);
    assert_eq!(run(&[(without_fixture, None)], 1, None), failed);
    assert_eq!(
        run(&[(passes, None), (not_there, None)], 2, None),
        played(1, 2)
    );
    assert_eq!(run(&[(passes, None), (passes, None)], 1, None), Ok(()));
    assert_eq!(run(&[], 1, None), played(0, 1));
    // The minimum number of cases does not apply to a filtered run.
    assert_eq!(
        run(&[(passes, None), (passes, None)], 2, Some("case-1")),
        Ok(())
    );
    // A listed divergence must fail, and the failure must be attributed to the plugin.
    assert_eq!(run(&[(broken, known)], 1, None), Ok(()));
    assert_eq!(run(&[(passes, known)], 1, None), failed);
    assert_eq!(run(&[(not_there, known)], 1, None), failed);
    assert_eq!(run(&[(without_fixture, known)], 1, None), failed);
}

#[test]
fn a_divergence_need_not_show_in_every_run() {
    static RUNS: AtomicUsize = AtomicUsize::new(0);
    let fails_the_fifth_time = || match RUNS.fetch_add(1, Ordering::Relaxed) % 5 {
        4 => broken(),
        _ => Ok(()),
    };
    let known = Some("the emulator has a race");
    assert_eq!(run(&[(fails_the_fifth_time, known)], 1, None), Ok(()));
    assert_eq!(RUNS.load(Ordering::Relaxed), 5);
    assert_eq!(run(&[(fails_the_fifth_time, None)], 1, None), Ok(()));
    assert_eq!(RUNS.load(Ordering::Relaxed), 6);
}

/// Runs a case that is expected to fail, and returns the kind and text of its failure.
fn played(run: CaseFn) -> (FailureKind, String) {
    played_within(Duration::from_secs(60), run)
}

fn played_within(limit: Duration, run: CaseFn) -> (FailureKind, String) {
    let adapter: Arc<dyn Adapter> = Arc::new(ReferenceAdapter::honest());
    let profile = adapter.profiles().remove(0);
    let case = Case::new("a_case", "a rule", run);
    let failure =
        run_case_within(limit, &adapter, &profile, &case, 1, &Progress::new()).unwrap_err();
    (failure.kind(), failure.to_string())
}

#[test]
fn a_case_that_hangs_names_its_step() {
    let waits = played(|context| {
        context.step("deliver");
        Box::pin(pending())
    });
    let text = "deliver`: expected completion within 86400s; observed still running";
    assert_eq!(waits, (FailureKind::Subject, format!("hangs at `{text}")));
    // This case blocks its thread, so no timeout on its runtime can end it.
    let blocks = played_within(Duration::from_secs(1), |context| {
        context.step("deliver");
        loop {
            std::thread::park();
        }
    });
    let text = "deliver`: expected completion within 1s of real time; observed still running";
    assert_eq!(blocks, (FailureKind::Subject, format!("hangs at `{text}")));
}

#[test]
fn only_a_timing_failure_on_a_real_clock_is_repeated() {
    static RUNS: AtomicUsize = AtomicUsize::new(0);
    let late: CaseFn = |_| Box::pin(async { broken().map_err(Failure::timing) });
    let wrong: CaseFn = |_| Box::pin(async { broken() });
    let late_once: CaseFn = |_| {
        Box::pin(async {
            match RUNS.fetch_add(1, Ordering::Relaxed) {
                0 => broken().map_err(Failure::timing),
                _ => Ok(()),
            }
        })
    };

    for (clock, run, passes, repeats) in [
        (Clock::Real, late_once, true, 1),
        (Clock::Real, late, false, 2),
        (Clock::Real, wrong, false, 0),
        (Clock::Paused, late, false, 0),
    ] {
        let adapter: Arc<dyn Adapter> = Arc::new(ReferenceAdapter::honest());
        let (mut profile, progress) = (adapter.profiles().remove(0), Progress::new());
        profile.clock = clock;
        let case = Case::new("a_case", "a rule", run);

        let result = run_case_within(THREAD_TIMEOUT, &adapter, &profile, &case, 1, &progress);
        let repeated = progress.coverage().repeated_after.len();
        assert_eq!((result.is_ok(), repeated), (passes, repeats));
    }
}

#[test]
fn what_proves_nothing_is_no_pass_and_no_fault_of_the_subject() {
    let unplayed = played(|context| {
        Box::pin(async {
            // The case sends no request, so the fault is never injected.
            context.producer().await?.inject(Fault::Throttle(None))
        })
    });
    let panics = played(|_| Box::pin(async { panic!("a bug of the case") }));
    for ((kind, text), reason) in [
        (unplayed, "no fault was injected"),
        (panics, "the case panicked"),
    ] {
        assert_eq!(kind, FailureKind::Kit, "{text}");
        assert!(text.contains(reason), "{text}");
    }
}

#[test]
fn a_case_whose_fault_does_nothing_passes_but_proves_nothing() {
    let is_proved = |adapter: ReferenceAdapter, mode: &str, id: &str| {
        let adapter: Arc<dyn Adapter> = Arc::new(adapter);
        let profiles = adapter.profiles().into_iter();
        let mut found = profiles.filter(|it| it.mode == mode).filter_map(|profile| {
            let case = cases_of(&profile).into_iter().find(|case| case.id == id)?;
            Some((profile, case))
        });
        let ((profile, case), progress) = (found.next().unwrap(), Progress::new());

        let result = run_case_within(THREAD_TIMEOUT, &adapter, &profile, &case, 1, &progress);
        assert_eq!(result, Ok(()), "{id}");
        progress.coverage().unchecked.is_empty()
    };

    let with_sinks = [
        "a_restart_of_the_destination_needs_no_rebuild",
        "an_idle_connection_that_was_closed_is_replaced",
        "a_replaced_connection_logs_in_again",
        "a_failover_needs_no_rebuild",
        "a_write_that_the_broker_rejects_is_not_acknowledged",
        "dead_letter_that_is_rejected_keeps_the_original",
        "dead_letter_that_is_rejected_adds_no_attempt",
        "late_settlement_leaves_the_message_to_its_holder",
    ];
    let pushed = [
        "resume_after_a_restart_of_the_broker",
        "recovery_waits_for_a_missing_queue",
        "recovery_reports_a_deleted_queue_and_resumes",
        "recovery_skips_nothing_in_a_replaced_queue",
        "settlement_after_a_cut_affects_no_other_message",
        "settlement_after_a_restart_affects_no_other_message",
        "settlement_after_a_deletion_affects_no_other_message",
    ];
    for (mode, ids) in [("plain-single", &with_sinks[..]), ("push", &pushed[..])] {
        for id in ids {
            assert!(is_proved(ReferenceAdapter::honest(), mode, id), "{id}");
            let inert = ReferenceAdapter::with_inert_fixture();
            assert!(!is_proved(inert, mode, id), "{id}");
        }
    }
}
