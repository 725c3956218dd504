//! The batcher on a paused clock: lingering, fairness, drains, and runtimes that end.

mod bench;

use std::future::poll_fn;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::task::Poll;
use std::time::Duration;

use dispatch_api::Outcome;
use dispatch_api::batch::{BatchEntry, FlushReason};
use dispatch_api::plugin::DrainReport;
use futures_util::FutureExt as _;
use futures_util::future::join_all;
use tokio::runtime::Runtime;
use tokio::time::{Instant, sleep};

use self::bench::{Bench, ids, ms, names, results, settings, settings_with};

#[tokio::test(start_paused = true)]
async fn a_lone_entry_is_sent_exactly_after_the_linger() {
    let bench = Bench::new(0, settings());
    let submitted = bench.spawn_submission("a", "0").await;
    submitted.await.unwrap().unwrap();
    let sent = bench.sent();
    assert_eq!((sent[0].at, sent[0].reason), (ms(20), FlushReason::Linger));
}

#[tokio::test(start_paused = true)]
async fn the_linger_runs_from_the_first_arrival_and_a_full_batch_does_not_wait_for_it() {
    let bench = Bench::new(0, settings());
    let mut handles = vec![bench.spawn_submission("a", "0").await];
    sleep(ms(5)).await;
    for name in names(1..10) {
        handles.push(bench.spawn_submission("a", &name).await);
    }
    handles.push(bench.spawn_submission("a", "10").await);
    results(handles).await;
    let sent = bench.sent();
    assert_eq!((sent[0].at, sent[0].reason), (ms(5), FlushReason::Entries));
    assert_eq!(sent[0].entries, names(0..10));
    // A timer belongs to one batch: the eleventh entry waits its own linger.
    assert_eq!((sent[1].at, sent[1].reason), (ms(25), FlushReason::Linger));
    assert_eq!(sent[1].entries, ["10"]);
}

#[tokio::test(start_paused = true)]
async fn under_a_flood_every_batch_is_full() {
    let bench = Bench::new(30, settings());
    let mut handles = Vec::new();
    for name in names(0..400) {
        handles.push(bench.spawn_submission("a", &name).await);
    }
    let results = results(handles).await;
    assert_eq!(ids(&results), names(0..400));
    let sizes: Vec<usize> = bench.batches().iter().map(Vec::len).collect();
    assert_eq!(sizes, vec![10; 40]);
}

