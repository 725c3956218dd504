//! `dedupe` and `event_type`: where a request names its event.

use std::borrow::Cow;
use std::time::Duration;

use dispatch_api::__private::add_hazard;
use dispatch_api::Field;
use dispatch_api::plugin::Problems;
use hyper::header::{HeaderMap, HeaderName};
use schemars::JsonSchema;
use serde::Deserialize;

use super::options::{OneOrMany, header_name};
use super::request::header_text;
use crate::model::event_id;

const DEFAULT_TTL_SECONDS: u64 = 72 * 3_600;
const MAX_TTL_SECONDS: u64 = 366 * 86_400;

const ONE_LOCATION: &str = "expected one of `header` and `json`";

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct RawDedupe {
    /// The header that holds the event id, or a list of headers, of which the first present is used.
    header: Option<OneOrMany<String>>,
    /// The path of the body field that holds the event id, or a list of paths, instead of `header`.
    json: Option<OneOrMany<String>>,
    /// The deduplication window in seconds, from 1 up to 366 days. Default: 259,200 (72 hours).
    ttl_seconds: Option<u64>,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct RawEventType {
    /// The header that holds the event type, or a list of headers, of which the first present is
    /// used.
    header: Option<OneOrMany<String>>,
    /// The path of the body field that holds the event type, or a list of paths, instead of `header`.
    json: Option<OneOrMany<String>>,
}

/// Identifies the requests of a source that are the same event.
pub(super) struct Dedupe {
    /// Read from the request, because some headers are never stored with a hook.
    pub(super) headers: Vec<HeaderName>,
    pub(super) body_fields: Vec<Field>,
    pub(super) ttl: Duration,
}

impl RawDedupe {
    /// Keys that are not set come from `provider`.
    pub(super) fn validate(&self, provider: Option<&Self>, problems: &mut Problems) -> Dedupe {
        let ttl = self.ttl_seconds.or_else(|| provider?.ttl_seconds);
        let ttl = ttl.unwrap_or(DEFAULT_TTL_SECONDS);
        if !(1..=MAX_TTL_SECONDS).contains(&ttl) {
            problems.add("ttl_seconds", format!("expected 1 to {MAX_TTL_SECONDS}"));
        }

        let has_location = self.header.is_some() || self.json.is_some();
        let location = provider.filter(|_| !has_location).unwrap_or(self);
        let (headers, paths) = (list(&location.header), list(&location.json));
        if headers.is_empty() == paths.is_empty() {
            problems.add("", ONE_LOCATION);
        }

        let body_fields = paths.iter().map(|path| {
            Field::json(path).unwrap_or_else(|error| {
                // A stored source reads such a path literally.
                add_hazard(problems, "json", error);
                Field::Json(path.clone())
            })
        });
        Dedupe {
            body_fields: body_fields.collect(),
            headers: headers
                .iter()
                .filter_map(|name| header_name("header", name, problems))
                .collect(),
            ttl: Duration::from_secs(ttl),
        }
    }
}

impl Dedupe {
    /// The dedupe key, given the value found for `body_fields`.
    pub(super) fn key(&self, headers: &HeaderMap, from_body: Option<String>) -> Option<String> {
        let values = self.headers.iter().filter_map(|name| headers.get(name));
        let from_header = values.map(header_text).find(|value| !value.is_empty());
        let id = from_header.map(Cow::into_owned).or(from_body);
        id.map(event_id::bounded)
    }

    /// The headers and the body fields.
    pub(super) fn fields(&self) -> Vec<Field> {
        let headers = self.headers.iter();
        let headers = headers.map(|name| Field::Header(name.to_string()));
        headers.chain(self.body_fields.iter().cloned()).collect()
    }
}

impl RawEventType {
    pub(super) fn validate(&self, problems: &mut Problems) -> Vec<Field> {
        let (headers, paths) = (list(&self.header), list(&self.json));
        if headers.is_empty() == paths.is_empty() {
            problems.add("", ONE_LOCATION);
        }
        let headers = headers.iter().map(|name| ("header", Field::header(name)));
        let paths = paths.iter().map(|path| ("json", Field::json(path)));
        headers
            .chain(paths)
            .filter_map(|(key, field)| problems.ok_at(key, field))
            .collect()
    }
}

fn list(value: &Option<OneOrMany<String>>) -> &[String] {
    value.as_ref().map(OneOrMany::as_slice).unwrap_or_default()
}
