//! Translates filters into `WHERE` clauses.

use super::{Database, Value};
use crate::model::{ConfigKey, DeliveryState, Filter, Origin};
use crate::tenant::DEFAULT_TENANT;

/// The API's error class of the delivery `d`; null if it never failed.
pub(crate) const ERROR_CLASS: &str = "CASE
    WHEN d.class = 'retry_after' THEN 'throttled'
    WHEN d.class = 'transient' THEN 'transient'
    WHEN d.class IS NOT NULL THEN 'permanent' END";

/// Returns ` AND condition` with `?` bound to the value, or nothing if the value is absent.
pub(crate) fn and(
    values: &mut Vec<Value>,
    condition: &str,
    value: Option<impl Into<Value>>,
) -> String {
    let Some(value) = value else {
        return String::new();
    };
    values.push(value.into());
    let parameter = format!("${}", values.len());
    format!(" AND {}", condition.replace('?', &parameter))
}

/// Returns the condition that the column is a current or former sink with this name, after `AND`.
pub(crate) fn and_sink(
    db: &impl Database,
    values: &mut Vec<Value>,
    column: &str,
    name: Option<&str>,
) -> String {
    name.map_or_else(String::new, |name| {
        format!(" AND {column} IN ({})", sink_ids(db, values, name))
    })
}

/// Returns the condition that a replay or resend repeats a delivery, after `AND`: it is at the sink
/// with this name or, without one, at any sink to which its hook was routed.
pub(crate) fn and_repeated(
    db: &impl Database,
    values: &mut Vec<Value>,
    name: Option<&str>,
) -> String {
    match name {
        Some(_) => and_sink(db, values, "sink", name),
        None => format!(" AND origin <> {}", Origin::Directed),
    }
}

/// The condition that a dead letter is a [failed export](Origin::Returned).
pub(crate) fn is_failed_export() -> String {
    format!("origin = {} AND delivered_at IS NOT NULL", Origin::Returned)
}

/// The parameters that hold the ids of the current and former sinks with this name.
pub(crate) fn sink_ids(db: &impl Database, values: &mut Vec<Value>, name: &str) -> String {
    let parameters = db.sinks().ids(name).into_iter().map(|id| {
        values.push(Value::from(&id));
        format!("${}", values.len())
    });
    let parameters = Vec::from_iter(parameters);
    if parameters.is_empty() {
        "NULL".to_owned()
    } else {
        parameters.join(", ")
    }
}

/// The condition that the delivery `d` is in this state and matches. Appends its parameters.
pub(crate) fn matches(
    db: &impl Database,
    filter: &Filter,
    state: DeliveryState,
    values: &mut Vec<Value>,
) -> String {
    let time = match state {
        DeliveryState::Pending => "(SELECT kept_at FROM hooks WHERE seq = d.hook)",
        _ => "d.due",
    };
    let tenant = match filter.tenant.as_deref() {
        Some(DEFAULT_TENANT) => "d.tenant IN ('', ?)",
        _ => "d.tenant = nullif(?, '')",
    };
    let source = "(SELECT source FROM hooks WHERE seq = d.hook) = ?";
    let id = "d.hook IN (SELECT seq FROM hooks WHERE id = ?)";
    let class = format!("{ERROR_CLASS} = ?");

    [
        format!("d.state = {state}"),
        and_sink(db, values, "d.sink", filter.sink.as_deref()),
        and(values, "d.hook > ?", filter.after_hook),
        and(values, "d.hook <= ?", filter.cutoff.map(|it| it.last_hook)),
        and(values, tenant, filter.tenant.as_deref()),
        and(values, "d.code = ?", filter.code.as_deref()),
        and(values, &class, filter.error_class.as_deref()),
        and(values, id, filter.id),
        and(values, source, filter.source_id.as_deref()),
        and(values, &format!("{time} >= ?"), filter.since),
        and(values, &format!("{time} <= ?"), filter.until),
    ]
    .concat()
}

/// The table that has the spec of this key.
pub(crate) fn table_of(key: &ConfigKey) -> &'static str {
    match key.source {
        Some(_) => "sources",
        None => "tenants",
    }
}

/// The condition that selects the key's row in that table. Appends its parameters.
pub(crate) fn is_row(key: &ConfigKey, values: &mut Vec<Value>) -> String {
    let tenant = and(values, "tenant = ?", Some(&*key.tenant));
    let name = and(values, "name = ?", key.source.as_deref());
    format!("true{tenant}{name}")
}
