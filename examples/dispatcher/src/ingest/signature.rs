//! Verifies who sent a request: by an HMAC over what the sender signs, or by a token.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dispatch_api::message::is_header_name;
use dispatch_api::plugin::{Problems, read_options, unknown};
use hmac::digest::CtOutput;
use hmac::{Hmac, KeyInit as _, Mac};
use hyper::header::{AUTHORIZATION, HeaderMap};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::Value;
use sha1::Sha1;
use sha2::{Digest as _, Sha256, Sha512};

/// How a provider signs, as the options of `hmac` say it.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct Scheme {
    secret: Secrets,
    signature_header: String,
    parse: Parse,
    sig_prefix: Option<String>,
    sig_key: Option<String>,
    version: Option<String>,
    signed: Option<String>,
    hash: Hash,
    encoding: Encoding,
    secret_decode: SecretDecode,
    timestamp_header: Option<String>,
    tolerance_seconds: Option<u64>,
}

/// The schemes that are known by name.
const PRESETS: &str = r#"{
    "standard_webhooks": {
        "signature_header": "webhook-signature", "parse": "space_versions", "version": "v1,",
        "signed": "{header:webhook-id}.{header:webhook-timestamp}.{body}",
        "timestamp_header": "webhook-timestamp",
        "encoding": "base64", "secret_decode": "whsec_base64"},
    "stripe": {
        "signature_header": "stripe-signature", "parse": "csv_pairs", "sig_key": "v1",
        "signed": "{ts}.{body}"},
    "github": {"signature_header": "x-hub-signature-256", "sig_prefix": "sha256="},
    "shopify": {"signature_header": "x-shopify-hmac-sha256", "encoding": "base64"},
    "slack": {
        "signature_header": "x-slack-signature", "sig_prefix": "v0=",
        "signed": "v0:{ts}:{body}", "timestamp_header": "x-slack-request-timestamp"}
}"#;

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct PresetOptions {
    secret: Secrets,
    tolerance_seconds: Option<u64>,
}

/// How signatures stand in their header.
#[derive(Clone, Copy, Default, PartialEq, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
enum Parse {
    #[default]
    Whole,
    CsvPairs,
    SpaceVersions,
}

#[derive(Clone, Copy, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
enum Hash {
    #[default]
    Sha256,
    Sha512,
    Sha1,
}

#[derive(Clone, Copy, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
enum Encoding {
    #[default]
    Hex,
    Base64,
}

#[derive(Clone, Copy, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
enum SecretDecode {
    #[default]
    Raw,
    WhsecBase64,
}

/// A secret that the sender shows as it is. It proves nothing about the body.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct Token {
    secret: Secrets,
    location: Location,
    header: Option<String>,
    param: Option<String>,
}

#[derive(Clone, Copy, Default, PartialEq, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
enum Location {
    #[default]
    Bearer,
    Basic,
    Header,
    Query,
}

/// The secrets of a source, the newest first; any may match.
#[derive(Deserialize, JsonSchema)]
#[serde(untagged)]
enum Secrets {
    One(String),
    Many(Vec<String>),
}

impl Default for Secrets {
    fn default() -> Self {
        Self::Many(Vec::new())
    }
}

const MOST_SECRETS: usize = 8;
/// More signatures in one header are nobody's rotation, and cost time to compare.
const MOST_SIGNATURES: usize = 16;
const DEFAULT_TOLERANCE: u64 = 300;
const MOST_TOLERANCE: u64 = 3_600;

impl Secrets {
    /// Takes the secrets, decoded. An empty one would verify whatever anybody signs.
    fn take(
        &mut self,
        expected: &str,
        decode: fn(String) -> Option<Vec<u8>>,
        problems: &mut Problems,
    ) -> Vec<Vec<u8>> {
        let secrets = match std::mem::take(self) {
            Self::One(secret) => vec![secret],
            Self::Many(secrets) => secrets,
        };
        let text = "expected text, or a list of 1 to 8, the newest first";
        if !(1..=MOST_SECRETS).contains(&secrets.len()) {
            problems.add("secret", text);
        }
        // In the place of what serde says of a wrong type.
        problems.explain("secret", text);
        let keys = secrets
            .into_iter()
            .map(|secret| decode(secret).filter(|key| !key.is_empty()));
        let keys: Option<Vec<_>> = keys.collect();
        if keys.is_none() {
            problems.add("secret", format!("expected {expected}, and none empty"));
        }
        keys.unwrap_or_default()
    }
}

