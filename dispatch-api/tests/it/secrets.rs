//! Tests that no public type shows a secret or a payload in its `Debug` output, and that a sink's
//! panic message does not appear in the resulting error.

use std::fmt::Debug;
use std::sync::Arc;

use async_trait::async_trait;
use dispatch_api::batch::BatchEntry;
use dispatch_api::claim::{ClaimId, ClaimRef};
use dispatch_api::consume::{Lease, Received};
use dispatch_api::message::{Content, EnvelopeId, HeaderField, HeaderForwarding, Message};
use dispatch_api::plugin::{
    DrainReport, Fingerprint, Guarantees, HostServices, InFlight, Problems, SinkKey, read_options,
};
use dispatch_api::routes::{NamedSink, RouteTable, TenantRoutes};
use dispatch_api::{
    DeliveryContext, Envelope, ErrorClass, Outcome, Receipt, Sink, SinkError, deliver_contained,
};
use serde_json::json;
use tokio::time::Instant;

use crate::built::built;

const CANARY: &str = "canary-5e1f";

/// A sink that panics before its first await for the body `early`, and after it for `late`.
#[derive(Debug, Default)]
struct PanickingSink(InFlight);

#[async_trait]
impl Sink for PanickingSink {
    async fn deliver(
        &self,
        envelope: &Envelope,
        _: &DeliveryContext,
    ) -> Result<Receipt, SinkError> {
        let _guard = self.0.enter()?;
        assert_ne!(&**envelope.body(), b"early", "{CANARY}");
        tokio::task::yield_now().await;
        assert_ne!(&**envelope.body(), b"late", "{CANARY}");
        Ok(Receipt::new())
    }

    fn guarantees(&self) -> Guarantees {
        Guarantees::new(false)
    }

    async fn drain(&self, deadline: Instant) -> DrainReport {
        self.0.drain(deadline).await
    }
}

#[derive(Debug, Default, serde::Deserialize, schemars::JsonSchema)]
#[serde(default)]
struct Options {
    number: Option<u64>,
}

fn envelope() -> Envelope {
    let id = EnvelopeId::v7(0, &[0; 10]);
    Envelope::new(id, "github", 0, CANARY)
        .with_headers([HeaderField::new("Authorization", CANARY)])
        .with_content_type("text/plain")
}

/// A claim reference whose signature holds the canary.
fn signed_claim() -> ClaimRef {
    let id = ClaimId::new(0, 0, 0);
    let signature = format!("{CANARY}{}", "s".repeat(43 - CANARY.len()));
    format!("urn:ankusa:claim:v2:acme:{id}:1798761600:{signature}")
        .parse()
        .unwrap()
}

fn assert_no_canary(values: &[&dyn Debug]) {
    for value in values {
        let text = format!("{value:?} {value:#?}");
        assert!(!text.contains(CANARY), "{text}");
        // The bytes of a body must not appear as a list of numbers either.
        assert!(!text.contains("99, 97, 110, 97"), "{text}");
    }
}

#[test]
fn neither_secrets_nor_payloads_are_shown() {
    let services = HostServices::new().with_environment(|_| Some(CANARY.to_owned()));
    let options = json!({"secret_access_key": CANARY});
    let built = built(Arc::new(PanickingSink::default()), &options, CANARY);
    let key = SinkKey::new("quiet", &options, Fingerprint::of([CANARY.as_bytes()]));
    let named = NamedSink::new("main", built.clone());
    let table = RouteTable::new().with_source("github", [named.clone()], HeaderForwarding::Default);
    let routes = TenantRoutes::new(table.clone());
    let selection = routes.select("github", None).unwrap();

    let envelope = envelope();
    let ctx = DeliveryContext::direct().with_claim(signed_claim());
    let message = Message::for_delivery(&envelope, &ctx, std::num::NonZeroUsize::MAX);
    let bytes = message.encode();
    let decoded = Message::decode(bytes.as_bytes()).unwrap();
    let mut problems = Problems::new();
    let read: Options = read_options(&json!({"number": CANARY, "other": CANARY}), &mut problems);
    assert_eq!(problems.iter().count(), 2, "{problems}");
    let attributes = vec![("token".to_owned(), CANARY.into())];
    let received = Received::new("m-1", CANARY, Lease::unlimited()).with_attributes(attributes);

    assert_no_canary(&[
        &services,
        &built,
        &key,
        &named,
        &table,
        &routes,
        &selection,
        &envelope,
        &envelope.headers(),
        &ctx,
        &message,
        &decoded,
        &decoded.content,
        &Content::Claim(signed_claim()),
        &signed_claim(),
        &problems,
        &read,
        &received,
        &BatchEntry::new("acme", 1, ()),
    ]);
    assert!(!problems.to_string().contains(CANARY), "{problems}");
}

#[tokio::test]
async fn a_panic_before_or_after_an_await_is_a_transient_error_of_unknown_outcome() {
    let sink = PanickingSink::default();
    let id = EnvelopeId::v7(0, &[0; 10]);
    for body in ["early", "late"] {
        let envelope = Envelope::new(id, "github", 0, body);
        let error = deliver_contained(&sink, &envelope, &DeliveryContext::direct())
            .await
            .unwrap_err();
        assert_eq!(error.class(), ErrorClass::Transient);
        assert_eq!(error.outcome(), Outcome::Unknown);
        assert_eq!(error.code(), "SinkPanicked");
        assert!(!format!("{error} {error:?}").contains(CANARY));
    }
    let envelope = Envelope::new(id, "github", 0, "fine");
    deliver_contained(&sink, &envelope, &DeliveryContext::direct())
        .await
        .expect("the sink works on");
    assert_eq!(sink.drain(Instant::now()).await, DrainReport::new(0, 0));
}
