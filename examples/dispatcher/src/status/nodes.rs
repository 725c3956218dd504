//! The problems that nodes note about themselves: their open files, their configuration file, their
//! definitions and the sinks of `[notify]`.

use std::collections::BTreeSet;

use super::problem::{Level, Problem, ProblemKind as Kind};
use super::snapshot::NotesByNode;
use super::text::{cause, names};
use super::types::{SinkHealth, SinkStatus};
use crate::reload::Broken;
use crate::store::{LastError, Notes};

/// `broken` is what this node cannot load, which is a problem of its own.
pub(super) fn problems(notes: &NotesByNode, broken: &[Broken]) -> Vec<Problem> {
    let sinks = BTreeSet::from_iter(notes.values().flat_map(|it| it.failing_sinks.keys()));
    let failing = sinks
        .into_iter()
        .filter_map(|sink| failing_notifications(notes, sink));
    let of_node = [
        out_of_files(notes),
        failed_reload(notes),
        pending_restart(notes),
        pending_reload(notes),
        broken_elsewhere(notes, broken),
    ];
    of_node.into_iter().flatten().chain(failing).collect()
}

/// Notifications bypass the store, so the sink's own state does not show their failures.
pub(super) fn with_notifications(mut sink: SinkStatus, notes: &NotesByNode) -> SinkStatus {
    if let Some(error) = last_error(notes, &sink.name) {
        (sink.state, sink.lagging) = (sink.state.min(SinkHealth::Failing), false);
        sink.last_error = Some(error.clone());
    }
    sink
}

fn last_error<'a>(notes: &'a NotesByNode, sink: &str) -> Option<&'a LastError> {
    let errors = notes.values().filter_map(|it| it.failing_sinks.get(sink));
    errors.max_by_key(|error| error.at)
}

/// ` on nodes 1 and 2`, or nothing on SQLite.
fn on_nodes(notes: &NotesByNode, is_affected: impl Fn(&Notes) -> bool) -> String {
    let affected = notes.iter().filter(|(_, notes)| is_affected(notes));
    let ids = Vec::from_iter(affected.filter_map(|(id, _)| *id));
    match ids.len() {
        0 => String::new(),
        1 => format!(" on node {}", ids[0]),
        count => format!(" on nodes {}", names(ids, count)),
    }
}

fn out_of_files(notes: &NotesByNode) -> Option<Problem> {
    let summary = format!(
        "The service has too many open files{}, so deliveries are delayed, and new connections can time out.",
        on_nodes(notes, |it| it.is_out_of_files)
    );
    let advice = "Raise its hard limit of open files, such as systemd's LimitNOFILE, and restart it. \
                  The delayed deliveries use no attempts.";
    let is_affected = notes.values().any(|it| it.is_out_of_files);
    is_affected.then(|| Problem::new(Kind::OutOfFiles, Level::Warning, summary, advice))
}

fn failed_reload(notes: &NotesByNode) -> Option<Problem> {
    let error = notes.values().find_map(|it| it.reload_error.as_deref())?;
    let summary = format!(
        "The last reload failed{}, so the previous configuration and its secrets are still in effect.",
        on_nodes(notes, |it| it.reload_error.is_some())
    );
    let advice = format!(
        "{}. Correct the cause, and reload again.",
        error.trim_end_matches('.')
    );
    Some(Problem {
        command: Some("dispatcher check".to_owned()),
        ..Problem::new(Kind::ReloadFailed, Level::Warning, summary, advice)
    })
}

fn pending_restart(notes: &NotesByNode) -> Option<Problem> {
    let sections = notes.values().flat_map(|it| &it.pending_sections);
    let sections = BTreeSet::from_iter(sections.map(|name| format!("[{name}]")));
    let summary = format!(
        "The changes to {} are not in effect{}.",
        names(&sections, sections.len()),
        on_nodes(notes, |it| !it.pending_sections.is_empty())
    );
    let advice = "They require a restart. Restart the service, or undo them and reload.";
    (!sections.is_empty())
        .then(|| Problem::new(Kind::RestartRequired, Level::Warning, summary, advice))
}

/// Not a warning, because a file may be deployed well before its reload.
fn pending_reload(notes: &NotesByNode) -> Option<Problem> {
    let summary = format!(
        "The configuration file has changed{}, but is not reloaded.",
        on_nodes(notes, |it| it.is_file_edited)
    );
    let advice = "To apply it, send SIGHUP to the service, or restart it.";
    notes.values().any(|it| it.is_file_edited).then(|| Problem {
        command: Some("dispatcher check".to_owned()),
        ..Problem::new(Kind::ReloadRequired, Level::Info, summary, advice)
    })
}

fn broken_elsewhere(notes: &NotesByNode, broken: &[Broken]) -> Option<Problem> {
    let mut tenants = BTreeSet::from_iter(notes.values().flat_map(|it| &it.broken_tenants));
    for own in broken {
        tenants.remove(&own.tenant);
    }
    let summary = format!(
        "Cannot load the definitions of {}{}, so only the other nodes deliver their hooks.",
        names(&tenants, tenants.len()),
        on_nodes(notes, |it| it
            .broken_tenants
            .iter()
            .any(|name| tenants.contains(name)))
    );
    let advice = "The status of such a node shows the cause.";
    (!tenants.is_empty()).then(|| Problem {
        command: Some("dispatcher nodes".to_owned()),
        count: tenants.len() as i64,
        ..Problem::new(Kind::Broken, Level::Warning, summary, advice).with_tenants(&tenants)
    })
}

fn failing_notifications(notes: &NotesByNode, sink: &str) -> Option<Problem> {
    let summary = format!(
        "Notifications to {sink} fail{}.",
        on_nodes(notes, |it| it.failing_sinks.contains_key(sink))
    );
    let advice = format!(
        "{} Correct the sink, and reload.",
        cause(sink, last_error(notes, sink)?)
    );
    let problem = Problem::new(Kind::NotificationFailing, Level::Warning, summary, advice);
    Some(Problem {
        command: Some("dispatcher check --live".to_owned()),
        ..problem.with_sinks([sink])
    })
}
