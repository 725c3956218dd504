//! The database that `store.url` names.

#[cfg(feature = "postgres")]
mod address;
#[cfg(feature = "postgres")]
mod conninfo;
mod error;
mod file;
#[cfg(feature = "postgres")]
mod parameters;
#[cfg(test)]
#[cfg(feature = "postgres")]
mod tests;
#[cfg(feature = "postgres")]
mod tls_options;

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

#[cfg(feature = "postgres")]
pub(super) use self::address::Address;
use self::error::LocationError;
pub(crate) use self::file::without_uri;
#[cfg(feature = "postgres")]
pub(super) use self::tls_options::{TlsOptions, Verify};

#[cfg(not(feature = "postgres"))]
pub(super) const NO_POSTGRES: &str = "this build supports only `sqlite:PATH` stores; for PostgreSQL, \
    build with the cargo feature `postgres`";

/// The location of a store's database.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub enum Location {
    /// A temporary SQLite database, held in memory. It may spill to an unnamed file as it grows.
    #[default]
    Memory,
    /// An SQLite database in this file.
    File(PathBuf),
    /// A PostgreSQL database, which several processes may share.
    #[cfg(feature = "postgres")]
    Postgres(Box<tokio_postgres::Config>),
}

impl Location {
    /// Parses a store URL. The `PG*` variables of `environment` supply omitted parameters.
    pub(crate) fn parse(
        url: &str,
        environment: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, LocationError> {
        if let Some(file) = url.strip_prefix("sqlite:").filter(|path| !path.is_empty()) {
            return without_uri(Path::new(file))
                .map(|_| Self::File(file.into()))
                .map_err(LocationError::Invalid);
        }
        Self::parse_server(url, environment)
    }

    #[cfg(not(feature = "postgres"))]
    fn parse_server(_: &str, _: impl Fn(&str) -> Option<String>) -> Result<Self, LocationError> {
        Err(LocationError::Invalid(NO_POSTGRES))
    }

    #[cfg(feature = "postgres")]
    fn parse_server(
        url: &str,
        environment: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, LocationError> {
        let server = parameters::parse(url, environment)?;
        Address::list(&server).map_err(LocationError::Invalid)?;
        Ok(Self::Postgres(Box::new(server)))
    }

    /// Whether several processes can use it at once.
    pub(crate) fn is_shared(&self) -> bool {
        !matches!(self, Self::Memory | Self::File(_))
    }

    /// An error message that names the store.
    pub(super) fn describe(&self, problem: impl fmt::Display) -> String {
        format!("the store {self}: {problem}")
    }
}

/// Accepts `sqlite:FILE` or a libpq connection string. It does not read the environment.
impl FromStr for Location {
    type Err = &'static str;

    fn from_str(url: &str) -> Result<Self, Self::Err> {
        Self::parse(url, |_| None).map_err(|error| error.summary())
    }
}

/// Formats the location without credentials.
impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Memory => f.write_str("in memory"),
            Self::File(path) => write!(f, "{}", path.display()),
            #[cfg(feature = "postgres")]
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
