use super::*;

/// Stored deliveries refer to their sinks by these names.
#[test]
fn a_sink_is_named_by_its_plugin_and_destination_alone() {
    for (sink, name) in [
        (json!({"type": "configured", "name": "main"}), "main"),
        (json!({"type": "log"}), "acme.shop.log-e3b0c442"),
        (
            json!({"type": "http", "url": "a"}),
            "acme.shop.http-ca978112",
        ),
        (
            json!({"type": "http", "url": "a", "secret": "rotated"}),
            "acme.shop.http-ca978112",
        ),
        (
            json!({"type": "http", "url": "b"}),
            "acme.shop.http-3e23e816",
        ),
        (
            json!({"type": "sqs", "queue_url": "a"}),
            "acme.shop.sqs-ca978112",
        ),
        (
            json!({"type": "nats", "subject": "a"}),
            "acme.shop.nats-ca978112",
        ),
        (
            json!({"type": "kafka", "topic": "a"}),
            "acme.shop.kafka-ca978112",
        ),
    ] {
        let source = MadeSource {
            tenant: "acme".to_owned(),
            name: "shop".to_owned(),
            spec: Map::from_iter([("sinks".to_owned(), json!([sink]))]),
        };
        let mut file = json!({});
        source.add_to(&mut file, &mut Problems::new());
        assert_eq!(file["sources"]["acme.shop"]["sinks"], json!([name]));
        assert_eq!(file["sinks"][name].is_object(), name != "main", "{file}");
    }
}
