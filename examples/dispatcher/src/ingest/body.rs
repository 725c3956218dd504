//! Reads bodies within limits of size, time and memory.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::StatusCode;
use hyper::body::Body;
use tokio::time::{Instant, timeout, timeout_at};

use super::settings::HttpSettings;
use crate::http::error::ApiError;

const MAX_DISCARDED_BYTES: usize = 256 << 20;
const DISCARD_IDLE_TIMEOUT: Duration = Duration::from_secs(2);

/// A request body of hyper or of axum.
pub(super) trait RequestBody:
    Body<Data = Bytes, Error: Send> + Send + Unpin + 'static
{
}

impl<B: Body<Data = Bytes, Error: Send> + Send + Unpin + 'static> RequestBody for B {}

/// The bytes of all bodies that are not answered yet.
#[derive(Debug, Default)]
pub(super) struct Memory(AtomicUsize);

/// A body, and the memory it counts for until this is dropped.
pub(super) struct Held<'a> {
    memory: &'a Memory,
    bytes: usize,
}

impl Held<'_> {
    /// Counts `more` bytes, if the body is then no larger than what is left for others. So large
    /// bodies, however many, leave room for small ones.
    fn grow(&mut self, more: usize, most: usize) -> bool {
        self.bytes += more;
        let all = self.memory.0.fetch_add(more, Ordering::Relaxed) + more;
        self.bytes <= most.saturating_sub(all)
    }
}

impl Drop for Held<'_> {
    fn drop(&mut self) {
        self.memory.0.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl Memory {
    /// Reads the whole body. A length that the sender only claims takes nothing.
    pub(super) async fn read(
        &self,
        body: &mut impl RequestBody,
        limits: &HttpSettings,
    ) -> Result<(Bytes, Held<'_>), ApiError> {
        let mut held = Held {
            memory: self,
            bytes: 0,
        };
        let mut read = Vec::new();
        let deadline = Instant::now() + limits.body_timeout;

        while !body.is_end_stream() {
            let patience = deadline.min(Instant::now() + limits.read_timeout);
            let frame = match timeout_at(patience, body.frame()).await {
                Err(_) => {
                    let status = StatusCode::REQUEST_TIMEOUT;
                    return Err(ApiError::new(status, "request_timeout"));
                }
                Ok(None) => break,
                Ok(Some(frame)) => frame.map_err(|_| broken_off())?,
            };
            let Ok(chunk) = frame.into_data() else {
                continue;
            };

            if read.len() + chunk.len() > limits.max_body_bytes {
                return Err(ApiError::too_large(limits.max_body_bytes));
            }

            let capacity = read.capacity();
            if read.len() + chunk.len() > capacity {
                // Doubling would take up to twice the memory.
                read.reserve_exact(chunk.len().max(capacity / 4));
            }
            if !held.grow(read.capacity() - capacity, limits.max_memory) {
                return Err(ApiError::unavailable("overload"));
            }
            read.extend_from_slice(&chunk);
        }

        Ok((Bytes::from(read.into_boxed_slice()), held))
    }
}

fn broken_off() -> ApiError {
    ApiError::bad_request("body_read_failed").with_reason("incomplete")
}

/// Reads the rest of a rejected body in the background. Many clients read the response only after
/// they have written the whole request, and would otherwise see a broken pipe.
pub(super) fn discard(mut body: impl RequestBody, limits: &HttpSettings) {
    if body.is_end_stream() {
        return;
    }
    tokio::spawn(timeout(limits.body_timeout, async move {
        let mut discarded = 0;
        while discarded < MAX_DISCARDED_BYTES
            && let Ok(Some(Ok(frame))) = timeout(DISCARD_IDLE_TIMEOUT, body.frame()).await
        {
            discarded += frame.data_ref().map_or(0, Bytes::len);
        }
    }));
}
