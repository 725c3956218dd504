//! Posts hooks to one endpoint.

use std::fmt;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use dispatch_api::message::{Content, Message};
use dispatch_api::plugin::{Description, HostServices, Problems, Publish};
use dispatch_api::{DeliveryContext, Envelope, Receipt, SinkError};
use http::header::{
    CONTENT_LENGTH, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, RETRY_AFTER, USER_AGENT,
};
use reqwest::Response;
use tokio::time::{Instant, timeout};
use url::Url;

use crate::addresses::is_public;
use crate::client::{ClientSettings, SharedClient};
use crate::errors::{rejected, retry_after, unanswered};
use crate::forwarding::HeaderFilter;
use crate::options::HttpOptions;
use crate::secrets::{known_to_endpoint, redacted};
use crate::signing::SigningKey;

/// Web application firewalls reject requests that lack these.
const DEFAULT_HEADERS: [(HeaderName, &str); 2] = [
    (CONTENT_TYPE, "application/octet-stream"),
    (USER_AGENT, concat!("sink-http/", env!("CARGO_PKG_VERSION"))),
];

/// Beyond these limits, a new connection is cheaper than reading the rest of a response body.
const MAX_DISCARDED_BYTES: usize = 64 * 1024;
const DISCARD_TIMEOUT: Duration = Duration::from_millis(500);
/// More than an error keeps, so that it recognizes a secret at its limit.
const MAX_RETAINED_BYTES: usize = 2 * 1024;

pub(crate) struct HttpPublisher {
    url: Url,
    keys: Vec<Arc<SigningKey>>,
    /// Removed from the responses that errors carry.
    secrets: Vec<String>,
    filter: HeaderFilter,
    final_statuses: Vec<u16>,
    headers: HeaderMap,
    timeout: Duration,
    client: Arc<SharedClient>,
    services: HostServices,
}

#[async_trait]
impl Publish for HttpPublisher {
    type Options = HttpOptions;
    /// Headers and body.
    type Record = (HeaderMap, Bytes);

    fn new(
        options: HttpOptions,
        services: &HostServices,
        mut problems: Problems,
    ) -> Result<Self, Problems> {
        let timeout = Duration::from_millis(options.timeout_ms.unwrap_or(15_000));
        let keys = problems.ok_at("secret", options.keys()).unwrap_or_default();
        let final_statuses = problems.ok_at("final_statuses", options.final_statuses());
        let headers = HeaderMap::try_from(&options.headers);
        let headers = headers.map_err(|_| "expected valid HTTP header names and values");
        let headers = problems.ok_at("headers", headers).unwrap_or_default();
        let Some(url) = problems.ok_at("url", options.endpoint()) else {
            return Err(problems);
        };
        let settings = ClientSettings {
            is_https: url.scheme() == "https",
            allow_private: options.allow_private,
            // Shorter than the delivery, so that the error can say that nothing was sent.
            connect_timeout: timeout / 2,
        };
        let Some(client) = problems.ok_at("url", SharedClient::get(settings, services)) else {
            return Err(problems);
        };
        // Where a name leads is seen when it is connected to.
        let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
        if !options.allow_private && host.parse().is_ok_and(|address| !is_public(address)) {
            problems.add("allow_private", "expected true, or a public address in url");
        }
        let endpoint = redacted(&url);
        problems.into_result(Self {
            secrets: known_to_endpoint(&options, &url),
            url,
            filter: HeaderFilter::new(&headers, !keys.is_empty()),
            keys: keys
                .into_iter()
                .map(|key| key.share(&endpoint, services))
                .collect(),
            final_statuses: final_statuses.unwrap_or_default(),
            headers,
            timeout,
            client,
            services: services.clone(),
        })
    }

    fn describe(&self) -> Description {
        let server = self.url.origin().ascii_serialization();
        Description::new("http", server, self.endpoint())
    }

    fn timeout(&self) -> Duration {
        self.timeout
    }

    /// An endpoint gets the whole hook, and never a claim.
    fn inline_max_bytes(&self) -> NonZeroUsize {
        NonZeroUsize::MAX
    }

    fn encode_delivery(
        &self,
        envelope: &Envelope,
        ctx: &DeliveryContext,
    ) -> Result<Self::Record, SinkError> {
        let mut message = Message::for_delivery(envelope, ctx, self.inline_max_bytes());
        let is_allowed = self.filter.allows(envelope, ctx.forward_headers());
        message.headers.retain(|(name, _)| is_allowed(name));
        self.encode(&message)
    }

