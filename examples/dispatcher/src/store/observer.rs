//! Reads the tenants, sources and pauses of a store from outside.
//!
//! It takes no lock or lease, migrates nothing, and reads every format, so the service may be
//! running, and may be of an older release.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use dispatch_api::routes::RouteId;

use super::sql::decode_spec;
use super::sqlite::{self, Reading};
use super::{Location, Settings};
use crate::database::Statement;
use crate::model::{ConfigKey, ConfigRow, Ending, Result, StoreError};
use crate::routing::{Active, Route, RouteChanges};

/// Names and types the columns of [`PARTS`].
const COLUMNS: &str =
    "SELECT '' AS kind, '' AS id, '' AS name, '' AS spec, CAST(0 AS bigint) AS number WHERE 1 = 0";

/// What to select from each table, if the store's format has it. Only `serve` has written a store
/// that yields `served`.
const PARTS: [(&str, &str); 12] = [
    ("tenants", "'definition', tenant, NULL, spec, 0 FROM {}"),
    ("sources", "'definition', tenant, name, spec, 0 FROM {}"),
    (
        "config_log",
        "'change', tenant, name, NULL, revision FROM {}",
    ),
    ("routes", "'route', id, kind, route, 0 FROM {}"),
    ("sink_names", "'name', id, name, NULL, 0 FROM {}"),
    ("tenant_sinks", "'own_sinks', tenant, NULL, NULL, 0 FROM {}"),
    ("pauses", "'paused_sink', sink, NULL, NULL, 0 FROM {}"),
    (
        "tenant_pauses",
        "'paused_tenant', tenant, NULL, NULL, 0 FROM {}",
    ),
    (
        "ended_tenants",
        "'ending', tenant, CAST(epoch AS text), NULL, at FROM {}",
    ),
    ("inputs", "'input', input, NULL, NULL, 0 FROM {}"),
    (
        "route_log",
        "'served', '', NULL, NULL, 0 WHERE EXISTS(SELECT 1 FROM {} WHERE author = 2)",
    ),
    (
        "route_history",
        "'served', '', NULL, NULL, 0 WHERE EXISTS(SELECT 1 FROM {})",
    ),
];

/// The formats before `route_history` do not record who wrote them, but only a hook that arrived
/// over HTTP has a verification result.
const SERVED_BY_HOOKS: &str = r#"'served', '', NULL, NULL, 0 WHERE EXISTS(
    SELECT 1 FROM (SELECT request FROM hooks ORDER BY seq DESC LIMIT 1000) WHERE request LIKE '%"verification":[%')"#;

/// What a store held at one moment. The default describes a store that does not exist.
#[derive(Debug, Default)]
pub(crate) struct Observed {
    /// It is the store of a service, and not only of `send` or of an embedder.
    pub(crate) is_served: bool,
    /// `serve` has stored its routes there. Pauses alone do not show that.
    pub(crate) has_served_routes: bool,
    /// Opening it would migrate it.
    pub(crate) is_outdated: bool,
    /// The API-managed tenants and sources.
    pub(crate) definitions: Vec<ConfigRow>,
    /// The active routes.
    pub(crate) routes: Vec<(RouteId, Route)>,
    /// The tenants that have sinks of their own, or had them when they were removed.
    pub(crate) with_own_sinks: BTreeSet<String>,
    /// When each name was last deleted, or used again afterwards.
    pub(crate) endings: BTreeMap<String, i64>,
    /// The deleted names that have not been reused.
    pub(crate) vacant: BTreeSet<String>,
    pub(crate) paused_tenants: BTreeSet<String>,
    /// By their names in the active routes.
    pub(crate) paused_sinks: BTreeSet<String>,
    /// The inputs of the interrupted runs of `send`.
    pub(crate) unfinished_inputs: BTreeSet<String>,
}

pub(crate) struct Observer {
    settings: Settings,
    last: Reading,
    #[cfg(feature = "postgres")]
    client: Option<tokio_postgres::Client>,
}

impl Observer {
    pub(crate) fn new(settings: Settings) -> Self {
        Self {
            settings,
            last: Reading::default(),
            #[cfg(feature = "postgres")]
            client: None,
        }
    }

    pub(crate) fn location(&self) -> &Location {
        &self.settings.location
    }

    /// Makes the next poll return the store's state even if it is unchanged.
    pub(crate) fn forget(&mut self) {
        self.last = Reading::default();
    }

