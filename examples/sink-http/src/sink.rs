//! Posts hooks to one endpoint.

use std::fmt;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use dispatch_api::message::{Content, HOPS_HEADER, Message};
use dispatch_api::plugin::{Description, Guarantees, HostServices, Problems, Publish};
use dispatch_api::{DeliveryContext, Envelope, Receipt, SinkError};
use http::header::{
    ACCEPT, CONTENT_LENGTH, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, LOCATION,
    RETRY_AFTER, USER_AGENT,
};
use http::{Method, Request, Uri};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use tokio::time::{Instant, timeout, timeout_at};
use url::Url;

use crate::addresses::{is_localhost, is_private_literal};
use crate::client::{ClientSettings, Reply, SharedClient};
use crate::errors::{no_response, rejected, retry_after, timed_out, unreachable};
use crate::forwarding::{HeaderFilter, next_hop};
use crate::options::{EXPECTED_URL, HttpOptions};
use crate::proxy::{IgnoredVariables, Proxy};
use crate::secrets::{known_to_endpoint, redacted, redacted_location};
use crate::signing::SigningKey;
use crate::tls::TlsFiles;

/// A header name that is parsed at compile time.
macro_rules! name {
    ($name:expr) => {
        const { HeaderName::from_static($name) }
    };
}

/// The longest event type that is sent as a header.
const MAX_EVENT_TYPE_BYTES: usize = 256;

/// Web application firewalls reject requests that lack these.
const DEFAULT_HEADERS: [(HeaderName, &str); 2] = [
    (CONTENT_TYPE, "application/octet-stream"),
    (USER_AGENT, concat!("sink-http/", env!("CARGO_PKG_VERSION"))),
];

/// Beyond these limits, a new connection is cheaper than reading the rest of a response body.
const MAX_DISCARDED_BYTES: usize = 64 * 1024;
const DISCARD_TIMEOUT: Duration = Duration::from_millis(500);
/// The number of bytes of a response body that are retained. It exceeds the excerpt in an error, so
/// that a secret that straddles the end of the excerpt is still redacted.
const MAX_RETAINED_BYTES: usize = 2 * 1024;

pub(crate) struct HttpPublisher {
    url: Url,
    /// `url` in the type that the HTTP client requires.
    uri: Uri,
    keys: Vec<Arc<SigningKey>>,
    /// The credentials to redact from the response excerpts in errors.
    secrets: Vec<String>,
    filter: HeaderFilter,
    final_statuses: Vec<u16>,
    headers: HeaderMap,
    timeout: Duration,
    client: Arc<SharedClient>,
    _ignored_variables: Option<Arc<IgnoredVariables>>,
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

        let may_be_private = services
            .restrictions()
            .is_none_or(|it| it.allows_private_addresses());
        if options.allow_private && !may_be_private {
            problems.add(
                "allow_private",
                "the host's configuration does not allow this option",
            );
        }
        let proxy = options.proxy.as_ref().and_then(|proxy| {
            problems.ok_at(
                "proxy",
                Proxy::parse(proxy, options.allow_private, services),
            )
        });
        let files = TlsFiles::read(&options, &mut problems);

        let Some(url) = problems.ok_at("url", options.endpoint()) else {
            return Err(problems);
        };
        let Some(uri) = problems.ok_at("url", url.as_str().parse().map_err(|_| EXPECTED_URL))
        else {
            return Err(problems);
        };
        if !options.allow_private && is_private_literal(url.host_str()) {
            problems.add("allow_private", "expected true, or a public address in url");
        }
        if !options.allow_private && is_localhost(url.host_str()) {
            tracing::warn!(
                endpoint = redacted(&url),
                "every delivery of an HTTP sink will fail, because its url names this machine: \
                 set allow_private = true"
            );
        }

        let is_direct = options.proxy.is_none();
        let ignored_variables = is_direct.then(|| IgnoredVariables::warn(&uri, services));
        let settings = ClientSettings {
            is_https: url.scheme() == "https",
            allow_private: options.allow_private,
            // Connecting times out before the delivery does, so that the error can report that
            // nothing was sent.
            connect_timeout: timeout / 2,
            proxy,
            files,
        };
        let client = match SharedClient::get(settings, services) {
            Ok(client) => client,
            Err(_) if options.root_certificates.is_empty() => {
                let text = "https requires root certificates: install them, or set SSL_CERT_FILE";
                problems.add("url", text);
                return Err(problems);
            }
            Err(error) => {
                problems.add(
                    "root_certificates",
                    format!("cannot use a certificate: {error}"),
                );
                return Err(problems);
            }
        };

