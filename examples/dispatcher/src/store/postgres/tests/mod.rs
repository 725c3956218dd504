//! Tests of what only this store does. `contract` has the rules that both stores share.
//!
//! They need a server: `scripts/with_postgres.sh cargo test --lib store::postgres -- --ignored`.

#![allow(clippy::print_stderr, reason = "retried errors explain a timeout")]

mod admission;
mod cluster;
mod connections;
mod enqueue;
mod failover;
mod handover;
mod history;
mod locks;
mod order;
mod poll;
mod preclaim;
mod restore;
mod retention;
mod schema;
mod strict;
mod upgrade;

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use dispatch_api::dispatch::{Claim, DispatchSettings, DueDelivery, End, Ended};
use dispatch_api::plugin::HostServices;
use dispatch_api::{Envelope, Receipt};
use tokio::sync::OnceCell;
use tokio::time::{sleep, timeout};
use tokio_postgres::types::FromSqlOwned;
use tokio_postgres::{Client, NoTls};

use super::{Postgres, install};
use crate::machine::reserve_slot;
use crate::store::{Backend as _, Kept, Key, NewHook, Settings};
use crate::wait::{HANG_TIMEOUT, until};

type Delivery = DueDelivery<Key>;

/// A new database, with a superuser's connection to it.
pub(in crate::store) struct Database {
    name: String,
    pub(in crate::store) url: String,
    session: Session,
}

impl Database {
    /// With the current schema. A copy takes an eighth of the CPU time of the migrations.
    pub(in crate::store) async fn create() -> Self {
        static TEMPLATE: OnceCell<String> = OnceCell::const_new();

        // Before the template, for which the tests that hold the slots may be waiting.
        reserve_slot();
        let template = TEMPLATE.get_or_init(async || {
            let database = Self::empty("").await;
            install(&database.url, &[], &[]).await.unwrap();
            database.name
        });
        Self::empty(&format!("TEMPLATE {}", template.await)).await
    }

    /// As the first release installed it.
    async fn of_version_1(options: &str) -> Self {
        let database = Self::empty(options).await;
        let begin = "CREATE SCHEMA dispatch; CREATE TABLE version AS SELECT 1::bigint AS version";
        database.run(begin).await;
        database.run(include_str!("../schema-1.sql")).await;
        database
    }

    async fn empty(options: &str) -> Self {
        static COUNT: AtomicU32 = AtomicU32::new(0);

        reserve_slot();
        let server = std::env::var("POSTGRES_URL")
            .expect("POSTGRES_URL is not set: run this test under scripts/with_postgres.sh");
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        let name = format!("store_{}_{count}", std::process::id());
        let maintenance = Session::open(&format!("{server}postgres")).await;
        maintenance
            .run(&format!("CREATE DATABASE {name} {options}"))
            .await;
        let url = format!("{server}{name}");
        let session = Session::open(&url).await;
        Self { name, url, session }
    }

    /// Creates a role. Returns its name, and the URL with which it connects.
    async fn role(&self, purpose: &str) -> (String, String) {
        let role = format!("{}_{purpose}", self.name);
        self.run(&format!("CREATE ROLE {role} LOGIN PASSWORD 'test'"))
            .await;
        let (_, address) = self.url.split_once('@').unwrap();
        let url = format!("postgres://{role}:test@{address}");
        (role, url)
    }

    /// Opens another session and runs `sql` in a transaction that stays open.
    async fn begin(&self, sql: &str) -> Session {
        let session = Session::open(&self.url).await;
        session.run(&format!("BEGIN; {sql}")).await;
        session
    }

    async fn node(&self) -> Postgres {
        open(&self.url, &Settings::default()).await
    }

    /// Waits until a statement that contains this text waits for a lock.
    async fn until_blocked(&self, text: &str) {
        self.until(&format!(
            "SELECT count(*) > 0 FROM pg_stat_activity
             WHERE datname = current_database() AND wait_event_type = 'Lock' AND strpos(query, '{text}') > 0"
        ))
        .await;
    }
}

