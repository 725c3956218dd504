//! Verifies that the conformance suites detect defects. Each mutant of the reference plugin must
//! fail its designated case with the expected text. To run only the mutants of one case, pass the
//! case's name as a filter.
//!
//! Without `TEST_SIZE=full` or a filter, one mutant in eight runs. The cases for transport faults
//! need sockets, so they use the mutants of [`pool`] and [`streaming`]. The suite first runs
//! against the correct pool.
//!
//! With `LAZY_POOL=1`, this test instead runs the suite against the correct pool that detects a
//! closed connection only on use, and prints the suite's summary.

mod basic;
mod flaky;
mod pool;
mod streaming;
#[path = "shared/size.rs"]
mod test_size;

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use libtest_mimic::{Arguments, Completion, Failed, Trial};
use sink_testkit::__private::mutants;
use sink_testkit::conformance::{
    Adapter, Capability, Case, Checked, Clock, Failure, FailureKind, Profile, cases_of, run_case,
};
use sink_testkit::reference::ReferenceAdapter;

use self::basic::{BasicAdapter, Limitation};
use self::flaky::FlakyAdapter;
use self::pool::{Detection, LOGIN, Login, MUTANTS, PoolAdapter, SILENT};
use self::streaming::{ResponseEnd, STALLS, StreamingAdapter};
use self::test_size::sized;

/// All cases use this seed, so that failures are reproducible.
const SEED: u64 = 1;

