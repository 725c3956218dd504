//! The reasons why a rule is not proved.

use std::collections::BTreeSet;

use crate::conformance::case::Case;
use crate::conformance::failure::Failure;
use crate::conformance::fault::FaultKind;
use crate::conformance::profile::{Capability, Clock, Profile};
use crate::conformance::sinks::histories::{Need, not_offered};

/// The capabilities that describe the fixture, with the method that provides each. All others are
/// claims about the plugin or its broker.
const FIXTURE_METHODS: [(Capability, &str); 16] = [
    (Capability::Conflicts, "conflicts"),
    (Capability::CredentialSource, "sourced"),
    (Capability::Credentials, "other_credentials"),
    (Capability::Deletion, "delete"),
    (Capability::DestinationLimit, "create_limited"),
    (Capability::Expire, "expire"),
    (Capability::Forbidden, "forbidden"),
    (Capability::IdleClose, "close_idle"),
    (Capability::InFlight, "in_flight"),
    (Capability::MovableClock, "advance"),
    (Capability::OtherServer, "other_server"),
    (Capability::Proxy, "proxy"),
    (Capability::Restart, "restart"),
    (Capability::ServerAddress, "with_userinfo"),
    (Capability::SourceProxy, "proxy"),
    (Capability::Unreachable, "unreachable"),
];

/// One obstacle to the proof of a rule.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::conformance) enum Gap {
    /// The fixture lacks a method, or the profile lacks the declaration that enables it.
    Method {
        name: &'static str,
        declaration: String,
        /// `false` if other declarations show that the method exists. Such a mode sorts first, so
        /// it is the one reported.
        may_be_missing: bool,
    },
    /// The fixture has another limitation, which the case found while it ran.
    Limitation(String),
    /// The plugin does not claim this feature.
    Unclaimed(String),
}

impl Gap {
    /// Returns all gaps that prevent a case from running in this mode.
    pub(super) fn of_case(case: &Case, profile: &Profile) -> BTreeSet<Self> {
        let capabilities = case
            .capabilities
            .iter()
            .filter(|capability| !case.has_inverse() && !profile.has(**capability))
            .map(|capability| Self::of_capability(*capability, profile));
        let faults = case
            .faults
            .iter()
            .filter(|kind| !profile.plays(case.operation, **kind))
            .map(|kind| Self::of_fault(*kind, profile));
        capabilities.chain(faults).collect()
    }

    /// Returns the gaps for the disruptions that histories cannot inject in any mode.
    pub(super) fn of_histories(profiles: &[Profile]) -> Vec<Self> {
        // Histories disrupt only durable sinks, whatever the fixture offers.
        let mut sinks = profiles.iter().filter(|profile| profile.plugin.is_some());
        let Some(profile) = sinks.find(|profile| profile.has(Capability::Durable)) else {
            return Vec::new();
        };
        let gaps = not_offered(profiles).into_iter().map(|need| match need {
            Need::Fault(kind) => Self::of_fault(kind, profile),
            Need::Capability(capability) => Self::of_capability(capability, profile),
        });
        gaps.filter(|gap| !gap.is_unclaimed()).collect()
    }

    fn of_fault(kind: FaultKind, profile: &Profile) -> Self {
        let declaration = format!("FaultKind::{kind:?}");
        match profile.inapplicable_faults.contains(&kind) {
            true => Self::Unclaimed(declaration),
            false => Self::Method {
                name: "faults",
                declaration,
                may_be_missing: profile.faults.is_empty(),
            },
        }
    }

    fn of_capability(capability: Capability, profile: &Profile) -> Self {
        let method = FIXTURE_METHODS.iter().find(|(it, _)| *it == capability);
        let name = match (capability, method) {
            // A fixture on a paused clock has no sockets.
            (Capability::Proxy | Capability::SourceProxy, _) if profile.clock == Clock::Paused => {
                return Self::Unclaimed("TCP connections".to_owned());
            }
            (Capability::Forbidden, _) if profile.plugin.is_none() => "source",
            (_, Some((_, name))) => name,
            (_, None) => return Self::Unclaimed(format!("{capability:?}")),
        };
        Self::Method {
            name,
            declaration: format!("Capability::{capability:?}"),
            may_be_missing: name != "source",
        }
    }

    pub(super) const fn is_unclaimed(&self) -> bool {
        matches!(self, Self::Unclaimed(_))
    }

    pub(super) const fn method(&self) -> Option<&'static str> {
        match self {
            Self::Method { name, .. } => Some(name),
            _ => None,
        }
    }

    /// Whether the gap is that the fixture lacks this method, or that the method does nothing.
    pub(super) fn lacks(&self, method: &str) -> bool {
        match self {
            Self::Method { name, .. } => *name == method,
            Self::Limitation(text) => {
                // A restart can be invisible even though it takes place.
                let is_inert = *text == Failure::without_effect(method).to_string();
                text.strip_prefix("no Fixture::") == Some(method) || is_inert && method != "restart"
            }
            Self::Unclaimed(_) => false,
        }
    }

    /// The gap's name in the report.
    pub(super) fn label(&self) -> String {
        match self {
            Self::Method {
                declaration,
                may_be_missing: false,
                ..
            } => declaration.clone(),
            Self::Method { name, .. } => format!("Fixture::{name}"),
            Self::Limitation(text) | Self::Unclaimed(text) => text.clone(),
        }
    }
}
