//! The environment variables of a command.
//!
//! A value is omitted if it is not UTF-8, contains NUL, exceeds 128 KiB, or would take the total
//! beyond 1 MiB. The trace context comes from the hook, or else from the attributes `traceparent`
//! and `tracestate`.

use std::collections::{BTreeMap, HashSet};
use std::ffi::OsString;
use std::time::UNIX_EPOCH;

use dispatch_api::consume::Received;

use crate::metadata::Metadata;

/// The names that the worker defines. `*` stands for any suffix.
pub(crate) const VARIABLES: &[&str] = &[
    "DISPATCH_ID",
    "DISPATCH_SOURCE_ID",
    "DISPATCH_TENANT_ID",
    "DISPATCH_EVENT_TYPE",
    "DISPATCH_ORDERING_KEY",
    "DISPATCH_RECEIVED_AT",
    "DISPATCH_CONTENT_TYPE",
    "DISPATCH_SIZE",
    "DISPATCH_DEDUPE_KEY",
    "DISPATCH_IDEMPOTENCY_KEY",
    "DISPATCH_REPLAY_ID",
    "DISPATCH_TRUSTED",
    "DISPATCH_TRACEPARENT",
    "DISPATCH_TRACESTATE",
    "DISPATCH_GROUP",
    "DISPATCH_KEY_HEX",
    "DISPATCH_TOMBSTONE",
    "DISPATCH_MESSAGE_ID",
    "DISPATCH_SENT_AT",
    "DISPATCH_REDELIVERY_COUNT",
    "DISPATCH_HEADER_*",
    "DISPATCH_ATTRIBUTE_*",
];

/// Linux starts no program with a longer `NAME=value`.
const MAX_VARIABLE_BYTES: usize = (128 << 10) - 1;
/// Half of Linux's default limit for all arguments and variables.
const MAX_ENVIRONMENT_BYTES: usize = 1 << 20;
/// The terminating NUL and the pointer, which count toward that limit.
const VARIABLE_OVERHEAD: usize = 9;

/// The worker's own variables that a command must not inherit, because it would mistake them for
/// those of its message.
pub(crate) fn not_inherited() -> Vec<OsString> {
    let is_defined = |name: &OsString| {
        VARIABLES
            .iter()
            .any(|pattern| match pattern.strip_suffix('*') {
                Some(prefix) => name.as_encoded_bytes().starts_with(prefix.as_bytes()),
                None => name == pattern,
            })
    };
    std::env::vars_os()
        .map(|(name, _)| name)
        .filter(is_defined)
        .collect()
}

/// The variables for one message.
#[derive(Default)]
pub(crate) struct Environment {
    pub(crate) variables: Vec<(String, String)>,
    /// How many were too long or ambiguous.
    pub(crate) omitted: usize,
    bytes: usize,
}

impl Environment {
    /// If space runs out, the hook's fields take precedence over headers, and those over attributes.
    pub(crate) fn new(received: &Received, hook: &Metadata<'_>, body_bytes: usize) -> Self {
        let mut environment = Self::default();
        let received_at = hook.received_at.map(|at| at.to_string());
        let sent_at = received
            .sent_at()
            .and_then(|at| at.duration_since(UNIX_EPOCH).ok())
            .map(|at| at.as_millis().to_string());
        let count = received.redelivery_count().map(|count| count.to_string());
        let key_hex = received.key().map(hex::encode);
        for (name, value) in [
            ("ID", hook.id.as_deref()),
            ("SOURCE_ID", hook.source_id.as_deref()),
            ("TENANT_ID", hook.tenant_id.as_deref()),
            ("EVENT_TYPE", hook.event_type.as_deref()),
            ("ORDERING_KEY", hook.ordering_key.as_deref()),
            ("RECEIVED_AT", received_at.as_deref()),
            ("CONTENT_TYPE", hook.content_type.as_deref()),
            ("SIZE", Some(&body_bytes.to_string())),
            ("DEDUPE_KEY", hook.dedupe_key.as_deref()),
            ("IDEMPOTENCY_KEY", hook.idempotency_key.as_deref()),
            ("REPLAY_ID", hook.replay_id.as_deref()),
            ("TRUSTED", Some(&hook.is_trusted.to_string())),
            ("TRACEPARENT", hook.traceparent.as_deref()),
            ("TRACESTATE", hook.tracestate.as_deref()),
            ("GROUP", received.group()),
            ("KEY_HEX", key_hex.as_deref()),
            ("TOMBSTONE", received.is_tombstone().then_some("true")),
            ("MESSAGE_ID", Some(received.id())),
            ("SENT_AT", sent_at.as_deref()),
            ("REDELIVERY_COUNT", count.as_deref()),
        ] {
            if let Some(value) = value {
                environment.set(name, value);
            }
        }

        for (name, value) in &hook.headers {
            // `X-A` and `X_A` would be one variable: a sender could override what a proxy sets.
            if name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-') {
                environment.set(&format!("HEADER_{}", variable_name(name)), value);
            }
        }