    fn encode(&self, message: &Message<'_>) -> Result<Self::Record, SinkError> {
        let Content::Inline(body) = &message.content else {
            return Err(SinkError::permanent(
                "BodyElsewhere",
                "an HTTP sink cannot send a claim-check reference",
            ));
        };
        let received_at = message.received_at.to_string();
        let verification = message.verification.as_ref();
        let flagged = verification.filter(|it| it.flagged).map(|_| "true");
        let id = message.deduplication_id();
        let timestamp = (self.services.unix_ms() / 1_000).to_string();
        let signatures = self.signatures(&id, &timestamp, body);
        let is_signed = !signatures.is_empty();
        let own = [
            ("content-type", message.content_type.as_deref()),
            ("x-ankusa-id", Some(&*message.id)),
            ("x-ankusa-source", Some(&*message.source_id)),
            ("x-ankusa-tenant", message.tenant_id.as_deref()),
            ("x-ankusa-dedupe-key", message.dedupe_key.as_deref()),
            ("x-ankusa-replay-id", message.replay_id.as_deref()),
            ("x-ankusa-idempotency-key", Some(&message.idempotency_key())),
            ("x-ankusa-received-at", Some(&received_at)),
            ("x-ankusa-body-sha256", message.sha256.as_deref()),
            ("x-ankusa-verification", verification.map(|it| &*it.status)),
            ("x-ankusa-verification-flagged", flagged),
            ("traceparent", message.traceparent.as_deref()),
            ("tracestate", message.tracestate.as_deref()),
            ("webhook-id", is_signed.then_some(&id)),
            ("webhook-timestamp", is_signed.then_some(&timestamp)),
            ("webhook-signature", is_signed.then_some(&signatures)),
        ];
        // The sender's trace state belongs to the context that the attempt's replaces.
        let forwarded = message
            .headers
            .iter()
            .filter(|(name, _)| name != "tracestate" || message.traceparent.is_none());
        let forwarded = forwarded.map(|(name, value)| (&**name, Some(&**value)));
        let mut headers = HeaderMap::new();
        // Room for these, those of the options and the client's.
        let reserved = headers.try_reserve(message.headers.len() + self.headers.len() + 32);
        let text = "the hook has too many headers for an HTTP request";
        reserved.map_err(|_| SinkError::permanent("TooManyHeaders", text))?;
        for (name, value) in forwarded.chain(own) {
            let value = value.map(|value| HeaderValue::from_bytes(value.as_bytes()));
            // What HTTP cannot carry is left out, and reads as absent.
            if let (Ok(name), Some(Ok(value))) = (name.parse::<HeaderName>(), value) {
                headers.insert(name, value);
            }
        }
        for (name, default) in DEFAULT_HEADERS {
            if headers.get(&name).is_none_or(HeaderValue::is_empty) {
                headers.insert(name, HeaderValue::from_static(default));
            }
        }
        headers.extend(self.headers.clone());
        Ok((headers, body.clone()))
    }

    async fn send(
        &self,
        (headers, body): Self::Record,
        deadline: Instant,
    ) -> Result<Receipt, SinkError> {
        let left = deadline.saturating_duration_since(Instant::now());
        let request = self.client.post(self.url.clone()).headers(headers);
        // The client leaves the length out where it is 0, and some servers insist on it.
        let request = request.header(CONTENT_LENGTH, body.len()).body(body);
        let response = request.timeout(left).send().await.map_err(unanswered)?;
        let status = response.status();
        let hint = response.headers().get(RETRY_AFTER);
        let delay = hint.and_then(|hint| retry_after(hint.to_str().ok()?, self.services.now()));
        let body = read_body(response, deadline).await;
        if status.is_success() {
            return Ok(Receipt::new());
        }
        let error = rejected(
            status.as_u16(),
            delay,
            &self.final_statuses,
            &self.endpoint(),
        );
        Err(error.with_response(&body, self.secrets.iter().map(String::as_str)))
    }
}

impl HttpPublisher {
    fn endpoint(&self) -> String {
        redacted(&self.url)
    }

    /// The signatures by Standard Webhooks, one with each key.
    fn signatures(&self, id: &str, timestamp: &str, body: &[u8]) -> String {
        let signatures = self.keys.iter().map(|key| key.sign(id, timestamp, body));
        signatures.collect::<Vec<_>>().join(" ")
    }
}

