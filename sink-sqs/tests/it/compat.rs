//! Programs written against earlier releases.

use dispatch_api::{Admission, HostServices, Sink as _};
use serde_json::json;
use sink_sqs::{SqsSink, SqsSinkConfig};

use crate::bench::{Bench, FIFO_QUEUE, config, ctx, envelope};

#[tokio::test]
async fn a_built_config_keeps_its_group_closure_and_reports_its_defaults() {
    let bench = Bench::fifo().await;
    let config = SqsSinkConfig::builder(bench.server.queue_url(FIFO_QUEUE), "us-east-1")
        .credentials("test", "test")
        .message_group_id_with(|envelope| envelope.source_id().to_uppercase())
        .build(&HostServices::new())
        .unwrap();
    assert_eq!(config.endpoint(), bench.server.endpoint());
    assert_eq!(config.timeout().as_secs(), 5);
    let size = config.preflight(&envelope(), &ctx()).unwrap();

    let sink = SqsSink::new(config, &HostServices::new()).unwrap();
    assert_eq!(sink.preflight(&envelope(), &ctx()).unwrap(), size);
    assert_eq!(sink.admission(), Admission::SelfLimited);
    sink.deliver(&envelope(), &ctx()).await.unwrap();
    assert_eq!(bench.stored()[0].group_id.as_deref(), Some("HARBOR"));
}

#[test]
fn the_type_of_the_options_is_inferred() {
    let options = json!(config("http://queue.test/0/hooks"));
    let sink = SqsSink::new(
        serde_json::from_value(options).unwrap(),
        &HostServices::new(),
    );
    assert_eq!(sink.unwrap().config().queue_name(), "hooks");
}
