//! The providers that are known by name. Each is a row of `providers.toml`.
//!
//! Every preset has synthetic requests in `ingest/tests/vectors.toml`. The integration tests check
//! them with the official SDKs of Adyen, Discord, GitHub, HubSpot, Linear, Paddle, SendGrid,
//! Shopify, Slack, Square, Standard Webhooks, Stripe, Svix, Twilio and Zoom. The other presets
//! follow the providers' documentation and source code, in part as quoted by third parties. Where a
//! provider specifies no tolerance for its timestamp, the preset uses 300 seconds.
//!
//! The Stripe samples in `samples.toml` belong to the API release `dahlia`. stripe-go accepts only
//! events of its own release, which is `dahlia` in v86.

mod catalog;

use std::collections::BTreeMap;
use std::sync::LazyLock;

use dispatch_api::plugin::{Problems, unknown};
use schemars::JsonSchema;
use serde::Deserialize;
use serde::de::IgnoredAny;

pub(super) use self::catalog::resembling;
pub(crate) use self::catalog::{ProviderSummary, provider_summaries};
use super::event::{RawDedupe, RawEventType};
use super::handshake::RawHandshake;
use super::response::RawRule;
use super::verify::RawVerify;

const ROWS: &str = include_str!("providers.toml");

static PROVIDERS: LazyLock<BTreeMap<String, Provider>> =
    LazyLock::new(|| toml::from_str(ROWS).expect("providers.toml is valid"));

/// Defaults for the source keys of the same names.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Provider {
    pub(super) verify: RawVerify,
    pub(super) handshakes: Vec<RawHandshake>,
    pub(super) responses: Vec<RawRule>,
    pub(super) accepted_status: Option<u16>,
    pub(super) dedupe: Option<RawDedupe>,
    pub(super) event_type: Option<RawEventType>,
}

pub(super) fn names() -> impl Iterator<Item = &'static str> {
    PROVIDERS.keys().map(String::as_str)
}

/// The signature headers of all providers, with duplicates.
pub(super) fn signature_headers() -> impl Iterator<Item = &'static str> {
    let rows = PROVIDERS.values();
    rows.flat_map(|provider| provider.verify.signature_headers())
}

/// Finds a provider and its canonical name. Letter case and separators do not matter.
pub(super) fn find(name: &str) -> Option<(&'static str, &'static Provider)> {
    let name = name.trim().to_ascii_lowercase().replace(['-', ' '], "_");
    let (name, provider) = PROVIDERS.get_key_value(&name)?;
    Some((name, provider))
}

pub(super) fn require(key: &str, name: &str, problems: &mut Problems) -> Option<&'static Provider> {
    let found = find(name).ok_or_else(|| unknown("provider", name, names()));
    problems.ok_at(key, found).map(|(_, provider)| provider)
}

#[derive(Deserialize, JsonSchema)]
#[serde(
    untagged,
    expecting = "expected a provider's name, a table with `header` or `json`, or false"
)]
#[schemars(inline)]
pub(super) enum Inherited<T> {
    Enabled(bool),
    Provider(String),
    /// Always an error. Serde would otherwise read a list as the fields of `T`, in order.
    #[schemars(skip)]
    List(Vec<IgnoredAny>),
    Table(T),
}

impl<T> Inherited<T> {
    /// The table that a key stands for: its own, or one that `column` takes from a provider.
    pub(super) fn resolve<'a>(
        value: Option<&'a Self>,
        provider: Option<&'a Provider>,
        column: fn(&Provider) -> Option<&T>,
        problems: &mut Problems,
    ) -> Option<&'a T> {
        let provider = match value {
            None => return column(provider?),
            Some(Self::Enabled(false)) => return None,
            Some(Self::Table(table)) => return Some(table),
            Some(Self::List(_entries)) => {
                problems.add("", "put a list in { header = […] } or { json = […] }");
                return None;
            }
            Some(Self::Enabled(true)) => provider,
            Some(Self::Provider(name)) => Some(require("", name, problems)?),
        };
        let text =
            "no such field is known for this sender: set { header = \"…\" } or { json = \"…\" }";
        problems.ok_at("", provider.and_then(column).ok_or(text))
    }
}
