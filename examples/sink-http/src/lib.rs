#![doc = include_str!("../README.md")]
//!
//! ## Request headers
//!
//! | Header | Value |
//! |---|---|
//! | `webhook-id`, `webhook-timestamp`, `webhook-signature` | The signature, if the sink has a `secret`. A retry keeps the id of the first attempt, and a replay gets a new id. |
//! | `x-ankusa-id`, `x-ankusa-source`, `x-ankusa-tenant` | The hook's id, source and tenant. |
//! | `x-ankusa-event-type` | The hook's event type, if it has one of at most 256 ASCII characters. |
//! | `x-ankusa-idempotency-key`, `x-ankusa-dedupe-key`, `x-ankusa-replay-id` | The idempotency key, the event id and the replay's id, with which the endpoint can deduplicate. |
//! | `x-ankusa-received-at` | The time at which the hook was received, in Unix milliseconds. |
//! | `x-ankusa-body-sha256` | The body's SHA-256 digest in hexadecimal. |
//! | `x-ankusa-verification` | How the hook was verified. |
//! | `x-ankusa-verification-flagged` | `true` if the hook was accepted although its verification failed. |
//! | `x-ankusa-hops` | The number of HTTP sinks that the hook has passed. To end loops, a dispatcher rejects a hook at 5. |
//! | `traceparent`, `tracestate` | The attempt's trace context if tracing is on, and otherwise the original sender's. |
//! | `content-type` | The hook's content type, or `application/octet-stream`. |
//! | `user-agent` | The original sender's if the source forwards it, and otherwise `sink-http/<version>`. |
//!
//! The attributes that you give to a `Sender` become headers. The sink rejects an attribute whose
//! name is defined by HTTP or by the option `headers`.
//!
//! The headers that the source forwards are sent unchanged, with non-ASCII values in UTF-8. The
//! sink omits the following ones, although queue messages contain them:
//!
//! - It omits the routing headers of proxies, CDNs and tunnels, which `src/forwarding.rs` lists. If
//!   it has a `secret`, it also omits the sender's `svix-*` signature. To send one of these
//!   headers, list its full name in the source's `forward_headers`.
//! - It omits names that differ from a reserved header only in punctuation, such as
//!   `X_Ankusa_Tenant`, because CGI-style servers confuse the two.
//! - It omits values that HTTP cannot carry.
//!
//! ## Errors
//!
//! A 2xx status line completes the delivery, even if the rest of the response is invalid or
//! missing. For any other result, the first matching row applies:
//!
//! | Result | Code | Class |
//! |---|---|---|
//! | A status in `final_statuses` | `HookRefused` | permanent |
//! | 408, 425 or 5xx | `Unavailable` | transient, or retry after if the response has `Retry-After` |
//! | 429 | `Unavailable` | retry after |
//! | 3xx | `Redirected` | config, which a dispatcher retries for five minutes |
//! | 401 or 403 | `Unauthorized` | config, which a dispatcher retries for five minutes |
//! | 404 | `EndpointNotFound` | config, which a dispatcher retries for five minutes |
//! | 410 | `EndpointNotFound` | config |
//! | Any other status | `HookRefused` | transient |
//! | The process has too many open files | `TooManyOpenFiles` | retry after, without using an attempt |
//! | A failed connection, a rejected certificate or tunnel, or a host with only private addresses | `ConnectFailed` | transient |
//! | A timeout, or a connection that closed before the response | `NoAnswer` | transient |
//!
//! After 408, 425, 5xx or `NoAnswer`, the outcome is unknown: the endpoint may have processed the
//! hook.
//!
//! If your endpoint rejects some hooks permanently with another status, such as 409 for a
//! duplicate, add that status to `final_statuses`. Otherwise those hooks are retried until the
//! retry policy ends, and they can delay the tenant's other hooks.
//!
//! A URL's path can be a secret, so errors, logs and metrics show only its scheme, host and port.
//!
//! ## Secrets
//!
//! The sink accepts a secret without the prefix `whsec_`, but logs a warning and uses the secret's
//! text as the HMAC key. To verify such signatures with a Standard Webhooks library, give the
//! library `whsec_` followed by the base64 encoding of that text.
//!
//! ## Connections, proxies and certificates
//!
//! The sink replaces its connections after 60 seconds, so that it follows DNS changes even while it
//! is busy. If the host's connections take much of the process's limit of open files, idle ones are
//! closed early.
//!
//! Requests in flight are not limited across sinks. If enough endpoints hang, their requests can
//! use up the files, and delay the deliveries to healthy endpoints until those requests time out.
//!
//! With a `proxy`, the sink reaches an `https` endpoint through `CONNECT`. Unless `allow_private`
//! is set, the sink still rejects a name that it resolves to a private address. However, the proxy
//! resolves the name again. If tenants supply the URLs, configure the proxy to deny internal
//! addresses.
//!
//! To trust a server's self-signed certificate, add it to `root_certificates`. The sink presents
//! `client_certificate` only to the endpoint, never to the proxy. Note that nginx responds to an
//! invalid client certificate with 400, which dead-letters the hook.

mod addresses;
mod client;
mod connector;
mod errors;
mod forwarding;
mod options;
mod proxy;
mod secrets;
mod signing;
mod sink;
mod status_line;
#[cfg(test)]
mod tests;
mod tls;
mod usage;

use dispatch_api::plugin::SinkPlugin;

/// The plugin of kind `http`, for [`Registry::with`](dispatch_api::plugin::Registry::with).
pub static PLUGIN: SinkPlugin = SinkPlugin::of::<sink::HttpPublisher>("http", "HTTP endpoints")
    .with_credentials(|_, services| services.system_roots_fingerprint());

dispatch_api::register_sink!(pub static REGISTRATION = PLUGIN);
