//! Turns operations into requests, and reads the service's state.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::check::{Stored, StoredDelivery};
use super::definitions::Definitions;
use super::destinations::Destinations;
use super::fault::{Kind, Result, finish_within};
use super::model::{HookId, Model, Pauses, Response};
use super::node::Node;
use super::operation::{
    API_SOURCE, Batch, Entry, File, Operation, QUOTA, Removal, Replay, Scope, Target, Tenant,
    Write, placeholder_name, source_id,
};
use crate::support::client_builder;
use crate::wait::HANG_TIMEOUT;

pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// The id of a hook that was never accepted.
const UNKNOWN_ID: &str = "01900000-0000-7000-8000-000000000000";
/// How long a rejected hook is repeated if the earlier hooks of its batch may have used up the quota.
const QUOTA_DELAY: Duration = Duration::from_secs(5);
const DRY_RUN: &str = "dry_run=true";
const REUSE: &str = "reuse=true";

pub(crate) struct Client {
    pub node: Node,
    http: reqwest::Client,
    definitions: Definitions,
    /// The file that the service last accepted.
    file: File,
    /// The service's id of each accepted hook.
    ids: BTreeMap<HookId, String>,
    posted: usize,
    /// The derived names of unnamed sinks, with the model's placeholders for them.
    derived_names: BTreeMap<String, String>,
    has_crashed: bool,
    /// The replays that had stopped before the current step.
    stopped_replays: BTreeSet<String>,
    /// How often replays had found that they must wait, just after the current operation.
    replay_waits: Option<usize>,
}

impl Client {
    pub(crate) fn new(node: Node, destinations: &Destinations) -> Self {
        Self {
            node,
            // The service may close an idle connection just as a request is sent on it.
            http: client_builder().pool_max_idle_per_host(0).build().unwrap(),
            definitions: Definitions(destinations.address()),
            file: File::default(),
            ids: BTreeMap::new(),
            posted: 0,
            derived_names: BTreeMap::new(),
            has_crashed: false,
            stopped_replays: BTreeSet::new(),
            replay_waits: None,
        }
    }

    pub(crate) fn accepted(&self) -> usize {
        self.ids.len()
    }

    pub(crate) async fn start(&mut self, file: &File) -> Result {
        self.file = file.clone();
        self.node.configure(self.definitions.file(file));
        self.node.start().await
    }

    /// Kills the service, and starts it with this file or the current one.
    pub(crate) async fn crash(&mut self, file: Option<&File>) -> Result {
        self.node.kill().await;
        self.has_crashed = true;
        self.start(&file.unwrap_or(&self.file).clone()).await
    }

    /// Performs an operation. `model` only resolves keys to hooks, and names the deleted tenants that
    /// the operation brings back. The service must reject those until they are reused.
    pub(crate) async fn perform(
        &mut self,
        operation: &Operation,
        model: &Model,
    ) -> Result<Response> {
        let deleted = model.names_to_reuse(operation);
        let mut response = self.attempt(operation, model).await?;
        if deleted.is_empty() {
            return Ok(response);
        }

        match operation {
            Operation::Write(tenant, write @ Write::PutTenant(_)) => {
                response.expect(&[409])?;
                response.status = self.write(tenant, write, &[REUSE]).await?;
            }
            Operation::DryRun(tenant, write @ Write::PutTenant(_)) => {
                response.expect(&[409])?;
                response.status = self.write(tenant, write, &[REUSE, DRY_RUN]).await?;
            }
            Operation::DryRun(..) => {}
            Operation::Write(..) | Operation::Reload(_) => {
                let is_reload = matches!(operation, Operation::Reload(_));
                response.expect(&[if is_reload { 400 } else { 409 }])?;
                self.reuse_names(&deleted).await?;
                response = self.attempt(operation, model).await?;
            }
            // The service has started without them.
            _ => self.reuse_names(&deleted).await?,
        }
        Ok(response)
    }

