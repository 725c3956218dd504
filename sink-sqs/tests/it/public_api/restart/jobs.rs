//! The outboxes that survive the restart: a `MemoryOutbox`, and a jobs table like that of the manual.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use dispatch_api::Envelope;
use dispatch_api::dispatch::{Claim, DueDelivery, End, Ended, MemoryOutbox, Outbox, OutboxError};
use tokio::time::{Instant, sleep};

pub(super) trait Table: Outbox {
    fn insert(&self, hook: &Envelope, sinks: Vec<Arc<str>>);

    /// Removes the dead letters, and returns the tenant and error code of each.
    fn dead_letters(&self) -> Vec<(String, String)>;
}

fn dead_letter<K>(Ended { delivery, end, .. }: &Ended<K>) -> (String, String) {
    let End::Dead(error) = end else {
        panic!("{end:?} is no dead letter");
    };
    let tenant = delivery.envelope.tenant_id().unwrap();
    (tenant.to_owned(), error.code().to_owned())
}

impl Table for MemoryOutbox {
    fn insert(&self, hook: &Envelope, sinks: Vec<Arc<str>>) {
        self.push(hook, sinks);
    }

    fn dead_letters(&self) -> Vec<(String, String)> {
        self.take_dead().iter().map(dead_letter).collect()
    }
}

/// Every hook has one sink, so its row stays in place when it moves.
#[derive(Default)]
pub(super) struct Jobs {
    rows: Mutex<Vec<Row>>,
    dead: Mutex<Vec<(String, String)>>,
}

struct Row {
    delivery: DueDelivery<usize>,
    /// `None` if it is claimed or has ended.
    due_at: Option<Instant>,
}

impl Table for Jobs {
    fn insert(&self, hook: &Envelope, sinks: Vec<Arc<str>>) {
        let mut rows = self.rows.lock().unwrap();
        let [sink] = sinks.try_into().unwrap();
        let delivery = DueDelivery::new(rows.len(), hook.clone(), sink);
        let due_at = Some(Instant::now());
        rows.push(Row { delivery, due_at });
    }

    fn dead_letters(&self) -> Vec<(String, String)> {
        std::mem::take(&mut self.dead.lock().unwrap())
    }
}

impl Outbox for Jobs {
    type Key = usize;

    async fn claim(&self, claim: &mut Claim<usize>) -> Result<(), OutboxError> {
        for Row { delivery, due_at } in &mut *self.rows.lock().unwrap() {
            if due_at.is_some_and(|at| at <= Instant::now())
                && claim.left(&delivery.sink, delivery.envelope.tenant_id()) > 0
            {
                *due_at = None;
                claim.push(delivery.clone());
            }
        }
        Ok(())
    }

    async fn settle(&self, ended: &[Ended<usize>]) -> Result<(), OutboxError> {
        let mut rows = self.rows.lock().unwrap();
        for ended in ended {
            let row = &mut rows[ended.delivery.key];
            row.delivery.tries = ended.delivery.tries;
            match &ended.end {
                End::Delivered(_) => {}
                End::Dead(_) => self.dead.lock().unwrap().push(dead_letter(ended)),
                End::Retry(backoff, _) => row.due_at = Some(Instant::now() + *backoff),
                End::NotTried => row.due_at = Some(Instant::now()),
                End::Moved(sinks, _) => {
                    row.delivery.sink = Arc::clone(&sinks[0]);
                    row.due_at = Some(Instant::now());
                }
            }
        }
        Ok(())
    }

    async fn wait(&self) {
        sleep(Duration::from_secs(1)).await;
    }
}
