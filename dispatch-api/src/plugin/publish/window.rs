//! Limits the bytes that a pipelining sink has in flight.
//!
//! Pipelined messages share one connection. Without this limit, a backlog of large messages would
//! time out in the client's buffer although the destination is healthy.

use std::future::poll_fn;
use std::pin::pin;

use tokio::sync::{Mutex, Semaphore};
use tokio::task::coop::unconstrained;

/// Enough for 100 MB/s at 20 ms of latency, and sent in 2.3 s at 10 Mbit/s after encoding.
const MAX_BYTES: u32 = 2 << 20;

pub(super) struct Window {
    /// A fair lock, held until a send has been polled once.
    turn: Mutex<()>,
    bytes: Semaphore,
}

impl Window {
    pub(super) fn new() -> Self {
        Self {
            turn: Mutex::new(()),
            bytes: Semaphore::new(MAX_BYTES as usize),
        }
    }

    /// Runs `send` once `bytes` fit; a message larger than the window is sent alone. Preserves the
    /// order of first polls.
    pub(super) async fn admit<T>(&self, bytes: usize, send: impl Future<Output = T>) -> T {
        let mut turn = Some(unconstrained(self.turn.lock()).await);
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX).min(MAX_BYTES);
        // The semaphore is never closed.
        let _permit = self.bytes.acquire_many(bytes).await;
        let mut send = pin!(send);
        poll_fn(|cx| {
            let poll = send.as_mut().poll(cx);
            drop(turn.take());
            poll
        })
        .await
    }
}