    /// Reads the store. Returns `None` if it is unchanged, or has never existed.
    pub(crate) async fn poll(&mut self) -> Result<Option<Observed>> {
        let reading = match &self.settings.location {
            Location::Memory => return Ok(None),
            Location::File(path) => {
                let path = path.clone();
                let read = move || sqlite::observe(&path, |tables| statement(tables, ""));
                let read = tokio::task::spawn_blocking(read).await;
                read.map_err(unavailable)?.map_err(unavailable)?
            }
            #[cfg(feature = "postgres")]
            Location::Postgres(server) => {
                let select = |tables: &[String]| statement(tables, "dispatch.");
                let rows = super::postgres::observe(server, &mut self.client, select).await?;
                rows.map(|rows| Reading {
                    rows,
                    // Only `dispatcher schema` migrates it.
                    is_outdated: false,
                })
            }
        };

        // A store that has vanished has not deleted its tenants.
        let Some(reading) = reading.filter(|reading| *reading != self.last) else {
            return Ok(None);
        };
        let observed = self.decode(&reading)?;
        self.last = reading;
        Ok(Some(observed))
    }

    fn decode(&self, reading: &Reading) -> Result<Observed> {
        let mut observed = Observed {
            is_outdated: reading.is_outdated,
            ..Observed::default()
        };

        let (mut changed_at, mut names, mut paused) = (BTreeMap::new(), HashMap::new(), Vec::new());
        let mut endings = Vec::new();
        for row in &reading.rows {
            let (id, name): (String, Option<String>) = (row.get("id")?, row.get("name")?);
            let key = ConfigKey {
                tenant: id.clone(),
                source: name.clone(),
            };
            match &*row.get::<String>("kind")? {
                "definition" => observed.definitions.push(ConfigRow {
                    stored: decode_spec(&self.settings.secrets_keys, &key, row),
                    key,
                    changed_at: 0,
                }),
                "change" => {
                    let last = changed_at.entry(key).or_insert(0);
                    *last = row.get::<i64>("number")?.max(*last);
                }
                "route" => {
                    let id = match name.as_deref() {
                        Some("source") => RouteId::Source(id),
                        _ => RouteId::Tenant(id),
                    };
                    let route = Route::parse(&id, &row.get::<String>("spec")?);
                    observed.routes.push((id, route));
                }
                "name" => names.extend(name.map(|name| (id, name))),
                "own_sinks" => _ = observed.with_own_sinks.insert(id),
                "ending" => {
                    let ending = Ending {
                        last_hook: 0,
                        at: row.get("number")?,
                        epoch: name.and_then(|it| it.parse().ok()).unwrap_or(i64::MAX),
                    };
                    endings.push((id.as_str().into(), ending));
                    observed.endings.insert(id, ending.at);
                }
                "paused_sink" => paused.push(id),
                "paused_tenant" => _ = observed.paused_tenants.insert(id),
                "input" => _ = observed.unfinished_inputs.insert(id),
                _ => observed.has_served_routes = true,
            }
        }

        for row in &mut observed.definitions {
            row.changed_at = changed_at.get(&row.key).copied().unwrap_or(0);
        }

        let mut active = Active::default();
        active.apply(RouteChanges {
            routes: observed.routes.clone(),
            endings,
            ..RouteChanges::default()
        });
        let known = observed.endings.keys().chain(active.table.tenants());
        observed.vacant = known.filter(|it| active.is_vacant(it)).cloned().collect();

        // The service deletes such a definition, unless it is stopped or of an earlier release.
        observed
            .definitions
            .retain(|row| row.key.source.is_some() || !active.is_owned_by_file(&row.key.tenant));

        for (id, route) in &observed.routes {
            let RouteId::Tenant(tenant) = id else {
                continue;
            };
            let is_shared = route.exists() && !route.is_in_use();
            match is_shared || route.history().next().is_none() {
                true => observed.with_own_sinks.remove(tenant),
                false => observed.with_own_sinks.insert(tenant.clone()),
            };
        }

        // Before `sink_names`, a sink's id was its name.
        let name_of = |id| names.remove(&id).unwrap_or(id);
        observed.paused_sinks = paused.into_iter().map(name_of).collect();
        observed.is_served = observed.has_served_routes
            || self.settings.location.is_shared()
            || !observed.definitions.is_empty()
            || !observed.paused_sinks.is_empty()
            || !observed.paused_tenants.is_empty();
        Ok(observed)
    }
}

/// One statement, so that all its rows are of the same moment.
fn statement(tables: &[String], schema: &str) -> Statement {
    let has = |table: &str| tables.iter().any(|name| name == table);
    let mut sql = COLUMNS.to_owned();
    // Of all these tables, version 1 has only `inputs`, and early stores have other columns in it.
    let is_readable = |table| has(table) && has("pauses");
    for (table, part) in PARTS.into_iter().filter(|(table, _)| is_readable(*table)) {
        sql += " UNION ALL SELECT ";
        sql += &part.replace("{}", &format!("{schema}{table}"));
    }
    if schema.is_empty() && !has("route_history") {
        sql += " UNION ALL SELECT ";
        sql += SERVED_BY_HOOKS;
    }
    Statement::new(sql, Vec::new())
}

fn unavailable(error: impl ToString) -> StoreError {
    StoreError::Unavailable(error.to_string().into())
}
