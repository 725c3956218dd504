//! A request as verification and handshakes read it.

use std::borrow::Cow;
use std::sync::OnceLock;

use dispatch_api::Field;
use dispatch_api::field::{FieldValue, Fields};
use dispatch_api::message::HeaderField;
use hyper::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use hyper::http::request::Parts;

use super::settings::HttpSettings;

/// The location of a value in a request.
#[derive(Clone)]
pub(super) enum Selector {
    Header(HeaderName),
    Query(String),
    Body(Field),
}

impl Selector {
    /// Parses `header:NAME`, `query:NAME` or `json:PATH`.
    pub(super) fn parse(text: &str) -> Option<Self> {
        match text.split_once(':')? {
            ("header", name) => name.parse().ok().map(Self::Header),
            ("query", name) if !name.is_empty() => Some(Self::Query(name.to_owned())),
            ("json", path) => Field::json(path).ok().map(Self::Body),
            _ => None,
        }
    }

    pub(super) fn field(&self) -> Option<&Field> {
        match self {
            Self::Body(field) => Some(field),
            Self::Header(_) | Self::Query(_) => None,
        }
    }
}

pub(super) struct Request<'a> {
    pub(super) head: &'a Parts,
    pub(super) body: &'a [u8],
    /// Unix milliseconds. Signed timestamps are compared with this.
    pub(super) received_at: i64,
    pub(super) settings: &'a HttpSettings,
    /// The body fields that the source may read, so that one pass finds them all.
    wanted: &'a [Field],
    fields: OnceLock<Fields<'a>>,
}

impl<'a> Request<'a> {
    pub(super) fn new(
        head: &'a Parts,
        body: &'a [u8],
        received_at: i64,
        settings: &'a HttpSettings,
        wanted: &'a [Field],
    ) -> Self {
        Self {
            head,
            body,
            received_at,
            settings,
            wanted,
            fields: OnceLock::new(),
        }
    }

    /// The same request with another body: an item of a batch, or the inflated body.
    pub(super) fn with_body<'b>(&'b self, body: &'b [u8]) -> Request<'b> {
        Request::new(
            self.head,
            body,
            self.received_at,
            self.settings,
            self.wanted,
        )
    }

    pub(super) fn get(&self, selector: &Selector) -> FieldValue<'_> {
        let text = match selector {
            Selector::Header(name) => self.head.headers.get(name).map(header_text),
            Selector::Query(name) => self.query(name),
            Selector::Body(field) => return self.fields().get(field),
        };
        text.map_or(FieldValue::Missing, FieldValue::Text)
    }

    /// The value, if it is a string, an integer or a boolean.
    pub(super) fn text(&self, selector: &Selector) -> Option<Cow<'_, str>> {
        match self.get(selector) {
            FieldValue::Text(text) => Some(text),
            FieldValue::Boolean(value) => Some(value.to_string().into()),
            _ => None,
        }
    }

    pub(super) fn query(&self, name: &str) -> Option<Cow<'a, str>> {
        form_urlencoded::parse(self.head.uri.query()?.as_bytes())
            .find_map(|(key, value)| (key == name).then_some(value))
    }

    /// Frees the values read from the body. Those of a gzip body can exceed its memory budget.
    pub(super) fn drop_fields(&mut self) {
        self.fields.take();
    }

    fn fields(&self) -> &Fields<'a> {
        self.fields.get_or_init(|| {
            // No signature covers the content type, so it must not turn signed JSON into a form.
            let is_json = matches!(self.body.trim_ascii_start(), [b'{' | b'[' | b'"', ..]);
            let content_type = self.head.headers.get(CONTENT_TYPE).filter(|_| !is_json);
            let content_type = content_type.and_then(|value| value.to_str().ok());
            Fields::new(&[], content_type, self.body, self.wanted)
                .with_inflate_limit(self.settings.max_body_bytes)
        })
    }
}

/// Reads a header value as the stored hook has it, but borrows one in ASCII.
pub(super) fn header_text(value: &HeaderValue) -> Cow<'_, str> {
    match value.to_str() {
        Ok(text) => text.into(),
        Err(_) => HeaderField::from_bytes("", value.as_bytes())
            .value()
            .to_owned()
            .into(),
    }
}