/// Why a request is not taken for its sender's.
pub(super) type Reason = &'static str;

const MISSING: Reason = "missing_signature";
const MALFORMED: Reason = "malformed_signature";

/// The check of one source. `Debug` shows its type alone.
pub(super) struct Verifier {
    /// The `type` of the configuration.
    pub(super) provider: String,
    check: Check,
}

enum Check {
    Hmac(Scheme, Vec<Key>),
    /// Digests are compared, so that neither the length nor the place of a difference shows.
    Token(Token, Vec<CtOutput<Sha256>>),
}

impl fmt::Debug for Verifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Verifier").field(&self.provider).finish()
    }
}

impl Verifier {
    /// Reads `verify`. `None` for `none`, and for a type that is unknown.
    pub(super) fn read(options: &Value, problems: &mut Problems) -> Option<Self> {
        let mut options = options.clone();
        let kind = options
            .as_object_mut()
            .and_then(|options| options.remove("type"));
        let kind = kind.as_ref().and_then(Value::as_str).unwrap_or_default();
        if kind.is_empty() {
            let text = "expected a table such as { type = \"github\", secret = \"…\" }";
            problems.add("", text);
            return None;
        }
        let mut presets: BTreeMap<&str, Scheme> =
            serde_json::from_str(PRESETS).expect("presets are options of `hmac`");
        let check = match (kind, presets.remove(kind)) {
            (_, Some(preset)) => {
                let given: PresetOptions = read_options(&options, problems);
                let scheme = Scheme {
                    secret: given.secret,
                    tolerance_seconds: given.tolerance_seconds,
                    ..preset
                };
                scheme.check(problems)
            }
            ("none", _) => return None,
            ("hmac", _) => read_options::<Scheme>(&options, problems).check(problems),
            ("token", _) => read_options::<Token>(&options, problems).check(problems),
            (other, _) => {
                let known = presets.keys().copied().chain(["none", "hmac", "token"]);
                problems.add("type", unknown("type", other, known));
                return None;
            }
        };
        let provider = kind.to_owned();
        Some(Self { provider, check })
    }

    /// Whether the request comes from somebody who knows a secret. `now` is in unix seconds.
    pub(super) fn verify(
        &self,
        headers: &HeaderMap,
        query: Option<&str>,
        body: &[u8],
        now: u64,
    ) -> Result<(), Reason> {
        let is_verified = match &self.check {
            Check::Hmac(scheme, keys) => {
                let value = header(headers, &scheme.signature_header)?;
                let signed = scheme.signed(headers, value, body, now)?;
                let signatures = scheme.signatures(value)?;
                keys.iter().any(|key| key.signs(&signed, &signatures))
            }
            Check::Token(token, secrets) => {
                let shown = digest(&token.shown(headers, query.unwrap_or_default())?);
                // All are compared, so that the place of the right one does not show.
                secrets.iter().filter(|secret| **secret == shown).count() > 0
            }
        };
        is_verified.then_some(()).ok_or("no_match")
    }

    /// `hmac` or `token`.
    pub(super) fn scheme(&self) -> &'static str {
        match self.check {
            Check::Hmac(..) => "hmac",
            Check::Token(..) => "token",
        }
    }

    /// The header and the parameter of the URL that hold the secret itself.
    pub(super) fn secret_places(&self) -> (Option<&str>, Option<&str>) {
        match &self.check {
            Check::Token(token, _) => (token.header.as_deref(), token.param.as_deref()),
            Check::Hmac(..) => (None, None),
        }
    }
}

fn header<'a>(headers: &'a HeaderMap, name: &str) -> Result<&'a str, Reason> {
    let value = headers.get(name).ok_or(MISSING)?;
    value.to_str().map_err(|_| MALFORMED)
}

pub(super) fn check_name(key: &str, name: &str, problems: &mut Problems) {
    if !is_header_name(name) {
        problems.add(key, "expected the name of a header");
    }
}

/// An option that goes with a value of another is given with it, and with no other.
fn check_pair<T>(problems: &mut Problems, key: &str, given: &Option<T>, needed: bool, value: &str) {
    if given.is_some() != needed {
        problems.add(key, format!("goes with `{value}`: give both or none"));
    }
}

/// An HMAC that has read its key.
enum Key {
    Sha1(Hmac<Sha1>),
    Sha256(Hmac<Sha256>),
    Sha512(Box<Hmac<Sha512>>),
}

