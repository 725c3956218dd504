//! The configuration: TOML, read raw, checked whole, then typed.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::claim::ClaimCheck;
use dispatch_api::consume::{ConsumerSettings, Registration};
use dispatch_api::plugin::{HostServices, Problems, read_options, unknown};
use host_common::claim_check::ObjectClaimCheck;
use host_common::document::Document;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Map, Value};
use sink_sqs::SqsQueue;

use crate::claims::ClaimGateway;

type Table = Map<String, Value>;

/// The configuration as it is written. It may hold secrets, so it has no `Debug`.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct RawConfig {
    metrics_addr: Option<String>,
    source: Option<Table>,
    sources: BTreeMap<String, Table>,
    handler: Option<Table>,
    claim_check: Option<RawClaimCheck>,
}

/// What stands in a source beside the queue's own options.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(extend("required" = ["kind"]))]
struct RawSource {
    #[schemars(example = &"sqs")]
    kind: Option<SourceKind>,
    max_attempts: Option<u32>,
    dead_letter: Option<String>,
    #[schemars(range(min = 1, max = 1_024))]
    concurrency: Option<usize>,
    handler: Option<Table>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
enum SourceKind {
    Sqs,
}

#[derive(Clone, Default, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(extend("required" = ["kind"]))]
struct RawHandler {
    #[schemars(example = &"command")]
    kind: Option<HandlerKind>,
    command: Option<Vec<String>>,
    #[schemars(range(min = 1, max = 43_200_000))]
    timeout_ms: Option<u64>,
    #[schemars(range(min = 1, max = 43_200_000))]
    retry_pause_ms: Option<u64>,
    #[schemars(range(min = 1, max = 43_200_000))]
    max_retry_pause_ms: Option<u64>,
    dedupe: bool,
}

#[derive(Clone, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
enum HandlerKind {
    Command,
    Print,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(extend("required" = ["url"]))]
struct RawClaimCheck {
    #[schemars(example = "http://127.0.0.1:4001")]
    url: Option<String>,
    token: Option<String>,
}

/// A queue to consume.
pub(crate) struct SourceConfig {
    /// The queue's name.
    pub(crate) name: String,
    pub(crate) queue: Registration<SqsQueue>,
    /// How long a receive waits.
    pub(crate) wait: Duration,
    /// How many deliveries are handled at once, for how long, and the pauses of retries.
    pub(crate) settings: ConsumerSettings,
    /// A program and its arguments, run once a delivery; `None`: the hook is printed.
    pub(crate) command: Option<Vec<String>>,
    /// Whether a hook that was handled is not handled again when it comes again.
    pub(crate) dedupe: bool,
}

/// A configuration that was checked.
pub(crate) struct Config {
    pub(crate) metrics_addr: Option<SocketAddr>,
    /// Where bodies are that did not travel inside their message.
    pub(crate) claims: Option<Arc<dyn ClaimCheck>>,
    /// One at least.
    pub(crate) sources: Vec<SourceConfig>,
}

impl Config {
    /// Reads and checks a configuration file. No network is needed.
    ///
    /// # Errors
    ///
    /// Everything wrong with it, each with the path of its key.
    pub(crate) fn load(path: &Path, services: &HostServices) -> Result<Self, Problems> {
        let text = std::fs::read_to_string(path).map_err(|error| {
            let mut problems = Problems::new();
            problems.add("", format!("cannot be read: {error}"));
            problems
        })?;
        Self::parse(&text, services)
    }

