use super::*;
use crate::{SqsQueue, SqsSink};
use dispatch_api::Envelope;
use dispatch_api::plugin::read_options;
use serde_json::{Value, json};

const STANDARD: &str = "https://sqs.us-east-1.amazonaws.com/123456789012/hooks";
const FIFO: &str = "https://sqs.us-east-1.amazonaws.com/123456789012/hooks.fifo";
const ARN: &str = "arn:aws:sqs:us-east-1:123456789012:hooks";
const LOCAL: &str = "http://127.0.0.1:4566/000000000000/hooks";

/// Reads the minimal options, overridden by `more`.
fn read(more: Value) -> Result<SinkConfig, Vec<String>> {
    let mut options = json!({"queue_url": STANDARD, "region": "us-east-1"});
    let Value::Object(more) = more else {
        panic!("options are a table");
    };
    options.as_object_mut().unwrap().extend(more);
    let mut problems = Problems::new();
    let options: SinkOptions = read_options(&options, &mut problems);
    let checked = options.check(&HostServices::new().with_environment(|_| None), problems);
    checked.map_err(|problems| problems.iter().map(ToString::to_string).collect())
}

#[test]
fn a_url_and_a_region_are_enough_and_everything_else_has_its_default() {
    let config = read(json!({})).unwrap();
    let (connection, batch) = (&config.connection, config.batch.unwrap());
    assert_eq!(
        (config.queue.as_str(), config.queue.name()),
        (STANDARD, "hooks")
    );
    assert_eq!(connection.endpoint(), "https://sqs.us-east-1.amazonaws.com");
    assert_eq!(connection.timeout, Duration::from_secs(5));
    assert!(connection.credentials.is_none());
    assert!(config.group.is_none());
    assert_eq!(config.inline_max_bytes.get(), 65_536);
    assert_eq!(config.max_message_bytes, 1_048_576);
    assert_eq!(batch.linger, Duration::from_millis(20));
    assert_eq!((batch.max_entries.get(), batch.max_bytes), (10, 262_144));
    assert_eq!(
        (batch.queue_max_entries, batch.queue_max_bytes),
        (4_096, 134_217_728)
    );
    assert_eq!(
        (batch.queue_max_tenant_entries, batch.max_inflight.get()),
        (1_024, 8)
    );
    let HttpSettings {
        proxy,
        pool_max_idle_per_host,
        pool_idle_timeout,
        ..
    } = &connection.http;
    assert_eq!((proxy, *pool_max_idle_per_host), (&None, 1_024));
    assert_eq!(*pool_idle_timeout, Duration::from_secs(20));
}

#[test]
fn every_option_is_taken() {
    let config = read(json!({
        "queue_url": FIFO, "endpoint": "http://127.0.0.1:4566/", "inline_max_bytes": 1,
        "max_message_bytes": 262_144, "access_key_id": "AKID", "secret_access_key": "secret",
        "batch_max_inflight": 5, "http": {"pool_max_idle_per_host": 0, "root_certificates": ["/ca"]},
    }));
    let config = config.unwrap();
    assert_eq!(config.connection.endpoint(), "http://127.0.0.1:4566");
    assert_eq!(
        (config.inline_max_bytes.get(), config.max_message_bytes),
        (1, 262_144)
    );
    assert!(config.connection.credentials.is_some());
    assert_eq!(config.batch.unwrap().max_inflight.get(), 5);
    assert_eq!(config.connection.http.pool_max_idle_per_host, 0);
    assert_eq!(
        config.connection.http.root_certificates,
        [PathBuf::from("/ca")]
    );
    // A blank string counts as not set.
    let blank = json!({
        "endpoint": "", "message_group_id": " ", "access_key_id": "", "secret_access_key": "\t",
        "session_token": "", "http": {"proxy": " "}, "batch": false, "batch_queue_max_bytes": 1,
    });
    assert!(read(blank).unwrap().batch.is_none());
}

#[test]
fn the_default_group_is_tenant_and_source() {
    let id = "0199f3a0-4c11-7b2e-9d10-6f2a7c55e901".parse().unwrap();
    let envelope = Envelope::new(id, "harbor", 0, "{}");
    let group = read(json!({"queue_url": FIFO})).unwrap().group.unwrap();
    assert_eq!(group.id_of(&envelope), "/harbor");
    assert_eq!(
        group.id_of(&envelope.with_tenant("quay-7")),
        "quay-7/harbor"
    );
}

#[test]
fn the_hosts_concurrency_is_the_default_of_batches_under_way() {
    let services = HostServices::new().with_sink_concurrency(NonZeroUsize::new(3).unwrap());
    let config = SinkOptions::new(STANDARD, "us-east-1").check(&services, Problems::new());
    assert_eq!(config.unwrap().batch.unwrap().max_inflight.get(), 3);
}