    async fn reuse_names(&self, deleted: &[Tenant]) -> Result {
        for tenant in deleted {
            let path = format!("/v1/tenants/{tenant}/sinks?{REUSE}");
            let (status, change) = self.admin(Method::PUT, &path, json!({})).await?;
            if status != 200 || change["created"] != true {
                let text = format!("the name {tenant} was not reused: {status} {change}");
                return Err(Kind::Response.fault(text));
            }
        }
        Ok(())
    }

    async fn attempt(&mut self, operation: &Operation, model: &Model) -> Result<Response> {
        let status = match operation {
            Operation::Post(batch) => return self.post(batch, false, model).await,
            Operation::Enqueue(batch) => return self.post(batch, true, model).await,
            Operation::Respond(..) | Operation::Age => 200,
            Operation::Write(tenant, write) => self.write(tenant, write, &[]).await?,
            Operation::DryRun(tenant, write) => self.write(tenant, write, &[DRY_RUN]).await?,
            Operation::Reload(file) => self.reload(file).await?,
            Operation::Restart(file) => {
                self.node.stop().await?;
                self.start(file).await.map(|()| 200)?
            }
            Operation::Crash(file) => {
                return self.crash(Some(file)).await.map(|()| Response {
                    status: 200,
                    follows_killed_node: self.node.database.is_some(),
                    ..Response::default()
                });
            }
            Operation::Backup => self.node.back_up().await.map(|()| 200)?,
            Operation::Restore(file) => return self.restore(file).await,
            Operation::PauseSink(sink) => self.command_sink(sink, "pause").await?,
            Operation::ResumeSink(sink) => self.command_sink(sink, "resume").await?,
            Operation::Probe(sink) => self.command_sink(sink, "probe").await?,
            Operation::PauseTenant(tenant) => self.command_tenant(tenant, "pause").await?,
            Operation::ResumeTenant(tenant) => self.command_tenant(tenant, "resume").await?,
            Operation::Abandon(scope) => self.abandon(self.filter(scope, model)).await?,
            Operation::Discard(scope) => {
                let filter = self.filter(scope, model);
                self.admin(Method::DELETE, "/v1/dlq", filter).await?.0
            }
            Operation::Resend(key, sink) => {
                let id = model.find(*key).map_or(UNKNOWN_ID, |hook| &self.ids[&hook]);
                let path = format!("/v1/hooks/{id}/resend");
                let body = sink
                    .as_ref()
                    .map_or(json!({}), |sink| json!({"sink": sink}));
                self.admin(Method::POST, &path, body).await?.0
            }
            Operation::Replay(replay, scope) => {
                self.replay(replay, self.filter(scope, model), model)
                    .await?
            }
        };
        Ok(Response {
            status,
            ..Response::default()
        })
    }

    async fn restore(&mut self, file: &File) -> Result<Response> {
        self.node.stop().await?;
        let lines = self.node.restore().await?;
        self.start(file).await?;
        self.stopped_replays.clear();
        let mut listing = lines.join("\n");
        for (name, placeholder) in &self.derived_names {
            listing = listing.replace(name, placeholder);
        }
        Ok(Response {
            status: 200,
            listing: self.node.database.is_none().then_some(listing),
            ..Response::default()
        })
    }

    async fn post(&mut self, batch: &Batch, by_sql: bool, model: &Model) -> Result<Response> {
        let mut response = Response::default();
        for (key, event) in &batch.hooks {
            let (hook, key) = (self.posted, format!("key-{key}"));
            self.posted += 1;
            let body = json!({"hook": hook, "key": key, "type": event});
            let (status, id) = match by_sql {
                true => (200, self.enqueue(batch, &key, &body).await?),
                false => {
                    let url = format!("{}/{}/{}", self.node.ingest, batch.tenant, batch.source);
                    let is_first = response.receipts.is_empty();
                    let started = Instant::now();
                    let may_be_full = || {
                        model.backlog(batch.tenant) >= QUOTA
                            || !is_first && started.elapsed() >= QUOTA_DELAY
                    };
                    self.post_within_quota(&url, &body, may_be_full).await?
                }
            };
            response.status = status;
            if status != 200 {
                break;
            }
            let original = self.hook_of(&id).unwrap_or(hook);
            self.ids.insert(original, id);
            response.receipts.push((hook, original));
        }
        Ok(response)
    }

