//! Tests the plugin through the registries, as a host uses it.

use std::sync::Arc;

use dispatch_api::consume::SourceRegistry;
use dispatch_api::plugin::{HostServices, Registry, Restrictions};
use rdkafka::Message as _;
use serde_json::{Value, json};

use crate::consuming::next;
use crate::support::{Cluster, TOPIC, ctx, envelope_of};

fn options(properties: Value) -> Value {
    json!({"brokers": ["127.0.0.1:9092"], "topic": TOPIC, "properties": properties})
}

#[test]
fn the_schema_declares_identity_template_and_secrets() {
    let registry = Registry::linked().unwrap();
    let schema = registry.schema("kafka").unwrap();
    let original = options(json!({"ssl.key.pem": "canary"}));
    for (key, value, is_same) in [
        ("topic", json!("other"), false),
        ("brokers", json!(["127.0.0.1:9093"]), false),
        ("timeout_ms", json!(900), true),
        ("properties", json!({"linger.ms": 1}), true),
    ] {
        let mut changed = original.clone();
        changed[key] = value;
        assert_eq!(
            schema.identity(&changed) == schema.identity(&original),
            is_same,
            "{key}"
        );
    }

    let mut template = original;
    template["topic"] = "hooks.{tenant_id}".into();
    let mut expanded = schema.for_tenant(&template, "acme").unwrap();
    schema.redact(&mut expanded);
    assert_eq!(expanded["topic"], "hooks.acme");
    assert!(!expanded.to_string().contains("canary"));
}

#[test]
fn a_restricted_sink_cannot_use_the_files_or_programs_of_the_host() {
    let registry = Registry::linked().unwrap();
    let [allowed, other] = [(); 2].map(|()| tempfile::NamedTempFile::new().unwrap());
    let mut restrictions = Restrictions::new();
    restrictions.allow_path(allowed.path());
    let restricted = HostServices::new().with_restrictions(restrictions);
    for (properties, is_allowed) in [
        (json!({"ssl.ca.location": allowed.path()}), true),
        (json!({"ssl.ca.location": "probe"}), true),
        (json!({"ssl.key.location": other.path()}), false),
        (json!({"ssl.engine.location": allowed.path()}), false),
        (json!({"sasl.kerberos.principal": "dispatcher"}), false),
    ] {
        let options = options(properties);
        registry
            .build("kafka", &options, &HostServices::new())
            .unwrap();
        let built = registry.build("kafka", &options, &restricted);
        assert_eq!(built.is_ok(), is_allowed, "{options}");
    }
}

#[test]
fn a_renewed_certificate_changes_the_sink_key() {
    let registry = Registry::linked().unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    let options = options(json!({"ssl.certificate.location": file.path()}));
    let key = || {
        registry
            .key("kafka", &options, &HostServices::new())
            .unwrap()
    };
    let before = key();
    assert_eq!(key(), before);
    std::fs::write(file.path(), "renewed").unwrap();
    assert_ne!(key(), before);
}

#[tokio::test]
async fn an_empty_raw_body_is_not_a_tombstone() {
    let cluster = Cluster::start(1);
    let sink = cluster
        .built(&json!({"format": "raw", "timeout_ms": 20_000}))
        .sink;
    sink.deliver(&envelope_of(""), &ctx()).await.unwrap();
    assert_eq!(cluster.stored(1)[0].payload(), Some(&b""[..]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_source_built_by_kind_retries_and_dead_letters_a_raw_record() {
    let cluster = Cluster::start(1);
    cluster.mock.create_topic("dead", 1, 1).unwrap();
    let sink = cluster
        .built(&json!({"format": "raw", "timeout_ms": 20_000}))
        .sink;
    let hook = envelope_of("a,b").with_content_type("text/csv");
    sink.deliver(&hook, &ctx()).await.unwrap();

    let open = async |mut options: Value| {
        options["brokers"] = json!([cluster.mock.bootstrap_servers()]);
        options["group"] = options["topic"].clone();
        options["timeout_ms"] = 20_000.into();
        let registry = SourceRegistry::linked().unwrap();
        let source = registry.build("kafka", &options, &HostServices::new());
        source.unwrap().open().await.unwrap()
    };
    let workers = open(json!({"topic": TOPIC, "max_attempts": 2, "dead_letter": "dead"})).await;
    let dead = open(json!({"topic": "dead", "retry_without_limit": true})).await;
    for (subscription, attempt) in [(&workers, 1), (&workers, 2), (&dead, 1)] {
        let delivery = next(&**subscription).await;
        let received = delivery.received();
        assert_eq!(received.body(), "a,b");
        assert_eq!(received.group(), Some("acme/github"));
        assert_eq!(received.redelivery_count(), Some(attempt));
        let content_type = ("content_type".to_owned(), "text/csv".into());
        assert!(received.attributes().contains(&content_type));
        delivery.retry().await.unwrap();
    }
}

#[test]
fn kerberos_counts_as_the_host_identity() {
    let mut restrictions = Restrictions::new();
    restrictions.deny_host_identity();
    let services = HostServices::new().with_restrictions(restrictions);
    for (mut properties, is_denied) in [
        (json!({}), true),
        (json!({"sasl.mechanisms": "GSSAPI"}), true),
        (json!({"sasl.mechanism": "PLAIN"}), false),
    ] {
        properties["security.protocol"] = json!("sasl_plaintext");
        let options = options(properties);
        let built = Registry::linked()
            .unwrap()
            .build("kafka", &options, &services);
        let denied = built.is_err_and(|error| error.to_string().contains("Kerberos identity"));
        assert_eq!(denied, is_denied, "{options}");
    }
}

#[tokio::test]
async fn a_source_built_by_kind_needs_a_limit_or_the_choice_to_have_none() {
    let cluster = Cluster::start(1);
    cluster.mock.create_topic("dead", 1, 1).unwrap();
    let missing = Err("AttemptLimitMissing".to_owned());
    for (mut options, has_retry_sink, expected) in [
        (json!({}), false, missing.clone()),
        (json!({"retry_without_limit": false}), false, missing),
        (json!({"retry_without_limit": true}), false, Ok(())),
        (
            json!({"max_attempts": 3, "dead_letter": "dead"}),
            false,
            Ok(()),
        ),
        (json!({}), true, Ok(())),
    ] {
        options["brokers"] = json!([cluster.mock.bootstrap_servers()]);
        options["topic"] = TOPIC.into();
        options["group"] = "workers".into();
        let registry = SourceRegistry::linked().unwrap();
        let mut built = registry
            .build("kafka", &options, &HostServices::new())
            .unwrap();
        built.plan.out_retry = has_retry_sink.then(|| Arc::new(cluster.sink(&json!({}))) as _);

        let checked = built.source.check_plan(&built.plan);
        for result in [checked, built.open().await.map(drop)] {
            assert_eq!(
                result.map_err(|it| it.code().to_owned()),
                expected,
                "{options}"
            );
        }
    }
}
