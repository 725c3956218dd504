//! Replays, with the real runner and router.

use std::time::Duration;

use dispatch_api::Envelope;
use dispatch_api::dispatch::{Claim, DispatchSettings, End, Outbox as _};
use dispatch_api::message::{EnvelopeId, HeaderForwarding};
use dispatch_api::routes::RouteTable;
use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::fixture::{Fixture, dead, delivered, filter, hook, hook_of, ids, new_id};
use super::routes::{Serving, sinks, source};
use crate::model::{
    DeliveryState, Filter, Lives as _, NewHook, NewReplay, Replay, ReplayChange, ReplayKind,
    ReplayStart, ReplayState,
};
use crate::wait::until;

on_both_stores!(
    a_replay_repeats_each_delivery_in_its_range_once_despite_a_pause_and_a_restart,
    a_replay_passes_the_current_filters,
    a_replay_queues_no_more_than_its_sink_takes_uses_no_quota_and_can_be_cancelled,
    a_paused_tenant_holds_up_no_other_and_a_repeated_request_covers_new_dead_letters,
    a_replay_waits_only_for_the_sink_that_will_receive_the_hook,
    each_sink_gets_filtered_hooks_in_order_and_at_its_own_pace,
    dead_letters_are_replayed_in_the_order_of_their_hooks,
    a_resend_reaches_a_backfilled_sink_that_has_replaced_the_old_one,
    a_replay_counts_the_hooks_that_expire_while_it_waits,
    a_delivery_to_a_named_sink_is_repeated_only_by_name_and_hides_no_filtered_hook,
    a_failed_replay_leaves_the_earlier_delivery_in_the_history,
    deleting_a_tenant_ends_its_part_of_earlier_replays,
    an_export_follows_the_name_of_its_sink_and_never_the_route,
    a_failed_export_to_an_earlier_sink_of_the_hook_stays_off_its_route,
    a_named_sink_on_the_route_hides_no_filtered_hook,
    a_replayed_delivery_that_moves_stays_behind_live_ones,
    the_counts_of_a_replay_add_up_when_its_deliveries_split_or_merge,
);

/// Starts or extends a replay. `fields` are its filter, and its `kind` or `to`.
async fn start(store: &Fixture, mut fields: Value) -> Replay {
    let mut take = |name| fields.as_object_mut().unwrap().remove(name);
    let (kind, to) = (take("kind").unwrap_or("delivered".into()), take("to"));
    // The cutoff must follow what it covers.
    sleep(Duration::from_millis(20)).await;
    let new = NewReplay {
        id: new_id(),
        kind: serde_json::from_value::<ReplayKind>(kind).unwrap(),
        to: to.map(|to| to.as_str().unwrap().to_owned()),
        filter: filter(fields),
        rate: 1_000,
        max_lag_ms: 600_000,
    };
    match store.start_replay(&new).await.unwrap() {
        ReplayStart::Created(replay) | ReplayStart::Exists(replay) => replay,
        ReplayStart::TooMany => unreachable!(),
    }
}

struct Outcome {
    replay: Replay,
    /// The hook and the id of the sink of each delivery.
    sent: Vec<(EnvelopeId, String)>,
}

impl Outcome {
    #[track_caller]
    fn assert_sent(&self, expected: &[(EnvelopeId, &str)]) {
        let sent = Vec::from_iter(self.sent.iter().map(|(id, sink)| (*id, &**sink)));
        assert_eq!(sent, expected);
    }
}

/// Runs the replays until the newest is done or waiting, and ends its deliveries in this way.
async fn run(store: &Fixture, end: End) -> Outcome {
    let newest = async || store.list_replays(None).await.unwrap().remove(0);
    store
        .set_replay_waiting(&newest().await, None)
        .await
        .unwrap();
    let mut sent = Vec::new();
    let deliver = until("the replay comes to rest", async || {
        let replay = newest().await;
        let mut claim = Claim::new(&DispatchSettings::default());
        store.store.claim(&mut claim).await.unwrap();
        let due = claim.take_due();
        assert!(
            due.iter()
                .all(|due| due.replay_id.as_ref() == Some(&replay.id))
        );
        sent.extend(
            due.iter()
                .map(|due| (due.envelope.id(), due.sink.to_string())),
        );
        let is_idle = due.is_empty();
        store.settle(due, end.clone()).await;
        is_idle && (replay.state == ReplayState::Done || replay.waiting.is_some())
    });
    tokio::select! {
        () = crate::replay::run(&**store, async |_, _| Ok(())) => {}
        () = deliver => {}
    }
    let replay = newest().await;
    Outcome { replay, sent }
}

