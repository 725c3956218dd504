//! Records a history's deliveries to one destination, and compares them with what it stores.

use std::cell::RefCell;
use std::collections::{HashMap, HashSet};

use bytes::Bytes;
use dispatch_api::batch::Answer;
use dispatch_api::message::Content;
use dispatch_api::{DeliveryContext, Envelope, Sink, deliver_contained};
use tokio::time::{Instant, sleep};

use super::super::helpers::{RECEIPTS, check_bytes};
use crate::conformance::context::Context;
use crate::conformance::history::History;
use crate::conformance::{
    Capability, Checked, Destination, Duplicates, Fixture, StoredMessage, check,
};

#[derive(Default)]
pub(super) struct Ledger {
    history: RefCell<History>,
    bodies: RefCell<HashMap<String, Bytes>>,
    receipts: RefCell<HashSet<Named>>,
}

/// A receipt that names a stored message.
#[derive(PartialEq, Eq, Hash)]
struct Named {
    envelope_id: String,
    provider_id: String,
}

/// Returns how many copies one attempt may store while its connections fail.
pub(super) fn max_copies(context: &Context<'_>) -> usize {
    let profile = context.profile;
    if profile.resends() && !profile.has(Capability::Dedup) {
        context.unchecked("the number of copies (Profile::recovery with fault_timeout)");
        return usize::MAX;
    }
    profile.requests_per_delivery
}

impl Ledger {
    pub(super) async fn deliver(
        &self,
        sink: &dyn Sink,
        envelope: &Envelope,
        ctx: &DeliveryContext,
    ) -> Answer {
        let id = envelope.id().to_string();
        self.history.borrow_mut().attempted(&id);
        let body = Bytes::copy_from_slice(envelope.body());
        self.bodies.borrow_mut().insert(id.clone(), body);
        let result = deliver_contained(sink, envelope, ctx).await;
        self.history.borrow_mut().answered(&id, &result);
        if let Some(provider_id) = result.as_ref().ok().and_then(|it| it.provider_id.clone()) {
            self.receipts.borrow_mut().insert(Named {
                envelope_id: id,
                provider_id,
            });
        }
        result
    }

    /// Whether this envelope was sent to the ledger's destination.
    pub(super) fn knows(&self, envelope_id: &str) -> bool {
        self.history.borrow().knows(envelope_id)
    }

    /// Forgets the acknowledgements and receipts, after the destination has been deleted.
    pub(super) fn forget_acknowledgements(&self) {
        self.history.borrow_mut().forget_acknowledgements();
        self.receipts.borrow_mut().clear();
    }

    /// Checks and returns the stored messages. Without deduplication, one attempt may have stored
    /// up to `copies` of its message.
    pub(super) async fn verify(
        &self,
        context: &Context<'_>,
        server: &dyn Fixture,
        destination: &Destination,
        copies: usize,
    ) -> Checked<Vec<StoredMessage>> {
        let (profile, began) = (context.profile, Instant::now());
        let duplicates = match copies {
            _ if profile.has(Capability::Dedup) => Duplicates::Forbidden,
            0 | 1 => Duplicates::OnePerAttempt,
            _ => Duplicates::PerAttempt(copies),
        };

        loop {
            let stored = context
                .of_fixture("read back", server.stored(destination))
                .await?;
            let verdict = self.history.borrow().judge(&stored, duplicates);
            match verdict {
                // Reads can lag behind writes.
                Err(lost) if lost.step() == "lost" && began.elapsed() < profile.patience() / 2 => {
                    sleep(profile.patience() / 100).await;
                }
                verdict => {
                    context.traced(verdict, server, destination).await?;
                    self.check_receipts(context, &stored)?;
                    self.check_bodies(&stored)?;
                    return Ok(stored);
                }
            }
        }
    }

    fn check_receipts(&self, context: &Context<'_>, stored: &[StoredMessage]) -> Checked {
        let named = stored.iter().filter_map(|it| {
            Some(Named {
                provider_id: it.provider_id.clone()?,
                envelope_id: it.envelope_id(),
            })
        });
        let holds = self.receipts.borrow().is_subset(&named.collect());
        check(
            holds,
            "a receipt",
            "the id of its own message",
            "another id",
        )
        .map_err(|failure| match context.profile.has(Capability::Receipt) {
            true => failure,
            false => failure.unless_declared(RECEIPTS),
        })
    }

    fn check_bodies(&self, stored: &[StoredMessage]) -> Checked {
        let bodies = self.bodies.borrow();
        for message in stored.iter().flat_map(StoredMessage::message) {
            // `History::judge` has already rejected a message that was never sent.
            if let (Some(sent), Content::Inline(body)) =
                (bodies.get(&*message.id), &message.content)
            {
                check_bytes("a stored body", sent, body)?;
            }
        }
        Ok(())
    }
}
