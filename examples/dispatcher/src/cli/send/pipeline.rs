//! `dispatcher send`: reads hooks from a file or a pipe, and delivers them through a store.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::dispatch::{
    Claim, Dispatcher, DueDelivery, End, Ended, Outbox, OutboxError, Stop,
};
use dispatch_api::plugin::{HostServices, Problems, shown};
use dispatch_api::routes::{TenantRoutes, no_route};
use dispatch_api::{Outcome, Receipt, SinkError};
use host_common::terminal::tell;
use indicatif::ProgressBar;
use tokio::io::{AsyncWriteExt as _, BufWriter, Stdout};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::dead_letters::DeadLetters;
use super::hook::Hook;
use super::input::{Input, Line, MAX_LINE_BYTES};
use super::report::{Read, Summary, json_line, progress_bar};
use crate::config::Config;
use crate::store::{Kept, Key, NewHook, Sqlite, Store, StoreError};

/// How long hooks in flight may take once the host was told to stop.
const DRAIN_TIME: Duration = Duration::from_secs(10);
/// The input waits while so many deliveries do.
const MOST_WAITING: i64 = 1_000_000;
/// So many lines are kept in one transaction, if they are there already.
const LINES_AT_ONCE: usize = 512;
const BYTES_AT_ONCE: usize = 4 << 20;
/// For so long a hook with the dedupe key of another is a repeat of it.
const REPEATS_FOR: Duration = Duration::from_secs(3 * 24 * 60 * 60);

/// The moment by which a host that stops now is done.
pub(crate) fn drain_deadline() -> Instant {
    Instant::now() + DRAIN_TIME
}

/// What a run of [`send`] writes, and where.
#[derive(Debug, Default)]
pub(crate) struct Output {
    /// One JSON object a delivery on standard output.
    pub(crate) json: bool,
    /// Keeps what could not be delivered.
    pub(crate) dead_letters: Option<DeadLetters>,
    /// No progress bar, whatever standard error is.
    pub(crate) quiet: bool,
}

/// Delivers every hook of the input and what waits in the store, and returns when each delivery
/// has ended, or the host was told to stop.
///
/// Lines that are no hooks are reported on standard error and counted; so is a fault of
/// the input, which ends it. The summary says whether all was delivered.
pub(crate) async fn send(
    config: Config,
    store: Sqlite,
    input: Input,
    output: Output,
    stop: Stop,
) -> Result<Summary, StoreError> {
    let history = Store::Sqlite(store.clone())
        .adopt_routes(&config.routes)
        .await?;
    let routes = Arc::new(TenantRoutes::new(config.routes));
    routes.remember(history);
    let bar = progress_bar(output.json || output.quiet, store.clone());
    let outbox = Arc::new(Reported {
        store: store.clone(),
        writer: Mutex::new(Writer {
            stdout: output.json.then(|| BufWriter::new(tokio::io::stdout())),
            dead_letters: output.dead_letters,
            bar: bar.clone(),
            stop: stop.clone(),
            is_lasting: config.store.is_some(),
            summary: Summary::default(),
        }),
    });
    let services = config.services.clone();
    let (for_dispatcher, mut settings) = (Arc::clone(&outbox), config.settings);
    // What waits for a queue to be repaired has to last until then.
    settings.breaker = config.store.is_some();
    let dispatcher = Dispatcher::new(
        for_dispatcher,
        Arc::clone(&routes),
        config.services,
        settings,
    );
    let stopping = stop.clone();
    let delivering = tokio::spawn(async move {
        // If the dispatcher fails, nothing else would end the wait for its deliveries.
        scopeguard::defer! { stopping.by(drain_deadline()); }
        dispatcher.run(stopping.clone()).await
    });

    let intake = Intake {
        routes,
        services,
        outbox: Arc::clone(&outbox),
        bar: bar.clone(),
    };
    let input_name = input.name().to_owned();
    let read = intake.read(input, &stop).await;
    tokio::select! {
        () = store.at_most(0) => {}
        () = stop.requested() => {}
    }
    if stop.deadline().is_none()
        && read.fault.is_none()
        && let Err(error) = store.forget_position(&input_name).await
    {
        tell(&error);
    }
    stop.by(drain_deadline());
    let drained = delivering.await;
    let mut writer = outbox.writer.lock().await;
    writer.leave(&store).await;
    bar.finish_and_clear();
    writer.summary.read = read;
    match drained {
        Ok(report) if report.is_complete() => {}
        Ok(report) => tell(&format!(
            "{} deliveries were not answered in time",
            report.unanswered
        )),
        Err(_) => tell(&"the dispatcher failed"),
    }
    Ok(std::mem::take(&mut writer.summary))
}