#[test]
fn every_problem_is_reported_with_its_key_and_without_its_value() {
    let with_user = "https://canary:canary@sqs.us-east-1.amazonaws.com/1/hooks";
    let vpc = "https://vpce-1-2.sqs.eu-west-1.vpce.amazonaws.com/123456789012/hooks";
    for (options, expected) in [
        (
            json!({"queue_url": " "}),
            vec!["queue_url: missing: set it, such as"],
        ),
        (
            json!({"region": "", "queue_url": LOCAL}),
            vec!["region: missing: set it, such as"],
        ),
        (json!({"region": "", "queue_url": vpc}), vec![]),
        (
            json!({"region": "eu-west-1"}),
            vec!["region: does not match queue_url"],
        ),
        (json!({"region": "eu-west-1", "queue_url": LOCAL}), vec![]),
        (
            json!({"region": "a".repeat(64), "queue_url": LOCAL}),
            vec![],
        ),
        (
            json!({"queue_url": "http://127.0.0.1:1/"}),
            vec!["queue_url: the URL has no queue"],
        ),
        (
            json!({"region": "us_east_1", "queue_url": LOCAL}),
            vec!["region: expected up to 64"],
        ),
        (
            json!({"queue_url": STANDARD.replace("https", "http")}),
            vec!["queue_url: an AWS endpoint requires"],
        ),
        (
            json!({"endpoint": "http://sqs.us-east-1.api.aws"}),
            vec!["endpoint: an AWS endpoint requires"],
        ),
        (
            json!({"queue_url": with_user}),
            vec!["queue_url: the URL must not contain"],
        ),
        (
            json!({"http": {"proxy": "http://canary@p"}}),
            vec!["http.proxy: the URL must not contain"],
        ),
        (
            json!({"message_group_id": "two words"}),
            vec!["message_group_id: it contains U+0020"],
        ),
        (json!({"inline_max_bytes": 780_000}), vec![]),
        (
            json!({"inline_max_bytes": 786_432}),
            vec!["inline_max_bytes: expected less than three"],
        ),
        (
            json!({"batch_queue_max_bytes": 999, "max_message_bytes": 1_000}),
            vec!["batch_queue_max_bytes: expected max_message_bytes (1000) or more"],
        ),
        (
            json!({"access_key_id": "AKID"}),
            vec!["secret_access_key: required with access"],
        ),
        (
            json!({"secret_access_key": "canary"}),
            vec!["access_key_id: required with secret"],
        ),
        (
            json!({"session_token": "canary"}),
            vec!["access_key_id: required with session"],
        ),
        (
            json!({"access_key_id": "canary ", "secret_access_key": "can\nary"}),
            vec![
                "access_key_id: expected printable",
                "secret_access_key: expected printable",
            ],
        ),
        // All problems are reported together.
        (
            json!({"queue_ulr": "", "queue_url": "x", "timeout_ms": 0, "batch": [], "endpoint": "x"}),
            vec![
                "queue_ulr: unknown",
                "batch: ",
                "timeout_ms: ",
                "queue_url: ",
                "endpoint: ",
            ],
        ),
    ] {
        let found = read(options).err().unwrap_or_default();
        assert_eq!(found.len(), expected.len(), "{found:?}");
        for (problem, expected) in found.iter().zip(expected) {
            assert!(problem.starts_with(expected), "{problem}");
            assert!(
                !problem.contains("canary") && !problem.ends_with('.'),
                "{problem}"
            );
        }
    }
}

#[test]
fn every_option_is_described_in_the_schema() {
    for schema in [SqsSink::options_schema(), SqsQueue::options_schema()] {
        for table in schema["$defs"]
            .as_object()
            .unwrap()
            .values()
            .chain([&schema])
        {
            for (name, property) in table["properties"].as_object().unwrap() {
                assert!(property["description"].is_string(), "{name}");
            }
        }
    }
}

#[test]
fn the_environment_supplies_only_what_the_queue_does_not_say() {
    let services = HostServices::new().with_environment(|name| match name {
        "AWS_REGION" => Some("eu-west-1".to_owned()),
        "AWS_ENDPOINT_URL_SQS" => Some("http://sqs.test".to_owned()),
        _ => None,
    });
    for (queue, region, endpoint) in [
        (STANDARD, "us-east-1", "https://sqs.us-east-1.amazonaws.com"),
        (LOCAL, "eu-west-1", "http://127.0.0.1:4566"),
        (ARN, "us-east-1", "http://sqs.test"),
        ("hooks", "eu-west-1", "http://sqs.test"),
    ] {
        let config = QueueOptions::new(queue, "").check(&services, Problems::new());
        let connection = config.unwrap().connection;
        assert_eq!(connection.region, region, "{queue}");
        assert_eq!(connection.endpoint(), endpoint, "{queue}");
    }
}

