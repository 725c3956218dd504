//! Runs the conformance cases as tests and prints the result.

mod extra;
mod gap;
mod report;
mod threads;

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use libtest_mimic::{Arguments, Completion, Failed, Trial};

pub use self::extra::ExtraCase;
use self::gap::Gap;
pub(super) use self::report::Report;
use super::cases_of;
use super::failure::{Checked, Failure, FailureKind};
use super::fixture::Adapter;
use super::progress::Progress;
use super::run::{THREAD_TIMEOUT, run_case, run_case_within};

/// The number of runs that a listed divergence must pass before it counts as fixed. One run is not
/// enough, because the divergence may depend on a race in the server.
const DIVERGENCE_RUNS: usize = 5;

/// A case in one mode of an adapter.
pub(super) struct Play {
    /// The test's name, in the form `mode::case`.
    pub(super) name: String,
    pub(super) rule: &'static str,
    /// Whether the case can turn out not to apply.
    pub(super) is_optional: bool,
    /// The reason why the case must fail, if it is listed as a divergence.
    pub(super) divergence: Option<&'static str>,
    /// The declarations that the case needs and the mode lacks.
    pub(super) gaps: BTreeSet<Gap>,
    pub(super) run: Box<Run>,
}

/// Runs a case with a seed.
type Run = dyn Fn(u64, &Progress) -> Checked + Send;

impl Play {
    /// Runs the case once, and records its result. A listed divergence is repeated until it fails,
    /// up to `DIVERGENCE_RUNS` times.
    fn complete(&self, seed: Option<u64>, report: &Mutex<Report>) -> Result<Completion, Failed> {
        let Self { name, rule, .. } = self;
        let (seed, progress) = (seed.unwrap_or_else(|| seed_of(name)), Progress::new());

        let runs = self.divergence.map_or(1, |_| DIVERGENCE_RUNS);
        let mut result = (0..runs).try_for_each(|_| (self.run)(seed, &progress));
        // A server can also diverge by ignoring the fixture's fault.
        if self.divergence.is_some() && progress.coverage().ended_unproved {
            result = result.and(Err(Failure::new("the fault", "an effect", "none")));
        }
        lock(report).record(name, &self.gaps, &result, progress.coverage());

        judged(result, self.divergence).map_err(|text| {
            format!("{name}\nrule: {rule}\n{text}\nseed: CONFORMANCE_SEED={seed}").into()
        })
    }
}

/// Returns a seed that is the same in every run, but differs between the modes of a case.
fn seed_of(test: &str) -> u64 {
    test.bytes().fold(0, |seed: u64, byte| {
        seed.wrapping_mul(31).wrapping_add(byte.into())
    })
}

/// Runs the conformance suite as the main function of a test target.
///
/// Set `harness = false` for the target in `Cargo.toml`, and call it like this:
///
/// ```no_run
/// use sink_testkit::reference::ReferenceAdapter;
///
/// fn main() -> std::process::ExitCode {
///     sink_testkit::conformance::main(ReferenceAdapter::honest(), 549)
/// }
/// ```
///
/// Each case is a test named `mode::case` and takes the usual arguments of `cargo test`. A case
/// that does not apply to a mode is counted in the summary. A run with a filter instead lists
/// such a case as ignored, with the reason. An unfiltered run fails if fewer than `minimum` cases
/// run in all modes together, so that lost coverage is noticed.
///
/// The suite raises the process's soft limit of open files. It runs 16 cases at once, or the number
/// in `--test-threads` or `RUST_TEST_THREADS`, but at most eight per core, and fewer if their
/// connections would exceed that limit.
///
/// The run stops early if a simple delivery cannot be read back. It ends with a summary of the
/// rules that no mode proved, which separates those that the plugin does not claim from those that
/// the fixture cannot show, and names the fixture method to implement next.
///
/// | Variable | Effect |
/// |---|---|
/// | `CONFORMANCE_SEED` | Replaces the fixed seed of each case. Every failure prints the seed that it used. |
/// | `REQUIRE_LIVE=1`, `<ADAPTER>_REQUIRE_LIVE=1` | Fails the run if the adapter is unavailable. Otherwise the suite is reported as ignored, with the reason. |
pub fn main(adapter: impl Adapter, minimum: usize) -> ExitCode {
    main_with(adapter, minimum, Vec::new())
}

/// Like [`main`], with cases that only this plugin has.
pub fn main_with(adapter: impl Adapter, minimum: usize, extra: Vec<ExtraCase>) -> ExitCode {
    let adapter: Arc<dyn Adapter> = Arc::new(adapter);
    let mut arguments = Arguments::from_args();
    arguments.test_threads = Some(threads::count(arguments.test_threads));

    let result = match adapter.unavailable() {
        Some(reason) if has_to_run(adapter.name()) => {
            Err(format!("the suite is required but cannot run: {reason}"))
        }
        Some(reason) => {
            let suite = Trial::ignorable_test(adapter.name(), move || {
                Ok(Completion::ignored_with(format!("0 cases ran: {reason}")))
            });
            drop(libtest_mimic::run(&arguments, vec![suite]));
            Ok(())
        }
        None => first_pass(&adapter, &arguments).and_then(|()| {
            let report = Report::new(&adapter.profiles());
            let mut plays = plays(&adapter);
            plays.extend(extra.into_iter().map(ExtraCase::into_play));
            play_all(arguments, plays, minimum, report)
        }),
    };

    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(text) => {
            eprintln!("{}: {text}", adapter.name());
            ExitCode::FAILURE
        }
    }
}

