//! The database that `store.url` names.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use tokio_postgres::config::Host;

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

impl FromStr for Location {
    type Err = &'static str;

    fn from_str(url: &str) -> Result<Self, Self::Err> {
        let file = url.strip_prefix("sqlite:").filter(|path| !path.is_empty());
        match (file, url.parse()) {
            (Some(file), _) => super::sqlite::parse_path(file).map(Self::File),
            (None, Ok(server)) if url.starts_with("postgres") && url.matches('@').count() < 2 => {
                Ok(Self::Postgres(Box::new(server)))
            }
            _ => Err(
                "expected `sqlite:` and a file, such as sqlite:dispatcher.db, or postgres://user:password@host/database \
                 with `%40` for `@` and `%2F` for `/` in the password, and `sslmode` `disable` or `require`",
            ),
        }
    }
}

/// Without a password.
impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Memory => f.write_str("in memory"),
            Self::File(path) => write!(f, "{}", path.display()),
            Self::Postgres(server) => {
                // One for each host, or for all.
                let ports = server.get_ports().iter().chain([&5432]).cycle();
                let hosts = server
                    .get_hosts()
                    .iter()
                    .zip(ports)
                    .map(|(host, port)| match host {
                        Host::Tcp(name) => format!("{name}:{port}"),
                        Host::Unix(path) => path.display().to_string(),
                    });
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
