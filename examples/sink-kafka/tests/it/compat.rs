//! The README examples of revision 0e7d60a, which must compile unchanged.

#[test]
#[rustfmt::skip]
fn the_sink_example_runs() -> Result<(), Box<dyn std::error::Error>> {
    use sink_kafka as _; // links the registration

    let options = serde_json::json!({
        "brokers": ["127.0.0.1:9092"],
        "topic": "hooks",
    });
    let registry = dispatch_api::Registry::linked()?;
    let sink = registry.build("kafka", &options, &dispatch_api::HostServices::new())?;
    assert!(sink.sink.durable());
    Ok::<(), Box<dyn std::error::Error>>(())
}

#[rustfmt::skip]
#[expect(dead_code, reason = "the example needs a broker, so it is only compiled")]
mod source_example {
    use std::sync::Arc;
    use dispatch_api::{Consumer, ConsumerSettings, HostServices, Received, Settlement, Sink, SourceExt as _, Stop};
    use sink_kafka::KafkaSource;

    async fn consume(retries: Arc<dyn Sink>) -> Result<(), Box<dyn std::error::Error>> {
    let source = KafkaSource::builder(["127.0.0.1:9092"], "hooks", "workers").build(&HostServices::new())?;
    let subscription = source.out_retry(retries).max_attempts(5).dead_letter("hooks-dead").open().await?;
    let handler = |_: Received| async { Settlement::Ack };
    let report = Consumer::new(ConsumerSettings::default()).run(subscription, handler, Stop::new()).await;
    assert!(report.is_complete());
    Ok(())
    }
}
