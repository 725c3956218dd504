//! Time series, outages, rejections and maintenance failures.

use std::collections::BTreeMap;

use dispatch_api::dispatch::End;
use dispatch_api::{Outcome, SinkError};

use super::fixture::{Fixture, HOUR, dead, delivered, hook, hook_of, retry};
use crate::model::{BreakerId, Cutoff, Life, OutageCause, Period, Rejection, Tenant};
use crate::wait::until;

on_both_stores!(
    series_survive_a_restart_age_and_expire,
    an_outage_continues_across_a_restart_ends_and_expires,
    the_facts_of_all_processes_add_up,
    activity_that_cannot_be_written_is_written_later,
    a_removed_source_keeps_its_last_hook_under_its_path,
);

fn wrong_secret(tenant: &str) -> Rejection {
    Rejection {
        source: "github".to_owned(),
        tenant: tenant.to_owned(),
        reason: "no_match",
        status: 401,
        is_quarantined: false,
    }
}

/// Accepted, rejected, delivered, failed and dead.
async fn sums(store: &Fixture, period: Period, sink: Option<&str>) -> [i64; 5] {
    let series = store.series(period, sink).await.unwrap();
    [
        series.accepted,
        series.rejected,
        series.delivered,
        series.failed,
        series.dead,
    ]
    .map(|counts| counts.iter().sum())
}

async fn age(store: &Fixture, hours: i64) {
    let tallies = store.cluster().map(|_| "tallies");
    for table in ["activity", "rejections"].into_iter().chain(tallies) {
        store
            .rows(&format!(
                "UPDATE {table} SET minute = minute - {hours} * 60 WHERE minute > 0"
            ))
            .await;
    }
    store.prune().await.unwrap();
    store.expire_activity().await.unwrap();
}

async fn series_survive_a_restart_age_and_expire(mut store: Fixture) {
    store
        .add_ended(
            hook_of("acme", "github", "{}", &["main", "audit"]),
            delivered(),
        )
        .await;
    store.add_ended(hook(), retry(HOUR)).await;
    store.flush_activity().await.unwrap();
    store.add_ended(hook(), dead()).await;
    store.record_rejection(wrong_secret("acme"), None);
    store.restart(|_| {}).await;
    until("the overview has the last hour", async || {
        let overview = store.overview().await.unwrap();
        let delivered = overview.sinks.iter().flat_map(|sink| &sink.delivered);
        overview.accepted.iter().sum::<u32>() == 3 && delivered.sum::<u32>() == 2
    })
    .await;

    for (period, hours) in [
        (Period::Hour, 2),
        (Period::Day, 24),
        (Period::ThreeDays, 48),
    ] {
        assert_eq!(sums(&store, period, None).await, [3, 1, 2, 2, 1]);
        assert_eq!(sums(&store, period, Some("main")).await, [0, 0, 1, 2, 1]);
        age(&store, hours).await;
        assert_eq!(sums(&store, period, None).await, [0; 5]);
    }
    assert!(
        store
            .rows("SELECT 1 FROM activity UNION SELECT 1 FROM rejections")
            .await
            .is_empty()
    );
}

