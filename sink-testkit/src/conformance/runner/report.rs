//! The summary of a run: the rules that were not proved, and the fixture method that would prove
//! the most of them.

mod loss;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use self::loss::{Scope, Untested};
use super::gap::Gap;
use crate::conformance::failure::{Checked, FailureKind};
use crate::conformance::profile::Profile;
use crate::conformance::progress::{Coverage, Faults, Rounds};

/// The result of a rule in one mode. The lowest of all modes is reported.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Verdict {
    Diverges,
    Proved,
    /// The case passed without some of its checks.
    Partial {
        count: usize,
        gaps: BTreeSet<Gap>,
    },
    NotShown {
        count: usize,
        gaps: BTreeSet<Gap>,
    },
    Unclaimed {
        count: usize,
        gaps: BTreeSet<Gap>,
    },
}

impl Verdict {
    fn of_gaps(mut gaps: BTreeSet<Gap>) -> Self {
        if gaps.iter().any(Gap::is_unclaimed) {
            // No fixture would make the rule apply.
            gaps.retain(Gap::is_unclaimed);
            Self::Unclaimed {
                count: gaps.len(),
                gaps,
            }
        } else {
            Self::NotShown {
                count: gaps.len(),
                gaps,
            }
        }
    }
}

/// The results of a successful run, in all modes together.
#[derive(Default)]
pub(in crate::conformance) struct Report {
    pub(super) cases_run: usize,
    inapplicable_cases: usize,
    rounds: Rounds,
    faults: Faults,
    rules: BTreeMap<String, Verdict>,
    history_gaps: Vec<Gap>,
    loss_scope: Scope,
    /// The cases that lacked an exact count.
    inexact: BTreeSet<String>,
    /// The repeated tests, each with a failure that caused a repeat.
    repeats: Vec<String>,
}

/// The coverage that one fixture method would add by itself.
#[derive(Default)]
struct Gain<'r> {
    rules: usize,
    disruptions: usize,
    declarations: BTreeSet<&'r str>,
}

impl Report {
    pub(super) fn new(profiles: &[Profile]) -> Self {
        Self {
            history_gaps: Gap::of_histories(profiles),
            loss_scope: Scope::new(profiles),
            ..Self::default()
        }
    }

    /// Records the result of the test `mode::case`, whose profile has these gaps.
    pub(super) fn record(
        &mut self,
        test: &str,
        gaps: &BTreeSet<Gap>,
        result: &Checked,
        coverage: Coverage,
    ) {
        self.rounds += coverage.rounds;
        self.faults += coverage.faults;
        let verdict = match result {
            Ok(()) if coverage.unchecked.is_empty() => Verdict::Proved,
            Ok(()) => Verdict::Partial {
                count: coverage.unchecked.len(),
                gaps: coverage
                    .unchecked
                    .into_iter()
                    .map(Gap::Limitation)
                    .collect(),
            },
            Err(failure) if failure.kind() != FailureKind::NotApplicable => Verdict::Diverges,
            Err(_) if !gaps.is_empty() => Verdict::of_gaps(gaps.clone()),
            Err(failure) => Verdict::of_gaps(BTreeSet::from([match failure.unclaimed_feature() {
                Some(feature) => Gap::Unclaimed(feature.to_owned()),
                None => Gap::Limitation(failure.to_string()),
            }])),
        };

        let was_skipped = matches!(
            verdict,
            Verdict::NotShown { .. } | Verdict::Unclaimed { .. }
        );
        self.cases_run += usize::from(!was_skipped);
        self.inapplicable_cases += usize::from(was_skipped);

        let case = test.rsplit("::").next().unwrap_or(test);
        if coverage.lacked_exact_count {
            self.inexact.insert(case.to_owned());
        }
        for failure in coverage.repeated_after.iter().filter(|_| result.is_ok()) {
            self.repeats.push(format!("{test}: {failure}"));
        }
        if self.rules.get(case).is_none_or(|other| verdict < *other) {
            self.rules.insert(case.to_owned(), verdict);
        }
    }

