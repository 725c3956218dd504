//! Tests of the identity, templates, redaction and warnings that an options schema provides.

use schemars::{JsonSchema, schema_for};
use serde_json::json;

use super::*;

#[derive(JsonSchema)]
#[expect(dead_code, reason = "only the schema is used")]
struct Options {
    #[schemars(extend("x-destination" = "server"))]
    servers: Vec<String>,
    #[schemars(extend("x-destination" = "address", "x-template" = "tenant"))]
    stream: String,
    #[schemars(extend("x-destination" = "address", "writeOnly" = true))]
    url: String,
    #[schemars(extend("x-template" = "message"))]
    group: String,
    #[schemars(extend("x-file" = true))]
    credentials_file: String,
    label: String,
    password: String,
    api_key: String,
    fallback: Option<Box<Self>>,
    mirrors: Vec<Self>,
}

fn schema() -> OptionsSchema {
    OptionsSchema::new(schema_for!(Options).to_value())
}

#[test]
fn identity_covers_the_servers_and_the_address_only() {
    let first = schema().identity(&json!({"servers": ["a", "b"], "stream": "s"}));
    for (options, is_same) in [
        (
            json!({"servers": ["b", "a"], "stream": "s", "url": ""}),
            true,
        ),
        (
            json!({"servers": ["a", "b"], "stream": "s", "label": "l"}),
            true,
        ),
        (json!({"servers": ["c"], "stream": "s"}), false),
        (json!({"servers": ["a", "b"], "stream": "t"}), false),
    ] {
        assert_eq!(schema().identity(&options) == first, is_same, "{options}");
    }
}

#[test]
fn the_identity_of_an_address_omits_the_servers() {
    let of = |server, stream| {
        address_identity(&schema(), &json!({"servers": [server], "stream": stream}))
    };
    assert_eq!(of("a", "s"), of("b", "s"));
    assert_ne!(of("a", "s"), of("a", "t"));
}

#[test]
fn an_undeclared_identity_survives_a_password_rotation() {
    let identity = |host: &str, password: &str| {
        OptionsSchema::default().identity(&json!({"host": host, "password": password}))
    };
    assert_eq!(identity("a", "old"), identity("a", "new"));
    assert_ne!(identity("a", "old"), identity("b", "old"));
}

#[test]
fn stored_names_do_not_change() {
    let identity = schema().identity(&json!({"stream": "s"})).to_hex();
    assert_eq!(&identity[..16], "55a546eadf2f9588");
    assert_eq!(legacy_sink_name("log", &json!({})), "log-e3b0c442");
    for key in ["queue_url", "url", "subject", "topic"] {
        assert_eq!(legacy_sink_name("x", &json!({key: "a"})), "x-ca978112");
    }
}

#[test]
fn only_tenant_templates_are_expanded() {
    let options = |tenant: &str| {
        json!({
            "stream": format!("t-{tenant}"),
            "mirrors": [{"fallback": {"stream": tenant}}],
            "group": "{tenant_id}",
            "label": "{tenant_id}",
        })
    };
    let (schema, template) = (schema(), options("{tenant_id}"));
    assert!(schema.is_per_tenant(&template));
    assert!(!schema.is_per_tenant(&options("acme")));
    assert_eq!(schema.for_tenant(&template, "acme"), Ok(options("acme")));
    assert_eq!(schema.literal_placeholders(&template), ["label"]);
    for tenant in ["..", "a/b", "a?b", "a@b", "müller"] {
        assert!(schema.for_tenant(&template, tenant).is_err(), "{tenant}");
    }
}

#[test]
fn secrets_and_unknown_options_are_redacted_at_any_depth() {
    let options = |secret: &str| {
        json!({
            "stream": "s", "credentials_file": "user.creds",
            "url": secret, "password": secret, "api_key": secret, "unknown": secret,
            "fallback": {"label": "l", "url": secret},
            "mirrors": [{"label": "l", "password": secret}],
        })
    };
    let mut shown = options("canary");
    schema().redact(&mut shown);
    assert_eq!(shown, options(REDACTED));
}

#[test]
fn urls_are_shown_without_credentials() {
    for (url, expected) in [
        ("redis://h/0", "redis://h/0"),
        ("redis://u:can/ary@h/0", "redis://REDACTED@h/0"),
        ("nats://canary@a,nats://canary@b", "nats://REDACTED@b"),
        ("https://h/p?key=canary", "https://h/p?REDACTED"),
        ("redis://u:can?ary@h", REDACTED),
    ] {
        let mut options = json!({"stream": url});
        assert_eq!(schema().describe(&options), expected);
        schema().redact(&mut options);
        assert_eq!(options["stream"], expected);
    }
    let secret = json!({"url": "https://u:canary@h/canary"});
    assert_eq!(schema().describe(&secret), "https://h");
}

