//! Verification by a secret that the request carries. It proves nothing about the body.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dispatch_api::Field;
use dispatch_api::plugin::Problems;
use hyper::header::AUTHORIZATION;
use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use subtle::ConstantTimeEq as _;

use super::options::{Location, RawVerify};
use super::{Reason, batch, key};
use crate::ingest::draft::{ComposeError, Draft};
use crate::ingest::options::{check_dependent, header_name};
use crate::ingest::request::{Request, Selector};

/// Tokens are compared by digest, so that timing reveals neither their length nor their content.
#[derive(Serialize, Deserialize)]
pub(in crate::ingest) struct TokenDigest([u8; 32]);

impl TokenDigest {
    pub(in crate::ingest) fn of(token: impl AsRef<[u8]>) -> Self {
        Self(Sha256::digest(token).into())
    }

    /// The digests that a secret can have where `selector` reads it. In a URL, it may have been
    /// pasted without percent-encoding, so that a `+` is read as a space.
    pub(in crate::ingest) fn all_of(secret: &[u8], selector: &Selector) -> Vec<Self> {
        let mut digests = vec![Self::of(secret)];
        if matches!(selector, Selector::Query(_)) {
            let spaced = String::from_utf8_lossy(secret).replace('+', " ");
            digests.push(Self::of(&*percent_decode_str(&spaced).decode_utf8_lossy()));
        }
        digests
    }

    pub(in crate::ingest) fn matches(&self, other: &Self) -> bool {
        self.0.ct_eq(&other.0).into()
    }
}

pub(in crate::ingest) struct Token {
    pub(in crate::ingest) selector: Selector,
    location: Location,
    each: Option<String>,
    secrets: Vec<TokenDigest>,
}

impl Token {
    pub(super) fn read(raw: &RawVerify, problems: &mut Problems) -> Option<Self> {
        let location = raw.location.unwrap_or_default();
        let secrets = key::secrets(raw, problems);
        if location == Location::Basic && !secrets.iter().all(|secret| secret.contains(&b':')) {
            problems.add("secret", "expected user:password");
        }

        for (key, value, needed_by, name) in [
            ("header", &raw.header, Location::Header, "header"),
            ("param", &raw.param, Location::Query, "query"),
            ("json", &raw.json, Location::Json, "json"),
        ] {
            let condition = format!("location = \"{name}\"");
            check_dependent(
                key,
                value.is_some(),
                &condition,
                location == needed_by,
                problems,
            );
        }

        let selector = match location {
            Location::Bearer | Location::Basic => Selector::Header(AUTHORIZATION),
            Location::Header => {
                Selector::Header(header_name("header", raw.header.as_ref()?, problems)?)
            }
            Location::Query => Selector::Query(raw.param.clone()?),
            Location::Json => {
                Selector::Body(problems.ok_at("json", Field::json(raw.json.as_ref()?))?)
            }
        };
        let digests = secrets
            .iter()
            .flat_map(|secret| TokenDigest::all_of(secret, &selector));
        Some(Self {
            secrets: digests.collect(),
            selector,
            location,
            each: raw.each.clone(),
        })
    }

    pub(in crate::ingest) fn is_basic(&self) -> bool {
        self.location == Location::Basic
    }

    pub(super) fn verify(&self, request: &Request<'_>) -> Result<(), Reason> {
        batch::each(request, self.each.as_deref(), |item| {
            self.check(&self.presented(item)?)
        })
    }

    pub(in crate::ingest) fn check(&self, presented: &TokenDigest) -> Result<(), Reason> {
        // All are compared, so that timing does not reveal which one matched.
        let matches = self
            .secrets
            .iter()
            .filter(|secret| secret.matches(presented));
        (matches.count() > 0).then_some(()).ok_or(Reason::NoMatch)
    }

    /// Puts `secret` where [`Self::presented`] reads it.
    pub(super) fn present(&self, draft: &mut Draft<'_>, secret: &str) -> Result<(), ComposeError> {
        let value = match self.location {
            Location::Bearer => format!("Bearer {secret}"),
            Location::Basic => format!("Basic {}", STANDARD.encode(secret)),
            Location::Header | Location::Query | Location::Json => secret.to_owned(),
        };
        draft.each(self.each.as_deref(), |item| {
            item.set(&self.selector, value.as_str())
        })
    }

    pub(in crate::ingest) fn presented(
        &self,
        request: &Request<'_>,
    ) -> Result<TokenDigest, Reason> {
        let value = request.text(&self.selector).ok_or(Reason::Missing)?;
        let credentials = |expected: &str| match value.split_once(' ') {
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case(expected) => Ok(rest.trim()),
            _ => Err(Reason::Malformed),
        };
        match self.location {
            Location::Bearer => credentials("bearer").map(TokenDigest::of),
            Location::Basic => STANDARD
                .decode(credentials("basic")?)
                .map(TokenDigest::of)
                .map_err(|_| Reason::Malformed),
            Location::Header | Location::Query | Location::Json => Ok(TokenDigest::of(&*value)),
        }
    }
}
