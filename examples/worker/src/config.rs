//! The configuration: TOML, read raw, checked whole, then typed.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::num::{NonZeroU32, NonZeroUsize};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::__private::with_literal_secrets;
use dispatch_api::claim::ClaimCheck;
use dispatch_api::consume::{BuiltSource, ConsumerSettings, SourceRegistry};
use dispatch_api::message::Format;
use dispatch_api::plugin::{HostServices, Problem, Problems, read_options, unknown};
use dispatch_api::routes::RateLimit;
use host_common::claim_check::ObjectClaimCheck;
use host_common::document::{Document, ParseOptions};
use schemars::{JsonSchema, schema_for};
use secrecy::SecretString;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::claims::ClaimGateway;
use crate::names::{self, Names};
use crate::{environment, program};

type Table = Map<String, Value>;

/// The configuration as it is written. It may hold secrets, so it has no `Debug`.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct RawConfig {
    /// The address of `/metrics` and `/health`, such as `127.0.0.1:9091`. Default: not served.
    metrics_addr: Option<String>,
    /// The queue to consume.
    source: Option<Table>,
    /// Several queues, instead of `source`.
    sources: BTreeMap<String, Table>,
    /// The handler of every source that has none of its own.
    handler: Option<Table>,
    /// Where large bodies are read from.
    claim_check: Option<RawClaimCheck>,
}

/// The options that all queue sources share, in addition to those of their plugin.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(extend("required" = ["kind"]))]
struct RawSource {
    /// The name of the plugin. Its options go in the same table.
    kind: Option<String>,
    /// The number of hooks handled concurrently. Default: 8.
    #[schemars(range(min = 1, max = 1_024))]
    concurrency: Option<usize>,
    /// `message` decodes the dispatcher's JSON message. `raw` passes any body on unchanged, and
    /// never uses the claim check. Default: `message`.
    format: Option<Format>,
    /// Limits the rate at which this worker handles the queue's messages. The excess stays in the
    /// queue. Default: no limit.
    rate_limit: Option<RawRateLimit>,
    /// Overrides the common handler.
    handler: Option<Table>,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct RawRateLimit {
    /// Messages per second, 0.001 to 1000000. Required.
    rate: f64,
    /// Messages allowed at once after an idle period. Default: `rate`, rounded up.
    #[schemars(range(min = 1, max = 1_000_000))]
    burst: Option<u32>,
}

#[derive(Clone, Default, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(extend("required" = ["kind"]))]
struct RawHandler {
    /// `command` runs a program. `print` writes the hook to standard output and acknowledges it.
    #[schemars(example = &"command")]
    kind: Option<HandlerKind>,
    /// The program and its arguments. Required for the kind `command`.
    command: Option<Vec<String>>,
    /// After this time the command and its children get SIGTERM. Default: 60000.
    #[schemars(range(min = 1, max = 43_200_000))]
    timeout_ms: Option<u64>,
    /// The time between SIGTERM and SIGKILL whenever the worker ends a command. Default: 5000.
    #[schemars(range(min = 0, max = 3_600_000))]
    kill_after_ms: Option<u64>,
    /// The first retry delay, which doubles with each attempt. Default: 60000 if a message has two attempts,
    /// 30000 if it has three to six, and otherwise 1000, as also with `--until-empty`.
    #[schemars(range(min = 1, max = 43_200_000))]
    retry_pause_ms: Option<u64>,
    /// The longest retry delay. Default: 900000.
    #[schemars(range(min = 1, max = 43_200_000))]
    max_retry_pause_ms: Option<u64>,
    /// How long the circuit breaker may hold failed messages while the handler keeps failing. 0 turns
    /// the breaker off, as does `--until-empty`. Default: 900000.
    #[schemars(range(min = 0, max = 1_209_600_000))]
    breaker_limit_ms: Option<u64>,
    /// Acknowledges duplicates of the last 65,536 handled hooks without handling them. Replays,
    /// concurrent duplicates and raw messages without the attribute `ankusa_idempotency_key` are
    /// still handled. Default: false.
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
    /// The dispatcher's `claim_check.url`, or the HTTP(S) URL of its claim gateway.
    #[schemars(example = "http://127.0.0.1:4001")]
    url: Option<String>,
    /// The bearer token for the claim gateway.
    #[schemars(with = "Option<String>", extend("writeOnly" = true))]
    token: Option<SecretString>,
}

/// A queue to consume.
pub(crate) struct SourceConfig {
    /// Identifies the source in metrics, `/health`, logs and JSON lines.
    pub(crate) name: String,
    pub(crate) queue: BuiltSource,
    pub(crate) format: Format,
    /// How many deliveries are handled at once, for how long, and the pauses of retries.
    pub(crate) settings: ConsumerSettings,
    /// A program and its arguments, run once a delivery; `None`: the hook is printed.
    pub(crate) command: Option<Vec<String>>,
    /// The time between SIGTERM and SIGKILL.
    pub(crate) grace: Duration,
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
    pub(crate) warnings: Vec<Problem>,
}

/// The JSON schemas of the file's tables and of each plugin's options.
pub(crate) fn schemas(registry: &SourceRegistry) -> Value {
    let plugins = registry.plugins();
    let plugins = plugins.map(|plugin| (plugin.kind.to_owned(), plugin.options_schema()));
    json!({
        "file": schema_for!(RawConfig),
        "source": schema_for!(RawSource),
        "handler": schema_for!(RawHandler),
        "plugins": plugins.collect::<Table>(),
    })
}

impl Config {
    /// Reads and checks a configuration file. No network is needed.
    ///
    /// # Errors
    ///
    /// Everything wrong with it, each with the path of its key.
    pub(crate) fn load(
        path: &Path,
        registry: &SourceRegistry,
        services: &HostServices,
    ) -> Result<Self, Problems> {
        Self::parse(&Document::read(path)?, registry, services)
    }

