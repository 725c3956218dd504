//! Answers the requests of sinks and sources, with the faults that the script injects.

use std::sync::atomic::Ordering;
use std::time::Duration;

use async_trait::async_trait;
use tokio::time::{Instant, sleep};

use super::queue::fault_of;
use super::{Broker, CLOSED, HOST, NAMELESS, SILENT};
use crate::conformance::{EntryFault, Fault, Operation, ProxyRequest, SeenRequest};
use crate::reference::wire::{
    Entry, FailedEntry, Refusal, Replied, Reply, Request, Results, StoredEntry, Wire, size_of,
};

/// The interval at which a waiting receive polls for messages.
const LOOK: Duration = Duration::from_millis(20);

#[async_trait]
impl Wire for Broker {
    async fn call(&self, request: Request) -> Replied {
        // Yield to the scheduler, as a request over a real connection would.
        tokio::task::yield_now().await;
        if self.has_stale_connection.swap(false, Ordering::SeqCst) {
            return Err(Refusal::new("NotSent"));
        }
        match &*request.host {
            HOST => {}
            NAMELESS | CLOSED => return Err(Refusal::new("NotSent")),
            SILENT => return std::future::pending().await,
            _ => {
                self.script.note_stray();
                return Err(Refusal::new("NotTheBroker"));
            }
        }

        match self.script.fault_at(self.seen(&request)) {
            Some(fault) => self.play(&fault, &request).await,
            None => self.carry_out(&request, None).await,
        }
    }
}

impl Broker {
    /// Executes a request, except for the entries that `fault` rejects.
    async fn carry_out(&self, request: &Request, fault: Option<&Fault>) -> Replied {
        let begun = Instant::now();
        loop {
            {
                let mut state = self.state();
                state.check(request).map_err(Refusal::new)?;
                match request.operation {
                    Operation::Send => return Ok(Reply::Results(state.store(request, fault))),
                    Operation::Receive => {
                        let messages = state.queue(request).receive(request);
                        if !messages.is_empty() || begun.elapsed() >= request.wait {
                            return Ok(Reply::Messages(messages));
                        }
                    }
                    _ => return Ok(Reply::Answers(state.queue(request).change(request, fault))),
                }
            }
            sleep(LOOK.min(request.wait)).await;
        }
    }

    /// Describes a request for the suite's fault script.
    fn seen(&self, request: &Request) -> ProxyRequest {
        let mut seen = SeenRequest::new();
        seen.signed_by = Some(request.key_id.clone());
        for Entry { id, message } in &request.entries {
            seen.envelopes.push(message.envelope_id());
            seen.entry_ids.push(id.clone());
            seen.bytes += size_of(message);
            seen.dedup_ids.push(message.dedup_id.clone());
            seen.keys.push(message.key.clone());
        }

        let state = self.state();
        let queue = state.queues.get(&request.destination);
        let messages = queue.map_or(&[][..], |queue| &queue.messages);
        let numbers: Vec<u64> = request
            .handles
            .iter()
            .map(|handle| handle.message)
            .collect();
        let changed = messages
            .iter()
            .filter(|message| numbers.contains(&message.number));
        seen.envelopes
            .extend(changed.map(|message| message.stored.envelope_id()));

        let mut played = ProxyRequest::default();
        played.destination.clone_from(&request.destination);
        played.operation = request.operation;
        played.seen = seen;
        played
    }

    /// Handles a request with `fault` injected.
    async fn play(&self, fault: &Fault, request: &Request) -> Replied {
        let refusal = |code: &str| Err(Refusal::new(code));
        match fault {
            Fault::HoldRequest(gate) => {
                gate.pass().await;
                return self.carry_out(request, None).await;
            }
            Fault::LoseRequest => return refusal("ConnectionLost"),
            Fault::Silence => return std::future::pending().await,
            Fault::Row(name) => return refusal(name),
            Fault::UnknownError(_) => return refusal("NeverSeenBefore"),
            Fault::Throttle(hint) => {
                return Err(Refusal {
                    retry_after: hint.clone(),
                    ..Refusal::new("Throttled")
                });
            }
            Fault::ForeignError(_, page) => {
                return Err(Refusal {
                    page: page.clone(),
                    ..Refusal::new("NotTheBroker")
                });
            }
            Fault::Redirect => {
                return Err(Refusal {
                    location: Some("elsewhere.internal".to_owned()),
                    ..Refusal::new("Redirect")
                });
            }
            Fault::Gone => {
                let gone = request.handles.iter().map(|_| Err("Gone".to_owned()));
                return Ok(Reply::Answers(gone.collect()));
            }
            _ => {}
        }

        let mut reply = self.carry_out(request, Some(fault)).await?;
        match (fault, &mut reply) {
            (Fault::HoldReply(gate), _) => gate.pass().await,
            (Fault::LoseReply, _) => return refusal("ConnectionLost"),
            (Fault::Garbage(_), reply) => *reply = Reply::Garbage,
            (Fault::WrongBodyDigest, Reply::Messages(messages)) => {
                messages.iter_mut().for_each(|it| it.body_digest.clear());
            }
            (fault, Reply::Results(results)) => spoil(results, fault, request),
            _ => {}
        }
        Ok(reply)
    }
}

/// Corrupts the results of a send as `fault` specifies.
fn spoil(results: &mut Results, fault: &Fault, request: &Request) {
    let Results { stored, failed } = results;
    match fault {
        Fault::WrongBodyDigest => stored.iter_mut().for_each(wrong_digest),
        Fault::WrongAttributesDigest => {
            stored
                .iter_mut()
                .for_each(|it| it.attributes_digest.clear());
        }
        Fault::MissingDigests => stored.iter_mut().for_each(|it| it.body_digest = None),
        Fault::ReversedResults => stored.reverse(),
        Fault::ForeignResult => {
            let mut foreign = stored[0].clone();
            "nobodys".clone_into(&mut foreign.id);
            stored.insert(0, foreign);
        }
        _ => {}
    }

    for Entry { id, message } in &request.entries {
        let own = stored.iter().position(|it| it.id == *id);
        match (own, fault_of(Some(fault), message)) {
            (Some(own), Some(EntryFault::Unmentioned)) => drop(stored.remove(own)),
            (Some(own), Some(EntryFault::Twice)) => stored.push(stored[own].clone()),
            (Some(own), Some(EntryFault::WrongBodyDigest)) => wrong_digest(&mut stored[own]),
            (Some(_), Some(EntryFault::InBothLists)) => failed.push(FailedEntry {
                id: id.clone(),
                code: "Internal".to_owned(),
            }),
            _ => {}
        }
    }
}

fn wrong_digest(entry: &mut StoredEntry) {
    entry.body_digest = Some("0".repeat(64));
}