        let endpoint = redacted(&url);
        problems.into_result(Self {
            secrets: known_to_endpoint(&options, &url),
            url,
            uri,
            filter: HeaderFilter::new(&headers, !keys.is_empty()),
            keys: keys
                .into_iter()
                .map(|key| key.share(&endpoint, services))
                .collect(),
            final_statuses: final_statuses.unwrap_or_default(),
            headers,
            timeout,
            client,
            _ignored_variables: ignored_variables.flatten(),
            services: services.clone(),
        })
    }

    fn describe(&self) -> Description {
        Description::new("http", self.endpoint(), self.endpoint())
            .with_property("check", "connected, but sent no request")
    }

    /// A connection proves neither the path nor the credentials, so success is `None`.
    async fn check(&self, deadline: Instant) -> Option<Result<(), SinkError>> {
        let connecting = timeout_at(deadline, self.client.connect(self.uri.clone()));
        let result = connecting.await.unwrap_or_else(|_| Err("timed out".into()));
        result.err().map(|error| Err(unreachable(error)))
    }

    fn timeout(&self) -> Duration {
        self.timeout
    }

    fn guarantees(&self) -> Guarantees {
        Guarantees::new(true).with_attribute_support(true)
    }

    fn check_attribute(&self, name: &str, value: &str) -> Result<(), String> {
        if self.filter.is_reserved(name) {
            Err("HTTP or the sink's options define this header".to_owned())
        } else if value.trim_ascii() != value || HeaderValue::try_from(value).is_err() {
            Err("a header value has no control characters, and no white space around it".to_owned())
        } else {
            Ok(())
        }
    }

    /// An endpoint always receives the whole body, never a claim-check reference.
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
        let (mut headers, body) = self.encode(&message)?;
        headers.insert(name!(HOPS_HEADER), next_hop(envelope).into());
        Ok((headers, body))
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

        // Omit a long or non-ASCII event type, because an endpoint may reject the request for it.
        let event_type = message.event_type.as_deref();
        let event_type = event_type.filter(|it| it.len() <= MAX_EVENT_TYPE_BYTES && it.is_ascii());
        let own = [
            (CONTENT_TYPE, message.content_type.as_deref()),
            (name!("x-ankusa-id"), Some(&*message.id)),
            (name!("x-ankusa-source"), Some(&*message.source_id)),
            (name!("x-ankusa-tenant"), message.tenant_id.as_deref()),
            (name!("x-ankusa-event-type"), event_type),
            (name!("x-ankusa-dedupe-key"), message.dedupe_key.as_deref()),
            (name!("x-ankusa-replay-id"), message.replay_id.as_deref()),
            (
                name!("x-ankusa-idempotency-key"),
                Some(&message.idempotency_key()),
            ),
            (name!("x-ankusa-received-at"), Some(&received_at)),
            (name!("x-ankusa-body-sha256"), message.sha256.as_deref()),
            (
                name!("x-ankusa-verification"),
                verification.map(|it| &*it.status),
            ),
            (name!("x-ankusa-verification-flagged"), flagged),
            (name!("traceparent"), message.traceparent.as_deref()),
            (name!("tracestate"), message.tracestate.as_deref()),
            (name!("webhook-id"), is_signed.then_some(&id)),
            (name!("webhook-timestamp"), is_signed.then_some(&timestamp)),
            (name!("webhook-signature"), is_signed.then_some(&signatures)),
        ];

        // Omit the sender's `tracestate` if this attempt's trace context replaces the sender's.
        let forwarded = message
            .headers
            .iter()
            .filter(|(name, _)| name != "tracestate" || message.traceparent.is_none());
        // A header whose name or value is invalid in HTTP is omitted.
        let forwarded =
            forwarded.filter_map(|(name, value)| Some((name.parse().ok()?, Some(&**value))));

        let mut headers = HeaderMap::new();
        // Reserve room for all headers, including those that the sink and the client add.
        let attributes = message.own_attributes();
        let count = message.headers.len() + attributes.len() + self.headers.len();
        let reserved = headers.try_reserve(count + 32);
        let text = "the hook has too many headers for an HTTP request";
        reserved.map_err(|_| SinkError::permanent("TooManyHeaders", text))?;

        // The sink's own headers come last, so that they replace forwarded ones of the same name.
        for (name, value) in forwarded.chain(own) {
            if let Some(Ok(value)) = value.map(|it| HeaderValue::from_bytes(it.as_bytes())) {
                headers.insert(name, value);
            }
        }

        // Names that differ only in case become one header with several values.
        let mut added = HeaderMap::new();
        for (name, value) in attributes {
            if let (Ok(name), Ok(value)) = (name.parse::<HeaderName>(), value.parse()) {
                added.append(name, value);
            }
        }
        headers.extend(added);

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
        (mut headers, body): Self::Record,
        deadline: Instant,
    ) -> Result<Receipt, SinkError> {
        // The client omits a length of 0, but some servers require the header.
        headers.insert(CONTENT_LENGTH, body.len().into());
        headers
            .entry(ACCEPT)
            .or_insert(HeaderValue::from_static("*/*"));

        let mut request = Request::new(Full::new(body));
        *request.method_mut() = Method::POST;
        *request.uri_mut() = self.uri.clone();
        *request.headers_mut() = headers;

        let sent = timeout_at(deadline, self.client.send(request)).await;
        let (status, headers, body) = match sent.map_err(|_| timed_out())?.map_err(no_response)? {
            Reply::Parsed(response, _in_use) => {
                let (head, body) = response.into_parts();
                (
                    head.status.as_u16(),
                    head.headers,
                    read_body(body, deadline).await,
                )
            }
            Reply::Status(status) => (status, HeaderMap::new(), Vec::new()),
        };
        if (200..300).contains(&status) {
            return Ok(Receipt::new());
        }

        let header = |name| headers.get(name)?.to_str().ok();
        let delay = header(RETRY_AFTER).and_then(|it| retry_after(it, self.services.now()));
        let location = header(LOCATION).and_then(|it| redacted_location(it, &self.url));
        let error = rejected(
            status,
            delay,
            &self.final_statuses,
            &self.endpoint(),
            location,
        );
        Err(error.with_response(&body, self.secrets.iter().map(String::as_str)))
    }
}