    async fn enqueue(&self, batch: &Batch, key: &str, body: &Value) -> Result<String> {
        let database = self
            .node
            .database
            .as_ref()
            .expect("the store is PostgreSQL");
        let sql = "SELECT dispatch.enqueue($1::text, $2::text, $3::text, dedupe_key => $4)::text";
        let (source, body) = (source_id(batch.tenant, batch.source), body.to_string());
        let client = &database.client;
        let row = client
            .query_one(sql, &[&source, &batch.tenant, &body, &key])
            .await;
        let row = row.map_err(|error| Kind::Service.fault(format!("enqueue failed: {error:?}")))?;
        Ok(row.get(0))
    }

    async fn write(&mut self, tenant: Tenant, write: &Write, options: &[&str]) -> Result<u16> {
        let source = format!("/sources/{API_SOURCE}");
        let (method, path, body) = match write {
            Write::PutTenant(entries) => {
                let body = self.definitions.tenant(entries.as_deref());
                (Method::PUT, "/sinks", body)
            }
            Write::DeleteTenant(_) => (Method::DELETE, "", Value::Null),
            Write::CreateSource(entries) => {
                let mut body = self.definitions.source(entries);
                body["name"] = API_SOURCE.into();
                (Method::POST, "/sources", body)
            }
            Write::ReplaceSource(entries) => {
                (Method::PUT, &*source, self.definitions.source(entries))
            }
            Write::DeleteSource(_) => (Method::DELETE, &*source, Value::Null),
        };
        let removal = match write {
            Write::DeleteTenant(Removal::DeadLetter) | Write::DeleteSource(Removal::DeadLetter) => {
                Some("deliveries=dead_letter")
            }
            Write::DeleteTenant(Removal::Erase) => Some("erase=true"),
            _ => None,
        };
        let query: Vec<_> = removal.into_iter().chain(options.iter().copied()).collect();
        let path = format!("/v1/tenants/{tenant}{path}?{}", query.join("&"));
        let (status, _) = self.admin(method, &path, body).await?;
        if let (Write::PutTenant(Some(entries)), 200) = (write, status)
            && !options.contains(&DRY_RUN)
        {
            self.learn_derived_name(tenant, entries).await?;
        }
        Ok(status)
    }

    async fn learn_derived_name(&mut self, tenant: Tenant, entries: &[Entry]) -> Result {
        for entry in entries {
            if let Target::Unnamed(url) = entry.target {
                let tenants = self.get("/v1/tenants").await?;
                let listed = items(&tenants["entries"]).filter(|it| it["tenant"] == tenant);
                let names = listed.flat_map(|it| items(&it["sinks"])).map(text);
                for name in names.filter(|name| name.contains(":http")) {
                    self.derived_names
                        .insert(name, placeholder_name(tenant, url));
                }
            }
        }
        Ok(())
    }

    async fn reload(&mut self, file: &File) -> Result<u16> {
        self.node.configure(self.definitions.file(file));
        if !self.node.reload().await? {
            return Ok(400);
        }
        self.file = file.clone();
        Ok(200)
    }

    pub(crate) async fn command_sink(&self, sink: &str, command: &str) -> Result<u16> {
        let mut derived = self.derived_names.iter();
        let derived = derived.find(|(_, placeholder)| *placeholder == sink);
        let sink = derived.map_or(sink, |(name, _)| name);
        let path = format!("/v1/sinks/{sink}/{command}");
        Ok(self.admin(Method::POST, &path, Value::Null).await?.0)
    }

