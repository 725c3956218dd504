//! The database that `store.url` names.

mod address;
mod conninfo;
mod error;
mod parameters;
#[cfg(test)]
mod tests;
mod tls_options;

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

pub(super) use self::address::Address;
use self::error::LocationError;
pub(super) use self::tls_options::{TlsOptions, Verify};

/// A database.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub enum Location {
    /// SQLite in memory, and in a file without a name where that does not suffice.
    #[default]
    Memory,
    /// SQLite in this file.
    File(PathBuf),
    /// PostgreSQL, which several processes may share.
    Postgres(Box<tokio_postgres::Config>),
}

impl Location {
    /// Parses a store URL. The `PG*` variables of `environment` supply omitted parameters.
    pub(crate) fn parse(
        url: &str,
        environment: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, LocationError> {
        if let Some(file) = url.strip_prefix("sqlite:").filter(|path| !path.is_empty()) {
            return super::sqlite::parse_path(file)
                .map(Self::File)
                .map_err(LocationError::Invalid);
        }
        let server = parameters::parse(url, environment)?;
        Address::list(&server).map_err(LocationError::Invalid)?;
        Ok(Self::Postgres(Box::new(server)))
    }
}

/// Accepts `sqlite:FILE` or a libpq connection string. It does not read the environment.
impl FromStr for Location {
    type Err = &'static str;

    fn from_str(url: &str) -> Result<Self, Self::Err> {
        Self::parse(url, |_| None).map_err(|error| error.summary())
    }
}

/// Without a password.
impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Memory => f.write_str("in memory"),
            Self::File(path) => write!(f, "{}", path.display()),
            Self::Postgres(server) => {
                let addresses = Address::list(server).unwrap_or_default();
                let hosts = addresses.iter().map(Address::to_string);
                let hosts = hosts.collect::<Vec<_>>().join(",");
                let database = server
                    .get_dbname()
                    .or(server.get_user())
                    .unwrap_or_default();
                write!(f, "postgres://{hosts}/{database}")
            }
        }
    }
}
