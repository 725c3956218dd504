//! A real dispatcher that delivers from a real store on a paused clock.

use std::sync::{Arc, mpsc};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use dispatch_api::Envelope;
use dispatch_api::dispatch::{Dispatcher, Stop};
use dispatch_api::message::EnvelopeId;
use dispatch_api::plugin::{Clock, HostServices, Registry};
use tempfile::NamedTempFile;
use tokio::task::{JoinHandle, spawn_blocking, yield_now};
use tokio::time::{Instant, advance};

use super::faulty::{PLUGIN, START_MS};
use crate::config::{ConfigFile, SinkFactory};
use crate::health::Health;
use crate::reload::Live;
use crate::status::{Inspector, Problem, Status};
use crate::store::{Location, NewHook, Settings, Store, monitor};

/// The file, store and clock, which outlast a restart.
pub(super) struct Site {
    pub(super) store: Store,
    file: NamedTempFile,
    services: HostServices,
    _clock_guard: mpsc::Sender<()>,
}

impl Site {
    pub(super) async fn new(config: &str) -> Self {
        // A blocking task keeps the clock from advancing by itself while the store's thread works.
        let (guard, dropped) = mpsc::channel::<()>();
        spawn_blocking(move || dropped.recv());

        let file = NamedTempFile::new().unwrap();
        std::fs::write(&file, config).unwrap();
        let clock = Arc::new(PausedClock(Instant::now()));
        let services = HostServices::new().with_clock(clock).with_seed(1);
        let settings = Settings {
            location: Location::Memory,
            ..Settings::default()
        };
        Self {
            store: Store::open(&settings, &services).await.unwrap(),
            file,
            services,
            _clock_guard: guard,
        }
    }
}

pub(super) struct Node {
    pub(super) inspector: Arc<Inspector>,
    dispatcher: Arc<Dispatcher<Store>>,
    stop: Stop,
    tasks: Vec<JoinHandle<()>>,
}

impl Node {
    pub(super) async fn start(site: &Site) -> Self {
        let (file, store, services) = (site.file.path(), &site.store, &site.services);
        let registry = Registry::with([&PLUGIN, &crate::log_sink::PLUGIN]).unwrap();
        let config = ConfigFile::read(file, services.clone()).unwrap();
        let mut config = config.build(&SinkFactory::new(&registry)).unwrap();
        let live = Live::start(file, &mut config, store.clone()).await.unwrap();
        live.join().await.unwrap();

        let (outbox, routes) = (Arc::new(store.clone()), Arc::clone(live.routes()));
        let dispatcher = Arc::new(Dispatcher::new(
            outbox,
            routes,
            services.clone(),
            config.settings,
        ));
        let stop = Stop::new();
        let health = Health::new("test", store.clone(), stop.clone());
        Self {
            inspector: Arc::new(Inspector::new(
                store.clone(),
                Arc::clone(&dispatcher),
                services.clone(),
                health,
                live,
            )),
            dispatcher: Arc::clone(&dispatcher),
            stop: stop.clone(),
            tasks: vec![tokio::spawn(async move { _ = dispatcher.run(stop).await })],
        }
    }

    /// Starts a node that also records outages and sends notifications, as `serve` does.
    pub(super) async fn serve(site: &Site) -> Self {
        let mut node = Self::start(site).await;
        let (inspector, stop) = (Arc::clone(&node.inspector), node.stop.clone());
        let monitor = monitor::run(site.store.clone(), Arc::clone(&node.dispatcher));
        node.tasks.push(tokio::spawn(async move {
            tokio::select! {
                biased;
                () = monitor => {}
                () = crate::notify::run(&inspector, "test", &stop) => {}
            }
        }));
        node
    }

    pub(super) async fn reload(&self, site: &Site, config: &str) {
        std::fs::write(&site.file, config).unwrap();
        self.inspector
            .live
            .reload(Arc::clone(&self.dispatcher))
            .await;
        assert_eq!(site.store.backend().own_notes().reload_error, None);
    }

    pub(super) async fn accept(&self, source: &str, tenant: &str) -> EnvelopeId {
        let Inspector {
            store,
            services,
            live,
            ..
        } = &*self.inspector;
        let (id, now) = (services.new_envelope_id(), services.unix_ms() as i64);
        let hook = Envelope::new(id, source, now, "{}".to_owned()).with_tenant(tenant);
        let sinks = live.routes().route(&hook).unwrap().sinks;
        store.keep(NewHook::new(hook, sinks)).await.unwrap();
        id
    }

    /// The store responds in order, so each query waits for a claim or settlement of the dispatcher.
    pub(super) async fn work(&self) {
        for _ in 0..8 {
            yield_now().await;
            self.inspector
                .store
                .backend()
                .pending_lanes()
                .await
                .unwrap();
        }
    }

    /// Advances the clock in steps of a second.
    pub(super) async fn run(&self, seconds: u64) {
        for second in 0..=seconds {
            if second > 0 {
                advance(Duration::from_secs(1)).await;
            }
            // A round of the notifier makes many queries, which must not time out.
            for _ in 0..8 {
                self.work().await;
            }
        }
    }

    pub(super) async fn status(&self) -> Status {
        self.inspector.status(None).await.unwrap()
    }

    pub(super) async fn problems(&self) -> Vec<Problem> {
        self.inspector
            .store
            .backend()
            .flush_activity()
            .await
            .unwrap();
        self.inspector.scoped_problems().await.unwrap()
    }

    pub(super) async fn stop(self) {
        self.stop.by(Instant::now() + Duration::from_secs(1));
        while !self.tasks.iter().all(JoinHandle::is_finished) {
            self.work().await;
            advance(Duration::from_millis(10)).await;
        }
        for task in self.tasks {
            task.await.unwrap();
        }
    }
}

#[derive(Debug)]
struct PausedClock(Instant);

impl Clock for PausedClock {
    fn now(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_millis(START_MS) + self.0.elapsed()
    }
}
