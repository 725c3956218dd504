//! Lets the user of a service without `admin.auth` sign in to its admin API and dashboard.

use std::io::IsTerminal as _;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use arc_swap::ArcSwap;
use host_common::terminal::warn;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use rustix::process::{Pid, getpid, getppid};
use secrecy::{ExposeSecret as _, SecretString};

use crate::http::auth::Access;
use crate::http::local_token::{self, Registration};

/// Gives the admin listener the local token whenever its access rules call for it.
pub(super) struct LocalAccess {
    address: SocketAddr,
    access: Arc<ArcSwap<Access>>,
    registration: Option<Registration>,
}

impl LocalAccess {
    /// This process must have bound `address`.
    pub(super) fn new(address: SocketAddr, access: Arc<ArcSwap<Access>>) -> Self {
        let mut local = Self {
            address,
            access,
            registration: None,
        };
        local.update();
        local
    }

    /// Follows the current access rules. Call it after each reload.
    pub(super) fn update(&mut self) {
        let access = self.access.load();
        if !access.needs_local_token() {
            self.registration = None;
            return;
        }
        if self.registration.is_some() {
            return;
        }

        match Registration::new(self.address) {
            Ok(registration) => {
                let access = access.with_local_token(&registration.token);
                self.access.store(Arc::new(access));
                self.registration = Some(registration);
            }
            Err(error) => warn(&format!(
                "the admin API is closed, because its token cannot be stored: {error}; set \
                 XDG_STATE_HOME to a writable folder, or configure admin.auth"
            )),
        }
    }

    pub(super) fn token_path(&self) -> Option<&Path> {
        Some(&self.registration.as_ref()?.path)
    }
}

/// The dashboard's URL with a token. A browser never sends the fragment to a server or a proxy.
pub(super) fn link(dashboard: &str, token: &SecretString) -> String {
    let token = utf8_percent_encode(token.expose_secret(), NON_ALPHANUMERIC);
    format!("{}/#token={token}", dashboard.trim_end_matches('/'))
}

/// The dashboard's URL for a banner on standard error. It signs in only if no log receives it.
pub(super) fn banner_url(admin: SocketAddr) -> String {
    // A container's runtime logs the terminal of its first process.
    let is_logged = getpid().is_init() || getppid().is_some_and(Pid::is_init);
    if std::io::stderr().is_terminal()
        && !is_logged
        && let Some(service) = local_token::find(&[admin.ip()], admin.port())
    {
        let address = SocketAddr::new(service.ip, admin.port());
        return link(&format!("http://{address}"), &service.token);
    }
    format!("http://{admin}")
}
