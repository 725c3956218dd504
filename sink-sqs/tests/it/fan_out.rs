//! Two sinks of one route, under a dispatcher.

use dispatch_api::plugin::{HostServices, Registry};
use dispatch_api::routes::NamedSink;
use serde_json::json;
use sink_testkit::backlog::Backlog;
use sink_testkit::sqs::SqsServer;

use crate::bench::{config, ten};

/// Delivers ten hooks to each queue URL, in the groups `billing` and `audit`.
async fn deliver(server: &SqsServer, queue_urls: [&str; 2]) {
    let registry = Registry::with([&sink_sqs::PLUGIN]).unwrap();
    let sinks = ["billing", "audit"].into_iter().zip(queue_urls);
    let sinks = sinks.map(|(name, queue_url)| {
        let mut options = json!(config(queue_url));
        options["message_group_id"] = json!(name);
        options["endpoint"] = json!(server.endpoint());
        let built = registry.build("sqs", &options, &HostServices::new());
        NamedSink::new(name, built.unwrap())
    });
    let backlog = Backlog::fan_out("harbor", sinks.collect());
    backlog.push(&ten());
    backlog.delivered().await;
}

async fn create_fifo(server: &SqsServer, name: &str) -> String {
    let fifo = [("FifoQueue", "true")];
    server.create_queue(name, fifo).await.unwrap()
}

#[tokio::test]
async fn a_fifo_queue_stores_the_copy_of_each_sink_however_its_host_is_written() {
    let server = SqsServer::start().await.unwrap();
    let url = create_fifo(&server, "hooks.fifo").await;
    deliver(&server, [&url, &url.replace("127.0.0.1", "localhost")]).await;
    let stored = server.messages("hooks.fifo").unwrap();
    let [billing, audit] = ["billing", "audit"].map(|group| {
        let in_group = stored
            .iter()
            .filter(|message| message.group_id.as_deref() == Some(group));
        in_group.map(|message| &message.body).collect::<Vec<_>>()
    });
    assert_eq!((billing.len(), audit.len()), (10, 10));
    assert_eq!(billing, audit);
}

#[tokio::test]
async fn sinks_on_different_fifo_queues_send_the_same_ids() {
    let server = SqsServer::start().await.unwrap();
    let first = create_fifo(&server, "first.fifo").await;
    let second = create_fifo(&server, "second.fifo").await;
    deliver(&server, [&first, &second]).await;
    let [first, second] = ["first.fifo", "second.fifo"].map(|queue| {
        let stored = server.messages(queue).unwrap().into_iter();
        Vec::from_iter(stored.filter_map(|message| message.deduplication_id))
    });
    assert_eq!((first.len(), &first), (10, &second));
    for (id, hook) in first.iter().zip(ten()) {
        assert!(id.starts_with(&hook.id().to_string()), "{id}");
    }
}
