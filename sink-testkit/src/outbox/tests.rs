//! Runs the suite against the example outbox of `dispatch_api::dispatch`, over a table in memory.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dispatch_api::Envelope;
use dispatch_api::dispatch::{Claim, DueDelivery, End, Ended, Outbox, OutboxError, Tries};
use tokio::time::Instant;

use super::{OutboxFixture, play};

impl Outbox for Jobs {
    type Key = i64;

    async fn claim(&self, claim: &mut Claim<i64>) -> Result<(), OutboxError> {
        for row in self.due().await? {
            if claim.left(&row.sink, row.hook.tenant_id()) > 0 {
                self.take(row.id).await?;
                claim.push(DueDelivery::new(row.id, row.hook, row.sink).with_tries(row.tries));
            }
        }
        Ok(())
    }

    async fn settle(&self, ended: &[Ended<i64>]) -> Result<(), OutboxError> {
        for Ended { delivery, end, .. } in ended {
            let (id, tries) = (delivery.key, delivery.tries);
            match end {
                End::Delivered(_) => self.finish(id, None).await?,
                End::Dead(error) => self.finish(id, Some(error.code())).await?,
                End::Retry(backoff, _) => self.release(id, *backoff, tries).await?,
                End::NotTried => self.release(id, Duration::ZERO, tries).await?,
                End::Moved(sinks, error) => {
                    if !self.replace(id, sinks).await? {
                        self.finish(id, Some(error.code())).await?;
                    }
                }
            }
        }
        Ok(())
    }

    async fn wait(&self) {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

#[derive(Default)]
struct Jobs {
    rows: Mutex<BTreeMap<i64, Row>>,
    /// Makes the outbox ignore tenant fairness and moves, so that some cases fail.
    is_naive: bool,
}

#[derive(Clone)]
struct Row {
    id: i64,
    hook: Envelope,
    hook_number: i64,
    sink: Arc<str>,
    tries: Tries,
    due: Instant,
    state: State,
}

#[derive(Clone, Copy, PartialEq)]
enum State {
    Pending,
    Taken,
    Finished,
}

fn next_id(rows: &BTreeMap<i64, Row>) -> i64 {
    rows.last_key_value().map_or(0, |(id, _)| id + 1)
}

impl Jobs {
    async fn due(&self) -> Result<Vec<Row>, OutboxError> {
        let mut rows: Vec<_> = self.rows.lock().unwrap().values().cloned().collect();
        rows.retain(|row| row.state == State::Pending && row.due <= Instant::now());
        rows.sort_by_key(|row| row.hook_number);
        let (mut lengths, mut ranks) = (HashMap::new(), HashMap::new());
        for row in rows.iter().filter(|_| !self.is_naive) {
            let length = lengths
                .entry((&row.sink, row.hook.tenant_id()))
                .or_insert(0);
            *length += 1;
            ranks.insert(row.id, *length);
        }
        rows.sort_by_key(|row| ranks.get(&row.id));
        Ok(rows)
    }

    async fn take(&self, id: i64) -> Result<(), OutboxError> {
        self.update(id, |row| row.state = State::Taken)
    }

    async fn finish(&self, id: i64, _error: Option<&str>) -> Result<(), OutboxError> {
        self.update(id, |row| row.state = State::Finished)
    }

    async fn release(&self, id: i64, backoff: Duration, tries: Tries) -> Result<(), OutboxError> {
        self.update(id, |row| {
            (row.state, row.due, row.tries) = (State::Pending, Instant::now() + backoff, tries);
        })
    }

    async fn replace(&self, id: i64, sinks: &[Arc<str>]) -> Result<bool, OutboxError> {
        let Some(old) = self.rows.lock().unwrap().get(&id).cloned() else {
            return Ok(true);
        };
        let is_replaced = !self.is_naive && self.insert(&old.hook, old.hook_number, sinks) > 0;
        if is_replaced {
            self.rows.lock().unwrap().remove(&id);
        }
        Ok(is_replaced)
    }

    fn update(&self, id: i64, change: impl FnOnce(&mut Row)) -> Result<(), OutboxError> {
        self.rows.lock().unwrap().entry(id).and_modify(change);
        Ok(())
    }

    fn insert(&self, hook: &Envelope, hook_number: i64, sinks: &[impl AsRef<str>]) -> usize {
        let mut rows = self.rows.lock().unwrap();
        let before = rows.len();
        for sink in sinks.iter().map(AsRef::as_ref) {
            if rows
                .values()
                .any(|row| row.hook_number == hook_number && *row.sink == *sink)
            {
                continue;
            }
            let row = Row {
                id: next_id(&rows),
                hook: hook.clone(),
                hook_number,
                sink: sink.into(),
                tries: Tries::default(),
                due: Instant::now(),
                state: State::Pending,
            };
            rows.insert(row.id, row);
        }
        rows.len() - before
    }
}

impl OutboxFixture for Jobs {
    type Outbox = Self;

    fn outbox(&self) -> &Self {
        self
    }

    async fn push(&self, hook: &Envelope, sinks: &[&str]) {
        let number = next_id(&self.rows.lock().unwrap());
        self.insert(hook, number, sinks);
    }

    async fn reopen(mut self) -> Option<Self> {
        for row in self.rows.get_mut().unwrap().values_mut() {
            if row.state == State::Taken {
                row.state = State::Pending;
            }
        }
        Some(self)
    }
}

#[tokio::test(start_paused = true)]
async fn the_documented_example_passes() {
    fn example(text: &str) -> &str {
        let (_, rest) = text.split_once("impl Outbox for Jobs").unwrap();
        rest.split_once("\n}\n").unwrap().0
    }
    let documented = include_str!("../../../dispatch-api/src/dispatch/jobs_table.md");
    assert_eq!(example(documented), example(include_str!("tests.rs")));
    play(async || Jobs::default()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn every_failing_case_is_reported() {
    let naive = async || Jobs {
        is_naive: true,
        ..Jobs::default()
    };
    let report = play(naive).await.unwrap_err().to_string();
    for case in ["tenants_take_turns", "what_moves_goes", "settling_twice"] {
        assert!(report.contains(case), "{report}");
    }
}
