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
    if let Some(url) = file.pointer_mut("/store/url") {
        hide_connection_string(url);
    }
    hide_in_urls(file);
}

/// Hides the libpq connection strings whose password a URL parser would not find: `keyword=value`
/// lists, and URLs with a `/`, `?` or `#` in the password.
fn hide_connection_string(value: &mut Value) {
    let text = value.as_str().unwrap_or_default();
    let is_opaque = match Url::parse(text) {
        Ok(url) if url.scheme() == "sqlite" => false,
        Ok(url) => url.fragment().is_some() || (text.contains('@') && url.username().is_empty()),
        Err(_) => text.contains('='),
    };
    if is_opaque {
        *value = REDACTED.into();
    }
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn redacted(mut config: Value) -> Value {
        file(&mut config, &Registry::linked().unwrap());
        config
    }

    #[test]
    fn a_store_url_is_shown_without_its_password() {
        for (url, shown) in [
            ("sqlite:a@b=c.db", "sqlite:a@b=c.db"),
            ("${DATABASE_URL}", "${DATABASE_URL}"),
            ("postgres://u@h/d", "postgres://u@h/d"),
            ("postgres://u:secret@h/d", "postgres://u:REDACTED@h/d"),
            ("postgres://h/d?password=secret", "postgres://h/d?REDACTED"),
            ("postgres://h/d?password=a#secret", REDACTED),
            ("postgres://u:secret@a:1,b:2/d", REDACTED),
            ("postgres://u:1/secret@h/d", REDACTED),
            ("host=h password=secret", REDACTED),
        ] {
            let config = redacted(json!({"store": {"url": url}}));
            assert_eq!(config["store"]["url"], shown, "{url}");
        }
    }

    #[test]
    fn a_file_shows_only_what_is_known_to_be_harmless() {
        let config = |secret: Value| {
            json!({
                "admin": {"port": 1, "auth": {"tokens": secret}},
                "sources": {"a": {"verify": {"type": "github", "secret": secret}, "sinks": ["queue"], "unknown": secret}},
                "sinks": {
                    "queue": {
                        "kind": "sqs", "region": "eu-west-1", "ordered": true,
                        "secret_access_key": secret, "session_token": secret, "unknown": secret,
                        "assume_role": {"session_name": "name", "external_id": secret},
                    },
                    "stream": {"kind": "nats", "subject": "a", "password": secret, "token": secret},
                    "other": {"kind": "unknown", "region": secret},
                },
            })
        };
        for secret in [json!("secret"), json!(["new", "old"])] {
            assert_eq!(redacted(config(secret)), config(REDACTED.into()));
        }
    }

    #[test]
    fn an_api_managed_source_hides_its_own_secrets_and_those_of_its_sinks() {
        let spec = |secret: &str| {
            json!({
                "verify": {"type": "token", "location": "bearer", "secret": secret},
                "sinks": [
                    {"type": "configured", "name": "main"},
                    {"type": "http", "timeout_ms": 1, "url": secret, "secret": secret, "headers": secret},
                ],
            })
        };
        let mut shown = spec("secret");
        source(shown.as_object_mut().unwrap(), &Registry::linked().unwrap());
        assert_eq!(shown, spec(REDACTED));
    }
}
