//! The ways to lose a message that a run did not test, and the methods that would test them.

use std::collections::BTreeSet;

use super::super::gap::Gap;
use crate::conformance::cases_of;
use crate::conformance::fault::FaultKind;
use crate::conformance::profile::{Capability, Profile};

/// A method of the fixture that exposes lost messages. These methods are short, so they are advised
/// before those that test more rules.
struct Method {
    name: &'static str,
    /// The advice's words for the declaration that enables the method.
    declaration: &'static str,
    /// The situation that the method tests in a sink.
    of_sink: &'static str,
    /// The situation that the method tests in a source.
    of_source: &'static str,
}

const METHODS: [Method; 3] = [
    Method {
        name: "delete",
        declaration: " with Capability::Deletion",
        of_sink: "sends to a deleted destination",
        of_source: "receives from a deleted queue",
    },
    Method {
        name: "restart",
        declaration: " with Capability::Restart",
        of_sink: "sends after a restart of the broker",
        of_source: "receives after a restart of the broker",
    },
    Method {
        name: "set_writable",
        declaration: "",
        of_sink: "sends to a full or read-only destination",
        of_source: "retry copies or dead letters that the broker rejects",
    },
];

/// A profile does not say whether its sink uses TCP, so a missing proxy causes no warning.
const PROXY_ADVICE: &str = "Fixture::proxy with Capability::Proxy (for transport faults such as \
                            lost responses, if the sink uses TCP)";

/// The declarations of an adapter that concern lost messages.
#[derive(Default)]
pub(super) struct Scope {
    has_durable_sink: bool,
    has_durable_source: bool,
    source_cases: BTreeSet<&'static str>,
    /// Whether a mode declares a fault that can expose a lost message.
    declares_a_fault: bool,
}

/// The tests for lost messages that a run lacked.
#[derive(Default)]
pub(super) struct Untested {
    situations: Vec<&'static str>,
    methods: Vec<String>,
    lacks_proxy: bool,
    is_everything: bool,
}

impl Scope {
    pub(super) fn new(profiles: &[Profile]) -> Self {
        let (sinks, sources): (Vec<_>, Vec<_>) =
            profiles.iter().partition(|it| it.plugin.is_some());
        let source_cases = sources.iter().copied().flat_map(cases_of);

        Self {
            has_durable_sink: sinks.iter().any(|it| it.has(Capability::Durable)),
            has_durable_source: sources.iter().any(|it| it.has(Capability::Durable)),
            source_cases: source_cases.map(|case| case.id).collect(),
            declares_a_fault: profiles.iter().any(declares_a_fault),
        }
    }

    /// Finds the missing tests among the gaps of the unproved cases and of the sinks' histories.
    pub(super) fn untested<'g>(
        &self,
        cases: impl Iterator<Item = (&'g str, &'g BTreeSet<Gap>)>,
        history_gaps: &'g [Gap],
    ) -> Untested {
        let (mut of_sink, mut of_source) = (Vec::from_iter(history_gaps), Vec::new());
        for (case, gaps) in cases {
            match self.source_cases.contains(case) {
                true => of_source.extend(gaps),
                false => of_sink.extend(gaps),
            }
        }
        let lack = |gaps: &[&Gap], method: &str| gaps.iter().any(|gap| gap.lacks(method));
        let sink_lacks = |method: &str| self.has_durable_sink && lack(&of_sink, method);
        let source_lacks = |method: &str| self.has_durable_source && lack(&of_source, method);

        // `set_writable` is the only method without a declaration.
        let rejects_no_write = match self.has_durable_sink {
            true => sink_lacks("set_writable"),
            false => source_lacks("set_writable"),
        };
        let mut untested = Untested {
            lacks_proxy: sink_lacks("proxy"),
            is_everything: rejects_no_write && !self.declares_a_fault,
            ..Untested::default()
        };

        for method in &METHODS {
            let (in_sink, in_source) = (sink_lacks(method.name), source_lacks(method.name));
            let situations = &mut untested.situations;
            situations.extend(in_sink.then_some(method.of_sink));
            situations.extend(in_source.then_some(method.of_source));

            if in_sink || in_source {
                let advice = format!("Fixture::{}{}", method.name, method.declaration);
                untested.methods.push(advice);
            }
        }
        untested
    }
}

fn declares_a_fault(profile: &Profile) -> bool {
    use Capability::{Deletion, Proxy, Restart, SourceProxy};
    let capabilities = [Deletion, Proxy, Restart, SourceProxy];
    let mut faults = profile.faults.iter();

    capabilities.into_iter().any(|it| profile.has(it))
        || faults.any(|(_, kind)| matches!(kind, FaultKind::LoseRequest | FaultKind::LoseReply))
}

impl Untested {
    /// Returns the summary's sentence about the missing tests.
    pub(super) fn warning(&self) -> Option<String> {
        if self.is_everything {
            return Some("This plugin was NOT tested for lost messages.".to_owned());
        }

        let situations = self.situations.join(", ");
        (!situations.is_empty()).then(|| format!("Not tested for message loss: {situations}."))
    }

    pub(super) const fn lacks_proxy(&self) -> bool {
        self.lacks_proxy
    }

    /// Returns advice that names the missing short methods, or else the `other` advice.
    pub(super) fn advice(&self, other: Option<String>) -> Option<String> {
        let methods = self.methods.join(", ");
        match (methods.is_empty(), self.lacks_proxy, other) {
            (false, false, _) => Some(methods),
            (false, true, _) => Some(format!("{methods}, {PROXY_ADVICE}")),
            // A sink without TCP never gets a proxy, so that advice must not hide the rest.
            (true, true, Some(other)) => Some(format!("{PROXY_ADVICE}. After that, {other}")),
            (true, true, None) => Some(PROXY_ADVICE.to_owned()),
            (true, false, other) => other,
        }
    }
}
