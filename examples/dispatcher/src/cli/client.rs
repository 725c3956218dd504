//! The admin API from the command line: dead letters, replays, pauses, hooks.

use std::time::Duration;

use dispatch_api::plugin::shown;
use host_common::terminal::{Exit, could_not_start, print, tell};
use reqwest::{Client, Method, Url};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::cli::args::{AdminArgs, Operate};
use crate::store::model::DeadLettered;

/// The variable that holds the token, where the API asks for one.
const TOKEN: &str = "DISPATCHER_TOKEN";
const TIMEOUT: Duration = Duration::from_secs(10);
/// How long `abandon` waits for deliveries in flight.
const IN_FLIGHT_TIMEOUT: Duration = Duration::from_secs(60);
/// What is shown of a sink.
const SINK: &[&str] = &["name", "state", "waiting"];

pub(crate) async fn run(asks: Operate) -> Exit {
    match ask(asks).await {
        Ok((text, exit)) => match print(&text) {
            Exit::Done => exit,
            failed => failed,
        },
        Err(problem) => could_not_start(&problem),
    }
}

async fn ask(asks: Operate) -> Result<(String, Exit), String> {
    let (api, as_json) = (Api::new(asks.admin())?, asks.admin().json);
    let (answer, columns): (Value, &[&str]) = match asks {
        Operate::DeadLetters { which, .. } => {
            let groups = api.get("/v1/dlq/groups", which.fields()).await?;
            (groups, &["sink", "code", "count", "last_at", "reason"])
        }
        Operate::Replay { which, rate, .. } => {
            let mut filter = json!({ "kind": "dlq", "rate": rate });
            for (name, value) in which.fields() {
                filter[name] = value.into();
            }
            let mut replay = api.call(Method::POST, "/v1/replays", filter).await?;
            if replay["state"] == "paused" {
                let path = format!("/v1/replays/{}", replay["id"].as_str().unwrap_or_default());
                let resumed = json!({ "state": "running", "rate": rate });
                replay = api.call(Method::PATCH, &path, resumed).await?;
            }
            let columns = &["id", "state", "moved", "delivered", "dead", "error"];
            (api.follow(replay).await?, columns)
        }
        Operate::Pause { sink, .. } => (api.act(&sink, "pause").await?, SINK),
        Operate::Resume { sink, .. } => (api.act(&sink, "resume").await?, SINK),
        Operate::Hooks {
            which,
            state,
            limit,
            id: None,
            ..
        } => {
            let state = state.map(|state| ("state", state));
            let fields = which.fields().into_iter().chain(state);
            let columns = &["id", "source_id", "tenant_id", "received_at", "deliveries"];
            (api.hooks(fields.collect(), limit).await?, columns)
        }
        Operate::Hooks { id: Some(id), .. } => {
            let hook = api.get(&format!("/v1/hooks/{id}"), Vec::new()).await?;
            (hook, &["sink", "state", "attempts", "code", "failures"])
        }
        Operate::Blocked { which, .. } => {
            let keys = api.get("/v1/blocked-keys", which.fields()).await?;
            (
                keys,
                &[
                    "sink",
                    "tenant_id",
                    "key",
                    "hook",
                    "attempts",
                    "waiting",
                    "reason",
                ],
            )
        }
        Operate::Abandon {
            which,
            code,
            all,
            id,
            ..
        } => {
            let mut filter = json!({ "id": id, "code": code, "all": all });
            for (name, value) in which.fields() {
                filter[name] = value.into();
            }
            return Ok(report_abandoned(api.abandon(filter).await?, as_json));
        }
    };
    // Of a replay: some were not delivered.
    let has_failed = answer["state"] == "paused" || answer["dead"].as_i64() > Some(0);
    let exit = match answer["moved"].is_number() && has_failed {
        true => Exit::SomeNotDelivered,
        false => Exit::Done,
    };
    if as_json {
        return Ok((format!("{answer}\n"), exit));
    }
    let lists = ["groups", "entries", "deliveries"];
    let list = lists.iter().find_map(|name| answer[*name].as_array());
    if list.is_some_and(Vec::is_empty) || answer["total"] == 0 {
        tell(&"nothing matches");
    }
    let text = table(
        columns,
        list.map_or(std::slice::from_ref(&answer), Vec::as_slice),
    );
    Ok((text, exit))
}

