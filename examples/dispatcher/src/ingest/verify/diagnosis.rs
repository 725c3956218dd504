//! Describes how a request differs from what its source expects.

use dispatch_api::Field;

use super::signature::Scheme;
use super::{RawVerify, Verifier};
use crate::ingest::request::{Request, Selector};
use crate::model::RejectionSample;

impl Verifier {
    /// The part of a sample that describes a failed verification.
    pub(in crate::ingest) fn diagnose(&self, request: &Request<'_>) -> RejectionSample {
        let is_present = |selector: &Selector| request.text(selector).is_some();
        let is_used = |scheme: &&Scheme| scheme.selectors().next().is_some_and(is_present);
        let schemes = self.schemes();
        let scheme = schemes.iter().find(is_used).or(schemes.first());
        // The signature or token comes first.
        let selectors: Vec<&Selector> = match scheme {
            Some(scheme) => scheme.selectors().collect(),
            None => self.selectors().collect(),
        };

        let missing_headers = selectors.iter().filter_map(|selector| match selector {
            Selector::Header(name) if !is_present(selector) => Some(name.to_string()),
            _ => None,
        });
        let signed_at = scheme.and_then(|scheme| scheme.signed_at(request));
        RejectionSample {
            verification: Some(self.provider.to_owned()),
            expected: selectors.first().and_then(|selector| location(selector)),
            missing_headers: missing_headers.collect(),
            clock_offset_ms: signed_at.map(|at| milliseconds(at) - request.received_at),
            tolerance_ms: signed_at
                .and(scheme)
                .map(|scheme| milliseconds(scheme.tolerance_seconds)),
            ..RejectionSample::default()
        }
    }
}

fn location(selector: &Selector) -> Option<String> {
    match selector {
        Selector::Header(name) => Some(format!("header:{name}")),
        Selector::Query(name) => Some(format!("query:{name}")),
        Selector::Body(Field::Json(path)) => Some(format!("json:{path}")),
        Selector::Body(_) => None,
    }
}

fn milliseconds(seconds: u64) -> i64 {
    i64::try_from(seconds.saturating_mul(1_000)).unwrap_or(i64::MAX)
}

impl RawVerify {
    /// The header of the signature or token, if that is specific to the sender.
    pub(in crate::ingest) fn distinctive_header(&self) -> Option<&str> {
        let header = self.signature_header.as_deref().or(self.header.as_deref());
        header.filter(|name| *name != "authorization")
    }
}
