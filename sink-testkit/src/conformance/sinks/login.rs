//! The case for the login on a connection that replaces a closed one.
//!
//! A server either treats a client without a login as a default user, or rejects its requests. The
//! first shows in the sender of a message. The second resembles the one error that a closed
//! connection may cause, except that the message reaches the server.

use dispatch_api::{Envelope, SinkError};
use tokio::time::{Instant, sleep};

use super::helpers::{check_retried, find};
use crate::conformance::case::case;
use crate::conformance::context::Context;
use crate::conformance::observe::Observer;
use crate::conformance::producer::Producer;
use crate::conformance::proxy::{Break, Direction, TransportFault};
use crate::conformance::scan::absent;
use crate::conformance::{Capability, Case, Checked, Failure, check};

pub(super) const CASES: &[Case] = &[case!(
    a_replaced_connection_logs_in_again,
    "after the server closes an idle connection, the sink uses its credentials on the next one, \
     and does not log them"
)
.needs(&[Capability::Durable])
.optional()];

const STEP: &str = "a delivery after an idle close";
/// A sink that skips its login is rejected in every round. A reconnect in the background can look
/// like a rejection in one.
const ROUNDS: usize = 3;
/// More bytes than a handshake has.
const BODY_BYTES: usize = 8 * 1024;

async fn a_replaced_connection_logs_in_again(context: &Context<'_>) -> Checked {
    if !context.profile.has(Capability::IdleClose) && context.fixture.proxy().is_none() {
        return Err(Failure::not_applicable("no Fixture::close_idle"));
    }
    let observer = Observer::new();
    let _listening = observer.listen_for_leaks();

    let own = context.producer().await?;
    check_replacements(context, &own).await?;
    if !context.profile.has(Capability::Credentials) {
        return Ok(());
    }

    // The fixture's own credentials may be those of the server's default user.
    let other = context.producer().await?;
    if let Some((options, _)) = context.fixture.other_credentials(&other.destination) {
        check_replacements(context, &other.with_options(&options)?).await?;
    }

    cause_io_error(context, &own).await?;
    absent(
        "a log record or span",
        &context.fixture.secrets(),
        &observer.text_without_echoes(),
    )
}

/// Resets the connection during a delivery, because a sink may log its settings after an error.
async fn cause_io_error(context: &Context<'_>, sink: &Producer<'_>) -> Checked {
    let Some(proxy) = context.fixture.proxy() else {
        return Ok(());
    };
    let set_fault = async |fault| {
        let result = proxy.set_fault(fault).await;
        result.map_err(|error| Failure::of_kit("Fixture::proxy", error.to_string()))
    };

    sink.connect().await?;
    set_fault(Some(TransportFault::Cut(
        Direction::Response,
        0,
        Break::Reset,
    )))
    .await?;

    let recovery = async {
        sleep(context.profile.margin()).await;
        set_fault(None).await
    };
    tokio::try_join!(sink.connect(), recovery).map(drop)
}

/// A delivery that failed although the sink had sent its message.
struct Suspect {
    envelope: Envelope,
    error: SinkError,
}

/// Delivers until an attempt succeeds, and returns the last suspect among the others.
async fn recover(context: &Context<'_>, sink: &Producer<'_>) -> Checked<Option<Suspect>> {
    let (profile, proxy) = (context.profile, context.fixture.proxy());
    let sent_bytes = || proxy.map_or(0, |proxy| proxy.traffic().bytes(Direction::Request));
    let max_body = profile.guarantees.max_message_bytes.unwrap_or(usize::MAX) / 2;
    let deadline = Instant::now() + profile.recovery + profile.patience();

    let mut suspect = None;
    loop {
        let envelope = context.envelope_of(context.random_bytes(BODY_BYTES.min(max_body)));
        let before = sent_bytes();
        let Err(error) = context.ended(STEP, sink.deliver(&envelope)).await? else {
            return Ok(suspect);
        };

        check_retried(STEP, &error)?;
        if Instant::now() >= deadline {
            return Err(Failure::new(STEP, "Ok", "only errors").with_error(&error));
        }
        if sent_bytes() - before >= BODY_BYTES {
            suspect = Some(Suspect { envelope, error });
        }
        sleep(profile.margin()).await;
    }
}

async fn check_replacements(context: &Context<'_>, sink: &Producer<'_>) -> Checked {
    // Another sink's round may have closed a connection that this sink shares.
    sink.connect().await?;

    let mut suspects = Vec::new();
    for _ in 0..ROUNDS {
        let watch = context.watch("close_idle");
        let closing = context.fixture.close_idle();
        context
            .of_fixture("close idle connections", closing)
            .await?;
        sleep(context.profile.margin()).await;
        suspects.extend(recover(context, sink).await?);
        context.expect_effect(watch);
    }

    let stored = sink.wait_for(1 + ROUNDS).await?;
    suspects.retain(|suspect| find(STEP, &stored, &suspect.envelope).is_err());
    if let Some(Suspect { error, .. }) = suspects.get(ROUNDS - 1) {
        let observed = "a message that the server received and rejected";
        return Err(
            Failure::new(STEP, "a login on the new connection", observed).with_error(error),
        );
    }

    // Some fixtures name a sender by its secret, so the failure does not.
    let has_one_sender = stored
        .windows(2)
        .all(|pair| pair[0].sent_by == pair[1].sent_by);
    check(
        has_one_sender,
        STEP,
        "the same credentials as before",
        "another sender",
    )
}
