//! The keys of `verify`.

use dispatch_api::plugin::Problems;
use schemars::JsonSchema;
use secrecy::SecretString;
use serde::Deserialize;

use crate::ingest::options::OneOrMany;

/// How a source authenticates requests. A provider replaces the defaults given here.
#[derive(Clone, Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub(in crate::ingest) struct RawVerify {
    /// `hmac`, `token`, `ed25519`, `ecdsa` (P-256 with SHA-256), or a provider's name for its
    /// verification and handshakes. `none` accepts every request. `internal` gives the source no
    /// URL, so that only `send` and `dispatch.enqueue` reach it. Default: the source's `provider`.
    #[serde(rename = "type")]
    pub(in crate::ingest) kind: Option<String>,
    /// The shared secret, or a list of up to 8 during a rotation, newest first. Default: the source's
    /// `secret`.
    #[schemars(with = "Option<OneOrMany<String>>", extend("writeOnly" = true, "x-verbatim" = true))]
    pub(in crate::ingest) secret: Option<OneOrMany<SecretString>>,
    /// For `ed25519` and `ecdsa`: the key, raw or as SubjectPublicKeyInfo, in hex, base64 or PEM; or
    /// a list of up to 8. Default: the source's `public_key`.
    pub(in crate::ingest) public_key: Option<OneOrMany<String>>,
    /// For `hmac`: how the secret becomes the key. Default: `raw`.
    pub(super) secret_decode: Option<SecretDecode>,
    /// For `hmac`: the hash function. Default: `sha256`.
    pub(super) hash: Option<Hash>,
    /// The header that holds the signature. This or `signature_json` is required.
    pub(super) signature_header: Option<String>,
    /// The body field that holds the signature. It takes precedence over `signature_header`.
    pub(super) signature_json: Option<String>,
    /// The format of the signature header. Default: `whole`.
    pub(super) parse: Option<Parse>,
    /// For `whole`: the text before the signature, such as `sha256=`. Default: none.
    pub(super) sig_prefix: Option<String>,
    /// Required for `csv_pairs` and `semicolon_pairs`: the key of the signatures, such as `v1`.
    pub(super) sig_key: Option<String>,
    /// Required for `space_versions`: the prefix of the signatures, such as `v1`.
    pub(super) version: Option<String>,
    /// The encoding of a signature. Default: `hex`.
    pub(super) encoding: Option<Encoding>,
    /// The signed content: text with `{body}`, `{ts}`, `{url}`, `{method}`, `{form}`,
    /// `{header:NAME}`, `{query:NAME}` and `{json:PATH}`. `{form}` stands for the decoded form fields
    /// in sorted order, with each name followed directly by its value. Default: `{body}`.
    pub(super) signed: Option<String>,
    /// Whether a gzip body was signed before it was compressed. Default: false.
    pub(super) inflate: Option<bool>,
    /// A query parameter that, when present, must be the hex SHA-256 of the body; `{form}` is then
    /// empty. Default: none.
    pub(super) body_digest_param: Option<String>,
    /// Whether `{url}` may be signed with or without its port. Default: false.
    pub(super) url_any_port: Option<bool>,
    /// Characters whose percent-escapes the sender decodes in `{url}`. Default: none.
    pub(super) url_unescape: Option<String>,
    /// The header that holds the time of signing. Default: none.
    pub(super) timestamp_header: Option<String>,
    /// The body field that holds the time of signing. It takes precedence over `timestamp_header`.
    pub(super) timestamp_json: Option<String>,
    /// The key of `{ts}` among the pairs of the signature header. Default: `t`.
    pub(super) timestamp_key: Option<String>,
    /// The format of the timestamp. Default: `seconds`.
    pub(super) timestamp_format: Option<TimeFormat>,
    /// The largest difference between the timestamp and the time of arrival, in seconds,
    /// 0 to 604800 (7 days). A captured request can be replayed for this long. Default: 300.
    #[schemars(range(max = 604_800))]
    pub(super) tolerance_seconds: Option<u64>,
    /// A signed body field that the sender uses for one event only, if the signature does not cover
    /// the event. A request that repeats it and the timestamp is a duplicate for as long as the first
    /// hook is stored. Default: none.
    pub(super) nonce_json: Option<String>,
    /// Up to 4 other forms of the signature. Each is a table that overrides keys of this one, and a
    /// request passes if any form matches. Default: none.
    #[schemars(with = "Option<Vec<RawVerify>>", length(max = 4))]
    pub(super) alternatives: Option<Vec<Self>>,
    /// A top-level array of the body, every item of which must pass. Body fields are then relative
    /// to the item. Default: none.
    pub(super) each: Option<String>,
    /// For `token`: where the request carries it. Default: `bearer`.
    pub(super) location: Option<Location>,
    /// Required for `location = "header"`: the header's name.
    pub(super) header: Option<String>,
    /// Required for `location = "query"`: the parameter's name.
    pub(super) param: Option<String>,
    /// Required for `location = "json"`: the path of the body field.
    pub(super) json: Option<String>,
    /// Whether the sender tests the endpoint with wrong signatures. A failed request then gets an
    /// empty 401, even if it is quarantined. Default: false.
    pub(super) probed: Option<bool>,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Mechanism {
    Hmac,
    Token,
    Ed25519,
    Ecdsa,
}

