//! Hooks come in over HTTP, and are answered once they are kept.

mod answer;
mod body;
mod http;
mod meters;
mod server;
mod settings;
mod signature;
mod source;

pub use self::server::Capture;
pub use self::settings::HttpSettings;
pub(crate) use self::settings::RawHttp;
pub use self::source::Sources;
pub(crate) use self::source::{RawSource, is_tenant, parse_field};
