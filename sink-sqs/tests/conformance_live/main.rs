//! The conformance suites against an AWS account, a third-party SQS emulator or the test server's
//! realistic mode. "Real brokers" in `sink-testkit/docs/development.md` lists the variables that
//! select one. Without them no case runs, and `REQUIRE_LIVE=1` makes that a failure.
//!
//! `divergences.rs` lists where an emulator differs from AWS.
//!
//! # In an AWS account
//!
//! Set `AWS_ENDPOINT_URL_SQS` to use another endpoint. The suite does not expect full responses, or
//! order on a standard queue, and waits up to 90 seconds for a message count. Its summary names the
//! cases that need more than SQS promises:
//!
//! - `Checked only in part, because counts lag`: these cases need an exact count at one moment.
//!   They checked only that the count was reached later.
//! - `Passed only when repeated`: a duplicate or a falsely empty response looks like a fault of the
//!   consumer, so a consumer case on a standard queue has five attempts. A few entries are normal,
//!   but a case that appears in most runs suggests a real fault. No other case is repeated.

mod adapter;
mod divergences;
mod fixture;
mod handle;
#[path = "../conformance/profiles.rs"]
mod profiles;
#[path = "../conformance/queue.rs"]
mod queue;
mod queues;
mod service;

use std::process::ExitCode;
use std::sync::Arc;
use std::{io, thread};

use sink_testkit::conformance::main_with;
use sink_testkit::conformance::{self, FixtureError};
use sink_testkit::sqs::{Credentials, RecordLimit, SqsServer};
use tokio::sync::oneshot;

use crate::adapter::Live;
use crate::queues::Queues;
use crate::service::{Kind, LOCAL_KEY, LOCAL_SECRET, Service, variable};

const MIN_CASES: usize = 239;

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    run().await.unwrap_or_else(|error| {
        eprintln!("sink-sqs-live: {error}");
        ExitCode::FAILURE
    })
}

async fn run() -> Result<ExitCode, FixtureError> {
    let server = realistic_server().await?;
    let service = match &server {
        Some(server) => Some(Service::local(server.endpoint(), Kind::Realistic)),
        None => Service::from_environment()?,
    };
    let Some(service) = service else {
        return Ok(conformance::main(Live::default(), 0));
    };

    let interrupted = interruption()?;
    let queues = Arc::new(Queues::new(service));
    eprintln!("temporary queues: {}*", queues.prefix);
    let status = tokio::select! {
        status = run_suite(Arc::clone(&queues)) => status,
        () = interrupted => ExitCode::FAILURE,
    };
    queues.delete_all().await?;
    Ok(status)
}

async fn realistic_server() -> Result<Option<SqsServer>, FixtureError> {
    let Some(seed) = variable("SQS_REALISTIC_SEED") else {
        return Ok(None);
    };
    let invalid = |_| FixtureError::new("SQS_REALISTIC_SEED must be a whole number");

    let server = SqsServer::builder()
        .realistic(seed.parse().map_err(invalid)?)
        .credentials([Credentials::new(LOCAL_KEY, LOCAL_SECRET)])
        .record_limit(RecordLimit::new(0, 0));
    Ok(Some(server.start().await?))
}

/// Runs on a detached thread, so that neither a panic nor a stuck case prevents the cleanup.
async fn run_suite(queues: Arc<Queues>) -> ExitCode {
    let (sender, status) = oneshot::channel();
    let extra = handle::cases(&queues);
    thread::spawn(move || sender.send(main_with(Live::new(queues), MIN_CASES, extra)));
    status.await.unwrap_or(ExitCode::FAILURE)
}

#[cfg(unix)]
fn interruption() -> io::Result<impl Future<Output = ()>> {
    use tokio::signal::unix::{SignalKind, signal};

    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
        }
    })
}

#[cfg(windows)]
fn interruption() -> io::Result<impl Future<Output = ()>> {
    let mut interrupt = tokio::signal::windows::ctrl_c()?;
    Ok(async move {
        interrupt.recv().await;
    })
}
