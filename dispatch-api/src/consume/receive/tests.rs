//! Tests of `Poller` against a scripted broker.

use std::sync::Mutex;

use async_trait::async_trait;
use tokio::runtime::Builder;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::*;
use crate::consume::{Lease, LeaseExtender, Received, SettleError, Settlement};

const SECOND: Duration = Duration::from_secs(1);

/// A broker whose polls stay open until the test responds.
#[derive(Clone, Debug, Default)]
struct Broker {
    polls: Arc<Mutex<Vec<Responder>>>,
    released: Arc<Mutex<Vec<String>>>,
}

type Responder = oneshot::Sender<Result<Polled, SourceError>>;

impl Broker {
    fn with_poller() -> (Self, Poller) {
        let broker = Self::default();
        let polls = Arc::clone(&broker.polls);
        let poller = Poller::new(5 * SECOND, move |_| {
            let (responder, response) = oneshot::channel();
            polls.lock().unwrap().push(responder);
            async { response.await.unwrap() }
        });
        (broker, poller.with_group_locks(true))
    }

    fn open_polls(&self) -> usize {
        let polls = self.polls.lock().unwrap();
        polls.iter().filter(|poll| !poll.is_closed()).count()
    }

    fn oldest_poll(&self) -> Responder {
        self.polls.lock().unwrap().remove(0)
    }

    /// The group is the first letter of the id.
    fn message(&self, id: &str, lease: Lease) -> Box<dyn Delivery> {
        Box::new(Message {
            received: Received::new(id, "", lease).with_group(Some(id[..1].to_owned())),
            broker: self.clone(),
        })
    }

    fn respond(&self, ids: &[&str]) {
        let messages = ids.iter().map(|id| self.message(id, Lease::unlimited()));
        let polled = Polled::Messages(messages.collect());
        self.oldest_poll().send(Ok(polled)).unwrap();
    }

    fn released(&self) -> Vec<String> {
        self.released.lock().unwrap().clone()
    }
}

#[derive(Debug)]
struct Message {
    received: Received,
    broker: Broker,
}

#[async_trait]
impl Delivery for Message {
    fn received(&self) -> &Received {
        &self.received
    }

    async fn settle(self: Box<Self>, _: Settlement) -> Result<(), SettleError> {
        Ok(())
    }

    async fn give_back(self: Box<Self>) -> Result<(), SettleError> {
        let id = self.received.id().to_owned();
        self.broker.released.lock().unwrap().push(id);
        Ok(())
    }
}

/// Returns nothing if the receive is cancelled, which happens after a second.
async fn receive(poller: &Poller, max: usize) -> Deliveries {
    let result = timeout(SECOND, poller.receive(max.try_into().unwrap())).await;
    result.map(Result::unwrap).unwrap_or_default()
}

fn ids(deliveries: &Deliveries) -> Vec<&str> {
    deliveries.iter().map(|it| it.received().id()).collect()
}

async fn buffered(ids: &[&str]) -> (Broker, Poller) {
    let (broker, poller) = Broker::with_poller();
    receive(&poller, 10).await;
    broker.respond(ids);
    sleep(SECOND).await;
    (broker, poller)
}

#[tokio::test(start_paused = true)]
async fn cancelled_calls_leave_no_more_polls_than_ran_concurrently_and_any_serves_the_next() {
    let (broker, poller) = Broker::with_poller();
    for _ in 0..5 {
        tokio::join!(receive(&poller, 1), receive(&poller, 1));
    }
    assert_eq!(broker.open_polls(), 2);
    let _taken_over = broker.oldest_poll();
    let (received, ()) = tokio::join!(receive(&poller, 1), async { broker.respond(&["a1"]) });
    assert_eq!(ids(&received), ["a1"]);
}

#[tokio::test(start_paused = true)]
async fn a_call_that_is_cancelled_after_its_poll_ended_loses_nothing() {
    let (broker, poller) = Broker::with_poller();
    let mut call = Box::pin(poller.receive(NonZeroUsize::MIN));
    timeout(SECOND, &mut call).await.unwrap_err();
    broker.respond(&["a1"]);
    sleep(SECOND / 2).await;
    drop(call);
    assert_eq!(ids(&receive(&poller, 1).await), ["a1"]);
}

#[tokio::test(start_paused = true)]
async fn the_messages_of_a_call_that_is_no_longer_polled_go_to_another() {
    let (broker, poller) = Broker::with_poller();
    let mut stalled = Box::pin(poller.receive(NonZeroUsize::MIN));
    timeout(SECOND, &mut stalled).await.unwrap_err();
    broker.respond(&["a1"]);
    let received = timeout(2 * SECOND, poller.receive(NonZeroUsize::MIN)).await;
    assert_eq!(ids(&received.unwrap().unwrap()), ["a1"]);
}