        environment.set_attributes(received);
        environment
    }

    /// A repeated name has its first value, as in [`Received::attribute`]. If different names give
    /// one variable different values, it is omitted, so that no attribute can pose as another.
    fn set_attributes(&mut self, received: &Received) {
        let mut names = HashSet::new();
        let mut values = BTreeMap::new();
        for (name, value) in received.attributes() {
            if !name.is_empty() && names.insert(name) {
                let known = values.entry(variable_name(name)).or_insert(Some(value));
                known.take_if(|known| *known != value);
            }
        }
        for (name, value) in values {
            match value.map(|value| str::from_utf8(value)) {
                Some(Ok(text)) => self.set(&format!("ATTRIBUTE_{name}"), text),
                Some(Err(_)) => {}
                None => self.omitted += 1,
            }
        }
    }

    fn set(&mut self, name: &str, value: &str) {
        // No variable can hold a NUL.
        if value.contains('\0') {
            return;
        }
        let name = format!("DISPATCH_{name}");
        let bytes = name.len() + 1 + value.len();
        let total = self.bytes + bytes + VARIABLE_OVERHEAD;
        if bytes <= MAX_VARIABLE_BYTES && total <= MAX_ENVIRONMENT_BYTES {
            self.bytes = total;
            self.variables.push((name, value.to_owned()));
        } else {
            self.omitted += 1;
        }
    }
}

/// Shells pass on only names of letters, digits and underscores.
fn variable_name(name: &str) -> String {
    name.to_ascii_uppercase()
        .replace(|c: char| !c.is_ascii_alphanumeric(), "_")
}

#[cfg(test)]
mod tests {
    use dispatch_api::consume::Lease;

    use super::*;

    fn variables(attributes: &[(&str, &[u8])]) -> Vec<String> {
        let owned = attributes
            .iter()
            .map(|(name, value)| ((*name).to_owned(), value.to_vec().into()));
        let received = Received::new("m", "", Lease::unlimited()).with_attributes(owned.collect());
        let environment = Environment::new(&received, &Metadata::default(), 0);
        let variables = environment.variables.iter();
        variables
            .filter_map(|(name, value)| {
                Some(format!(
                    "{}={value}",
                    name.strip_prefix("DISPATCH_ATTRIBUTE_")?
                ))
            })
            .collect()
    }

    #[test]
    fn only_unambiguous_text_attributes_become_variables() {
        let found = variables(&[
            ("my.trace-Id", b"a=b\nc"),
            ("x=\0é", b""),
            ("", b"nameless"),
            ("binary", b"\xff"),
            ("nul", b"a\0b"),
            ("twice", b"first"),
            ("twice", b"second"),
            ("user-id", b"1"),
            ("user_id", b"2"),
            ("USER_ID", b"1"),
            ("Same", b"1"),
            ("same", b"1"),
        ]);
        assert_eq!(
            found,
            ["MY_TRACE_ID=a=b\nc", "SAME=1", "TWICE=first", "X___="]
        );
    }

    #[test]
    fn a_command_gets_the_exact_key_and_recognizes_a_tombstone() {
        // The key and whether it is a tombstone; then `GROUP`, `KEY_HEX` and `TOMBSTONE`.
        let rows: [(Option<&[u8]>, _, _); 5] = [
            (None, false, [None, None, None]),
            (Some(b""), false, [Some(""), Some(""), None]),
            (Some(b"k"), true, [Some("k"), Some("6b"), Some("true")]),
            (Some(b"\xff\x9c"), false, [None, Some("ff9c"), None]),
            (Some(b"a\0"), false, [None, Some("6100"), None]),
        ];
        for (key, is_tombstone, expected) in rows {
            let received = Received::new("m", "", Lease::unlimited())
                .with_key(key.map(Into::into))
                .with_tombstone(is_tombstone);
            let all = Environment::new(&received, &Metadata::default(), 0).variables;
            let found = ["DISPATCH_GROUP", "DISPATCH_KEY_HEX", "DISPATCH_TOMBSTONE"]
                .map(|name| Some(all.iter().find(|it| it.0 == name)?.1.as_str()));
            assert_eq!(found, expected, "{key:?}");
        }
    }

    #[test]
    fn attributes_stay_within_the_limits_of_the_kernel() {
        let long = "x".repeat(128 << 10);
        let found = variables(&[("a", long.as_bytes()), (&long, b"1"), ("b", b"1")]);
        assert_eq!(found, ["B=1"]);
        let many = "a b c d e f g h i j k l"
            .split(' ')
            .map(|name| (name, &long.as_bytes()[..100_000]));
        assert_eq!(variables(&many.collect::<Vec<_>>()).len(), 10);
    }
}
