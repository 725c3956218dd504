//! The batcher under random arrivals, tenants, groups, sizes, replies, cancellations
//! and a close: up to 10,000 cases, each from its own seed.

mod world;

use std::num::NonZeroUsize;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dispatch_api::batch::{Answer, BatchEntry, BatchSettings, Batcher, QueueFull};
use dispatch_api::plugin::DrainReport;
use fastrand::Rng;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use self::world::{Destination, Entry, Events, World};
use crate::test_size::sized;

struct Caller {
    entry: Entry,
    result: JoinHandle<Result<Answer, String>>,
}

/// Updates the model when a caller is cancelled: an entry that was still queued is removed.
struct CallerGuard {
    world: Arc<World>,
    entry: Entry,
    has_result: bool,
}

impl Drop for CallerGuard {
    fn drop(&mut self) {
        let number = self.entry.number;
        let waited = self.world.waiting.lock().unwrap().remove(&number);
        if !self.has_result && waited.is_some() {
            self.world.count("caller goes away in time");
            self.world.unanswered.lock().unwrap().remove(&self.entry);
            self.world.seen.lock().unwrap().cancelled.insert(number);
        }
    }
}

fn code(result: &Answer) -> &str {
    match result {
        Ok(_) => "ok",
        Err(error) => error.code(),
    }
}

fn one_of<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.usize(..choices.len())]
}

fn settings(rng: &mut Rng) -> BatchSettings {
    let mut settings = BatchSettings::default();
    settings.linger = Duration::from_millis(one_of(rng, &[1, 20, 50]));
    settings.max_entries = NonZeroUsize::new(one_of(rng, &[1, 3, 10])).unwrap();
    settings.max_bytes = one_of(rng, &[100, 1_000, 100_000]);
    settings.queue_max_entries = one_of(rng, &[8, 4_096]);
    settings.queue_max_tenant_entries = one_of(rng, &[4, 1_024]);
    settings.queue_max_bytes = one_of(rng, &[1_000, 1_000_000]);
    settings.max_inflight = NonZeroUsize::new(one_of(rng, &[1, 2, 8])).unwrap();
    settings
}

/// The state of one running case.
struct Case {
    rng: Rng,
    world: Arc<World>,
    batcher: Arc<Batcher<Destination>>,
    callers: Vec<Caller>,
    next_number: usize,
    groups: usize,
    grouped: u8,
}

impl Case {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        let settings = settings(&mut rng);
        let world = Arc::new(World {
            settings,
            unanswered: Mutex::default(),
            seen: Mutex::default(),
            rng: Mutex::new(rng.fork()),
            events: Mutex::default(),
            start: Instant::now(),
            admitted: Mutex::default(),
            waiting: Mutex::default(),
            skipped: Mutex::default(),
            tenants: rng.usize(1..5),
            is_closed: AtomicBool::new(false),
        });
        Self {
            batcher: Arc::new(Batcher::new(Destination(Arc::clone(&world)), settings)),
            world,
            callers: Vec::new(),
            next_number: 0,
            groups: rng.usize(1..4),
            grouped: rng.u8(0..3),
            rng,
        }
    }

    async fn submit_new(&mut self) {
        let max_bytes = one_of(&mut self.rng, &[200, 200, 200, 200, 200, 1_500]);
        let entry = Entry {
            number: self.next_number,
            hook: self.next_number,
            tenant: self.rng.usize(..self.world.tenants),
            group: (self.rng.u8(0..2) < self.grouped).then(|| self.rng.usize(..self.groups)),
            bytes: self.rng.usize(1..max_bytes),
        };
        self.submit(entry).await;
    }

    async fn submit(&mut self, entry: Entry) {
        self.next_number += 1;
        let now = self.world.start.elapsed();
        self.world
            .admitted
            .lock()
            .unwrap()
            .insert(entry.number, now);
        let result = submit(&self.world, &self.batcher, &entry);
        tokio::task::yield_now().await;
        self.callers.push(Caller { entry, result });
    }

    /// Checks one finished submission, and sometimes resubmits an entry that failed.
    async fn check_one_finished(&mut self) -> Result<(), String> {
        let Some(index) = self.callers.iter().position(|c| c.result.is_finished()) else {
            return Ok(());
        };
        let Caller { entry, result } = self.callers.swap_remove(index);
        let result = result.await.map_err(|error| error.to_string())??;
        check_result(&self.world, &entry, &result)?;
        if result.is_err() && self.rng.u8(0..5) == 0 {
            self.world.count("a failed entry is sent again");
            let number = self.next_number;
            self.submit(Entry { number, ..entry }).await;
        }
        Ok(())
    }

    async fn step(&mut self) -> Result<(), String> {
        self.submit_new().await;
        self.check_one_finished().await?;
        match self.rng.u8(0..10) {
            0 => sleep(Duration::from_millis(self.rng.u64(0..80))).await,
            1 if !self.callers.is_empty() => {
                let victim = self.rng.usize(..self.callers.len());
                let caller = self.callers.swap_remove(victim);
                if !caller.result.is_finished() {
                    self.world.count("caller goes away");
                    caller.result.abort();
                    let _ = caller.result.await;
                }
            }
            2 => self.batcher.flush(),
            _ => {}
        }
        let (entries, model) = (self.batcher.load().0, &self.world.unanswered);
        if entries != model.lock().unwrap().entries {
            return Err(format!("{entries} entries are unanswered"));
        }
        Ok(())
    }

    fn drain(&self) -> JoinHandle<DrainReport> {
        let (world, batcher) = (Arc::clone(&self.world), Arc::clone(&self.batcher));
        tokio::spawn(async move {
            // The model closes in the same poll as the batcher.
            world.is_closed.store(true, Ordering::Relaxed);
            let deadline = Instant::now() + Duration::from_secs(60);
            batcher.drain(deadline).await
        })
    }

    async fn run(mut self) -> Result<Events, String> {
        for _ in 0..self.rng.usize(1..40) {
            self.step().await?;
        }
        if self.rng.bool() {
            self.world.count("close");
            let drain = self.drain();
            for _ in 0..self.rng.usize(0..4) {
                self.step().await?;
            }
            let report = drain.await.map_err(|error| error.to_string())?;
            if !report.is_complete() {
                return Err(format!("the drain left {report:?}"));
            }
            self.submit_new().await;
        }
        for Caller { entry, result } in std::mem::take(&mut self.callers) {
            let result = result.await.map_err(|error| error.to_string())??;
            check_result(&self.world, &entry, &result)?;
        }
        // Entries of cancelled callers may still be in flight.
        let drain = self.drain();
        drain.await.map_err(|error| error.to_string())?;
        if self.batcher.load() != (0, 0) {
            return Err(format!("something is left: {:?}", self.batcher.load()));
        }
        if let Some(fault) = self.world.seen.lock().unwrap().faults.first() {
            return Err(fault.clone());
        }
        Ok(std::mem::take(&mut *self.world.events.lock().unwrap()))
    }
}

