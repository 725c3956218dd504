//! Hooks come in over HTTP, and are answered once they are kept.

mod answer;
mod body;
mod http;
mod limiter;
mod meters;
mod quota;
mod server;
mod settings;
mod signature;
mod source;
mod sources;

pub(crate) use self::quota::{Quotas, RawRateLimits};
pub use self::server::Capture;
pub use self::settings::HttpSettings;
pub(crate) use self::settings::{RawHttp, RawQuarantine};
pub(crate) use self::source::{RawSource, Source, is_tenant, parse_field};
pub use self::sources::Sources;
