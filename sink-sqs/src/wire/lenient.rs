//! Lenient deserializers for response fields. A null or a value of the wrong type is treated as
//! absent, so that one bad field does not invalidate the whole response.

use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;

use serde::de::value::{MapAccessDeserializer, SeqAccessDeserializer};
use serde::de::{Error, IgnoredAny, IntoDeserializer, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use smallvec::SmallVec;

/// Deserializes a field, or returns `None` if it is null or has the wrong type.
pub(super) fn lenient<'de, D, T>(deserializer: D) -> Result<Option<T>, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de>,
{
    deserializer.deserialize_any(Lenient(PhantomData))
}

/// The bytes of a string. A digest or an entry id needs no allocation.
pub(crate) type ShortText = SmallVec<[u8; 32]>;

/// Deserializes a digest or an entry id. Some servers send an empty string instead of omitting it.
pub(super) fn short_text<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<ShortText>, D::Error> {
    let text = lenient(deserializer)?.map(|Text(text)| text);
    Ok(text.filter(|text| !text.is_empty()))
}

/// Deserializes an array, skipping invalid elements.
pub(super) fn list<'de, D, T>(deserializer: D) -> Result<Vec<T>, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de>,
{
    let elements: Option<Vec<Element<T>>> = lenient(deserializer)?;
    let elements = elements.unwrap_or_default().into_iter();
    Ok(elements.filter_map(|Element(value)| value).collect())
}

/// Deserializes an object, skipping invalid values.
pub(super) fn map<'de, D, T>(deserializer: D) -> Result<BTreeMap<String, T>, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de>,
{
    let members: Option<BTreeMap<String, Element<T>>> = lenient(deserializer)?;
    let read = |(name, Element(value)): (String, Element<T>)| Some((name, value?));
    let members = members.unwrap_or_default().into_iter();
    Ok(members.filter_map(read).collect())
}

struct Text(ShortText);

impl<'de> Deserialize<'de> for Text {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_str(TextVisitor)
    }
}

struct TextVisitor;

impl Visitor<'_> for TextVisitor {
    type Value = Text;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<Text, E> {
        Ok(Text(ShortText::from_slice(value.as_bytes())))
    }
}

struct Element<T>(Option<T>);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Element<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        lenient(deserializer).map(Self)
    }
}

struct Lenient<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Lenient<T> {
    fn read<E: Error>(value: impl IntoDeserializer<'de, E>) -> Result<Option<T>, E> {
        Ok(T::deserialize(value.into_deserializer()).ok())
    }
}

impl<'de, T: Deserialize<'de>> Visitor<'de> for Lenient<T> {
    type Value = Option<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    fn visit_unit<E: Error>(self) -> Result<Option<T>, E> {
        Ok(None)
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<Option<T>, E> {
        Self::read(value)
    }

    // The protocol encodes numbers as strings, but some servers send JSON numbers.

    fn visit_i64<E: Error>(self, value: i64) -> Result<Option<T>, E> {
        self.visit_str(&value.to_string())
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<Option<T>, E> {
        self.visit_str(&value.to_string())
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<Option<T>, E> {
        self.visit_str(&value.to_string())
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<Option<T>, E> {
        Self::read(value)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Option<T>, A::Error> {
        let read = T::deserialize(SeqAccessDeserializer::new(&mut seq)).ok();
        while seq.next_element::<IgnoredAny>()?.is_some() {}
        Ok(read)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Option<T>, A::Error> {
        let read = T::deserialize(MapAccessDeserializer::new(&mut map)).ok();
        while map.next_entry::<IgnoredAny, IgnoredAny>()?.is_some() {}
        Ok(read)
    }
}