impl Mechanism {
    pub(super) const ALL: [Self; 4] = [Self::Hmac, Self::Token, Self::Ed25519, Self::Ecdsa];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Hmac => "hmac",
            Self::Token => "token",
            Self::Ed25519 => "ed25519",
            Self::Ecdsa => "ecdsa",
        }
    }
}

#[derive(Clone, Copy, Default, PartialEq, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(super) enum Parse {
    #[default]
    Whole,
    CsvPairs,
    SemicolonPairs,
    SpaceVersions,
}

#[derive(Clone, Copy, Default, PartialEq, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(super) enum Hash {
    #[default]
    Sha256,
    Sha512,
    Sha1,
}

#[derive(Clone, Copy, Default, PartialEq, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(super) enum Encoding {
    #[default]
    Hex,
    Base64,
}

#[derive(Clone, Copy, Default, PartialEq, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(super) enum SecretDecode {
    #[default]
    Raw,
    Hex,
    Base64,
    WhsecBase64,
}

#[derive(Clone, Copy, Default, PartialEq, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(super) enum TimeFormat {
    #[default]
    Seconds,
    Milliseconds,
    Rfc3339,
}

#[derive(Clone, Copy, Default, PartialEq, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(super) enum Location {
    #[default]
    Bearer,
    Basic,
    Header,
    Query,
    Json,
}

impl RawVerify {
    /// Takes the keys that are set here, and the others from `base`. The mechanism is `base`'s.
    pub(in crate::ingest) fn over(self, base: &Self) -> Self {
        let mut base = base.clone();
        let signature = Self {
            signed: self.signed.clone().or_else(|| base.signed.clone()),
            each: self.each.clone().or_else(|| base.each.clone()),
            ..Self::default()
        };
        // Only its nonce makes the long tolerance of such a preset safe.
        if base
            .nonce_json
            .take_if(|path| !signature.signs_nonce(path))
            .is_some()
        {
            base.tolerance_seconds = None;
        }

        Self {
            kind: base.kind,
            secret: self.secret.or(base.secret),
            public_key: self.public_key.or(base.public_key),
            secret_decode: self.secret_decode.or(base.secret_decode),
            hash: self.hash.or(base.hash),
            signature_header: self.signature_header.or(base.signature_header),
            signature_json: self.signature_json.or(base.signature_json),
            parse: self.parse.or(base.parse),
            sig_prefix: self.sig_prefix.or(base.sig_prefix),
            sig_key: self.sig_key.or(base.sig_key),
            version: self.version.or(base.version),
            encoding: self.encoding.or(base.encoding),
            signed: self.signed.or(base.signed),
            inflate: self.inflate.or(base.inflate),
            body_digest_param: self.body_digest_param.or(base.body_digest_param),
            url_any_port: self.url_any_port.or(base.url_any_port),
            url_unescape: self.url_unescape.or(base.url_unescape),
            timestamp_header: self.timestamp_header.or(base.timestamp_header),
            timestamp_json: self.timestamp_json.or(base.timestamp_json),
            timestamp_key: self.timestamp_key.or(base.timestamp_key),
            timestamp_format: self.timestamp_format.or(base.timestamp_format),
            tolerance_seconds: self.tolerance_seconds.or(base.tolerance_seconds),
            nonce_json: self.nonce_json.or(base.nonce_json),
            alternatives: self.alternatives.or(base.alternatives),
            each: self.each.or(base.each),
            location: self.location.or(base.location),
            header: self.header.or(base.header),
            param: self.param.or(base.param),
            json: self.json.or(base.json),
            probed: self.probed.or(base.probed),
        }
    }

