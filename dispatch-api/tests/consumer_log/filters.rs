//! The warnings about a value that a filter cannot compare or find.

use dispatch_api::__private::prelude::*;
use dispatch_api::field::{Field, Fields};
use dispatch_api::filter::Filter;
use dispatch_api::routes::{RouteTable, Routed, TenantRoutes};
use dispatch_api::{Envelope, EnvelopeId, Outgoing, Sender};
use serde_json::{Value, json};
use sink_testkit::doubles::RecordingSink;
use tokio::time::advance;

use crate::CapturedLog;
use crate::support::SECOND;

const BODY: &str =
    r#"{"files":["canary"],"data":{"canary":1},"total":1.5,"cut":"canary\ud800","none":null}"#;

fn selects(source: &str, filter: &Value, body: &str) -> bool {
    let filter = Filter::parse(filter).unwrap();
    let hook = Envelope::new(EnvelopeId::v7(0, &[0; 10]), source, 0, body.to_owned());
    // JSON is read as such under this content type too.
    let form = Some("application/x-www-form-urlencoded");
    let fields = Fields::new(&[], form, hook.body(), filter.fields());
    let event_type = ["files", "type"].map(|path| Field::json(path).unwrap());

    let routed = Routed::by_filters(
        &hook,
        &fields,
        &event_type,
        [(&"main".into(), Some(&filter))],
    );
    assert!(routed.undecided.is_empty());
    !routed.sinks.is_empty()
}

// One test, because the rate limit belongs to the process.
#[tokio::test(start_paused = true)]
async fn a_value_that_cannot_be_compared_is_logged_at_a_limited_rate() {
    the_warning_has_the_source_the_field_and_the_type_but_not_the_value().await;
    each_field_of_a_source_is_logged_once_a_minute_up_to_a_limit().await;
}

async fn the_warning_has_the_source_the_field_and_the_type_but_not_the_value() {
    struct Case {
        filter: Value,
        body: &'static str,
        selects: bool,
        warning: Option<&'static str>,
    }
    let array = Some(r#"source="shop" field="json.files" found="array""#);
    let cases = [
        Case {
            filter: json!({"json.files": {"prefix": "canary"}}),
            body: BODY,
            selects: false,
            warning: array,
        },
        Case {
            filter: json!({"json.files": "canary"}),
            body: r#"payload={"files":["canary"]}"#,
            selects: false,
            warning: array,
        },
        Case {
            filter: json!({"json.data": {"neq": "canary"}}),
            body: BODY,
            selects: true,
            warning: Some(r#"field="json.data" found="object""#),
        },
        Case {
            filter: json!({"any": [{"json.total": "1.5"}, {"tenant": "default"}]}),
            body: BODY,
            selects: true,
            warning: Some(r#"field="json.total" found="non-integer number""#),
        },
        Case {
            filter: json!({"json.cut": {"suffix": ""}}),
            body: BODY,
            selects: false,
            warning: Some(r#"field="json.cut" found="invalid string""#),
        },
        Case {
            filter: json!({"event_type": "canary"}),
            body: BODY,
            selects: false,
            warning: array,
        },
        Case {
            filter: json!({"event_type": "push"}),
            body: r#"{"files":[],"type":"push"}"#,
            selects: true,
            warning: None,
        },
        Case {
            filter: json!({"json.files": {"exists": true}}),
            body: BODY,
            selects: true,
            warning: None,
        },
        Case {
            filter: json!({"any": [{"json.none": "a"}, {"json.absent": "a"}]}),
            body: BODY,
            selects: false,
            warning: None,
        },
        Case {
            filter: json!({"all": [{"tenant": "other"}, {"json.files": "a"}]}),
            body: BODY,
            selects: false,
            warning: None,
        },
    ];

    for case in cases {
        let (log, _guard) = CapturedLog::capture();
        let filter = &case.filter;
        assert_eq!(selects("shop", filter, case.body), case.selects, "{filter}");

        let warnings = log.count(case.warning.unwrap_or("WARN"));
        assert_eq!(warnings, usize::from(case.warning.is_some()), "{filter}");
        assert_eq!(log.count("canary"), 0, "{filter}");
        advance(60 * SECOND).await;
    }
}

async fn each_field_of_a_source_is_logged_once_a_minute_up_to_a_limit() {
    let (log, _guard) = CapturedLog::capture();
    let filter = json!({"any": [{"json.files": "a"}, {"json.data": "a"}]});
    for source in ["busy", "busy", "busy", "quiet"] {
        selects(source, &filter, BODY);
    }
    assert_eq!((log.count("busy"), log.count("quiet")), (2, 2));

    advance(59 * SECOND).await;
    for source in 0..100 {
        selects(&source.to_string(), &filter, BODY);
    }
    assert_eq!(log.count("WARN"), 20);
}

#[tokio::test(start_paused = true)]
async fn a_discarded_send_is_logged_if_it_lacks_a_field_that_a_filter_reads() {
    for (field, event_type, stored, warnings) in [
        ("event_type", Some("paid"), 2, 0),
        ("event_type", Some("refunded"), 0, 0),
        ("header.kind", Some("paid"), 0, 1),
        ("json.kind", None, 0, 0),
    ] {
        let (log, _guard) = CapturedLog::capture();
        let sink = RecordingSink::new();
        let filtered = sink
            .named("main")
            .with_filter(Filter::parse(&json!({field: "paid"})).unwrap());
        let table = RouteTable::new().with_source("shop", [filtered], Default::default());
        let sender = Sender::for_routes(TenantRoutes::new(table), "shop");
        let mut message = Outgoing::json(&json!({})).unwrap();
        if let Some(event_type) = event_type {
            message = message.event_type(event_type);
        }

        sender.send(message.clone()).await.unwrap();
        sender.send(message).await.unwrap();

        assert_eq!(sink.hooks().len(), stored, "{field}");
        assert_eq!(
            log.count(&format!("field=\"{field}\"")),
            warnings,
            "{field}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn an_untyped_send_fails_if_only_its_missing_type_keeps_it_from_every_sink() {
    let (paid, typed) = (
        json!({"event_type": "paid"}),
        json!({"event_type": {"exists": true}}),
    );
    for (filter, stored, is_error, is_required) in [
        (paid.clone(), 0, true, true),
        (json!({"event_type": {"prefix": "p"}}), 0, true, true),
        (json!({"all": [paid, {"tenant": "acme"}]}), 0, true, true),
        (json!({"any": [paid, {"tenant": "other"}]}), 0, true, false),
        (json!({"any": [paid, {"tenant": "acme"}]}), 1, false, false),
        (json!({"all": [paid, {"tenant": "other"}]}), 0, false, true),
        (json!({"all": [paid, typed]}), 0, false, true),
        (typed.clone(), 0, false, true),
        (json!({"not": paid}), 1, false, false),
        (json!({"event_type": {"neq": "paid"}}), 1, false, false),
    ] {
        let (sink, parsed) = (RecordingSink::new(), Filter::parse(&filter).unwrap());
        assert_eq!(parsed.requires_event_type(), is_required, "{filter}");
        let filtered = sink.named("main").with_filter(parsed);
        let table = RouteTable::new().with_source("shop", [filtered], Default::default());
        let sender = Sender::for_routes(TenantRoutes::new(table), "shop");

        let sent = sender.send(Outgoing::text("x").tenant("acme")).await;

        let code = sent.as_ref().err().map(|error| error.code());
        assert_eq!(code, is_error.then_some("MissingEventType"), "{filter}");
        assert_eq!(sink.hooks().len(), stored, "{filter}");
    }
}
