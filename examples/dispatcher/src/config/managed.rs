//! Sources that the API made, as a part of the configuration.

use dispatch_api::plugin::Problems;
use serde_json::{Map, Value, json};
use sha2::{Digest as _, Sha256};

use crate::store::MadeSource;

impl MadeSource {
    /// Writes it into a configuration, as if it stood in the file.
    pub(super) fn add_to(&self, file: &mut Value, problems: &mut Problems) {
        let (id, mut source) = (self.id(), self.spec.clone());
        let path = format!("sources.{id}");
        if has_redacted(&Value::Object(source.clone())) {
            let text =
                "what was read back is not whole: give the secrets anew in the place of REDACTED";
            problems.add(&path, text);
        }
        let Some(Value::Array(sinks)) = source.remove("sinks") else {
            return problems.add(format!("{path}.sinks"), "at least one is needed");
        };
        let mut names = Vec::new();
        for sink in sinks {
            let Value::Object(mut sink) = sink else {
                problems.add(format!("{path}.sinks"), "expected objects with a `type`");
                continue;
            };
            let kind = sink.remove("type").unwrap_or_default();
            if kind == "configured" {
                names.push(sink.remove("name").unwrap_or_default());
                continue;
            }
            let name = format!("{id}.{}", name_of(&kind, &sink));
            sink.insert("kind".to_owned(), kind);
            if let Some(sinks) = table(file, "sinks") {
                sinks.insert(name.clone(), sink.into());
            }
            names.push(name.into());
        }
        source.insert("sinks".to_owned(), names.into());
        source.insert("tenant".to_owned(), json!(self.tenant));
        if let Some(sources) = table(file, "sources") {
            sources.insert(id, source.into());
        }
    }
}

/// Names a sink by its plugin and destination: what waits for it must not go elsewhere when others
/// come or go.
fn name_of(kind: &Value, options: &Map<String, Value>) -> String {
    let destination = ["queue_url", "url", "subject", "topic"];
    let destination = destination
        .iter()
        .find_map(|key| options.get(*key)?.as_str());
    let digest = Sha256::digest(destination.unwrap_or_default());
    let kind = kind.as_str().unwrap_or("sink");
    format!("{kind}-{}", hex::encode(&digest[..4]))
}

/// A table of the file. `None`: something else stands there, which has its own problem.
fn table<'a>(file: &'a mut Value, name: &str) -> Option<&'a mut Map<String, Value>> {
    let table = file.as_object_mut()?.entry(name);
    table.or_insert_with(|| json!({})).as_object_mut()
}

fn has_redacted(value: &Value) -> bool {
    match value {
        Value::String(text) => text.contains("REDACTED"),
        Value::Array(items) => items.iter().any(has_redacted),
        Value::Object(members) => members.values().any(has_redacted),
        _ => false,
    }
}

#[cfg(test)]
mod tests;