impl std::ops::Deref for Database {
    type Target = Session;

    fn deref(&self) -> &Session {
        &self.session
    }
}

pub(in crate::store) struct Session(Client);

impl Session {
    async fn open(url: &str) -> Self {
        let (client, connection) = tokio_postgres::connect(url, NoTls).await.unwrap();
        tokio::spawn(connection);
        let session = Self(client);
        session
            .run(&format!(
                "SET search_path = dispatch, public; SET statement_timeout = {}",
                HANG_TIMEOUT.as_millis()
            ))
            .await;
        session
    }

    async fn run(&self, sql: &str) {
        self.0.batch_execute(sql).await.expect(sql);
    }

    async fn get<T: FromSqlOwned>(&self, sql: &str) -> T {
        self.0.query_one(sql, &[]).await.expect(sql).get(0)
    }

    async fn count(&self, from: &str) -> i64 {
        self.get(&format!("SELECT count(*) FROM {from}")).await
    }

    async fn fails(&self, sql: &str, expected: &str) {
        let error = self.0.batch_execute(sql).await.expect_err(sql);
        let message = error.as_db_error().unwrap().message();
        assert!(message.contains(expected), "{sql}: {message}");
    }

    async fn until(&self, sql: &str) {
        until(sql, async || self.get(sql).await).await;
    }

    /// The bodies of the stored hooks, in order.
    async fn bodies(&self) -> Vec<String> {
        self.get("SELECT ARRAY(SELECT convert_from(body, 'UTF8') FROM hooks ORDER BY seq)")
            .await
    }
}

async fn open(url: &str, settings: &Settings) -> Postgres {
    Postgres::open(&url.parse().unwrap(), settings)
        .await
        .unwrap()
}

pub(super) fn envelope(body: &str) -> Envelope {
    let id = HostServices::new().new_envelope_id();
    Envelope::new(id, "orders", 1, body.to_owned()).with_tenant("acme")
}

pub(super) fn hook(envelope: Envelope) -> NewHook {
    let mut hook = NewHook::new(envelope, vec!["main".into()]);
    hook.repeats_for = Some(Duration::from_secs(3_600));
    hook
}

async fn insert(node: &Postgres, bodies: &[&str]) {
    for body in bodies {
        assert_eq!(node.insert(hook(envelope(body))).await.unwrap(), Kept::New);
    }
}

/// A claim in which every sink is ordered, as it is until a dispatcher has used the sink.
fn ordered() -> Claim<Key> {
    Claim::new(&DispatchSettings::default())
}

/// Polls and claims once.
async fn claim(node: &Postgres, mut claim: Claim<Key>) -> Vec<Delivery> {
    node.poll_lanes().await.unwrap();
    node.claim(&mut claim).await.unwrap();
    claim.take_due()
}

/// Claims until there is a delivery. Like a dispatcher, it retries after an error.
async fn next_claim(node: &Postgres, mut claim: Claim<Key>) -> Vec<Delivery> {
    let mut due = Vec::new();
    until("a delivery is claimed", async || {
        if let Err(error) = node.claim(&mut claim).await {
            eprintln!("claim failed: {error}");
        }
        due = claim.take_due();
        !due.is_empty()
    })
    .await;
    due
}

async fn settle(node: &Postgres, deliveries: &[Delivery], end: End) {
    let end = |delivery: &Delivery| Ended::new(delivery.clone(), end.clone());
    let ended: Vec<_> = deliveries.iter().map(end).collect();
    until("the deliveries are settled", async || {
        let settled = node.settle(&ended).await;
        settled
            .inspect_err(|error| eprintln!("settlement failed: {error}"))
            .is_ok()
    })
    .await;
}

fn delivered() -> End {
    End::Delivered(Receipt::default())
}

fn bodies(deliveries: &[Delivery]) -> Vec<&str> {
    let bodies = deliveries.iter().map(|delivery| delivery.envelope.body());
    bodies
        .map(|body| std::str::from_utf8(body).unwrap())
        .collect()
}
