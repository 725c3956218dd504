//! Order never multiplies a retry policy: the hooks behind one that ran out of retries.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dispatch_api::dispatch::{
    Claim, DispatchSettings, DueDelivery, End, Ended, MemoryOutbox, Outbox, OutboxError,
};
use dispatch_api::message::{EnvelopeId, HeaderField};
use dispatch_api::plugin::{HostServices, Ordering};
use dispatch_api::routes::{DeliveryOptions, OrderingKey};
use dispatch_api::{Envelope, Outcome, SinkError};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};

use crate::support::{
    Call, Running, SECOND, Scripted, SinkResult, block_on_paused, busy, ensure, in_parallel, named,
    services, settings, start_with, stored, table,
};
use crate::test_size::sized;

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3_600);
const DAY: Duration = Duration::from_secs(86_400);

/// What keeps the order.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Setup {
    Waves,
    OneByOne,
    Strict,
    /// An outbox that knows nothing of keys, and only the time in each envelope.
    JobsTable,
}

const SETUPS: [Setup; 4] = [
    Setup::Waves,
    Setup::OneByOne,
    Setup::Strict,
    Setup::JobsTable,
];

type Key = <MemoryOutbox as Outbox>::Key;

/// The storage of either outbox, which outlives a dispatcher.
#[derive(Default)]
struct Storage {
    memory: Option<MemoryOutbox>,
    rows: Mutex<BTreeMap<u64, DueDelivery<Key>>>,
    inserted: Notify,
    ended: Mutex<Vec<Ended<Key>>>,
}

struct Handle(Arc<Storage>);

impl Outbox for Handle {
    type Key = Key;

    async fn claim(&self, claim: &mut Claim<Key>) -> Result<(), OutboxError> {
        if let Some(memory) = &self.0.memory {
            return memory.claim(claim).await;
        }

        let mut rows = self.0.rows.lock().unwrap();
        while let Some(row) = rows.first_entry()
            && claim.left("main", row.get().envelope.tenant_id()) > 0
        {
            claim.push(row.remove());
        }
        Ok(())
    }

    async fn settle(&self, ended: &[Ended<Key>]) -> Result<(), OutboxError> {
        for it in ended {
            if matches!(it.end, End::Delivered(_) | End::Dead(_)) {
                self.0.ended.lock().unwrap().push(it.clone());
            } else if self.0.memory.is_none() {
                // The dispatcher delays the lane, so the row has no backoff.
                let mut rows = self.0.rows.lock().unwrap();
                rows.insert(it.delivery.key.1, it.delivery.clone());
            }
        }

        match &self.0.memory {
            Some(memory) => memory.settle(ended).await,
            None => Ok(()),
        }
    }

    async fn wait(&self) {
        match &self.0.memory {
            Some(memory) => memory.wait().await,
            None => self.0.inserted.notified().await,
        }
    }

    fn supports_strict_order(&self) -> bool {
        self.0.memory.is_some()
    }
}

struct World {
    setup: Setup,
    settings: DispatchSettings,
    services: HostServices,
    storage: Arc<Storage>,
    sink: Arc<Scripted>,
    running: Option<Running<Handle>>,
    pushed: usize,
}

impl World {
    fn start(
        setup: Setup,
        settings: DispatchSettings,
        script: impl Fn(&Call) -> SinkResult + Send + Sync + 'static,
    ) -> Self {
        let ordering = match setup {
            Setup::Waves => Ordering::PerKey,
            Setup::OneByOne | Setup::JobsTable => Ordering::PerKeyWhenAwaited,
            Setup::Strict => Ordering::None,
        };
        let storage = Storage {
            memory: (setup != Setup::JobsTable).then(MemoryOutbox::new),
            ..Storage::default()
        };
        let mut world = Self {
            setup,
            settings,
            services: services(),
            storage: Arc::new(storage),
            sink: Scripted::self_limited(ordering, move |call| (SECOND / 50, script(call))),
            running: None,
            pushed: 0,
        };
        world.run();
        world
    }

    fn run(&mut self) {
        let mut options = DeliveryOptions::default();
        options.ordering_key = Some(OrderingKey::header("key"));
        options.ordered = self.setup == Setup::Strict;
        self.running = Some(start_with(
            self.services.clone(),
            Handle(Arc::clone(&self.storage)),
            self.settings.clone(),
            table([named("main", &self.sink).with_options(options)]),
        ));
    }