#[tokio::test(start_paused = true)]
async fn a_flooding_tenant_is_rejected_at_its_own_limit_and_delays_another_by_two_requests() {
    let bench = Bench::new(50, settings());
    let mut flood = Vec::new();
    for number in 0..50_000 {
        flood.push(bench.spawn_submission("flood", &format!("f{number}")).await);
    }
    for number in 0..20 {
        let start = Instant::now();
        let quiet = bench.spawn_submission("quiet", &format!("q{number}")).await;
        quiet.await.unwrap().unwrap();
        let waited = start.elapsed();
        assert!(waited <= ms(20 + 2 * 50), "{number} waited {waited:?}");
    }
    let results = results(flood).await;
    let rejected = results.iter().filter(|result| result.is_err());
    assert_eq!(rejected.clone().count(), 50_000 - 1_024);
    for result in rejected {
        let error = result.as_ref().unwrap_err();
        assert!(error.text().starts_with("tenant_entries"), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_drain_sends_what_waits_at_once_and_answers_everyone() {
    let bench = Bench::new(30, settings_with(|s| s.linger = Duration::from_secs(60)));
    let mut handles = Vec::new();
    for name in names(0..5) {
        handles.push(bench.spawn_submission("a", &name).await);
    }
    let report = bench
        .batcher
        .drain(Instant::now() + Duration::from_secs(5))
        .await;
    assert_eq!(report, DrainReport::new(5, 0));
    assert_eq!(ids(&results(handles).await), names(0..5));
    assert_eq!(bench.sent().len(), 1);
    assert_eq!(
        (bench.sent()[0].at, bench.sent()[0].reason),
        (ms(0), FlushReason::Requested)
    );
    let late = bench
        .spawn_submission("a", "late")
        .await
        .await
        .unwrap()
        .unwrap_err();
    assert_eq!(late.code(), "SinkClosed");
}

#[tokio::test(start_paused = true)]
async fn a_drain_of_a_dead_destination_ends_at_its_deadline_and_everyone_is_answered() {
    let settings = settings_with(|s| {
        s.max_inflight = NonZeroUsize::MIN;
        s.max_entries = NonZeroUsize::new(2).unwrap();
    });
    let bench = Bench::new(60_000, settings);
    let mut handles = Vec::new();
    for name in names(0..5) {
        handles.push(bench.spawn_submission("a", &name).await);
    }
    let start = Instant::now();
    let report = bench.batcher.drain(start + Duration::from_secs(5)).await;
    assert_eq!(report, DrainReport::new(0, 5));
    assert_eq!(start.elapsed(), Duration::from_secs(5));
    let results = results(handles).await;
    assert_eq!(
        ids(&results),
        ["0", "1", "SinkClosed", "SinkClosed", "SinkClosed"]
    );
    assert_eq!(bench.sent().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_flush_ends_the_linger_of_queued_entries_but_not_of_later_ones() {
    let bench = Bench::new(0, settings());
    let first = bench.spawn_submission("a", "first").await;
    bench.batcher.flush();
    first.await.unwrap().unwrap();
    assert_eq!(bench.sent()[0].at, ms(0));
    bench
        .spawn_submission("a", "second")
        .await
        .await
        .unwrap()
        .unwrap();
    assert_eq!(bench.sent()[1].at, ms(20));
}

fn runtime() -> Runtime {
    tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .unwrap()
}

#[test]
fn a_runtime_may_end_and_the_next_one_goes_on() {
    let first = runtime();
    let bench = first.block_on(async { Bench::new(60_000, settings()) });
    first.block_on(async {
        bench.spawn_submission("a", "in flight").await;
        sleep(ms(30)).await;
        assert_eq!(bench.batcher.load(), (1, 1));
    });
    drop(first);
    assert_eq!(bench.batcher.load(), (0, 0));

    let second = runtime();
    second.block_on(async {
        bench
            .spawn_submission("a", "later")
            .await
            .await
            .unwrap()
            .unwrap();
    });
}

#[test]
fn cancelling_a_caller_that_outlived_the_runtime_of_its_batch_removes_no_later_entry() {
    let (first, second) = (runtime(), runtime());
    let bench = first.block_on(async { Bench::new(60_000, settings()) });
    first.block_on(bench.spawn_submission("a", "of the first"));
    let caller = second.block_on(bench.spawn_submission("a", "caller"));
    drop(first);
    let results = second.block_on(async {
        // Both entries are admitted before `caller` polls its result.
        let mut later = ["0", "1"].map(|name| Box::pin(bench.submission("a", name)));
        for submission in &mut later {
            assert!(submission.as_mut().now_or_never().is_none());
        }
        caller.abort();
        let _ = caller.await;
        join_all(later).await
    });
    assert_eq!(ids(&results), ["0", "1"]);
}

#[test]
fn a_submission_on_a_runtime_that_has_shut_down_fails_instead_of_hanging() {
    let over = runtime();
    let bench = over.block_on(async { Bench::new(0, settings()) });
    let entered = over.handle().clone();
    drop(over);
    let rejected = {
        let _entered = entered.enter();
        bench.submission("a", "late").now_or_never().unwrap()
    };
    let rejected = rejected.unwrap_err();
    assert_eq!(
        (rejected.code(), rejected.outcome()),
        ("BatcherStopped", Outcome::NotStored)
    );
    let next = runtime();
    let result = next.block_on(bench.submission("a", "next"));
    assert_eq!(ids(&[result]), ["next"]);
}

#[test]
fn a_submission_without_a_runtime_panics_and_the_next_within_one_is_sent() {
    let runtime = runtime();
    let bench = runtime.block_on(async { Bench::new(0, settings()) });
    let without = || bench.submission("a", "lost").now_or_never();
    let panicked = std::panic::catch_unwind(std::panic::AssertUnwindSafe(without));
    assert!(panicked.is_err());
    assert_eq!(bench.batcher.load(), (0, 0));
    let result = runtime.block_on(bench.submission("a", "sent"));
    assert_eq!(result.unwrap().provider_id.as_deref(), Some("sent"));
}

#[tokio::test(start_paused = true)]
async fn a_direct_entry_waits_only_for_its_key() {
    let settings = settings_with(|settings| {
        settings.max_inflight = NonZeroUsize::MIN;
        settings.queue_max_entries = 1;
    });
    let bench = Bench::new(100, settings);
    let entry = |name: &str| BatchEntry::new("t", 1, name.to_owned()).with_ordering_key(&name[..1]);
    let entries = [
        entry("k0"),
        entry("k1").direct(ms(150)),
        entry("k2").direct(ms(150)),
        entry("l0").direct(ms(150)),
    ];
    let submitted = entries.map(|entry| bench.batcher.submit(entry, |full| full.into_error(ms(1))));
    assert!(join_all(submitted).await.iter().all(Result::is_ok));
    let sent = bench
        .sent()
        .into_iter()
        .map(|sent| format!("{} {:?}", sent.entries.join(","), sent.at));
    assert_eq!(
        Vec::from_iter(sent),
        ["l0 0ns", "k0 0ns", "k1 100ms", "k2 200ms"]
    );
}

#[tokio::test(start_paused = true)]
async fn a_direct_entry_times_out_unsent_while_its_key_makes_no_progress() {
    let (bench, began) = (Bench::new(10_000, settings()), Instant::now());
    let entry = |name: &str| BatchEntry::new("t", 1, name.to_owned()).with_ordering_key("k");
    let submit = |entry| bench.batcher.submit(entry, |full| full.into_error(ms(1)));
    let direct = submit(entry("direct").direct(ms(150)))
        .map(|result| (result.unwrap_err().outcome(), began.elapsed()));
    let (_, direct) = tokio::join!(submit(entry("slow")), direct);
    assert_eq!(direct, (Outcome::NotStored, ms(150)));
    assert_eq!(bench.batches(), [["slow"]]);
}

#[test]
fn a_request_on_an_idle_runtime_loses_its_slot_to_another_runtime() {
    let [idle, other] = [(); 2].map(|()| {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        builder.enable_time().start_paused(true).build().unwrap()
    });
    let bench = Bench::new(
        100,
        settings_with(|settings| settings.max_inflight = NonZeroUsize::MIN),
    );
    let stuck = idle.block_on(bench.spawn_submission("a", "stuck"));
    idle.block_on(async { sleep(ms(50)).await });
    other.block_on(bench.submission("a", "other")).unwrap();

    let error = idle.block_on(stuck).unwrap().unwrap_err();
    assert_eq!(
        (error.code(), error.outcome()),
        ("BatcherStopped", Outcome::Unknown)
    );
    idle.block_on(bench.submission("a", "resumed")).unwrap();
    assert_eq!(bench.batches(), [["stuck"], ["other"], ["resumed"]]);
}

/// Returns a batcher that can send a thousand entries at once.
fn wide_bench(latency_ms: u64) -> Bench {
    let requests = NonZeroUsize::new(100).unwrap();
    Bench::new(latency_ms, settings_with(|it| it.max_inflight = requests))
}

#[tokio::test(start_paused = true)]
async fn callers_send_again_during_a_burst_of_responses_unless_the_destination_is_very_fast() {
    for (latency_ms, is_interleaved) in [(20, true), (1, false)] {
        let bench = wide_bench(latency_ms);
        let callers = names(0..1_000).into_iter().map(|name| {
            let bench = bench.clone();
            tokio::spawn(async move {
                bench.submission("a", &name).await.unwrap();
                // The first round has 100 requests.
                let is_after_new_request = bench.sent().len() > 100;
                bench.submission("a", &name).await.unwrap();
                is_after_new_request
            })
        });

        let woken = join_all(callers).await.into_iter().map(Result::unwrap);
        let late = woken.filter(|it| *it).count();
        assert_eq!(late > 900, is_interleaved, "{latency_ms} ms: {late}");
    }
}

/// Here, each pause would cost a long turn of the runtime.
#[tokio::test(start_paused = true)]
async fn on_a_busy_runtime_the_responses_of_a_burst_share_turns() {
    let (bench, turns) = (wide_bench(20), Arc::new(AtomicUsize::new(0)));
    let callers = Vec::from_iter(names(0..1_000).into_iter().map(|name| {
        let (bench, turns) = (bench.clone(), Arc::clone(&turns));
        tokio::spawn(async move {
            bench.submission("a", &name).await.unwrap();
            turns.load(Relaxed)
        })
    }));
    sleep(ms(1)).await;

    // Another task is always ready, and each of its turns takes 5 ms.
    let counted = Arc::clone(&turns);
    tokio::spawn(poll_fn(move |cx| {
        counted.fetch_add(1, Relaxed);
        let _ = tokio::time::advance(ms(5)).now_or_never();
        cx.waker().wake_by_ref();
        Poll::<()>::Pending
    }));

    let woken_in = Vec::from_iter(join_all(callers).await.into_iter().map(Result::unwrap));
    let (first, last) = (
        woken_in.iter().min().unwrap(),
        woken_in.iter().max().unwrap(),
    );
    // The 100 requests take 30 ms at 300 µs each.
    assert!(last - first <= 6, "from turn {first} to {last}");
}
