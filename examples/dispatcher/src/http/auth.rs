//! Authenticates and authorizes requests, and rejects those that other sites cause in a browser.

use std::collections::HashMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use arc_swap::ArcSwap;
use axum::extract::{Extension, Request, State};
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use secrecy::ExposeSecret as _;
use sha2::{Digest as _, Sha256};

use crate::http::error::ApiError;
use crate::http::grant::{Grant, Rule};
use crate::http::local_token::Registration;

/// The rights of the request's token. Without [`guard`], extracting it fails.
pub(crate) type Caller = Extension<Arc<Grant>>;

/// The value of `auth.mode`, which applies while a listener has no tokens.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Mode {
    /// Like `Token`, except for the metrics. Behind a proxy, like `None`.
    #[default]
    Unset,
    Token,
    None,
}

/// The access rules of a listener. The default rejects every request.
#[derive(Clone, Default)]
#[non_exhaustive]
pub struct Access {
    /// SHA-256 digests of the configured tokens. A token has all rights unless the configuration
    /// gives it `scopes`.
    pub tokens: Vec<[u8; 32]>,
    /// Whether a proxy authenticates callers and checks the host name. If false, a request that
    /// needs no token must have an IP address or `localhost` in the `Host` header.
    pub is_behind_proxy: bool,
    pub(crate) mode: Mode,
    /// The rights of the configured tokens, by digest.
    pub(crate) grants: HashMap<[u8; 32], Arc<Grant>>,
    /// The [local token](super::local_token), if the listener accepts it.
    pub(crate) local_token: Option<LocalToken>,
}

#[derive(Clone)]
pub(crate) struct LocalToken {
    digest: [u8; 32],
    /// The token's file, while commands cannot find the token by themselves.
    unrecorded_file: Option<PathBuf>,
}

impl std::fmt::Debug for Access {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Access")
            .field("tokens", &self.tokens.len())
            .finish_non_exhaustive()
    }
}

impl Access {
    /// Adds a token. Returns false, and changes nothing, if it is already present with other rights.
    pub(crate) fn add(&mut self, digest: [u8; 32], grant: Arc<Grant>) -> bool {
        if self.tokens.contains(&digest) {
            return self.grant(&digest) == grant;
        }
        self.tokens.push(digest);
        self.grants.insert(digest, grant);
        true
    }

    /// Adds the tokens of the admin listener to a gateway, whose own entry for a token applies.
    pub(crate) fn with_tokens_of(mut self, admin: &Self) -> Self {
        for digest in &admin.tokens {
            self.add(*digest, admin.grant(digest));
        }
        self
    }

    /// Whether requests need no token.
    pub(crate) fn is_open(&self) -> bool {
        self.has_open_metrics() && (self.mode == Mode::None || self.is_behind_proxy)
    }

    pub(crate) fn has_open_metrics(&self) -> bool {
        self.tokens.is_empty() && self.mode != Mode::Token
    }

    /// Whether an admin listener with these rules is closed unless it gets the local token.
    pub(crate) fn needs_local_token(&self) -> bool {
        self.tokens.is_empty() && !self.is_open()
    }

    pub(crate) fn with_local_token(&self, registration: &Registration) -> Self {
        let token = LocalToken {
            digest: Sha256::digest(registration.token.expose_secret()).into(),
            unrecorded_file: (!registration.is_recorded()).then(|| registration.path()),
        };
        Self {
            local_token: Some(token),
            ..self.clone()
        }
    }

    /// The rules that apply when a reload replaces `current` with these. A closed listener stays
    /// closed, so that revoking its last token does not admit everyone.
    pub(crate) fn replacing(mut self, current: &Self) -> Self {
        if self.has_open_metrics() && !current.is_open() {
            self.is_behind_proxy = false;
            self.mode = match current.has_open_metrics() {
                true => Mode::Unset,
                false => Mode::Token,
            };
        }
        self.local_token = current
            .local_token
            .clone()
            .filter(|_| self.needs_local_token());
        self
    }

    pub(crate) fn grant(&self, digest: &[u8; 32]) -> Arc<Grant> {
        self.grants
            .get(digest)
            .map_or_else(|| Arc::new(Grant::full()), Arc::clone)
    }

    pub(crate) fn check(
        &self,
        method: &Method,
        headers: &HeaderMap,
    ) -> Result<Arc<Grant>, ApiError> {
        let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
        let host = text(header::HOST).unwrap_or_default();
        if !method.is_safe()
            && let Some(origin) = text(header::ORIGIN)
            && origin.split_once("://").map(|(_, host)| host) != Some(host)
        {
            return Err(ApiError::new(StatusCode::FORBIDDEN, "cross_origin"));
        }

        if self.is_open() {
            return self.admit_anonymous(headers);
        }

        let shown = text(header::AUTHORIZATION).and_then(token);
        let shown: Option<[u8; 32]> = shown.map(|token| Sha256::digest(token).into());
        // Digests tell nothing of a token, however long they take to compare.
        let local = self.local_token.as_ref().map(|token| token.digest);
        let is_known = |shown: &_| self.tokens.contains(shown) || local == Some(*shown);
        match shown.filter(is_known) {
            Some(digest) => Ok(self.grant(&digest)),
            None => Err(self.unauthenticated()),
        }
    }

    /// Like [`Self::check`], for a request of the metrics.
    fn check_scrape(&self, method: &Method, headers: &HeaderMap) -> Result<Arc<Grant>, ApiError> {
        match self.check(method, headers) {
            Err(_) if method.is_safe() && self.has_open_metrics() => self.admit_anonymous(headers),
            checked => checked,
        }
    }

