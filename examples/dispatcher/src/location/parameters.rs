//! Turns libpq's connection parameters and environment variables into a driver configuration.

use std::sync::Once;

use tokio_postgres::Config;

use super::address::DEFAULT_PORT;
use super::conninfo::Conninfo;
use super::error::LocationError;
use super::tls_options::{TlsOptions, Verify};

const DEFAULT_SOCKET_DIRECTORY: &str = "/var/run/postgresql";

/// The variables that supply omitted parameters.
const VARIABLES: [(&str, &str); 14] = [
    ("PGHOST", "host"),
    ("PGHOSTADDR", "hostaddr"),
    ("PGPORT", "port"),
    ("PGDATABASE", "dbname"),
    ("PGUSER", "user"),
    ("PGPASSWORD", "password"),
    ("PGOPTIONS", "options"),
    ("PGCONNECT_TIMEOUT", "connect_timeout"),
    ("PGSSLMODE", "sslmode"),
    ("PGSSLROOTCERT", "sslrootcert"),
    ("PGSSLCERT", "sslcert"),
    ("PGSSLKEY", "sslkey"),
    ("PGSSLNEGOTIATION", "sslnegotiation"),
    ("PGCHANNELBINDING", "channel_binding"),
];

/// The parameters that the driver interprets as libpq does.
const DRIVER_PARAMETERS: [&str; 16] = [
    "application_name",
    "channel_binding",
    "connect_timeout",
    "dbname",
    "host",
    "hostaddr",
    "keepalives",
    "keepalives_idle",
    "keepalives_interval",
    "keepalives_retries",
    "load_balance_hosts",
    "options",
    "port",
    "sslnegotiation",
    "tcp_user_timeout",
    "user",
];

pub(super) fn parse(
    text: &str,
    environment: impl Fn(&str) -> Option<String>,
) -> Result<Config, LocationError> {
    let given = Conninfo::parse(text)?;
    let rejected = |name: &str, problem| LocationError::Parameter {
        name: name.to_owned(),
        problem,
    };

    let mut builder = Builder::default();
    let mut applied = Vec::new();
    for (variable, name) in VARIABLES {
        // An address meant for another program must not redirect a URL that names its host.
        let is_given = given.has(name) || (name == "hostaddr" && given.has("host"));
        if !is_given && let Some(value) = environment(variable) {
            builder
                .set(name, value.as_bytes())
                .map_err(|problem| rejected(variable, problem))?;
            applied.extend((name != "password").then_some(variable));
        }
    }
    if given.has("host") && !applied.is_empty() {
        warn_about_variables(&applied);
    }

    for (name, value) in &given.0 {
        builder
            .set(name, value)
            .map_err(|problem| rejected(name, problem))?;
    }
    builder.finish().map_err(LocationError::Invalid)
}

/// Variables meant for another program can select another database, or turn TLS off.
fn warn_about_variables(variables: &[&str]) {
    // The configuration is parsed again for every reload.
    static WARNED: Once = Once::new();
    WARNED.call_once(|| {
        tracing::warn!(
            "the store's URL takes parameters from {}; set them in the URL to override the environment",
            variables.join(", ")
        );
    });
}

#[derive(Default)]
struct Builder {
    /// The driver's parameters, in its `keyword='value'` syntax.
    driver: String,
    password: Option<Vec<u8>>,
    tls: TlsOptions,
}

impl Builder {
    fn set(&mut self, name: &str, value: &[u8]) -> Result<(), &'static str> {
        if name == "password" {
            self.password = Some(value.to_vec());
            return Ok(());
        }

        let value = str::from_utf8(value).map_err(|_| "expected UTF-8")?;
        match (name, value) {
            ("sslmode", mode) => self.set_ssl_mode(mode)?,
            ("ssl", "true") => self.set_ssl_mode("require")?,
            ("ssl", _) => return Err("expected `true`; use `sslmode` for other modes"),
            ("sslrootcert", "system") => self.tls.root_cert = None,
            ("sslrootcert", path) => self.tls.root_cert = Some(path.to_owned()),
            ("sslcert", path) => self.tls.cert = Some(path.to_owned()),
            ("sslkey", path) => self.tls.key = Some(path.to_owned()),
            ("gssencmode", "disable" | "prefer") | ("target_session_attrs", "any") => {}
            ("gssencmode", _) => {
                return Err("GSSAPI encryption is not supported: expected `disable` or `prefer`");
            }
            ("target_session_attrs", "read-write" | "primary") => self.pass(name, "read-write")?,
            ("target_session_attrs", _) => {
                return Err(
                    "the store needs a writable server: expected `read-write`, `primary` or `any`",
                );
            }
            ("keepalives_count", count) => self.pass("keepalives_retries", count)?,
            // The dispatcher sets its own name and encoding.
            ("fallback_application_name" | "client_encoding", _) => {}
            _ if DRIVER_PARAMETERS.contains(&name) => self.pass(name, value)?,
            _ => return Err("unsupported connection parameter; see docs/postgres.md#connections"),
        }
        Ok(())
    }

    fn set_ssl_mode(&mut self, mode: &str) -> Result<(), &'static str> {
        let (driver_mode, verify) = match mode {
            "disable" => ("disable", Verify::default()),
            "allow" | "prefer" => ("prefer", Verify::default()),
            "require" | "verify-full" => ("require", Verify::IssuerAndName),
            "verify-ca" => ("require", Verify::Issuer),
            "no-verify" => ("require", Verify::Nothing),
            _ => {
                return Err(
                    "expected the TLS mode `disable`, `allow`, `prefer`, `require`, \
                            `verify-ca`, `verify-full` or `no-verify`",
                );
            }
        };
        self.tls.verify = verify;
        self.pass("sslmode", driver_mode)
    }

    /// Passes a parameter to the driver, which validates it.
    fn pass(&mut self, name: &str, value: &str) -> Result<(), &'static str> {
        let value = value.replace('\\', r"\\").replace('\'', r"\'");
        self.driver += &format!("{name}='{value}' ");
        self.config().map(drop)
    }

    fn config(&self) -> Result<Config, &'static str> {
        self.driver
            .parse()
            .map_err(|_| "invalid value of a connection parameter")
    }

    fn finish(self) -> Result<Config, &'static str> {
        if self.tls.verify == Verify::Issuer && self.tls.root_cert.is_none() {
            return Err(
                "`sslmode=verify-ca` requires a file in `sslrootcert`: with the system's \
                        root certificates it would accept any public certificate",
            );
        }
        if self.tls.key.is_some() && self.tls.cert.is_none() {
            return Err("`sslkey` requires `sslcert`");
        }

        let mut config = self.config()?;
        if config.get_hosts().is_empty() && config.get_hostaddrs().is_empty() {
            config.host(DEFAULT_SOCKET_DIRECTORY);
        }
        if config.get_ports().is_empty() {
            config.port(DEFAULT_PORT);
        }
        if let Some(password) = self.password {
            config.password(password);
        }
        self.tls.attach_to(&mut config);
        Ok(config)
    }
}
