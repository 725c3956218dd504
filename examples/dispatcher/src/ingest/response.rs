//! Responses that a source configures, and the conditions that select them.

use std::collections::BTreeMap;

use bytes::Bytes;
use dispatch_api::field::FieldValue;
use dispatch_api::plugin::Problems;
use http_body_util::Full;
use hyper::StatusCode;
use hyper::header::{CONTENT_TYPE, HeaderName, HeaderValue, X_CONTENT_TYPE_OPTIONS};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Map, Value};

use super::options::{header_name, under};
use super::request::{Request, Selector};
use super::template::{Part, Template};
use crate::http::error::json_response;

pub(super) type Response = hyper::Response<Full<Bytes>>;

/// A longer value is not echoed, so that a small request cannot cause a large response.
const MAX_ECHO_BYTES: usize = 8 << 10;

/// A response. Its strings may contain `{header:NAME}`, `{query:NAME}` and `{json:PATH}`.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub(super) struct RawResponse {
    /// The status: 200, 201, 202 or 204. Default: 200.
    status: Option<u16>,
    /// A body of type `text/plain`. Default: no body.
    text: Option<String>,
    /// A JSON object as the body, instead of `text`. Its top-level strings may have placeholders.
    json: Option<Map<String, Value>>,
    /// Response headers by name. Default: none.
    headers: BTreeMap<String, String>,
}

/// A response to stored hooks.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub(super) struct RawRule {
    /// The conditions on the request, as for a handshake. Default: none.
    when: RawConditions,
    /// The response. Default: an empty 200.
    respond: RawResponse,
}

pub(super) type RawConditions = BTreeMap<String, Expected>;

#[derive(Clone, Deserialize, JsonSchema)]
#[serde(
    untagged,
    expecting = "expected a string, an integer, true (present) or false (absent)"
)]
#[schemars(inline)]
pub(super) enum Expected {
    Text(String),
    Integer(i64),
    Presence(bool),
}

/// A response, and the requests that it is for.
pub(super) struct Rule {
    conditions: Vec<(Selector, Expected)>,
    pub(super) status: StatusCode,
    body: Body,
    headers: Vec<(HeaderName, Template)>,
}

enum Body {
    Empty,
    Text(Template),
    Json {
        object: Map<String, Value>,
        strings: Vec<(String, Template)>,
    },
}

impl RawRule {
    pub(super) fn validate(&self, problems: &mut Problems) -> Rule {
        Rule::read(&self.when, &self.respond, false, problems)
    }
}

impl Rule {
    pub(super) fn read(
        when: &RawConditions,
        raw: &RawResponse,
        has_signature: bool,
        problems: &mut Problems,
    ) -> Self {
        let conditions = when.iter().filter_map(|(key, expected)| {
            Some((
                selector(&format!("when.{key}"), key, problems)?,
                expected.clone(),
            ))
        });
        let conditions = conditions.collect();

        under("respond", problems, |problems| {
            let headers = raw.headers.iter().filter_map(|(name, value)| {
                let key = format!("headers.{name}");
                let name = header_name(&key, name, problems)?;
                Some((name, template(&key, value, has_signature, problems)))
            });
            Self {
                conditions,
                headers: headers.collect(),
                status: success_status("status", raw.status.unwrap_or(200), problems),
                body: Body::read(raw, has_signature, problems),
            }
        })
    }

    pub(super) fn selectors(&self) -> impl Iterator<Item = &Selector> {
        self.conditions.iter().map(|(selector, _)| selector)
    }

    pub(super) fn matches(&self, request: &Request<'_>) -> bool {
        // Keys sort `header:` before `json:`, so a header can rule a request out without a parse.
        self.conditions
            .iter()
            .all(|(selector, expected)| match expected {
                Expected::Text(text) => request.text(selector).is_some_and(|found| found == *text),
                Expected::Integer(number) => request
                    .text(selector)
                    .is_some_and(|found| found.parse() == Ok(*number)),
                Expected::Presence(is_present) => match request.get(selector) {
                    FieldValue::Missing => !is_present,
                    FieldValue::Unreadable(_) => false,
                    _ => *is_present,
                },
            })
    }

    pub(super) fn respond(&self, request: &Request<'_>, signature: &str) -> Response {
        let render = |template| render(template, request, signature);
        let mut response = empty(self.status);
        match &self.body {
            _ if self.status == StatusCode::NO_CONTENT => {}
            Body::Empty => {}
            Body::Text(template) => {
                *response.body_mut() = render(template).into();
                let headers = response.headers_mut();
                headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
                // The sender chooses the text: a browser must not take it for HTML.
                headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
            }
            Body::Json { object, strings } => {
                let mut object = object.clone();
                for (name, template) in strings {
                    object.insert(name.clone(), render(template).into());
                }
                response = json_response(self.status, &object);
            }
        }

        for (name, template) in &self.headers {
            if let Ok(value) = HeaderValue::try_from(render(template)) {
                response.headers_mut().insert(name, value);
            }
        }
        response
    }
}

impl Body {
    fn read(raw: &RawResponse, has_signature: bool, problems: &mut Problems) -> Self {
        match (&raw.text, &raw.json) {
            (None, None) => Self::Empty,
            (Some(text), None) => Self::Text(template("text", text, has_signature, problems)),
            (None, Some(object)) => {
                let strings = object.iter().filter_map(|(name, value)| {
                    let key = format!("json.{name}");
                    Some((
                        name.clone(),
                        template(&key, value.as_str()?, has_signature, problems),
                    ))
                });
                Self::Json {
                    object: object.clone(),
                    strings: strings.collect(),
                }
            }
            (Some(_), Some(_)) => {
                problems.add("", "expected only one of `text` and `json`");
                Self::Empty
            }
        }
    }
}

pub(super) fn empty(status: StatusCode) -> Response {
    let mut response = Response::default();
    *response.status_mut() = status;
    response
}

pub(super) fn success_status(key: &str, status: u16, problems: &mut Problems) -> StatusCode {
    if !matches!(status, 200..=202 | 204) {
        problems.add(key, "expected 200, 201, 202 or 204");
    }
    StatusCode::from_u16(status).unwrap_or_default()
}

pub(super) fn selector(key: &str, text: &str, problems: &mut Problems) -> Option<Selector> {
    let selector = Selector::parse(text).ok_or("expected header:NAME, query:NAME or json:PATH");
    problems.ok_at(key, selector)
}

fn template(key: &str, text: &str, has_signature: bool, problems: &mut Problems) -> Template {
    let is_unavailable = |part: &Part| match part {
        Part::Text(_) | Part::Value(_) => false,
        Part::Signature => !has_signature,
        _ => true,
    };
    let template = Template::parse(text)
        .filter(|template| !template.has(is_unavailable))
        .ok_or(
            "unknown placeholder; expected {header:NAME}, {query:NAME}, {json:PATH} or, with \
             `sign`, {signature}",
        );
    problems
        .ok_at(key, template)
        .unwrap_or(Template(Vec::new()))
}

fn render(template: &Template, request: &Request<'_>, signature: &str) -> String {
    let pieces = template.0.iter().filter_map(|part| match part {
        Part::Text(text) => Some(text.into()),
        Part::Value(selector) => request
            .text(selector)
            .filter(|text| text.len() <= MAX_ECHO_BYTES),
        Part::Signature => Some(signature.into()),
        _ => None,
    });
    pieces.collect()
}