impl Key {
    fn new(hash: Hash, secret: &[u8]) -> Self {
        const ANY: &str = "HMAC takes a key of any length";
        match hash {
            Hash::Sha1 => Self::Sha1(Hmac::new_from_slice(secret).expect(ANY)),
            Hash::Sha256 => Self::Sha256(Hmac::new_from_slice(secret).expect(ANY)),
            Hash::Sha512 => Self::Sha512(Box::new(Hmac::new_from_slice(secret).expect(ANY))),
        }
    }

    fn signs(&self, signed: &[&[u8]], signatures: &[Vec<u8>]) -> bool {
        fn signs<M: Mac + Clone>(mac: &M, signed: &[&[u8]], signatures: &[Vec<u8>]) -> bool {
            let mut mac = mac.clone();
            signed.iter().for_each(|part| mac.update(part));
            let mut signatures = signatures.iter();
            signatures.any(|signature| mac.clone().verify_slice(signature).is_ok())
        }
        match self {
            Self::Sha1(mac) => signs(mac, signed, signatures),
            Self::Sha256(mac) => signs(mac, signed, signatures),
            Self::Sha512(mac) => signs(&**mac, signed, signatures),
        }
    }
}

/// A part of what is signed.
enum Part<'a> {
    Text(&'a str),
    Time,
    Header(&'a str),
    Body,
}

/// Reads `v0:{ts}:{header:x-id}:{body}`. Other words in braces are a header without a name.
fn parts(template: &str) -> impl Iterator<Item = Part<'_>> {
    template.split_inclusive('}').flat_map(|piece| {
        let inner = piece
            .strip_suffix('}')
            .and_then(|piece| piece.split_once('{'));
        let Some((text, word)) = inner else {
            return [Part::Text(piece), Part::Text("")];
        };
        let part = match word {
            "ts" => Part::Time,
            "body" => Part::Body,
            _ => Part::Header(word.strip_prefix("header:").unwrap_or_default()),
        };
        [Part::Text(text), part]
    })
}

/// The values of this key in `k=v,k=v`.
fn pairs<'a>(text: &'a str, wanted: &str) -> impl Iterator<Item = &'a str> {
    text.split(',').filter_map(move |pair| {
        let (key, value) = pair.trim().split_once('=')?;
        (key == wanted).then_some(value)
    })
}