async fn replay(store: &Fixture, fields: Value) -> Outcome {
    start(store, fields).await;
    run(store, delivered()).await
}

/// Replays one entry without claiming. Without routes, a claim could take it before it has moved.
async fn queue(store: &Fixture, fields: Value) {
    let id = start(store, fields).await.id;
    let queued = until("the entry is queued", async || {
        store.replay(&id).await.unwrap().unwrap().is_listed
            && store.rows("SELECT 1 FROM replay_entries").await.is_empty()
    });
    tokio::select! {
        () = crate::replay::run(&**store, async |_, _| Ok(())) => {}
        () = queued => {}
    }
}

async fn a_replay_repeats_each_delivery_in_its_range_once_despite_a_pause_and_a_restart(
    mut store: Fixture,
) {
    let at = |time| {
        NewHook::new(
            Envelope::new(new_id(), "github", time, "{}"),
            vec!["a".into(), "b".into(), "removed".into()],
        )
    };
    let mut hooks = Vec::new();
    for time in 1..=4 {
        hooks.push(store.add_ended(at(time), delivered()).await);
    }
    store.add_ended(at(2), dead()).await;
    let _serving = Serving::start(&store.store, source("github", "a=1 b=2")).await;
    store.set_paused("b", true).await.unwrap();
    let first = replay(&store, json!({"since": 2, "until": 3})).await;
    first.assert_sent(&[(hooks[1], "a"), (hooks[2], "a")]);
    assert_eq!(first.replay.total, 6);
    let waiting = "the tenant `default` or the sink `b` is paused";
    assert_eq!(first.replay.waiting.as_deref(), Some(waiting));
    let stored: String = store.rows("SELECT filter FROM replays").await[0]
        .get("filter")
        .unwrap();
    serde_json::from_str::<Filter>(&stored).expect_err("an older node would replay dead letters");

    store.restart(|_| {}).await;
    let _serving = Serving::start(&store.store, source("github", "a=1 b=2")).await;
    store.set_paused("b", false).await.unwrap();
    let second = run(&store, delivered()).await;
    second.assert_sent(&[(hooks[1], "b"), (hooks[2], "b")]);
    let Replay {
        moved,
        delivered,
        skipped,
        ..
    } = second.replay;
    assert_eq!((moved, delivered, skipped), (4, 4, 2));
}

