//! Mutants that go wrong during or after a failure: they settle old deliveries on a new channel,
//! put a secret into a rare error, or keep a channel that the broker has closed.

use std::io;

use dispatch_api::consume::{SettleError, SourceError};
use dispatch_api::{Outcome, SinkError};

use super::{Mutant, Seam};
use crate::reference::broker::{ChannelEnd, KEYS, STRANGER};
use crate::reference::mode::Mode;
use crate::reference::wire::Reply;

const OTHER_MESSAGE: &str = "unhandled messages after the old deliveries were settled";

/// The server's address as many clients print it.
fn url() -> String {
    let (user, password) = KEYS[0];
    format!("broker://{user}:{password}@memory.internal")
}

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant::new(
        "acknowledges an old tag on a new connection",
        "settlement_after_a_cut_affects_no_other_message",
        OTHER_MESSAGE,
        Seam::Settings(|settings| settings.tags_end_with = &[ChannelEnd::QueueDeleted]),
    )
    .in_mode(Mode::Push),
    Mutant::new(
        "keeps its tags through every end of a channel",
        "settlement_after_a_restart_affects_no_other_message",
        OTHER_MESSAGE,
        Seam::Settings(|settings| settings.tags_end_with = &[]),
    )
    .in_mode(Mode::Push),
    Mutant::new(
        "acknowledges a tag of a deleted queue on the channel of its replacement",
        "settlement_after_a_deletion_affects_no_other_message",
        OTHER_MESSAGE,
        Seam::Settings(|settings| settings.tags_end_with = &[ChannelEnd::Disconnected]),
    )
    .in_mode(Mode::Push),
    Mutant::new(
        "shows its password when it cannot connect",
        "an_unreachable_server_is_transient_in_time",
        "an error of `deliver`: expected no secret",
        Seam::Answer(|_, answer| match answer {
            Err(error)
                if error.code() == "ConnectionLost" && error.outcome() == Outcome::NotStored =>
            {
                let text = format!("cannot connect to {}", url());
                Err(SinkError::transient(Outcome::NotStored, "NotSent", text))
            }
            other => other,
        }),
    ),
    Mutant::new(
        "has its password in the cause of a failed check",
        "check_passes_only_for_a_usable_destination",
        "an error of `check`: expected no secret",
        Seam::Check(|_, result| result.map_err(|it| it.with_source(io::Error::other(url())))),
    ),
    Mutant::new(
        "shows its password when the outcome of an ack is unknown",
        "ack_lost_reply_is_unknown",
        "an error of `settle`: expected no secret",
        Seam::ChangeSettleResult(|_, result| match result {
            Err(SettleError::Unknown(_)) => {
                Err(SettleError::Unknown(SourceError::transient("Lost", url())))
            }
            other => other,
        }),
    ),
    Mutant::new(
        "shows its password when a receive is denied",
        "missing_or_forbidden_destination_is_config",
        "an error of `receive`: expected no secret",
        Seam::ReceiveError(|error| SourceError::new(error.class(), "Denied", url())),
    ),
    Mutant::new(
        "keeps the shared channel that a failed check has closed",
        "check_passes_only_for_a_usable_destination",
        "another sink after check a missing destination: expected Ok",
        Seam::ClosesChannel(|_, call| call == "check"),
    ),
    Mutant::new(
        "keeps the shared channel that a denial has closed",
        "refused_credentials_are_a_config_error",
        "unauthorized credentials, repeated: expected \"config\"",
        Seam::ClosesChannel(|parts, call| {
            call == "deliver" && parts.config.key_id == KEYS[STRANGER].0
        }),
    ),
    Mutant::new(
        "remembers that it has checked its destination, but not that the check failed",
        "check_passes_only_for_a_usable_destination",
        "check a missing destination, repeated: expected the same error; observed Ok",
        Seam::Check(|parts, result| match parts.own.next() {
            0 => result,
            _ => Ok(()),
        }),
    ),
    Mutant::new(
        "fails every check after one has failed",
        "no_history_loses_a_message_or_breaks_a_sink",
        "check a destination that exists again: expected Ok",
        Seam::Check(|parts, result| {
            if result.is_err() {
                parts.own.next();
            }
            match parts.own.count() {
                0 => Ok(()),
                _ => Err(SinkError::config("DestinationMissing", "it was missing")),
            }
        }),
    ),
    Mutant::new(
        "takes the silence after a denied receive for an empty queue",
        "missing_or_forbidden_destination_is_config",
        "a forbidden destination, repeated",
        Seam::Carry(|link, request| {
            Box::pin(async move {
                if request.key_id != KEYS[STRANGER].0 || link.own.next() == 0 {
                    return link.wire.call(request).await;
                }
                tokio::time::sleep(request.wait).await;
                Ok(Reply::Messages(Vec::new()))
            })
        }),
    ),
];
