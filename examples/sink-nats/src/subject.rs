//! NATS subjects: templates with tenant and source, and filters with wildcards.

use std::fmt::Write as _;

use dispatch_api::SinkError;
use dispatch_api::plugin::{Piece, Template};

/// The longest subject in bytes. A server closes the connection on a line over its
/// `max_control_line`, 4096 by default, and the line also holds the inbox and two sizes.
const MAX_SUBJECT_BYTES: usize = 2_048;

/// A subject whose tokens may be placeholders.
///
/// A placeholder is a whole token, and its encoded value never contains a separator. Two envelopes
/// therefore have the same subject only if they have the same value for every placeholder.
#[derive(Clone, Debug)]
pub(crate) struct SubjectTemplate {
    text: String,
    template: Template,
}

impl SubjectTemplate {
    /// Parses a template.
    ///
    /// # Errors
    ///
    /// Returns a description of the problem if the template is invalid.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let template = Template::parse(text)?;
        let pieces = template.pieces();
        let has_whole_tokens = pieces.windows(2).all(|pair| match pair {
            [Piece::Literal(before), _] => before.ends_with('.'),
            [_, Piece::Literal(after)] => after.starts_with('.'),
            _ => false,
        });
        if !has_whole_tokens {
            return Err(
                "contains a placeholder inside a token: it must be a whole token, so that tenants \
                 cannot collide"
                    .to_owned(),
            );
        }

        check_publish_subject(&template.expand(Some("-"), "-", String::push_str))?;
        Ok(Self {
            text: text.to_owned(),
            template,
        })
    }

    /// The template as it was written.
    pub(crate) fn as_str(&self) -> &str {
        &self.text
    }

    /// Returns the subject for a tenant and a source.
    ///
    /// # Errors
    ///
    /// Returns a `Permanent` error with the code `InvalidSubject` if the subject is too long.
    pub(crate) fn expand(
        &self,
        tenant_id: Option<&str>,
        source_id: &str,
    ) -> Result<String, SinkError> {
        let subject = self.template.expand(tenant_id, source_id, push_token);
        match subject.len() {
            0..=MAX_SUBJECT_BYTES => Ok(subject),
            length => Err(SinkError::permanent(
                "InvalidSubject",
                format!(
                    "the subject has {length} bytes, over the maximum of {MAX_SUBJECT_BYTES}: the \
                     tenant or source id is too long"
                ),
            )),
        }
    }
}

/// Appends a value as one token. ASCII letters, digits and most punctuation are copied, and every
/// other byte is percent-encoded. An empty value becomes `%`.
///
/// Different values produce different tokens, because `%` itself is always encoded as `%25`.
fn push_token(subject: &mut String, value: &str) {
    if value.is_empty() {
        subject.push('%');
    }
    for byte in value.bytes() {
        if byte.is_ascii_graphic() && !b".*>$%".contains(&byte) {
            subject.push(char::from(byte));
        } else {
            let _ = write!(subject, "%{byte:02X}");
        }
    }
}

/// Checks a subject that may hold wildcards.
pub(crate) fn check_filter(subject: &str) -> Result<(), &'static str> {
    if subject.len() > MAX_SUBJECT_BYTES {
        return Err("is too long: expected at most 2048 bytes");
    }
    if subject.contains(|c: char| c.is_whitespace() || c.is_control()) {
        return Err("contains white space or a control character");
    }
    if subject.split('.').any(str::is_empty) {
        return Err("contains an empty token: expected tokens joined by single dots");
    }
    if subject.starts_with(">.") || subject.contains(".>.") {
        return Err("contains `>` before its end: it must be the last token");
    }
    Ok(())
}

/// Checks a subject that messages are published to.
pub(crate) fn check_publish_subject(subject: &str) -> Result<(), &'static str> {
    check_filter(subject)?;
    if subject.contains(['*', '>']) {
        return Err("contains a wildcard: messages are published to one subject");
    }
    if subject.starts_with('$') || subject.starts_with("_INBOX") {
        return Err("starts with a prefix that is reserved for the server");
    }
    Ok(())
}