/// A case id, and whether the rule is the case's inverse. The inverse applies to a profile that
/// does not declare the case's capability.
type Rule = (&'static str, bool);

const BODIES: &str = "receive_matches_what_was_sent";
const WAITS: &str = "receive_waits_for_a_first_message";
const MANY_HELD: &str = "lease_expires_behind_held_deliveries";
const OPEN_RECEIVE: &str = "ack_does_not_wait_for_a_receive";

/// The source cases that must also detect their mutants with a [basic] fixture.
const BASIC_CASES: [&str; 6] = [
    BODIES,
    WAITS,
    "lease_lasts_while_a_delivery_is_kept",
    MANY_HELD,
    OPEN_RECEIVE,
    "settlement_after_a_restart_affects_no_other_message",
];

const LAZY_POOL: PoolAdapter = PoolAdapter {
    detection: Detection::OnUse,
    ..PoolAdapter::CORRECT
};

/// Its handshake alone exceeds the short timeout of the transport faults.
const BUSY_POOL: PoolAdapter = PoolAdapter {
    handshake: Duration::from_millis(700),
    ..PoolAdapter::CORRECT
};

fn main() -> ExitCode {
    if std::env::var_os("LAZY_POOL").is_some() {
        return sink_testkit::conformance::main(LAZY_POOL, 0);
    }

    let correct_pool = sink_testkit::conformance::main(PoolAdapter::CORRECT, 40);
    match run_mutants() {
        ExitCode::SUCCESS => correct_pool,
        failure => failure,
    }
}

fn run_mutants() -> ExitCode {
    let mut arguments = Arguments::from_args();
    // The pool's cases spend most of their time waiting, so many can run in parallel.
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    arguments.test_threads = Some(arguments.test_threads.unwrap_or(12).min(6 * cores));
    let runs_all = sized(arguments.filter.is_some(), true);
    let profiles = ReferenceAdapter::honest().profiles();
    let cases = profiles.iter().flat_map(cases_of);
    let rules = cases.flat_map(|case| [(case.id, false), (case.id, case.has_inverse())]);
    let mut unbroken: BTreeSet<Rule> = rules.collect();

    let mut trials = match runs_all {
        true => pool_trials().into_iter().chain(repeat_trials()).collect(),
        false => vec![Trial::ignorable_test("the other mutants", || {
            Ok(Completion::ignored_with("needs TEST_SIZE=full"))
        })],
    };
    for mutant in MUTANTS {
        unbroken.remove(&(mutant.case, false));
    }
    trials.extend(streaming_trials());
    unbroken.remove(&(STALLS, false));
    trials.extend(basic_trials());
    trials.extend(limitation_trials());
    trials.extend(undeclared_trials());
    for (index, mutant) in mutants().enumerate() {
        let adapter = mutant.adapter();
        let (profile, case) = found(&adapter, mutant.mode, mutant.case);
        unbroken.remove(&(case.id, case.is_inverted(&profile)));
        let adapter: Arc<dyn Adapter> = Arc::new(adapter);
        let name = format!("{}: {}", mutant.case, mutant.fault);
        if runs_all || index.is_multiple_of(8) {
            trials.push(Trial::test(name, move || {
                let result = run_case(&adapter, &profile, &case, SEED);
                is_noticed(mutant.case, mutant.says, result)
            }));
        }
    }

    trials.push(Trial::test(
        "every rule has a mutant",
        move || match unbroken.is_empty() {
            true => Ok(()),
            false => Err(format!(
                "no mutant breaks the rule (false) or inverse (true) of {unbroken:?}"
            )
            .into()),
        },
    ));
    libtest_mimic::run(&arguments, trials).exit_code()
}

/// Returns the tests of the pool's mutants, and of its correct variants.
fn pool_trials() -> Vec<Trial> {
    let run = |pool: PoolAdapter, case: &Case| {
        let adapter: Arc<dyn Adapter> = Arc::new(pool);
        run_case(&adapter, &adapter.profiles()[0], case, SEED)
    };
    let logging_in = |pool| PoolAdapter {
        login: Some(Login::Required),
        ..pool
    };

    let mut trials = Vec::new();
    for case in cases_of(&PoolAdapter::CORRECT.profiles()[0]) {
        let correct = match case.id {
            LOGIN => vec![logging_in(PoolAdapter::CORRECT), logging_in(LAZY_POOL)],
            SILENT => vec![LAZY_POOL, BUSY_POOL],
            _ if case.capabilities.contains(&Capability::Proxy) => vec![LAZY_POOL],
            _ => Vec::new(),
        };
        for pool in correct {
            let name = format!("{}: {pool:?} passes", case.id);
            trials.push(Trial::test(name, move || Ok(run(pool, &case)?)));
        }

        for mutant in MUTANTS.iter().filter(|it| it.case == case.id) {
            let name = format!("{}: {:?}", case.id, mutant.pool);
            trials.push(Trial::test(name, move || {
                is_noticed(case.id, mutant.says, run(mutant.pool, &case))
            }));
        }
    }
    trials
}

/// Returns the tests of the correct streaming source and of its mutant.
fn streaming_trials() -> [Trial; 2] {
    let run = |end| {
        let adapter: Arc<dyn Adapter> = Arc::new(StreamingAdapter(end));
        let profile = adapter.profiles().remove(0);
        let case = cases_of(&profile).into_iter().find(|it| it.id == STALLS);
        run_case(&adapter, &profile, &case.expect("the case exists"), SEED)
    };

    [
        Trial::test(format!("{STALLS}: the correct source passes"), move || {
            Ok(run(ResponseEnd::Close)?)
        }),
        Trial::test(format!("{STALLS}: a silence ends a response"), move || {
            is_noticed(STALLS, "the attempt", run(ResponseEnd::Silence))
        }),
    ]
}

/// Returns the tests of the mutants that a basic fixture must suffice to detect.
fn basic_trials() -> impl Iterator<Item = Trial> {
    let mutants = mutants().filter(|mutant| BASIC_CASES.contains(&mutant.case));
    mutants.map(|mutant| {
        let name = format!("{}: {}, with a basic fixture", mutant.case, mutant.fault);
        Trial::test(name, || {
            let adapter = BasicAdapter(mutant.adapter(), None);
            let result = run_in(adapter, mutant.mode, mutant.case, |_| {});
            is_noticed(mutant.case, mutant.says, result)
        })
    })
}

/// Returns the tests in which a limitation of a broker or its fixture fails no correct source.
fn limitation_trials() -> [Trial; 8] {
    [
        (BODIES, Limitation::RejectsBinary, None),
        (BODIES, Limitation::PanicsOnBinary, None),
        (BODIES, Limitation::ReplacesBinary, None),
        (BODIES, Limitation::CountsHeader, None),
        (OPEN_RECEIVE, Limitation::ShortWait, None),
        (WAITS, Limitation::ShortWait, None),
        (MANY_HELD, Limitation::FewUnsettled, None),
        (
            "lease_settings_are_bounded",
            Limitation::FixedLease,
            Some(FailureKind::NotApplicable),
        ),
    ]
    .map(|(case, limitation, expected)| {
        Trial::test(format!("{case}: {limitation:?} passes"), move || {
            let adapter = BasicAdapter(ReferenceAdapter::honest(), Some(limitation));
            let result = run_in(adapter, "plain-single", case, |_| {});
            match result.as_ref().err().map(Failure::kind) == expected {
                true => Ok(()),
                false => Err(format!("expected {expected:?}; observed {result:?}").into()),
            }
        })
    })
}

/// Returns the tests in which a failure names a capability that a correct source has not declared.
fn undeclared_trials() -> [Trial; 4] {
    [
        (
            "plain-single",
            "receive_groups_each_get_all",
            Capability::Groups,
        ),
        (
            "plain-single",
            "retry_after_comes_when_its_delay_is_over",
            Capability::Delay,
        ),
        (
            "plain-single",
            "redrive_takes_only_what_is_spent",
            Capability::DropAtCapIsDead,
        ),
        (
            "log",
            "retry_brings_the_same_message_back",
            Capability::Copies,
        ),
    ]
    .map(|(mode, case, capability)| {
        Trial::test(
            format!("{case}: {capability:?} is not declared"),
            move || {
                let result = run_in(ReferenceAdapter::honest(), mode, case, |profile| {
                    profile.capabilities.remove(&capability);
                });
                is_noticed(case, &format!("declare Capability::{capability:?}"), result)
            },
        )
    })
}

/// Returns the tests that only a failure of timing is repeated, and only on a real clock.
fn repeat_trials() -> [Trial; 4] {
    [
        (OPEN_RECEIVE, Clock::Real, 1, true),
        (OPEN_RECEIVE, Clock::Real, 3, false),
        (OPEN_RECEIVE, Clock::Paused, 1, false),
        (BODIES, Clock::Real, 1, false),
    ]
    .map(|(case, clock, broken_attempts, passes)| {
        let name = format!("{case}: a defect in {broken_attempts} attempts, with Clock::{clock:?}");
        Trial::test(name, move || {
            let mutant = mutants().find(|mutant| mutant.case == case);
            let mutant = mutant.expect("every rule has a mutant");
            let adapter = FlakyAdapter::new(mutant, broken_attempts);

            let result = run_in(adapter, mutant.mode, case, |profile| profile.clock = clock);
            match passes {
                true => Ok(result?),
                false => is_noticed(case, mutant.says, result),
            }
        })
    })
}

/// Runs a case in one mode of an adapter, after changing that mode's profile.
fn run_in(adapter: impl Adapter, mode: &str, id: &str, change: impl Fn(&mut Profile)) -> Checked {
    let (mut profile, case) = found(&adapter, mode, id);
    change(&mut profile);
    let adapter: Arc<dyn Adapter> = Arc::new(adapter);
    run_case(&adapter, &profile, &case, SEED)
}

/// Returns the case with this id, and the profile of this mode that has it.
fn found(adapter: &impl Adapter, mode: &str, id: &str) -> (Profile, Case) {
    let in_mode = adapter.profiles().into_iter();
    let mut in_mode = in_mode.filter(|profile| profile.mode == mode);
    let found = in_mode.find_map(|profile| {
        let case = cases_of(&profile).into_iter().find(|case| case.id == id)?;
        Some((profile, case))
    });
    found.expect("the mode has this case")
}

fn is_noticed(case: &str, says: &str, result: Checked) -> Result<(), Failed> {
    let seen = match result {
        // A failure of the fixture or of the suite proves nothing.
        Err(failure) if failure.kind() == FailureKind::Subject => failure.to_string(),
        Err(failure) => return Err(format!("`{case}` proves nothing: {failure}").into()),
        Ok(()) => return Err(format!("`{case}` does not notice").into()),
    };
    // Every secret of the reference plugin contains this text.
    if seen.contains("s3cret") {
        return Err(format!("`{case}` repeats a secret").into());
    }
    match seen.contains(says) {
        true => Ok(()),
        false => Err(format!("`{case}` has to say `{says}`, and says: {seen}").into()),
    }
}
