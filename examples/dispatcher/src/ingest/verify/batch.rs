//! Verifies a batch whose items each carry their own signature or token.

use std::fmt;

use dispatch_api::field::inflate;
use serde::Deserializer as _;
use serde::de::{Error as _, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::Deserializer;
use serde_json::value::RawValue;

use super::Reason;
use crate::ingest::request::Request;

/// Runs `check` on each item of the top-level array `member`, or on the request if there is no
/// `member`. Stops at the first failure, so a forged batch costs one check.
pub(super) fn each(
    request: &Request<'_>,
    member: Option<&str>,
    check: impl Fn(&Request<'_>) -> Result<(), Reason>,
) -> Result<(), Reason> {
    let Some(member) = member else {
        return check(request);
    };
    let body = inflate(request.body, request.settings.max_body_bytes);
    let body = body.map_err(|_| Reason::Malformed)?;
    let json = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&body);
    let mut reader = Deserializer::from_slice(json);
    let Ok(Some(array)) = reader.deserialize_map(Member(member)) else {
        return Err(Reason::Missing);
    };
    reader.end().map_err(|_| Reason::Malformed)?;
    let items = Items(|item: &str| check(&request.with_body(item.as_bytes())));
    Deserializer::from_str(array.get())
        .deserialize_seq(items)
        .unwrap_or(Err(Reason::Malformed))
}

/// Finds the member with this name.
struct Member<'a>(&'a str);

impl<'de> Visitor<'de> for Member<'_> {
    type Value = Option<&'de RawValue>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut found = None;
        while let Some((name, value)) = map.next_entry::<String, &RawValue>()? {
            // A consumer might read the copy that was not verified.
            if name == self.0 && found.replace(value).is_some() {
                return Err(A::Error::custom("duplicate member"));
            }
        }
        Ok(found)
    }
}

/// Checks the items of an array without collecting them.
struct Items<F>(F);

impl<'de, F: Fn(&str) -> Result<(), Reason>> Visitor<'de> for Items<F> {
    type Value = Result<(), Reason>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Self::Value, A::Error> {
        // An empty batch proves nothing.
        let mut verdict = Err(Reason::Missing);
        while let Some(item) = items.next_element::<&RawValue>()? {
            verdict = self.0(item.get());
            if verdict.is_err() {
                IgnoredAny.visit_seq(items)?;
                break;
            }
        }
        Ok(verdict)
    }
}
