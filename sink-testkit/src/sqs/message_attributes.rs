//! Message attributes, their rules ("Amazon SQS message metadata"), and the digests in responses.
//! SQS uses MD5 to detect corruption, not for security.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use md5::{Digest as _, Md5};
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value, json};

use super::answer::{ErrorCode, ServiceError, invalid_parameter};
use super::limits::{MAX_ATTRIBUTE_NAME, MAX_ATTRIBUTES, is_message_char};

/// One attribute's type and value.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct AttributeValue {
    data_type: String,
    bytes: Vec<u8>,
    is_binary: bool,
}

impl AttributeValue {
    /// The type with its suffix, such as `String` or `Number.int`.
    #[must_use]
    pub fn data_type(&self) -> &str {
        &self.data_type
    }

    /// The value of a `String` or a `Number`, or `None` for a `Binary`.
    #[must_use]
    pub fn as_str(&self) -> Option<&str> {
        let text = std::str::from_utf8(&self.bytes).ok();
        text.filter(|_| !self.is_binary)
    }

    /// The bytes of the value, decoded.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns the value in the format of a receive response.
    fn to_json(&self) -> Value {
        match self.as_str() {
            Some(text) => json!({ "DataType": self.data_type, "StringValue": text }),
            None => {
                json!({ "DataType": self.data_type, "BinaryValue": STANDARD.encode(&self.bytes) })
            }
        }
    }
}

/// The attributes of a message by their names.
pub(crate) type Attributes = BTreeMap<String, AttributeValue>;

/// Attributes as they appear in a request, before validation.
pub(crate) type WireAttributes = BTreeMap<String, Object<WireAttribute>>;

/// A value that must be a JSON object. A derived `Deserialize` would also accept an array of the
/// members' values.
pub(crate) struct Object<T>(pub(crate) T);

impl<'de, T: DeserializeOwned> Deserialize<'de> for Object<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let members = Map::deserialize(deserializer)?;
        let value = T::deserialize(Value::Object(members));
        value.map(Self).map_err(D::Error::custom)
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct WireAttribute {
    data_type: Option<String>,
    string_value: Option<String>,
    #[serde(default, deserialize_with = "base64_bytes")]
    binary_value: Option<Vec<u8>>,
    string_list_values: Option<Vec<String>>,
    binary_list_values: Option<Vec<String>>,
}

fn base64_bytes<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Vec<u8>>, D::Error> {
    let text = Option::<String>::deserialize(deserializer)?;
    text.map(|text| STANDARD.decode(text).map_err(D::Error::custom))
        .transpose()
}

/// Returns the number of bytes that attributes add to a message's size: their names, types and
/// decoded values.
pub(crate) fn size(attributes: &WireAttributes) -> usize {
    let sizes = attributes.iter().map(|(name, Object(value))| {
        name.len()
            + value.data_type.as_ref().map_or(0, String::len)
            + value.string_value.as_ref().map_or(0, String::len)
            + value.binary_value.as_ref().map_or(0, Vec::len)
    });
    sizes.sum()
}

/// Reads and checks the attributes of a request.
pub(crate) fn parse(wire: WireAttributes) -> Result<Attributes, ServiceError> {
    if wire.len() > MAX_ATTRIBUTES {
        return Err(invalid_parameter(format!(
            "a message has at most {MAX_ATTRIBUTES} attributes, not {}",
            wire.len()
        )));
    }
    wire.into_iter()
        .map(|(name, Object(value))| {
            if !is_name(&name) {
                return Err(invalid_parameter(format!(
                    "{name:?} is not a name for a message attribute"
                )));
            }
            let value = value.parse(&name)?;
            Ok((name, value))
        })
        .collect()
}

/// SQS accepts letters outside ASCII, although its documentation lists none.
fn is_name(name: &str) -> bool {
    let lower = name.to_ascii_lowercase();
    name.chars().count() <= MAX_ATTRIBUTE_NAME
        && name
            .chars()
            .all(|c| c.is_alphanumeric() || matches!(c, '_' | '-' | '.'))
        && name.split('.').all(|part| !part.is_empty())
        && !lower.starts_with("aws.")
        && !lower.starts_with("amazon.")
}

