//! A `ManagedSink` behind the dispatcher, on a paused clock.

use std::sync::Mutex;

use serde::Deserialize;
use serde_json::json;
use tokio::time::{sleep, sleep_until, timeout_at};

use super::*;
use crate::dispatch::{DispatchSettings, Dispatcher, MemoryOutbox, Stop};
use crate::message::HeaderForwarding;
use crate::plugin::Registry;
use crate::routes::{NamedSink, RouteTable, TenantRoutes};

#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(default)]
struct Options {
    timeout_ms: u64,
    transfer_ms: u64,
}

/// Transfers one message at a time, each in `transfer_ms`.
#[derive(Debug)]
struct SlowLink {
    options: Options,
    idle_at: Mutex<Instant>,
    sent: Arc<Mutex<Vec<String>>>,
}

fn sent_ids(services: &HostServices) -> Arc<Mutex<Vec<String>>> {
    let create = || Ok::<_, ()>(Mutex::default());
    services.pool().get_or_try_create("sent", create).unwrap()
}

#[async_trait]
impl Publish for SlowLink {
    type Options = Options;
    type Record = String;

    fn new(
        options: Options,
        services: &HostServices,
        problems: Problems,
    ) -> Result<Self, Problems> {
        problems.into_result(Self {
            options,
            idle_at: Mutex::new(Instant::now()),
            sent: sent_ids(services),
        })
    }

    fn describe(&self) -> Description {
        Description::new("slow", "localhost", "link")
    }

    fn encode(&self, message: &Message<'_>) -> Result<String, SinkError> {
        Ok(message.id.to_string())
    }

    async fn send(&self, id: String, deadline: Instant) -> Result<Receipt, SinkError> {
        self.sent.lock().unwrap().push(id);
        let arrival = {
            let mut idle_at = self.idle_at.lock().unwrap();
            *idle_at =
                Instant::now().max(*idle_at) + Duration::from_millis(self.options.transfer_ms);
            *idle_at
        };
        match timeout_at(deadline, sleep_until(arrival)).await {
            Ok(()) => Ok(Receipt::new()),
            Err(_) => Err(SinkError::transient(Outcome::Unknown, "Timeout", "no ack")),
        }
    }

    fn timeout(&self) -> Duration {
        Duration::from_millis(self.options.timeout_ms)
    }

    fn guarantees(&self) -> Guarantees {
        Guarantees::new(true).with_ordering(Ordering::PerKey)
    }
}

async fn assert_sent_once_in_order(options: Value, body_sizes: &[usize]) {
    static PLUGIN: SinkPlugin = SinkPlugin::of::<SlowLink>("slow", "a slow link");
    let services = HostServices::new().with_seed(1);
    let sent = sent_ids(&services);
    let registry = Registry::with([&PLUGIN]).unwrap();
    let sink = NamedSink::new("main", registry.build("slow", &options, &services).unwrap());
    let table = RouteTable::new().with_source("shop", [sink], HeaderForwarding::Default);
    let outbox = Arc::new(MemoryOutbox::new());
    let mut accepted = Vec::new();
    for &size in body_sizes {
        let id = services.new_envelope_id();
        outbox.push(&Envelope::new(id, "shop", 1, vec![0; size]), ["main"]);
        accepted.push(id.to_string());
    }
    let routes = Arc::new(TenantRoutes::new(table));
    let dispatcher = Dispatcher::new(
        Arc::clone(&outbox),
        routes,
        services,
        DispatchSettings::default(),
    );
    tokio::select! {
        _ = dispatcher.run(Stop::new()) => {}
        () = sleep(Duration::from_secs(600)) => {}
    }
    assert_eq!(*sent.lock().unwrap(), accepted);
    assert!(outbox.is_empty() && outbox.take_dead().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_timeout_above_the_dispatchers_default_is_honoured() {
    assert_sent_once_in_order(json!({"timeout_ms": 60_000, "transfer_ms": 55_000}), &[2]).await;
}

#[tokio::test(start_paused = true)]
async fn large_messages_do_not_time_out_behind_each_other() {
    const MIB: usize = 1 << 20;
    let sizes = [MIB, MIB, 3 * MIB, 2, MIB, MIB, MIB, MIB];
    assert_sent_once_in_order(json!({"timeout_ms": 25_000, "transfer_ms": 10_000}), &sizes).await;
}