/// Returns whether `filter`, which may contain wildcards, matches `subject`.
pub(crate) fn filter_matches(filter: &str, subject: &str) -> bool {
    let mut filter = filter.split('.');
    let mut subject = subject.split('.');
    loop {
        match (filter.next(), subject.next()) {
            (Some(">"), Some(_)) | (None, None) => return true,
            (Some("*"), Some(_)) => {}
            (Some(wanted), Some(token)) if wanted == token => {}
            _ => return false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashMap;

    fn subject(template: &str, tenant: Option<&str>, source: &str) -> String {
        let template = SubjectTemplate::parse(template).unwrap();
        template.expand(tenant, source).unwrap()
    }

    #[test]
    fn a_value_stays_one_token_whatever_it_holds() {
        for (tenant, token) in [
            ("acme", "acme"),
            ("ankusa:lifecycle", "ankusa:lifecycle"),
            ("a.b", "a%2Eb"),
            ("*", "%2A"),
            (">", "%3E"),
            ("a b", "a%20b"),
            ("a\r\nPUB x", "a%0D%0APUB%20x"),
            ("$SYS", "%24SYS"),
            ("\u{a0}", "%C2%A0"),
            ("100%", "100%25"),
            ("", "%"),
        ] {
            let found = subject("hooks.{tenant_id}.a", Some(tenant), "s");
            assert_eq!(found, format!("hooks.{token}.a"));
        }
    }

    #[test]
    fn different_tenants_never_share_a_subject() {
        let nasty = [
            "", "%", "%25", "a", "a.b", "a%2Eb", "a%2eb", ".", "*", ">", " ", "A", "é", "\u{0}",
            "%00",
        ];
        let mut owners = HashMap::new();
        for tenant in nasty {
            for source in nasty {
                let subject = subject("{tenant_id}.{source_id}", Some(tenant), source);
                assert_eq!(subject.split('.').count(), 2, "{subject}");
                assert!(!subject.contains(['*', '>', ' ', '\0']), "{subject}");
                assert_eq!(owners.insert(subject, (tenant, source)), None);
            }
        }
    }

    #[test]
    fn an_ambiguous_malformed_or_reserved_template_is_rejected() {
        for (template, problem) in [
            ("hooks.{tenant_id}-{source_id}", "inside a token"),
            ("{tenant_id}{source_id}", "inside a token"),
            ("hooks.x{tenant_id}", "inside a token"),
            ("hooks.{tenant}", "unknown placeholder `tenant`"),
            ("hooks.*", "wildcard"),
            ("hooks.>", "wildcard"),
            ("hooks..a", "empty token"),
            ("hooks.", "empty token"),
            ("hooks a", "white space"),
            ("$JS.API.x", "reserved"),
            ("_INBOX.x", "reserved"),
        ] {
            let found = SubjectTemplate::parse(template).unwrap_err();
            assert!(found.contains(problem), "{template}: {found}");
        }
    }

    #[test]
    fn an_overlong_subject_is_rejected_and_not_quoted() {
        let template = SubjectTemplate::parse("hooks.{source_id}").unwrap();
        let expand = |length| template.expand(None, &"s".repeat(length));
        assert_eq!(expand(2_042).unwrap().len(), 2_048);
        let error = expand(2_043).unwrap_err();
        assert_eq!(error.code(), "InvalidSubject");
        assert!(!error.to_string().contains("ss"), "{error}");
    }

    #[test]
    fn a_filter_matches_subjects_by_its_wildcards() {
        for (filter, subject, expected) in [
            ("hooks.acme", "hooks.acme", true),
            ("hooks.*", "hooks.acme", true),
            ("hooks.>", "hooks.acme.x", true),
            (">", "hooks", true),
            ("hooks.*", "hooks.acme.x", false),
            ("hooks.>", "hooks", false),
            ("hooks.acme", "hooks", false),
            ("hooks", "hooks.acme", false),
        ] {
            assert_eq!(
                filter_matches(filter, subject),
                expected,
                "{filter} {subject}"
            );
        }
    }

    #[test]
    fn a_filter_is_tokens_joined_by_dots() {
        for filter in ["hooks", "hooks.*.a", "hooks.>", ">"] {
            assert_eq!(check_filter(filter), Ok(()), "{filter}");
        }
        for filter in ["", ".", "a.", "a..b", "a.>.b", ">.a", "a b", "a\n"] {
            assert!(check_filter(filter).is_err(), "{filter:?}");
        }
    }
}