impl WireAttribute {
    pub(crate) fn parse(self, name: &str) -> Result<AttributeValue, ServiceError> {
        let mut lists = [self.string_list_values, self.binary_list_values].into_iter();
        if lists.any(|list| list.is_some_and(|list| !list.is_empty())) {
            return Err(ServiceError::new(
                ErrorCode::UnsupportedOperation,
                format!("the message attribute {name} has a list of values"),
            ));
        }

        let data_type = self.data_type.unwrap_or_default();
        let (kind, suffix) = match data_type.split_once('.') {
            Some((kind, suffix)) => (kind, Some(suffix)),
            None => (&*data_type, None),
        };
        let is_type = matches!(kind, "Binary" | "Number" | "String")
            && suffix != Some("")
            && data_type.chars().count() <= MAX_ATTRIBUTE_NAME
            && data_type.chars().all(is_message_char);
        if !is_type {
            return Err(invalid_parameter(format!(
                "the type of the message attribute {name} must be String, Number or Binary with an \
                 optional suffix, at most {MAX_ATTRIBUTE_NAME} characters"
            )));
        }

        let is_binary = kind == "Binary";
        let bytes = match (self.string_value, self.binary_value) {
            (None, Some(bytes)) if is_binary && !bytes.is_empty() => bytes,
            (Some(text), None) if kind == "Number" && is_number(&text) => text.into_bytes(),
            (Some(text), None) if kind == "String" && is_text(&text) => text.into_bytes(),
            _ => {
                return Err(invalid_parameter(format!(
                    "the message attribute {name} must have one value, not empty, that its type {data_type} allows"
                )));
            }
        };
        Ok(AttributeValue {
            data_type,
            bytes,
            is_binary,
        })
    }
}

fn is_text(text: &str) -> bool {
    !text.is_empty() && text.chars().all(is_message_char)
}

/// Returns whether `text` is a decimal number of up to 38 digits between 10^-128 and 10^126.
fn is_number(text: &str) -> bool {
    let is_number_char = |c: char| c.is_ascii_digit() || "+-.eE".contains(c);
    let mantissa = text.split(['e', 'E']).next().unwrap_or_default();
    let digits = mantissa.replace(['+', '-', '.'], "");
    let Ok(value) = text.parse::<f64>() else {
        return false;
    };
    text.chars().all(is_number_char)
        && digits.trim_matches('0').len() <= 38
        && (value == 0.0 || (1e-128..=1e126).contains(&value.abs()))
}

/// Converts attributes to their stored form, in which numbers have no leading or trailing zeros.
pub(crate) fn stored(mut attributes: Attributes) -> Attributes {
    for value in attributes.values_mut() {
        if value.data_type.starts_with("Number")
            && let Some(text) = value.as_str()
        {
            value.bytes = trimmed(text).into_bytes();
        }
    }
    attributes
}

fn trimmed(number: &str) -> String {
    let (mantissa, exponent) = number.split_at(number.find(['e', 'E']).unwrap_or(number.len()));
    let digits = mantissa.trim_start_matches(['+', '-']);
    let (sign, _) = mantissa.split_at(mantissa.len() - digits.len());
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let (whole, fraction) = (
        whole.trim_start_matches('0'),
        fraction.trim_end_matches('0'),
    );
    let whole = if whole.is_empty() { "0" } else { whole };
    let dot = if fraction.is_empty() { "" } else { "." };
    format!("{sign}{whole}{dot}{fraction}{exponent}")
}

/// Returns the attributes that a receive requested. `All`, `.*` and `*` select every attribute, and
/// `prefix.*` selects those whose names start with the prefix.
pub(crate) fn select(attributes: &Attributes, wanted: &[String]) -> Attributes {
    let is_wanted = |name: &str| {
        wanted
            .iter()
            .any(|pattern| match pattern.strip_suffix(".*") {
                Some(prefix) => name.starts_with(prefix),
                None => pattern == name || pattern == "All" || pattern == "*",
            })
    };
    let mut selected = attributes.clone();
    selected.retain(|name, _| is_wanted(name));
    selected
}

pub(crate) fn to_json(attributes: &Attributes) -> Value {
    let members = attributes.iter();
    members
        .map(|(name, value)| (name.clone(), value.to_json()))
        .collect()
}

/// Computes `MD5OfMessageBody` or `MD5OfBody`.
pub(crate) fn body_md5(body: &str) -> String {
    hex::encode(Md5::digest(body.as_bytes()))
}