    pub(crate) fn parse(
        text: &str,
        registry: &SourceRegistry,
        services: &HostServices,
    ) -> Result<Self, Problems> {
        // These variables are set for each hook, and expanded by the command's shell.
        let options = ParseOptions {
            shell_key: Some("command"),
            shell_variables: environment::VARIABLES,
        };
        let document = Document::parse_with(text, services, options)?;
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
                "cannot be combined with [sources.NAME]: give this source a name too",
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
        let mut candidates = Vec::new();
        let mut rejected = Vec::new();
        for (path, table) in tables {
            let mut found = Problems::new();
            let source = read_source(table, handler.as_ref(), registry, services, &mut found);
            problems.add_all_under(&path, found);
            let Some(source) = source else { continue };

            let queue = &source.queue;
            candidates.push(Names {
                table: path.strip_prefix("sources.").unwrap_or(&path).to_owned(),
                queue: queue.name.clone(),
            });
            if let Err(error) = queue.source.check_plan(&queue.plan) {
                rejected.push((path, error));
            }
            sources.push(source);
        }

        for (source, name) in sources.iter_mut().zip(names::distinct(&candidates)) {
            source.name = name;
        }

        // The worker runs as long as it can consume any of its queues.
        let can_start = rejected.len() < sources.len();
        for (path, error) in rejected {
            match can_start {
                true => problems.warn(path, format!("cannot be consumed: {}", error.text())),
                false => problems.add(path, error.text()),
            }
        }

        let warnings = problems.take_warnings();
        problems.into_result(Self {
            metrics_addr,
            claims,
            sources,
            warnings,
        })
    }
}

/// Reads a source, whose handler is `common` unless it has its own.
fn read_source(
    table: Table,
    common: Option<&RawHandler>,
    registry: &SourceRegistry,
    services: &HostServices,
    problems: &mut Problems,
) -> Option<SourceConfig> {
    let schema = schema_for!(RawSource);
    let own_keys = schema.get("properties")?.as_object()?;
    // These keys are newer than some plugins, which keep an option of the same name.
    let plugin = table
        .get("kind")
        .and_then(|kind| registry.get(kind.as_str()?));
    let is_plugins = |key: &str| {
        matches!(key, "format" | "rate_limit")
            && plugin.is_some_and(|it| it.options_schema()["properties"].get(key).is_some())
    };
    let (own, mut options): (Table, Table) = table
        .into_iter()
        .partition(|(key, _)| own_keys.contains_key(key) && !is_plugins(key));
    let own: RawSource = read_options(&own.into(), problems);

    let queue = own.kind.and_then(|kind| {
        let Some(plugin) = registry.get(&kind) else {
            let kinds = registry.plugins().map(|plugin| plugin.kind);
            let text = unknown("kind", &kind, kinds);
            problems.add(
                "kind",
                format!("{text} (cargo features add further plugins)"),
            );
            return None;
        };

        // Reported here, so that a suggestion can also be one of the worker's own keys.
        if let Some(plugin_keys) = plugin.options_schema()["properties"].as_object() {
            options.retain(|key, _| {
                let is_known = plugin_keys.contains_key(key);
                if !is_known {
                    let known = own_keys.keys().chain(plugin_keys.keys());
                    problems.add(&**key, unknown("key", key, known.map(String::as_str)));
                }
                is_known
            });
        }

        // The file's placeholders are expanded already.
        let services = with_literal_secrets(services.clone());
        let built = registry.build(&kind, &options.into(), &services);
        built
            .map_err(|error| problems.add_all_under("", error.into_problems()))
            .ok()
    });

    let handler = match own.handler {
        Some(table) => read_handler(table, problems),
        None => common.cloned(),
    };
    let rate_limit = own.rate_limit.and_then(|raw| raw.validate(problems));
    let (queue, handler) = (queue?, handler?);

    let millis = |millis: Option<u64>, default| millis.map_or(default, Duration::from_millis);
    let mut settings = ConsumerSettings::default().with_breaker();
    let concurrency = own.concurrency.and_then(NonZeroUsize::new);
    settings.concurrency = concurrency.unwrap_or(settings.concurrency);
    settings.rate_limit = rate_limit;
    settings.handler_timeout = match handler.command {
        // To wait for a reader is not to handle: the message stays ours.
        None => Duration::MAX,
        Some(_) => millis(handler.timeout_ms, Duration::from_secs(60)),
    };
    settings.retry_pause = millis(handler.retry_pause_ms, settings.retry_pause);
    settings.extends_retry_pause = handler.retry_pause_ms.is_none();
    settings.max_retry_pause = millis(handler.max_retry_pause_ms, settings.max_retry_pause);
    settings.breaker_limit = millis(handler.breaker_limit_ms, settings.breaker_limit);

    Some(SourceConfig {
        name: queue.name.clone(),
        queue,
        format: own.format.unwrap_or_default(),
        settings,
        command: handler.command,
        grace: millis(handler.kill_after_ms, Duration::from_secs(5)),
        dedupe: handler.dedupe,
    })
}

fn read_handler(table: Table, problems: &mut Problems) -> Option<RawHandler> {
    let mut found = Problems::new();
    let handler: RawHandler = read_options(&table.into(), &mut found);

    let problem = match (&handler.kind, &handler.command) {
        (Some(HandlerKind::Command), Some(command)) => {
            program::check(command, &mut found);
            ""
        }
        (Some(HandlerKind::Command), None) => {
            "missing: set it to a program and its arguments, such as [\"./handle.sh\"]"
        }
        (Some(HandlerKind::Print), Some(_)) => "requires the kind `command`",
        _ => "",
    };
    if !problem.is_empty() {
        found.add("command", problem);
    }

    problems.add_all_under("handler", found);
    handler.kind.is_some().then_some(handler)
}

impl RawRateLimit {
    fn validate(self, problems: &mut Problems) -> Option<RateLimit> {
        let burst = self.burst.unwrap_or(self.rate.ceil() as u32);
        let limit = RateLimit::new(self.rate, NonZeroU32::new(burst).unwrap_or(NonZeroU32::MIN));
        let expected = "expected 0.001 to 1000000 (messages per second)";
        problems.ok_at("rate_limit.rate", limit.ok_or(expected))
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

    fn parse(text: &str) -> Result<Config, Problems> {
        let services = HostServices::new().with_environment(|_| None);
        Config::parse(text, &SourceRegistry::linked().unwrap(), &services)
    }

    #[test]
    fn a_secret_may_expand_to_the_text_of_a_placeholder() {
        let text = r#"
            handler.kind = "print"
            [source]
            kind = "sqs"
            queue = "orders"
            region = "us-east-1"
            access_key_id = "test"
            secret_access_key = "$${ESCAPED}"
        "#;
        assert_eq!(parse(text).err(), None);
    }

    #[test]
    fn a_source_uses_its_own_handler_or_the_common_one() {
        let text = r#"
            handler = { kind = "command", command = ["sh", "-c", "echo ${DISPATCH_ID} ${DISPATCH_HEADER_A} ${DISPATCH_OWN:-x}"], timeout_ms = "2m" }

            [sources.invoices]
            kind = "sqs"
            queue = "invoices"
            region = "us-east-1"
            max_attempts = 5
            dead_letter = "dead"
            handler = { kind = "print", breaker_limit_ms = 0 }

            [sources.orders]
            kind = "sqs"
            queue = "orders"
            region = "us-east-1"
            concurrency = "${N:-4}"
            rate_limit = { rate = 2.5 }
        "#;
        let sources = parse(text).unwrap().sources;
        let (invoices, orders) = (&sources[0], &sources[1]);
        assert_eq!(invoices.settings.breaker_limit, Duration::ZERO);
        assert_eq!(orders.settings.breaker_limit, Duration::from_secs(900));
        assert_eq!(invoices.command, None);
        assert_eq!(invoices.queue.plan.max_attempts, Some(5));
        assert_eq!(invoices.queue.plan.dead_letter.as_deref(), Some("dead"));
        assert_eq!(
            orders.command.as_ref().unwrap()[2],
            "echo ${DISPATCH_ID} ${DISPATCH_HEADER_A} x"
        );
        assert_eq!(orders.settings.concurrency.get(), 4);
        let burst = NonZeroU32::new(3).unwrap();
        assert_eq!(orders.settings.rate_limit, RateLimit::new(2.5, burst));
        assert_eq!(orders.settings.handler_timeout, Duration::from_secs(120));
    }

    #[test]
    fn everything_wrong_is_reported_at_once() {
        const QUEUE: &str = "kind = \"sqs\"\nqueue = \"hooks\"\nregion = \"us-east-1\"\n";
        let both = format!("[source]\n{QUEUE}[sources.a]\n{QUEUE}[handler]\nkind = \"print\"");
        let no_program = format!(
            "[sources.a]\n{QUEUE}[sources.a.handler]\nkind = \"command\"\ncommand = [\"./none\"]"
        );
        for (text, expected) in [
            ("", &["source.kind: missing", "handler.kind: missing"][..]),
            (
                r#"
                metrics_addr = "9091"
                [source]
                kind = "sqs"
                queue = "${QUEUE}"
                region = "us-east-1"
                wait_ms = 30000
                concurrency = 0
                format = "json"
                rate_limit = { burst = 0, scope = "cluster" }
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
                    "source.queue: the environment variable QUEUE is not set",
                    "source.wait_ms: expected 0 to 20000",
                    "source.concurrency: expected 1 to 1024",
                    "source.visibilty_ms: unknown key `visibilty_ms`, did you mean `visibility_ms`?",
                    "source.max_atempts: unknown key `max_atempts`, did you mean `max_attempts`?",
                    "source.format: ",
                    "source.rate_limit.rate: expected 0.001 to 1000000",
                    "source.rate_limit.burst: expected 1 to 1000000",
                    "source.rate_limit.scope: unknown key",
                    "handler.command: missing",
                    "handler.timeout_ms: expected 1 to 43200000",
                    "claim_check.url: expected",
                ],
            ),
            (
                "source.kind = 'sqz'\nhandler.kind = 'print'",
                &["source.kind: unknown kind `sqz`, did you mean `sqs`?"],
            ),
            (&both, &["source: cannot be combined with [sources.NAME]"]),
            (&no_program, &["sources.a.handler.command: expected"]),
        ] {
            let problems = parse(text).err().unwrap();
            let found: Vec<_> = problems.iter().map(ToString::to_string).collect();
            assert_eq!(found.len(), expected.len(), "{found:?}");
            for start in expected {
                let is_there = found.iter().any(|problem| problem.starts_with(start));
                assert!(is_there, "{start} {found:?}");
            }
        }
    }
}
