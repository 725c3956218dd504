//! The case for the login on a connection that replaces a closed one.
//!
//! A server either treats a client without a login as a default user, or rejects its requests. The
//! first shows in the sender of a message. The second resembles the one error that a closed
//! connection may cause, except that the message reaches the server.

use tokio::time::sleep;

use super::helpers::{check_retried, find};
use crate::conformance::case::case;
use crate::conformance::context::Context;
use crate::conformance::observe::Observer;
use crate::conformance::producer::Producer;
use crate::conformance::proxy::Direction;
use crate::conformance::scan::absent;
use crate::conformance::{Capability, Case, Checked, Failure, check};

pub(super) const CASES: &[Case] = &[case!(
    a_replaced_connection_logs_in_again,
    "after the server closes an idle connection, the sink uses its credentials on the next one, \
     and does not log them"
)
.needs(&[Capability::Credentials, Capability::Durable])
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

    // The fixture's own credentials may be those of the server's default user.
    let other = context.producer().await?;
    if let Some((options, _)) = context.fixture.other_credentials(&other.destination) {
        check_replacements(context, &other.with_options(&options)?).await?;
    }

    absent(
        "a log record or span",
        &context.fixture.secrets(),
        &observer.text(),
    )
}

async fn check_replacements(context: &Context<'_>, sink: &Producer<'_>) -> Checked {
    let proxy = context.fixture.proxy();
    let sent_bytes = || proxy.map_or(0, |proxy| proxy.traffic().bytes(Direction::Request));
    let limit = context.profile.guarantees.max_message_bytes;
    let body_bytes = BODY_BYTES.min(limit.unwrap_or(usize::MAX) / 2);

    sink.control("the first delivery").await?;
    let mut failed_at_the_server = Vec::new();
    for _ in 0..ROUNDS {
        let closing = context.fixture.close_idle();
        context
            .of_fixture("close idle connections", closing)
            .await?;
        sleep(context.profile.margin()).await;

        let envelope = context.envelope_of(context.random_bytes(body_bytes));
        let before = sent_bytes();
        if let Err(error) = context.ended(STEP, sink.deliver(&envelope)).await? {
            check_retried(STEP, &error)?;
            if sent_bytes() - before >= body_bytes {
                failed_at_the_server.push((envelope, error));
            }
            sink.connect().await?;
        }
    }

    let stored = sink.wait_for(1 + ROUNDS).await?;
    failed_at_the_server.retain(|(envelope, _)| find(STEP, &stored, envelope).is_err());
    if let Some((_, error)) = failed_at_the_server.get(ROUNDS - 1) {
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