impl fmt::Debug for HttpPublisher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "HttpPublisher({})", self.endpoint())
    }
}

/// Returns the start of the body. A short one is read to its end, so that the connection can be
/// reused. The status has decided the delivery, so this ignores errors and returns before `deadline`.
async fn read_body(mut response: Response, deadline: Instant) -> Vec<u8> {
    let mut start = Vec::new();
    let remaining = deadline.saturating_duration_since(Instant::now());
    let read = async {
        let mut bytes = 0;
        while bytes <= MAX_DISCARDED_BYTES
            && let Ok(Some(chunk)) = response.chunk().await
        {
            bytes += chunk.len();
            start.extend_from_slice(&chunk[..chunk.len().min(MAX_RETAINED_BYTES - start.len())]);
        }
    };
    let _ = timeout(DISCARD_TIMEOUT.min(remaining / 2), read).await;
    start
}

#[cfg(test)]
mod tests {
    use super::*;
    use dispatch_api::message::{HeaderField, Verification};
    use dispatch_api::plugin::{ErrorChain, read_options};
    use serde_json::{Value, json};

    const HEADERS: &str = "x-event: loaded, content-type: text/plain, \
        x-ankusa-id: 0199f3a0-4c11-7b2e-9d10-6f2a7c55e901, x-ankusa-source: harbor, \
        x-ankusa-tenant: quay-7, x-ankusa-dedupe-key: mv-88, x-ankusa-replay-id: rp-1, \
        x-ankusa-idempotency-key: quay-7:harbor:mv-88, x-ankusa-received-at: 1767225600123, \
        x-ankusa-body-sha256: 44136fa355b3678a1146ad16f7e8649e94fb4fc21fe77e8310c060f61caaff8a, \
        x-ankusa-verification: failed, x-ankusa-verification-flagged: true, x-token: t";

    fn publisher(options: &Value) -> HttpPublisher {
        let mut problems = Problems::new();
        let options = read_options(options, &mut problems);
        HttpPublisher::new(options, &HostServices::new(), problems).unwrap()
    }

    #[test]
    fn fields_and_forwarded_headers_of_a_hook_are_headers() {
        let id = "0199f3a0-4c11-7b2e-9d10-6f2a7c55e901".parse().unwrap();
        let broken = HeaderField::new("X-Broken", "a\r\nX-Injected: b");
        let hook = Envelope::new(id, "harbor", 1_767_225_600_123, "{}")
            .with_tenant("quay-7")
            .with_content_type("text/plain")
            .with_dedupe_key("mv-88")
            .with_verification(Verification::new("failed", true))
            .with_headers([HeaderField::new("X-Event", "loaded"), broken]);
        let replay = DeliveryContext::direct().with_replay_id("rp-1");
        let message = Message::for_delivery(&hook, &replay, NonZeroUsize::MAX);
        let options = json!({ "url": "http://a.example", "headers": { "X-Token": "t" } });
        let (mut headers, _) = publisher(&options).encode(&message).unwrap();
        headers.remove(USER_AGENT);
        let headers = headers.iter();
        let headers = headers.map(|(name, value)| format!("{name}: {}", value.to_str().unwrap()));
        assert_eq!(headers.collect::<Vec<_>>().join(", "), HEADERS);

        let many = (0..30_000).map(|number| HeaderField::new(number.to_string(), ""));
        let hook = hook.with_headers(many);
        let message = Message::for_delivery(&hook, &replay, NonZeroUsize::MAX);
        let refused = publisher(&options).encode(&message).unwrap_err();
        assert_eq!(refused.code(), "TooManyHeaders");
    }

    #[test]
    fn what_may_be_a_token_in_a_url_is_not_shown() {
        let options = json!({ "url": "https://a.example/T07/Xy7pQ2mN8rT4vW6z?key=k" });
        assert_eq!(publisher(&options).endpoint(), "https://a.example/T07/...");
    }

    #[tokio::test]
    async fn a_name_of_this_machine_is_not_connected_to() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://localhost:{}", listener.local_addr().unwrap().port());
        let publisher = publisher(&json!({ "url": url }));
        let deadline = Instant::now() + Duration::from_secs(5);
        let sent = publisher.send(Default::default(), deadline).await;
        let causes = ErrorChain(&sent.unwrap_err()).to_string();
        assert!(causes.contains("no public address"), "{causes}");
    }
}