    /// Replaces the dispatcher. The old one's routes are not drained, so the sink stays usable.
    async fn restart(&mut self) {
        let running = self.running.take().unwrap();
        running.dispatcher.set_paused(true);
        sleep(SECOND).await;
        running.run.abort();
        _ = running.run.await;
        self.run();
    }

    fn hook(&self, tenant: &str, key: u32) -> Envelope {
        let id = EnvelopeId::v7(self.pushed as u64, &[0; 10]);
        Envelope::new(id, "github", self.services.unix_ms().cast_signed(), "{}")
            .with_tenant(tenant)
            .with_headers([HeaderField::new("key", key.to_string())])
    }

    fn insert(&mut self, hook: Envelope, replay_id: Option<&str>) {
        self.pushed += 1;
        if let Some(memory) = &self.storage.memory {
            return memory.push(&hook, ["main"]);
        }

        let (now, number) = (Instant::now(), self.pushed as u64);
        let due = DueDelivery::new((now, number), hook, "main");
        let row = due.with_replay_id(replay_id.map(str::to_owned));
        self.storage.rows.lock().unwrap().insert(number, row);
        self.storage.inserted.notify_one();
    }

    fn push(&mut self, count: usize) {
        for _ in 0..count {
            self.insert(self.hook("acme", 0), None);
        }
    }

    /// Pushes `count` hooks of one key, evenly over `span`.
    async fn feed(&mut self, count: u32, span: Duration) {
        let began = Instant::now();
        for number in 1..=count {
            self.push(1);
            sleep_until(began + span * number / count).await;
        }
    }

    fn pending(&self) -> usize {
        self.pushed - self.storage.ended.lock().unwrap().len()
    }

    fn dead(&self) -> Vec<DueDelivery<Key>> {
        let ended = self.storage.ended.lock().unwrap();
        let dead = ended.iter().filter(|it| matches!(it.end, End::Dead(_)));
        dead.map(|it| it.delivery.clone()).collect()
    }

    fn assert_ended_in_order(&self) {
        let ended = self.storage.ended.lock().unwrap();
        let ids = ended.iter().map(|it| it.delivery.envelope.id());
        assert!(ids.is_sorted(), "{:?}", self.setup);
        assert!(ended.iter().all(|it| it.delivery.tries.attempts > 0));
    }
}

/// At the small size, a day and the retry limit last for two hours.
fn scaled_hour() -> Duration {
    sized(5 * MINUTE, HOUR)
}

fn deleted_queue() -> SinkResult {
    Err(SinkError::config("QueueDoesNotExist", ""))
}

fn limited_to(max_elapsed: Duration) -> DispatchSettings {
    let mut settings = settings();
    settings.retry.max_elapsed = max_elapsed;
    settings
}