#[test]
fn an_arn_stands_for_the_queue_url() {
    let config = read(json!({"queue_url": ARN, "region": null})).unwrap();
    assert_eq!(config.queue.as_str(), STANDARD);
    for (valid, invalid) in [
        ("sqs", "sns"),
        ("-1", "-1.test/"),
        ("123", ""),
        ("hooks", "a/b"),
    ] {
        let found = read(json!({"queue_url": ARN.replace(valid, invalid)})).unwrap_err();
        assert!(
            found[0].starts_with("queue_url: expected an ARN"),
            "{found:?}"
        );
    }
}

#[test]
fn debug_shows_no_credential() {
    let options = SinkOptions {
        access_key_id: Some("canary-id".to_owned()),
        secret_access_key: Some("canary-secret".to_owned()),
        session_token: Some("canary-token".to_owned()),
        ..SinkOptions::new(STANDARD, "us-east-1")
    };
    assert_eq!(format!("{options:?}"), "SinkOptions { .. }");
    let config = options.check(&HostServices::new(), Problems::new());
    let shown = format!("{:?}", config.unwrap());
    assert!(
        shown.contains("hooks") && !shown.contains("canary"),
        "{shown}"
    );
}

#[test]
fn seconds_are_rounded_up() {
    for (millis, seconds) in [
        (0, 0),
        (1, 1),
        (999, 1),
        (1_000, 1),
        (1_001, 2),
        (20_000, 20),
    ] {
        let rounded = whole_seconds(Duration::from_millis(millis));
        assert_eq!(rounded, Duration::from_secs(seconds));
    }
    assert_eq!(whole_seconds(Duration::MAX), Duration::from_secs(u64::MAX));
}

#[cfg(feature = "default-chain")]
#[test]
fn a_profile_and_a_role_are_taken() {
    let arn = "arn:aws-cn:iam::123456789012:role/team/sender";
    let role = json!({"role_arn": arn, "external_id": "agreed:2026/1", "session_name": "a@b"});
    let config = read(json!({"profile": " sender ", "assume_role": role})).unwrap();
    assert_eq!(config.connection.profile.as_deref(), Some("sender"));
    let role = config.connection.assume_role.as_ref().unwrap();
    assert_eq!((&*role.role_arn, &*role.session_name), (arn, "a@b"));
    assert_eq!(role.external_id.as_deref(), Some("agreed:2026/1"));
    assert!(!format!("{config:?}").contains("agreed"), "{config:?}");
    let least = read(json!({"assume_role": {"role_arn": arn, "session_name": " "}})).unwrap();
    assert_eq!(
        least.connection.assume_role.unwrap().session_name,
        "sink-sqs"
    );
}

#[cfg(feature = "default-chain")]
#[test]
fn a_profile_and_a_role_are_checked_member_by_member() {
    let arn = "arn:aws:iam::123456789012:role/r";
    let long = "s".repeat(65);
    for (options, expected) in [
        (json!({"profile": "a]b"}), "profile"),
        (
            json!({"profile": "a", "access_key_id": "A", "secret_access_key": "s"}),
            "profile",
        ),
        (json!({"assume_role": {}}), "assume_role.role_arn"),
        (
            json!({"assume_role": {"role_arn": arn, "external_id": "x"}}),
            "assume_role.external_id",
        ),
        (
            json!({"assume_role": {"role_arn": arn, "session_name": long}}),
            "assume_role.session_name",
        ),
        (
            json!({"assume_role": {"role_arn": arn, "session_name": "a b"}}),
            "assume_role.session_name",
        ),
    ] {
        let found = read(options).unwrap_err();
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(found[0].starts_with(&format!("{expected}: ")), "{found:?}");
    }
    for arn in [
        "arn:aws:iam::123456789012:user/r",
        "arn:aws:iam::12345:role/r",
        "arn:aws:iam:us-east-1:123456789012:role/r",
        "arn:aws:sts::123456789012:role/r",
        "arn:aws:iam::123456789012:role/",
        "arn:aws:iam::123456789012:role/a b",
        "aws:iam::123456789012:role/r",
    ] {
        let found = read(json!({"assume_role": {"role_arn": arn}})).unwrap_err();
        assert!(found[0].starts_with("assume_role.role_arn: "), "{arn}");
    }
}

#[cfg(not(feature = "default-chain"))]
#[test]
fn a_profile_and_a_role_need_the_chain() {
    let role = json!({"role_arn": "arn:aws:iam::123456789012:role/r"});
    let found = read(json!({"profile": "sender", "assume_role": role})).unwrap_err();
    assert_eq!(found.len(), 2, "{found:?}");
    assert!(
        found
            .iter()
            .all(|problem| problem.contains("default-chain")),
        "{found:?}"
    );
}