    pub(crate) fn parse(text: &str, services: &HostServices) -> Result<Self, Problems> {
        let document = Document::parse(text, services)?;
        let mut problems = document.problems;
        let raw: RawConfig = read_options(&document.value, &mut problems);
        let metrics_addr = raw.metrics_addr.and_then(|address| {
            let address = address.parse();
            let expected = "expected an IP address and a port, such as 127.0.0.1:9091";
            problems.ok_at("metrics_addr", address.map_err(|_| expected))
        });
        let claims = raw.claim_check.and_then(|raw| raw.open(&mut problems));

        let tables = raw.sources.into_iter();
        let mut tables: Vec<(String, Table)> = tables
            .map(|(name, table)| (format!("sources.{name}"), table))
            .collect();
        match raw.source {
            Some(_) if !tables.is_empty() => problems.add(
                "source",
                "stands beside [sources.NAME]: name this one too, as [sources.NAME]",
            ),
            None if !tables.is_empty() => {}
            source => tables.push(("source".to_owned(), source.unwrap_or_default())),
        }
        let has_own = |(_, table): &(String, Table)| table.contains_key("handler");
        let handler = match raw.handler {
            None if tables.iter().all(has_own) => None,
            table => read_handler(table.unwrap_or_default(), &mut problems),
        };
        let mut sources = Vec::with_capacity(tables.len());
        for (path, table) in tables {
            let mut found = Problems::new();
            sources.extend(read_source(table, handler.as_ref(), services, &mut found));
            problems.add_all_under(&path, found);
        }
        problems.into_result(Self {
            metrics_addr,
            claims,
            sources,
        })
    }
}

/// Reads a source, whose handler is `common` unless it has its own.
fn read_source(
    table: Table,
    common: Option<&RawHandler>,
    services: &HostServices,
    problems: &mut Problems,
) -> Option<SourceConfig> {
    let schemas = (schemars::schema_for!(RawSource), SqsQueue::options_schema());
    let own_keys = schemas.0.get("properties")?.as_object()?;
    let queue_keys = schemas.1["properties"].as_object()?;
    let (mut own, mut of_queue) = (Table::new(), Table::new());
    for (key, value) in table {
        if own_keys.contains_key(&key) {
            own.insert(key, value);
        } else if queue_keys.contains_key(&key) {
            of_queue.insert(key, value);
        } else {
            let known = own_keys.keys().chain(queue_keys.keys());
            problems.add(&*key, unknown("key", &key, known.map(String::as_str)));
        }
    }
    let own: RawSource = read_options(&own.into(), problems);
    let queue = SqsQueue::from_options(&of_queue.into(), services);
    let queue = queue
        .map_err(|found| problems.add_all_under("", found))
        .ok();
    let handler = match own.handler {
        Some(table) => read_handler(table, problems),
        None => common.cloned(),
    };
    let (queue, handler) = (queue?, handler?);
    let (name, wait) = (queue.name().to_owned(), queue.wait());
    let mut queue = Registration::new(queue);
    if let Some(attempts) = own.max_attempts {
        queue = queue.max_attempts(attempts);
    }
    if let Some(name) = own.dead_letter {
        queue = queue.dead_letter(name);
    }
    let millis = |millis: Option<u64>, default| millis.map_or(default, Duration::from_millis);
    let mut settings = ConsumerSettings::default();
    let concurrency = own.concurrency.and_then(NonZeroUsize::new);
    settings.concurrency = concurrency.unwrap_or(settings.concurrency);
    settings.handler_timeout = match handler.command {
        // To wait for a reader is not to handle: the message stays ours.
        None => Duration::MAX,
        Some(_) => millis(handler.timeout_ms, Duration::from_secs(60)),
    };
    settings.retry_pause = millis(handler.retry_pause_ms, settings.retry_pause);
    settings.max_retry_pause = millis(handler.max_retry_pause_ms, settings.max_retry_pause);
    Some(SourceConfig {
        name,
        queue,
        wait,
        settings,
        command: handler.command,
        dedupe: handler.dedupe,
    })
}

fn read_handler(table: Table, problems: &mut Problems) -> Option<RawHandler> {
    let mut found = Problems::new();
    let handler: RawHandler = read_options(&table.into(), &mut found);
    let problem = match (&handler.kind, &handler.command) {
        (Some(HandlerKind::Command), Some(command)) if command.first().is_none_or(is_missing) => {
            "expected a program and its arguments, the program an executable file or on the PATH"
        }
        (Some(HandlerKind::Command), None) => {
            "missing: set it to a program and its arguments, such as [\"./handle.sh\"]"
        }
        (Some(HandlerKind::Print), Some(_)) => {
            "belongs to kind command, and kind is print: keep one"
        }
        _ => "",
    };
    if !problem.is_empty() {
        found.add("command", problem);
    }
    problems.add_all_under("handler", found);
    handler.kind.is_some().then_some(handler)
}

/// Whether this user cannot run a program, as far as that is known before.
fn is_missing(program: &String) -> bool {
    use rustix::fs::{Access, access};
    let is_there = |path: &Path| path.is_file() && access(path, Access::EXEC_OK).is_ok();
    // The system has a default.
    let path = std::env::var_os("PATH").unwrap_or_else(|| "/bin:/usr/bin".into());
    match program.contains('/') {
        true => !is_there(program.as_ref()),
        false => !std::env::split_paths(&path).any(|folder| is_there(&folder.join(program))),
    }
}

impl RawClaimCheck {
    fn open(self, problems: &mut Problems) -> Option<Arc<dyn ClaimCheck>> {
        let (url, path) = (self.url?, "claim_check.url");
        if url.starts_with("http") {
            let gateway = ClaimGateway::new(&url, self.token);
            return Some(Arc::new(problems.ok_at(path, gateway)?));
        }
        let store = ObjectClaimCheck::at_url(&url);
        let store = store.map_err(|problem| format!("{problem}; or the URL of a claim gateway"));
        Some(Arc::new(problems.ok_at(path, store)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_documented_examples_are_accepted() {
        let examples = include_str!("../README.md").split("```toml\n").skip(1);
        let examples: Vec<_> = examples
            .map(|rest| {
                let (example, _) = rest.split_once("```").unwrap();
                // Programs have to be there.
                let example = example.replace("./handle.sh", "/bin/sh");
                let services = HostServices::new().with_environment(|_| Some("t".to_owned()));
                Config::parse(&example, &services).unwrap().sources
            })
            .collect();
        let names = examples.iter().flatten().map(|source| &*source.name);
        assert_eq!(names.collect::<Vec<_>>(), ["hooks", "invoices", "orders"]);
        let plan = examples[0][0].queue.plan();
        let redrive = (plan.max_attempts, plan.dead_letter.as_deref());
        assert_eq!(redrive, (Some(5), Some("hooks-dead")));
        let prints = |source: &SourceConfig| source.command.is_none();
        assert!(prints(&examples[1][0]) && !prints(&examples[1][1]));
    }

    #[test]
    fn everything_wrong_is_reported_at_once() {
        const QUEUE: &str = "kind = \"sqs\"\nqueue = \"hooks\"\nregion = \"us-east-1\"\n";
        let both = format!("[source]\n{QUEUE}[sources.a]\n{QUEUE}[handler]\nkind = \"print\"");
        let no_program = format!(
            "[sources.a]\n{QUEUE}[sources.a.handler]\nkind = \"command\"\ncommand = [\"./none\"]"
        );
        for (text, expected) in [
            (
                "",
                &[
                    "source.kind: missing",
                    "source.queue: missing",
                    "source.region: missing",
                    "handler.kind: missing",
                ][..],
            ),
            (
                r#"
                metrics_addr = "9091"
                [source]
                kind = "sqz"
                queue = "${QUEUE}"
                region = "us-east-1"
                wait_ms = 30000
                concurrency = 0
                visibilty_ms = 1000
                max_atempts = 5
                [handler]
                kind = "command"
                timeout_ms = 0
                [claim_check]
                url = "claims"
                "#,
                &[
                    "metrics_addr: expected an IP address and a port",
                    "source.kind: expected",
                    "source.queue: the environment variable QUEUE is not set",
                    "source.wait_ms: expected 0 to 20000",
                    "source.concurrency: expected 1 to 1024",
                    "source.visibilty_ms: unknown key `visibilty_ms`, did you mean `visibility_ms`?",
                    "source.max_atempts: unknown key `max_atempts`, did you mean `max_attempts`?",
                    "handler.command: missing",
                    "handler.timeout_ms: expected 1 to 43200000",
                    "claim_check.url: expected",
                ],
            ),
            (&both, &["source: stands beside [sources.NAME]"]),
            (&no_program, &["sources.a.handler.command: expected"]),
        ] {
            let services = HostServices::new().with_environment(|_| None);
            let problems = Config::parse(text, &services).err().unwrap();
            let found: Vec<_> = problems.iter().map(ToString::to_string).collect();
            assert_eq!(found.len(), expected.len(), "{found:?}");
            for start in expected {
                let is_there = found.iter().any(|problem| problem.starts_with(start));
                assert!(is_there, "{start} {found:?}");
            }
        }
    }
}
