//! The fault script, which holds the rules for injecting faults and records the requests.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use dispatch_api::message::EnvelopeId;

use super::{
    Destination, EntryFault, Fault, FaultScript, Gate, Operation, Rule, SeenRequest, StoredMessage,
};

/// The point in a request at which faults are injected, which determines the faults that apply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Stage {
    /// All faults are injected when the request is made.
    #[default]
    Request,
    /// All faults except error responses are injected when the request is made. For a client that
    /// always has a request in flight.
    Ahead,
    /// Only error responses are injected, in place of the messages that the response carries.
    Reply,
    /// The request only prepares for later ones, for example by joining a group. Only a silence
    /// that lasts until the rules are cleared is injected.
    Before,
}

/// A request into which faults can be injected.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct ProxyRequest {
    /// The name of the request's destination.
    pub destination: String,
    /// The request's operation. Default: `Send`.
    pub operation: Operation,
    /// The key that matches the response to the request. Empty if a connection has one request at a
    /// time.
    pub key: String,
    /// Identifies the request if the client resends it automatically. A resent request gets the
    /// same fault again, until the rules are cleared. Empty if the client does not resend.
    pub identity: String,
    /// The point at which faults are injected.
    pub stage: Stage,
    /// The request's contents. For a source, these are the ids of the envelopes that it settles or
    /// whose leases it extends.
    pub seen: SeenRequest,
}

impl ProxyRequest {
    /// Creates a sink's request that carries one message with this body.
    #[must_use]
    pub fn with_message(destination: impl Into<String>, body: impl Into<Bytes>) -> Self {
        let body = body.into();
        let mut seen = SeenRequest::new();
        seen.bytes = body.len();
        seen.envelopes = vec![StoredMessage::new(body).envelope_id()];
        (seen.dedup_ids, seen.keys) = (vec![None], vec![None]);
        Self {
            destination: destination.into(),
            seen,
            ..Self::default()
        }
    }

    /// Creates a source's request: a receive, or an operation on the messages of these envelopes.
    #[must_use]
    pub fn of_source(
        destination: impl Into<String>,
        operation: Operation,
        envelopes: impl IntoIterator<Item = String>,
    ) -> Self {
        let mut seen = SeenRequest::new();
        seen.envelopes = envelopes.into_iter().collect();
        Self {
            destination: destination.into(),
            operation,
            seen,
            ..Self::default()
        }
    }
}

/// The action that a proxy takes on a request to inject a fault.
pub(super) enum Play {
    /// Holds the request, and then forwards it.
    HoldRequest(Arc<Gate>),
    /// Forwards the request, and holds its response.
    HoldReply(Arc<Gate>),
    /// Closes the connection.
    Close,
    /// Forwards the request, and closes the connection instead of forwarding the response.
    LoseReply,
    /// Discards the request without responding.
    Swallow,
    /// Responds with [`Wire::answer`] instead of forwarding the request.
    Answer,
    /// Forwards the request, and replaces its response with [`Wire::answer`].
    Replace,
}

impl Play {
    pub(super) fn of(fault: &Fault) -> Self {
        let is_refused = |(_, fault): &(_, EntryFault)| matches!(fault, EntryFault::Row(_));
        match fault {
            Fault::HoldRequest(gate) => Self::HoldRequest(Arc::clone(gate)),
            Fault::HoldReply(gate) => Self::HoldReply(Arc::clone(gate)),
            Fault::LoseRequest => Self::Close,
            Fault::LoseReply => Self::LoseReply,
            Fault::Silence => Self::Swallow,
            Fault::Row(_)
            | Fault::UnknownError(_)
            | Fault::Throttle(_)
            | Fault::ForeignError(..)
            | Fault::Redirect
            | Fault::Gone => Self::Answer,
            Fault::Entries(entries) if entries.iter().all(is_refused) => Self::Answer,
            _ => Self::Replace,
        }
    }
}

