//! Scripted faults, and the selection of the requests that they affect.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Map, Value, json};
use tokio::sync::watch;

use super::answer::{Answer, SCRIPTED_MESSAGE, failed_entry};
use super::record::Operation;

/// A fault that the server injects into a request, by default only into the next one.
///
/// If a fault replaces or suppresses the response, the operation is not executed unless
/// [`after_storing`](Self::after_storing) is called. If a fault modifies a successful response, the
/// operation is always executed.
#[derive(Clone)]
#[must_use = "a fault does nothing until it is given to a server"]
pub struct Fault {
    pub(crate) before: Option<Pause>,
    pub(crate) stores: bool,
    entries: Option<Entries>,
    change: Option<Change>,
    pub(crate) after: Option<Pause>,
    pub(crate) delivery: Delivery,
    pub(super) condition: Option<Condition>,
    /// The number of matching requests to let pass before the fault applies.
    passing: u64,
    /// The number of requests that the fault still applies to, or `None` for all.
    left: Option<u64>,
}

type Entries = Arc<dyn Fn(usize, &str) -> Option<EntryFault> + Send + Sync>;
type Change = Arc<dyn Fn(&mut Map<String, Value>) + Send + Sync>;
type Condition = Arc<dyn Fn(&Value) -> bool + Send + Sync>;

/// A delay or a gate that suspends a request.
#[derive(Clone)]
pub(crate) enum Pause {
    For(Duration),
    Until(Arc<Gate>),
}

/// The way in which the response is sent to the client.
#[derive(Clone)]
pub(crate) enum Delivery {
    /// The whole response is sent, and then the connection is closed without notice.
    CloseAfter,
    /// Only half of the response body is sent.
    Cut,
    Normal,
    Replaced(Answer),
    Reset,
    Silence,
}

/// A fault that affects one entry of a batch.
#[derive(Clone, Debug)]
pub enum EntryFault {
    /// The entry is executed, and the function modifies its result.
    Changed(fn(&mut Map<String, Value>)),
    /// The entry is not executed, and is listed as failed with this code, such as `InternalError`,
    /// and this `SenderFault` value.
    Failed(String, bool),
    /// The entry is executed, and listed as both successful and failed.
    InBothLists,
    /// The entry is not executed, and is in neither list.
    Missing,
    /// The entry is executed, but is in neither list.
    MissingAfterStoring,
    /// The entry is executed, and listed twice.
    Repeated,
}

impl Fault {
    /// Replaces the response.
    pub const fn answer(answer: Answer) -> Self {
        Self::new(Delivery::Replaced(answer), false)
    }

    /// Resets the connection without a response.
    pub const fn reset() -> Self {
        Self::new(Delivery::Reset, false)
    }

    /// Never responds, and leaves the connection open.
    pub const fn silence() -> Self {
        Self::new(Delivery::Silence, false)
    }

    /// Executes the operation, and closes the connection after half of the response.
    pub const fn truncated() -> Self {
        Self::new(Delivery::Cut, true)
    }

    /// Executes the operation, responds, and then closes the connection without notice.
    pub const fn close_after_answer() -> Self {
        Self::new(Delivery::CloseAfter, true)
    }

    /// Executes the operation after a delay.
    pub fn delay_before_storing(delay: Duration) -> Self {
        let mut fault = Self::normal();
        fault.before = Some(Pause::For(delay));
        fault
    }

    /// Executes the operation immediately, and responds after a delay.
    pub fn delay_after_storing(delay: Duration) -> Self {
        let mut fault = Self::normal();
        fault.after = Some(Pause::For(delay));
        fault
    }

    /// Waits at the gate of a [`Hold`] before executing the operation.
    pub fn wait_before_storing(gate: Arc<Gate>) -> Self {
        let mut fault = Self::normal();
        fault.before = Some(Pause::Until(gate));
        fault
    }