/// Runs the first case in every mode before an unfiltered run. If that case fails, the results of
/// the others would be meaningless.
fn first_pass(adapter: &Arc<dyn Adapter>, arguments: &Arguments) -> Result<(), String> {
    if !runs_all(arguments) {
        return Ok(());
    }

    let threads = arguments.test_threads.unwrap_or(1);
    let results = threads::map(threads, adapter.profiles(), |profile| {
        let first = cases_of(&profile)[0];
        run_case(adapter, &profile, &first, 1).map_err(|failure| {
            let (mode, id) = (&profile.mode, first.id);
            format!("the first case failed, so no other case ran: {mode}::{id}: {failure}")
        })
    });
    results.into_iter().collect()
}

fn runs_all(arguments: &Arguments) -> bool {
    let is_filtered = arguments.filter.is_some() || !arguments.skip.is_empty() || arguments.ignored;
    !is_filtered && !arguments.list && !arguments.bench
}

fn plays(adapter: &Arc<dyn Adapter>) -> Vec<Play> {
    let mut plays = Vec::new();
    for profile in adapter.profiles() {
        let divergences = adapter.divergences(&profile);
        for case in cases_of(&profile) {
            let (adapter, profile) = (Arc::clone(adapter), profile.clone());
            let divergence = divergences.iter().find(|known| known.case == case.id);
            plays.push(Play {
                name: format!("{}::{}", profile.mode, case.id),
                rule: case.rule,
                is_optional: case.is_optional || case.played_by(&profile).is_err(),
                divergence: divergence.map(|known| known.reason),
                gaps: Gap::of_case(&case, &profile),
                run: Box::new(move |seed, progress| {
                    run_case_within(THREAD_TIMEOUT, &adapter, &profile, &case, seed, progress)
                }),
            });
        }
    }
    plays
}

fn has_to_run(name: &str) -> bool {
    let own = format!("{}_REQUIRE_LIVE", name.to_uppercase().replace('-', "_"));
    let is_set = |name: &str| std::env::var(name).is_ok_and(|value| value == "1");
    is_set("REQUIRE_LIVE") || is_set(&own)
}

pub(super) fn play_all(
    arguments: Arguments,
    plays: Vec<Play>,
    minimum: usize,
    report: Report,
) -> Result<(), String> {
    let seed = match std::env::var("CONFORMANCE_SEED") {
        Err(_) => None,
        Ok(seed) => Some(
            seed.parse()
                .map_err(|_| format!("CONFORMANCE_SEED must be a number from 0 to {}", u64::MAX))?,
        ),
    };

    // Install the subscriber before any case starts. A span that a case first used during the
    // installation would stay disabled.
    if !tracing::dispatcher::has_been_set() {
        drop(super::observe::Observer::new().listen());
    }

    let report = Arc::new(Mutex::new(report));
    let trials = threads::map(arguments.test_threads.unwrap_or(1), plays, |play| {
        let (name, report) = (play.name.clone(), Arc::clone(&report));
        if !play.is_optional || play.divergence.is_some() || !runs_all(&arguments) {
            return Some(Trial::ignorable_test(name, move || {
                play.complete(seed, &report)
            }));
        }

        // The harness cannot withdraw a test, so this case runs before it is listed.
        match play.complete(seed, &report) {
            Ok(Completion::Ignored { .. }) => None,
            result => Some(Trial::ignorable_test(name, || result)),
        }
    });
    let conclusion = libtest_mimic::run(&arguments, trials.into_iter().flatten().collect());

    let report = lock(&report);
    let played = report.cases_run;
    if conclusion.has_failed() {
        return Err(format!("{} cases failed", conclusion.num_failed));
    }
    let are_all = conclusion.num_filtered_out == 0 && !arguments.list && !arguments.bench;
    if are_all {
        println!("{report}");
    }
    if are_all && played < minimum {
        return Err(format!(
            "only {played} cases ran, but the minimum is {minimum}: find the case that no \
             longer applies, or lower the argument of `conformance::main`"
        ));
    }
    Ok(())
}

fn lock(report: &Mutex<Report>) -> MutexGuard<'_, Report> {
    report.lock().unwrap_or_else(PoisonError::into_inner)
}

fn is_not_applicable(failure: &Failure) -> bool {
    failure.kind() == FailureKind::NotApplicable
}

/// Converts the result of a case into the result of its test.
fn judged(result: Checked, divergence: Option<&str>) -> Result<Completion, String> {
    match (result, divergence) {
        (Ok(()), None) => Ok(Completion::Completed),
        (Err(failure), None) if is_not_applicable(&failure) => Ok(Completion::ignored_with(
            format!("not applicable: {failure}"),
        )),
        (Err(failure), None) => Err(failure.to_string()),
        (Err(failure), Some(reason)) if failure.kind() == FailureKind::Subject => Ok(
            Completion::ignored_with(format!("known divergence: {reason}")),
        ),
        // A failure of the fixture or the suite does not show that the server diverges.
        (Err(failure), Some(_)) if failure.kind() == FailureKind::Kit => Err(failure.to_string()),
        (_, Some(reason)) => Err(format!(
            "it is listed as a divergence, `{reason}`, and does not fail: remove it from the list"
        )),
    }
}
