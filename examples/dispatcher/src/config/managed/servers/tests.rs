//! These tests only validate options. They open no connection, and query no DNS server.

use dispatch_api::plugin::{HostServices, Registry};
use serde_json::json;

use super::*;
use crate::config::{Config, ConfigFile, SinkFactory};

const FILE: &str = r#"
sources = {}
managed_sinks.allow_endpoints = ["http://10.0.0.1", "nats://Listed.test:1", "[fc00::1]:2"]
sinks.queue = { kind = "sqs", region = "us-east-1", queue_url = "http://{tenant_id}.file.test/0/a" }
sinks.hook = { kind = "http", url = "http://10.0.0.2", allow_private = true }
"#;

fn fake_lookup(host: &str) -> Vec<IpAddr> {
    let addresses = match host {
        "public.test" => "1.1.1.1",
        "mixed.test" => "1.1.1.1 10.0.0.3",
        "unknown.test" => "",
        _ if host.ends_with(".test") => "10.0.0.3",
        _ => return look_up(host),
    };
    let addresses = addresses.split_whitespace();
    addresses.map(|it| it.parse().unwrap()).collect()
}

fn parse(file: &str) -> Result<Config, Problems> {
    let services = HostServices::new().with_environment(|_| None);
    ConfigFile::parse(file, services)?.build(&factory())
}

fn factory() -> SinkFactory {
    SinkFactory::new(&Registry::linked().unwrap())
}

/// Checks a request for a source of `acme`, and returns its problems.
fn problems_of(sink: &Value, stored: &Value) -> String {
    let compiler = Compiler::new(parse(FILE).unwrap().definitions, factory());
    let [spec, stored] = [sink, stored].map(|it| Spec::from_iter([("sinks".into(), json!([it]))]));
    let key = ConfigKey::source("acme", "shop");
    let checked = compiler.check_servers_with(&key, &spec, Some(&stored), fake_lookup);
    checked.err().unwrap_or_default().to_string()
}

fn sqs(server: &str) -> Value {
    json!({"type": "sqs", "region": "us-east-1", "queue_url": format!("http://{server}/0/hooks")})
}

#[test]
fn a_server_must_be_public_or_named() {
    for (server, problem) in [
        ("1.1.1.1:1", None),
        ("public.test:1", None),
        ("127.0.0.1:1", Some(PRIVATE)),
        ("localhost:1", Some(PRIVATE)),
        ("127.1:1", Some(PRIVATE)),
        ("2130706433:1", Some(PRIVATE)),
        ("0x7f.1:1", Some(PRIVATE)),
        ("[::1]:1", Some(PRIVATE)),
        ("[::ffff:127.0.0.1]:1", Some(PRIVATE)),
        ("private.test:1", Some(PRIVATE)),
        ("mixed.test:1", Some(PRIVATE)),
        ("unknown.test:1", Some(UNRESOLVED)),
        ("10.0.0.1:80", None),
        ("10.0.0.1:81", Some(PRIVATE)),
        ("listed.TEST:1", None),
        ("[fc00::1]:2", None),
        // Only a sink of another kind names it.
        ("10.0.0.2:80", Some(PRIVATE)),
    ] {
        let url = format!("http://{server}");
        let (mut endpoint, mut proxy) = (sqs("public.test"), sqs("public.test"));
        (endpoint["endpoint"], proxy["http"]) = (json!(url), json!({ "proxy": url }));
        let list = ["public.test", server];
        let nats = json!({"kind": "nats", "servers": list, "subject": "hooks"});
        let kafka = json!({"kind": "kafka", "brokers": list, "topic": "hooks"});

        let sinks = [
            (sqs(server), "queue_url"),
            (endpoint, "endpoint"),
            (proxy, "http.proxy"),
        ]
        .into_iter()
        .chain(cfg!(feature = "nats").then_some((nats, "servers[1]")))
        .chain(cfg!(feature = "kafka").then_some((kafka, "brokers[1]")));
        for (sink, option) in sinks {
            let expected = problem.map(|text| format!("sinks[0].{option}: {text}"));
            let found = problems_of(&sink, &Value::Null);
            assert_eq!(found, expected.unwrap_or_default(), "{sink}");
            assert_eq!(problems_of(&sink, &sink), "", "{sink}");
        }
    }
}

#[test]
fn a_sink_of_the_file_or_a_stored_one_names_its_own_server_only() {
    let http = json!({"kind": "http", "url": "http://10.0.0.3", "allow_private": true});
    for (server, stored, is_allowed) in [
        ("acme.file.test", Value::Null, true),
        ("{tenant_id}.file.test", Value::Null, true),
        ("globex.file.test", Value::Null, false),
        ("10.0.0.3", sqs("10.0.0.3:80"), true),
        ("10.0.0.3", sqs("10.0.0.3:81"), false),
        ("10.0.0.3", sqs("10.0.0.4"), false),
        ("10.0.0.3", http, false),
    ] {
        let found = problems_of(&sqs(server), &stored);
        assert_eq!(found.is_empty(), is_allowed, "{server}, {stored}: {found}");
    }
}

#[test]
fn an_allowed_endpoint_needs_a_host_and_a_port() {
    for endpoint in ["", "host", "nats://host", "http://", "://host:1"] {
        let file = FILE.replace("http://10.0.0.1", endpoint);
        let error = parse(&file).err().unwrap_or_default().to_string();
        let expected = "managed_sinks.allow_endpoints[0]: expected a URL";
        assert!(error.starts_with(expected), "{endpoint}: {error}");
    }
}

#[test]
fn a_lookup_that_hangs_has_no_result() {
    let hang = |_: &str| loop {
        thread::park();
    };
    assert!(resolve(["a.test".to_owned()].into(), hang, Duration::ZERO).is_empty());
}
