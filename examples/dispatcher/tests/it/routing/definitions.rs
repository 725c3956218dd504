//! Writes files and lists of sinks as the service reads them.

use std::net::SocketAddr;

use serde_json::{Value, json};

use super::destinations::ORDERED_HEADER;
use super::operation::{Entry, File, Filter, Options, Target};

/// Holds the address of the destinations.
#[derive(Clone, Copy)]
pub(crate) struct Definitions(pub SocketAddr);

impl Definitions {
    pub(crate) fn file(self, file: &File) -> Value {
        let list = |entries: &[Entry]| -> Value {
            let entries = entries.iter().map(|entry| {
                let mut entry = self.entry(entry);
                entry.as_object_mut().unwrap().remove("kind");
                entry
            });
            entries.collect()
        };
        let mut routes = json!({"sinks": {}, "sources": {}, "tenants": {}});
        for (name, options) in &file.sinks {
            routes["sinks"][name] = self.sink(*options);
        }
        for (name, entries) in &file.sources {
            routes["sources"][name] = source(list(entries));
        }
        for (name, entries) in &file.tenants {
            routes["tenants"][name] = match entries {
                Some(entries) => json!({"sinks": list(entries)}),
                None => json!({}),
            };
        }
        routes
    }

    pub(crate) fn tenant(self, entries: Option<&[Entry]>) -> Value {
        json!({"sinks": entries.map(|entries| self.list(entries))})
    }

    pub(crate) fn source(self, entries: &[Entry]) -> Value {
        source(self.list(entries))
    }

    fn list(self, entries: &[Entry]) -> Value {
        entries.iter().map(|entry| self.entry(entry)).collect()
    }

    fn entry(self, entry: &Entry) -> Value {
        let mut value = match entry.target {
            Target::File(_) => json!({"kind": "configured"}),
            Target::Own(_, options) => self.sink(options),
            Target::Unnamed(url) => self.sink(Options {
                url,
                is_ordered: false,
            }),
        };
        if let Target::File(name) | Target::Own(name, _) = entry.target {
            value["name"] = name.into();
        }
        match entry.filter {
            Filter::All => {}
            Filter::Only(event) => value["filter"] = json!({"event_type": event}),
            Filter::Except(event) => value["filter"] = json!({"not": {"event_type": event}}),
        }
        value
    }

    fn sink(self, options: Options) -> Value {
        // A header rebuilds the sink. Without it, `U1` tests a change of order on a running sink.
        let is_marked = options.is_ordered && options.url.0 != 1;
        let headers = match is_marked {
            true => json!({ ORDERED_HEADER: "true" }),
            false => json!({}),
        };
        json!({
            "kind": "http",
            "url": format!("http://{}/{}", self.0, options.url.0),
            "allow_private": true,
            "headers": headers,
            "ordered": options.is_ordered,
        })
    }
}

fn source(sinks: Value) -> Value {
    json!({
        "verify": {"type": "none"}, "dedupe": {"json": "key"}, "event_type": {"json": "type"},
        "sinks": sinks,
    })
}
