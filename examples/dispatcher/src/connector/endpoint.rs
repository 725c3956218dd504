//! One host, and whether connections to it are encrypted.

use std::time::Duration;

use tokio_postgres::config::{ChannelBinding, Host, SslMode, TargetSessionAttrs};
use tokio_postgres::error::SqlState;
use tokio_postgres::tls::MakeTlsConnect;
use tokio_postgres::{Client, Config, Error, Socket};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::tls::{Tls, TlsError};
use crate::location::{Address, TlsOptions, Verify};

/// Appended to the user's `options`, to find out whether they reach the server.
pub(super) const OPTIONS_MARKER: &str = "dispatcher.options";
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) type Connection =
    tokio_postgres::Connection<Socket, <MakeRustlsConnect as MakeTlsConnect<Socket>>::Stream>;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Encryption {
    Never,
    /// Only if the server rejects an unencrypted connection.
    OnDemand,
    Always,
}

impl Encryption {
    /// Unlike libpq's `prefer`, this never falls back to plaintext for a remote host name.
    fn choose(server: &Config, host: &Host) -> Self {
        let Host::Tcp(name) = host else {
            return Self::Never;
        };
        // With `hostaddr` alone there is no name to verify.
        let allows_plaintext =
            matches!(&**name, "localhost" | "127.0.0.1" | "::1") || server.get_hosts().is_empty();
        let needs_tls = server.get_channel_binding() == ChannelBinding::Require;
        match server.get_ssl_mode() {
            SslMode::Disable => Self::Never,
            SslMode::Prefer if allows_plaintext && !needs_tls => Self::OnDemand,
            _ => Self::Always,
        }
    }
}

pub(super) struct Endpoint {
    pub(super) address: Address,
    config: Config,
    encryption: Encryption,
    tls: Tls,
}

impl Endpoint {
    pub(super) fn new(
        server: &Config,
        address: Address,
        timeout: Duration,
    ) -> Result<Self, TlsError> {
        let (mut tls, options) = TlsOptions::detach_from(server);
        let encryption = Encryption::choose(server, &address.host);
        if encryption == Encryption::Never {
            tls = TlsOptions::default();
        }
        // Verification protects nothing where plaintext is accepted too.
        if encryption != Encryption::Always && tls.root_cert.is_none() {
            tls.verify = Verify::Nothing;
        }

        let mut config = for_address(server, &address);
        config
            .application_name("dispatcher")
            .target_session_attrs(TargetSessionAttrs::ReadWrite)
            .ssl_mode(match encryption {
                Encryption::Always => SslMode::Require,
                Encryption::Never | Encryption::OnDemand => SslMode::Disable,
            })
            // Leaves time for a second IP address of the same name.
            .connect_timeout(timeout / 2)
            .tcp_user_timeout(TCP_USER_TIMEOUT);
        if !options.trim().is_empty() {
            config.options(format!("{options} -c {OPTIONS_MARKER}=on"));
        }

        Ok(Self {
            address,
            config,
            encryption,
            tls: Tls::new(tls, server.get_ssl_negotiation())?,
        })
    }

    pub(super) fn has_options(&self) -> bool {
        self.config.get_options().is_some()
    }

    pub(super) async fn connect(&self) -> Result<(Client, Connection), Error> {
        let tls = self.tls.current().await;
        match self.config.connect(tls.clone()).await {
            Err(error) if self.encryption == Encryption::OnDemand && may_demand_tls(&error) => {
                // A server without TLS repeats its original error.
                self.config
                    .clone()
                    .ssl_mode(SslMode::Prefer)
                    .connect(tls)
                    .await
            }
            result => result,
        }
    }
}

/// The codes with which `pg_hba.conf` and PgBouncer reject an unencrypted connection.
fn may_demand_tls(error: &Error) -> bool {
    matches!(
        error.code(),
        Some(&(SqlState::INVALID_AUTHORIZATION_SPECIFICATION | SqlState::PROTOCOL_VIOLATION))
    )
}

/// Copies a configuration for one of its hosts. The driver cannot remove hosts.
fn for_address(server: &Config, address: &Address) -> Config {
    let mut config = Config::new();
    match &address.host {
        Host::Tcp(name) => config.host(name),
        Host::Unix(path) => config.host_path(path),
    };
    config
        .port(address.port)
        .ssl_negotiation(server.get_ssl_negotiation())
        .channel_binding(server.get_channel_binding())
        .load_balance_hosts(server.get_load_balance_hosts())
        .keepalives(server.get_keepalives())
        .keepalives_idle(server.get_keepalives_idle());

    if let Some(hostaddr) = address.hostaddr {
        config.hostaddr(hostaddr);
    }
    if let Some(user) = server.get_user() {
        config.user(user);
    }
    if let Some(password) = server.get_password() {
        config.password(password);
    }
    if let Some(dbname) = server.get_dbname() {
        config.dbname(dbname);
    }
    if let Some(interval) = server.get_keepalives_interval() {
        config.keepalives_interval(interval);
    }
    if let Some(retries) = server.get_keepalives_retries() {
        config.keepalives_retries(retries);
    }
    config
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_remote_host_is_encrypted_unless_tls_is_disabled() {
        for (conninfo, expected) in [
            ("host=db.example.com", Encryption::Always),
            ("host=192.0.2.1 sslmode=prefer", Encryption::Always),
            ("host=db.example.com sslmode=disable", Encryption::Never),
            ("host=localhost", Encryption::OnDemand),
            ("host=localhost channel_binding=require", Encryption::Always),
            ("host=/run sslmode=require", Encryption::Never),
        ] {
            let server: Config = conninfo.parse().unwrap();
            assert_eq!(
                Encryption::choose(&server, &server.get_hosts()[0]),
                expected,
                "{conninfo}"
            );
        }
    }
}
