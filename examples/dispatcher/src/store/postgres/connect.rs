//! Connections, and the values that go over them.

use std::sync::Arc;
use std::time::Duration;

use deadpool_postgres::{
    Manager, ManagerConfig, Pool, PoolError, RecyclingMethod, Runtime, Timeouts,
};
use rustls::ClientConfig;
use rustls_platform_verifier::ConfigVerifierExt as _;
use tokio_postgres::config::{Host, SslMode};
use tokio_postgres::error::SqlState;
use tokio_postgres::types::{FromSql, IsNull, ToSql, Type, to_sql_checked};
use tokio_postgres::{Config, Error};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::store::StoreError;
use crate::store::sql::{Row, Value};

/// Connections at once.
const CONNECTIONS: usize = 16;
/// How long a connection may take, and a network that does not answer.
const PATIENCE: Duration = Duration::from_secs(10);

/// Every statement finds a few rows by an index, however many the planner expects. Whoever is gone or stopped
/// holds no lock for long.
const OPTIONS: &str = "-c search_path=dispatch -c statement_timeout=30s -c lock_timeout=1s -c client_connection_check_interval=1s \
                       -c idle_in_transaction_session_timeout=5s -c tcp_user_timeout=10s \
                       -c jit=off -c plan_cache_mode=force_generic_plan \
                       -c enable_hashjoin=off -c enable_mergejoin=off -c enable_seqscan=off";

type AnyError = Box<dyn std::error::Error + Sync + Send>;

/// With TLS unless the server is this machine, or the URL says `sslmode`.
pub(super) fn config(server: &Config) -> Config {
    let mut config = server.clone();
    let is_here = |host: &Host| match host {
        Host::Tcp(name) => matches!(&**name, "localhost" | "127.0.0.1" | "::1"),
        Host::Unix(_) => true,
    };
    if config.get_ssl_mode() == SslMode::Prefer {
        let is_here = config.get_hosts().iter().all(is_here);
        config.ssl_mode(if is_here {
            SslMode::Disable
        } else {
            SslMode::Require
        });
    }
    let options = config.get_options().unwrap_or_default();
    let options = format!("{options} {OPTIONS}");
    config
        .options(options.trim())
        .application_name("dispatcher");
    config.connect_timeout(PATIENCE).tcp_user_timeout(PATIENCE);
    config
}

/// Checks certificates as the system does.
pub(super) fn tls() -> Result<MakeRustlsConnect, String> {
    let config = ClientConfig::with_platform_verifier();
    Ok(MakeRustlsConnect::new(
        config.map_err(|error| format!("TLS: {error}"))?,
    ))
}

pub(super) fn pool(server: &Config) -> Result<Pool, String> {
    let recycling = ManagerConfig {
        recycling_method: RecyclingMethod::Fast,
    };
    let manager = Manager::from_config(config(server), tls()?, recycling);
    let timeouts = Timeouts {
        wait: Some(PATIENCE),
        create: Some(PATIENCE),
        recycle: Some(PATIENCE),
    };
    let pool = Pool::builder(manager).max_size(CONNECTIONS);
    let pool = pool.runtime(Runtime::Tokio1).timeouts(timeouts).build();
    pool.map_err(|error| error.to_string())
}

/// What the server says, else what happened to the connection.
pub(super) fn message(error: &Error) -> String {
    match (error.as_db_error(), std::error::Error::source(error)) {
        (Some(said), _) => said.to_string(),
        (None, Some(source)) if format!("{error} {source}").contains("TLS") => format!(
            "{error}: {source}: `SSL_CERT_FILE` names a certificate to trust, and `?sslmode=disable` in the URL does without"
        ),
        (None, Some(source)) => format!("{error}: {source}"),
        (None, None) => error.to_string(),
    }
}

impl From<Error> for StoreError {
    fn from(error: Error) -> Self {
        if error.code() == Some(&SqlState::LOCK_NOT_AVAILABLE) {
            // A transaction that is open has the same event: whoever sends it tries again.
            return Self::Overload;
        }
        Self::Unavailable(message(&error).into())
    }
}

impl From<PoolError> for StoreError {
    fn from(error: PoolError) -> Self {
        match error {
            PoolError::Backend(error) => error.into(),
            PoolError::Timeout(_) => Self::Unavailable("the database does not answer".into()),
            other => Self::Unavailable(other.to_string().into()),
        }
    }
}

/// A value of a portable statement, in the type that the server expects.
#[derive(Debug)]
pub(super) struct Parameter<'a>(pub(super) &'a Value);

impl ToSql for Parameter<'_> {
    fn to_sql(&self, ty: &Type, out: &mut bytes::BytesMut) -> Result<IsNull, AnyError> {
        match self.0 {
            Value::Null => Ok(IsNull::Yes),
            Value::Integer(number) => match *ty {
                Type::INT2 => i16::try_from(*number)?.to_sql(ty, out),
                Type::INT4 => i32::try_from(*number)?.to_sql(ty, out),
                _ => number.to_sql(ty, out),
            },
            Value::Text(text) => text.to_sql(ty, out),
            Value::Blob(bytes) => bytes.to_sql(ty, out),
        }
    }

    fn accepts(_: &Type) -> bool {
        true
    }

    to_sql_checked!();
}

/// What the server returns for a column.
struct Cell(Value);

impl<'a> FromSql<'a> for Cell {
    fn from_sql(ty: &Type, raw: &'a [u8]) -> Result<Self, AnyError> {
        Ok(Self(match *ty {
            Type::INT2 => i64::from(i16::from_sql(ty, raw)?).into(),
            Type::INT4 => i64::from(i32::from_sql(ty, raw)?).into(),
            Type::INT8 => i64::from_sql(ty, raw)?.into(),
            Type::BYTEA => Vec::<u8>::from_sql(ty, raw)?.into(),
            _ => String::from_sql(ty, raw)?.into(),
        }))
    }

    fn accepts(_: &Type) -> bool {
        true
    }
}

/// The rows of a portable statement.
pub(super) fn portable(rows: &[tokio_postgres::Row]) -> Result<Vec<Row>, StoreError> {
    let columns = rows.first().map_or(&[][..], |row| row.columns());
    let names: Arc<[String]> = columns
        .iter()
        .map(|column| column.name().to_owned())
        .collect();
    let rows = rows.iter().map(|row| {
        let values = (0..names.len()).map(|column| {
            let cell = row.try_get::<_, Option<Cell>>(column)?;
            Ok(cell.map_or(Value::Null, |cell| cell.0))
        });
        Ok(Row {
            names: Arc::clone(&names),
            values: values.collect::<Result<_, Error>>()?,
        })
    });
    rows.collect()
}
