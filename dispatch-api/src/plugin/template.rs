//! Templates with the placeholders `{tenant_id}` and `{source_id}`.

use super::options::unknown;

/// A string with placeholders, for options such as a subject or a message group.
///
/// `{tenant_id}` and `{source_id}` expand to the message's tenant and source. `{{` and `}}` are
/// literal braces.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Template(Vec<Piece>);

/// A part of a [`Template`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Piece {
    /// Literal text. It is never empty, and never adjacent to another literal.
    Literal(String),
    /// `{tenant_id}`.
    TenantId,
    /// `{source_id}`.
    SourceId,
}

impl Template {
    /// Parses a template.
    ///
    /// # Errors
    ///
    /// Returns a description of an unmatched brace or an unknown placeholder.
    pub fn parse(text: &str) -> Result<Self, String> {
        const UNMATCHED_BRACE: &str = "unmatched brace: write `{tenant_id}` or `{source_id}`, or \
             `{{` and `}}` for literal braces";

        let mut pieces = Vec::new();
        let mut literal = String::new();
        let mut rest = text;
        while let Some(at) = rest.find(['{', '}']) {
            literal.push_str(&rest[..at]);
            let from_brace = &rest[at..];
            if from_brace.starts_with("{{") || from_brace.starts_with("}}") {
                literal.push_str(&from_brace[..1]);
                rest = &from_brace[2..];
            } else if let Some(inside) = from_brace.strip_prefix('{')
                && let Some((name, after)) = inside.split_once('}')
            {
                let placeholder = match name {
                    "tenant_id" => Piece::TenantId,
                    "source_id" => Piece::SourceId,
                    _ if name.contains('{') => return Err(UNMATCHED_BRACE.to_owned()),
                    _ => return Err(unknown("placeholder", name, ["tenant_id", "source_id"])),
                };
                if !literal.is_empty() {
                    pieces.push(Piece::Literal(std::mem::take(&mut literal)));
                }
                pieces.push(placeholder);
                rest = after;
            } else {
                return Err(UNMATCHED_BRACE.to_owned());
            }
        }

        literal.push_str(rest);
        if !literal.is_empty() {
            pieces.push(Piece::Literal(literal));
        }
        Ok(Self(pieces))
    }

    /// Returns the parts of the template, in order.
    #[must_use]
    pub fn pieces(&self) -> &[Piece] {
        &self.0
    }

    /// Expands the template for a message. An absent tenant counts as an empty string.
    ///
    /// `push` appends the value of a placeholder, and escapes it if necessary.
    pub fn expand(
        &self,
        tenant_id: Option<&str>,
        source_id: &str,
        push: impl Fn(&mut String, &str),
    ) -> String {
        let mut text = String::new();
        for piece in &self.0 {
            match piece {
                Piece::Literal(literal) => text.push_str(literal),
                Piece::TenantId => push(&mut text, tenant_id.unwrap_or_default()),
                Piece::SourceId => push(&mut text, source_id),
            }
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_template_is_filled_or_refused_with_what_to_write() {
        for (template, expected) in [
            ("{tenant_id}/{source_id}", Ok("quay-7/harbor")),
            ("a-{tenant_id}-b", Ok("a-quay-7-b")),
            ("{{{source_id}}}", Ok("{harbor}")),
            ("", Ok("")),
            ("{tenat_id}", Err("did you mean `tenant_id`")),
            ("{}", Err("known: source_id, tenant_id")),
            ("{", Err("unmatched brace")),
            ("}", Err("unmatched brace")),
            ("a{tenant_id", Err("unmatched brace")),
            ("{tenant_id}}", Err("unmatched brace")),
            ("{a{tenant_id}", Err("unmatched brace")),
        ] {
            let text = Template::parse(template)
                .map(|template| template.expand(Some("quay-7"), "harbor", String::push_str));
            match (&text, expected) {
                (Ok(text), Ok(expected)) => assert_eq!(text, expected),
                (Err(problem), Err(expected)) => assert!(problem.contains(expected), "{problem}"),
                _ => panic!("{template}: {text:?}"),
            }
        }
    }

    proptest::proptest! {
        #[test]
        fn any_text_is_a_template_or_a_problem(text in "[{}a_d-nt ]{0,30}|.{0,20}") {
            let _ = Template::parse(&text);
        }
    }
}
