//! Turns a received message into the handler's input, according to the source's format.

use std::time::Duration;

use bytes::Bytes;
use dispatch_api::claim::{ClaimCheck, ClaimError, ClaimRef, redeem};
use dispatch_api::consume::Received;
use dispatch_api::message::{Content, Format};
use dispatch_api::plugin::ErrorChain;
use host_common::traces::{self, Span};
use tokio::time::{Instant, sleep};

use crate::foreign;
use crate::metadata::Metadata;

/// What the handler gets.
pub(crate) struct Input<'a> {
    pub(crate) metadata: Metadata<'a>,
    pub(crate) body: Bytes,
    pub(crate) span: Span,
}

/// Why a message has no input, with the explanation for the log.
pub(crate) enum InputError {
    Undecodable(String),
    /// The claim store may return the body later.
    BodyUnavailable(String),
    BodyLost(String),
}

impl<'a> Input<'a> {
    /// Takes a raw body as it is. Otherwise decodes the message and fetches a claim-checked body,
    /// waiting up to `claim_timeout` for an unavailable store.
    pub(crate) async fn load(
        received: &'a Received,
        format: Format,
        claims: Option<&dyn ClaimCheck>,
        claim_timeout: Duration,
    ) -> Result<Self, InputError> {
        if format == Format::Raw {
            let mut metadata = Metadata::of_attributes(received);
            let span = start_span(&mut metadata, received);
            return Ok(Self {
                metadata,
                body: received.body().clone(),
                span,
            });
        }

        let mut message = received
            .message()
            .map_err(|error| InputError::Undecodable(foreign::explain(received, error)))?;
        let (content, digest) = (
            message.content.clone(),
            message.sha256.take().unwrap_or_default(),
        );
        let mut metadata = Metadata::of_message(message, received);
        let span = start_span(&mut metadata, received);

        let body = match (content, claims) {
            (Content::Inline(body), _) => body,
            (Content::Claim(claim), Some(store)) => {
                redeem_within(claim_timeout, store, &claim, &digest).await?
            }
            (Content::Claim(_), None) => {
                let text = "its body is in a claim store: set claim_check.url";
                return Err(InputError::BodyUnavailable(text.to_owned()));
            }
        };

        Ok(Self {
            metadata,
            body,
            span,
        })
    }
}

impl From<ClaimError> for InputError {
    fn from(error: ClaimError) -> Self {
        let text = ErrorChain(&error).to_string();
        match error.is_retryable() {
            true => Self::BodyUnavailable(text),
            false => Self::BodyLost(text),
        }
    }
}

fn start_span(metadata: &mut Metadata<'_>, received: &Received) -> Span {
    let id = metadata.id_or(received).to_owned();
    traces::process_in(&id, &mut metadata.traceparent, &mut metadata.tracestate)
}

async fn redeem_within(
    timeout: Duration,
    store: &dyn ClaimCheck,
    claim: &ClaimRef,
    digest: &str,
) -> Result<Bytes, ClaimError> {
    let (began, mut pause) = (Instant::now(), Duration::from_secs(1));
    loop {
        match redeem(store, claim, digest).await {
            Err(error) if error.is_retryable() && began.elapsed() + pause <= timeout => {
                sleep(pause).await;
                pause *= 2;
            }
            redeemed => return redeemed,
        }
    }
}
