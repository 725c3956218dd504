//! The conformance suite for outboxes, which tests what a [`Dispatcher`] relies on with any store.
//!
//! Implement [`OutboxFixture`], and run the cases in a test:
//!
//! ```
//! use dispatch_api::Envelope;
//! use dispatch_api::dispatch::MemoryOutbox;
//! use sink_testkit::outbox::{OutboxFixture, play};
//!
//! struct InMemory(MemoryOutbox);
//!
//! impl OutboxFixture for InMemory {
//!     type Outbox = MemoryOutbox;
//!
//!     fn outbox(&self) -> &MemoryOutbox {
//!         &self.0
//!     }
//!
//!     async fn push(&self, hook: &Envelope, sinks: &[&str]) {
//!         self.0.push(hook, sinks.iter().copied());
//!     }
//!
//!     async fn reopen(self) -> Option<Self> {
//!         None // this outbox is not persistent
//!     }
//! }
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), sink_testkit::conformance::Failure> {
//! play(async || InMemory(MemoryOutbox::new())).await
//! # }
//! ```
//!
//! The sinks are named `a`, `b` and `c`. The suite does not need a paused clock.
//!
//! [`Dispatcher`]: dispatch_api::dispatch::Dispatcher

mod strict;
#[cfg(test)]
mod tests;

use std::time::Duration;

use dispatch_api::dispatch::{Claim, DispatchSettings, DueDelivery, End, Ended, Outbox};
use dispatch_api::message::{EnvelopeId, HeaderField, Verification};
use dispatch_api::{Envelope, Outcome, Receipt, SinkError};
use tokio::time::{Instant, timeout};

use crate::conformance::{Checked, Failure, check, check_eq};

/// The maximum time to wait for an expected delivery.
const WAIT_TIMEOUT: Duration = Duration::from_secs(10);
/// The backoff in cases that wait for a retry.
const BACKOFF: Duration = Duration::from_millis(300);

/// An outbox under test.
pub trait OutboxFixture: Sized {
    /// The type of the outbox.
    type Outbox: Outbox;

    /// Returns the open outbox.
    fn outbox(&self) -> &Self::Outbox;

    /// Accepts a hook for these sinks, as a host does. Its deliveries must be due when this method
    /// returns.
    fn push(&self, hook: &Envelope, sinks: &[&str]) -> impl Future<Output = ()>;

    /// Abandons the outbox as a killed process would, and opens it again.
    ///
    /// Claimed deliveries must be available again when this method returns. Returns `None` if the
    /// outbox is not persistent.
    fn reopen(self) -> impl Future<Output = Option<Self>>;
}

type Due<F> = DueDelivery<<<F as OutboxFixture>::Outbox as Outbox>::Key>;

/// Runs every case, each against an empty outbox that `make` opens.
///
/// The strict-order cases apply only if [`Outbox::supports_strict_order`]. Otherwise they are
/// reported on standard error as not applicable.
///
/// # Errors
///
/// Returns one failure that lists all failed cases. Its step begins with the name of the first
/// failed case.
pub async fn play<F: OutboxFixture>(make: impl AsyncFn() -> F) -> Checked {
    let mut failures = Vec::new();
    macro_rules! play {
        ($($case:path)*) => {
            $(if let Err(failure) = $case(make().await).await {
                failures.push(failure.within(stringify!($case)));
            })*
        };
    }

    play! {
        each_delivery_comes_once_and_whole
        those_of_one_source_come_in_the_order_of_their_acceptance
        what_was_not_tried_comes_again_in_its_old_place
        a_retry_comes_after_its_pause_with_what_was_tried
        a_claim_takes_what_it_has_capacity_for_and_tenants_take_turns
        a_hook_accepted_while_nobody_waits_ends_the_next_wait
        what_moves_goes_to_each_sink_that_has_none_for_its_hook
        settling_twice_changes_nothing
        after_a_kill_what_has_not_ended_comes_again
    }

    if !make().await.outbox().supports_strict_order() {
        eprintln!("strict order: not applicable, so not proved: the outbox does not support it");
        return report(&failures);
    }

    play! {
        strict::a_strict_key_is_scoped_by_sink_and_tenant
        strict::a_pending_head_blocks_its_key
        strict::a_head_that_ends_unblocks_exactly_one_successor
        strict::a_blocked_backlog_does_not_hide_other_keys
        strict::a_key_stays_blocked_after_a_kill
    }
    report(&failures)
}

fn report(failures: &[Failure]) -> Checked {
    match failures {
        [] => Ok(()),
        [only] => Err(only.clone()),
        [first, ..] => {
            let lines: Vec<_> = failures.iter().map(Failure::to_string).collect();
            let observed = format!("{} failures:\n{}", lines.len(), lines.join("\n"));
            Err(Failure::new(first.step(), "every case to pass", observed))
        }
    }
}

/// Each delivery is claimed only once, and its hook is unchanged from the one that was accepted.
async fn each_delivery_comes_once_and_whole<F: OutboxFixture>(fixture: F) -> Checked {
    let hook = Envelope::new(EnvelopeId::v7(1, &[7; 10]), "harbor", 1, vec![0, b'"', 255])
        .with_tenant("acme")
        .with_request("PUT", "/hooks?a=1")
        .with_headers([
            HeaderField::new("X-Event", "push"),
            HeaderField::new("x-event", "\u{fc}ber"),
        ])
        .with_content_type("application/octet-stream")
        .with_dedupe_key("dedupe")
        .with_idempotency_key("once")
        .with_verification(Verification::new("ok", true));
    fixture.push(&hook, &["a", "b"]).await;

    let due = claim(&fixture).await?;
    check_eq("claim", &names(&["1a", "1b"]), &sorted(&due))?;
    for due in &due {
        let came = &due.envelope;
        let parts = [
            ("id", came.id() == hook.id()),
            ("source", came.source_id() == hook.source_id()),
            ("tenant", came.tenant_id() == hook.tenant_id()),
            ("method", came.method() == hook.method()),
            ("path", came.path() == hook.path()),
            ("headers", came.headers() == hook.headers()),
            ("content type", came.content_type() == hook.content_type()),
            ("body", came.body() == hook.body()),
            ("dedupe key", came.dedupe_key() == hook.dedupe_key()),
            (
                "idempotency key",
                came.idempotency_key() == hook.idempotency_key(),
            ),
            ("verification", came.verification() == hook.verification()),
        ];
        let differ = parts
            .iter()
            .filter(|(_, same)| !same)
            .map(|(part, _)| *part);
        check_eq("parts that differ", &Vec::new(), &differ.collect())?;
    }

    check_eq("claim again", &names(&[]), &sorted(&claim(&fixture).await?))?;
    settle(&fixture, due, |_| delivered()).await?;
    check_eq(
        "claim after the end",
        &names(&[]),
        &sorted(&claim(&fixture).await?),
    )
}

/// The deliveries of one source are claimed in order of acceptance, even across several claims.
async fn those_of_one_source_come_in_the_order_of_their_acceptance<F: OutboxFixture>(
    fixture: F,
) -> Checked {
    // The order of acceptance differs from the order of both ids and receipt times.
    let order = [
        5, 3, 9, 1, 7, 2, 8, 6, 4, 0, 15, 13, 19, 11, 17, 12, 18, 16, 14, 10,
    ];
    for number in order {
        fixture.push(&hook(number, "acme"), &["a"]).await;
    }
    let mut came = Vec::new();
    while came.len() < order.len() {
        let due = claim(&fixture).await?;
        check(!due.is_empty(), "claim", "20 in all", format!("{came:?}"))?;
        came.extend(due.iter().map(|due| due.envelope.received_at()));
    }
    check_eq("order", &order.to_vec(), &came)
}

/// A delivery that was not tried, or is retried without backoff, is claimed again before hooks that
/// were accepted later. The outbox does not increment its attempt count.
async fn what_was_not_tried_comes_again_in_its_old_place<F: OutboxFixture>(fixture: F) -> Checked {
    for number in 0..3 {
        fixture.push(&hook(number, "acme"), &["a"]).await;
    }
    let due = claim(&fixture).await?;
    fixture.push(&hook(3, "acme"), &["a"]).await;
    settle(&fixture, due, |due| match due.envelope.received_at() {
        0 => delivered(),
        1 => End::Retry(Duration::ZERO, busy()),
        _ => End::NotTried,
    })
    .await?;
    let due = claim(&fixture).await?;
    check_eq("claim", &names(&["1a", "2a", "3a"]), &labels(&due))?;
    let attempts: Vec<_> = due.iter().map(|due| due.tries.attempts).collect();
    check_eq("attempts", &vec![0, 0, 0], &attempts)
}

/// A retry becomes due only after its backoff, and retains its `tries`. `wait` returns once the
/// retry is due.
async fn a_retry_comes_after_its_pause_with_what_was_tried<F: OutboxFixture>(
    fixture: F,
) -> Checked {
    fixture.push(&hook(1, "acme"), &["a"]).await;
    let mut due = claim(&fixture).await?;
    for due in &mut due {
        due.tries.attempts = 3;
        due.tries.first_at = Some(1_767_225_600_123);
        due.tries.maybe_stored = true;
    }
    let tries = due.first().map(|due| due.tries);

    let began = Instant::now();
    settle(&fixture, due, |_| End::Retry(BACKOFF, busy())).await?;
    let due = next(&fixture).await?;

    // A store may count in milliseconds.
    let waited = began.elapsed() + Duration::from_millis(1);
    check(
        waited >= BACKOFF,
        "pause",
        format!("{BACKOFF:?}"),
        format!("{waited:?}"),
    )?;
    check_eq("tries", &tries, &due.first().map(|due| due.tries))
}

/// A claim takes no more deliveries than [`Claim::left`] allows, and shares that capacity equally
/// between tenants.
async fn a_claim_takes_what_it_has_capacity_for_and_tenants_take_turns<F: OutboxFixture>(
    fixture: F,
) -> Checked {
    for number in 0..40 {
        let tenant = if number < 20 { "acme" } else { "globex" };
        fixture.push(&hook(number, tenant), &["a"]).await;
    }

    let mut claimed = Claim::new(&DispatchSettings::default());
    let left = claimed.left("a", Some("acme"));
    let mut due = Vec::new();
    for _ in 0..2 {
        fill(&fixture, &mut claimed).await?;
        due.extend(claimed.take_due());
    }
    check_eq(
        "deliveries of two claims with the capacity of one",
        &left,
        &due.len(),
    )?;

    let first = due
        .iter()
        .filter(|due| due.envelope.tenant_id() == Some("acme"));
    check_eq(
        "deliveries of the tenant that came first",
        &(left / 2),
        &first.count(),
    )
}

/// `wait` does not miss a hook that was accepted before the call. The outbox may either remember
/// the notification or poll.
async fn a_hook_accepted_while_nobody_waits_ends_the_next_wait<F: OutboxFixture>(
    fixture: F,
) -> Checked {
    check_eq(
        "claim of nothing",
        &names(&[]),
        &labels(&claim(&fixture).await?),
    )?;
    fixture.push(&hook(1, "acme"), &["a"]).await;
    check_eq("claim", &names(&["1a"]), &labels(&next(&fixture).await?))
}

/// A moved delivery goes to each target sink that has no delivery of its hook yet. If every target
/// already has one, the delivery is dead-lettered.
async fn what_moves_goes_to_each_sink_that_has_none_for_its_hook<F: OutboxFixture>(
    fixture: F,
) -> Checked {
    let to = |sinks: &[&str]| End::Moved(sinks.iter().map(|sink| (*sink).into()).collect(), busy());
    fixture.push(&hook(1, "acme"), &["a", "b"]).await;
    let due = claim(&fixture).await?;
    fixture.push(&hook(2, "acme"), &["c"]).await;
    settle(&fixture, due, |due| match &*due.sink {
        "a" => to(&["b", "c"]),
        _ => delivered(),
    })
    .await?;
    let mut due = next(&fixture).await?;
    check_eq(
        "a moves to b and c; b has it, and c has a later one behind it",
        &names(&["1c", "2c"]),
        &labels(&due),
    )?;

    settle(&fixture, due.split_off(1), |_| delivered()).await?;
    settle(&fixture, due, |_| to(&["a", "b"])).await?;
    let due = next(&fixture).await?;
    check_eq(
        "c moves to a and b; a is back",
        &names(&["1a"]),
        &labels(&due),
    )?;

    settle(&fixture, due, |_| to(&["b"])).await?;
    check_eq(
        "a moves to b",
        &names(&[]),
        &labels(&claim(&fixture).await?),
    )
}

/// `settle` is idempotent, because the dispatcher repeats a call whose response was lost.
async fn settling_twice_changes_nothing<F: OutboxFixture>(fixture: F) -> Checked {
    for number in 0..5 {
        fixture.push(&hook(number, "acme"), &["a", "b"]).await;
    }

    let due = claim(&fixture).await?;
    let ended = due.into_iter().filter(|due| &*due.sink == "a").map(|due| {
        let end = match due.envelope.received_at() {
            0 => delivered(),
            1 => End::Dead(busy()),
            2 => End::Retry(Duration::ZERO, busy()),
            3 => End::Moved(vec!["c".into()], busy()),
            _ => End::NotTried,
        };
        Ended::new(due, end)
    });
    let ended: Vec<_> = ended.collect();

    for _ in 0..2 {
        let settled = fixture.outbox().settle(&ended).await;
        settled.map_err(|error| Failure::new("settle", "Ok", error.to_string()))?;
    }

    let due = next(&fixture).await?;
    check_eq("claim", &names(&["2a", "3c", "4a"]), &sorted(&due))
}

/// After a kill, unfinished deliveries are claimed again once they are due, with their stored
/// `tries`. Finished deliveries are not.
async fn after_a_kill_what_has_not_ended_comes_again<F: OutboxFixture>(fixture: F) -> Checked {
    for number in 0..5 {
        fixture.push(&hook(number, "acme"), &["a"]).await;
    }

    let mut due = claim(&fixture).await?;
    due.retain_mut(|due| {
        due.tries.attempts = 1;
        due.envelope.received_at() < 4
    });
    settle(&fixture, due, |due| match due.envelope.received_at() {
        0 => delivered(),
        1 => End::Dead(busy()),
        2 => End::Retry(Duration::ZERO, busy()),
        _ => End::Retry(Duration::from_secs(3_600), busy()),
    })
    .await?;

    let Some(fixture) = fixture.reopen().await else {
        return Ok(());
    };
    let due = next(&fixture).await?;
    check_eq("claim", &names(&["2a", "4a"]), &sorted(&due))?;
    let retried = due.iter().find(|due| due.envelope.received_at() == 2);
    check_eq("attempts", &Some(1), &retried.map(|due| due.tries.attempts))
}

/// Returns a hook that is identified by `number`, which is also its time of receipt.
fn hook(number: i64, tenant: &str) -> Envelope {
    let id = EnvelopeId::v7(number.unsigned_abs(), &[7; 10]);
    Envelope::new(id, "harbor", number, "{}").with_tenant(tenant)
}

fn delivered() -> End {
    End::Delivered(Receipt::new())
}

fn busy() -> SinkError {
    SinkError::transient(Outcome::NotStored, "Busy", "of the suite")
}

fn names(names: &[&str]) -> Vec<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

/// Labels each delivery with its hook number and sink, such as `1a`.
fn labels<K>(due: &[DueDelivery<K>]) -> Vec<String> {
    let due = due.iter();
    due.map(|due| format!("{}{}", due.envelope.received_at(), due.sink))
        .collect()
}

fn sorted<K>(due: &[DueDelivery<K>]) -> Vec<String> {
    let mut labels = labels(due);
    labels.sort_unstable();
    labels
}

async fn fill<F: OutboxFixture>(
    fixture: &F,
    claim: &mut Claim<<F::Outbox as Outbox>::Key>,
) -> Checked {
    let filled = fixture.outbox().claim(claim).await;
    filled.map_err(|error| Failure::new("claim", "Ok", error.to_string()))
}

/// Claims the due deliveries, with the capacity of a dispatcher that has nothing in flight.
async fn claim<F: OutboxFixture>(fixture: &F) -> Result<Vec<Due<F>>, Failure> {
    let mut claim = Claim::new(&DispatchSettings::default());
    fill(fixture, &mut claim).await?;
    Ok(claim.take_due())
}

/// Alternates between `claim` and `wait`, as a dispatcher does, until it has claimed a delivery.
async fn next<F: OutboxFixture>(fixture: &F) -> Result<Vec<Due<F>>, Failure> {
    let waiting = async {
        loop {
            let due = claim(fixture).await?;
            if !due.is_empty() {
                return Ok(due);
            }
            fixture.outbox().wait().await;
        }
    };
    timeout(WAIT_TIMEOUT, waiting).await.unwrap_or_else(|_| {
        let expected = format!("a delivery within {WAIT_TIMEOUT:?}");
        Err(Failure::new("wait", expected, "none"))
    })
}

async fn settle<F: OutboxFixture>(
    fixture: &F,
    due: Vec<Due<F>>,
    end: impl Fn(&Due<F>) -> End,
) -> Checked {
    let ended = due.into_iter().map(|due| {
        let end = end(&due);
        Ended::new(due, end)
    });
    let settled = fixture.outbox().settle(&ended.collect::<Vec<_>>()).await;
    settled.map_err(|error| Failure::new("settle", "Ok", error.to_string()))
}