impl HttpPublisher {
    fn endpoint(&self) -> String {
        redacted(&self.url)
    }

    /// Returns the Standard Webhooks signatures, one per key, separated by spaces.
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

/// Returns the start of the body. A short body is read to its end, so that the connection can be
/// reused. The status has already determined the result, so this ignores errors and returns before
/// `deadline`.
async fn read_body(mut body: Incoming, deadline: Instant) -> Vec<u8> {
    let mut start = Vec::new();
    let remaining = deadline.saturating_duration_since(Instant::now());
    let read = async {
        let mut bytes = 0;
        while bytes <= MAX_DISCARDED_BYTES
            && let Some(Ok(frame)) = body.frame().await
        {
            let chunk = frame.into_data().unwrap_or_default();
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
        x-ankusa-tenant: quay-7, x-ankusa-event-type: parcel.loaded, \
        x-ankusa-dedupe-key: mv-88, x-ankusa-replay-id: rp-1, \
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
            .with_event_type("parcel.loaded")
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

        for omitted in ["x".repeat(257), "geändert".to_owned()] {
            let hook = hook.clone().with_event_type(omitted);
            let message = Message::for_delivery(&hook, &replay, NonZeroUsize::MAX);
            let (headers, _) = publisher(&options).encode(&message).unwrap();
            assert!(!headers.contains_key("x-ankusa-event-type"));
        }

        let many = (0..30_000).map(|number| HeaderField::new(number.to_string(), ""));
        let hook = hook.with_headers(many);
        let message = Message::for_delivery(&hook, &replay, NonZeroUsize::MAX);
        let error = publisher(&options).encode(&message).unwrap_err();
        assert_eq!(error.code(), "TooManyHeaders");
    }

    #[test]
    fn the_path_and_query_of_a_url_are_not_shown() {
        let options = json!({ "url": "https://a.example/T07/Xy7pQ2mN8rT4vW6z?key=k" });
        assert_eq!(publisher(&options).endpoint(), "https://a.example");
    }

    #[tokio::test]
    async fn localhost_is_rejected_without_allow_private() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://localhost:{}", listener.local_addr().unwrap().port());
        let publisher = publisher(&json!({ "url": url }));
        let deadline = Instant::now() + Duration::from_secs(5);
        let sent = publisher.send(Default::default(), deadline).await;
        let causes = ErrorChain(&sent.unwrap_err()).to_string();
        assert!(causes.contains("no public address"), "{causes}");
    }
}
