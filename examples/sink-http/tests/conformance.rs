//! Runs the conformance suite against endpoints that verify every hook with `standardwebhooks`.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on stops here")]

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use dispatch_api::ErrorClass::{Config, Permanent, RetryAfter, Transient};
use dispatch_api::Outcome::{NotStored, Unknown};
use dispatch_api::plugin::Guarantees;
use hmac::{Hmac, KeyInit as _, Mac as _};
use http::Request;
use serde_json::{Value, json};
use sha2::Sha256;
use sink_testkit::conformance::{
    self, Capability, ErrorRow, FaultKind, Operation, Profile, StoredMessage,
};
use sink_testkit::http::PostingSink;
use standardwebhooks::{Webhook, WebhookError};

/// Each hook is signed twice: with one of the first two secrets, and with the third.
const SECRETS: [&str; 3] = [
    "whsec_aGFyYm9yLTQxYzA5YmU3VW1ZNUF6WXhRVEw=",
    "whsec_ZGVwb3QtOWQwN2FjMTVVVE1qRjJOd1FXTw==",
    "whsec_bmV4dC1mMTNhNzBiNTJlSlROaUJ6TmhOVE0=",
];

#[derive(Clone)]
struct Http;

impl PostingSink for Http {
    const NAME: &'static str = "sink-http";
    const SECRETS: &'static [&'static str] = &SECRETS;

    fn profile(&self) -> Profile {
        use Capability::{
            Credentials, Description, ParallelRequests, ServerAddress, Telemetry, Unreachable,
        };
        use FaultKind::{Digest, Entries, ForeignError, Garbage, UnknownError};
        // The sink reads only the status of a response and classifies every status, so these faults
        // do not apply.
        let none = [Digest, Entries, ForeignError, Garbage, UnknownError];
        let faults = FaultKind::ALL.into_iter().filter(|it| !none.contains(it));
        let guarantees = Guarantees::new(true).with_attribute_support(true);
        let mut profile = Profile::sink("http", &sink_http::PLUGIN, guarantees)
            .with_capabilities([Credentials, Description, ParallelRequests])
            .with_capabilities([ServerAddress, Telemetry, Unreachable])
            .with_capabilities([
                Capability::Deletion,
                Capability::Restart,
                Capability::IdleClose,
                Capability::AnyRuntime,
                Capability::OtherServer,
                Capability::Proxy,
            ])
            .with_faults(Operation::Send, faults)
            .with_inapplicable_faults(none);
        profile.carries_own_bodies = true;
        for (statuses, class, outcome) in [
            (&[400, 413, 422, 451][..], Permanent, NotStored),
            (&[405, 409], Transient, NotStored),
            (&[301, 401, 403, 404, 410], Config, NotStored),
            (&[408, 425, 500, 503], Transient, Unknown),
            (&[429], RetryAfter(Default::default()), NotStored),
        ] {
            let row = |status: &u16| ErrorRow::new(status.to_string(), class, outcome);
            profile.error_table.extend(statuses.iter().map(row));
        }
        profile
    }

    fn options(&self, url: &str, secret: &str) -> Value {
        json!({ "url": url, "secret": [secret, SECRETS[2]], "allow_private": true })
    }

    fn store(&self, request: &Request<Bytes>) -> Result<StoredMessage, u16> {
        let (headers, body) = (request.headers(), request.body());
        let text = |name| headers[name].to_str().unwrap();
        let signs = |secret: &&str| match Webhook::new(secret).unwrap().verify(body, headers) {
            // `standardwebhooks` accepts only UTF-8 bodies, so other bodies are verified here.
            Err(WebhookError::InvalidPayload) => {
                let key = STANDARD.decode(&secret["whsec_".len()..]).unwrap();
                let signed = format!("{}.{}.", text("webhook-id"), text("webhook-timestamp"));
                let signature = Hmac::<Sha256>::new_from_slice(&key).unwrap();
                let signature = signature.chain_update(signed).chain_update(body).finalize();
                text("webhook-signature").contains(&STANDARD.encode(signature.into_bytes()))
            }
            verified => verified.is_ok(),
        };
        let mut signers = SECRETS[..2].iter();
        let signer = signers.find(|it| signs(it) && signs(&SECRETS[2]));
        let id = text("x-ankusa-id").parse().unwrap();
        let mut hook = StoredMessage::of_hook(id, body.clone());
        hook.dedup_id = Some(text("webhook-id").to_owned());
        hook.sent_by = Some(signer.ok_or(401_u16)?.to_string());
        let signature = headers["webhook-signature"].as_bytes().to_vec();
        hook.attributes = vec![("webhook-signature".to_owned(), signature.into())];
        Ok(hook)
    }
}

fn main() -> std::process::ExitCode {
    conformance::main(Http, 66)
}
