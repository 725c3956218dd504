//! A mock queue that never runs out of messages, and counts what a consumer does.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use hyper::{Request, Response};
use memchr::memmem;
use serde_json::json;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until};

use super::case::{Messages, Workload};
use super::groups::GroupLocks;
use super::stored::{Stored, deleted_numbers, requested_messages};
use crate::Failure;
use crate::listener::{self, Handler};
use crate::server::{QUEUE_ATTRIBUTES, batch_changed, operation, response};

/// The totals since the server started.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counts {
    pub(super) requests: u64,
    pub(super) deleted: u64,
    /// The sum of the times for which messages have been received but not deleted.
    pub(super) in_flight_time: Duration,
    pub(super) max_in_flight: u32,
}

/// A server on a thread of this process. It stops when dropped.
pub(super) struct MockQueue {
    pub(super) addr: SocketAddr,
    ledger: Arc<Mutex<Ledger>>,
    _stop: oneshot::Sender<()>,
}

struct Ledger {
    counts: Counts,
    in_flight: u32,
    updated_at: Instant,
    /// When the last lone message became visible.
    arrived_at: Instant,
}

impl Ledger {
    /// Locks the ledger, and brings its counts up to date.
    fn lock(ledger: &Mutex<Self>) -> MutexGuard<'_, Self> {
        let mut ledger = ledger.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        let elapsed = now - std::mem::replace(&mut ledger.updated_at, now);
        let in_flight_time = elapsed * ledger.in_flight;
        ledger.counts.in_flight_time += in_flight_time;
        ledger.counts.max_in_flight = ledger.counts.max_in_flight.max(ledger.in_flight);
        ledger
    }
}

impl MockQueue {
    pub(super) fn start(workload: Workload) -> Result<Self, Failure> {
        let ledger = Arc::new(Mutex::new(Ledger {
            counts: Counts::default(),
            in_flight: 0,
            updated_at: Instant::now(),
            arrived_at: Instant::now(),
        }));
        let (addr, stop) = listener::spawn(Responder {
            stored: Stored::new(workload.messages == Messages::Hooks),
            workload,
            ledger: Arc::clone(&ledger),
            groups: match workload.messages {
                Messages::Groups(count) => Some(GroupLocks::new(count)),
                _ => None,
            },
        })?;
        Ok(Self {
            addr,
            ledger,
            _stop: stop,
        })
    }

    pub(super) fn counts(&self) -> Counts {
        Ledger::lock(&self.ledger).counts
    }
}

struct Responder {
    workload: Workload,
    stored: Stored,
    ledger: Arc<Mutex<Ledger>>,
    groups: Option<GroupLocks>,
}

impl Responder {
    async fn round_trip(&self) {
        if !self.workload.round_trip.is_zero() {
            sleep(self.workload.round_trip).await;
        }
    }

    async fn receive(&self, request: &[u8]) -> Option<Bytes> {
        self.round_trip().await;
        let count = match self.workload.messages {
            Messages::Backlog | Messages::Hooks | Messages::Fifo { .. } | Messages::Groups(_) => {
                requested_messages(request)?
            }
            Messages::Short { min, max } => {
                requested_messages(request)?.min(fastrand::usize(min..=max))
            }
            Messages::Lone(interval) => {
                let arrival = {
                    let mut ledger = Ledger::lock(&self.ledger);
                    ledger.arrived_at += interval;
                    ledger.arrived_at
                };
                sleep_until(arrival).await;
                1
            }
        };
        let first = self.stored.reserve(count);
        let group = match &self.groups {
            Some(groups) => groups.lock(first..first + count).await?,
            None => first,
        };

        Ledger::lock(&self.ledger).in_flight += u32::try_from(count).ok()?;
        match self.workload.is_fifo() {
            true => self.stored.group(group, first, count),
            false => self.stored.response(count),
        }
    }

    fn attributes(&self) -> Bytes {
        if !self.workload.is_fifo() {
            return Bytes::from_static(QUEUE_ATTRIBUTES);
        }

        let mut attributes = json!({
            "QueueArn": "arn:aws:sqs:us-east-1:000000000000:hooks.fifo",
            "VisibilityTimeout": "30",
        });
        if self.workload.messages == (Messages::Fifo { redrive: true }) {
            let policy = json!({
                "deadLetterTargetArn": "arn:aws:sqs:us-east-1:000000000000:dead.fifo",
                "maxReceiveCount": 5,
            });
            attributes["RedrivePolicy"] = policy.to_string().into();
        }
        json!({ "Attributes": attributes }).to_string().into()
    }

    async fn delete(&self, request: &[u8]) {
        let count = memmem::find_iter(request, b"\"ReceiptHandle\"").count() as u32;
        {
            let mut ledger = Ledger::lock(&self.ledger);
            ledger.in_flight = ledger.in_flight.saturating_sub(count);
            ledger.counts.deleted += u64::from(count);
        }
        if let Some(groups) = &self.groups {
            deleted_numbers(request).for_each(|number| groups.deleted(number));
        }
        self.round_trip().await;
    }
}

impl Handler for Responder {
    async fn handle(&self, request: Request<Bytes>) -> Response<Bytes> {
        Ledger::lock(&self.ledger).counts.requests += 1;
        let body = request.body();
        response(match operation(&request) {
            "ReceiveMessage" => self.receive(body).await,
            "DeleteMessage" => {
                self.delete(body).await;
                Some(Bytes::from_static(b"{}"))
            }
            "DeleteMessageBatch" => {
                self.delete(body).await;
                batch_changed(body)
            }
            "ChangeMessageVisibility" => Some(Bytes::from_static(b"{}")),
            "ChangeMessageVisibilityBatch" => batch_changed(body),
            "GetQueueAttributes" => Some(self.attributes()),
            _ => None,
        })
    }
}