    async fn command_tenant(&self, tenant: &str, command: &str) -> Result<u16> {
        let path = format!("/v1/tenants/{tenant}/{command}");
        Ok(self.admin(Method::POST, &path, Value::Null).await?.0)
    }

    /// Repeats a hook that is rejected for its quota, unless that may be right. Returns its status and id.
    async fn post_within_quota(
        &self,
        url: &str,
        body: &Value,
        may_be_full: impl Fn() -> bool,
    ) -> Result<(u16, String)> {
        let (mut status, mut receipt) = (0, Value::Null);
        finish_within(HANG_TIMEOUT, async || {
            (status, receipt) = self.request(Method::POST, url, body.clone()).await?;
            Ok((status == 429 && !may_be_full()).then(|| "the release of a quota".to_owned()))
        })
        .await?;
        Ok((status, text(&receipt["id"])))
    }

    /// Repeats the request until no delivery was skipped for being in flight.
    async fn abandon(&self, mut filter: Value) -> Result<u16> {
        filter["all"] = true.into();
        let mut status = 0;
        finish_within(HANG_TIMEOUT, async || {
            let result;
            (status, result) = self.admin(Method::POST, "/v1/dlq", filter.clone()).await?;
            let is_in_flight = status == 200 && result["in_flight"] != 0;
            Ok(is_in_flight.then(|| "a delivery that is to be abandoned".to_owned()))
        })
        .await?;
        Ok(status)
    }

    async fn replay(&self, replay: &Replay, mut request: Value, model: &Model) -> Result<u16> {
        match replay {
            Replay::DeadLetters => request["kind"] = "dlq".into(),
            Replay::Delivered => request["kind"] = "delivered".into(),
            Replay::Filtered => request["kind"] = "filtered".into(),
            Replay::To(sink) => request["to"] = sink.as_str().into(),
        }
        // With a fixed time, a request extends an equal one that is still running.
        request["since"] = match replay {
            Replay::DeadLetters => 0.into(),
            _ => "1d".into(),
        };
        // A short lag soon shows that a replay waits. A long one lets it queue many hooks at once.
        let max_lag_ms = if model.may_delay_replay() {
            200
        } else {
            600_000
        };
        request["max_lag_ms"] = max_lag_ms.into();
        Ok(self.admin(Method::POST, "/v1/replays", request).await?.0)
    }

    fn filter(&self, scope: &Scope, model: &Model) -> Value {
        match scope {
            Scope::All => json!({}),
            Scope::Tenant(tenant) => json!({"tenant": tenant}),
            Scope::Source(source) => json!({"source_id": source}),
            Scope::Event(event) => json!({"event_type": event}),
            Scope::Hook(key) => {
                json!({"id": model.find(*key).map_or(UNKNOWN_ID, |hook| &self.ids[&hook])})
            }
            Scope::Sink(sink) => json!({"sink": sink}),
        }
    }

