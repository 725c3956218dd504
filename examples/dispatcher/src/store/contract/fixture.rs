//! An empty store of either kind, and shorthands for the cases.

use std::ops::Deref;
use std::time::Duration;

use dispatch_api::dispatch::{
    Claim, DispatchSettings, DueDelivery, End, Ended, OrderingKey, Outbox as _,
};
use dispatch_api::message::EnvelopeId;
use dispatch_api::plugin::HostServices;
use dispatch_api::{Envelope, Outcome, Receipt, SinkError};
use tempfile::TempDir;

use crate::database::{Database as _, Row, Statement, Value};
use crate::machine::reserve_slot;
use crate::model::{
    ConfigKey, DeliveryRecord, Expect, Filter, QuarantineEntry, QuarantineLimits,
    QuarantinedRequest, Revision, Spec, Stored,
};
use crate::store::{Backend, Counts, Kept, Key, Location, NewHook, SecretsKeys, Settings, Store};
use crate::wait::until;

pub(super) const HOUR: Duration = Duration::from_secs(3_600);
/// A sink with `ordered = true`, keyed by the body's field `key`.
pub(super) const ORDERED: &str = "ordered";
pub(super) const NO_LIMITS: QuarantineLimits = QuarantineLimits {
    max_bytes: u64::MAX,
    max_entries: u64::MAX,
    max_source_bytes: u64::MAX,
    max_source_entries: u64::MAX,
    is_shared: false,
    keep: Duration::MAX,
};

pub(super) struct Fixture {
    pub(super) store: Store,
    pub(super) settings: Settings,
    folder: Option<TempDir>,
}

impl Deref for Fixture {
    type Target = dyn Backend;

    fn deref(&self) -> &Self::Target {
        self.store.backend()
    }
}

impl Fixture {
    pub(super) async fn sqlite() -> Self {
        reserve_slot();

        let folder = tempfile::tempdir().unwrap();
        Self::open(Location::File(folder.path().join("hooks.db")), Some(folder)).await
    }

    #[cfg(feature = "postgres")]
    pub(super) async fn postgres() -> Self {
        let url = crate::store::postgres::tests::Database::create().await.url;
        Self::open(url.parse().unwrap(), None).await
    }

    async fn open(location: Location, folder: Option<TempDir>) -> Self {
        let settings = Settings {
            location,
            ..Settings::default()
        };
        Self {
            store: Store::open(&settings, &HostServices::new()).await.unwrap(),
            settings,
            folder,
        }
    }

    /// Closes the store, and opens it with changed settings.
    pub(super) async fn restart(&mut self, change: impl FnOnce(&mut Settings)) {
        self.store.close().await.unwrap();
        change(&mut self.settings);
        let services = HostServices::new();
        self.store = Store::open(&self.settings, &services).await.unwrap();
    }

    /// Changes stored data behind the store's back.
    pub(super) async fn tamper(&self, sql: &'static str, values: Vec<Value>) {
        self.run(Statement::new(sql, values)).await;
    }

    pub(super) async fn rows(&self, sql: &str) -> Vec<Row> {
        self.run(Statement::new(sql.to_owned(), Vec::new())).await
    }

    async fn run(&self, statement: Statement) -> Vec<Row> {
        match &self.store {
            Store::Sqlite(db) => db.write(statement).await.unwrap(),
            #[cfg(feature = "postgres")]
            Store::Postgres(db) => db.write(statement).await.unwrap(),
        }
    }

    /// Whether the text is in any file of an SQLite store, or in any row of a PostgreSQL store.
    pub(super) async fn contains(&self, text: &str) -> bool {
        if let Some(folder) = &self.folder {
            return folder.path().read_dir().unwrap().any(|file| {
                let bytes = std::fs::read(file.unwrap().path()).unwrap();
                String::from_utf8_lossy(&bytes).contains(text)
            });
        }
        let pattern = format!("{text}|{}", hex::encode(text));
        let tables = "SELECT tablename FROM pg_tables WHERE schemaname = 'dispatch'";
        for table in self.rows(tables).await {
            let table: String = table.get("tablename").unwrap();
            let search = format!("SELECT 1 FROM {table} t WHERE t::text ~ '{pattern}'");
            if !self.rows(&search).await.is_empty() {
                return true;
            }
        }
        false
    }

    pub(super) async fn open_another(
        &self,
        change: impl FnOnce(&mut Settings),
    ) -> Result<Store, String> {
        let mut settings = self.settings.clone();
        change(&mut settings);
        Store::open(&settings, &HostServices::new()).await
    }

    pub(super) async fn put(&self, key: &ConfigKey, secret: &str) {
        assert!(
            self.put_config(key, &spec(secret), Expect::Any)
                .await
                .unwrap()
        );
    }

    /// Stores a hook that must be new.
    pub(super) async fn add(&self, hook: NewHook) -> EnvelopeId {
        let id = hook.envelope.id();
        assert_eq!(self.insert(hook).await.unwrap(), Kept::New);
        id
    }

