//! Warns that a filter has met a value that it cannot compare.

use std::sync::{Mutex, PoisonError};

use crate::contract::envelope::Envelope;
use crate::field::{Field, FieldValue, Fields};
use crate::plugin::{RateLimitedLog, shown};

/// The limit applies to the whole process, because any number of sources can have the same mistake.
const MAX_WARNINGS_PER_MINUTE: usize = 20;
const MAX_PATH_CHARS: usize = 256;

struct Warning {
    source: String,
    path: String,
}

/// Warns if a compared field is present but has no text. The value itself is never logged.
pub(super) fn check(hook: &Envelope, fields: &Fields<'_>, field: &Field) {
    if let Field::Json(path) = field
        && fields.get(field) == FieldValue::Other
        && is_due(hook.source_id(), path)
    {
        tracing::warn!(
            source = hook.source_id(),
            field = format!("json.{}", shown(path, MAX_PATH_CHARS)),
            found = fields.type_of_other(path),
            tenant = hook.tenant_id(),
            hook_id = %hook.id(),
            "a filter cannot compare this field, so it equals nothing; use the path of a string, \
             an integer or a boolean"
        );
    }
}

/// Whether to log a warning now. Each field of a source is logged at most once per minute, so that
/// a busy source does not hide a quiet one.
fn is_due(source: &str, path: &str) -> bool {
    static MINUTE: RateLimitedLog = RateLimitedLog::new();
    static LOGGED: Mutex<Vec<Warning>> = Mutex::new(Vec::new());

    let mut logged = LOGGED.lock().unwrap_or_else(PoisonError::into_inner);
    if MINUTE.due().is_some() {
        logged.clear();
    }

    let is_repeat = logged
        .iter()
        .any(|it| it.source == source && it.path == path);
    if is_repeat || logged.len() >= MAX_WARNINGS_PER_MINUTE {
        return false;
    }

    logged.push(Warning {
        source: source.to_owned(),
        path: path.to_owned(),
    });
    true
}