fn report_abandoned(total: DeadLettered, as_json: bool) -> (String, Exit) {
    let exit = if total.in_flight > 0 {
        tell(&"some deliveries stayed in flight: pause the sink, and run this again");
        Exit::SomeNotDelivered
    } else if total.dead_lettered == 0 {
        could_not_start(&"no pending delivery matches")
    } else {
        Exit::Done
    };
    let text = match as_json {
        true => format!("{}\n", json!(total)),
        false => table(&["dead_lettered", "in_flight"], &[json!(total)]),
    };
    (text, exit)
}

struct Api {
    client: Client,
    base: Url,
    token: Option<String>,
}

impl Api {
    fn new(admin: &AdminArgs) -> Result<Self, String> {
        let client = Client::builder().timeout(TIMEOUT).no_proxy().build();
        Ok(Self {
            client: client.map_err(|error| format!("cannot make a client: {error}"))?,
            base: Url::parse(&admin.url)
                .map_err(|_| "--url: expected a URL such as http://127.0.0.1:4002".to_owned())?,
            token: std::env::var(TOKEN).ok(),
        })
    }

    async fn get(&self, path: &str, fields: Vec<(&str, String)>) -> Result<Value, String> {
        let mut url = self.url(path);
        url.query_pairs_mut().extend_pairs(fields);
        self.send(Method::GET, url, None).await
    }

    /// The last hooks that match, of as many pages as that takes.
    async fn hooks(&self, fields: Vec<(&str, String)>, limit: usize) -> Result<Value, String> {
        let (mut hooks, mut cursor) = (Vec::new(), None);
        loop {
            let left = ("limit", (limit - hooks.len()).to_string());
            let fields = fields.iter().cloned().chain([left]).chain(cursor);
            let mut page = self.get("/v1/hooks", fields.collect()).await?;
            let entries = page["entries"].as_array_mut().map(std::mem::take);
            hooks.extend(entries.unwrap_or_default());
            let next = page["next_cursor"].as_str();
            cursor = next.map(|next| ("cursor", next.to_owned()));
            if hooks.len() >= limit || cursor.is_none() {
                page["entries"] = hooks.into();
                return Ok(page);
            }
        }
    }

    async fn call(&self, method: Method, path: &str, body: Value) -> Result<Value, String> {
        self.send(method, self.url(path), Some(body)).await
    }

    async fn act(&self, sink: &str, action: &str) -> Result<Value, String> {
        let mut url = self.url("/v1/sinks");
        if let Ok(mut path) = url.path_segments_mut() {
            path.push(sink).push(action);
        }
        self.send(Method::POST, url, None).await
    }

    fn url(&self, path: &str) -> Url {
        let mut url = self.base.clone();
        url.set_path(&format!("{}{path}", self.base.path().trim_end_matches('/')));
        url
    }

    async fn send(&self, method: Method, url: Url, body: Option<Value>) -> Result<Value, String> {
        let mut request = self.client.request(method, url);
        if let Some(token) = &self.token {
            request = request.bearer_auth(token);
        }
        if let Some(body) = body {
            let json = (reqwest::header::CONTENT_TYPE, "application/json");
            request = request.header(json.0, json.1).body(body.to_string());
        }
        let unreachable = |_| {
            format!(
                "nothing answers at {}: is `dispatcher serve` running there?",
                self.base
            )
        };
        let response = request.send().await.map_err(unreachable)?;
        let status = response.status();
        let text = response.text().await.map_err(unreachable)?;
        let answer: Value = serde_json::from_str(&text).unwrap_or_default();
        if status.is_success() {
            return Ok(answer);
        }
        let code = answer["error"]
            .as_str()
            .unwrap_or("no answer of a dispatcher");
        let more = ["field", "message"]
            .iter()
            .filter_map(|name| answer[*name].as_str());
        let more: String = more.map(|more| format!(": {more}")).collect();
        Err(match code {
            "unauthenticated" => format!("the API asks for a token: set {TOKEN}"),
            _ => format!("refused with status {}: {code}{more}", status.as_u16()),
        })
    }

