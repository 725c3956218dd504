//! Finds the values at a set of paths in one pass over a JSON text.
//!
//! The scanner enters only containers that lie on a path; `serde_json` validates and skips every
//! other value without recursion. A serde visitor would have to decode each scalar on a path, so a
//! value such as `1e999` at one field would make all other fields unreadable.

use std::borrow::Cow;

use serde::Deserialize as _;
use serde_json::value::RawValue;

use super::FieldValue;
use super::path::{self, Segments};

/// Turns the JSON text at a path into a value.
pub(super) type Decode = fn(&str) -> FieldValue<'static>;

/// Returns one value for each path, or `None` if `json` is not valid JSON.
pub(super) fn read(
    json: &str,
    paths: &[String],
    decode: Decode,
) -> Option<Vec<FieldValue<'static>>> {
    let paths: Vec<_> = paths
        .iter()
        .map(|path| path::interpretations(path))
        .collect();
    let mut root = Node::default();
    for segments in paths.iter().flatten() {
        root.insert(segments);
    }

    let mut scanner = Scanner { rest: json };
    scanner.value(&mut root)?;
    scanner.skip_whitespace();
    if !scanner.rest.is_empty() {
        return None;
    }

    let values = paths.iter().map(|interpretations| {
        let found = interpretations
            .iter()
            .find_map(|segments| root.find(segments));
        found.map_or(FieldValue::Missing, decode)
    });
    Some(values.collect())
}

/// A node in the prefix tree of the wanted paths.
#[derive(Default)]
struct Node<'a> {
    name: &'a str,
    /// `name` as an array index.
    index: Option<usize>,
    children: Vec<Self>,
    /// The JSON text found at this path.
    found: Option<&'a str>,
}

impl<'a> Node<'a> {
    fn insert(&mut self, segments: &'a [Cow<'a, str>]) {
        let Some((name, rest)) = segments.split_first() else {
            return;
        };
        if let Some(child) = self.children.iter_mut().find(|child| child.name == name) {
            return child.insert(rest);
        }

        let mut child = Self {
            name,
            // A name with leading zeros is not an index, so that no two children have the same one.
            index: name
                .parse()
                .ok()
                .filter(|index: &usize| index.to_string() == *name),
            ..Self::default()
        };
        child.insert(rest);
        self.children.push(child);
    }

    fn find(&self, segments: &Segments<'_>) -> Option<&'a str> {
        let node = segments.iter().try_fold(self, |node, name| {
            node.children.iter().find(|child| child.name == name)
        });
        node?.found
    }

    fn clear(&mut self) {
        if self.found.take().is_some() {
            self.children.iter_mut().for_each(Self::clear);
        }
    }
}

/// A cursor in a JSON text. Its methods return `None` on a syntax error.
struct Scanner<'a> {
    rest: &'a str,
}

impl<'a> Scanner<'a> {
    fn value(&mut self, node: &mut Node<'a>) -> Option<()> {
        // The last of several members with one name wins.
        node.clear();
        self.skip_whitespace();
        let start = self.rest;
        let wants_element = node.children.iter().any(|child| child.index.is_some());
        if !node.children.is_empty() && self.consume('{') {
            self.members(&mut node.children)?;
        } else if wants_element && self.consume('[') {
            self.elements(&mut node.children)?;
        } else {
            self.skip_value()?;
        }
        node.found = Some(&start[..start.len() - self.rest.len()]);
        Some(())
    }

    fn members(&mut self, wanted: &mut [Node<'a>]) -> Option<()> {
        if self.consume('}') {
            return Some(());
        }
        loop {
            let name = unquote(self.skip_value().filter(|name| name.starts_with('"'))?);
            self.expect(':')?;
            self.entry(
                wanted
                    .iter_mut()
                    .find(|node| Some(node.name) == name.as_deref()),
            )?;
            if !self.consume(',') {
                return self.expect('}');
            }
        }
    }

    fn elements(&mut self, wanted: &mut [Node<'a>]) -> Option<()> {
        if self.consume(']') {
            return Some(());
        }
        for index in 0.. {
            self.entry(wanted.iter_mut().find(|node| node.index == Some(index)))?;
            if !self.consume(',') {
                break;
            }
        }
        self.expect(']')
    }

    fn entry(&mut self, node: Option<&mut Node<'a>>) -> Option<()> {
        match node {
            Some(node) => self.value(node),
            None => self.skip_value().map(drop),
        }
    }

    fn skip_value(&mut self) -> Option<&'a str> {
        self.skip_whitespace();
        let mut deserializer = serde_json::Deserializer::from_str(self.rest);
        let json = <&RawValue>::deserialize(&mut deserializer).ok()?.get();
        self.rest = &self.rest[json.len()..];
        Some(json)
    }

    fn skip_whitespace(&mut self) {
        self.rest = self.rest.trim_start_matches([' ', '\t', '\r', '\n']);
    }

    fn expect(&mut self, token: char) -> Option<()> {
        self.skip_whitespace();
        self.rest = self.rest.strip_prefix(token)?;
        Some(())
    }

    fn consume(&mut self, token: char) -> bool {
        self.expect(token).is_some()
    }
}

pub(super) fn decode(json: &str) -> FieldValue<'static> {
    match json {
        "null" => FieldValue::Missing,
        "true" => FieldValue::Boolean(true),
        "false" => FieldValue::Boolean(false),
        // An id keeps all its digits, even beyond 64 bits.
        _ if json
            .bytes()
            .all(|byte| byte.is_ascii_digit() || byte == b'-') =>
        {
            FieldValue::Text(json.to_owned().into())
        }
        _ => unquote(json).map_or(FieldValue::Other, |text| {
            FieldValue::Text(text.into_owned().into())
        }),
    }
}

/// The name of the type of a value that [`decode`] reads as [`FieldValue::Other`].
pub(super) fn type_of_other(json: &str) -> FieldValue<'static> {
    let name = match json.chars().next() {
        Some('[') => "array",
        Some('{') => "object",
        Some('"') => "invalid string",
        _ => "non-integer number",
    };
    FieldValue::Text(name.into())
}

/// The content of a JSON string. `None` for other values, and for an unpaired surrogate.
fn unquote(json: &str) -> Option<Cow<'_, str>> {
    let content = json.strip_prefix('"')?.strip_suffix('"')?;
    if content.contains('\\') {
        serde_json::from_str(json).ok().map(Cow::Owned)
    } else {
        Some(Cow::Borrowed(content))
    }
}
