//! Resending of requests after a failure.

use dispatch_api::{Outcome, Sink as _};
use sink_testkit::sqs::{Fault, Operation};

use crate::bench::{Bench, FIFO_QUEUE, QUEUE, codes, ctx, names, numbered, parts, ten};
use crate::clock::count_only_idle_time;

/// Each queue, with the expected number of copies of a message after one lost response.
const COPIES: [(&str, usize); 2] = [(QUEUE, 2), (FIFO_QUEUE, 1)];

#[tokio::test]
async fn a_reset_of_a_connection_that_served_before_is_unknown_and_sends_nothing_twice() {
    for (queue, copies) in COPIES {
        let bench = Bench::with(queue, |_| ()).await;
        bench.sink.deliver(&numbered(10), &ctx()).await.unwrap();
        let lost = Fault::reset().after_storing();
        bench.server.fault(Operation::SendMessage, lost);
        let error = bench.deliver().await.unwrap_err();
        assert_eq!(
            parts(&error),
            ("transient", Outcome::Unknown, "ConnectionLost")
        );
        assert_eq!(bench.server.connections(), 1, "the one that served before");
        assert_eq!(bench.sends().len(), 2, "nothing is sent twice");
        assert_eq!(bench.stored().len(), 2);

        bench.deliver().await.unwrap();
        assert_eq!(bench.sends().len(), 3);
        assert_eq!(bench.stored().len(), 1 + copies, "{queue}");
    }
}

#[tokio::test]
async fn a_batch_on_a_connection_that_served_before_and_is_reset_goes_again_as_it_was() {
    for (queue, copies) in COPIES {
        let bench = Bench::with(queue, |_| ()).await;
        bench.start(numbered(10)).await.unwrap().unwrap();
        bench.fault(Fault::reset().after_storing());
        for answer in bench.deliver_all(ten()).await {
            let error = answer.unwrap_err();
            assert_eq!(
                parts(&error),
                ("transient", Outcome::Unknown, "ConnectionLost")
            );
        }
        assert_eq!(bench.server.connections(), 1, "the one that served before");
        assert_eq!(bench.sizes(), [1, 10], "nothing is sent twice");

        assert_eq!(codes(&bench.deliver_all(ten()).await), ["ok"; 10]);
        let batches = bench.batches();
        assert_eq!(batches[1], batches[2], "{queue}");
        assert_eq!(bench.stored().len(), 1 + 10 * copies, "{queue}");
    }
}

#[tokio::test]
async fn a_connection_that_fell_silent_is_not_used_again() {
    count_only_idle_time();
    let bench = Bench::with(QUEUE, |options| options.timeout_ms = Some(200)).await;
    bench.deliver().await.unwrap();
    bench.server.fault(Operation::SendMessage, Fault::silence());
    let error = bench.deliver().await.unwrap_err();
    assert_eq!(parts(&error), ("transient", Outcome::Unknown, "Timeout"));
    assert_eq!(bench.server.connections(), 1);
    bench.deliver().await.unwrap();
    assert_eq!(bench.server.connections(), 2);
}

#[tokio::test]
async fn of_three_requests_of_which_one_broke_only_the_messages_of_that_one_go_again() {
    let bench = Bench::with(QUEUE, |options| options.batch_max_inflight = Some(1)).await;
    bench.fault(Fault::reset().after(2));
    let answers = bench.deliver_all((0..25).map(numbered).collect()).await;
    let failed: Vec<usize> = (0..25).filter(|place| answers[*place].is_err()).collect();
    assert_eq!(failed, [20, 21, 22, 23, 24]);
    let again = bench
        .deliver_all(failed.into_iter().map(numbered).collect())
        .await;
    assert_eq!(codes(&again), ["ok"; 5]);
    assert_eq!(bench.sizes(), [10, 10, 5, 5]);
    assert_eq!(bench.hooks(), names(0..25));
}
