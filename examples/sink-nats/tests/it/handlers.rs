//! A `Consumer` with a blocked runtime, and with a batch handler.

use dispatch_api::consume::{Consumer, Received};
use dispatch_api::plugin::HostServices;
use sink_nats::{NatsSource, SourceOptions};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::blocking::ack_while_blocked;
use crate::support::server::NatsServer;
use crate::wait::HANG_TIMEOUT;

async fn filled(server: &NatsServer, messages: usize) -> NatsSource {
    server.create_stream().await;
    let jetstream = server.jetstream().await;
    for _ in 0..messages {
        let stored = jetstream.publish("hooks.acme", "hook".into()).await;
        stored.unwrap().await.unwrap();
    }

    let mut options = SourceOptions::new([server.address()], "HOOKS", "worker");
    options.wait_ms = Some(300);
    NatsSource::new(&options, &HostServices::new()).unwrap()
}

async fn acked(server: &NatsServer) -> u64 {
    let stream = server.jetstream().await.get_stream("HOOKS").await.unwrap();
    let info = stream.consumer_info("worker").await.unwrap();
    info.ack_floor.stream_sequence
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn a_handled_message_is_acknowledged_while_the_runtime_is_blocked() {
    let server = NatsServer::start("");
    let source = filled(&server, 1).await;

    ack_while_blocked(source, async || acked(&server).await == 1).await;
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn a_batch_handler_acknowledges_its_messages() {
    let server = NatsServer::start("");
    let source = filled(&server, 4).await;
    let (calls, mut called) = watch::channel(Vec::new());
    let handler = async move |all: Vec<Received>| {
        calls.send_modify(|sizes| sizes.push(all.len()));
        Ok(())
    };

    let stop = called.wait_for(|sizes| sizes.iter().sum::<usize>() >= 4);
    let running = Consumer::default().run_batches_until(source, 2, HANG_TIMEOUT, handler, stop);
    let report = timeout(HANG_TIMEOUT, running).await.unwrap().unwrap();

    assert_eq!((report.received, report.acked), (4, 4));
    assert_eq!(*called.borrow(), [2, 2]);
    assert_eq!(acked(&server).await, 4);
}