#[tokio::test(start_paused = true)]
async fn the_rest_of_a_group_waits_for_an_ack_and_is_released_otherwise() {
    for settlement in [Some(Settlement::Retry), None] {
        let (broker, poller) = buffered(&["a1", "a2", "a3", "b1"]).await;
        let first = receive(&poller, 1).await.remove(0);
        assert_eq!(ids(&receive(&poller, 10).await), ["b1"]);
        let (mut second, _) = tokio::join!(receive(&poller, 1), first.ack());
        assert_eq!(ids(&second), ["a2"]);
        match settlement {
            Some(settlement) => second.remove(0).settle(settlement).await.unwrap(),
            None => drop(second),
        }
        assert!(receive(&poller, 10).await.is_empty());
        assert_eq!(broker.released(), ["a3"]);
    }
}

#[tokio::test(start_paused = true)]
async fn an_expired_message_is_not_returned_or_overtaken() {
    let (broker, poller) = Broker::with_poller();
    receive(&poller, 10).await;
    let messages = vec![
        broker.message("a1", LeaseExtender::new(Some(Instant::now() + SECOND)).1),
        broker.message("a2", Lease::unlimited()),
        broker.message("b1", Lease::unlimited()),
    ];
    let poll = broker.oldest_poll();
    poll.send(Ok(Polled::Messages(messages))).unwrap();
    sleep(2 * SECOND).await;
    assert_eq!(ids(&receive(&poller, 10).await), ["b1"]);
    sleep(SECOND).await;
    assert_eq!(broker.released(), ["a2"]);
}

#[tokio::test(start_paused = true)]
async fn messages_are_released_a_minute_after_the_last_call() {
    let (broker, poller) = buffered(&["a1", "b1"]).await;
    sleep(50 * SECOND).await;
    receive(&poller, 1).await;
    sleep(59 * SECOND).await;
    assert!(broker.released().is_empty());
    sleep(2 * SECOND).await;
    assert_eq!(broker.released(), ["b1"]);
}

#[tokio::test(start_paused = true)]
async fn closing_releases_a_response_in_flight_and_ends_the_other_polls() {
    let (broker, poller) = Broker::with_poller();
    tokio::join!(receive(&poller, 1), receive(&poller, 1));
    let respond = async {
        sleep(SECOND / 2).await;
        broker.respond(&["a1"]);
    };
    let (result, (), ()) = tokio::join!(poller.receive(NonZeroUsize::MIN), poller.close(), respond);
    assert_eq!(result.unwrap_err().code(), "SubscriptionClosed");
    assert_eq!(broker.released(), ["a1"]);
    assert_eq!(broker.open_polls(), 0);
}

#[tokio::test(start_paused = true)]
async fn dropping_releases_the_messages_and_leaves_no_task() {
    let (broker, poller) = Broker::with_poller();
    tokio::join!(receive(&poller, 1), receive(&poller, 1));
    broker.respond(&["a1"]);
    drop(poller);
    sleep(2 * SECOND).await;
    assert_eq!(broker.released(), ["a1"]);
    assert_eq!(Handle::current().metrics().num_alive_tasks(), 0);
}

#[tokio::test(start_paused = true)]
async fn an_error_between_two_calls_and_a_panic_are_reported() {
    let (broker, poller) = Broker::with_poller();
    receive(&poller, 1).await;
    let denied = SourceError::config("AccessDenied", "");
    broker.oldest_poll().send(Err(denied)).unwrap();
    sleep(SECOND).await;
    let error = poller.receive(NonZeroUsize::MIN).await.unwrap_err();
    assert_eq!(error.code(), "AccessDenied");

    receive(&poller, 1).await;
    drop(broker.oldest_poll());
    let error = poller.receive(NonZeroUsize::MIN).await.unwrap_err();
    assert_eq!(error.code(), "ReceiveStopped");
}

#[test]
fn a_poll_on_an_idle_runtime_is_not_taken_over() {
    let (broker, poller) = Broker::with_poller();
    let mut builder = Builder::new_current_thread();
    builder.enable_time().start_paused(true);
    let runtimes = [(); 2].map(|()| builder.build().unwrap());
    for runtime in &runtimes {
        runtime.block_on(receive(&poller, 1));
    }
    assert_eq!(broker.open_polls(), 2);
}