/// Takes hooks in, in order.
struct Intake {
    routes: Arc<TenantRoutes>,
    services: HostServices,
    outbox: Arc<Reported>,
    bar: ProgressBar,
}

impl Intake {
    async fn read(&self, mut input: Input, stop: &Stop) -> Read {
        let mut read = Read::default();
        let store = &self.outbox.store;
        loop {
            let line = tokio::select! {
                biased;
                () = stop.requested() => {
                    read.stopped_after_line = Some(input.line());
                    break;
                }
                line = async {
                    store.at_most(MOST_WAITING).await;
                    input.next().await
                } => line,
            };
            let Some(first) = self.unless_over(line, &input, &mut read) else {
                break;
            };
            let (mut bytes, mut hooks) = (0, Vec::new());
            let mut next = Some(first);
            while let Some(line) = next {
                bytes += line.len();
                self.parse(line, &mut hooks, &mut read).await;
                let is_full = hooks.len() >= LINES_AT_ONCE || bytes >= BYTES_AT_ONCE;
                next = match !is_full && input.has_line() {
                    true => self.unless_over(input.next().await, &input, &mut read),
                    false => None,
                };
            }
            match store.keep_all(hooks, input.position()).await {
                Ok(kept) => {
                    let repeats = kept.iter().filter(|kept| **kept != Kept::New);
                    read.repeats += repeats.count() as u64;
                }
                Err(error) => {
                    let line = input.line();
                    read.fault = Some(format!(
                        "the last hooks before line {line} are not kept: {error}"
                    ));
                }
            }
            if read.fault.is_some() {
                break;
            }
        }
        read
    }

    fn unless_over(
        &self,
        line: io::Result<Option<Line>>,
        input: &Input,
        read: &mut Read,
    ) -> Option<Line> {
        line.unwrap_or_else(|error| {
            read.fault = Some(format!(
                "the input ended after line {}: {error}",
                input.line()
            ));
            None
        })
    }

    async fn parse(&self, line: Line, hooks: &mut Vec<NewHook>, read: &mut Read) {
        let (number, hook) = match line {
            Line::Text(number, text) => (number, Hook::parse(&text, &self.services)),
            Line::TooLong(number) => (number, Err(too_long())),
        };
        match hook {
            Ok(hook) => {
                read.hooks += 1;
                match self.route(hook) {
                    Ok(hook) => hooks.push(hook),
                    Err(refused) => {
                        let (delivery, error) = *refused;
                        self.outbox
                            .writer
                            .lock()
                            .await
                            .write(&delivery, Err(&error))
                            .await;
                    }
                }
            }
            Err(problems) => {
                read.bad_lines += 1;
                self.bar.suspend(|| report_bad_line(number, &problems));
            }
        }
    }

    /// Finds the sinks of a hook.
    fn route(&self, hook: Hook) -> Result<NewHook, Box<(DueDelivery<Key>, SinkError)>> {
        let Hook {
            envelope,
            only_sink,
            is_dead_letter,
        } = hook;
        let sinks = self
            .routes
            .names(envelope.source_id(), envelope.tenant_id());
        let (sinks, error) = match (sinks, &only_sink) {
            (None, _) => (Vec::new(), no_route(envelope.source_id())),
            (Some(mut sinks), Some(only)) => {
                sinks.retain(|sink| **sink == **only);
                (sinks, no_route_again(only))
            }
            (Some(sinks), None) => (sinks, no_route(envelope.source_id())),
        };
        if sinks.is_empty() {
            let delivery =
                DueDelivery::new(Key::default(), envelope, only_sink.unwrap_or_default());
            return Err(Box::new((delivery, error)));
        }
        let mut hook = NewHook::new(envelope, sinks);
        // A dead letter has the key of the hook that it is.
        hook.repeats_for = only_sink.is_none().then_some(REPEATS_FOR);
        // A hook that failed at several sinks has a line for each, all with the same id.
        hook.adds_sinks = is_dead_letter;
        Ok(hook)
    }
}

/// The store, and whoever is told how deliveries ended.
struct Reported {
    store: Sqlite,
    writer: Mutex<Writer>,
}

impl Outbox for Reported {
    type Key = Key;

    async fn claim(&self, claim: &mut Claim<Key>) -> Result<(), OutboxError> {
        self.store.claim(claim).await
    }

    async fn settle(&self, ended: &[Ended<Key>]) -> Result<(), OutboxError> {
        self.store.settle(ended).await?;
        let mut writer = self.writer.lock().await;
        for ended in ended {
            match &ended.end {
                End::Delivered(receipt) => writer.write(&ended.delivery, Ok(receipt)).await,
                End::Dead(error) => writer.write(&ended.delivery, Err(error)).await,
                End::Retry(..) | End::NotTried | End::Moved(..) => {}
            }
        }
        writer.flush().await;
        Ok(())
    }