    /// Executes the operation, and waits at the gate of a [`Hold`] before responding.
    pub fn wait_after_storing(gate: Arc<Gate>) -> Self {
        let mut fault = Self::normal();
        fault.after = Some(Pause::Until(gate));
        fault
    }

    /// Modifies the JSON of a successful response.
    pub fn changed(change: impl Fn(&mut Map<String, Value>) + Send + Sync + 'static) -> Self {
        let mut fault = Self::normal();
        fault.change = Some(Arc::new(change));
        fault
    }

    /// Modifies each result in a successful response: the result of a single send, the successful
    /// entries of a batch, or the messages of a receive.
    pub fn results(change: impl Fn(&mut Map<String, Value>) + Send + Sync + 'static) -> Self {
        Self::changed(move |answer| {
            if answer.contains_key("MessageId") {
                change(answer);
            }
            for list in ["Successful", "Messages"] {
                results_in(answer, list).for_each(&change);
            }
        })
    }

    /// Pads a successful response to more than `bytes` bytes, with a member that clients do not
    /// know.
    pub fn padded(bytes: usize) -> Self {
        Self::changed(move |answer| {
            answer.insert("Padding".to_owned(), "x".repeat(bytes).into());
        })
    }

    /// Adds a successful entry to a batch response, with an id that was not in the request.
    pub fn foreign_entry(id: impl Into<String>) -> Self {
        let id = id.into();
        Self::changed(move |answer| {
            list_of(answer, "Successful").push(json!({
                "Id": id,
                "MessageId": "00000000-0000-4000-8000-000000000000",
                "MD5OfMessageBody": WRONG_DIGEST,
            }));
        })
    }

    /// Injects faults into individual entries of a batch.
    ///
    /// `fault_of` receives each entry's zero-based position and its message body. The fault applies
    /// only to a request in which `fault_of` selects an entry.
    ///
    /// A `ChangeMessageVisibility` request counts as a batch of one, so that one fault can fail every
    /// extension of a message. Only [`EntryFault::Failed`] has an effect on such a request.
    pub fn entries(
        fault_of: impl Fn(usize, &str) -> Option<EntryFault> + Send + Sync + 'static,
    ) -> Self {
        let mut fault = Self::normal();
        fault.entries = Some(Arc::new(fault_of));
        fault
    }

    /// Executes the operation before the fault replaces or suppresses its response.
    pub const fn after_storing(mut self) -> Self {
        self.stores = true;
        self
    }

    /// Applies the fault only to requests whose JSON body satisfies `condition`.
    pub fn when(mut self, condition: impl Fn(&Value) -> bool + Send + Sync + 'static) -> Self {
        self.condition = Some(Arc::new(condition));
        self
    }

    /// Lets `count` matching requests pass first.
    pub const fn after(mut self, count: u64) -> Self {
        self.passing = count;
        self
    }

    /// Applies the fault to `count` requests.
    pub const fn times(mut self, count: u64) -> Self {
        self.left = Some(count);
        self
    }

    /// Applies the fault to every matching request, until the server's faults are cleared.
    pub const fn always(mut self) -> Self {
        self.left = None;
        self
    }

    /// Creates a fault that has no effect.
    pub(crate) const fn normal() -> Self {
        Self::new(Delivery::Normal, true)
    }

    const fn new(delivery: Delivery, stores: bool) -> Self {
        Self {
            before: None,
            stores,
            entries: None,
            change: None,
            after: None,
            delivery,
            condition: None,
            passing: 0,
            left: Some(1),
        }
    }

    fn applies_to(&self, request: &Value, bodies: &[String]) -> bool {
        self.condition.as_ref().is_none_or(|is_met| is_met(request))
            && (self.entries.is_none() || self.entry_faults(bodies).iter().any(Option::is_some))
    }

