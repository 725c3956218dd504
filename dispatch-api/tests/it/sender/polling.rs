//! No send depends on another send's future being polled.

use std::sync::Arc;
use std::time::Duration;

use dispatch_api::plugin::Ordering;
use dispatch_api::routes::{RouteChange, TenantRoutes};
use dispatch_api::{Outcome, Outgoing, Sender, Sink};
use futures_util::future::{join_all, try_join_all};
use futures_util::stream::{self, FuturesUnordered};
use futures_util::{FutureExt as _, StreamExt as _};
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::order::named;
use super::queue::{Queue, ROUND_TRIP, intercepted};
use crate::support::{SECOND, Scripted, busy, hook, stored, table};
use crate::wait::HANG_TIMEOUT;

/// More than a tenant has room for.
const SENDS: u64 = 1_100;

fn plain(number: u64) -> Outgoing {
    hook(number, "acme").into()
}

/// Each program starts many sends, and then awaits another one while it does not poll them.
#[derive(Clone, Copy, Debug)]
enum Program {
    Buffered,
    FuturesUnordered,
    Select,
    Timeout,
    PolledOnce,
    JoinSet,
}

async fn run(program: Program, sender: Sender) {
    let sends = (0..SENDS).map(|number| sender.send(plain(number)));
    let follow_up = async || sender.send(plain(SENDS)).await.unwrap();
    let rest = match program {
        Program::Buffered => {
            let mut results = stream::iter(sends).buffered(SENDS as usize);
            results.next().await.unwrap().unwrap();
            follow_up().await;
            results.collect().await
        }
        Program::FuturesUnordered => {
            let mut results = FuturesUnordered::from_iter(sends);
            results.next().await.unwrap().unwrap();
            follow_up().await;
            results.collect().await
        }
        Program::Select => {
            let mut all = join_all(sends);
            tokio::select! {
                _ = &mut all => panic!("finished within half a round trip"),
                () = sleep(ROUND_TRIP / 2) => follow_up().await,
            };
            all.await
        }
        Program::Timeout => {
            let mut all = join_all(sends);
            timeout(ROUND_TRIP * 3 / 2, &mut all).await.unwrap_err();
            follow_up().await;
            all.await
        }
        Program::PolledOnce => {
            let mut sends = Vec::from_iter(sends.map(Box::pin));
            assert!(sends.iter_mut().all(|it| it.now_or_never().is_none()));
            follow_up().await;
            join_all(sends).await
        }
        Program::JoinSet => {
            let mut tasks = JoinSet::from_iter(sends);
            tasks.join_next().await.unwrap().unwrap().unwrap();
            follow_up().await;
            tasks.join_all().await
        }
    };
    assert!(rest.iter().all(Result::is_ok), "{program:?}");
}

