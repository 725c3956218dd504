//! The hooks behind one that ran out of retries, with a real dispatcher.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use async_trait::async_trait;
use dispatch_api::dispatch::DispatchSettings;
use dispatch_api::message::HeaderForwarding;
use dispatch_api::plugin::{DrainReport, Guarantees, Ordering};
use dispatch_api::routes::{DeliveryOptions, RouteTable};
use dispatch_api::{DeliveryContext, Envelope, Receipt, Sink, SinkError};
use tokio::time::Instant;

use super::fixture::{Fixture, HOUR, hook_of, transient, with_key};
use super::swaps::{Node, named};
use crate::store::NewHook;
use crate::wait::until;

on_both_stores!(
    overdue_hooks_get_one_attempt_and_a_requeued_one_a_fresh_schedule,
    a_key_stays_exhausted_for_the_next_node,
    a_key_with_strict_order_stays_exhausted_for_the_next_node,
);

const HOOKS: usize = 12;

/// A destination that is down.
#[derive(Debug, Default)]
struct Down {
    /// Only the first hook gets a response.
    hangs: bool,
    has_hung: AtomicBool,
}

#[async_trait]
impl Sink for Down {
    async fn deliver(&self, hook: &Envelope, _: &DeliveryContext) -> Result<Receipt, SinkError> {
        if self.hangs && &hook.body()[..] != b"0" {
            self.has_hung.store(true, SeqCst);
            std::future::pending::<()>().await;
        }
        Err(transient())
    }

    fn guarantees(&self) -> Guarantees {
        Guarantees::new(true).with_ordering(Ordering::PerKeyWhenAwaited)
    }

    async fn drain(&self, _: Instant) -> DrainReport {
        DrainReport::default()
    }
}

async fn serve(store: &Fixture, sink: Arc<Down>, is_strict: bool) -> Node {
    let mut options = DeliveryOptions::default();
    options.ordered = is_strict;
    let sinks = [named(sink, "main", "queue").with_options(options)];
    let table = RouteTable::new().with_source("github", sinks, HeaderForwarding::Default);

    let mut settings = DispatchSettings::default();
    settings.retry.max_elapsed = Duration::from_secs(2);
    Node::start_with(store.store.clone(), table, settings).await
}

fn numbered(number: usize) -> NewHook {
    let text = number.to_string();
    with_key(hook_of("acme", "github", &text, &["main"]), &text, HOUR)
}

async fn add_backlog(store: &Fixture) {
    for number in 0..HOOKS {
        store.add(numbered(number)).await;
    }
}

/// Waits until every hook is a dead letter, and returns their attempts.
async fn attempts_of_dead(store: &Fixture) -> Vec<i64> {
    store.expect_counts(0, 0, HOOKS as i64).await;
    let sql = "SELECT attempts FROM deliveries ORDER BY hook";
    let rows = store.rows(sql).await;
    Vec::from_iter(rows.iter().map(|row| row.get("attempts").unwrap()))
}

async fn overdue_hooks_get_one_attempt_and_a_requeued_one_a_fresh_schedule(store: Fixture) {
    add_backlog(&store).await;
    let _node = serve(&store, Arc::default(), false).await;
    assert_eq!(attempts_of_dead(&store).await[1..], [1; HOOKS - 1]);

    // A duplicate requeues its dead letter, without the id of a replay.
    store.insert(numbered(1)).await.unwrap();
    until("the hook has run out of retries again", async || {
        let sql = "SELECT 1 FROM deliveries WHERE state = 2 AND attempts > 1";
        store.rows(sql).await.len() == 2
    })
    .await;
}

async fn a_key_stays_exhausted_for_the_next_node(store: Fixture) {
    replace_the_node_after_one_dead_letter(store, false).await;
}

async fn a_key_with_strict_order_stays_exhausted_for_the_next_node(store: Fixture) {
    replace_the_node_after_one_dead_letter(store, true).await;
}

async fn replace_the_node_after_one_dead_letter(mut store: Fixture, is_strict: bool) {
    add_backlog(&store).await;
    let sink = Arc::new(Down {
        hangs: true,
        ..Down::default()
    });
    let node = serve(&store, Arc::clone(&sink), is_strict).await;
    until("the second hook is sent", async || {
        sink.has_hung.load(SeqCst)
    })
    .await;

    drop(node);
    store.restart(|_| {}).await;
    let _node = serve(&store, Arc::default(), is_strict).await;
    assert_eq!(attempts_of_dead(&store).await[1..], [1; HOOKS - 1]);
}