    /// Returns the fault for each entry of a batch, given the entries' message bodies.
    pub(crate) fn entry_faults(&self, bodies: &[String]) -> Vec<Option<EntryFault>> {
        let Some(fault_of) = &self.entries else {
            return Vec::new();
        };
        let bodies = bodies.iter().enumerate();
        bodies.map(|(index, body)| fault_of(index, body)).collect()
    }

    /// Applies the fault's modification to a successful response.
    pub(crate) fn change(&self, answer: &mut Map<String, Value>) {
        if let Some(change) = &self.change {
            change(answer);
        }
    }
}

impl fmt::Debug for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Fault")
            .field("stores", &self.stores)
            .field("left", &self.left)
            .finish_non_exhaustive()
    }
}

impl EntryFault {
    /// Creates a [`Failed`](Self::Failed) fault: the entry is not executed, and is listed as
    /// failed.
    pub fn failed(code: impl Into<String>, sender_fault: bool) -> Self {
        Self::Failed(code.into(), sender_fault)
    }

    /// Returns whether the entry is executed.
    pub(crate) const fn stores(&self) -> bool {
        !matches!(self, Self::Failed(..) | Self::Missing)
    }

    /// Modifies the result of the entry with this id in a batch response.
    pub(crate) fn change(&self, id: &str, answer: &mut Map<String, Value>) {
        let mut fail = |code: &str, sender_fault| {
            let mut entry = failed_entry(code, sender_fault, SCRIPTED_MESSAGE);
            entry.insert("Id".to_owned(), id.into());
            list_of(answer, "Failed").push(entry.into());
        };

        match self {
            Self::Changed(change) => results_in(answer, "Successful")
                .filter(|result| result.get("Id").is_some_and(|known| known == id))
                .for_each(change),
            Self::Failed(code, sender_fault) => fail(code, *sender_fault),
            Self::InBothLists => fail("InternalError", false),
            Self::Missing => {}
            Self::MissingAfterStoring => {
                for list in ["Successful", "Failed"] {
                    list_of(answer, list).retain(|result| result["Id"] != id);
                }
            }
            Self::Repeated => {
                let results = list_of(answer, "Successful");
                let again = results.iter().find(|result| result["Id"] == id).cloned();
                results.extend(again);
            }
        }

        // SQS omits empty lists.
        answer.retain(|_, list| *list != json!([]));
    }
}

/// A digest that matches no message.
const WRONG_DIGEST: &str = "00000000000000000000000000000000";

/// Replaces a result's body digest with a wrong one. Use it with [`Fault::results`] or
/// [`EntryFault::Changed`].
pub fn wrong_body_digest(result: &mut Map<String, Value>) {
    for name in ["MD5OfMessageBody", "MD5OfBody"] {
        if let Some(digest) = result.get_mut(name) {
            *digest = WRONG_DIGEST.into();
        }
    }
}

/// Sets a wrong digest of the message attributes in a result, even if it had none.
pub fn wrong_attributes_digest(result: &mut Map<String, Value>) {
    result.insert("MD5OfMessageAttributes".to_owned(), WRONG_DIGEST.into());
}

fn results_in<'a>(
    answer: &'a mut Map<String, Value>,
    list: &str,
) -> impl Iterator<Item = &'a mut Map<String, Value>> {
    let results = answer.get_mut(list).and_then(Value::as_array_mut);
    results
        .into_iter()
        .flatten()
        .filter_map(Value::as_object_mut)
}

/// Returns a list in a response, and creates the list if it was omitted because it was empty.
fn list_of<'a>(answer: &'a mut Map<String, Value>, name: &str) -> &'a mut Vec<Value> {
    let list = answer.entry(name).or_insert_with(|| json!([]));
    list.as_array_mut().expect("the lists of answers are lists")
}

/// Controls a gate at which a [`Fault`] makes requests wait.
///
/// Releasing or dropping the hold lets all requests through, including those that arrive later.
#[derive(Debug, Default)]
pub struct Hold {
    gate: Arc<Gate>,
}

