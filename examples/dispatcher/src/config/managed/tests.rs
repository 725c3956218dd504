use std::cell::Cell;

use dispatch_api::plugin::{HostServices, Registry, SinkPlugin};
use dispatch_api::routes::TenantRoutes;
use serde_json::json;

use super::*;
use crate::config::{Config, ConfigFile};
use crate::log_sink;

const FILE: &str = r#"
sources.github.verify.type = 'none'
sources.github.sinks = ["main"]
sinks.main = { kind = "test", subject = "main" }
sinks."acme:taken" = { kind = "log" }
"#;

thread_local! {
    static BUILDS: Cell<usize> = const { Cell::new(0) };
}

static PLUGIN: SinkPlugin = SinkPlugin::new(
    "test",
    "",
    || {
        json!({"properties": {
            "subject": {"x-destination": "address", "x-template": "tenant"},
            "server": {"x-destination": "server"},
        }})
    },
    |options, services| {
        assert_ne!(options["subject"], "panic");
        BUILDS.set(BUILDS.get() + 1);
        (log_sink::PLUGIN.build)(&json!({}), services)
    },
);

fn factory() -> SinkFactory {
    let linked = Registry::linked().unwrap();
    SinkFactory::new(&Registry::with(linked.plugins().chain([&PLUGIN])).unwrap())
}

fn parse(text: &str, factory: &SinkFactory) -> Config {
    let file = ConfigFile::parse(text, HostServices::new()).unwrap();
    file.build(factory).unwrap()
}

fn spec(sinks: Value) -> Spec {
    Spec::from_iter([("sinks".to_owned(), sinks)])
}

fn load(key: &ConfigKey, sinks: Value) -> Compiled {
    Compiler::new(parse(FILE, &factory()).definitions, factory()).load(key, &spec(sinks))
}

fn names(compiled: &Compiled) -> Vec<&str> {
    compiled.sinks.iter().map(NamedSink::name).collect()
}

/// Stored deliveries refer to their sinks by these names.
#[test]
fn sink_names_are_stable() {
    let source = ConfigKey::source("acme", "shop");
    for (sink, name) in [
        (json!({"type": "log"}), "log-e3b0c442"),
        (json!({"kind": "log"}), "log-e3b0c442"),
        (json!({"kind": "log", "name": "out"}), "out"),
        (json!({"type": "http", "url": "a"}), "http-ca978112"),
        (
            json!({"type": "http", "url": "a", "secret": "new"}),
            "http-ca978112",
        ),
        (json!({"type": "http", "url": "b"}), "http-3e23e816"),
        (json!({"type": "sqs", "queue_url": "a"}), "sqs-ca978112"),
        (json!({"type": "nats", "subject": "a"}), "nats-ca978112"),
        (json!({"type": "kafka", "topic": "a"}), "kafka-ca978112"),
    ] {
        let sinks = json!([sink, {"type": "configured", "name": "main"}]);
        let of_tenant = load(&ConfigKey::tenant("acme"), sinks.clone());
        assert_eq!(names(&of_tenant), [&format!("acme:{name}"), "main"]);
        let of_source = load(&source, sinks);
        assert_eq!(names(&of_source), [&format!("acme.shop.{name}"), "main"]);
    }
}

#[test]
fn one_subject_on_two_servers_gets_two_names_in_either_order() {
    let key = ConfigKey::source("acme", "shop");
    let at = |server| json!({"kind": "test", "subject": "hooks", "server": server});
    let forward = load(&key, json!([at("a"), at("b")]));
    let backward = load(&key, json!([at("b"), at("a")]));
    let (forward, backward) = (names(&forward), names(&backward));
    assert_ne!(forward[0], forward[1]);
    assert_eq!(forward, [backward[1], backward[0]]);
}

#[test]
fn a_name_of_the_file_cannot_be_taken_over() {
    let sinks = json!([{"kind": "log", "name": "taken"}]);
    let compiled = load(&ConfigKey::tenant("acme"), sinks);
    assert!(compiled.sinks.is_empty());
    assert_eq!(
        compiled.problems.to_string(),
        "sinks[0].name: `acme:taken` is also the name of a sink in the configuration file"
    );
}

#[test]
fn a_panicking_plugin_breaks_only_its_own_sink() {
    let sinks = json!([{"kind": "test", "name": "out", "subject": "panic"}, "main"]);
    let compiled = load(&ConfigKey::tenant("acme"), sinks);
    assert_eq!(names(&compiled), ["acme:out", "main"]);
    assert_eq!(
        compiled.problems.to_string(),
        "sinks[0]: the plugin panicked while reading these options"
    );
}

#[tokio::test]
async fn only_changed_sinks_are_built() {
    let key = ConfigKey::source("acme", "shop");
    let own = |subject| json!(["main", {"kind": "test", "name": "out", "subject": subject}]);
    let stored = load(&key, own("{tenant_id}")).routes;
    let routes = Arc::new(TenantRoutes::new(stored));
    let changed_file = FILE.replace(r#"subject = "main""#, r#"subject = "other""#);
    for (file, subject, builds) in [
        (FILE, "{tenant_id}", 0),
        (FILE, "changed", 1),
        (&*changed_file, "{tenant_id}", 1),
    ] {
        BUILDS.set(0);
        let factory = factory().reusing(&routes);
        let compiler = Compiler::new(parse(file, &factory).definitions, factory);
        let mut request = spec(own(subject));
        request.insert("verify".to_owned(), json!({"type": "none"}));
        compiler.validate(&key, &request).unwrap();
        compiler.load(&key, &spec(own(subject)));
        assert_eq!(BUILDS.get(), builds, "{subject}");
    }
}
