//! `[admin]` and `[claim_check]`: their addresses and tokens.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::plugin::{HostServices, Problems, read_options};
use host_common::claim_check::ObjectClaimCheck;
use host_common::document::{Document, environment, file};
use schemars::JsonSchema;
use secrecy::{ExposeSecret as _, SecretString};
use serde::Deserialize;
use serde_json::json;
use sha2::{Digest as _, Sha256};
use url::Url;

use super::under;
use crate::claim_check::ClaimSettings;
use crate::http::auth::{Access, Mode};
use crate::http::grant::Grant;

pub(crate) const DEFAULT_ADMIN_PORT: u16 = 4002;
const MIN_TOKEN_LENGTH: usize = 16;
/// With the default `store.keep`, 14 days in a FIFO queue and 14 in its dead-letter queue.
const REDEEM_GRACE_MS: u64 = 25 * 24 * 60 * 60 * 1_000;

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct RawAdmin {
    /// The address to listen on. A non-loopback address requires `auth.tokens`,
    /// `auth.mode = "token"` or `allow_insecure`. Default `127.0.0.1`.
    ip: Option<String>,
    /// The port to listen on; 0 selects a free one. Default 4002.
    port: Option<u16>,
    /// Implies `auth.mode = "none"` while there are no tokens, and allows it on a non-loopback
    /// address. Use it only behind an authenticating proxy. Default false.
    allow_insecure: bool,
    /// Authentication of operators. By default, `serve` stores a token in a file that only its user
    /// can read, and that user's commands find it. The metrics then need no token.
    auth: RawAuth,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct RawClaimCheck {
    /// Where bodies are stored: `file:///folder`, `s3://bucket/prefix`, `gs://bucket/prefix` or
    /// `az://container/prefix`. Required.
    url: Option<String>,
    /// The address of the gateway from which consumers fetch bodies. A non-loopback address
    /// requires a token, `auth.mode = "token"` or `allow_insecure`. Default `127.0.0.1`.
    ip: Option<String>,
    /// The port of the gateway; 0 selects a free one. Default 4001.
    port: Option<u16>,
    /// Implies `auth.mode = "none"` while there are no tokens, and allows it on a non-loopback
    /// address. Use it only behind an authenticating proxy. Default false.
    allow_insecure: bool,
    /// How long a body is retained beyond `store.keep`, in milliseconds. Default 2160000000
    /// (25 days), which outlasts an SQS queue and its dead-letter queue together.
    redeem_grace_ms: Option<u64>,
    /// Authentication of consumers. The tokens of `admin.auth` are also accepted, unless their
    /// `scopes` lack `claims:read`. The gateway requires a token in either table, `auth.mode` or
    /// `allow_insecure`.
    auth: RawAuth,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct RawAuth {
    /// `token` requires a token, also for the metrics. If `tokens` is empty, the admin listener
    /// accepts only the token in its user's file, and the gateway only those of `admin.auth`.
    /// `none` admits every caller, and takes effect after a restart.
    mode: Option<String>,
    /// The accepted bearer tokens. SIGHUP reloads them. Default: none.
    tokens: Vec<RawToken>,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct RawToken {
    /// A label for the token, shown in configuration errors. Default: none.
    id: Option<String>,
    /// The token, at least 16 characters long. Set either this or `sha256`.
    #[schemars(with = "Option<String>", extend("writeOnly" = true))]
    token: Option<SecretString>,
    /// The SHA-256 digest of the token, in hex.
    #[schemars(extend("writeOnly" = true))]
    sha256: Option<String>,
    /// The token's rights: `metrics:read`, `config:read`, `hooks:read`, `claims:read`, and `dlq`,
    /// `quarantine`, `replays`, `routes` and `sources` with `:read` or `:write`. `tenant:NAME`
    /// limits a read-only token to that tenant. Default: all rights.
    scopes: Option<Vec<String>>,
}

impl RawToken {
    fn digest(&self) -> Option<[u8; 32]> {
        match (&self.token, &self.sha256) {
            (Some(token), None) => {
                let token = token.expose_secret();
                (token.len() >= MIN_TOKEN_LENGTH).then(|| Sha256::digest(token).into())
            }
            (None, Some(digest)) => hex::decode(digest).ok()?.try_into().ok(),
            _ => None,
        }
    }
}

impl RawAuth {
    fn validate(&self, section: &str, allow_insecure: bool, problems: &mut Problems) -> Access {
        let mut access = Access {
            is_behind_proxy: allow_insecure,
            mode: self.mode(section, problems),
            ..Access::default()
        };
        for (index, token) in self.tokens.iter().enumerate() {
            let path = format!("{section}.auth.tokens[{index}]");
            let grant = match token.scopes.as_deref().map(Grant::parse) {
                None => Grant::full(),
                Some(Ok(grant)) => grant,
                Some(Err(error)) => {
                    problems.add(format!("{path}.scopes"), error.to_string());
                    continue;
                }
            };

            match token.digest() {
                Some(digest) => {
                    if !access.add(digest, Arc::new(grant)) {
                        problems.add(path, "repeats an earlier token with different scopes");
                    }
                }
                None => problems.add(
                    path,
                    format!(
                        "{}: expected `token` with {MIN_TOKEN_LENGTH} characters or more, or its \
                         `sha256` in hex",
                        token.id.as_deref().unwrap_or("unnamed token")
                    ),
                ),
            }
        }

        access
    }

    fn mode(&self, section: &str, problems: &mut Problems) -> Mode {
        let problem = match self.mode.as_deref() {
            None => return Mode::Unset,
            Some("token") => return Mode::Token,
            Some("none") if self.tokens.is_empty() => return Mode::None,
            Some("none") => "`none` conflicts with `tokens`; remove one of them",
            Some(_) => "expected `none` or `token`",
        };
        problems.add(format!("{section}.auth.mode"), problem);
        Mode::Token
    }
}

/// Warns of a setting that tokens override, and that would open the listener without them.
fn warn_of_overridden(section: &str, access: &Access, problems: &mut Problems) {
    let key = match access.mode {
        _ if access.tokens.is_empty() => return,
        Mode::None => "auth.mode",
        Mode::Unset if access.is_behind_proxy => "allow_insecure",
        Mode::Unset | Mode::Token => return,
    };
    problems.warn(
        format!("{section}.{key}"),
        "has no effect while this listener has tokens, and admits every caller once they are \
         removed; remove it",
    );
}

/// Whether other machines could use a listener without authentication.
pub(crate) fn is_exposed(ip: IpAddr, access: &Access) -> bool {
    !ip.is_loopback() && !access.is_behind_proxy && access.has_open_metrics()
}

fn listen_ip(section: &str, ip: Option<&str>, access: &Access, problems: &mut Problems) -> IpAddr {
    let default = Ipv4Addr::LOCALHOST.into();
    let problem = match ip.map_or(Ok(default), str::parse) {
        Ok(ip) if !is_exposed(ip, access) => return ip,
        Ok(_) => format!(
            "a non-loopback address requires {section}.auth.tokens, or \
             {section}.allow_insecure = true behind an authenticating proxy"
        ),
        Err(_) => "expected an IP address, such as 127.0.0.1".to_owned(),
    };
    problems.add(format!("{section}.ip"), problem);
    default
}

/// Whether two listeners cannot both be bound.
pub(super) fn overlap(one: SocketAddr, other: SocketAddr) -> bool {
    let share_ip =
        one.ip() == other.ip() || one.ip().is_unspecified() || other.ip().is_unspecified();
    share_ip && one.port() == other.port() && one.port() != 0
}

impl RawAdmin {
    pub(super) fn validate(&self, problems: &mut Problems) -> (SocketAddr, Access) {
        let access = self.auth.validate("admin", self.allow_insecure, problems);
        warn_of_overridden("admin", &access, problems);
        let ip = listen_ip("admin", self.ip.as_deref(), &access, problems);
        (SocketAddr::new(ip, self.port()), access)
    }

    fn port(&self) -> u16 {
        self.port.unwrap_or(DEFAULT_ADMIN_PORT)
    }
}

/// Reads `admin.port` alone, for commands that have none of the file's secrets.
pub(crate) fn admin_port(path: &Path) -> Result<u16, Problems> {
    let document = file::parse(&Document::read(path)?)?;
    let mut admin = document.get("admin").cloned().unwrap_or_else(|| json!({}));
    if let Some(table) = admin.as_object_mut() {
        table.retain(|key, _| key == "port");
    }

    let mut problems = Problems::new();
    let admin = environment::fill(admin, "admin", &HostServices::new(), &mut problems);
    let admin = problems.into_result(admin)?;

    let mut problems = Problems::new();
    let admin: RawAdmin = under("admin", &mut problems, |found| read_options(&admin, found));
    problems.into_result(admin.port())
}

impl RawClaimCheck {
    pub(super) fn validate(
        &self,
        admin: &Access,
        keep: Duration,
        problems: &mut Problems,
    ) -> Option<ClaimSettings> {
        let section = "claim_check";
        let access = self.auth.validate(section, self.allow_insecure, problems);
        let access = access.with_tokens_of(admin);
        warn_of_overridden(section, &access, problems);

        let has_token = !self.auth.tokens.is_empty() || !admin.tokens.is_empty();
        if !has_token && access.mode == Mode::Unset && !self.allow_insecure {
            problems.add(
                "claim_check.auth",
                "the gateway has no token; add one to claim_check.auth.tokens, or set \
                 claim_check.auth.mode to \"token\" to reject every request, or to \"none\" to let \
                 every local process read all bodies",
            );
        }

        let ip = listen_ip(section, self.ip.as_deref(), &access, problems);
        let url = self.url.as_deref().unwrap_or_default();
        let bodies = ObjectClaimCheck::at_url(url);
        let folder = Url::parse(url).ok().filter(|url| url.scheme() == "file");
        Some(ClaimSettings {
            bodies: Arc::new(problems.ok_at("claim_check.url", bodies)?),
            address: SocketAddr::new(ip, self.port.unwrap_or(4001)),
            access,
            redeem_grace: Duration::from_millis(self.redeem_grace_ms.unwrap_or(REDEEM_GRACE_MS)),
            keep,
            folder: folder.and_then(|url| url.to_file_path().ok()),
        })
    }
}
