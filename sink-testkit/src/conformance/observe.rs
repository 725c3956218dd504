//! Records metrics, spans and logs during a conformance case.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::marker::PhantomData;
use std::sync::{Arc, Mutex, MutexGuard, Once, PoisonError};

use dispatch_api::__private::is_runtime_thread;
use metrics_util::debugging::{DebugValue, DebuggingRecorder};
use tracing::Metadata;
use tracing_subscriber::Layer as _;
use tracing_subscriber::filter::dynamic_filter_fn;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::fmt::format::FmtSpan;
use tracing_subscriber::layer::SubscriberExt as _;

/// The OpenTelemetry name of the counter of messages whose send has completed.
pub(super) const SENT: &str = "messaging_client_sent_messages_total";
/// The label of that counter that holds the error code. It is empty for a success.
pub(super) const ERROR: &str = "error_type";

/// Marks the responses in which one case makes the server repeat the fixture's secrets.
pub(super) const ECHO_MARKER: &str = "gateway-4f81-marker";

type Log = Arc<Mutex<Vec<u8>>>;

/// Captures the metrics, spans and log records of code that runs on this thread.
///
/// It captures metrics while [`Observer::metrics`] is installed as the thread's recorder. It
/// captures spans and log records of all levels and targets after [`Observer::listen`].
#[derive(Debug, Default)]
pub struct Observer {
    recorder: DebuggingRecorder,
    text: Log,
    /// The prefixes of the targets whose trace-level records are ignored.
    wire_logs: &'static [&'static str],
}

