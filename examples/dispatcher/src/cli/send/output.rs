//! Reports each delivery as it ends: in the summary, on standard output and as a dead letter.

use std::time::Duration;

use std::io;

use dispatch_api::dispatch::{Claim, DueDelivery, End, Ended, Outbox, OutboxError, Stop};
use dispatch_api::{Envelope, Outcome, Receipt, SinkError};
use host_common::terminal;
use indicatif::ProgressBar;
use tokio::io::{AsyncWriteExt as _, BufWriter, Stdout};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::dead_letters::DeadLetters;
use super::report::{Summary, filtered_line, json_line};
use crate::model;
use crate::routing::Rerouted;
use crate::store::{Backend as _, Key, Sqlite};

/// How long settlements may fail before the run ends.
const STORE_TIMEOUT: Duration = Duration::from_secs(5);

/// The store, and whoever is told how deliveries ended.
pub(super) struct Reported {
    pub(super) store: Sqlite,
    pub(super) writer: Mutex<Writer>,
    /// Since when settlements have been failing.
    pub(super) failing_since: Mutex<Option<Instant>>,
}

impl Reported {
    /// The dispatcher would retry for ever, and nobody is there to repair the store.
    async fn stop_if_broken(&self, settled: &Result<(), OutboxError>) {
        let mut failing_since = self.failing_since.lock().await;
        let Err(error) = settled else {
            *failing_since = None;
            return;
        };
        let stop = self.writer.lock().await.stop.clone();
        let since = failing_since.get_or_insert_with(Instant::now);
        if since.elapsed() >= STORE_TIMEOUT && stop.deadline().is_none() {
            terminal::error(&format!("cannot record deliveries: {error}"));
            stop.by(Instant::now());
        }
    }

    /// Reports the deliveries that routing has ended without an attempt.
    pub(super) async fn report_rerouted(&self) {
        let ended = self.store.router().state.take_ended();
        if ended.is_empty() {
            return;
        }

        let mut writer = self.writer.lock().await;
        for Rerouted {
            sink,
            delivery,
            outcome,
        } in ended
        {
            let Some(hook) = delivery.envelope else {
                continue;
            };
            if let model::Outcome::DeadLetter(error) = outcome {
                let due = DueDelivery::new(delivery.key, hook, sink).with_tries(delivery.tries);
                writer.write(&due, Err(&error)).await;
            } else {
                writer.filtered(&hook).await;
            }
        }
        writer.flush().await;
    }
}

impl Outbox for Reported {
    type Key = Key;

    async fn claim(&self, claim: &mut Claim<Key>) -> Result<(), OutboxError> {
        let claimed = self.store.claim(claim).await;
        self.report_rerouted().await;
        claimed
    }

    async fn settle(&self, ended: &[Ended<Key>]) -> Result<(), OutboxError> {
        let settled = self.store.settle(ended).await;
        self.stop_if_broken(&settled).await;
        settled?;
        let mut writer = self.writer.lock().await;
        for ended in ended {
            match &ended.end {
                End::Delivered(_) if ended.is_filtered => {
                    writer.filtered(&ended.delivery.envelope).await;
                }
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
pub(super) struct Writer {
    /// Where a line a delivery goes, until that takes no more.
    pub(super) stdout: Option<BufWriter<Stdout>>,
    pub(super) dead_letters: Option<DeadLetters>,
    pub(super) bar: ProgressBar,
    pub(super) stop: Stop,
    /// The store outlives the run.
    pub(super) is_lasting: bool,
    /// The number of dead letters in the store that the run has not retried.
    pub(super) foreign_dead_letters: i64,
    pub(super) summary: Summary,
}

impl Writer {
    pub(super) async fn write(
        &mut self,
        delivery: &DueDelivery<Key>,
        result: Result<&Receipt, &SinkError>,
    ) {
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

    pub(super) async fn filtered(&mut self, hook: &Envelope) {
        self.summary.filtered += 1;
        if self.stdout.is_some() {
            let line = filtered_line(hook);
            self.print(async |stdout| stdout.write_all(line.as_bytes()).await)
                .await;
        }
    }

    pub(super) async fn flush(&mut self) {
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
            terminal::error(&format!(
                "cannot write to standard output: {error}; delivery continues"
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
                terminal::error(&format!(
                    "the dead letter {id} could not be written to {path}: {fault}"
                ));
            });
        }
    }

    /// What a store in memory still holds is given up; elsewhere it waits for the next run.
    pub(super) async fn leave(&mut self, store: &Sqlite) {
        // The store has the last word: it dead-letters some deliveries, such as corrupt ones, itself.
        let counts = store.counts();
        let pending = u64::try_from(counts.pending).unwrap_or_default();
        let dead = u64::try_from(counts.dead - self.foreign_dead_letters).unwrap_or_default();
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
