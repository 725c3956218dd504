//! Limits the bytes that a pipelining sink has in flight.
//!
//! Pipelined messages share one connection. Without this limit, a backlog of large messages would
//! time out in the client's buffer although the destination is healthy.

use std::future::poll_fn;
use std::pin::pin;

use futures_util::future::{Either, select};
use tokio::sync::{Mutex, Notify, Semaphore};
use tokio::task::coop::unconstrained;

use crate::contract::departure::{Departure, concerns_sink, recalled};
use crate::contract::error::SinkError;

/// The maximum total size of the bodies in flight. The limit is large enough to sustain 100 MB/s at
/// 20 ms of latency, and small enough that a 10 Mbit/s link sends a full window, after encoding, in
/// 2.3 s.
const MAX_BYTES: u32 = 2 << 20;

pub(super) struct ByteWindow {
    /// Keeps the messages in order. Each send holds this fair lock until it has been polled once,
    /// which fixes its position at the publisher, so that a later send cannot overtake it.
    turn: Mutex<()>,
    /// Has one permit for each byte of the window that no message in flight occupies.
    bytes: Semaphore,
    /// Wakes the waiting deliveries after a failed send, so that those of a moved tenant can leave.
    failed: Notify,
}

impl ByteWindow {
    pub(super) fn new() -> Self {
        Self {
            turn: Mutex::new(()),
            bytes: Semaphore::new(MAX_BYTES as usize),
            failed: Notify::new(),
        }
    }

    /// Waits until the window has room for a message of size `bytes`, and then runs `send`. A
    /// message that is larger than the whole window is sent alone.
    ///
    /// Concurrent calls start their `send` futures in the order in which the calls themselves were
    /// first polled.
    pub(super) async fn admit<T>(
        &self,
        bytes: usize,
        departure: &Departure,
        send: impl Future<Output = Result<T, SinkError>>,
    ) -> Result<T, SinkError> {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX).min(MAX_BYTES);
        let room = async {
            let turn = unconstrained(self.turn.lock()).await;
            // Acquiring the permits cannot fail, because the semaphore is never closed.
            (Some(turn), self.bytes.acquire_many(bytes).await)
        };
        let stranded = async {
            self.failed.notified().await;
            while !departure.rescue() {
                self.failed.notified().await;
            }
        };
        let (mut turn, _permit) = match select(pin!(stranded), pin!(room)).await {
            Either::Left(_) => return Err(recalled()),
            Either::Right((room, _)) => room,
        };

        let mut send = pin!(send);
        let result = poll_fn(|cx| {
            let poll = send.as_mut().poll(cx);
            drop(turn.take());
            poll
        })
        .await;
        if result.as_ref().is_err_and(concerns_sink) {
            self.failed.notify_waiters();
        }
        result
    }
}