    fn untested(&self) -> Untested {
        let unproved = self
            .rules
            .iter()
            .filter_map(|(case, verdict)| match verdict {
                Verdict::Partial { gaps, .. } | Verdict::NotShown { gaps, .. } => {
                    Some((case.as_str(), gaps))
                }
                _ => None,
            });
        self.loss_scope.untested(unproved, &self.history_gaps)
    }

    /// Returns advice that names the fixture method that would add the most coverage.
    fn advice(&self, not_shown: &[&BTreeSet<Gap>]) -> Option<String> {
        let mut gains: BTreeMap<&str, Gain<'_>> = BTreeMap::new();
        let mut closed = Vec::new();
        for gaps in not_shown {
            if let Some(method) = gaps.first().and_then(Gap::method)
                && gaps.iter().all(|gap| gap.method() == Some(method))
            {
                gains.entry(method).or_default().rules += 1;
                closed.extend(*gaps);
            }
        }

        for method in self.history_gaps.iter().filter_map(Gap::method) {
            gains.entry(method).or_default().disruptions += 1;
        }
        for gap in closed.into_iter().chain(&self.history_gaps) {
            if let Gap::Method {
                name, declaration, ..
            } = gap
            {
                gains
                    .entry(name)
                    .or_default()
                    .declarations
                    .insert(declaration);
            }
        }

        let (method, gain) = gains
            .into_iter()
            .min_by_key(|(_, gain)| Reverse((gain.rules, gain.disruptions)))?;
        let effect = match gain.rules {
            0 => "more histories".to_owned(),
            count => rules(count),
        };
        let declarations = Vec::from_iter(gain.declarations);
        let declarations = match declarations.len() {
            ..=3 => declarations.join(", "),
            count => format!("{count} more kinds of fault"),
        };
        Some(format!(
            "Fixture::{method} with {declarations} would test {effect}"
        ))
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (mut proved, mut partial) = (0, Vec::new());
        let (mut diverging, mut not_shown, mut unclaimed) = (Vec::new(), Vec::new(), Vec::new());
        for (case, verdict) in &self.rules {
            match verdict {
                Verdict::Proved => proved += 1,
                Verdict::Partial { gaps, .. } => partial.push(gaps),
                Verdict::Diverges => diverging.push(case.as_str()),
                Verdict::NotShown { gaps, .. } => not_shown.push(gaps),
                Verdict::Unclaimed { gaps, .. } => unclaimed.push(gaps),
            }
        }

        let (cases, total) = (self.cases_run, rules(self.rules.len()));
        write!(f, "{cases} cases ran and proved {proved} of {total}.")?;
        match self.inapplicable_cases {
            0 => writeln!(f)?,
            count => writeln!(f, " {count} more did not apply.")?,
        }

        let Faults {
            observed,
            inferred,
            missed,
        } = self.faults;
        let reached = observed + inferred;
        if reached + missed > 0 {
            writeln!(
                f,
                "{reached} of {} transport faults reached the sink ({inferred} inferred from its \
                 results).",
                reached + missed
            )?;
        }

        for (heading, gaps) in [
            ("Not claimed by the plugin", &unclaimed),
            ("Not proved by this fixture", &not_shown),
            ("Not proved, because a check did not run", &partial),
        ] {
            if !gaps.is_empty() {
                let labels = labels(gaps.iter().copied().flatten());
                writeln!(f, "{heading} ({}): {labels}.", rules(gaps.len()))?;
            }
        }
        if !self.history_gaps.is_empty() {
            writeln!(
                f,
                "Not proved in histories: {}.",
                labels(&self.history_gaps)
            )?;
        }
        if let Rounds {
            planned,
            skipped: skipped @ 1..,
        } = self.rounds
        {
            writeln!(
                f,
                "Skipped for lack of time: {skipped} of {planned} rounds in histories."
            )?;
        }
        if !self.inexact.is_empty() {
            let cases = Vec::from_iter(self.inexact.iter().map(String::as_str)).join(", ");
            writeln!(f, "Checked only in part, because counts lag: {cases}.")?;
        }
        for repeat in &self.repeats {
            writeln!(f, "Passed only when repeated: {repeat}")?;
        }
        if !diverging.is_empty() {
            writeln!(f, "Not proved on this server: {}.", diverging.join(", "))?;
        }

        let untested = self.untested();
        if let Some(warning) = untested.warning() {
            writeln!(f, "{warning}")?;
        }
        if untested.lacks_proxy() {
            not_shown.retain(|gaps| !gaps.iter().any(|gap| gap.lacks("proxy")));
        }
        if let Some(advice) = untested.advice(self.advice(&not_shown)) {
            writeln!(
                f,
                "Next: {advice}. See \"Increasing coverage\" in sink_testkit::conformance."
            )?;
        }
        Ok(())
    }
}