impl Scheme {
    fn check(mut self, problems: &mut Problems) -> Check {
        let (expected, decode): (_, fn(String) -> _) = match self.secret_decode {
            SecretDecode::Raw => ("text", |secret| Some(secret.into())),
            SecretDecode::WhsecBase64 => ("base64 after whsec_", |secret| {
                let secret = secret.strip_prefix("whsec_").unwrap_or(&secret);
                STANDARD.decode(secret).ok()
            }),
        };
        let secrets = self.secret.take(expected, decode, problems);
        let keys = secrets
            .iter()
            .map(|secret| Key::new(self.hash, secret))
            .collect();
        let has_pairs = self.parse == Parse::CsvPairs;
        let has_words = self.parse == Parse::SpaceVersions;
        check_pair(problems, "sig_key", &self.sig_key, has_pairs, "csv_pairs");
        check_pair(
            problems,
            "version",
            &self.version,
            has_words,
            "space_versions",
        );
        check_name("signature_header", &self.signature_header, problems);
        if let Some(name) = &self.timestamp_header {
            check_name("timestamp_header", name, problems);
        }
        let signs = |part: fn(&Part<'_>) -> bool| parts(self.template()).any(|found| part(&found));
        if signs(|part| matches!(part, Part::Header(name) if !is_header_name(name))) {
            problems.add("signed", "expected {body}, {ts} or {header:NAME} in braces");
        }
        if !signs(|part| matches!(part, Part::Body)) {
            problems.add(
                "signed",
                "expected {body}, or anybody could change the body",
            );
        }
        let signs_time = signs(|part| matches!(part, Part::Time));
        let has_time = self.timestamp_header.is_some() || has_pairs && signs_time;
        if signs_time && !has_time {
            problems.add("signed", "holds {ts}: name the timestamp_header");
        }
        if self.tolerance_seconds.is_some() && !has_time {
            problems.add("tolerance_seconds", "no time is signed: remove it");
        }
        if self
            .tolerance_seconds
            .is_some_and(|seconds| seconds > MOST_TOLERANCE)
        {
            problems.add("tolerance_seconds", "expected 0 to 3600");
        }
        Check::Hmac(self, keys)
    }

    fn template(&self) -> &str {
        self.signed.as_deref().unwrap_or("{body}")
    }

    /// What is signed, if the time is near `now`.
    fn signed<'a>(
        &'a self,
        headers: &'a HeaderMap,
        value: &'a str,
        body: &'a [u8],
        now: u64,
    ) -> Result<Vec<&'a [u8]>, Reason> {
        let time = match &self.timestamp_header {
            Some(name) => Some(header(headers, name)?),
            None if self.template().contains("{ts}") => pairs(value, "t").next(),
            None => None,
        };
        if let Some(time) = time {
            let time: u64 = time.parse().map_err(|_| MALFORMED)?;
            if time.abs_diff(now) > self.tolerance_seconds.unwrap_or(DEFAULT_TOLERANCE) {
                return Err("timestamp_out_of_tolerance");
            }
        }
        let signed = parts(self.template()).map(|part| match part {
            Part::Text(text) => Ok(text.as_bytes()),
            Part::Time => time.map(str::as_bytes).ok_or(MALFORMED),
            Part::Header(name) => header(headers, name).map(str::as_bytes),
            Part::Body => Ok(body),
        });
        signed.collect()
    }

    fn signatures(&self, value: &str) -> Result<Vec<Vec<u8>>, Reason> {
        let decode = |signature: &str| match self.encoding {
            Encoding::Hex => hex::decode(signature).ok(),
            Encoding::Base64 => STANDARD.decode(signature).ok(),
        };
        let after = |text: &str, mark: &Option<String>| {
            decode(text.strip_prefix(mark.as_deref().unwrap_or_default())?)
        };
        let key = self.sig_key.as_deref().unwrap_or_default();
        let signatures: Vec<_> = match self.parse {
            Parse::Whole => after(value, &self.sig_prefix).into_iter().collect(),
            Parse::CsvPairs => pairs(value, key)
                .filter_map(decode)
                .take(MOST_SIGNATURES)
                .collect(),
            Parse::SpaceVersions => {
                let words = value
                    .split(' ')
                    .filter_map(|word| after(word, &self.version));
                words.take(MOST_SIGNATURES).collect()
            }
        };
        match signatures.is_empty() {
            true => Err(MALFORMED),
            false => Ok(signatures),
        }
    }
}

fn digest(secret: &[u8]) -> CtOutput<Sha256> {
    CtOutput::new(Sha256::digest(secret))
}

impl Token {
    fn check(mut self, problems: &mut Problems) -> Check {
        let (expected, decode): (_, fn(String) -> _) = match self.location {
            Location::Basic => ("user:password", |secret| {
                secret.contains(':').then(|| secret.into())
            }),
            _ => ("text", |secret| Some(secret.into())),
        };
        let secrets = self.secret.take(expected, decode, problems);
        let (in_header, in_query) = (
            self.location == Location::Header,
            self.location == Location::Query,
        );
        check_pair(problems, "header", &self.header, in_header, "header");
        check_pair(problems, "param", &self.param, in_query, "query");
        if let Some(name) = &self.header {
            check_name("header", name, problems);
        }
        Check::Token(self, secrets.iter().map(|secret| digest(secret)).collect())
    }

    /// The secret that a request shows.
    fn shown<'a>(&self, headers: &'a HeaderMap, query: &'a str) -> Result<Cow<'a, [u8]>, Reason> {
        let credentials = |wanted: &str| {
            let value = header(headers, AUTHORIZATION.as_str())?;
            let (scheme, credentials) = value.split_once(' ').ok_or(MALFORMED)?;
            let is_wanted = scheme.eq_ignore_ascii_case(wanted);
            is_wanted.then_some(credentials.trim()).ok_or(MALFORMED)
        };
        match self.location {
            Location::Bearer => Ok(credentials("bearer")?.as_bytes().into()),
            Location::Basic => match STANDARD.decode(credentials("basic")?) {
                Ok(credentials) => Ok(credentials.into()),
                Err(_) => Err(MALFORMED),
            },
            Location::Header => {
                let name = self.header.as_deref().unwrap_or_default();
                Ok(header(headers, name)?.as_bytes().into())
            }
            Location::Query => form_urlencoded::parse(query.as_bytes())
                .find(|(name, _)| Some(&**name) == self.param.as_deref())
                .map(|(_, value)| value.into_owned().into_bytes().into())
                .ok_or(MISSING),
        }
    }
}

#[cfg(test)]
mod tests;
