//! A request that is being composed: the writable counterpart of `request`.

use dispatch_api::__private::prelude::*;
use dispatch_api::Field;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::http::request::Parts;
use serde_json::{Value, json};

use super::request::{Request, Selector};
use super::settings::HttpSettings;

pub(super) const FORM: &str = "application/x-www-form-urlencoded";

/// Why a test hook cannot be composed. No variant quotes a value, which may be a secret.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ComposeError {
    #[error("the sender signs with its private key, so only the sender can produce a valid hook")]
    PrivateKey,
    #[error("the source has no event type: set `event_type` on it, or send a body of your own")]
    NoEventType,
    #[error("`{0}` is not a valid header name, or its value has a control character")]
    Header(String),
    #[error("the name of the source or tenant is not valid in a URL")]
    Target,
    #[error("cannot set the field `{0}`: the body must be a form, or JSON with room for it")]
    Field(String),
    #[error("the body must be a JSON object with a non-empty array `{0}`")]
    NoItems(String),
    #[error("the source's scheme cannot sign this request ({0})")]
    Unverifiable(&'static str),
}

#[derive(Clone)]
pub(super) struct Draft<'a> {
    pub(super) head: Parts,
    pub(super) body: Vec<u8>,
    /// The time of signing, in unix milliseconds.
    pub(super) now: u64,
    pub(super) settings: &'a HttpSettings,
}

impl Draft<'_> {
    /// The request as the listener would read it.
    pub(super) fn request(&self) -> Request<'_> {
        let now = self.now.cast_signed();
        Request::new(&self.head, &self.body, now, self.settings, &[])
    }

    pub(super) fn has(&self, selector: &Selector) -> bool {
        self.request().text(selector).is_some()
    }

    pub(super) fn is_form(&self) -> bool {
        let content_type = self.head.headers.get(CONTENT_TYPE);
        content_type.is_some_and(|value| value.as_bytes().starts_with(FORM.as_bytes()))
    }

    /// Writes a string or a number. Writing to a JSON body serializes it again.
    pub(super) fn set(
        &mut self,
        selector: &Selector,
        value: impl Into<Value>,
    ) -> Result<(), ComposeError> {
        let value = value.into();
        let text = text_of(&value);
        match selector {
            Selector::Header(name) => {
                let value = HeaderValue::try_from(text);
                let value = value.map_err(|_| ComposeError::Header(name.to_string()))?;
                self.head.headers.insert(name, value);
            }
            Selector::Query(name) => {
                let query = self.head.uri.query().unwrap_or_default();
                let query = with_pair(query.as_bytes(), name, &text);
                let target = format!("{}?{query}", self.head.uri.path());
                self.head.uri = target.parse().map_err(|_| ComposeError::Target)?;
            }
            Selector::Body(Field::Json(path)) if self.is_form() => {
                self.body = with_pair(&self.body, path, &text).into_bytes();
            }
            Selector::Body(field) => {
                let body = with_field(&self.body, field, value);
                self.body = body.ok_or_else(|| ComposeError::Field(field.segments().join(".")))?;
            }
        }
        Ok(())
    }

    /// Runs `edit` on each item of the top-level array `member`, or on the request if there is no
    /// `member`.
    pub(super) fn each(
        &mut self,
        member: Option<&str>,
        edit: impl Fn(&mut Self) -> Result<(), ComposeError>,
    ) -> Result<(), ComposeError> {
        let Some(member) = member else {
            return edit(self);
        };
        let no_items = || ComposeError::NoItems(member.to_owned());
        let mut body: Value = serde_json::from_slice(&self.body).map_err(|_| no_items())?;
        let items = body.get_mut(member).and_then(Value::as_array_mut);
        for item in items.filter(|it| !it.is_empty()).ok_or_else(no_items)? {
            self.body = item.to_string().into_bytes();
            edit(self)?;
            *item = serde_json::from_slice(&self.body).map_err(|_| no_items())?;
        }
        self.body = body.to_string().into_bytes();
        Ok(())
    }

    pub(super) fn has_array(&self, member: &str) -> bool {
        serde_json::from_slice::<Value>(&self.body).is_ok_and(|body| body[member].is_array())
    }
}

pub(super) fn text_of(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

fn with_pair(form: &[u8], name: &str, value: &str) -> String {
    let others = form_urlencoded::parse(form).filter(|(key, _)| key != name);
    form_urlencoded::Serializer::new(String::new())
        .extend_pairs(others)
        .append_pair(name, value)
        .finish()
}

/// Creates the objects and arrays that lead to the field. A string stays a string.
fn with_field(json: &[u8], field: &Field, value: Value) -> Option<Vec<u8>> {
    let mut root: Value = serde_json::from_slice(json).ok()?;
    let mut slot = &mut root;
    for segment in field.segments() {
        if slot.is_null() {
            *slot = if segment == "0" { json!([]) } else { json!({}) };
        }
        slot = match slot {
            Value::Object(members) => members.entry(segment).or_insert(Value::Null),
            Value::Array(items) => {
                let index: usize = segment.parse().ok()?;
                if index == items.len() {
                    items.push(Value::Null);
                }
                items.get_mut(index)?
            }
            _ => return None,
        };
    }

    *slot = match slot.is_string() {
        true => text_of(&value).into(),
        false => value,
    };
    Some(root.to_string().into_bytes())
}