#[test]
fn a_blank_secret_is_not_shown_as_set() {
    for blank in [json!(""), json!(" "), json!(null), json!([""]), json!({})] {
        let options = json!({"url": blank, "fallback": {"password": blank}});
        let mut shown = options.clone();
        schema().redact(&mut shown);
        assert_eq!(shown, options);
    }
}

#[test]
fn blank_credentials_and_variables_get_a_warning_that_quotes_nothing() {
    for (options, expected) in [
        (json!({"url": " "}), Some("url: is blank")),
        (json!({"key_id": ""}), Some("key_id: is blank")),
        (json!({"fallback": {"url": ""}}), Some("fallback.url: is")),
        (json!({"api_key": "$CANARY"}), Some("api_key: looks like")),
        (json!({"url": ["$A", "$CANARY"]}), Some("url: looks like")),
        (json!({"label": "", "group": "${tenant_id}"}), None),
        (
            json!({"url": [null, "$", "$ab", "${}", "${a", "${1}"]}),
            None,
        ),
    ] {
        let mut problems = Problems::new();
        mistakes::warn_of_unset_credentials(&schema(), &options, &mut problems);
        let warnings = Vec::from_iter(problems.warnings().map(ToString::to_string));
        assert_eq!(warnings.len(), expected.iter().len(), "{options}");
        let text = warnings.concat();
        assert!(text.starts_with(expected.unwrap_or_default()), "{text}");
        assert!(!text.contains("CANARY"), "{text}");
    }
}

#[test]
fn a_misspelled_placeholder_is_found_at_any_depth() {
    let options = json!({"stream": "{tenant_id}", "fallback": {"stream": "{tenant}"}});
    let paths = mistakes::unknown_placeholders(&schema(), &options);
    assert_eq!(paths, ["fallback.stream"]);
}

#[test]
fn a_placeholder_is_found_in_secrets_only() {
    for (options, expected) in [
        (json!({"url": "${A}"}), Some("url")),
        (json!({"url": "${file:/a}"}), Some("url")),
        (json!({"url": ["${a}", "${B:-b}"]}), Some("url")),
        (json!({"url": {"a": "Bearer ${A}"}}), Some("url.a")),
        (json!({"api_key": "${A}"}), Some("api_key")),
        (json!({"key_id": "${A}"}), Some("key_id")),
        (json!({"mirrors": [{"url": "${A}"}]}), Some("mirrors.url")),
        (json!({"servers": ["x://u:${A}@h"]}), Some("servers")),
        (json!({"label": "x://h/?key=${A}"}), Some("label")),
        (json!({"label": "x://u:p@h/${A}"}), None),
        (json!({"label": "${A}", "group": "${tenant_id}"}), None),
        (json!({"url": ["$A", "{A}", "${}", "${a", "${1}"]}), None),
        (json!({"url": [null, 1, "${a b}", "$ {A}"]}), None),
    ] {
        let paths = unexpanded::unexpanded_secrets(&schema(), &options);
        assert_eq!(paths, Vec::from_iter(expected), "{options}");
    }
}

#[test]
fn capitals_are_rejected_in_a_host_name_only() {
    let schema = OptionsSchema::new(json!({"properties": {
        "url": {"x-destination": "address", "x-template": "tenant"},
        "servers": {"x-destination": "server", "x-template": "tenant"},
    }}));
    for (option, template, is_in_host) in [
        ("url", "http://{tenant_id}.hooks.invalid/in", true),
        ("url", "https://u:p@hooks-{tenant_id}:1/{tenant_id}", true),
        ("url", " HTTPS:{tenant_id}.invalid", true),
        ("url", "http:\\\t/\\{tenant_id}.invalid", true),
        ("url", "amqp://{tenant_id}.invalid", true),
        ("servers", "{tenant_id}.invalid:9092", true),
        ("servers", "{tenant_id}", true),
        ("servers", "hooks.invalid/{tenant_id}", false),
        ("url", "http://hooks.invalid/{tenant_id}", false),
        ("url", "http://hooks.invalid?to=http://{tenant_id}", false),
        ("url", "amqp://{tenant_id}@hooks.invalid", false),
        ("url", "file:///{tenant_id}", false),
        ("url", "arn:aws:sqs:us-east-1:1:{tenant_id}", false),
        ("url", "hooks.{tenant_id}", false),
    ] {
        let options = json!({option: template});
        schema.for_tenant(&options, "acme-1").unwrap();
        match schema.for_tenant(&options, "Acme") {
            Ok(own) => assert!(!is_in_host && own.to_string().contains("Acme"), "{own}"),
            Err(problems) => {
                assert!(is_in_host, "{template}");
                assert_eq!(
                    problems.to_string(),
                    format!("{option}: {CAPITALS_IN_HOST}")
                );
            }
        }
    }
}
