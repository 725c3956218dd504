//! Text with placeholders, such as `v0:{ts}:{body}`, for signed content and responses.

use super::request::Selector;

pub(super) struct Template(pub(super) Vec<Part>);

pub(super) enum Part {
    Text(String),
    Value(Selector),
    Body,
    /// The fields of a form, sorted, each name followed by its value.
    Form,
    Method,
    Time,
    Url,
    /// The HMAC that a handshake computes.
    Signature,
}

impl Template {
    /// `None` if a placeholder is unknown. An unpaired brace is text.
    pub(super) fn parse(template: &str) -> Option<Self> {
        let mut parts = Vec::new();
        for piece in template.split_inclusive('}') {
            let closed = piece.strip_suffix('}');
            let Some((text, word)) = closed.and_then(|piece| piece.split_once('{')) else {
                parts.push(Part::Text(piece.to_owned()));
                continue;
            };

            if !text.is_empty() {
                parts.push(Part::Text(text.to_owned()));
            }
            parts.push(match word {
                "body" => Part::Body,
                "form" => Part::Form,
                "method" => Part::Method,
                "signature" => Part::Signature,
                "ts" => Part::Time,
                "url" => Part::Url,
                _ => Part::Value(Selector::parse(word)?),
            });
        }
        Some(Self(parts))
    }

    pub(super) fn has(&self, test: impl Fn(&Part) -> bool) -> bool {
        self.0.iter().any(test)
    }

    pub(super) fn selectors(&self) -> impl Iterator<Item = &Selector> {
        self.0.iter().filter_map(|part| match part {
            Part::Value(selector) => Some(selector),
            _ => None,
        })
    }
}