/// Lists the distinct labels, the most frequent first.
fn labels<'g>(gaps: impl IntoIterator<Item = &'g Gap>) -> String {
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    for gap in gaps {
        *counts.entry(gap.label()).or_default() += 1;
    }
    let mut labels = Vec::from_iter(counts.keys().map(String::as_str));
    labels.sort_by_key(|label| Reverse(counts[*label]));
    labels.join(", ")
}

fn rules(count: usize) -> String {
    format!("{count} rule{}", if count == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance::{Adapter as _, Capability, Case, Clock, Failure, FaultKind, cases_of};
    use crate::reference::ReferenceAdapter;

    /// The cases that need `Fixture::set_writable`, of a sink and of a source.
    const REJECTIONS: [&str; 2] = [
        "a_write_that_the_broker_rejects_is_not_acknowledged",
        "dead_letter_that_is_rejected_keeps_the_original",
    ];

    /// Returns the report for the reference adapter with modified profiles, assuming that every
    /// applicable case passes.
    fn report_with(change: impl Fn(&mut Profile)) -> String {
        report_without_rejections(&[], change)
    }

    /// Like [`report_with`], but the fixture has no `set_writable` in these cases.
    fn report_without_rejections(cases: &[&str], change: impl Fn(&mut Profile)) -> String {
        let mut profiles = ReferenceAdapter::honest().profiles();
        profiles.iter_mut().for_each(change);

        let mut report = Report::new(&profiles);
        for profile in &profiles {
            for case in cases_of(profile) {
                let result = match cases.contains(&case.id) {
                    true => Err(Failure::not_applicable("no Fixture::set_writable")),
                    false => case.played_by(profile).map(drop),
                };
                let gaps = Gap::of_case(&case, profile);
                report.record(case.id, &gaps, &result, Coverage::default());
            }
        }
        report.to_string()
    }

    fn remove_deletion_and_restart(profile: &mut Profile) {
        profile.capabilities.remove(&Capability::Deletion);
        profile.capabilities.remove(&Capability::Restart);
    }

    #[test]
    fn a_complete_fixture_gets_one_line() {
        let report = report_with(|profile| {
            profile.clock = Clock::Real;
            profile.capabilities.insert(Capability::Proxy);
            profile.capabilities.insert(Capability::SourceProxy);
        });
        assert_eq!(report.lines().count(), 1, "{report}");
    }

    #[test]
    fn skipped_rounds_are_reported_for_all_cases_together() {
        let mut report = Report::default();
        for (planned, skipped) in [(12, 0), (40, 31), (8, 2)] {
            report.rounds += Rounds { planned, skipped };
            let has_line = report.to_string().contains("Skipped");
            assert_eq!(has_line, skipped > 0);
        }
        let line = "Skipped for lack of time: 33 of 60 rounds in histories.\n";
        assert!(report.to_string().ends_with(line), "{report}");
    }

    #[test]
    fn a_rule_with_a_check_that_did_not_run_is_not_proved() {
        let mut coverage = Coverage::default();
        coverage.unchecked.insert("a reset".to_owned());
        coverage.faults = Faults {
            observed: 5,
            inferred: 2,
            missed: 1,
        };
        let mut report = Report::default();
        report.record("one::cut", &BTreeSet::new(), &Ok(()), coverage);
        assert_eq!(
            report.to_string(),
            "1 cases ran and proved 0 of 1 rule.\n\
             7 of 8 transport faults reached the sink (2 inferred from its results).\n\
             Not proved, because a check did not run (1 rule): a reset.\n"
        );
    }

    #[test]
    fn a_fault_that_the_protocol_lacks_is_not_advised() {
        let lacking = [FaultKind::Redirect, FaultKind::Throttle];
        let report = report_with(|profile| {
            profile.faults.retain(|(_, kind)| !lacking.contains(kind));
            *profile = profile.clone().with_inapplicable_faults(lacking);
        });
        assert!(
            report.contains("FaultKind::Redirect") && !report.contains("Fixture"),
            "{report}"
        );
    }

    #[test]
    fn a_fixture_with_some_faults_is_asked_only_for_the_others() {
        let some = report_with(|profile| {
            profile
                .faults
                .retain(|(_, kind)| *kind != FaultKind::Redirect);
        });
        assert!(some.contains("): FaultKind::Redirect.\n"), "{some}");

        let none = report_with(|profile| profile.faults.clear());
        assert!(none.contains("): Fixture::faults.\n"), "{none}");
    }

    #[test]
    fn the_advice_names_the_method_that_proves_the_most() {
        use Capability::{Conflicts, CredentialSource, MovableClock};
        let without = |these: &[Capability]| {
            report_with(|profile| profile.capabilities.retain(|it| !these.contains(it)))
        };
        for (report, expected) in [
            (
                without(&[MovableClock]),
                "advance with Capability::MovableClock would test 1 rule.",
            ),
            (
                without(&[Conflicts, CredentialSource]),
                "sourced with Capability::CredentialSource",
            ),
            (report_with(|profile| profile.faults.clear()), "faults with"),
        ] {
            assert!(
                report.contains(&format!("Next: Fixture::{expected}")),
                "{report}"
            );
            assert!(report.lines().count() <= 5, "{report}");
        }
    }

    #[test]
    fn a_durable_plugin_is_first_asked_for_the_methods_that_expose_lost_messages() {
        let warning = "This plugin was NOT tested for lost messages.\n";
        let next = "Next: Fixture::delete with Capability::Deletion, Fixture::restart with \
                    Capability::Restart, Fixture::set_writable.";

        for is_durable in [true, false] {
            let report = report_without_rejections(&REJECTIONS, |profile| {
                profile.guarantees.durable = is_durable;
                profile.faults.clear();
                remove_deletion_and_restart(profile);
            });

            let is_warned = report.contains(&format!("{warning}{next}"));
            assert_eq!(is_warned, is_durable, "{report}");
            assert_eq!(report.contains("Next: Fixture::faults"), !is_durable);
        }
    }

    #[test]
    fn a_fixture_with_some_tests_for_lost_messages_is_told_only_the_missing_ones() {
        let without = |capability, of_sink: bool| {
            report_with(|profile| {
                if profile.plugin.is_some() == of_sink {
                    profile.capabilities.remove(&capability);
                }
            })
        };
        let only_set_writable = report_with(|profile| {
            profile.faults.clear();
            remove_deletion_and_restart(profile);
        });

        for (report, expected) in [
            (
                without(Capability::Deletion, true),
                "sends to a deleted destination.\nNext: Fixture::delete with Capability::Deletion.",
            ),
            (
                without(Capability::Restart, false),
                "receives after a restart of the broker.\nNext: Fixture::restart with",
            ),
            (
                report_without_rejections(&REJECTIONS[..1], |_| {}),
                "sends to a full or read-only destination.\nNext: Fixture::set_writable.",
            ),
            (
                report_without_rejections(&REJECTIONS[1..], |_| {}),
                "retry copies or dead letters that the broker rejects.\n",
            ),
            (
                only_set_writable,
                "sends to a deleted destination, receives from a deleted queue, sends after a \
                 restart of the broker, receives after a restart of the broker.\n",
            ),
            // This fixture still loses requests and responses.
            (
                report_without_rejections(&REJECTIONS, remove_deletion_and_restart),
                "sends to a deleted destination, ",
            ),
        ] {
            let expected = format!("\nNot tested for message loss: {expected}");
            assert!(report.contains(&expected), "{report}");
            assert!(!report.contains("NOT tested"), "{report}");
        }
    }

    #[test]
    fn the_proxy_is_advised_with_the_short_methods_and_causes_no_warning() {
        let proxy = "Fixture::proxy with Capability::Proxy (for transport faults such as lost \
                     responses, if the sink uses TCP).";
        let report_on = |clock, rejections| {
            report_without_rejections(rejections, |profile| {
                profile.clock = clock;
                profile.faults.clear();
            })
        };

        let report = report_on(Clock::Real, &REJECTIONS[..]);
        let next = format!("Next: Fixture::set_writable, {proxy} See");
        assert!(report.contains(&next), "{report}");

        let report = report_on(Clock::Real, &[]);
        let next = format!("Next: {proxy} After that, Fixture::faults with");
        assert!(report.contains(&next), "{report}");
        assert!(!report.to_lowercase().contains("not tested"), "{report}");

        let report = report_on(Clock::Paused, &[]);
        assert!(!report.contains("Fixture::proxy"), "{report}");
    }

    #[test]
    fn only_a_fixture_with_sockets_is_asked_for_a_proxy() {
        let case =
            Case::new("cut", "a rule", |_| Box::pin(async { Ok(()) })).needs(&[Capability::Proxy]);
        let mut profile = ReferenceAdapter::honest().profiles().remove(0);
        for (clock, expected) in [
            (Clock::Real, "Next: Fixture::proxy with Capability::Proxy"),
            (Clock::Paused, "Not claimed by the plugin (1 rule): TCP"),
        ] {
            profile.clock = clock;
            let mut report = Report::default();
            let result = case.played_by(&profile).map(drop);
            report.record(
                case.id,
                &Gap::of_case(&case, &profile),
                &result,
                Coverage::default(),
            );
            assert!(report.to_string().contains(expected), "{report}");
        }
    }

    #[test]
    fn an_unclaimed_rule_asks_nothing_of_the_fixture() {
        let report = report_with(|profile| {
            profile.guarantees.dedup_window = None;
            profile.capabilities.remove(&Capability::MovableClock);
        });
        assert!(
            report.contains("Dedup") && !report.contains("Fixture"),
            "{report}"
        );
    }

    #[test]
    fn the_modes_of_a_rule_combine_in_any_order() {
        let slow = || Err(Failure::not_applicable("the server is slow"));
        let unclaimed = || Err(Failure::unclaimed("Sink::check"));
        let mut results = [
            ("one::order", slow()),
            ("two::order", Ok(())),
            ("one::size", unclaimed()),
            ("two::size", slow()),
            ("one::health", unclaimed()),
            ("one::tags", Err(Failure::new("step", "a", "b"))),
            ("two::tags", Ok(())),
        ];
        for _ in 0..2 {
            let mut report = Report::default();
            for (test, result) in &results {
                report.record(test, &BTreeSet::new(), result, Coverage::default());
            }
            assert_eq!(
                report.to_string(),
                "3 cases ran and proved 1 of 4 rules. 4 more did not apply.\n\
                 Not claimed by the plugin (1 rule): Sink::check.\n\
                 Not proved by this fixture (1 rule): the server is slow.\n\
                 Not proved on this server: tags.\n"
            );
            results.reverse();
        }
    }
}
