//! A configuration as people may see it: what is not known to be harmless is hidden.

use dispatch_api::plugin::Registry;
use serde_json::{Map, Value};
use url::Url;

use super::delivery;

/// Stands for what is not shown.
pub(crate) const REDACTED: &str = "[REDACTED]";

/// The keys outside of sinks whose texts are shown.
const SHOWN: &str = "dedupe encoding forward_headers hash header instance ip json keep location mode on_verify_failure param parse port \
    prefix region secret_decode sig_key sig_prefix signature_header signed sinks tenant timestamp_header type url version";

/// Hides the secrets of a configuration file: all that is no option of a plugin, or is marked
/// `writeOnly` there, and elsewhere the texts of all keys that are not known to be harmless.
pub(super) fn file(file: &mut Value, registry: &Registry) {
    for (name, section) in file.as_object_mut().into_iter().flatten() {
        match (&**name, section) {
            ("sinks", Value::Object(sinks)) => {
                let sinks = sinks.values_mut();
                sinks.for_each(|sink| hide_sink(sink, "kind", registry));
            }
            (_, section) => hide_texts(section),
        }
    }
    hide_in_urls(file);
}

/// Hides the secrets of a source and its sinks, as the API takes them.
pub(crate) fn source(spec: &mut Map<String, Value>, registry: &Registry) {
    let sinks = spec.get_mut("sinks").and_then(Value::as_array_mut);
    for sink in sinks.into_iter().flatten() {
        hide_sink(sink, "type", registry);
    }
    let mut source = Value::Object(std::mem::take(spec));
    hide_texts(&mut source);
    hide_in_urls(&mut source);
    if let Value::Object(source) = source {
        *spec = source;
    }
}

fn hide_texts(table: &mut Value) {
    for (key, value) in table.as_object_mut().into_iter().flatten() {
        match value {
            Value::Object(_) => hide_texts(value),
            Value::Bool(_) | Value::Number(_) => {}
            _ if SHOWN.split(' ').any(|shown| shown == key) => {}
            _ => *value = REDACTED.into(),
        }
    }
}

/// `kind` names the key that holds the plugin's.
fn hide_sink(sink: &mut Value, kind: &str, registry: &Registry) {
    let name = sink[kind].as_str().unwrap_or_default().to_owned();
    if name == "configured" {
        return;
    }
    let mut plugins = registry.plugins();
    let schema = plugins.find(|plugin| plugin.kind == name);
    let schema = schema.map_or(Value::Null, |plugin| (plugin.schema)());
    if let Value::Object(options) = sink {
        let options = options.iter_mut().filter(|(key, _)| *key != kind);
        for (key, value) in options {
            let option = &schema["properties"][key];
            let is_delivery_option = option.is_null() && delivery::KEYS.contains(&key.as_str());
            if !is_delivery_option {
                hide_option(value, option, &schema);
            }
        }
    }
}

fn hide_option(value: &mut Value, schema: &Value, root: &Value) {
    let is_shown = schema.is_object() && schema["writeOnly"] != true;
    match value {
        Value::Object(members) if is_shown => {
            let inner = referenced(schema, root).unwrap_or(&Value::Null);
            let members = members.iter_mut();
            members.for_each(|(key, value)| hide_option(value, &inner["properties"][key], root));
        }
        _ if is_shown => {}
        _ => *value = REDACTED.into(),
    }
}

/// Hides passwords and the values of queries.
fn hide_in_urls(value: &mut Value) {
    match value {
        Value::String(text) if text.contains("://") => {
            let Ok(mut url) = Url::parse(text) else {
                // Such as a list of servers.
                *text = REDACTED.to_owned();
                return;
            };
            if url.password().is_some() {
                let _ = url.set_password(Some("REDACTED"));
            }
            if url.query().is_some() {
                url.set_query(Some("REDACTED"));
            }
            if url.password().is_some() || url.query().is_some() {
                *text = url.into();
            }
        }
        Value::Array(items) => items.iter_mut().for_each(hide_in_urls),
        Value::Object(members) => members.values_mut().for_each(hide_in_urls),
        _ => {}
    }
}

/// The schema of a table of options, directly or as one of two alternatives.
pub(crate) fn referenced<'a>(option: &Value, root: &'a Value) -> Option<&'a Value> {
    let target = |schema: &Value| {
        let pointer = schema.get("$ref")?.as_str()?.strip_prefix('#')?;
        root.pointer(pointer)
    };
    target(option).or_else(|| {
        let alternatives = option.get("anyOf")?.as_array()?;
        alternatives.iter().find_map(target)
    })
}
