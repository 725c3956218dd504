//! Signs a test hook with the scheme that verifies it.

use std::time::{Duration, UNIX_EPOCH};

use dispatch_api::field::inflate;
use serde_json::Value;

use super::{DEFAULT_TOLERANCE_SECONDS, Scheme, Timestamp};
use crate::ingest::draft::{ComposeError, Draft, text_of};
use crate::ingest::request::Selector;
use crate::ingest::verify::key::Keys;
use crate::ingest::verify::options::{RawVerify, TimeFormat};
use crate::ingest::verify::{Reason, Verifier};

impl Verifier {
    /// Makes the draft pass verification. A token is held only as a digest, so `secret` repeats it.
    pub(in crate::ingest) fn sign(
        &self,
        draft: &mut Draft<'_>,
        secret: &str,
        unique: &str,
    ) -> Result<(), ComposeError> {
        if let Some(token) = self.token() {
            token.present(draft, secret)?;
        }
        // A sender that can sign each item of a batch does so whenever the body is one.
        let fits_batch =
            |scheme: &&Scheme| scheme.each.as_ref().is_some_and(|it| draft.has_array(it));
        let schemes = self.schemes();
        if let Some(scheme) = schemes.iter().find(fits_batch).or(schemes.first()) {
            draft.each(scheme.each.as_deref(), |item| scheme.sign(item, unique))?;
        }
        self.verify(&draft.request()).map_err(unverifiable)
    }
}

impl Scheme {
    /// `unique` fills the nonce and the signed headers that the draft lacks.
    fn sign(&self, draft: &mut Draft<'_>, unique: &str) -> Result<(), ComposeError> {
        let Keys::Hmac(keys) = &self.keys else {
            return Err(ComposeError::PrivateKey);
        };
        let key = keys.first().ok_or(unverifiable(Reason::NoMatch))?;

        let time = self.timestamp_format.value(draft.now);
        if let Some(Timestamp::At(selector)) = &self.timestamp {
            draft.set(selector, time.clone())?;
        }

        let signed = self.content.template.selectors();
        let headers = signed.filter(|selector| matches!(selector, Selector::Header(_)));
        for selector in headers.chain(&self.nonce) {
            if !draft.has(selector) {
                draft.set(selector, unique)?;
            }
        }

        // The digest and the signature cover the same bytes.
        let body = match self.inflates {
            true => inflate(&draft.body, draft.settings.max_body_bytes)
                .map_err(|_| unverifiable(Reason::Malformed))?
                .into_owned(),
            false => draft.body.clone(),
        };
        self.content.add_digest(draft, &body)?;
        let (request, time) = (draft.request(), text_of(&time));
        let request = request.with_body(&body);
        let urls = self.content.urls(&request);
        let url = urls.first().map_or("", String::as_str);
        let content = self.content.build(&request, &time, url);
        let signature = key.sign(&content.map_err(unverifiable)?);

        let time_pair = match &self.timestamp {
            Some(Timestamp::Pair(key)) => Some(format!("{key}={time}")),
            _ => None,
        };
        draft.set(&self.signature, self.format.render(&signature, time_pair))
    }
}

fn unverifiable(reason: Reason) -> ComposeError {
    ComposeError::Unverifiable(reason.code())
}

impl TimeFormat {
    fn value(self, unix_ms: u64) -> Value {
        match self {
            Self::Seconds => (unix_ms / 1_000).into(),
            Self::Milliseconds => unix_ms.into(),
            Self::Rfc3339 => {
                let time = UNIX_EPOCH + Duration::from_millis(unix_ms);
                humantime::format_rfc3339_seconds(time).to_string().into()
            }
        }
    }
}

/// A signature that verifiers reject after some time.
#[derive(Clone, Copy)]
pub(crate) struct Expiry {
    pub(crate) header: &'static str,
    pub(crate) tolerance: Duration,
}

impl RawVerify {
    pub(in crate::ingest) fn expiry(&'static self) -> Option<Expiry> {
        let signs_time = self.signed.as_ref().is_some_and(|it| it.contains("{ts}"));
        let has_time = signs_time || self.timestamp_json.is_some();
        let seconds = self.tolerance_seconds.unwrap_or(DEFAULT_TOLERANCE_SECONDS);
        Some(Expiry {
            header: self.signature_header.as_deref().filter(|_| has_time)?,
            tolerance: Duration::from_secs(seconds),
        })
    }
}