    async fn wait(&self) {
        self.store.wait().await;
    }

    fn supports_strict_order(&self) -> bool {
        self.store.supports_strict_order()
    }
}

/// Writes down how deliveries ended.
struct Writer {
    /// Where a line a delivery goes, until that takes no more.
    stdout: Option<BufWriter<Stdout>>,
    dead_letters: Option<DeadLetters>,
    bar: ProgressBar,
    stop: Stop,
    /// The store outlives the run.
    is_lasting: bool,
    summary: Summary,
}

impl Writer {
    async fn write(&mut self, delivery: &DueDelivery<Key>, result: Result<&Receipt, &SinkError>) {
        self.summary.add(delivery, result);
        self.bar.inc(1);
        if let Err(error) = result {
            self.keep_dead_letter(delivery, error).await;
        }
        if self.stdout.is_some() {
            let line = json_line(delivery, result);
            self.print(async |stdout| stdout.write_all(line.as_bytes()).await)
                .await;
        }
    }

    async fn flush(&mut self) {
        self.print(async |stdout| stdout.flush().await).await;
    }

    /// Whoever stops the host does not wait for a reader that reads no more.
    async fn print(&mut self, print: impl AsyncFnOnce(&mut BufWriter<Stdout>) -> io::Result<()>) {
        let Some(stdout) = &mut self.stdout else {
            return;
        };
        let printed = tokio::select! {
            printed = print(stdout) => printed,
            () = self.stop.deadline_passed() => Err(io::ErrorKind::TimedOut.into()),
        };
        if let Err(error) = printed {
            // At once: whoever reads the lines learns nothing more, and the run can be long.
            tell(&format!(
                "standard output takes no more lines: {error}; hooks are delivered all the same"
            ));
            self.summary.output_fault = Some(error.to_string());
            self.stdout = None;
        }
    }

    async fn keep_dead_letter(&mut self, delivery: &DueDelivery<Key>, error: &SinkError) {
        let Some(letters) = &mut self.dead_letters else {
            // One of no route was never in the store.
            let is_kept = self.is_lasting && delivery.key != Key::default();
            self.summary.letters_kept_nowhere += u64::from(!is_kept);
            return;
        };
        if let Err(fault) = letters.append(delivery, error).await {
            self.summary.lost_letters += 1;
            let (id, path) = (delivery.envelope.id(), letters.path().display());
            self.bar.suspend(|| {
                tell(&format!(
                    "the dead letter {id} could not be written to {path}: {fault}"
                ));
            });
        }
    }

    /// What a store in memory still holds is given up; elsewhere it waits for the next run.
    async fn leave(&mut self, store: &Sqlite) {
        // The store has the last word: it dead-letters some deliveries, such as corrupt ones, itself.
        let counts = store.counts();
        let pending = u64::try_from(counts.pending).unwrap_or_default();
        let dead = u64::try_from(counts.dead).unwrap_or_default();
        self.summary.unreported = dead.saturating_sub(self.summary.dead_lettered());
        if self.is_lasting {
            self.summary.waiting = pending;
            return;
        }
        let mut unread = pending;
        let mut last = None;
        while let Ok(waiting) = store.waiting(last.as_ref()).await
            && !waiting.is_empty()
        {
            for delivery in &waiting {
                let outcome = match delivery.tries.maybe_stored {
                    true => Outcome::Unknown,
                    false => Outcome::NotStored,
                };
                let text = "the host stopped before the next attempt";
                let error = SinkError::transient(outcome, "Interrupted", text);
                self.write(delivery, Err(&error)).await;
            }
            unread = unread.saturating_sub(waiting.len() as u64);
            last = waiting.into_iter().last();
        }
        self.summary.unreported += unread;
        self.flush().await;
    }
}

fn no_route_again(sink: &str) -> SinkError {
    SinkError::config(
        "NoRoute",
        format!(
            "this dead letter is for the sink `{}`, to which no route leads: restore the route, \
             or remove the line's `dead_letter` to deliver it by the routes",
            shown(sink, 64)
        ),
    )
}

fn report_bad_line(number: u64, problems: &Problems) {
    for problem in problems.iter() {
        tell(&format!("line {number}: {problem}"));
    }
}

fn too_long() -> Problems {
    let mut problems = Problems::new();
    problems.add("", format!("is longer than {MAX_LINE_BYTES} bytes"));
    problems
}
