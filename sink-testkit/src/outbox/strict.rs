//! Cases for an outbox that supports strict order. Sink `a` is strict; the others are not.

use std::time::Duration;

use dispatch_api::dispatch::{Claim, DispatchSettings, End, Ended, OrderingKey, Outbox};
use dispatch_api::message::HeaderField;
use tokio::time::{Instant, timeout_at};

use super::{
    BACKOFF, Due, OutboxFixture, WAIT_TIMEOUT, busy, delivered, fill, hook, names, settle, sorted,
};
use crate::conformance::{Checked, Failure, check_eq};

const HOUR: Duration = Duration::from_secs(3_600);

pub(super) async fn a_strict_key_is_scoped_by_sink_and_tenant<F: OutboxFixture>(
    fixture: F,
) -> Checked {
    push(&fixture, 0, "acme", "x", &["a", "b"]).await;
    push(&fixture, 1, "acme", "x", &["a", "b"]).await;
    push(&fixture, 2, "acme", "y", &["a"]).await;
    push(&fixture, 3, "globex", "x", &["a"]).await;
    expect(&fixture, "heads", &["0a", "0b", "1b", "2a", "3a"]).await?;
    Ok(())
}

pub(super) async fn a_pending_head_blocks_its_key<F: OutboxFixture>(fixture: F) -> Checked {
    push(&fixture, 0, "acme", "x", &["a"]).await;
    let mut head = expect(&fixture, "first claim", &["0a"]).await?;
    let ends = [
        End::Retry(BACKOFF, busy()),
        End::Retry(Duration::ZERO, busy()),
        End::NotTried,
    ];
    for (number, end) in (1..).zip(ends) {
        settle(&fixture, head, |_| end.clone()).await?;
        push(&fixture, number, "acme", "x", &["a"]).await;
        head = expect(&fixture, "claim after a retry or release", &["0a"]).await?;
    }
    Ok(())
}

pub(super) async fn a_head_that_ends_unblocks_exactly_one_successor<F: OutboxFixture>(
    fixture: F,
) -> Checked {
    for number in 0..5 {
        push(&fixture, number, "acme", "x", &["a"]).await;
    }
    let mut head = expect(&fixture, "first claim", &["0a"]).await?;

    for (step, end, next) in [
        ("delivered", delivered(), &["1a"][..]),
        ("dead-lettered", End::Dead(busy()), &["2a"]),
        ("moved", End::Moved(vec!["c".into()], busy()), &["2c", "3a"]),
    ] {
        let ended = [Ended::new(head.remove(0), end)];
        // The dispatcher repeats a settlement whose response was lost.
        for _ in 0..2 {
            let settled = fixture.outbox().settle(&ended).await;
            settled.map_err(|error| Failure::new("settle", "Ok", error.to_string()))?;
        }
        head = expect(&fixture, step, next).await?;
    }
    Ok(())
}

pub(super) async fn a_blocked_backlog_does_not_hide_other_keys<F: OutboxFixture>(
    fixture: F,
) -> Checked {
    push(&fixture, 0, "acme", "x", &["a"]).await;
    let head = expect(&fixture, "first claim", &["0a"]).await?;
    settle(&fixture, head, |_| End::Retry(HOUR, busy())).await?;
    for number in 1..100 {
        push(&fixture, number, "acme", "x", &["a"]).await;
    }
    push(&fixture, 100, "acme", "y", &["a"]).await;
    expect(&fixture, "claim past the backlog", &["100a"]).await?;
    Ok(())
}

pub(super) async fn a_key_stays_blocked_after_a_kill<F: OutboxFixture>(fixture: F) -> Checked {
    for (number, key) in (0..).zip(["x", "y", "x", "y"]) {
        push(&fixture, number, "acme", key, &["a"]).await;
    }
    let mut heads = expect(&fixture, "first claim", &["0a", "1a"]).await?;
    heads.retain(|due| due.envelope.received_at() == 0);
    settle(&fixture, heads, |_| End::Retry(HOUR, busy())).await?;
    let Some(fixture) = fixture.reopen().await else {
        return Ok(());
    };
    let head = expect(&fixture, "claim after the kill", &["1a"]).await?;
    settle(&fixture, head, |_| delivered()).await?;
    expect(&fixture, "claim of its successor", &["3a"]).await?;
    Ok(())
}

async fn push<F: OutboxFixture>(fixture: &F, number: i64, tenant: &str, key: &str, sinks: &[&str]) {
    let hook = hook(number, tenant).with_headers([HeaderField::new("x-customer", key)]);
    fixture.push(&hook, sinks).await;
}

/// Claims until the expected deliveries are handed out, and checks that no others are.
async fn expect<F: OutboxFixture>(
    fixture: &F,
    step: &str,
    expected: &[&str],
) -> Result<Vec<Due<F>>, Failure> {
    let key = OrderingKey::header("x-customer");
    let mut claim = Claim::new(&DispatchSettings::default()).with_strict_order("a", Some(key));
    let mut due = Vec::new();
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        fill(fixture, &mut claim).await?;
        due.extend(claim.take_due());
        let is_over = due.len() >= expected.len() || Instant::now() >= deadline;
        if is_over || timeout_at(deadline, fixture.outbox().wait()).await.is_err() {
            break;
        }
    }
    check_eq(step, &names(expected), &sorted(&due))?;
    fill(fixture, &mut claim).await?;
    check_eq("one more claim", &names(&[]), &sorted(&claim.take_due()))?;
    Ok(due)
}
