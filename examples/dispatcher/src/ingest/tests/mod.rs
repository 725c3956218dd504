//! Requests from the configuration to the store, on a clock that the test sets.

mod providers;
mod quarantine;
mod rejections;
mod requests;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use dispatch_api::Envelope;
use dispatch_api::plugin::{Clock, HostServices, Registry};
use dispatch_api::routes::TenantRoutes;
use http_body_util::{BodyExt as _, Full};
use hyper::Request;
use hyper::http::request::Builder;
use tempfile::TempDir;

use super::Ingest;
use super::quarantine::Release;
use crate::config::Config;
use crate::machine::reserve_slot;
use crate::model::{Filter, Order, QuarantinedRequest};
use crate::store::{Location, Settings, Sqlite, Store};

const NOW: u64 = 1_767_225_600;

struct Seconds(AtomicU64);

impl Clock for Seconds {
    fn now(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(self.0.load(Ordering::Relaxed))
    }
}

struct Host {
    ingest: Ingest,
    store: Sqlite,
    clock: Arc<Seconds>,
    _folder: TempDir,
}

fn config(text: &str) -> Config {
    // A durable sink, so that the routes cause no warning. Nothing is delivered to it.
    let text = format!(
        "http.public_url = 'https://hooks.example.com/'
         sinks.main = {{ kind = 'sqs', queue_url = 'http://127.0.0.1:9/1/hooks', region = 'us-east-1', access_key_id = 'test', secret_access_key = 'test' }}
         {text}"
    );
    let services = HostServices::new().with_environment(|_| None);
    Config::parse(&text, &Registry::linked().unwrap(), services).unwrap()
}

impl Host {
    fn new(text: &str) -> Self {
        reserve_slot();

        let clock = Arc::new(Seconds(NOW.into()));
        let services = HostServices::new().with_clock(Arc::<Seconds>::clone(&clock));
        let folder = tempfile::tempdir().unwrap();
        let settings = Settings {
            location: Location::File(folder.path().join("hooks.db")),
            ..Settings::default()
        };
        let store = Sqlite::open(&settings, &services).unwrap();
        let config = config(text);
        let routes = Arc::new(TenantRoutes::new(config.routes));
        let shared = Store::Sqlite(store.clone());
        Self {
            ingest: Ingest::new(config.http, config.sources, routes, shared, services),
            store,
            clock,
            _folder: folder,
        }
    }

    fn reload(&self, text: &str) {
        self.ingest.set_sources(config(text).sources);
    }

    fn set_time(&self, seconds: u64) {
        self.clock.0.store(seconds, Ordering::Relaxed);
    }

    /// The response's status, sorted headers and body, joined by bars, with `ID` for a hook's id.
    async fn send(&self, request: Builder, body: impl AsRef<[u8]>) -> String {
        let request = request.body(Full::new(Bytes::copy_from_slice(body.as_ref())));
        let (head, body) = self.ingest.0.respond(request.unwrap()).await.into_parts();
        let mut parts: Vec<_> = head
            .headers
            .iter()
            .map(|(name, value)| format!("{name}: {}", value.to_str().unwrap()))
            .collect();
        parts.sort();
        parts.insert(0, head.status.as_str().to_owned());
        let body = body.collect().await.unwrap().to_bytes();
        let mut body = String::from_utf8(body.into()).unwrap();
        if let Some(start) = body.find(r#""id":""#) {
            body.replace_range(start + 6..start + 42, "ID");
        }
        parts.extend((!body.is_empty()).then_some(body));
        parts.join(" | ")
    }

    async fn post(&self, target: &str, body: impl AsRef<[u8]>) -> String {
        self.send(Request::post(format!("/webhooks/{target}")), body)
            .await
    }

    /// The hooks that await delivery.
    async fn pending(&self) -> Vec<Envelope> {
        let deliveries = self.store.waiting(None).await.unwrap().into_iter();
        deliveries.map(|delivery| delivery.envelope).collect()
    }

    async fn quarantined(&self) -> Vec<QuarantinedRequest> {
        let all = Filter::default();
        let store = self.ingest.0.store.backend();
        let page = store.list_quarantined(&all, Order::OldestFirst, None, 1_000);
        let mut requests = Vec::new();
        for entry in page.await.unwrap().entries {
            requests.extend(store.quarantined(entry.id).await.unwrap());
        }
        requests
    }

    async fn release_all(&self) -> Vec<Release> {
        let mut results = Vec::new();
        for request in self.quarantined().await {
            results.push(self.ingest.release(request, None).await.unwrap());
        }
        results
    }
}

#[track_caller]
fn assert_response(response: &str, status: u16, part: &str) {
    assert!(
        response.starts_with(&status.to_string()) && response.contains(part),
        "expected {status} with {part}, got {response}"
    );
}
