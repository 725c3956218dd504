//! A setting that would be ignored, or would filter out every hook, is an error. A stored source that
//! has one still loads.

use reqwest::Method;
use serde_json::{Value, json};

use super::fixture::{Host, with};
use crate::support::stores::on_both_stores;
use crate::support::{Workplace, has};

const OWN: &str = "/v1/tenants/acme/sources/own";

#[tokio::test]
async fn check_rejects_them_and_accepts_their_neighbours() {
    let paid = "sinks = [{ name = 'main', filter.event_type = 'paid' }]";
    let unpaid = "sinks = [{ name = 'main', filter.not.event_type = 'paid' }]";
    let typed = format!("{paid}\nevent_type.json = 'type'");
    let of_tenant = format!("sinks = ['main']\n[tenants.acme]\n{paid}");
    #[rustfmt::skip]
    let cases = [
        ("", "sinks = ['main']\nsecret = 's'", Some("app.verify: type `none`")),
        ("", "sinks = ['main']\ndedupe.json = 'items[*].id'", Some("app.dedupe.json: ")),
        ("", "sinks = ['main']\ndedupe.json = 'items.0.id'", None),
        ("ordering_key.json = 'items[*].id'", "sinks = ['main']", Some("main.ordering_key.json: ")),
        ("ordering_key.json = 'items.0.id'", "sinks = ['main']", None),
        ("", paid, Some("app.sinks[0].filter: tests `event_type`")),
        ("", unpaid, None),
        ("", &typed, None),
        // The tenant may yet get a source with event types.
        ("", &of_tenant, None),
    ];
    for (sink, source, error) in cases {
        let file = format!(
            "[sinks.main]\nkind = 'log'\n{sink}\n[sources.app]\nverify.type = 'none'\n{source}"
        );
        let checked = Workplace::new(&file).check().await;
        assert_eq!(checked.status, i32::from(error.is_some()), "{file}");
        has(&checked.stderr, error.unwrap_or_default());
    }
}

async fn a_request_rejects_them_and_a_stored_source_loads() {
    let mut host = Host::start("").await;
    host.create_source(json!({"name": "own", "sinks": ["main"]}))
        .await;
    let main = json!({"type": "configured", "name": "main"});
    let valid = json!({"verify": {"type": "none"}, "sinks": [main]});
    let beside_main = |sink: Value| json!([main, with(sink, "type", "log")]);

    #[rustfmt::skip]
    let cases = [
        ("secret", json!("s"), "verify: type `none`"),
        ("dedupe", json!({"json": "items[*].id"}), "dedupe.json: "),
        ("sinks", json!([with(main.clone(), "ordered", true)]), "sinks[0].ordered: unknown key"),
        ("sinks", beside_main(json!({"ordering_key": {"json": "a[*]"}})), "sinks[1].ordering_key.json: "),
        ("sinks", beside_main(json!({"filter": {"event_type": "paid"}})), "sinks[1].filter: tests"),
    ];
    let mut sent = Vec::new();
    for (key, value, cause) in cases {
        let spec = with(valid.clone(), key, value);
        let rejected = host.call(Method::PUT, OWN, spec.clone(), 400).await;
        has(rejected["message"].as_str().unwrap(), cause);

        host.stop().await;
        host.execute(&format!("UPDATE sources SET spec = '{spec}'"))
            .await;
        host.resume().await;

        host.send("acme/own", cause).await;
        sent.push(cause);
        host.expect("main", &sent).await;
        has(&host.get("/v1/status").await.to_string(), cause);
    }
}

on_both_stores!(a_request_rejects_them_and_a_stored_source_loads);