async fn a_replay_passes_the_current_filters(store: Fixture) {
    let (paid, other) = (r#"{"type":"paid"}"#, "{}");
    let add = async |body, sinks, end| {
        store
            .add_ended(hook_of("acme", "github", body, sinks), end)
            .await
    };
    let filtered = add(paid, &[][..], delivered()).await;
    let (done, letter) = (
        add(paid, &["main"], delivered()).await,
        add(paid, &["main"], dead()).await,
    );
    add(other, &[], delivered()).await;
    add(other, &["main"], delivered()).await;
    add(other, &["main"], dead()).await;
    store.add(hook_of("globex", "github", paid, &[])).await;
    let mut skipped = hook_of("acme", "github", paid, &["audit"]);
    skipped.envelope = skipped.envelope.with_skipped_sinks(vec!["main".into()]);
    let skipped = store.add_ended(skipped, delivered()).await;

    let only_paid = dispatch_api::filter::Filter::parse(&json!({"json.type": "paid"})).unwrap();
    let sink = sinks("main=1").remove(0).with_filter(only_paid);
    let routes = RouteTable::new().with_source("github", [sink], HeaderForwarding::Default);
    let _serving = Serving::start(&store.store, routes).await;
    for (fields, expected) in [
        (json!({"kind": "delivered", "sink": "main"}), done),
        (json!({"kind": "dlq"}), letter),
        (json!({"kind": "filtered", "tenant": "acme"}), filtered),
        (
            json!({"kind": "filtered", "tenant": "acme", "sink": "main"}),
            skipped,
        ),
    ] {
        let outcome = replay(&store, fields).await;
        outcome.assert_sent(&[(expected, "main")]);
        let Replay {
            total,
            moved,
            skipped,
            ..
        } = outcome.replay;
        assert_eq!((total, moved, skipped), (2, 1, 1));
    }
}

async fn a_replay_queues_no_more_than_its_sink_takes_uses_no_quota_and_can_be_cancelled(
    store: Fixture,
) {
    for _ in 0..5 {
        store.add_ended(hook(), delivered()).await;
    }
    let _serving = Serving::start(&store.store, source("github", "main=1")).await;
    store.backlog_bytes("acme");
    let id = start(&store, json!({})).await.id;
    let entries = async || store.rows("SELECT hook FROM replay_entries").await.len();
    let observe = async {
        // Each finished delivery makes room for one more.
        for count in [1, 1] {
            store.settle(store.claim(count).await, delivered()).await;
        }
        until("two more are queued", async || entries().await == 1).await;
        sleep(Duration::from_millis(300)).await;
    };
    tokio::select! {
        () = crate::replay::run(&*store, async |_, _| Ok(())) => {}
        () = observe => {}
    }
    store
        .add(hook_of("acme", "github", &"x".repeat(700), &["main"]))
        .await;
    store.expect_counts(3, 0, 0).await;
    let backlog = "SELECT CAST(coalesce(sum(bytes), 0) AS bigint) AS bytes FROM backlog_bytes";
    until("only the live hook counts", async || {
        store.prune().await.unwrap();
        store.rows(backlog).await[0].get::<i64>("bytes").unwrap() == 700
    })
    .await;
    let cancel = ReplayChange {
        state: Some(ReplayState::Cancelled),
        ..ReplayChange::default()
    };
    let cancelled = store.update_replay(&id, cancel).await.unwrap().unwrap();
    assert_eq!(
        (cancelled.state, cancelled.moved),
        (ReplayState::Cancelled, 4)
    );
    while store.delete_leftover_entries().await.unwrap() {}
    assert_eq!(entries().await, 0);
}

async fn a_paused_tenant_holds_up_no_other_and_a_repeated_request_covers_new_dead_letters(
    store: Fixture,
) {
    let _serving = Serving::start(&store.store, source("github", "main=1")).await;
    store.add_ended(hook(), dead()).await;
    store.set_tenant_paused("acme", true).await.unwrap();
    let first = replay(&store, json!({"kind": "dlq"})).await;
    first.assert_sent(&[]);
    let later = store
        .add_ended(hook_of("globex", "github", "{}", &["main"]), dead())
        .await;
    let second = replay(&store, json!({"kind": "dlq"})).await;
    second.assert_sent(&[(later, "main")]);
    assert_eq!(
        (second.replay.id, second.replay.total),
        (first.replay.id, 2)
    );
}

async fn a_replay_waits_only_for_the_sink_that_will_receive_the_hook(store: Fixture) {
    let routes = |own| source("github", "main=1").with_tenant("acme", sinks(own));
    let serving = Serving::start(&store.store, routes("main=1")).await;
    let letter = store.add_ended(hook(), dead()).await;
    store.set_paused("main", true).await.unwrap();
    replay(&store, json!({"kind": "dlq"}))
        .await
        .assert_sent(&[]);
    serving.reload(routes("own=2")).await;
    run(&store, delivered())
        .await
        .assert_sent(&[(letter, "own")]);
}

async fn each_sink_gets_filtered_hooks_in_order_and_at_its_own_pace(store: Fixture) {
    let _serving = Serving::start(&store.store, source("github", "a=1 b=2")).await;
    let mut hooks = Vec::new();
    for _ in 0..5 {
        hooks.push(store.add(hook_of("acme", "github", "{}", &[])).await);
    }
    let all_at = |sink| Vec::from_iter(hooks.iter().map(|id| (*id, sink)));
    store.set_paused("b", true).await.unwrap();
    replay(&store, json!({"kind": "filtered"}))
        .await
        .assert_sent(&all_at("a"));
    store.set_paused("b", false).await.unwrap();
    let outcome = run(&store, delivered()).await;
    outcome.assert_sent(&all_at("b"));
    assert_eq!((outcome.replay.total, outcome.replay.moved), (5, 5));
}

async fn dead_letters_are_replayed_in_the_order_of_their_hooks(store: Fixture) {
    let _serving = Serving::start(&store.store, source("github", "main=1")).await;
    let add = || store.add(hook_of("acme", "github", "{}", &["main"]));
    let first = add().await;
    let in_flight = store.claim(1).await;
    // The first hook fails last, after a whole page of others.
    join_all((0..1_000).map(|_| add())).await;
    store.dead_letter(&Filter::default(), None).await.unwrap();
    sleep(Duration::from_millis(20)).await;
    store.settle(in_flight, dead()).await;
    let outcome = replay(&store, json!({"kind": "dlq"})).await;
    assert_eq!(outcome.sent[0].0, first);
}

async fn a_resend_reaches_a_backfilled_sink_that_has_replaced_the_old_one(store: Fixture) {
    let routes = |own| {
        source("github", own).with_source(
            "(all sinks)",
            sinks("main=1 new=2"),
            HeaderForwarding::Default,
        )
    };
    let serving = Serving::start(&store.store, routes("main=1")).await;
    let id = store.add_ended(hook(), delivered()).await;
    replay(&store, json!({"to": "new"}))
        .await
        .assert_sent(&[(id, "new")]);
    serving.reload(routes("new=2")).await;
    assert!(store.resend(id, None, new_id()).await.unwrap());
    store.router().step_now().await;
    assert_eq!(&*store.claim(1).await[0].sink, "new");
    assert!(!store.hook(id).await.unwrap().unwrap().filtered);
}

async fn a_replay_counts_the_hooks_that_expire_while_it_waits(mut store: Fixture) {
    let _serving = Serving::start(&store.store, source("github", "main=1")).await;
    let filtered = store.add(hook_of("acme", "github", "{}", &[])).await;
    store.set_tenant_paused("acme", true).await.unwrap();
    replay(&store, json!({"kind": "filtered"})).await;
    store
        .restart(|settings| settings.keep = Duration::ZERO)
        .await;
    store.expect_deleted(filtered).await;
    let Replay {
        total,
        expired,
        skipped,
        ..
    } = run(&store, delivered()).await.replay;
    assert_eq!((total, expired, skipped), (1, 1, 0));
}

async fn a_delivery_to_a_named_sink_is_repeated_only_by_name_and_hides_no_filtered_hook(
    store: Fixture,
) {
    let routes = |own| {
        source("github", own).with_source(
            "(all sinks)",
            sinks("old=1 main=2 export=3"),
            HeaderForwarding::Default,
        )
    };
    let serving = Serving::start(&store.store, routes("old=1")).await;
    let sent = store
        .add_ended(hook_of("acme", "github", "{}", &["old"]), delivered())
        .await;
    let filtered = store.add(hook_of("acme", "github", "{}", &[])).await;
    serving.reload(routes("main=2")).await;
    let both = |sink| vec![(sent, sink), (filtered, sink)];
    for (fields, expected) in [
        (json!({"to": "export"}), both("export")),
        (json!({"to": "old"}), both("old")),
        (json!({"kind": "delivered"}), vec![(sent, "main")]),
        (
            json!({"kind": "delivered", "sink": "export"}),
            both("export"),
        ),
        (json!({"kind": "filtered"}), vec![(filtered, "main")]),
        (json!({"to": "main"}), both("main")),
        (json!({"kind": "delivered"}), both("main")),
    ] {
        // Without routes, a claim would take a delivery that has yet to leave this sink.
        store
            .set_paused("old", fields["to"] != "old")
            .await
            .unwrap();
        replay(&store, fields).await.assert_sent(&expected);
    }
    assert!(store.resend(sent, None, new_id()).await.unwrap());
    assert_eq!(&*store.claim(1).await[0].sink, "main");
}

async fn a_failed_replay_leaves_the_earlier_delivery_in_the_history(store: Fixture) {
    let serving = Serving::start(&store.store, source("github", "main=1")).await;
    let id = store.add_ended(hook(), delivered()).await;
    let at = store.deliveries(id).await[0].ended_at;
    let history = async || {
        let delivery = store.deliveries(id).await.remove(0);
        (delivery.state, delivery.delivered_at)
    };
    start(&store, json!({})).await;
    run(&store, dead()).await;
    assert_eq!(history().await, (DeliveryState::Dead, at));
    assert_eq!(store.discard(&Filter::default()).await.unwrap(), 1);
    assert_eq!(history().await, (DeliveryState::Delivered, at));

    serving.reload(source("github", "new=2")).await;
    store.set_paused("main", true).await.unwrap();
    start(&store, json!({})).await;
    run(&store, dead()).await;
    assert_eq!(history().await, (DeliveryState::Dead, None));
    assert_eq!(
        store.hook(id).await.unwrap().unwrap().reroutes[0].delivered_at,
        at
    );
    assert_eq!(store.discard(&Filter::default()).await.unwrap(), 1);
    replay(&store, json!({})).await.assert_sent(&[(id, "new")]);
}

async fn deleting_a_tenant_ends_its_part_of_earlier_replays(store: Fixture) {
    let routes = || {
        source("github", "main=1").with_source(
            "(all sinks)",
            sinks("main=1"),
            HeaderForwarding::Default,
        )
    };
    let serving = Serving::start(&store.store, routes()).await;
    let id = store.add_ended(hook(), delivered()).await;
    store.set_tenant_paused("acme", true).await.unwrap();
    replay(&store, json!({"to": "main"})).await;
    store.delete_tenant("acme").await.unwrap();
    store.router().refresh().await.unwrap();
    store.set_tenant_paused("acme", false).await.unwrap();
    run(&store, delivered()).await.assert_sent(&[]);
    replay(&store, json!({"to": "main"}))
        .await
        .assert_sent(&[(id, "main")]);

    // A new tenant with its name gets its hooks only on a request that singles them out.
    serving
        .reload(routes().with_tenant("acme", sinks("main=1")))
        .await;
    let until = store.router().state.life("acme").began_after();
    for (request, sent) in [
        (json!({"to": "main"}), 0),
        (json!({"to": "main", "tenant": "acme"}), 0),
        (json!({"to": "main", "until": until}), 0),
        (json!({"to": "main", "tenant": "acme", "until": until}), 1),
        (json!({"to": "main", "id": id}), 1),
    ] {
        let outcome = replay(&store, request).await;
        outcome.assert_sent(&[(id, "main")][..sent]);
    }
}

/// A source with the sinks `shared`, beside the file's sink `own`.
fn shared_and_own(shared: &str) -> RouteTable {
    let all = sinks(&format!("{shared} own=9"));
    source("github", shared).with_source("(all sinks)", all, HeaderForwarding::Default)
}

async fn an_export_follows_the_name_of_its_sink_and_never_the_route(store: Fixture) {
    let routes = |shared| shared_and_own(shared).with_tenant("acme", sinks("own=9"));
    let serving = Serving::start(&store.store, routes("main=1")).await;
    let hook = hook_of("acme", "github", "{}", &["own"]);
    let id = store.add_ended(hook, delivered()).await;
    start(&store, json!({"to": "main"})).await;
    run(&store, dead()).await;
    serving.reload(routes("main=2")).await;
    queue(&store, json!({"kind": "dlq", "sink": "main"})).await;
    run(&store, delivered())
        .await
        .assert_sent(&[(id, "main#2")]);
}

async fn a_failed_export_to_an_earlier_sink_of_the_hook_stays_off_its_route(store: Fixture) {
    let routes = |shared| shared_and_own(shared).with_tenant("acme", sinks("own=9"));
    let serving = Serving::start(&store.store, shared_and_own("main=1")).await;
    let id = store.add_ended(hook(), delivered()).await;
    serving.reload(routes("main=1")).await;
    start(&store, json!({"to": "main"})).await;
    run(&store, dead()).await;
    let unnamed = replay(&store, json!({"kind": "dlq"})).await;
    unnamed.assert_sent(&[]);
    assert_eq!(unnamed.replay.total, 0);
    let named = || json!({"kind": "dlq", "sink": "main"});
    start(&store, named()).await;
    run(&store, dead()).await.assert_sent(&[(id, "main")]);

    serving.reload(routes("main=2")).await;
    queue(&store, named()).await;
    run(&store, delivered()).await.assert_sent(&[]);
    let code = store.deliveries(id).await.remove(0).code;
    assert_eq!(code.as_deref(), Some("RouteRemoved"));
    assert_eq!(store.discard(&Filter::default()).await.unwrap(), 1);
    queue(&store, json!({})).await;
    run(&store, delivered()).await.assert_sent(&[(id, "own")]);
}

async fn a_named_sink_on_the_route_hides_no_filtered_hook(store: Fixture) {
    let _serving = Serving::start(&store.store, source("github", "archive=1 main=2")).await;
    let id = store.add(hook_of("acme", "github", "{}", &[])).await;
    replay(&store, json!({"to": "archive"}))
        .await
        .assert_sent(&[(id, "archive")]);
    replay(&store, json!({"kind": "filtered"}))
        .await
        .assert_sent(&[(id, "main")]);
}

async fn a_replayed_delivery_that_moves_stays_behind_live_ones(store: Fixture) {
    let serving = Serving::start(&store.store, source("github", "main=1")).await;
    let id = store.add_ended(hook(), delivered()).await;
    serving.reload(source("github", "new=2")).await;
    let live = store.add(hook_of("acme", "github", "{}", &["new"])).await;
    queue(&store, json!({})).await;
    assert_eq!(ids(&store.claim(2).await), [live, id]);
}

async fn the_counts_of_a_replay_add_up_when_its_deliveries_split_or_merge(store: Fixture) {
    let serving = Serving::start(&store.store, source("github", "main=1")).await;
    store.add_ended(hook(), delivered()).await;
    for (former, route, expected) in [("main", "a=2 b=3", (2, 2, 0)), ("a b", "c=4", (1, 1, 1))] {
        serving.reload(source("github", route)).await;
        for sink in former.split(' ') {
            store.set_paused(sink, true).await.unwrap();
        }
        let Replay {
            moved,
            delivered,
            skipped,
            ..
        } = replay(&store, json!({})).await.replay;
        assert_eq!((moved, delivered, skipped), expected, "{route}");
    }
}