    /// Dead-letters all matches, and waits for those in flight to finish their attempts.
    async fn abandon(&self, mut filter: Value) -> Result<DeadLettered, String> {
        let (mut dead_lettered, mut progressed_at) = (0, Instant::now());
        loop {
            let response = self.call(Method::POST, "/v1/dlq", filter.clone()).await?;
            let last: DeadLettered = serde_json::from_value(response)
                .map_err(|_| format!("the response of {} is not a dispatcher's", self.base))?;
            dead_lettered += last.dead_lettered;
            filter["as_of"] = last.as_of.into();
            if (last.in_flight == 0 && !last.more) || progressed_at.elapsed() > IN_FLIGHT_TIMEOUT {
                return Ok(DeadLettered {
                    dead_lettered,
                    ..last
                });
            }
            match last.dead_lettered {
                0 => sleep(Duration::from_millis(100)).await,
                _ => progressed_at = Instant::now(),
            }
        }
    }

    /// Waits until the replay is over or paused, and all that it moved has ended.
    async fn follow(&self, mut replay: Value) -> Result<Value, String> {
        let id = replay["id"].as_str().unwrap_or_default().to_owned();
        tell(&format!(
            "replay {id}: waiting for its deliveries, including their retries; it continues if this command is stopped"
        ));
        loop {
            let count = |name: &str| replay[name].as_i64().unwrap_or_default();
            let is_over = match replay["state"].as_str() {
                Some("running") => false,
                Some("done") => count("delivered") + count("dead") >= count("moved"),
                _ => true,
            };
            if is_over {
                return Ok(replay);
            }
            sleep(Duration::from_millis(250)).await;
            replay = self.get(&format!("/v1/replays/{id}"), Vec::new()).await?;
        }
    }
}

/// Aligned columns under their names.
fn table(columns: &[&str], rows: &[Value]) -> String {
    let mut cells = vec![
        columns
            .iter()
            .map(|name| name.to_uppercase())
            .collect::<Vec<_>>(),
    ];
    for row in rows {
        let row = columns.iter().map(|name| cell(name, &row[*name]));
        cells.push(row.collect());
    }
    let width = |column: usize| cells.iter().map(|row| row[column].chars().count()).max();
    let widths: Vec<usize> = (0..columns.len()).filter_map(width).collect();
    let mut text = String::new();
    for row in &cells {
        let line = row.iter().zip(&widths);
        let line: String = line
            .map(|(cell, width)| format!("{cell:<width$}  "))
            .collect();
        text.push_str(line.trim_end());
        text.push('\n');
    }
    text
}

fn cell(name: &str, value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        // Ordering keys come from senders.
        Value::String(text) => shown(text, 2_000),
        Value::Number(number) if name.ends_with("_at") => {
            let seconds = number.as_u64().unwrap_or_default() / 1_000;
            let time = std::time::UNIX_EPOCH + Duration::from_secs(seconds);
            httpdate::fmt_http_date(time)
        }
        Value::Array(failures) if name == "failures" => {
            let last = failures.last().and_then(|last| last["reason"].as_str());
            last.unwrap_or("-").to_owned()
        }
        Value::Array(deliveries) => {
            let deliveries = deliveries.iter().map(|delivery| {
                let text = |name: &str| delivery[name].as_str().unwrap_or_default().to_owned();
                let code = Some(text("code")).filter(|code| !code.is_empty());
                let code = code.map_or_else(String::new, |code| format!(" ({code})"));
                format!("{}: {}{code}", text("sink"), text("state"))
            });
            deliveries.collect::<Vec<_>>().join(", ")
        }
        other => other.to_string(),
    }
}
