//! One measurement of one sender, and its mock queue.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use hyper::{Request, Response, StatusCode};

use super::case::{Case, Workload};
use super::client::Timing;
use crate::compare::Measurement;
use crate::listener::{self, Handler};
use crate::server::{Queue, response};
use crate::{Failure, process};

const INTERNAL_ERROR: &[u8] = br#"{"__type":"com.amazonaws.sqs#InternalError"}"#;

#[derive(Clone, Copy, Debug)]
pub(super) struct Trial {
    messages: f64,
    requests: f64,
    timing: Timing,
}

impl Trial {
    pub(super) fn run(mut client: Command, case: Case) -> Result<Self, Failure> {
        let workload = case.workload();
        let mock = Arc::new(Mock {
            workload,
            queue: Queue::new(),
            requests: AtomicU64::new(0),
        });
        let (addr, _stop) = listener::spawn(Arc::clone(&mock))?;

        let output = process::output(client.arg(addr.to_string()))?;

        let received = mock.queue.received();
        if received != workload.messages as u64 {
            return Err(format!("{received} of {} messages arrived", workload.messages).into());
        }
        Ok(Self {
            messages: received as f64,
            requests: mock.requests.load(Ordering::Relaxed) as f64,
            timing: serde_json::from_str(&output)?,
        })
    }

    pub(super) fn p99_ms(&self) -> f64 {
        self.timing.p99_ms
    }

    pub(super) fn peak_mib(&self) -> f64 {
        self.timing.peak_mib
    }

    pub(super) fn requests(&self) -> f64 {
        self.requests
    }

    pub(super) fn requests_per_message(&self) -> f64 {
        self.requests / self.messages
    }

    pub(super) fn cpu_us(&self) -> f64 {
        self.timing.cpu.as_secs_f64() * 1e6 / self.messages
    }
}

impl Measurement for Trial {
    const SUBCOMMAND: &'static str = "producer";

    fn rate(&self) -> f64 {
        self.messages / self.timing.elapsed.as_secs_f64()
    }
}

struct Mock {
    workload: Workload,
    queue: Queue,
    requests: AtomicU64,
}

impl Handler for Arc<Mock> {
    async fn handle(&self, request: Request<Bytes>) -> Response<Bytes> {
        let is_first = self.requests.fetch_add(1, Ordering::Relaxed) == 0;
        if !self.workload.round_trip.is_zero() {
            tokio::time::sleep(self.workload.round_trip).await;
        }

        if is_first && self.workload.first_request_fails {
            let mut failure = response(Some(Bytes::from_static(INTERNAL_ERROR)));
            *failure.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
            return failure;
        }
        self.queue.respond(&request)
    }
}