#[tokio::test(start_paused = true)]
async fn a_send_finishes_while_earlier_ones_are_not_polled() {
    use Program::*;

    for program in [
        Buffered,
        FuturesUnordered,
        Select,
        Timeout,
        PolledOnce,
        JoinSet,
    ] {
        let fifo = Queue::new(|request| if request == 3 { busy() } else { stored() });
        let unbatched: Arc<dyn Sink> = Scripted::new(|_| (ROUND_TRIP, stored()));
        for (sink, round_trips) in [
            (Queue::healthy().sink_for(Ordering::None, 1_024), 2),
            (fifo.sink(Ordering::PerKey), 113),
            (unbatched, 138),
        ] {
            let limit = ROUND_TRIP * round_trips + SECOND / 2;
            let ended = timeout(limit, run(program, Sender::from(sink))).await;
            assert!(ended.is_ok(), "{program:?}, {round_trips} round trips");
        }
        fifo.assert_ordered();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn threads_that_await_a_send_for_each_buffered_result_do_not_block_each_other() {
    let sender = super::sender(&Scripted::new(|_| (Duration::from_millis(1), stored())));
    let tasks = vec![sender; 4].into_iter().map(|sender| async move {
        let sends = Vec::from_iter((0..50).map(|number| sender.send(plain(number))));
        let mut results = stream::iter(sends).buffered(16);
        while let Some(result) = results.next().await {
            result.unwrap();
            sender.send(plain(0)).await.unwrap();
        }
    });
    let ended = timeout(HANG_TIMEOUT, JoinSet::from_iter(tasks).join_all()).await;
    ended.unwrap();
}

#[tokio::test(start_paused = true)]
async fn dropping_a_neglected_send_ends_its_retries() {
    let sink = Scripted::new(|call| (SECOND, if call.number == 0 { busy() } else { stored() }));
    let sender = super::sender(&sink);
    let mut neglected = Box::pin(sender.send(plain(0)));
    assert!((&mut neglected).now_or_never().is_none());
    try_join_all((1..30).map(|it| sender.send(plain(it))))
        .await
        .unwrap();

    drop(neglected);
    let calls = sink.calls().len();
    sleep(60 * SECOND).await;
    assert!(calls > 30, "the neglected send was not retried");
    assert_eq!(sink.calls().len(), calls);
    assert_eq!(
        tokio::runtime::Handle::current()
            .metrics()
            .num_alive_tasks(),
        0
    );
}

#[tokio::test(start_paused = true)]
async fn callers_that_give_up_quickly_are_not_blocked_for_good() {
    let sender = super::sender(&Scripted::new(|_| (SECOND / 100, stored())));
    let mut neglected = join_all((0..8).map(|number| sender.send(plain(number))));
    assert!((&mut neglected).now_or_never().is_none());

    for _ in 0..10 {
        let _ = timeout(SECOND / 40, sender.send(plain(8))).await;
    }
    sender
        .clone()
        .timeout(SECOND / 40)
        .send(plain(9))
        .await
        .unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_slow_reader_delays_neither_its_own_sends_nor_others() {
    let fifo = || Queue::healthy().sink(Ordering::PerKey);
    let read = async |sender: Sender, pause| {
        let mut results = FuturesUnordered::from_iter((0..100).map(|it| sender.send(plain(it))));
        while let Some(result) = results.next().await {
            result.unwrap();
            sleep(pause).await;
        }
    };

    for sink in [fifo(), intercepted(fifo(), || ())] {
        read(Sender::from(sink).timeout(10 * SECOND), SECOND).await;
    }

    for (sink, round_trips) in [(fifo(), 12), (intercepted(fifo(), || ()), 14)] {
        let sender = Sender::from(sink);
        let other = timeout(round_trips * ROUND_TRIP, sender.send(plain(100)));
        let ((), other) = tokio::join!(read(sender, SECOND / 40), other);
        other.unwrap().unwrap();
    }
}

/// An operation that waits for a sender's sends, and is not one of them.
#[derive(Clone, Copy, Debug)]
enum Waiter {
    SenderDrain,
    SinkDrain,
    Swap,
    SecondSender,
}

#[tokio::test(start_paused = true)]
async fn drains_swaps_and_other_senders_do_not_wait_for_unpolled_sends() {
    use Waiter::*;

    let mut stalled = Vec::new();
    for waiter in [SenderDrain, SinkDrain, Swap, SecondSender] {
        for is_intercepted in [false, true] {
            let queue = Queue::healthy();
            let fifo = || match is_intercepted {
                true => intercepted(queue.sink(Ordering::PerKey), || ()),
                false => queue.sink(Ordering::PerKey),
            };
            let (sink, next) = (fifo(), table([named("main", fifo())]));
            let routes = table([named("main", Arc::clone(&sink))]);
            let routes = Arc::new(TenantRoutes::new(routes));
            let [sender, second] =
                [(); 2].map(|()| Sender::for_routes(Arc::clone(&routes), "github"));

            let mut unpolled = try_join_all((0..20).map(|number| sender.send(plain(number))));
            assert!((&mut unpolled).now_or_never().is_none());
            sleep(SECOND).await;

            let deadline = Instant::now() + SECOND / 2;
            let has_finished = match waiter {
                SenderDrain => sender.drain(deadline).await.is_complete(),
                SinkDrain => sink.drain(deadline).await.is_complete(),
                Swap => routes.swap(next, deadline).await.total().is_complete(),
                SecondSender => {
                    drop(routes.apply(&RouteChange::set(next)));
                    second.timeout(SECOND / 2).send(plain(20)).await.is_ok()
                }
            };
            if !has_finished {
                stalled.push((waiter, is_intercepted));
            }
            unpolled.await.unwrap();
            queue.assert_ordered();
        }
    }
    assert!(stalled.is_empty(), "{stalled:?}");
}

#[tokio::test(start_paused = true)]
async fn a_swap_does_not_wait_for_unpolled_sends_and_keeps_their_order() {
    let queue = Queue::healthy();
    let routes = table([named("main", queue.sink(Ordering::PerKey))]);
    let routes = Arc::new(TenantRoutes::new(routes));
    let sender = Sender::for_routes(Arc::clone(&routes), "github");
    let send = |number| sender.send(plain(number));

    let mut unpolled = try_join_all((0..20).map(send));
    assert!((&mut unpolled).now_or_never().is_none());
    let swap = async {
        let sink = intercepted(queue.sink(Ordering::PerKey), || ());
        routes
            .swap(table([named("main", sink)]), Instant::now() + SECOND)
            .await
    };
    let (polled, report) = tokio::join!(try_join_all((20..100).map(send)), swap);

    assert!(report.total().is_complete(), "{report:?}");
    polled.and(unpolled.await).unwrap();
    queue.assert_ordered();
}

fn runtime() -> Runtime {
    Builder::new_current_thread().enable_time().build().unwrap()
}

#[test]
fn sends_block_no_other_once_they_are_dropped_or_their_runtime_has_ended() {
    let run = |sink: Arc<dyn Sink>, ends: bool| {
        let (sender, first) = (Sender::from(sink), runtime());
        let mut stranded = try_join_all((0..50).map(|number| sender.send(plain(number))));
        assert!(
            first
                .block_on(async { (&mut stranded).now_or_never() })
                .is_none()
        );
        let (_idle, stranded) = ((!ends).then_some(first), ends.then_some(stranded));

        let other = async { timeout(HANG_TIMEOUT, sender.send(plain(50))).await };
        runtime().block_on(other).unwrap().unwrap();
        if let Some(stranded) = stranded {
            let error = runtime().block_on(stranded).unwrap_err();
            assert_eq!(
                (error.code(), error.outcome()),
                ("RuntimeStopped", Outcome::Unknown)
            );
        }
    };

    std::thread::scope(|scope| {
        for ends in [false, true] {
            scope.spawn(move || run(Queue::healthy().sink(Ordering::PerKey), ends));
            scope.spawn(move || run(Scripted::new(|_| (ROUND_TRIP, stored())), ends));
        }
    });
}

#[test]
fn a_thread_that_blocks_with_sends_in_flight_causes_no_second_copies() {
    let sink = Scripted::new(|_| (ROUND_TRIP, stored()));
    let (sender, blocked) = (super::sender(&sink), runtime());
    let mut in_flight = try_join_all((0..8).map(|number| sender.send(plain(number))));
    let polled = blocked.block_on(async { (&mut in_flight).now_or_never() });
    assert!(polled.is_none());

    std::thread::scope(|scope| {
        scope.spawn(|| runtime().block_on(sender.send(plain(8))).unwrap());
        #[expect(clippy::disallowed_methods, reason = "the thread must block")]
        std::thread::sleep(4 * SECOND);
        blocked.block_on(in_flight).unwrap();
    });

    assert_eq!(sink.numbers(), Vec::from_iter(0..9));
}

#[tokio::test(start_paused = true)]
async fn spawned_callers_have_their_results_when_a_drain_returns() {
    let sender = Sender::from(Queue::healthy().sink(Ordering::PerKey));
    let tasks = Vec::from_iter((0..100).map(|it| tokio::spawn(sender.send(plain(it)))));
    let drain = async move {
        assert!(
            sender
                .drain(Instant::now() + 60 * SECOND)
                .await
                .is_complete()
        );
        assert!(tasks.iter().all(|task| task.is_finished()));
    };
    tokio::spawn(drain).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_swap_does_not_wait_for_a_send_that_is_blocked_at_another_sink() {
    let sink = |name| named(name, Scripted::new(|_| (ROUND_TRIP, stored())));
    let shared = sink("shared");
    let routes = table([shared.clone()]).with_tenant("globex", [sink("own"), shared.clone()]);
    let routes = Arc::new(TenantRoutes::new(routes));
    let sender = Sender::for_routes(Arc::clone(&routes), "github");

    let messages = (0..8).map(plain).chain([plain(8).tenant("globex")]);
    let mut unpolled = try_join_all(messages.map(|it| sender.send(it)));
    assert!((&mut unpolled).now_or_never().is_none());
    let report = routes
        .swap(table([shared]), Instant::now() + 2 * SECOND)
        .await;

    assert_eq!((report.total().answered, report.total().unanswered), (1, 0));
    unpolled.await.unwrap();
}