    /// Stores a hook, and ends all its deliveries in this way.
    pub(super) async fn add_ended(&self, hook: NewHook, end: End) -> EnvelopeId {
        let count = hook.sinks.len();
        let id = self.add(hook).await;
        self.settle(self.claim(count).await, end).await;
        id
    }

    /// Claims what is due, which must be exactly `count` deliveries.
    pub(super) async fn claim(&self, count: usize) -> Vec<DueDelivery<Key>> {
        let mut due = Vec::new();
        until("the expected deliveries are due", async || {
            let key = OrderingKey::json("key");
            let mut claim =
                Claim::new(&DispatchSettings::default()).with_strict_order(ORDERED, Some(key));
            self.store.claim(&mut claim).await.unwrap();
            let claimed = claim.take_due();
            let is_complete = claimed.is_empty() && due.len() >= count;
            due.extend(claimed);
            is_complete
        })
        .await;
        assert_eq!(due.len(), count);
        due
    }

    /// Settles deliveries after one more attempt.
    pub(super) async fn settle(&self, due: impl IntoIterator<Item = DueDelivery<Key>>, end: End) {
        let ended = due.into_iter().map(|mut due| {
            due.tries.attempts += 1;
            due.tries.first_at.get_or_insert(1);
            Ended::new(due, end.clone())
        });
        self.store.settle(&ended.collect::<Vec<_>>()).await.unwrap();
    }

    /// The hook's deliveries, ordered by sink.
    pub(super) async fn deliveries(&self, id: EnvelopeId) -> Vec<DeliveryRecord> {
        self.hook(id).await.unwrap().unwrap().deliveries
    }

    pub(super) async fn expect_counts(&self, pending: i64, scheduled: i64, dead: i64) {
        let expected = Counts {
            pending,
            scheduled,
            dead,
        };
        until(&format!("{expected:?}"), async || self.counts() == expected).await;
    }

    pub(super) async fn expect_deleted(&self, id: EnvelopeId) {
        until("the hook is deleted", async || {
            self.prune().await.unwrap();
            self.hook(id).await.unwrap().is_none()
        })
        .await;
    }
}

pub(super) fn new_id() -> EnvelopeId {
    HostServices::new().new_envelope_id()
}

pub(super) fn hook_of(tenant: &str, source: &str, body: &str, sinks: &[&str]) -> NewHook {
    let envelope = Envelope::new(new_id(), source, 1, body.to_owned()).with_tenant(tenant);
    NewHook::new(envelope, sinks.iter().map(|sink| (*sink).into()).collect())
}

pub(super) fn hook() -> NewHook {
    hook_of("acme", "github", "{}", &["main"])
}

pub(super) fn with_key(mut hook: NewHook, key: &str, ttl: Duration) -> NewHook {
    hook.envelope = hook.envelope.with_dedupe_key(key);
    hook.repeats_for = Some(ttl);
    hook
}

pub(super) fn filter(fields: serde_json::Value) -> Filter {
    serde_json::from_value(fields).unwrap()
}

pub(super) fn ids(due: &[DueDelivery<Key>]) -> Vec<EnvelopeId> {
    due.iter().map(|due| due.envelope.id()).collect()
}

pub(super) fn delivered() -> End {
    End::Delivered(Receipt::default())
}

pub(in crate::store) fn dead() -> End {
    End::Dead(SinkError::permanent("Rejected", "by the queue"))
}

pub(super) fn transient() -> SinkError {
    SinkError::transient(Outcome::NotStored, "Down", "the queue is down")
}

pub(super) fn retry(backoff: Duration) -> End {
    End::Retry(backoff, transient())
}

pub(super) fn request_of(hook: &NewHook) -> QuarantinedRequest {
    let envelope = &hook.envelope;
    QuarantinedRequest {
        entry: QuarantineEntry {
            id: envelope.id(),
            source_id: envelope.source_id().to_owned(),
            tenant_id: envelope.tenant_id().map(str::to_owned),
            received_at: envelope.received_at(),
            reason: "no_match".to_owned(),
            size: envelope.body().len() as i64,
        },
        head: b"\0\xff".to_vec(),
        body: envelope.body().clone(),
    }
}

pub(in crate::store) fn spec(secret: &str) -> Spec {
    Spec::from_iter([("secret".to_owned(), secret.into())])
}

/// A distinct key for each number.
pub(in crate::store) fn keys(numbers: &[u8]) -> SecretsKeys {
    let keys: Vec<_> = numbers.iter().map(|n| hex::encode([*n; 32])).collect();
    SecretsKeys::parse(keys.iter().map(String::as_str)).unwrap()
}

pub(in crate::store) async fn stored(store: &dyn Backend, key: &ConfigKey) -> Stored {
    let mut all = store.config_changes(Revision::default()).await.unwrap();
    all.entries.remove(key).unwrap_or(Stored::Deleted)
}
