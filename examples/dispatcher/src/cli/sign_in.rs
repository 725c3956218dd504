//! Lets the user of a service without `admin.auth` sign in to its admin API and dashboard.

use std::io::{self, IsTerminal as _};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use host_common::terminal::warn;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use rustix::process::{Pid, getpid, getppid};
use secrecy::{ExposeSecret as _, SecretString};
use tokio::time::sleep;

use crate::http::auth::Access;
use crate::http::local_token::{self, Registration, StorageError};

/// How often a token or its record that could not be written is tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Why the user's commands cannot sign in.
#[derive(Debug, thiserror::Error)]
enum SignInError {
    #[error(
        "the admin API is closed until its token can be stored: {0}; set XDG_STATE_HOME to a \
         writable folder, or configure admin.auth"
    )]
    NoToken(#[from] StorageError),
    #[error(
        "commands cannot find the admin token until its folder is writable: {cause}; meanwhile, set \
         DISPATCHER_TOKEN to the content of {}",
        .file.display()
    )]
    NoRecord { file: PathBuf, cause: io::Error },
}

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
        if let Err(error) = self.register() {
            warn(&error);
        }
    }

    /// Repeats a failed update until it succeeds, as when a full disk has space again. Never returns.
    pub(super) async fn retry(&mut self) {
        // The update has already reported the failure.
        while self.register().is_err() {
            sleep(RETRY_INTERVAL).await;
        }
        std::future::pending::<()>().await;
    }

    fn register(&mut self) -> Result<(), SignInError> {
        let access = self.access.load();
        if !access.needs_local_token() {
            self.registration = None;
            return Ok(());
        }

        let registration = match &mut self.registration {
            Some(registration) => registration,
            none => none.insert(Registration::new(self.address)?),
        };
        let recorded = registration.record();
        self.access
            .store(Arc::new(access.with_local_token(registration)));
        recorded.map_err(|cause| SignInError::NoRecord {
            file: registration.path(),
            cause,
        })
    }

    pub(super) fn token_path(&self) -> Option<PathBuf> {
        self.registration.as_ref().map(Registration::path)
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
    if io::stderr().is_terminal()
        && !is_logged
        && let Some(service) = local_token::find(&[admin.ip()], admin.port())
    {
        let address = SocketAddr::new(service.ip, admin.port());
        return link(&format!("http://{address}"), &service.token);
    }
    format!("http://{admin}")
}
