//! The transitions that settle a delivery.

use std::sync::Arc;
use std::time::Duration;

use dispatch_api::__private::{KeyEffect, RELEASE_PORTION, key_effect};
use dispatch_api::SinkError;
use dispatch_api::dispatch::{End, Ended, Tries, UNROUTED};
use dispatch_api::message::EnvelopeId;

use super::delivery::{Delivery, DeliveryState, Key, LedgerEntry, Outcome, Target};
use super::lane::Lane;
use super::sink_id::{SinkId, SinkNames};
use super::{Failure, request};

/// How many of a delivery's most recent failures are stored.
pub(crate) const MAX_FAILURES: i64 = 100;

/// How settlement changes the row of a claimed delivery.
#[derive(Clone, Debug)]
pub(crate) struct Transition {
    pub(crate) key: Key,
    pub(crate) sink: SinkId,
    /// Empty if the hook has no tenant.
    pub(crate) tenant: Arc<str>,
    pub(crate) replay: Option<String>,
    pub(crate) tries: Tries,
    pub(crate) took: Duration,
    pub(crate) state: DeliveryState,
    /// The delay until a pending delivery is due. With zero it keeps its position.
    pub(crate) backoff: Duration,
    /// The destination's id of the message.
    pub(crate) receipt: Option<String>,
    pub(crate) failure: Option<Failure>,
    /// Deliveries to these sinks replace it. `state` applies only if the hook already has them all.
    pub(crate) moved_to: Vec<Target>,
    /// It ends even if the hook has them all, and those that are dead or discarded are revived.
    pub(crate) is_replaced: bool,
    /// Stored if it is replaced.
    pub(crate) entry: Option<LedgerEntry>,
    /// What routing found out about an enqueued hook, as members of its stored request.
    #[cfg_attr(not(feature = "postgres"), allow(dead_code, reason = "for PostgreSQL"))]
    pub(crate) annotations: Option<String>,
    /// Only a head has the effect `Release`.
    pub(crate) key_effect: KeyEffect,
}

impl Transition {
    pub(crate) fn new(ended: &Ended<Key>, names: &dyn SinkNames) -> Self {
        let delivery = &ended.delivery;
        let sink = SinkId::of(delivery);
        // Only a caller of `Outbox::settle` other than the dispatcher moves a delivery itself.
        let ids = |sinks: &[Arc<str>]| Vec::from_iter(sinks.iter().map(|name| names.id(name)));
        let failure = |error| Some(Failure::new(delivery.envelope.id(), error));
        let tenant = delivery.envelope.tenant_id().unwrap_or_default();
        let successors = match &ended.end {
            End::Moved(sinks, _) => Some(ids(sinks)),
            _ => ended.is_filtered.then(Vec::new),
        };
        let successors = successors.filter(|_| !sink.is_unrouted());
        let entry = successors.map(|successors| LedgerEntry {
            sink: sink.clone(),
            successors,
        });

        let lane = Lane {
            sink,
            tenant: tenant.into(),
        };
        let routed = Some(&delivery.envelope).filter(|_| *delivery.sink == *UNROUTED);
        let released = Self {
            took: ended.took,
            is_replaced: ended.is_replaced || ended.is_filtered,
            entry,
            annotations: routed.and_then(|hook| request::annotations(hook, None)),
            key_effect: match key_effect(ended) {
                KeyEffect::Release | KeyEffect::Exhaust(_) if !delivery.key.is_head => {
                    KeyEffect::None
                }
                effect => effect.clone(),
            },
            ..Self::release(
                delivery.key,
                lane,
                delivery.tries,
                delivery.replay_id.clone(),
            )
        };

        match &ended.end {
            End::NotTried => released,
            End::Delivered(receipt) => Self {
                state: DeliveryState::Delivered,
                // PostgreSQL rejects NUL in text.
                receipt: receipt.provider_id.as_ref().map(|id| id.replace('\0', "")),
                ..released
            },
            End::Retry(backoff, error) => Self {
                backoff: *backoff,
                failure: failure(error),
                ..released
            },
            End::Dead(error) => Self {
                state: DeliveryState::Dead,
                failure: failure(error),
                ..released
            },
            End::Moved(sinks, error) => Self {
                state: DeliveryState::Dead,
                failure: failure(error),
                moved_to: ids(sinks).into_iter().map(Target::routed).collect(),
                ..released
            },
        }
    }

