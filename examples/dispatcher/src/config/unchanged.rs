//! `keep_unchanged`: gives the sinks of a request the secrets that a response had redacted.

use dispatch_api::__private::DeliveryKeys;
use dispatch_api::plugin::Registry;
use serde_json::Value;

use super::redact;
use super::sinks::kind_of;
use crate::model::Spec;

/// A sink's table, split by what a change could do with its secrets.
#[derive(PartialEq)]
struct Parts {
    /// The filter and the delivery options, which the plugin never sees.
    editable: Spec,
    /// A change of any of these could send a secret to another destination.
    fixed: Spec,
}

impl Parts {
    fn of(sink: &Value, registry: &Registry) -> Option<Self> {
        let table = sink.as_object()?;
        let schema = kind_of(table, registry).and_then(|kind| registry.schema(kind.as_str()?));
        let (editable, fixed) = table.clone().into_iter().partition(|(key, _)| {
            (key == "filter" || DeliveryKeys::NAMES.contains(&key.as_str()))
                && schema.is_some_and(|schema| !schema.has_option(key))
        });
        Some(Self { editable, fixed })
    }
}

/// Restores each sink of `request` that matches the redacted form of exactly one sink of `stored`.
pub(crate) fn restore_sinks(request: &mut Spec, stored: &Spec, registry: &Registry) {
    let split = |spec: &Spec| {
        let sinks = spec.get("sinks").and_then(Value::as_array).into_iter();
        Vec::from_iter(sinks.flatten().filter_map(|sink| Parts::of(sink, registry)))
    };
    let (shown, originals) = (
        split(&redact::spec(stored.clone(), registry)),
        split(stored),
    );
    let only = |is_match: &dyn Fn(&Parts) -> bool| {
        let mut matches = shown.iter().zip(&originals).filter(|(it, _)| is_match(it));
        let (_, original) = matches.next()?;
        matches.next().is_none().then_some(original)
    };

    let sinks = request.get_mut("sinks").and_then(Value::as_array_mut);
    for sink in sinks.into_iter().flatten() {
        // Sinks without names may differ only in their filters once they are redacted.
        if let Some(sent) = Parts::of(sink, registry)
            && let Some(original) =
                only(&|it| *it == sent).or_else(|| only(&|it| it.fixed == sent.fixed))
        {
            let members = original.fixed.clone().into_iter().chain(sent.editable);
            *sink = Value::Object(members.collect());
        }
    }
}

#[cfg(test)]
mod tests {
    use dispatch_api::plugin::REDACTED;
    use serde_json::json;

    use super::*;

    fn restored(stored: &Value, sent: &Value) -> Value {
        let spec = |sinks: &Value| Spec::from_iter([("sinks".to_owned(), sinks.clone())]);
        let mut request = spec(sent);
        restore_sinks(&mut request, &spec(stored), &Registry::linked().unwrap());
        request["sinks"].clone()
    }

    fn http(url: &str, secret: &str, more: &Value) -> Value {
        let mut sink = more.clone();
        (sink["kind"], sink["url"], sink["secret"]) = ("http".into(), url.into(), secret.into());
        sink
    }

    #[test]
    fn only_filters_and_delivery_options_may_differ() {
        let before = json!({"name": "out", "concurrency": 2, "timeout_ms": 5});
        let stored = json!([http("https://a.example", "s", &before)]);
        for (key, value, is_restored) in [
            ("concurrency", json!(2), true),
            ("concurrency", json!("auto"), true),
            ("concurrency", Value::Null, true),
            ("filter", json!({"event_type": "paid"}), true),
            ("ordered", json!(true), true),
            ("ordering_key", json!({"json": "id"}), true),
            ("rate_limit", json!({"rate": 5}), true),
            ("name", json!("other"), false),
            ("timeout_ms", json!(6), false),
            ("timeout_ms", Value::Null, false),
            ("proxy", json!("http://b.example"), false),
            ("allow_private", json!(true), false),
        ] {
            let mut after = before.clone();
            after[key] = value;
            after.as_object_mut().unwrap().retain(|_, it| !it.is_null());
            let sent = json!([http(REDACTED, REDACTED, &after)]);
            let expected = match is_restored {
                true => json!([http("https://a.example", "s", &after)]),
                false => sent.clone(),
            };
            assert_eq!(restored(&stored, &sent), expected, "{after}");
        }
        let redirected = json!([http("https://b.example", REDACTED, &before)]);
        assert_eq!(restored(&stored, &redirected), redirected);
    }

    #[test]
    fn a_sink_that_matches_several_gets_no_secret() {
        let [a, b, c] = ["a", "b", "c"].map(|it| json!({"filter": {"event_type": it}}));
        let first = http("https://a.example", "1", &a);
        let stored = json!([first, http("https://b.example", "2", &b)]);
        let edited = http(REDACTED, REDACTED, &c);
        let sent = json!([http(REDACTED, REDACTED, &a), edited]);
        assert_eq!(restored(&stored, &sent), json!([first, edited]));
    }
}