async fn an_outage_continues_across_a_restart_ends_and_expires(mut store: Fixture) {
    let open = |code: &str| {
        let sink = BreakerId {
            sink: "main".into(),
            tenant: None,
        };
        let cause = OutageCause {
            code: code.to_owned(),
            status: Some(429),
            is_throttle: true,
        };
        BTreeMap::from([(sink, Some(cause))])
    };
    let observe = async |store: &Fixture, open| {
        store.record_open_breakers(&open);
        store.flush_activity().await.unwrap();
        store.outages(0, Some("main")).await.unwrap()
    };
    let throttle = SinkError::retry_after(HOUR, Outcome::NotStored, "SlowDown", "");
    store.add_ended(hook(), End::Retry(HOUR, throttle)).await;
    until("the sink is throttled", async || {
        let overview = store.overview().await.unwrap();
        overview.sinks[0].is_throttled(overview.now)
    })
    .await;
    let first = observe(&store, open("SlowDown")).await.remove(0);
    assert!(first.throttled && first.ended_at.is_none());
    assert_eq!(first.code.as_deref(), Some("SlowDown"));
    assert_eq!(first.status, Some(429));

    store.restart(|_| {}).await;
    observe(&store, open("Later")).await;
    observe(&store, BTreeMap::new()).await;
    observe(&store, open("Latest")).await;
    let outages = observe(&store, BTreeMap::new()).await;
    assert_eq!(outages.len(), 1);
    assert_eq!(outages[0].code.as_deref(), Some("SlowDown"));
    assert!(outages[0].started_at <= first.started_at && outages[0].ended_at.is_some());

    // The row of a process that crashed long ago.
    store
        .rows("INSERT INTO outages VALUES('main', '', 1, 2, 1, 0, NULL)")
        .await;
    assert_eq!(store.outages(0, None).await.unwrap()[1].ended_at, Some(2));
    store.expire_activity().await.unwrap();
    assert_eq!(store.outages(0, None).await.unwrap().len(), 1);
}

async fn the_facts_of_all_processes_add_up(mut store: Fixture) {
    store.record_rejection(wrong_secret("acme"), None);
    store.record_maintenance_failure("bodies", &"first");
    store.record_hook("github", "globex");
    store.restart(|_| {}).await;
    store.record_rejection(wrong_secret("acme"), None);
    store.record_rejection(wrong_secret("globex"), None);
    store.record_maintenance_failure("bodies", &"second");

    for (tenant, expected) in [
        (None, &[(2, false), (1, true)][..]),
        (Some("globex"), &[(1, true)]),
    ] {
        let groups = store
            .rejections(0, tenant.map(any_life).as_ref())
            .await
            .unwrap();
        let groups = groups
            .iter()
            .map(|group| (group.count, group.last_hook_at.is_some()));
        assert_eq!(groups.collect::<Vec<_>>(), expected);
    }
    for (tenant, expected) in [(None, 1), (Some("globex"), 1), (Some("acme"), 0)] {
        let tenant = tenant.map(any_life);
        let last_hooks = store
            .last_hooks(&["github", "stripe"], tenant.as_ref())
            .await;
        assert_eq!(last_hooks.unwrap().len(), expected);
    }
    let failure = async || {
        let failures = store.maintenance_failures().await.unwrap();
        let failure = failures
            .into_iter()
            .find(|failure| failure.step == "bodies")?;
        Some((failure.count, failure.error))
    };
    assert_eq!(failure().await, Some((2, "second".to_owned())));
    store
        .rows("UPDATE maintenance_failures SET last_at = 1")
        .await;
    assert_eq!(failure().await, None);

    store.erase_tenant("globex", Cutoff::NONE).await.unwrap();
    store.remove_remnants().await.unwrap();
    assert!(!store.contains("globex").await);
    assert_eq!(store.rejections(0, None).await.unwrap().len(), 1);
}

fn any_life(name: &str) -> Tenant {
    Tenant {
        name: name.to_owned(),
        life: Life::ALL,
    }
}

async fn activity_that_cannot_be_written_is_written_later(store: Fixture) {
    store.record_rejection(wrong_secret("acme"), None);
    store.rows("ALTER TABLE rejections RENAME TO missing").await;
    store.flush_activity().await.unwrap_err();
    store.rows("ALTER TABLE missing RENAME TO rejections").await;
    assert_eq!(store.rejections(0, None).await.unwrap()[0].count, 1);
}

async fn a_removed_source_keeps_its_last_hook_under_its_path(store: Fixture) {
    store.record_hook("acme.own", "acme");
    store.record_hook("shared", "acme");
    for path in ["acme/own", "acme/shared", "globex/shared"] {
        store.record_rejection(
            Rejection {
                source: path.to_owned(),
                status: 404,
                ..wrong_secret("")
            },
            None,
        );
    }
    let groups = store.rejections(0, None).await.unwrap();
    let had_hooks = Vec::from_iter(groups.iter().map(|group| group.last_hook_at.is_some()));
    assert_eq!(had_hooks, [true, true, false]);
}
