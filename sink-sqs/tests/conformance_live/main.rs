//! The conformance suites against a third-party SQS emulator or an AWS account. "Real brokers" in
//! `sink-testkit/docs/development.md` lists the variables that select one. Without them no case
//! runs, and `REQUIRE_LIVE=1` makes that a failure.
//!
//! `divergences.rs` lists where an emulator differs from AWS.

mod adapter;
mod divergences;
mod fixture;
#[path = "../conformance/profiles.rs"]
mod profiles;
#[path = "../conformance/queue.rs"]
mod queue;
mod queues;
mod service;

use std::process::ExitCode;
use std::sync::Arc;
use std::{io, thread};

use sink_testkit::conformance::{self, FixtureError};
use tokio::sync::oneshot;

use crate::adapter::Live;
use crate::queues::Queues;
use crate::service::Service;

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    run().await.unwrap_or_else(|error| {
        eprintln!("sink-sqs-live: {error}");
        ExitCode::FAILURE
    })
}

async fn run() -> Result<ExitCode, FixtureError> {
    let Some(service) = Service::from_environment()? else {
        return Ok(conformance::main(Live::default(), 0));
    };
    let interrupted = interruption()?;
    let queues = Arc::new(Queues::new(service));
    eprintln!("temporary queues: {}*", queues.prefix);
    let status = tokio::select! {
        status = run_suite(Live::new(Arc::clone(&queues))) => status,
        () = interrupted => ExitCode::FAILURE,
    };
    queues.delete_all().await?;
    Ok(status)
}

/// Runs on a detached thread, so that neither a panic nor a stuck case prevents the cleanup.
async fn run_suite(adapter: Live) -> ExitCode {
    let (sender, status) = oneshot::channel();
    let minimum = adapter.minimum_cases();
    thread::spawn(move || sender.send(conformance::main(adapter, minimum)));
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
