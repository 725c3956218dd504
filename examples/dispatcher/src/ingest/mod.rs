//! Receives hooks over HTTP, and responds once they are stored.
//!
//! `server` or an embedder's router passes a request to `http`, which resolves it in `sources`,
//! checks it with `verify`, and then answers a `handshake`, stores a hook (`admit`) or hands it to
//! `quarantine`. `source` builds all of that from a source's keys and its row in `providers`.
//! `sender` uses the same source to compose and sign a test hook, in a `draft`.

mod admit;
mod body;
mod connection;
mod current;
mod deferral;
mod draft;
mod event;
mod fuzz;
mod handshake;
mod headers;
mod http;
mod limiter;
mod meters;
mod options;
mod providers;
mod quarantine;
mod quota;
mod refresh;
mod rejections;
mod request;
mod response;
mod sender;
mod server;
mod service;
mod settings;
mod source;
mod sources;
mod template;
#[cfg(test)]
mod tests;
mod verify;

pub(crate) use self::draft::ComposeError;
pub use self::fuzz::fuzz_verify;
pub(crate) use self::providers::{ProviderSummary, provider_summaries};
pub(crate) use self::quarantine::body_holds_token;
pub(crate) use self::quota::RawRateLimits;
pub(crate) use self::sender::{Preset, Sender, SenderKeys, TestHook};
pub use self::server::Capture;
pub use self::service::Ingest;
pub use self::settings::HttpSettings;
pub(crate) use self::settings::{RawHttp, RawQuarantine};
pub(crate) use self::source::{INTERNAL, OnUnreadable, RawSource, Source};
pub(crate) use self::sources::NoEndpoint;
pub use self::sources::Sources;
