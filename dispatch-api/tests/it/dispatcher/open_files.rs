//! A process without files defers its deliveries, whereas an unreachable destination fails them.
#![cfg(unix)]

use std::io;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use dispatch_api::claim::{ClaimCheck, ClaimError, ClaimId, ClaimRef};
use dispatch_api::dispatch::{DispatchSettings, MemoryOutbox};
use dispatch_api::message::EnvelopeId;
use dispatch_api::plugin::Ordering;
use dispatch_api::{Envelope, Outcome, Outgoing, Sender, Sink, SinkError};
use tokio::time::{Instant, sleep};

use crate::support::{
    SECOND, Scripted, named, outbox, services, settings, start, start_with, stored, table,
};

const TOO_MANY_OPEN_FILES: i32 = 24;
const PERMISSION_DENIED: i32 = 13;
const MILLI: Duration = Duration::from_millis(1);

fn failure(os_error: i32) -> SinkError {
    SinkError::transient(Outcome::NotStored, "ConnectFailed", "")
        .with_source(io::Error::from_raw_os_error(os_error))
        .or_out_of_files()
}

fn failing_for(duration: Duration, os_error: i32) -> Arc<Scripted> {
    Scripted::new(move |call| match call.at < duration {
        true => (MILLI, Err(failure(os_error))),
        false => (MILLI, stored()),
    })
}

fn one_attempt() -> DispatchSettings {
    let mut settings = settings();
    settings.retry.max_attempts = Some(NonZeroU32::MIN);
    settings
}

#[tokio::test(start_paused = true)]
async fn a_shortage_of_files_uses_no_attempt_and_opens_no_breaker() {
    for (os_error, is_blamed) in [(TOO_MANY_OPEN_FILES, false), (PERMISSION_DENIED, true)] {
        let sink = failing_for(60 * SECOND, os_error);
        let routes = table([named("main", &sink)]);
        let running = start(outbox(0..20, "acme", "main"), one_attempt(), routes);

        sleep(59 * SECOND).await;
        assert_eq!(running.dispatcher.open_breakers().is_empty(), !is_blamed);

        sleep(3 * SECOND).await;
        assert_eq!(running.outbox.take_dead().is_empty(), !is_blamed);
        assert!(is_blamed || running.outbox.is_empty());
    }
}

/// A claim check that cannot store the first hook before a given time.
#[derive(Debug)]
struct FailingClaimCheck {
    until: Instant,
    os_error: i32,
}

#[async_trait]
impl ClaimCheck for FailingClaimCheck {
    async fn check_in(&self, hook: &Envelope) -> Result<ClaimRef, SinkError> {
        match hook.received_at() == 0 && Instant::now() < self.until {
            true => Err(failure(self.os_error)),
            false => Ok(ClaimRef::new("acme", ClaimId::new(0, 0, 0)).unwrap()),
        }
    }

    async fn fetch(&self, _: &ClaimRef) -> Result<Bytes, ClaimError> {
        Err(ClaimError::NotFound)
    }
}

#[tokio::test(start_paused = true)]
async fn a_body_that_waits_for_a_file_keeps_its_attempts_and_its_position() {
    for (os_error, expected) in [
        (TOO_MANY_OPEN_FILES, &[0, 1, 2][..]),
        (PERMISSION_DENIED, &[1, 2]),
    ] {
        let sink = Scripted::self_limited(Ordering::PerKey, |_| (MILLI, stored()));
        let outbox = MemoryOutbox::new();
        for number in 0..3 {
            let (id, body) = (EnvelopeId::v7(number, &[0; 10]), vec![b' '; 101]);
            let hook = Envelope::new(id, "github", number.cast_signed(), body);
            outbox.push(&hook, ["main"]);
        }
        let until = Instant::now() + 10 * SECOND;
        let services = services().with_claim_check(Arc::new(FailingClaimCheck { until, os_error }));

        start_with(
            services,
            outbox,
            one_attempt(),
            table([named("main", &sink)]),
        );
        sleep(12 * SECOND).await;

        assert_eq!(sink.numbers(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_sender_waits_for_a_file_without_counting_attempts() {
    for (os_error, is_counted) in [(TOO_MANY_OPEN_FILES, false), (PERMISSION_DENIED, true)] {
        let sink = failing_for(3 * SECOND, os_error);
        let sender = Sender::from(Arc::clone(&sink) as Arc<dyn Sink>);

        sender.send(Outgoing::text("{}")).await.unwrap();

        assert_eq!(sink.calls().last().unwrap().attempt > 1, is_counted);
    }
}