    /// The background work that has yet to finish, if there is any.
    pub(crate) async fn unfinished_work(&mut self) -> Result<Option<&'static str>> {
        if let Some(database) = &self.node.database {
            let inbox = database.client.query("SELECT FROM dispatch.inbox", &[]);
            if !inbox.await.unwrap().is_empty() {
                return Ok(Some("routing the enqueued hooks"));
            }
            // A killed node keeps its claims and its vote until its lease ends.
            if self.has_crashed {
                let (_, list) = self.admin(Method::GET, "/v1/nodes", Value::Null).await?;
                let nodes: Vec<_> = items(&list["nodes"]).collect();
                if nodes.len() > 1 || nodes.iter().any(|node| node["is_active"] == false) {
                    return Ok(Some("taking over from the killed node"));
                }
                self.has_crashed = false;
            }
        }
        let replays = self.running_replays().await?;
        if replays.iter().any(|replay| replay["waiting"].is_null()) {
            return Ok(Some("a replay"));
        }
        let metrics = text(&self.get("/metrics").await?);
        let value_of = |name| {
            let mut lines = metrics.lines();
            let line = lines.find(|line| line.starts_with(name))?;
            line.rsplit_once(' ')?.1.parse::<usize>().ok()
        };
        // A replay's `waiting` may date from before the operation, until it has looked again.
        let waits = value_of("ankusa_replay_throttled_total").unwrap_or(0);
        if waits < *self.replay_waits.get_or_insert(waits) + 2 * replays.len() {
            return Ok(Some("the check of a waiting replay"));
        }
        let is_moving = value_of("ankusa_queue_transfers").is_some_and(|count| count > 0);
        Ok(is_moving.then_some("moving the backlogs"))
    }

    pub(crate) async fn running_replays(&self) -> Result<Vec<Value>> {
        let all = self.get("/v1/replays").await?;
        let running = items(&all["replays"]).filter(|replay| replay["state"] == "running");
        Ok(running.cloned().collect())
    }

    pub(crate) async fn begin_step(&mut self) -> Result {
        self.replay_waits = None;
        let all = self.get("/v1/replays").await?;
        let stopped = items(&all["replays"]).filter(|replay| replay["state"] != "running");
        self.stopped_replays = stopped.map(|replay| text(&replay["id"])).collect();
        Ok(())
    }

    /// Returns the hooks and sinks of the deliveries that the replays of this step have queued.
    pub(crate) async fn cancel_replays(&self) -> Result<BTreeSet<(HookId, String)>> {
        for replay in self.running_replays().await? {
            let path = format!("/v1/replays/{}", text(&replay["id"]));
            self.admin(Method::PATCH, &path, json!({"state": "cancelled"}))
                .await?;
        }
        // A batch may be in progress.
        let (mut all, mut earlier) = (Value::Null, json!([]));
        while all != earlier {
            sleep(12 * POLL_INTERVAL).await;
            earlier = std::mem::replace(&mut all, self.get("/v1/replays").await?);
        }
        let ids = BTreeSet::from_iter(items(&all["replays"]).map(|replay| text(&replay["id"])));
        let ids = &ids - &self.stopped_replays;
        let mut queued = BTreeSet::new();
        for record in self.list("/v1/hooks").await? {
            let deliveries =
                items(&record["deliveries"]).filter(|it| ids.contains(&text(&it["replay_id"])));
            let hook = self.hook_of(&text(&record["id"]));
            queued.extend(deliveries.filter_map(|it| Some((hook?, self.model_name(&it["sink"])))));
        }
        Ok(queued)
    }

    /// Leaves out the sinks that are no longer configured.
    pub(crate) async fn pauses(&self) -> Result<Pauses> {
        let is_paused = |sink: &Value| !sink["paused_at"].is_null() && !sink["kind"].is_null();
        let tenants = self.get("/v1/tenants").await?;
        let tenants = items(&tenants["entries"]).filter(|tenant| tenant["paused"] == true);
        Ok(Pauses {
            sinks: self.sinks(is_paused).await?.into_iter().collect(),
            tenants: tenants.map(|tenant| text(&tenant["tenant"])).collect(),
        })
    }

    /// The unpaused sinks with an open circuit breaker.
    pub(crate) async fn down_sinks(&self) -> Result<Vec<String>> {
        let is_down = |sink: &Value| sink["state"] == "down" && sink["paused_at"].is_null();
        self.sinks(is_down).await
    }

    async fn sinks(&self, is_wanted: impl Fn(&Value) -> bool) -> Result<Vec<String>> {
        let status = self.get("/v1/sinks").await?;
        let sinks = items(&status["sinks"]).filter(|sink| is_wanted(sink));
        Ok(sinks.map(|sink| self.model_name(&sink["name"])).collect())
    }

    pub(crate) async fn hooks(&self) -> Result<BTreeMap<HookId, Stored>> {
        let records = self.list("/v1/hooks").await?;
        let hooks = records.iter().map(|record| {
            let unknown = || Kind::Duplicated.fault(format!("no receipt names {record}"));
            let hook = self.hook_of(&text(&record["id"])).ok_or_else(unknown)?;
            let deliveries = items(&record["deliveries"]).map(|delivery| StoredDelivery {
                sink: self.model_name(&delivery["sink"]),
                state: text(&delivery["state"]),
                code: text(&delivery["code"]),
                is_blocked: !delivery["blocked_by"].is_null(),
            });
            let stored = Stored {
                deliveries: deliveries.collect(),
                reroutes: None,
            };
            Ok((hook, stored))
        });
        hooks.collect()
    }

    /// The states of a hook's `reroutes`. `None` if the hook is gone.
    pub(crate) async fn reroutes(&self, hook: HookId) -> Result<Option<Vec<String>>> {
        let path = format!("/v1/hooks/{}", self.ids[&hook]);
        let (status, record) = self.admin(Method::GET, &path, Value::Null).await?;
        let states = items(&record["reroutes"]).map(|entry| text(&entry["state"]));
        Ok((status == 200).then(|| states.collect()))
    }

    /// The hook of each dead letter.
    pub(crate) async fn dead_letters(&self) -> Result<Vec<HookId>> {
        let letters = self.list("/v1/dlq").await?;
        let ids = letters.iter().map(|letter| text(&letter["id"]));
        Ok(ids.filter_map(|id| self.hook_of(&id)).collect())
    }

    fn hook_of(&self, id: &str) -> Option<HookId> {
        let mut ids = self.ids.iter();
        ids.find(|(_, known)| *known == id).map(|(hook, _)| *hook)
    }

    fn model_name(&self, sink: &Value) -> String {
        let name = text(sink);
        self.derived_names.get(&name).cloned().unwrap_or(name)
    }

    async fn list(&self, path: &str) -> Result<Vec<Value>> {
        let mut page = self.get(path).await?;
        let mut entries: Vec<_> = items(&page["entries"]).cloned().collect();
        while let Some(cursor) = page["next_cursor"].as_str() {
            let query = serde_urlencoded::to_string([("cursor", cursor)]).unwrap();
            page = self.get(&format!("{path}?{query}")).await?;
            entries.extend(items(&page["entries"]).cloned());
        }
        Ok(entries)
    }

    async fn get(&self, path: &str) -> Result<Value> {
        match self.admin(Method::GET, path, Value::Null).await? {
            (200, body) => Ok(body),
            (status, body) => Err(Kind::Service.fault(format!("GET {path}: {status} {body}"))),
        }
    }

    async fn admin(&self, method: Method, path: &str, body: Value) -> Result<(u16, Value)> {
        let url = format!("{}{path}", self.node.admin);
        self.request(method, &url, body).await
    }

    /// Returns 200 for every success, and a body that is not JSON as a string.
    async fn request(&self, method: Method, url: &str, body: Value) -> Result<(u16, Value)> {
        let failed = |cause: String| Kind::Service.fault(format!("{method} {url}: {cause}"));
        let mut request = self.http.request(method.clone(), url);
        if !body.is_null() {
            request = request.header("content-type", "application/json");
            request = request.body(body.to_string());
        }
        let response = request.timeout(HANG_TIMEOUT).send().await;
        let response = response.map_err(|error| failed(format!("{error:?}")))?;
        let status = response.status();
        let body = response.text().await;
        let body = body.map_err(|error| failed(format!("{error:?}")))?;
        if status.is_server_error() {
            return Err(failed(format!("{status} {body}")));
        }
        let status = if status.is_success() {
            200
        } else {
            status.as_u16()
        };
        Ok((status, serde_json::from_str(&body).unwrap_or(body.into())))
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}