    fn admit_anonymous(&self, headers: &HeaderMap) -> Result<Arc<Grant>, ApiError> {
        let host = headers.get(header::HOST).and_then(|it| it.to_str().ok());
        // Otherwise a site could give its own name this address, and read everything.
        match self.is_behind_proxy || host.is_some_and(is_address) {
            true => Ok(Arc::new(Grant::full())),
            false => Err(ApiError::new(StatusCode::FORBIDDEN, "unknown_host")),
        }
    }

    fn unauthenticated(&self) -> ApiError {
        let error = ApiError::new(StatusCode::UNAUTHORIZED, "unauthenticated");
        if !self.tokens.is_empty() {
            return error;
        }
        let Some(token) = &self.local_token else {
            return error.with_message("this listener is closed, because it has no token");
        };
        match &token.unrecorded_file {
            Some(file) => error.with_message(format!(
                "commands cannot find this service's token until it can write to the token's \
                 folder: set DISPATCHER_TOKEN to the content of {}",
                file.display()
            )),
            None => error.with_message(
                "this service has no admin.auth, so only its own user can run commands, or get a \
                 link that signs in from `dispatcher dashboard`",
            ),
        }
    }
}

/// The token of `Bearer TOKEN`, or the password of `Basic`: some clients have no other way.
fn token(authorization: &str) -> Option<Vec<u8>> {
    let (scheme, value) = authorization.split_once(' ')?;
    if scheme.eq_ignore_ascii_case("bearer") {
        return Some(value.trim().as_bytes().to_vec());
    }
    let value = scheme
        .eq_ignore_ascii_case("basic")
        .then(|| STANDARD.decode(value.trim()).ok())??;
    let colon = value.iter().position(|byte| *byte == b':')?;
    Some(value[colon + 1..].to_vec())
}

fn is_address(host: &str) -> bool {
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    };
    let name = name.trim_start_matches('[').trim_end_matches(']');
    name == "localhost" || name.parse::<IpAddr>().is_ok()
}

/// Rejects a caller that does not satisfy the route's rule.
pub(crate) async fn authorize(
    State(rule): State<Rule>,
    caller: Caller,
    request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    caller.check(rule)?;
    Ok(next.run(request).await)
}

/// Authenticates a request, and attaches its [`Caller`].
pub(crate) async fn guard(
    State(access): State<Arc<ArcSwap<Access>>>,
    request: Request,
    next: Next,
) -> Response {
    let checked = access.load().check(request.method(), request.headers());
    respond(checked, request, next).await
}

/// Like [`guard`], for the metrics, which are open unless the configuration asks for a token.
pub(crate) async fn guard_metrics(
    State(access): State<Arc<ArcSwap<Access>>>,
    request: Request,
    next: Next,
) -> Response {
    let checked = access
        .load()
        .check_scrape(request.method(), request.headers());
    respond(checked, request, next).await
}

async fn respond(
    checked: Result<Arc<Grant>, ApiError>,
    mut request: Request,
    next: Next,
) -> Response {
    match checked {
        Ok(grant) => {
            request.extensions_mut().insert(grant);
            next.run(request).await
        }
        Err(refusal) if refusal.status() == StatusCode::UNAUTHORIZED => {
            let asks = [(header::WWW_AUTHENTICATE, "Bearer realm=\"ankusa\"")];
            (asks, refusal).into_response()
        }
        Err(refusal) => refusal.into_response(),
    }
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderName;

    use super::*;

    fn check(access: &Access, method: Method, headers: &[(HeaderName, &str)]) -> u16 {
        let headers = headers.iter();
        let headers = headers.map(|(name, value)| (name.clone(), value.parse().unwrap()));
        match access.check(&method, &headers.collect()) {
            Ok(_) => 200,
            Err(error) => error.status().as_u16(),
        }
    }

    #[test]
    fn a_page_of_another_site_can_neither_read_nor_act() {
        let access = Access {
            mode: Mode::None,
            ..Access::default()
        };
        let local = "127.0.0.1:4002";
        for (method, host, origin, expected) in [
            (Method::GET, local, "", 200),
            (Method::GET, "localhost:4002", "", 200),
            (Method::GET, "[::1]:4002", "", 200),
            (Method::GET, "evil.example:4002", "", 403),
            (Method::POST, local, "", 200),
            (Method::POST, local, "http://127.0.0.1:4002", 200),
            (Method::POST, local, "http://127.0.0.1:80", 403),
            (Method::POST, local, "null", 403),
        ] {
            let headers = [(header::HOST, host), (header::ORIGIN, origin)];
            let headers = &headers[..1 + usize::from(!origin.is_empty())];
            assert_eq!(check(&access, method, headers), expected, "{headers:?}");
        }
    }

    #[test]
    fn a_token_is_shown_as_bearer_or_as_password() {
        let mut access = Access::default();
        access.tokens.push(Sha256::digest("s3cret").into());
        for (shown, expected) in [
            ("Bearer s3cret", 200),
            ("bearer s3cret", 200),
            ("Basic OnMzY3JldA==", 200),
            ("Basic b3BzOnMzY3JldA==", 200),
            ("Bearer s3cre", 401),
            ("s3cret", 401),
        ] {
            let headers = [(header::AUTHORIZATION, shown)];
            assert_eq!(check(&access, Method::GET, &headers), expected, "{shown}");
        }
        assert_eq!(check(&access, Method::GET, &[]), 401);
    }
}