impl Observer {
    /// Creates an observer that has captured nothing.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Ignores trace-level records whose target starts with one of these prefixes. See
    /// [`Profile::wire_logs`](super::Profile::wire_logs).
    #[must_use]
    pub fn without_wire_logs(mut self, targets: &'static [&'static str]) -> Self {
        self.wire_logs = targets;
        self
    }

    /// Returns the recorder to pass to `metrics::set_default_local_recorder`.
    pub fn metrics(&self) -> &DebuggingRecorder {
        &self.recorder
    }

    /// Captures this thread's spans and log records until the guard is dropped. The first call in a
    /// process installs the global subscriber.
    ///
    /// # Panics
    ///
    /// Panics if another subscriber is already installed, or if a `tracing` feature disables some
    /// levels. Records would otherwise be missed, and the cases that check logs would pass without
    /// testing anything.
    #[must_use]
    pub fn listen(&self) -> Listening {
        static INSTALLED: Once = Once::new();
        INSTALLED.call_once(|| {
            // All threads share one subscriber. `tracing` caches for the whole process which
            // callsites are enabled, and temporary subscribers would race with that cache.
            let is_heard = dynamic_filter_fn(|metadata, _| !captures_of(metadata).is_empty());
            let layer = tracing_subscriber::fmt::layer()
                .with_span_events(FmtSpan::NEW | FmtSpan::CLOSE)
                .with_ansi(false)
                .with_writer(Captures)
                .with_filter(is_heard);
            let subscriber = tracing_subscriber::registry().with(layer);

            // If no records were captured, the checks for leaked secrets would always pass.
            tracing::subscriber::set_global_default(subscriber)
                .expect("no other subscriber is installed in the process of the suite");
            assert_eq!(
                tracing::level_filters::STATIC_MAX_LEVEL,
                tracing::level_filters::LevelFilter::TRACE,
                "the suite hears every level: no feature of tracing may leave some out"
            );
        });

        Listening {
            before: HEARD.replace(Some(self.capture())),
            shared: None,
            _of_this_thread: PhantomData,
        }
    }

    /// Like [`Observer::listen`], but also captures the records of every `RuntimeThread`.
    ///
    /// A plugin may share such a thread between all its sinks, so the log includes records of other
    /// cases. It can be searched for a leak, but its records cannot be counted.
    pub(super) fn listen_for_leaks(&self) -> Listening {
        let mut listening = self.listen();
        lock(&OF_RUNTIME_THREADS).push(self.capture());
        listening.shared = Some(Arc::clone(&self.text));
        listening
    }

    fn capture(&self) -> Heard {
        Heard {
            text: Arc::clone(&self.text),
            wire_logs: self.wire_logs,
        }
    }

    /// Returns a counter's increments since it was last read, grouped by the value of one label.
    pub fn counter_by(&self, name: &str, label: &str) -> BTreeMap<String, u64> {
        let mut values = BTreeMap::new();
        for (key, _, _, value) in self.recorder.snapshotter().snapshot().into_vec() {
            if let DebugValue::Counter(count) = value
                && count > 0
                && key.key().name() == name
            {
                let value = key.key().labels().find(|known| known.key() == label);
                let value = value.map_or_else(String::new, |label| label.value().to_owned());
                *values.entry(value).or_default() += count;
            }
        }
        values
    }

    /// Returns the name and labels of every series of every metric.
    pub fn series(&self) -> Vec<String> {
        let all = self.recorder.snapshotter().snapshot().into_vec();
        let series = all.iter().map(|(key, ..)| {
            let labels = key.key().labels().map(|label| (label.key(), label.value()));
            format!("{} {:?}", key.key().name(), labels.collect::<Vec<_>>())
        });
        series.collect()
    }

    /// Returns the captured log, with one line per record.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&lock(&self.text)).into_owned()
    }

    /// Like [`Observer::text`], but omits the records that quote a response with [`ECHO_MARKER`].
    /// They belong to another case, which decides whether they are allowed.
    pub(super) fn text_without_echoes(&self) -> String {
        let text = self.text();
        text.split_inclusive('\n')
            .filter(|line| !line.contains(ECHO_MARKER))
            .collect()
    }

    /// Returns the captured log lines at the levels `WARN` and `ERROR`.
    pub fn warnings(&self) -> Vec<String> {
        let text = self.text();
        let lines = text.lines().filter(|line| {
            let mut words = line.split_whitespace().skip(1);
            words
                .next()
                .is_some_and(|level| level == "WARN" || level == "ERROR")
        });
        lines.map(str::to_owned).collect()
    }

    /// Returns the captured log, followed by the metric series.
    #[must_use]
    pub fn everything(&self) -> String {
        format!("{}\n{}", self.text(), self.series().join("\n"))
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

thread_local! {
    /// The capture that is active on this thread, if any.
    static HEARD: RefCell<Option<Heard>> = const { RefCell::new(None) };
}

/// The captures that are active on every `RuntimeThread`.
static OF_RUNTIME_THREADS: Mutex<Vec<Heard>> = Mutex::new(Vec::new());

/// Returns the logs that receive this record of the current thread.
fn captures_of(metadata: &Metadata<'_>) -> Vec<Log> {
    let log = |heard: &Heard| heard.hears(metadata).then(|| Arc::clone(&heard.text));
    let mut logs = HEARD.with_borrow(|heard| Vec::from_iter(heard.as_ref().and_then(log)));
    if is_runtime_thread() {
        logs.extend(lock(&OF_RUNTIME_THREADS).iter().filter_map(log));
    }
    logs
}

#[derive(Debug)]
struct Heard {
    text: Log,
    wire_logs: &'static [&'static str],
}

impl Heard {
    fn hears(&self, metadata: &Metadata<'_>) -> bool {
        let is_wire_log = *metadata.level() == tracing::Level::TRACE
            && self
                .wire_logs
                .iter()
                .any(|target| metadata.target().starts_with(target));
        !is_wire_log
    }
}

/// A guard that captures this thread's spans and log records until it is dropped.
#[derive(Debug)]
pub struct Listening {
    before: Option<Heard>,
    /// The log to remove from `OF_RUNTIME_THREADS`.
    shared: Option<Log>,
    _of_this_thread: PhantomData<*const ()>,
}

impl Drop for Listening {
    fn drop(&mut self) {
        HEARD.set(self.before.take());
        if let Some(log) = &self.shared {
            lock(&OF_RUNTIME_THREADS).retain(|heard| !Arc::ptr_eq(&heard.text, log));
        }
    }
}

struct Captures;

impl MakeWriter<'_> for Captures {
    type Writer = Writer;

    fn make_writer(&self) -> Writer {
        Writer(Vec::new())
    }

    fn make_writer_for(&self, metadata: &Metadata<'_>) -> Writer {
        Writer(captures_of(metadata))
    }
}

struct Writer(Vec<Log>);

impl io::Write for Writer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        for log in &self.0 {
            lock(log).extend_from_slice(bytes);
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