/// Runs every case on its own paused clock, and reports all that fail.
fn check_all<T: Copy + std::fmt::Debug + Send>(
    cases: impl IntoIterator<Item = T, IntoIter: Send>,
    check: impl AsyncFn(T) -> Result<(), String> + Sync,
) {
    let failures = in_parallel(cases.into_iter(), |case| {
        let error = block_on_paused(check(case)).err()?;
        Some(format!("{case:?}: {error}"))
    });
    let failures = Vec::from_iter(failures.into_iter().flatten());
    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
fn a_dead_destination_has_about_one_day_of_pending_hooks() {
    // The hooks of a day, the days, the error, and whether the dispatcher restarts twice a day.
    let cases = [
        (
            Setup::Waves,
            sized(1_000, 20_000),
            2,
            deleted_queue as fn() -> _,
            false,
        ),
        (Setup::Waves, 300, sized(2, 7), deleted_queue, true),
        (Setup::JobsTable, 300, sized(2, 3), busy, true),
        (Setup::Strict, 300, sized(2, 3), deleted_queue, true),
        (Setup::OneByOne, 300, 3, busy, false),
        (Setup::Strict, 20_000, 2, busy, true),
    ];
    let (cases, day) = (cases.into_iter().take(sized(4, 6)), 24 * scaled_hour());
    check_all(cases, async |(setup, daily, days, error, restarts)| {
        let mut world = World::start(setup, limited_to(day), move |_| error());
        let mut pending = Vec::new();
        for _ in 0..days {
            for _ in 0..2 {
                world.feed(daily / 2, day / 2).await;
                if restarts {
                    world.restart().await;
                }
            }
            pending.push(world.pending());
        }

        println!("{setup:?}, {daily} a day: {pending:?} pending");
        world.assert_ended_in_order();
        let about_a_day = daily as usize * 95 / 100..=daily as usize * 105 / 100;
        ensure!(
            pending.iter().all(|it| about_a_day.contains(it)),
            "{pending:?} pending"
        );
        Ok(())
    });
}

#[test]
fn an_outage_dead_letters_only_the_hooks_that_it_outlasts_by_the_limit() {
    // The outage in hours, and the dead letters at four hooks an hour.
    let (outages, hour) = ([(23, 0, 0), (25, 3, 5)], scaled_hour());
    let cases = SETUPS.map(|setup| outages.map(|outage| (setup, outage)));
    check_all(cases.concat(), async |(setup, (hours, least, most))| {
        let script = move |call: &Call| match call.at < hours * hour {
            true => busy(),
            false => stored(),
        };
        let mut world = World::start(setup, limited_to(24 * hour), script);
        world.feed(4 * 26, 26 * hour).await;

        world.assert_ended_in_order();
        let (pending, dead) = (world.pending(), world.dead().len());
        ensure!(
            pending == 0 && (least..=most).contains(&dead),
            "{pending} pending, {dead} dead"
        );
        Ok(())
    });
}

#[test]
fn an_overdue_backlog_does_not_wait_for_the_pace_of_retries() {
    // The limit on attempts, and whether there are breakers. Ten attempts take 51 seconds.
    let policies = [(None, true), (NonZeroU32::new(10), true), (None, false)];
    let cases = SETUPS.map(|setup| policies.map(|policy| (setup, policy)));
    check_all(cases.concat(), async |(setup, (max_attempts, breaker))| {
        let mut settings = limited_to(max_attempts.map_or(2 * MINUTE, |_| DAY));
        (settings.retry.max_attempts, settings.breaker) = (max_attempts, breaker);
        let mut world = World::start(setup, settings, |_| busy());
        world.push(300);
        sleep(4 * MINUTE).await;

        ensure!(world.pending() == 0, "{} pending", world.pending());
        let calls = world.sink.calls().len();
        ensure!(calls < 700, "{calls} requests");
        Ok(())
    });
}

#[test]
fn a_backlog_keeps_up_with_ten_hooks_a_second() {
    // One key, or a key for each hook. Every hook gets a first and a last attempt in the second case.
    let limit = sized(MINUTE, 10 * MINUTE);
    let cases = [
        (Setup::OneByOne, false),
        (Setup::OneByOne, true),
        (Setup::Waves, false),
    ];
    check_all(cases, async |(setup, has_own_keys)| {
        let mut world = World::start(setup, limited_to(limit), |_| busy());
        let per_limit = 10 * limit.as_secs() as u32;
        for number in 0..5 * per_limit {
            world.insert(world.hook("acme", number * u32::from(has_own_keys)), None);
            sleep(SECOND / 10).await;
        }

        let pending = world.pending();
        ensure!(pending <= per_limit as usize * 12 / 10, "{pending} pending");
        Ok(())
    });
}

#[test]
fn a_large_backlog_ends_soon_after_its_retry_limit() {
    let (hooks, limit) = sized((2_000, HOUR / 2), (100_000, DAY));
    check_all([false, true], async |has_own_keys| {
        let mut world = World::start(Setup::Waves, limited_to(limit), |_| busy());
        for number in 0..hooks {
            world.insert(world.hook("acme", number * u32::from(has_own_keys)), None);
        }
        sleep(limit * 11 / 10).await;

        ensure!(world.pending() == 0, "{} pending", world.pending());
        Ok(())
    });
}

#[test]
fn an_overdue_backlog_waits_only_for_the_delays_that_its_throttles_request() {
    check_all(SETUPS, async |setup| {
        let throttle = SinkError::retry_after(SECOND / 4, Outcome::NotStored, "Throttled", "");
        let mut world = World::start(setup, limited_to(10 * MINUTE), move |_| {
            Err(throttle.clone())
        });
        world.push(200);
        sleep(12 * MINUTE).await;

        ensure!(world.pending() == 0, "{} pending", world.pending());
        Ok(())
    });
}

#[test]
fn a_busy_key_keeps_up_beside_many_others_that_fail() {
    let hourly = sized(300, 1_000);
    check_all([false, true], async |are_tenants| {
        let mut world = World::start(Setup::OneByOne, limited_to(HOUR), |_| busy());
        for _ in 0..sized(2, 4) {
            for other in 1..=sized(10, 100) {
                let hook = match are_tenants {
                    true => world.hook(&format!("tenant-{other}"), 0),
                    false => world.hook("acme", other),
                };
                world.insert(hook, None);
            }
            world.feed(hourly, HOUR).await;
        }

        println!("tenants: {are_tenants}: {} pending", world.pending());
        ensure!(
            world.pending() < hourly as usize * 14 / 10,
            "{} pending",
            world.pending()
        );
        Ok(())
    });
}

#[test]
fn a_hook_behind_a_poison_hook_keeps_what_remains_of_its_schedule() {
    // Both hooks have an hour, and the second arrives after 50 minutes.
    let cases = SETUPS.map(|setup| [(setup, 105, 1), (setup, 115, 2)]);
    check_all(cases.concat(), async |(setup, recovery, expected)| {
        let script = move |call: &Call| match call.at < recovery * MINUTE {
            true => busy(),
            false => stored(),
        };
        let mut world = World::start(setup, limited_to(HOUR), script);
        world.feed(2, 100 * MINUTE).await;
        sleep(HOUR).await;

        let (pending, dead) = (world.pending(), world.dead().len());
        ensure!((pending, dead) == (0, expected), "{dead} dead");
        Ok(())
    });
}

#[test]
fn after_a_success_an_overdue_hook_has_its_whole_schedule() {
    check_all(SETUPS, async |setup| {
        // The first hook is poison, the second succeeds, and the third fails for 30 more minutes.
        let first = services().unix_ms();
        let script = move |call: &Call| match (call.number - first) / 1_000 {
            0 => busy(),
            2 if call.at < 90 * MINUTE => busy(),
            _ => stored(),
        };
        let mut world = World::start(setup, limited_to(HOUR), script);
        world.feed(4, 4 * SECOND).await;
        sleep(2 * HOUR).await;

        let (pending, dead) = (world.pending(), world.dead().len());
        ensure!((pending, dead) == (0, 1), "{dead} dead");
        Ok(())
    });
}

#[test]
fn replayed_dead_letters_share_one_fresh_schedule() {
    check_all(SETUPS, async |setup| {
        let mut world = World::start(setup, limited_to(HOUR), |_| busy());
        world.push(20);
        sleep(2 * HOUR).await;
        ensure!(world.pending() == 0, "{} pending", world.pending());

        for dead in world.dead() {
            world.insert(dead.envelope, Some("replay"));
        }
        sleep(59 * MINUTE).await;
        ensure!(world.pending() == 20, "{} replays left", world.pending());
        sleep(5 * MINUTE).await;
        ensure!(world.pending() == 0, "{} replays left", world.pending());
        Ok(())
    });
}

#[test]
fn a_backlog_from_after_the_last_dead_letter_survives_a_short_outage() {
    check_all(SETUPS, async |setup| {
        let script = |call: &Call| match call.at < 5 * HOUR + MINUTE {
            true => busy(),
            false => stored(),
        };
        let mut world = World::start(setup, limited_to(HOUR), script);
        world.feed(1, 2 * HOUR).await;

        let dispatcher = Arc::clone(&world.running.as_ref().unwrap().dispatcher);
        dispatcher.set_paused(true);
        world.feed(20, 3 * HOUR).await;
        dispatcher.set_paused(false);
        sleep(HOUR).await;

        let (pending, dead) = (world.pending(), world.dead().len());
        ensure!((pending, dead) == (0, 1), "{dead} dead");
        Ok(())
    });
}

#[test]
fn an_old_backlog_has_a_whole_limit_to_wait_for_a_configuration_to_be_fixed() {
    check_all(SETUPS, async |setup| {
        let script = |call: &Call| match call.at < 3 * HOUR + 50 * MINUTE {
            true => deleted_queue(),
            false => stored(),
        };
        let mut world = World::start(setup, limited_to(HOUR), script);
        world.running.as_ref().unwrap().dispatcher.set_paused(true);
        world.feed(2_000, 3 * HOUR).await;

        // Each start dead-letters the hooks that open the breaker, or their whole wave.
        for _ in 0..2 {
            world.restart().await;
            sleep(30 * MINUTE).await;
        }

        let (pending, dead) = (world.pending(), world.dead().len());
        let most = if setup == Setup::Waves { 100 } else { 10 };
        ensure!(pending == 0 && dead <= most, "{dead} dead");
        Ok(())
    });
}
