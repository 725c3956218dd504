//! Authenticates a request by its signature or its token.

mod batch;
mod content;
mod diagnosis;
mod format;
mod key;
mod options;
mod signature;
#[cfg(test)]
mod tests;
mod token;

use std::time::Duration;

use dispatch_api::message::EnvelopeId;
use dispatch_api::plugin::Problems;
use hyper::header::HeaderName;

use self::options::Mechanism;
pub(super) use self::options::RawVerify;
use self::signature::Scheme;
pub(super) use self::signature::{Expiry, Signer};
pub(super) use self::token::{Token, TokenDigest};
use super::options::under;
use super::request::{Request, Selector};

/// Why a request failed verification, from the least to the most specific.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reason {
    Missing,
    Malformed,
    Stale,
    NoMatch,
}

impl Reason {
    pub(super) const ALL: [Self; 4] = [Self::Missing, Self::Malformed, Self::Stale, Self::NoMatch];

    pub(super) fn code(self) -> &'static str {
        match self {
            Self::Missing => "missing_signature",
            Self::Malformed => "malformed_signature",
            Self::Stale => "timestamp_out_of_tolerance",
            Self::NoMatch => "no_match",
        }
    }
}

/// The verification of one source.
pub(super) struct Verifier {
    /// The provider's name, or else the mechanism's.
    pub(super) provider: &'static str,
    pub(super) mechanism: &'static str,
    /// The sender tests that a wrong signature gets 401.
    pub(super) is_probed: bool,
    /// A hook's body holds a signature or token that passes again.
    pub(super) is_exposed_by_body: bool,
    check: Check,
}

enum Check {
    /// Any of these may match.
    Signature(Vec<Scheme>),
    Token(Token),
}

impl Verifier {
    pub(super) fn mechanisms() -> impl Iterator<Item = &'static str> {
        Mechanism::ALL.into_iter().map(Mechanism::name)
    }

    /// `None` if `raw` names no mechanism, or has problems.
    pub(super) fn read(
        raw: &RawVerify,
        provider: Option<&'static str>,
        problems: &mut Problems,
    ) -> Option<Self> {
        let kind = raw.kind.as_deref()?;
        let mechanism = Mechanism::ALL
            .into_iter()
            .find(|known| known.name() == kind)?;
        raw.check_applicable(mechanism, problems);
        let check = match mechanism {
            Mechanism::Token => Check::Token(Token::read(raw, problems)?),
            _ => Check::Signature(read_schemes(mechanism, raw, problems)?),
        };
        problems.is_empty().then(|| Self {
            provider: provider.unwrap_or(mechanism.name()),
            mechanism: mechanism.name(),
            is_probed: raw.probed.unwrap_or(false),
            is_exposed_by_body: raw.is_exposed_by_body(),
            check,
        })
    }

    pub(super) fn verify(&self, request: &Request<'_>) -> Result<(), Reason> {
        if let Some(token) = self.token() {
            return token.verify(request);
        }
        let mut reason = Reason::Missing;
        for scheme in self.schemes() {
            match scheme.verify(request) {
                Ok(()) => return Ok(()),
                Err(failure) => reason = reason.max(failure),
            }
        }
        Err(reason)
    }

    /// The id of a verified request's hook, if its signature has a nonce. It is the same for every
    /// tenant, because the signature does not cover the URL.
    pub(super) fn hook_id(&self, request: &Request<'_>, source: &str) -> Option<EnvelopeId> {
        let mut schemes = self.schemes().iter();
        schemes.find_map(|scheme| scheme.hook_id(request, source))
    }

    /// How long a nonce must be remembered.
    pub(super) fn nonce_lifetime(&self) -> Option<Duration> {
        let schemes = self
            .schemes()
            .iter()
            .filter(|scheme| scheme.nonce.is_some());
        schemes
            .map(|scheme| Duration::from_secs(scheme.tolerance_seconds))
            .max()
    }

    pub(super) fn expiring_headers(&self) -> impl Iterator<Item = &HeaderName> {
        self.schemes().iter().filter_map(Scheme::expiring_header)
    }

    pub(super) fn token(&self) -> Option<&Token> {
        match &self.check {
            Check::Token(token) => Some(token),
            Check::Signature(_) => None,
        }
    }

    /// The values that verification reads from a request.
    pub(super) fn selectors(&self) -> impl Iterator<Item = &Selector> {
        let token = self.token().map(|token| &token.selector);
        self.schemes()
            .iter()
            .flat_map(Scheme::selectors)
            .chain(token)
    }

    pub(super) fn signs_url(&self) -> bool {
        self.schemes().iter().any(|scheme| scheme.content.has_url())
    }

    pub(super) fn signs_whole_body(&self) -> bool {
        self.token().is_none() && self.schemes().iter().all(Scheme::signs_whole_body)
    }

    /// Signs with the newest secret, or a key derived from it. `None` unless this is an HMAC.
    pub(super) fn signer(&self, key_label: Option<&str>) -> Option<Signer> {
        self.schemes().first()?.signer(key_label)
    }

    fn schemes(&self) -> &[Scheme] {
        match &self.check {
            Check::Signature(schemes) => schemes,
            Check::Token(_) => &[],
        }
    }
}

fn read_schemes(
    mechanism: Mechanism,
    raw: &RawVerify,
    problems: &mut Problems,
) -> Option<Vec<Scheme>> {
    let mut schemes = vec![Scheme::read(mechanism, raw, problems)?];
    if !problems.is_empty() {
        // Each alternative would repeat them.
        return None;
    }
    for (index, alternative) in raw.alternatives.iter().flatten().enumerate() {
        under(&format!("alternatives[{index}]"), problems, |problems| {
            if alternative.kind.is_some() || alternative.alternatives.is_some() {
                problems.add("", "an alternative cannot set `type` or `alternatives`");
            }
            alternative.check_applicable(mechanism, problems);
            let merged = alternative.clone().over(raw);
            schemes.extend(Scheme::read(mechanism, &merged, problems));
        });
    }
    Some(schemes)
}