/// Computes `MD5OfMessageAttributes` or `MD5OfMessageSystemAttributes`. Returns `None` if there are
/// no attributes.
pub(crate) fn md5(attributes: &Attributes) -> Option<String> {
    let mut hash = Md5::new();
    let part = |hash: &mut Md5, bytes: &[u8]| {
        let length = u32::try_from(bytes.len()).expect("a part of a message is at most 1 MiB");
        hash.update(length.to_be_bytes());
        hash.update(bytes);
    };
    for (name, value) in attributes {
        part(&mut hash, name.as_bytes());
        part(&mut hash, value.data_type.as_bytes());
        hash.update([if value.is_binary { 2 } else { 1 }]);
        part(&mut hash, &value.bytes);
    }
    (!attributes.is_empty()).then(|| hex::encode(hash.finalize()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(attributes: Value) -> Result<Attributes, ErrorCode> {
        let wire = serde_json::from_value(attributes).unwrap();
        parse(wire).map_err(|error| error.code())
    }

    fn text(data_type: &str, value: &str) -> Value {
        json!({ "DataType": data_type, "StringValue": value })
    }

    #[test]
    fn sizes_and_digests_match_the_test_vectors_and_sqs() {
        let binary =
            |data_type: &str, value: &str| json!({ "DataType": data_type, "BinaryValue": value });
        for (attributes, bytes, digest) in [
            (
                json!({ "zeta": text("String", "river") }),
                15,
                "33c01b0763d9729d61e3f491117036aa",
            ),
            (
                json!({
                    "zeta": text("String.note", "héllo 🌊"),
                    "Alpha": text("Number.int", "-7"),
                    "bin": binary("Binary.png", "AP8Q"),
                }),
                59,
                "50b4c9e19e17802ddda14c266e3048a1",
            ),
            (
                json!({
                    "color": text("String", "blue"),
                    "count": text("Number", "3"),
                    "blob": binary("Binary", "AQID"),
                }),
                40,
                "d838729972a4b70e2d2acd9d59ac847c",
            ),
            (
                json!({ "color": text("String", "blue") }),
                15,
                "da1b33cc3cbfe8b1630921e78e6b9880",
            ),
        ] {
            let wire = serde_json::from_value(attributes.clone()).unwrap();
            assert_eq!(size(&wire), bytes, "{attributes}");
            assert_eq!(md5(&parse(wire).unwrap()).as_deref(), Some(digest));
        }
        assert_eq!(md5(&Attributes::new()), None);
    }

    #[test]
    fn names_types_and_values_are_those_that_the_service_documents() {
        let long = |letter: &str, count| letter.repeat(count);
        let many = |count: usize| -> Value {
            let names = (0..count).map(|number| format!("a{number}"));
            names.map(|name| (name, text("String", "v"))).collect()
        };
        for good in [
            json!({ "a": text("String.x", "v"), "A.b-c_9": text("Number.int", "1") }),
            json!({ long("n", 256): text(&format!("String.{}", long("s", 249)), "v") }),
            json!({ "crème": text("String", "v") }),
            many(10),
        ] {
            assert!(read(good.clone()).is_ok(), "{good}");
        }
        let names = [
            "", "a b", "€", ".a", "a.", "a..b", "AWS.x", "aws.x", "AMAZON.y",
        ];
        let names = names.map(|name| json!({ name: text("String", "v") }));
        let types = ["", "string", "Text", "String.", "Strings"];
        let types = types.map(|data_type| json!({ "a": text(data_type, "1") }));
        let values = [
            json!({ "StringValue": "v" }),
            json!({ "DataType": "String" }),
            text("String", ""),
            text("String", "bell \u{7}"),
            text("String", "\u{ffff}"),
            text("Binary", "v"),
            json!({ "DataType": "String", "BinaryValue": "AQ==" }),
            json!({ "DataType": "String", "StringValue": "v", "BinaryValue": "AQ==" }),
            json!({ "DataType": "Binary", "BinaryValue": "" }),
        ];
        let values = values.map(|value| json!({ "a": value }));
        let long = [
            json!({ long("n", 257): text("String", "v") }),
            json!({ "a": text(&format!("String.{}", long("s", 250)), "v") }),
            many(11),
        ];
        for bad in names.into_iter().chain(types).chain(values).chain(long) {
            let refused = Err(ErrorCode::InvalidParameterValue);
            assert_eq!(read(bad.clone()), refused, "{bad}");
        }
        let list = json!({ "a": { "DataType": "String", "StringListValues": ["v"] } });
        assert_eq!(read(list), Err(ErrorCode::UnsupportedOperation));
    }

    #[test]
    fn numbers_have_up_to_38_digits_and_are_stored_without_redundant_zeros() {
        let (digits, zeros) = ("9".repeat(38), "0".repeat(126));
        for (number, expected) in [
            ("+7", "+7"),
            ("007.50", "7.5"),
            ("100", "100"),
            ("-00.00", "-0"),
            (".5", "0.5"),
            ("1.0e3", "1e3"),
            ("1E-128", "1E-128"),
            (&format!("1{zeros}"), &format!("1{zeros}")),
            (&digits, &digits),
        ] {
            let kept = stored(read(json!({ "n": text("Number", number) })).unwrap());
            assert_eq!(kept["n"].as_str(), Some(expected));
        }
        for bad in [
            "",
            "-",
            ".",
            "seven",
            "1,5",
            "0x10",
            "1e",
            "1e1.5",
            " 1",
            "NaN",
            "inf",
            "1e127",
            "1e-129",
            &format!("{digits}9"),
        ] {
            assert!(read(json!({ "n": text("Number", bad) })).is_err(), "{bad}");
        }
    }

    #[test]
    fn names_are_selected_exactly_by_prefix_or_all() {
        let all = read(json!({
            "Hello": text("String", "v"),
            "Help.Me": text("String", "v"),
            "other": text("String", "v"),
        }));
        let all = all.unwrap();
        for (wanted, expected) in [
            ("All", &["Hello", "Help.Me", "other"][..]),
            (".*", &["Hello", "Help.Me", "other"]),
            ("*", &["Hello", "Help.Me", "other"]),
            ("Hel.*", &["Hello", "Help.Me"]),
            ("Hel", &[]),
            ("other", &["other"]),
        ] {
            let selected = select(&all, &[wanted.to_owned()]);
            assert_eq!(selected.into_keys().collect::<Vec<_>>(), expected);
        }
    }
}
