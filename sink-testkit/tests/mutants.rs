//! The proof that the suites bite: every mutant of the reference is noticed by the case that it is
//! for, with the words that stand beside it. Named by its case, a mutant is played alone.
//!
//! Without `TEST_SIZE=full` or a filter, one mutant in eight runs and the others are ignored.
//! The cases of transport faults need sockets, so their mutants are those of [`pool`].
//!
//! `LAZY_POOL=1` instead runs the suite, with its summary, against the correct pool that notices a
//! closed connection only on use.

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

/// One seed for all, so that a failure can be had again.
const SEED: u64 = 1;

/// A case, and whether it is its inverse, which holds where a capability is not declared.
type Rule = (&'static str, bool);

fn main() -> ExitCode {
    if std::env::var_os("LAZY_POOL").is_some() {
        let (detection, bug) = (Detection::OnUse, None);
        return sink_testkit::conformance::main(PoolAdapter { detection, bug }, 0);
    }
    let mut arguments = Arguments::from_args();
    // The cases of the pool wait more than they work.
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

/// Runs the suite against the correct pool, and the cases of transport faults against its mutants.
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

/// The mode that a mutant runs in, and the case for it.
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
    // A part of every secret of the reference.
    if seen.contains("s3cret") {
        return Err(format!("`{case}` repeats a secret").into());
    }
    match seen.contains(says) {
        true => Ok(()),
        false => Err(format!("`{case}` has to say `{says}`, and says: {seen}").into()),
    }
}