    /// What routing has decided.
    pub(crate) fn of(delivery: &Delivery, outcome: &Outcome) -> Self {
        let lane = Lane::new(&delivery.sink, &delivery.tenant);
        let released = Self::release(delivery.key, lane, delivery.tries, delivery.replay.clone());
        match outcome {
            Outcome::Stay | Outcome::Wait => released,
            Outcome::DeadLetter(error) => Self {
                state: DeliveryState::Dead,
                failure: Some(Failure::new(delivery.id, error)),
                ..released
            },
            Outcome::Replace {
                targets,
                entry,
                routed,
            } => {
                let hook = delivery.envelope.as_ref().zip(routed.as_ref());
                Self {
                    state: DeliveryState::Dead,
                    moved_to: targets.clone(),
                    is_replaced: true,
                    entry: entry.clone(),
                    annotations: hook.and_then(|(hook, routed)| {
                        request::annotations(&routed.annotate(hook.clone()), routed.key.as_deref())
                    }),
                    ..released
                }
            }
        }
    }

    /// How many parked deliveries each head of a settlement may release.
    pub(crate) fn release_portion(settlement: &[Self]) -> usize {
        let heads = settlement
            .iter()
            .filter(|it| it.key_effect == KeyEffect::Release);
        RELEASE_PORTION.div_ceil(heads.count().max(1))
    }

    pub(crate) fn lane(&self) -> Lane {
        Lane::new(&self.sink, &self.tenant)
    }

    pub(crate) fn of_all(outcomes: &[(Delivery, Outcome)]) -> Vec<Self> {
        outcomes
            .iter()
            .map(|(delivery, outcome)| Self::of(delivery, outcome))
            .collect()
    }

    /// The successors as the ledger stores them.
    pub(crate) fn successors(&self) -> Option<String> {
        Some(serde_json::json!(self.entry.as_ref()?.successors).to_string())
    }

    /// Leaves the row as it was.
    pub(crate) fn release(
        key: Key,
        Lane { sink, tenant }: Lane,
        tries: Tries,
        replay: Option<String>,
    ) -> Self {
        Self {
            key,
            sink,
            tenant,
            replay,
            tries,
            took: Duration::ZERO,
            state: DeliveryState::Pending,
            backoff: Duration::ZERO,
            receipt: None,
            failure: None,
            moved_to: Vec::new(),
            is_replaced: false,
            entry: None,
            annotations: None,
            key_effect: KeyEffect::None,
        }
    }

    /// Whether it may delete the row.
    pub(crate) fn is_move(&self) -> bool {
        self.is_replaced || !self.moved_to.is_empty()
    }

    /// Whether it only releases the claim, and leaves the row as it was.
    pub(crate) fn is_release(&self) -> bool {
        self.state == DeliveryState::Pending && self.failure.is_none()
    }
}

/// Dead-letters a delivery whose hook cannot be read, so that it delays no other, and logs that.
pub(crate) fn corrupt(
    key: Key,
    id: EnvelopeId,
    Lane { sink, tenant }: Lane,
    tries: Tries,
    replay: Option<String>,
    cause: String,
) -> Transition {
    tracing::error!(row = key.hook, %sink, "corrupt hook dead-lettered: {cause}");
    Transition {
        state: DeliveryState::Dead,
        failure: Some(Failure::new(id, &SinkError::permanent("Damaged", cause))),
        ..Transition::release(key, Lane { sink, tenant }, tries, replay)
    }
}
