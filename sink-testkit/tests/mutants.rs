//! Verifies that the conformance suites detect defects. Each mutant of the reference plugin must
//! fail its designated case with the expected text. To run only the mutants of one case, pass the
//! case's name as a filter.
//!
//! Without `TEST_SIZE=full` or a filter, one mutant in eight runs and the others are ignored. The
//! cases for transport faults need sockets, so they use the mutants of [`pool`].
//!
//! With `LAZY_POOL=1`, this test instead runs the suite against the correct pool that detects a
//! closed connection only on use, and prints the suite's summary.

mod pool;
#[path = "shared/size.rs"]
mod test_size;

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::sync::Arc;

use libtest_mimic::{Arguments, Completion, Failed, Trial};
use sink_testkit::conformance::{
    Adapter, Capability, Case, Checked, FailureKind, Profile, cases_of, run_case,
};
use sink_testkit::reference::{Mutant, ReferenceAdapter, mutants};

use self::pool::{Detection, MUTANTS, PoolAdapter};
use self::test_size::sized;

/// All cases use this seed, so that failures are reproducible.
const SEED: u64 = 1;

/// A case id, and whether the rule is the case's inverse. The inverse applies to a profile that
/// does not declare the case's capability.
type Rule = (&'static str, bool);

fn main() -> ExitCode {
    if std::env::var_os("LAZY_POOL").is_some() {
        let (detection, bug) = (Detection::OnUse, None);
        return sink_testkit::conformance::main(PoolAdapter { detection, bug }, 0);
    }
    let mut arguments = Arguments::from_args();
    // The pool's cases spend most of their time waiting, so many can run in parallel.
    arguments.test_threads.get_or_insert(12);
    let runs_all = sized(arguments.filter.is_some(), true);
    let profiles = ReferenceAdapter::honest().profiles();
    let cases = profiles.iter().flat_map(cases_of);
    let rules = cases.flat_map(|case| [(case.id, false), (case.id, case.has_inverse())]);
    let mut unbroken: BTreeSet<Rule> = rules.collect();
    let mut trials = pool_trials(runs_all);
    for mutant in MUTANTS {
        unbroken.remove(&(mutant.case, false));
    }
    for mutant in mutants::all() {
        let adapter = ReferenceAdapter::broken(mutant);
        let (profile, case) = found(&adapter, mutant);
        unbroken.remove(&(case.id, case.is_inverted(&profile)));
        let adapter: Arc<dyn Adapter> = Arc::new(adapter);
        let name = format!("{}: {}", mutant.case, mutant.fault);
        let is_selected = runs_all || trials.len().is_multiple_of(8);
        trials.push(Trial::ignorable_test(name, move || {
            if !is_selected {
                return Ok(Completion::ignored_with("needs TEST_SIZE=full"));
            }
            is_noticed(
                mutant.case,
                mutant.says,
                run_case(&adapter, &profile, &case, SEED),
            )?;
            Ok(Completion::Completed)
        }));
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

/// Returns the tests that run the suite against the correct pool, and the cases for transport
/// faults against the pool's mutants.
fn pool_trials(runs_all: bool) -> Vec<Trial> {
    let run = |detection, bug, case: &Case| {
        let adapter: Arc<dyn Adapter> = Arc::new(PoolAdapter { detection, bug });
        run_case(&adapter, &adapter.profiles()[0], case, SEED)
    };
    let (detection, bug) = (Detection::OnCheckout, None);
    let cases = cases_of(&PoolAdapter { detection, bug }.profiles()[0]);
    let mut trials = Vec::new();
    for case in cases {
        let name = format!("{}: a correct pool passes", case.id);
        trials.push(Trial::ignorable_test(name, move || {
            match run(detection, bug, &case) {
                Err(failure) if failure.kind() == FailureKind::NotApplicable => Ok(
                    Completion::ignored_with("not applicable: the pool has a minimal fixture"),
                ),
                result => Ok(result.map(|()| Completion::Completed)?),
            }
        }));
        if case.capabilities.contains(&Capability::Proxy) {
            let name = format!("{}: a correct lazy pool passes", case.id);
            trials.push(Trial::ignorable_test(name, move || {
                if !runs_all {
                    return Ok(Completion::ignored_with("needs TEST_SIZE=full"));
                }
                run(Detection::OnUse, bug, &case)?;
                Ok(Completion::Completed)
            }));
        }
        for mutant in MUTANTS.iter().filter(|it| it.case == case.id) {
            let pool = match mutant.detection {
                Detection::OnCheckout => "pool",
                Detection::OnUse => "lazy pool",
            };
            let name = format!("{}: a {pool} with {:?}", case.id, mutant.bug);
            trials.push(Trial::ignorable_test(name, move || {
                if !runs_all {
                    return Ok(Completion::ignored_with("needs TEST_SIZE=full"));
                }
                let result = run(mutant.detection, Some(mutant.bug), &case);
                is_noticed(case.id, mutant.says, result)?;
                Ok(Completion::Completed)
            }));
        }
    }
    trials
}

/// Returns the profile in which a mutant runs, and the case that must detect it.
fn found(adapter: &ReferenceAdapter, mutant: &Mutant) -> (Profile, Case) {
    let in_mode = adapter.profiles().into_iter();
    let mut in_mode = in_mode.filter(|profile| profile.mode == mutant.mode);
    let found = in_mode.find_map(|profile| {
        let case = cases_of(&profile)
            .into_iter()
            .find(|case| case.id == mutant.case)?;
        Some((profile, case))
    });
    found.expect("a mutant is for a case of its mode")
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
