//! `[admin]` and `[claim_check]`: who may ask there.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::plugin::Problems;
use host_common::claim_check::ObjectClaimCheck;
use schemars::JsonSchema;
use serde::Deserialize;
use sha2::{Digest as _, Sha256};

use crate::claim_check::ClaimSettings;
use crate::http::auth::Access;

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct RawAdmin {
    ip: Option<String>,
    port: Option<u16>,
    allow_insecure: bool,
    auth: RawAuth,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct RawClaimCheck {
    url: Option<String>,
    ip: Option<String>,
    port: Option<u16>,
    allow_insecure: bool,
    redeem_grace_ms: Option<u64>,
    auth: RawAuth,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct RawAuth {
    mode: Option<String>,
    tokens: Vec<RawToken>,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct RawToken {
    /// Whose it is, for the reader of the file.
    id: Option<String>,
    token: Option<String>,
    sha256: Option<String>,
}

impl RawAuth {
    fn access(&self, section: &str, allow_insecure: bool, problems: &mut Problems) -> Access {
        let mut access = Access {
            tokens: Vec::new(),
            is_behind_proxy: allow_insecure,
        };
        for (index, token) in self.tokens.iter().enumerate() {
            let digest: Option<[u8; 32]> = match (token.token.as_deref(), token.sha256.as_deref()) {
                (Some(token), None) if token.len() >= 16 => Some(Sha256::digest(token).into()),
                (None, Some(digest)) => hex::decode(digest).ok().and_then(|it| it.try_into().ok()),
                _ => None,
            };
            if digest.is_none() {
                let id = token.id.as_deref().unwrap_or("without id");
                let text = "expected `token` with 16 characters or more, or its `sha256` in hex";
                let path = format!("{section}.auth.tokens[{index}]");
                problems.add(path, format!("{id}: {text}"));
            }
            access.tokens.extend(digest);
        }
        let problem = match (self.mode.as_deref(), self.tokens.is_empty()) {
            (Some("token"), true) => "needs tokens beside it",
            (Some("none"), false) => "leaves the tokens beside it unused: remove one of them",
            (None | Some("token" | "none"), _) => return access,
            _ => "expected `none` or `token`",
        };
        problems.add(format!("{section}.auth.mode"), problem);
        access
    }
}

/// Where a section listens: for others only where somebody asks who calls.
fn listener(
    section: &str,
    ip: Option<&str>,
    port: u16,
    access: &Access,
    problems: &mut Problems,
) -> SocketAddr {
    let mut address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let Some(ip) = ip else { return address };
    let is_guarded = access.is_behind_proxy || !access.tokens.is_empty();
    let problem = match ip.parse::<IpAddr>() {
        Ok(ip) if ip.is_loopback() || is_guarded => {
            address.set_ip(ip);
            return address;
        }
        Ok(_) => format!(
            "expected a loopback address such as 127.0.0.1: nothing asks who calls; give \
             {section}.auth.tokens, or set {section}.allow_insecure = true where a proxy asks"
        ),
        Err(_) => "expected an IP address, such as 127.0.0.1".to_owned(),
    };
    problems.add(format!("{section}.ip"), problem);
    address
}

impl RawAdmin {
    pub(super) fn settings(&self, problems: &mut Problems) -> (SocketAddr, Access) {
        let access = self.auth.access("admin", self.allow_insecure, problems);
        let port = self.port.unwrap_or(4002);
        let address = listener("admin", self.ip.as_deref(), port, &access, problems);
        (address, access)
    }
}

impl RawClaimCheck {
    /// Who may do everything may also read bodies.
    pub(super) fn settings(
        &self,
        admin: &Access,
        problems: &mut Problems,
    ) -> Option<ClaimSettings> {
        let section = "claim_check";
        let mut access = self.auth.access(section, self.allow_insecure, problems);
        access.tokens.extend(&admin.tokens);
        let port = self.port.unwrap_or(4001);
        let address = listener(section, self.ip.as_deref(), port, &access, problems);
        let bodies = ObjectClaimCheck::at_url(self.url.as_deref().unwrap_or_default());
        let bodies = bodies.map_err(|problem| problems.add("claim_check.url", problem));
        Some(ClaimSettings {
            bodies: Arc::new(bodies.ok()?),
            address,
            access,
            redeem_grace: Duration::from_millis(self.redeem_grace_ms.unwrap_or(86_400_000)),
        })
    }
}