/// The active fault rules, and a record of the requests and injected faults.
#[derive(Debug, Default)]
pub(crate) struct Script(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The rules, each with the name of its destination.
    rules: Vec<(String, Rule)>,
    /// The fault to inject if a request is resent, by [`ProxyRequest::identity`].
    again: HashMap<String, Fault>,
    seen: Vec<ProxyRequest>,
    played: u64,
    strayed: usize,
}

impl Script {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a request, and returns the fault to inject into it. A resent request gets the fault
    /// remembered for it. Any other request gets the fault of the first matching rule that is due.
    pub(crate) fn fault_at(&self, request: ProxyRequest) -> Option<Fault> {
        let mut state = self.state();
        let identity = request.identity.clone();
        if let Some(fault) = state.again.get(&identity) {
            return Some(fault.clone());
        }

        let due = state.rules.iter_mut().position(|(destination, rule)| {
            let is_for = *destination == request.destination && rule.is_for(&request);
            let is_due = is_for && rule.after == 0;
            rule.after -= u64::from(is_for && !is_due);
            is_due
        });
        if matches!(request.stage, Stage::Request | Stage::Ahead) {
            state.seen.push(request);
        }

        let (_, rule) = &mut state.rules[due?];
        let fault = rule.fault.clone();
        rule.times = rule.times.map(|times| times - 1);
        state.rules.retain(|(_, rule)| rule.times != Some(0));
        state.played += 1;

        if !identity.is_empty() {
            match Play::of(&fault) {
                Play::Close | Play::Answer => drop(state.again.insert(identity, fault.clone())),
                // The server executed the original request, so the resent one must not reach it.
                Play::LoseReply => drop(state.again.insert(identity, Fault::LoseRequest)),
                _ => {}
            }
        }
        Some(fault)
    }

    /// Records a request to the host that [`Fault::Redirect`] points to.
    pub(crate) fn note_stray(&self) {
        self.state().strayed += 1;
    }

    pub(super) fn sender(&self, envelope_id: &str) -> Option<String> {
        let state = self.state();
        let mut requests = state.seen.iter().map(|request| &request.seen);
        let first = requests.find(|seen| seen.envelopes.iter().any(|id| id == envelope_id));
        first?.signed_by.clone()
    }
}

impl Rule {
    fn is_for(&self, request: &ProxyRequest) -> bool {
        let play = Play::of(&self.fault);
        let is_error = matches!(play, Play::Answer);
        let is_within = |id: &EnvelopeId| request.seen.envelopes.contains(&id.to_string());
        let concerns = match &self.fault {
            Fault::Entries(entries) => entries.iter().any(|(id, _)| is_within(id)),
            _ => true,
        };
        concerns
            && self.operation == request.operation
            && match request.stage {
                Stage::Request => true,
                Stage::Ahead => !is_error,
                Stage::Reply => is_error,
                Stage::Before => self.times.is_none() && matches!(play, Play::Swallow),
            }
    }
}

impl FaultScript for Script {
    fn add(&self, destination: &Destination, rule: Rule) {
        let destination = destination.name().to_owned();
        if rule.times != Some(0) {
            self.state().rules.push((destination, rule));
        }
    }

    fn clear(&self) {
        let mut state = self.state();
        state.rules.clear();
        state.again.clear();
    }

    fn played(&self) -> u64 {
        self.state().played
    }

    fn requests(&self, destination: &Destination, operation: Operation) -> Vec<SeenRequest> {
        let state = self.state();
        let of_it = state.seen.iter().filter(|request| {
            request.destination == destination.name() && request.operation == operation
        });
        of_it.map(|request| request.seen.clone()).collect()
    }

    fn strayed(&self) -> usize {
        self.state().strayed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_applies_as_often_as_it_says() {
        for times in [0, 1, 2] {
            let script = Script::default();
            let rule = Rule::new(Operation::Send, Fault::LoseRequest).times(times);
            script.add(&Destination::new("hooks"), rule);
            for _ in 0..3 {
                script.fault_at(ProxyRequest::with_message("hooks", "{}"));
            }
            assert_eq!(script.played(), times);
        }
    }
}
