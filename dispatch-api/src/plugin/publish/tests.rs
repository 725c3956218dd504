//! A `ManagedSink` behind the dispatcher, on a paused clock.

use std::sync::Mutex;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;

use serde::Deserialize;
use serde_json::json;
use tokio::time::{sleep, sleep_until, timeout_at};

use super::*;
use crate::contract::claim::{ClaimCheck, ClaimError, ClaimId, ClaimRef};
use crate::contract::message::HeaderForwarding;
use crate::dispatch::{DispatchSettings, Dispatcher, MemoryOutbox, Stop};
use crate::plugin::Registry;
use crate::routes::{NamedSink, RouteTable, TenantRoutes};

#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(default)]
struct Options {
    timeout_ms: u64,
    transfer_ms: u64,
    max_message_bytes: Option<usize>,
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
        match self.options.max_message_bytes {
            Some(max) if message.encode().len() > max => Err(SinkError::permanent("Oversize", "")),
            _ => Ok(message.id.to_string()),
        }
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
        Guarantees {
            max_message_bytes: self.options.max_message_bytes,
            ..Guarantees::new(true).with_ordering(Ordering::PerKey)
        }
    }
}

/// Counts its check-ins.
#[derive(Debug, Default)]
struct Bodies(AtomicUsize);

#[async_trait]
impl ClaimCheck for Bodies {
    async fn check_in(&self, _: &Envelope) -> Result<ClaimRef, SinkError> {
        self.0.fetch_add(1, SeqCst);
        Ok(ClaimRef::new("quay-7", ClaimId::new(1, 2, 3)).unwrap())
    }

    async fn fetch(&self, _: &ClaimRef) -> Result<bytes::Bytes, ClaimError> {
        Err(ClaimError::NotFound)
    }
}

async fn assert_sent_once_in_order(services: HostServices, options: Value, body_sizes: &[usize]) {
    static PLUGIN: SinkPlugin = SinkPlugin::of::<SlowLink>("slow", "a slow link");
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
    let options = json!({"timeout_ms": 60_000, "transfer_ms": 55_000});
    assert_sent_once_in_order(HostServices::new().with_seed(1), options, &[2]).await;
}

#[tokio::test(start_paused = true)]
async fn large_messages_do_not_time_out_behind_each_other() {
    const MIB: usize = 1 << 20;
    let sizes = [MIB, MIB, 3 * MIB, 2, MIB, MIB, MIB, MIB];
    let options = json!({"timeout_ms": 25_000, "transfer_ms": 10_000});
    assert_sent_once_in_order(HostServices::new().with_seed(1), options, &sizes).await;
}

#[tokio::test(start_paused = true)]
async fn a_large_body_is_stored_once_with_and_without_a_dispatcher() {
    let bodies = Arc::new(Bodies::default());
    let services = HostServices::new().with_claim_check(Arc::<Bodies>::clone(&bodies));
    let options = json!({"timeout_ms": 1_000});
    assert_sent_once_in_order(services.clone(), options.clone(), &[65_537, 65_536]).await;
    assert_eq!(bodies.0.load(SeqCst), 1);

    let sink = ManagedSink::<SlowLink>::from_options(&options, &services).unwrap();
    let hook = Envelope::new(services.new_envelope_id(), "shop", 1, vec![0; 65_537]);
    sink.deliver(&hook, &DeliveryContext::direct())
        .await
        .unwrap();
    assert_eq!(bodies.0.load(SeqCst), 2);
}

#[tokio::test(start_paused = true)]
async fn an_oversized_message_becomes_a_claim_behind_a_full_window_and_without_a_registry() {
    let bodies = Arc::new(Bodies::default());
    let services = HostServices::new().with_claim_check(Arc::<Bodies>::clone(&bodies));
    let options = json!({"timeout_ms": 25_000, "transfer_ms": 100, "max_message_bytes": 80_000});
    let mut sizes = [50_000; 50];
    sizes[45] = 60_000;
    assert_sent_once_in_order(services.clone(), options.clone(), &sizes).await;
    assert_eq!(bodies.0.load(SeqCst), 1);

    let sink = ManagedSink::<SlowLink>::from_options(&options, &services).unwrap();
    let hook = services.new_envelope("shop", vec![0; 60_000]);
    sink.deliver(&hook, &DeliveryContext::direct())
        .await
        .unwrap();
    assert_eq!(bodies.0.load(SeqCst), 2);
}