/// Submits an entry. The task returns the batcher's result, or an error if the batcher and the
/// model disagree about admitting the entry.
fn submit(
    world: &Arc<World>,
    batcher: &Arc<Batcher<Destination>>,
    entry: &Entry,
) -> JoinHandle<Result<Answer, String>> {
    let mut submission = BatchEntry::new(entry.tenant.to_string(), entry.bytes, entry.clone());
    if let Some(group) = entry.group {
        submission = submission.with_ordering_key(group.to_string());
    }
    let (world, batcher, entry) = (Arc::clone(world), Arc::clone(batcher), entry.clone());
    tokio::spawn(async move {
        // The model is updated in the same poll as the admission, so that no request is sent in
        // between.
        let refusal = if world.is_closed.load(Ordering::Relaxed) {
            Some("closed")
        } else {
            let mut unanswered = world.unanswered.lock().unwrap();
            let full = unanswered.exceeded_limit(&entry, &world.settings);
            if full.is_none() {
                unanswered.add(&entry);
                let number = entry.number;
                world.waiting.lock().unwrap().insert(number, entry.clone());
            }
            full.map(QueueFull::as_str)
        };
        let mut presence = CallerGuard {
            world,
            entry,
            has_result: false,
        };
        let mut refused = None;
        let full = |full: QueueFull| {
            refused = Some(full.as_str());
            full.into_error(Duration::ZERO)
        };
        let result = batcher.submit(submission, full).await;
        presence.has_result = true;
        let refused = match code(&result) {
            "SinkClosed" => Some("closed"),
            _ => refused,
        };
        if refused == refusal {
            Ok(result)
        } else {
            Err(format!("refused for {refused:?}, and not {refusal:?}"))
        }
    })
}

/// Checks that a caller got the destination's result for its own entry.
fn check_result(world: &World, entry: &Entry, result: &Answer) -> Result<(), String> {
    let number = entry.number;
    let seen = world.seen.lock().unwrap();
    match (seen.expected_codes.get(&number), code(result)) {
        (None, "BatchQueueFull") => {
            drop(seen);
            world.count("queue is full");
        }
        (None, "SinkClosed") => {
            drop(seen);
            world.count("a submission meets a drain");
        }
        (None, said) => return Err(format!("{number} was never sent and is told {said}")),
        (Some(told), said) if told != said => {
            return Err(format!("{number} is told {said} and not {told}"));
        }
        (Some(_), "Refused") => {
            let text = result.as_ref().unwrap_err().text();
            if text != number.to_string() {
                return Err(format!("{number} got the answer of {text}"));
            }
        }
        (Some(_), _) => {}
    }
    Ok(())
}

#[test]
fn random_cases_keep_every_promise() {
    let mut events = Events::new();
    let cases = sized(300, 10_000);
    for seed in 0..cases {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .unwrap();
        let case = AssertUnwindSafe(|| runtime.block_on(async { Case::new(seed).run().await }));
        match std::panic::catch_unwind(case) {
            Ok(Ok(happened)) => {
                for (event, count) in happened {
                    *events.entry(event).or_default() += count;
                }
            }
            Ok(Err(fault)) => panic!("seed {seed}: {fault}"),
            Err(_) => panic!("seed {seed}: panicked"),
        }
    }
    println!("{events:#?}");
    for planned in [
        "a failed entry is sent again",
        "a group waits for its tenant's turn",
        "a submission meets a drain",
        "a tenant waits for its turn",
        "caller goes away",
        "caller goes away in time",
        "close",
        "entry fails",
        "entry is in both lists",
        "entry is missing",
        "flush by bytes",
        "flush by entries",
        "flush by linger",
        "flush on request",
        "queue is full",
        "reply is cut",
        "reply names a stranger",
        "request fails whole",
        "sender panics",
    ] {
        let count = events.get(planned).copied().unwrap_or(0);
        assert!(count > cases / 100, "{planned} happened {count} times");
    }
}
