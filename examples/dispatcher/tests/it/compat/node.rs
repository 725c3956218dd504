//! Runs `serve` on a copy of a store fixture, as written by `scripts/fixture.py`.

use std::collections::BTreeMap;
use std::process::Command;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use reqwest::{Client, RequestBuilder};
use serde::Deserialize;
use serde_json::Value;
use sink_testkit::sqs::SqsServer;

use super::json::has_values;
use super::{data_path, read};
use crate::support::postgres::Database;
use crate::support::service::Service;
use crate::support::{Workplace, client, server_with};
use crate::wait::eventually;

/// The contents of a fixture.
#[derive(Deserialize)]
pub(crate) struct Expected {
    pub hooks: Vec<StoredHook>,
    /// Responses of the program that wrote the fixture, by path.
    pub responses: BTreeMap<String, Value>,
}

#[derive(Deserialize)]
pub(crate) struct StoredHook {
    pub id: String,
    pub path: String,
    pub dedupe_key: String,
    body_base64: String,
    pub sink: String,
    pub state: State,
}

#[derive(Deserialize, PartialEq)]
#[serde(rename_all = "lowercase")]
pub(crate) enum State {
    Waiting,
    Delivered,
    Dead,
    Discarded,
}

impl StoredHook {
    pub(crate) fn body(&self) -> Vec<u8> {
        STANDARD.decode(&self.body_base64).unwrap()
    }
}

#[derive(Debug)]
pub(crate) struct Response {
    pub status: u16,
    /// Null if the body is not JSON.
    pub json: Value,
}

pub(crate) struct Node {
    pub service: Service,
    /// Has a queue for each sink except `missing`.
    pub sqs: SqsServer,
    pub client: Client,
    pub expected: Expected,
    pub workplace: Workplace,
}

impl Node {
    pub(crate) async fn on_sqlite(fixture: &str) -> Self {
        let workplace = Workplace::new("");
        rusqlite::Connection::open(workplace.path("hooks.db"))
            .unwrap()
            .execute_batch(&read(&format!("stores/{fixture}/store.sql")))
            .unwrap();
        Self::start(fixture, workplace, "sqlite:hooks.db").await
    }

    pub(crate) async fn on_postgres(fixture: &str, server: &str) -> Self {
        let database = Database::empty(server).await;
        let dump = read(&format!("stores/{fixture}/store.sql"));
        database.client.batch_execute(&dump).await.unwrap();
        database.migrate().await;
        Self::start(fixture, Workplace::new(""), &database.url).await
    }

    /// On a PostgreSQL store into which an SQLite fixture was restored, after a run that failed.
    pub(crate) async fn restored(fixture: &str, server: &str) -> Self {
        let (database, workplace) = (Database::create(server).await, Workplace::new(""));
        rusqlite::Connection::open(workplace.path("backup.db"))
            .unwrap()
            .execute_batch(&read(&format!("stores/{fixture}/store.sql")))
            .unwrap();
        let run = async |arguments: &[&str]| {
            let ran = workplace.run(arguments).await;
            (ran.status == 0, ran.stderr)
        };
        let restore = ["restore", "--store", &database.url, "backup.db"];
        let sql = async |sql| database.client.batch_execute(sql).await.unwrap();

        sql("ALTER TABLE dispatch.deliveries ADD CONSTRAINT broken CHECK (state <> 0)").await;
        assert!(!run(&restore).await.0);
        let config = format!(
            "store.url = '{}'\nsinks.log.kind = 'log'\n[sources]",
            database.url
        );
        workplace.write("dispatcher.toml", &config);
        let (_, error) = run(&["serve", "--config", "dispatcher.toml"]).await;
        assert!(
            error.contains("restore into it has not finished"),
            "{error}"
        );

        sql("ALTER TABLE dispatch.deliveries DROP CONSTRAINT broken").await;
        let (is_restored, error) = run(&restore).await;
        assert!(is_restored, "{error}");
        let (_, error) = run(&restore).await;
        assert!(error.contains("is not empty"), "{error}");
        assert!(!error.contains("no node starts"), "{error}");
        let mut node = Self::start(fixture, workplace, &database.url).await;
        node.expected
            .responses
            .values_mut()
            .for_each(remove_sequence_numbers);
        node
    }

    async fn start(fixture: &str, workplace: Workplace, store_url: &str) -> Self {
        println!("fixture {fixture}");
        let copied = Command::new("cp")
            .arg("-R")
            .arg(data_path(&format!("stores/{fixture}/.")))
            .arg(workplace.path(""))
            .status();
        assert!(copied.unwrap().success());
        let sqs = server_with(&["main", "paused", "down"]).await;
        let claims_url = format!("file://{}", workplace.path("claims").display());
        let config = read(&format!("stores/{fixture}/dispatcher.toml"))
            .replace("${STORE_URL}", store_url)
            .replace("${CLAIMS_URL}", &claims_url)
            .replace("${SIGNING_SECRET}", "fixture-token")
            .replace("${DOWN_SQS_URL}", "${SQS_URL}")
            .replace("${SQS_URL}/000000000000/", &sqs.queue_url(""));
        workplace.write("dispatcher.toml", &config);
        Self {
            service: Service::start(&workplace, &[]).await,
            sqs,
            client: client(),
            expected: serde_json::from_str(&workplace.read("expected.json")).unwrap(),
            workplace,
        }
    }

    pub(crate) fn ingest_url(&self, path: &str) -> String {
        self.service.url.replace("/webhooks/github", path)
    }

    pub(crate) fn admin_url(&self, path: &str) -> String {
        format!("{}{path}", self.service.admin)
    }

    pub(crate) fn claims_url(&self, path: &str) -> String {
        format!("{}{path}", self.service.claims.as_ref().unwrap())
    }

    pub(crate) async fn download(&self, url: &str) -> Vec<u8> {
        let response = self.client.get(url).send().await.unwrap();
        assert_eq!(response.status(), 200, "{url}");
        response.bytes().await.unwrap().into()
    }

    /// Posts to the admin API, which has to accept the request.
    pub(crate) async fn post(&self, path: &str, body: &'static str) {
        let response = send(self.client.post(self.admin_url(path)).body(body)).await;
        assert!(response.status < 300, "{path}: {response:?}");
    }

    /// Waits until the admin API returns these values.
    pub(crate) async fn wait_for(&self, path: &str, expected: &Value) {
        eventually(async || {
            let actual = send(self.client.get(self.admin_url(path))).await.json;
            match has_values(&actual, expected) {
                true => Ok(()),
                false => Err(format!("{path}\nexpected {expected}\n     got {actual}")),
            }
        })
        .await;
    }
}

pub(crate) async fn send(request: RequestBuilder) -> Response {
    let response = request.send().await.unwrap();
    Response {
        status: response.status().as_u16(),
        json: serde_json::from_slice(&response.bytes().await.unwrap()).unwrap_or_default(),
    }
}

/// A restore into PostgreSQL renumbers the hooks.
fn remove_sequence_numbers(response: &mut Value) {
    let entries = response.get_mut("entries").and_then(Value::as_array_mut);
    for entry in entries
        .into_iter()
        .flatten()
        .filter_map(Value::as_object_mut)
    {
        entry.remove("seq");
    }
}