/// The gate of a [`Hold`], at which a fault makes requests wait.
#[derive(Debug, Default)]
pub struct Gate {
    arrivals: watch::Sender<usize>,
    is_open: watch::Sender<bool>,
}

impl Hold {
    /// Creates a hold whose gate is closed.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Waits until a request has arrived at the gate.
    pub async fn arrived(&self) {
        self.arrivals(1).await;
    }

    /// Waits until `count` requests have arrived at the gate.
    pub async fn arrivals(&self, count: usize) {
        let mut arrivals = self.gate.arrivals.subscribe();
        // The borrowed gate owns the sender, so the wait cannot fail.
        let _ = arrivals.wait_for(|arrived| *arrived >= count).await;
    }

    /// Opens the gate permanently.
    pub fn release(&self) {
        self.gate.is_open.send_replace(true);
    }

    /// Returns the gate, for use in a fault.
    #[must_use]
    pub fn gate(&self) -> Arc<Gate> {
        Arc::clone(&self.gate)
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.release();
    }
}

impl Gate {
    /// Records an arrival, and waits until the gate is open.
    pub async fn pass(&self) {
        self.arrivals.send_modify(|count| *count += 1);
        let mut is_open = self.is_open.subscribe();
        // The borrowed gate owns the sender, so the wait cannot fail.
        let _ = is_open.wait_for(|is_open| *is_open).await;
    }
}

impl Pause {
    pub(crate) async fn pass(&self) {
        match self {
            Self::For(delay) => tokio::time::sleep(*delay).await,
            Self::Until(gate) => gate.pass().await,
        }
    }
}

/// The faults of a server, in the order in which they were added.
#[derive(Debug, Default)]
pub(crate) struct FaultList(Vec<(Option<Operation>, Fault)>);

impl FaultList {
    pub(crate) fn push(&mut self, operation: Option<Operation>, fault: Fault) {
        self.0.push((operation, fault));
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the number of pending faults, excluding those that apply to every request.
    pub(crate) fn pending(&self) -> usize {
        self.0
            .iter()
            .filter(|(_, fault)| fault.left.is_some())
            .count()
    }

    /// Returns the first fault that matches a request and has no more requests to let pass.
    /// `bodies` are the bodies of the messages that the request's entries refer to.
    pub(crate) fn next(
        &mut self,
        operation: Operation,
        request: &Value,
        bodies: &[String],
    ) -> Option<Fault> {
        let index = self.0.iter_mut().position(|(wanted, fault)| {
            let applies_to = wanted.is_none_or(|wanted| wanted == operation)
                && fault.left != Some(0)
                && fault.applies_to(request, bodies);
            let passes = applies_to && fault.passing > 0;
            fault.passing -= u64::from(passes);
            applies_to && !passes
        })?;
        let (_, fault) = self.0.get_mut(index)?;
        fault.left = fault.left.map(|left| left - 1);
        let selected = fault.clone();
        if selected.left == Some(0) {
            drop(self.0.remove(index));
        }
        Some(selected)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_matching_fault_is_injected_until_its_count_is_exhausted() {
        let mut faults = FaultList::default();
        let is_a = |request: &Value| request["QueueUrl"] == "a";
        let (first, second) = (Fault::reset().after(1).times(2), Fault::truncated());
        faults.push(Some(Operation::SendMessage), first.when(is_a));
        faults.push(None, second.always());
        assert_eq!(faults.pending(), 1);
        let mut stores = |operation, queue: &str| {
            let fault = faults.next(operation, &json!({ "QueueUrl": queue }), &[]);
            fault.unwrap().stores
        };
        assert!(stores(Operation::ReceiveMessage, "a"));
        assert!(stores(Operation::SendMessage, "b"));
        let selected = [(); 4].map(|()| stores(Operation::SendMessage, "a"));
        assert_eq!(selected, [true, false, false, true]);
        assert_eq!(faults.pending(), 0);
    }
}
