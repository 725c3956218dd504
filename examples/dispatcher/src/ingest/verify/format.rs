//! Parses signature headers and timestamps.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dispatch_api::plugin::Problems;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::options::{Encoding, Parse, RawVerify, TimeFormat};
use crate::ingest::options::check_dependent;

/// Enough for any key rotation. Each further signature would cost a comparison.
const MAX_SIGNATURES: usize = 16;

pub(super) struct SignatureFormat {
    parse: Parse,
    /// The prefix, key or version that identifies a signature.
    marker: String,
    pub(super) encoding: Encoding,
}

impl SignatureFormat {
    pub(super) fn read(raw: &RawVerify, problems: &mut Problems) -> Self {
        let parse = raw.parse.unwrap_or_default();
        let marker = match parse {
            Parse::Whole => &raw.sig_prefix,
            Parse::CsvPairs | Parse::SemicolonPairs => &raw.sig_key,
            Parse::SpaceVersions => &raw.version,
        };
        let format = Self {
            parse,
            marker: marker.clone().unwrap_or_default(),
            encoding: raw.encoding.unwrap_or_default(),
        };

        let pairs = "parse = \"csv_pairs\" or \"semicolon_pairs\"";
        check_dependent(
            "sig_key",
            raw.sig_key.is_some(),
            pairs,
            format.has_pairs(),
            problems,
        );
        let words = "parse = \"space_versions\"";
        let has_words = parse == Parse::SpaceVersions;
        check_dependent("version", raw.version.is_some(), words, has_words, problems);
        format
    }

    pub(super) fn has_pairs(&self) -> bool {
        matches!(self.parse, Parse::CsvPairs | Parse::SemicolonPairs)
    }

    /// The decoded signatures in `header`. Entries in another format are skipped.
    pub(super) fn signatures(&self, header: &str) -> Vec<Vec<u8>> {
        match self.parse {
            Parse::Whole => self.decode(header.strip_prefix(&self.marker).into_iter()),
            Parse::CsvPairs | Parse::SemicolonPairs => {
                self.decode(self.values(header, &self.marker))
            }
            Parse::SpaceVersions => self.decode(header.split(' ').filter_map(|word| {
                let rest = word.strip_prefix(&self.marker)?;
                Some(rest.strip_prefix(',').unwrap_or(rest))
            })),
        }
    }

    /// The header from which [`Self::signatures`] reads `signature`.
    pub(super) fn render(&self, signature: &[u8], time_pair: Option<String>) -> String {
        let (marker, signature) = (&self.marker, self.encoding.encode(signature));
        let entry = match self.parse {
            Parse::Whole => format!("{marker}{signature}"),
            Parse::CsvPairs | Parse::SemicolonPairs => format!("{marker}={signature}"),
            Parse::SpaceVersions => format!("{},{signature}", marker.trim_end_matches(',')),
        };
        match time_pair {
            Some(pair) => format!("{pair}{}{entry}", self.separator()),
            None => entry,
        }
    }

    fn separator(&self) -> char {
        match self.parse {
            Parse::SemicolonPairs => ';',
            _ => ',',
        }
    }

    /// The values of the pairs with this key.
    pub(super) fn values<'a>(&self, header: &'a str, key: &str) -> impl Iterator<Item = &'a str> {
        header.split(self.separator()).filter_map(move |pair| {
            let (name, value) = pair.trim().split_once('=')?;
            (name == key).then_some(value)
        })
    }

    fn decode<'a>(&self, signatures: impl Iterator<Item = &'a str>) -> Vec<Vec<u8>> {
        let decode = |signature| match self.encoding {
            Encoding::Hex => hex::decode(signature).ok(),
            Encoding::Base64 => STANDARD.decode(signature).ok(),
        };
        signatures.filter_map(decode).take(MAX_SIGNATURES).collect()
    }
}

impl Encoding {
    pub(super) fn encode(self, bytes: &[u8]) -> String {
        match self {
            Self::Hex => hex::encode(bytes),
            Self::Base64 => STANDARD.encode(bytes),
        }
    }
}

impl TimeFormat {
    pub(super) fn unix_seconds(self, text: &str) -> Option<u64> {
        match self {
            Self::Seconds => text.parse().ok(),
            Self::Milliseconds => Some(text.parse::<u64>().ok()? / 1_000),
            Self::Rfc3339 => {
                let time = OffsetDateTime::parse(text, &Rfc3339).ok()?;
                time.unix_timestamp().try_into().ok()
            }
        }
    }
}