    /// The headers that hold a signature, in any of its forms.
    pub(in crate::ingest) fn signature_headers(&self) -> impl Iterator<Item = &str> {
        let forms = self.alternatives.iter().flatten().chain([self]);
        forms.filter_map(|form| form.signature_header.as_deref())
    }

    /// Whether whoever receives a hook's body can pass verification with its signature or token.
    /// A nonce does not prevent that, because the store forgets it when the hook is deleted.
    pub(in crate::ingest) fn is_exposed_by_body(&self) -> bool {
        let alternatives = self.alternatives.iter().flatten();
        let mut forms = alternatives
            .map(|form| form.clone().over(self))
            .chain([self.clone()]);
        self.location == Some(Location::Json) || forms.any(|form| form.signature_json.is_some())
    }

    /// Whether the signature covers this field of the whole body, and the timestamp.
    pub(super) fn signs_nonce(&self, path: &str) -> bool {
        let signed = self.signed.as_deref().unwrap_or_default();
        self.each.is_none()
            && signed.contains(&format!("{{json:{path}}}"))
            && signed.contains("{ts}")
    }

    /// Reports the keys that `mechanism` would ignore.
    pub(super) fn check_applicable(&self, mechanism: Mechanism, problems: &mut Problems) {
        let hmac = mechanism == Mechanism::Hmac;
        let token = mechanism == Mechanism::Token;
        let signature = !token;
        let keys = [
            ("secret_decode", self.secret_decode.is_some(), hmac),
            ("hash", self.hash.is_some(), hmac),
            (
                "signature_header",
                self.signature_header.is_some(),
                signature,
            ),
            ("signature_json", self.signature_json.is_some(), signature),
            ("parse", self.parse.is_some(), signature),
            ("sig_prefix", self.sig_prefix.is_some(), signature),
            ("sig_key", self.sig_key.is_some(), signature),
            ("version", self.version.is_some(), signature),
            ("encoding", self.encoding.is_some(), signature),
            ("signed", self.signed.is_some(), signature),
            ("inflate", self.inflate.is_some(), signature),
            (
                "body_digest_param",
                self.body_digest_param.is_some(),
                signature,
            ),
            ("url_any_port", self.url_any_port.is_some(), signature),
            ("url_unescape", self.url_unescape.is_some(), signature),
            (
                "timestamp_header",
                self.timestamp_header.is_some(),
                signature,
            ),
            ("timestamp_json", self.timestamp_json.is_some(), signature),
            ("timestamp_key", self.timestamp_key.is_some(), signature),
            (
                "timestamp_format",
                self.timestamp_format.is_some(),
                signature,
            ),
            (
                "tolerance_seconds",
                self.tolerance_seconds.is_some(),
                signature,
            ),
            ("nonce_json", self.nonce_json.is_some(), signature),
            ("alternatives", self.alternatives.is_some(), signature),
            ("location", self.location.is_some(), token),
            ("header", self.header.is_some(), token),
            ("param", self.param.is_some(), token),
            ("json", self.json.is_some(), token),
        ];

        for (key, is_set, applies) in keys {
            if is_set && !applies {
                problems.add(
                    key,
                    format!("does not apply to type `{}`", mechanism.name()),
                );
            }
        }
    }
}
