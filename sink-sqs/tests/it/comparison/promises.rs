//! Outcomes that the library must reach whatever the loop does.

use super::run::{Program, run};
use super::situation::{
    Api, Arrival, Consumers, Cut, Ending, Failure, Point, Requests, Role, Situation, Sqs, millis,
    seconds,
};
use super::table::{CONSUME, CONSUME_FIFO, ONE_CONSUMER, SEND};
use crate::test_size::{first_or_all, sized};

#[test]
fn steady_fifo_sends_stay_within_the_quota() {
    for senders in sized(vec![1, 3], vec![1, 3, 10]) {
        let loads = [
            (Program::Library, 500),
            (Program::Library, 1_000),
            (Program::Routed, 1_000),
        ];
        for (program, per_second) in first_or_all(if senders == 1 { 3 } else { 1 }, loads) {
            let row = Situation {
                role: Role::Send { senders },
                fifo_groups: Some(100),
                messages: per_second * sized(5, 15),
                arrival: Arrival::Trickle {
                    interval: seconds(1) / per_second,
                },
                round_trip: millis(20),
                is_realistic: true,
                ..SEND
            };

            let outcome = run(row, program, 1);
            println!("{program:?}, {per_second} messages a second from {senders}: {outcome:?}");
            assert!(outcome.is_complete());
            // Processes share the quota, and learn of each other only by being throttled.
            assert!(outcome.p99_wait <= millis(if senders == 1 { 60 } else { 1_000 }));
        }
    }
}

#[test]
fn light_traffic_does_not_wait_for_a_request_slot_after_timeouts() {
    let row = Situation {
        messages: 700,
        arrival: Arrival::Trickle {
            interval: millis(200),
        },
        round_trip: millis(300),
        cut: Some(Cut {
            requests: Requests::Until(seconds(40)),
            point: Point::Before,
            ending: Ending::Silence,
        }),
        ..SEND
    };

    // Over half of the messages arrive after the outage and its last backoff.
    let outcome = run(row, Program::Library, 1);
    assert!(outcome.is_complete());
    assert!(outcome.median_wait <= millis(305), "{outcome:?}");
}

#[test]
fn a_fifo_trickle_costs_one_receive_and_one_delete_per_message() {
    // The polls that are open at the end count too. Their number varies with a short interval, so
    // that run is longer.
    for (interval, messages) in [(millis(200), 200), (seconds(5), 50)] {
        let row = Situation {
            messages,
            concurrency: 50,
            arrival: Arrival::Trickle { interval },
            ..CONSUME_FIFO
        };
        let outcome = run(row, Program::Library, 1);
        assert!(
            outcome.is_complete() && outcome.requests <= 2 * messages as usize * 115 / 100,
            "{outcome:?}"
        );
    }
}

/// A loop around `receive(500, …)`. A commit lasts as long as its slowest handler, which is 50 ms.
const BULK_LOADER: Situation = Situation {
    role: Role::Consume(Consumers {
        api: Api::Receive,
        handler_time: millis(33),
        ..ONE_CONSUMER
    }),
    concurrency: 500,
    ..CONSUME
};

#[test]
fn collecting_a_backlog_is_three_times_as_fast_as_polling_in_turn() {
    for sqs in [Sqs::Healthy, Sqs::ShortResponses { min: 5, max: 10 }] {
        let row = Situation {
            messages: sized(1_000, 5_000),
            sqs,
            ..BULK_LOADER
        };
        let (library, plain) = (run(row, Program::Library, 1), run(row, Program::Plain, 1));

        let rate = plain.longest_wait.div_duration_f64(library.longest_wait);
        let requests = library.requests as f64 / plain.requests as f64;
        println!("{sqs:?}: {rate:.2} × the rate, {requests:.2} × the requests");
        assert!(library.is_complete() && rate >= 3.0 && requests <= 1.25);
    }
}

#[test]
fn collecting_a_trickle_costs_no_more_requests_than_polling_in_turn() {
    for (interval, messages) in [(700, 20), (200, 60), (30, 200), (5, 400)] {
        let row = Situation {
            messages,
            arrival: Arrival::Trickle {
                interval: millis(interval),
            },
            ..BULK_LOADER
        };
        let (library, plain) = (run(row, Program::Library, 1), run(row, Program::Plain, 1));

        // Only the library reads the queue's attributes.
        let requests = library.requests - 1;
        println!(
            "every {interval} ms: {requests}/{} requests",
            plain.requests
        );
        assert!(library.is_complete() && requests <= plain.requests);
    }
}

#[test]
fn good_messages_flow_beside_and_behind_ten_bad_ones_in_fifo_batches() {
    let row = Situation {
        role: Role::Consume(Consumers {
            count: 3,
            failure: Some(Failure::BadMessages {
                first: 40,
                count: 10,
            }),
            retry_delay: seconds(1),
            breaker: true,
            fifo_batches: true,
            ..ONE_CONSUMER
        }),
        fifo_groups: Some(40),
        messages: 300,
        arrival: Arrival::Trickle {
            interval: millis(200),
        },
        ..CONSUME_FIFO
    };

    let outcome = run(row, Program::Library, 1);
    assert!(
        outcome.is_complete() && outcome.dead_letters == 10,
        "{outcome:?}"
    );
    assert!(outcome.median_wait <= millis(50), "{outcome:?}");
    // A bad message blocks its own group during its attempts, which take about 15 seconds.
    assert!(outcome.longest_wait <= seconds(30), "{outcome:?}");
}

#[test]
fn each_program_survives_one_failure_at_any_of_its_requests() {
    let consume = |api| {
        Role::Consume(Consumers {
            api,
            ..ONE_CONSUMER
        })
    };
    for role in [
        SEND.role,
        consume(Api::Consumer),
        consume(Api::Receive),
        consume(Api::ReceiveOnce),
    ] {
        for fifo_groups in [None, Some(2)] {
            let healthy = Situation {
                role,
                fifo_groups,
                is_named: true,
                messages: sized(2, 12),
                // An empty poll comes first.
                arrival: Arrival::Burst { at: seconds(7) },
                ..CONSUME
            };

            let requests = run(healthy, Program::Library, 1).requests;
            for cut in (0..requests).flat_map(cuts_of_request) {
                let row = Situation {
                    cut: Some(cut),
                    ..healthy
                };
                let outcome = run(row, Program::Library, 1);
                assert!(outcome.is_complete(), "{outcome:?} in {row:?}");
            }
        }
    }
}

fn cuts_of_request(index: usize) -> impl Iterator<Item = Cut> {
    let action = None;
    let endings = [Ending::Error, Ending::Reset, Ending::Silence].into_iter();
    endings.flat_map(move |ending| {
        [Point::Before, Point::After].map(|point| Cut {
            requests: Requests::One { action, index },
            point,
            ending,
        })
    })
}
