//! Writes to standard output and standard error. A closed stream is not an error.

use std::borrow::Cow;
use std::fmt::Display;
use std::io::{self, IsTerminal as _, Write as _};
use std::path::Path;
use std::process::ExitCode;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use dispatch_api::plugin::Problems;
use serde_json::json;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime as _, SystemTime};
use tracing_subscriber::layer::{Context, SubscriberExt as _};
use tracing_subscriber::util::SubscriberInitExt as _;

/// How to log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum LogFormat {
    /// Human-readable lines.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// The exit status of a command.
///
/// This enum is exhaustive because scripts rely on these statuses. Status 2, for a usage error,
/// comes from the command-line parser.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// 0: the command succeeded.
    Done,
    /// 1: the command could not start.
    CouldNotStart,
    /// 3: some hooks were not delivered.
    SomeNotDelivered,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(match exit {
            Exit::Done => 0,
            Exit::CouldNotStart => 1,
            Exit::SomeNotDelivered => 3,
        })
    }
}

/// Logs to standard error, filtered by `RUST_LOG` (such as `debug` or `sink_sqs=debug`). The
/// default level is `info` for the programs and `warn` for libraries. A terminal gets colours
/// unless `NO_COLOR` is set.
pub fn log_to_standard_error() {
    log(LogFormat::Text);
}

static FORMAT: OnceLock<LogFormat> = OnceLock::new();
static HAS_WARNED: AtomicBool = AtomicBool::new(false);

/// Notices the warnings in the log, where plugins report doubtful options.
struct WarningWatch;

impl<S: Subscriber> Layer<S> for WarningWatch {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        if *event.metadata().level() == Level::WARN {
            HAS_WARNED.store(true, Ordering::Relaxed);
        }
    }
}

/// The verdict on a configuration without errors. It mentions whether any warning has been written.
#[must_use]
pub fn verdict() -> &'static str {
    match HAS_WARNED.load(Ordering::Relaxed) {
        true => "valid, but see the warnings",
        false => "valid",
    }
}

/// Like [`log_to_standard_error`], in the given format.
pub fn log(format: LogFormat) {
    let default = Targets::new()
        .with_default(Level::WARN)
        // The store reports the pool's failures itself.
        .with_target("deadpool", Level::ERROR)
        .with_target("dispatcher", Level::INFO)
        .with_target("worker", Level::INFO);
    log_with_default(format, default);
}

/// Like [`log`], but only errors unless `RUST_LOG` is set.
pub fn log_errors(format: LogFormat) {
    log_with_default(format, Targets::new().with_default(Level::ERROR));
}

fn log_with_default(format: LogFormat, default: Targets) {
    let _ = FORMAT.set(format);

    let filter = std::env::var("RUST_LOG")
        .ok()
        .and_then(|spec| spec.parse::<Targets>().ok())
        .unwrap_or(default);
    let lines = tracing_subscriber::fmt::layer().with_writer(io::stderr);
    let layer = match format {
        LogFormat::Json => lines.json().flatten_event(true).boxed(),
        // The layer checks `NO_COLOR` itself, but not whether it writes to a terminal.
        LogFormat::Text if io::stderr().is_terminal() => lines.boxed(),
        LogFormat::Text => lines.with_ansi(false).boxed(),
    };

    // A second call fails harmlessly, and leaves the first subscriber installed.
    let _ = tracing_subscriber::registry()
        .with(layer)
        .with(WarningWatch)
        .with(filter)
        // At the level `trace`, the NATS client logs the payloads that it receives.
        .with(
            Targets::new()
                .with_default(Level::TRACE)
                .with_target("async_nats", Level::DEBUG),
        )
        .try_init();
}

/// Formats the problems of a file, one per line, each prefixed with the file's name.
#[must_use]
pub fn problems_in(file: &Path, problems: &Problems) -> String {
    let lines = problems.iter();
    let lines = lines.map(|problem| format!("{}: {problem}", file.display()));
    lines.collect::<Vec<_>>().join("\n")
}

/// Writes to standard output. A broken pipe counts as success.
pub fn print(text: &dyn Display) -> Exit {
    let mut out = io::stdout().lock();
    match write!(out, "{text}").and_then(|()| out.flush()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            could_not_start(&format!("cannot write to standard output: {error}"))
        }
        _ => Exit::Done,
    }
}

/// Reports a fatal error.
pub fn could_not_start(problem: &dyn Display) -> Exit {
    error(problem);
    Exit::CouldNotStart
}

/// Writes a status message to standard error, whatever the log filter. In a JSON log its level is
/// `INFO`.
pub fn tell(text: &dyn Display) {
    report(Level::INFO, text);
}

/// Like [`tell`], at level `WARN`.
pub fn warn(text: &dyn Display) {
    HAS_WARNED.store(true, Ordering::Relaxed);
    report(Level::WARN, text);
}

/// Like [`tell`], at level `ERROR`.
pub fn error(text: &dyn Display) {
    report(Level::ERROR, text);
}

fn report(level: Level, text: &dyn Display) {
    let mut out = io::stderr().lock();
    let _ = match FORMAT.get() {
        Some(LogFormat::Json) => {
            let mut timestamp = String::new();
            let _ = SystemTime.format_time(&mut Writer::new(&mut timestamp));
            let (level, message) = (level.as_str(), text.to_string());
            let line = json!({"timestamp": timestamp, "level": level, "message": message});
            writeln!(out, "{line}")
        }
        _ if level == Level::WARN => writeln!(out, "warning: {text}"),
        _ => writeln!(out, "{text}"),
    };
}

/// Escapes control characters, so that untrusted text cannot forge lines or control a terminal.
#[must_use]
pub fn escape(text: &str) -> Cow<'_, str> {
    if !text.contains(char::is_control) {
        return text.into();
    }
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match character.is_control() {
            true => escaped.extend(character.escape_debug()),
            false => escaped.push(character),
        }
    }
    escaped.into()
}
