//! The situations. Each row states how it differs from one of the defaults at the top.

use super::bounds::TradeOff;
use super::situation::{
    Action, Api, Arrival, Consumers, Cut, Ending, Failure, Point, Requests, Restart, Role, Shift,
    Situation, Sqs, millis, seconds,
};

pub(super) const SEND: Situation = Situation {
    name: "",
    role: Role::Send { senders: 1 },
    fifo_groups: None,
    is_high_throughput: false,
    is_named: false,
    max_attempts: None,
    visibility: seconds(30),
    messages: 1_000,
    body_bytes: 1,
    arrival: Arrival::Backlog,
    concurrency: 1_000,
    round_trip: millis(100),
    spread: 0.0,
    shift: None,
    uplink_kbit: None,
    cut: None,
    is_realistic: false,
    sqs: Sqs::Healthy,
    trade_off: None,
};

pub(super) const CONSUME: Situation = Situation {
    role: Role::Consume(ONE_CONSUMER),
    concurrency: 20,
    round_trip: millis(20),
    ..SEND
};

pub(super) const CONSUME_FIFO: Situation = Situation {
    fifo_groups: Some(20),
    max_attempts: Some(5),
    messages: 400,
    concurrency: 10,
    ..CONSUME
};

pub(super) const ONE_CONSUMER: Consumers = Consumers {
    api: Api::Consumer,
    count: 1,
    handler_time: millis(10),
    failure: None,
    // SQS takes whole seconds, so rounding would dominate the jitter of a shorter delay.
    retry_delay: seconds(5),
    restart: None,
    breaker: false,
    fifo_batches: false,
};

const SENDING: &[Situation] = &[
    Situation {
        name: "send: a lone caller",
        messages: 20,
        concurrency: 1,
        round_trip: millis(6),
        ..SEND
    },
    Situation {
        name: "send: trickle",
        messages: 30,
        arrival: Arrival::Trickle {
            interval: millis(30),
        },
        ..SEND
    },
    Situation {
        name: "send: cold burst",
        ..SEND
    },
    Situation {
        name: "send: backlog, one error",
        messages: 2_000,
        sqs: Sqs::OneError { after_requests: 0 },
        ..SEND
    },
    Situation {
        name: "send: throttling",
        messages: 1_500,
        concurrency: 200,
        sqs: Sqs::Throttling {
            requests_per_second: 40,
        },
        ..SEND
    },
    Situation {
        name: "send: SQS outage",
        messages: 500,
        concurrency: 100,
        sqs: Sqs::Outage {
            from: millis(200),
            until: seconds(30),
        },
        ..SEND
    },
    Situation {
        name: "send FIFO: burst",
        fifo_groups: Some(20),
        ..SEND
    },
    Situation {
        name: "send FIFO: 2% errors",
        fifo_groups: Some(10),
        messages: 1_500,
        sqs: Sqs::Errors { one_in: 50 },
        ..SEND
    },
    Situation {
        name: "send FIFO: ten callers of a group",
        fifo_groups: Some(1),
        messages: 500,
        concurrency: 10,
        round_trip: millis(20),
        arrival: Arrival::Trickle {
            interval: millis(2),
        },
        ..SEND
    },
    Situation {
        name: "send FIFO: a lone caller",
        fifo_groups: Some(1),
        messages: 50,
        concurrency: 1,
        round_trip: millis(2),
        ..SEND
    },
    Situation {
        name: "send FIFO: steady, with a quota",
        fifo_groups: Some(100),
        messages: 1_500,
        concurrency: 30,
        round_trip: millis(12),
        is_realistic: true,
        arrival: Arrival::Trickle {
            interval: millis(1),
        },
        ..SEND
    },
    Situation {
        name: "send: a slow uplink",
        messages: 200,
        body_bytes: 1_000,
        uplink_kbit: Some(100),
        ..SEND
    },
];

const CONSUMING: &[Situation] = &[
    Situation {
        name: "consume: trickle",
        messages: 40,
        arrival: Arrival::Trickle {
            interval: millis(200),
        },
        ..CONSUME
    },
    Situation {
        name: "consume: burst after idling",
        concurrency: 100,
        arrival: Arrival::Burst { at: seconds(30) },
        ..CONSUME
    },
    Situation {
        name: "consume: backlog, one error",
        messages: 500,
        sqs: Sqs::OneError { after_requests: 20 },
        ..CONSUME
    },
    Situation {
        name: "consume: a few slow handlers",
        messages: 200,
        trade_off: Some(TradeOff::SlowHandlers),
        role: Role::Consume(Consumers {
            handler_time: millis(300),
            ..ONE_CONSUMER
        }),
        ..CONSUME
    },
    Situation {
        name: "consume: responses of 5 to 10",
        messages: 1_500,
        concurrency: 100,
        sqs: Sqs::ShortResponses { min: 5, max: 10 },
        ..CONSUME
    },
    Situation {
        name: "consume: responses of 1 to 3",
        messages: 400,
        concurrency: 100,
        sqs: Sqs::ShortResponses { min: 1, max: 3 },
        ..CONSUME
    },
    Situation {
        name: "consume: throttling",
        sqs: Sqs::Throttling {
            requests_per_second: 40,
        },
        ..CONSUME
    },
    Situation {
        name: "consume: SQS outage",
        messages: 500,
        sqs: Sqs::Outage {
            from: millis(200),
            until: seconds(9),
        },
        ..CONSUME
    },
    Situation {
        name: "consume: a bad message",
        messages: 200,
        max_attempts: Some(3),
        role: Role::Consume(Consumers {
            failure: Some(Failure::BadMessages {
                first: 45,
                count: 1,
            }),
            ..ONE_CONSUMER
        }),
        ..CONSUME
    },
    Situation {
        name: "consume: handler outage",
        messages: 50,
        max_attempts: Some(5),
        arrival: Arrival::Trickle {
            interval: millis(500),
        },
        role: Role::Consume(Consumers {
            failure: Some(Failure::Outage {
                from: seconds(2),
                until: seconds(22),
            }),
            ..ONE_CONSUMER
        }),
        ..CONSUME
    },
    Situation {
        name: "consume: dropped and restarted",
        messages: 300,
        role: Role::Consume(Consumers {
            restart: Some(Restart::Dropped { at: millis(300) }),
            ..ONE_CONSUMER
        }),
        ..CONSUME
    },
    Situation {
        name: "consume: a retry is reset",
        messages: 100,
        visibility: seconds(900),
        cut: cut(Action::ChangeVisibility, 0, Point::Before, Ending::Reset),
        trade_off: Some(TradeOff::AsDrawn),
        role: Role::Consume(Consumers {
            failure: Some(Failure::FirstAttempts { one_in: 100 }),
            ..ONE_CONSUMER
        }),
        ..CONSUME
    },
    Situation {
        name: "receive: a poll is silent",
        messages: 100,
        cut: cut(Action::Receive, 0, Point::Before, Ending::Silence),
        role: Role::Consume(Consumers {
            api: Api::Receive,
            ..ONE_CONSUMER
        }),
        ..CONSUME
    },
];

const CONSUMING_FIFO: &[Situation] = &[
    Situation {
        name: "FIFO: trickle",
        messages: 50,
        arrival: Arrival::Trickle {
            interval: millis(200),
        },
        ..CONSUME_FIFO
    },
    Situation {
        name: "FIFO: backlog",
        fifo_groups: Some(10),
        messages: 100,
        ..CONSUME_FIFO
    },
    Situation {
        name: "FIFO: restart, no redrive",
        fifo_groups: Some(1),
        max_attempts: None,
        messages: 50,
        role: Role::Consume(Consumers {
            handler_time: millis(200),
            restart: Some(Restart::Graceful { at: seconds(3) }),
            ..ONE_CONSUMER
        }),
        ..CONSUME_FIFO
    },
    Situation {
        name: "FIFO: handler outage, breaker",
        messages: 100,
        arrival: Arrival::Trickle {
            interval: millis(200),
        },
        trade_off: Some(TradeOff::Breaker),
        role: Role::Consume(Consumers {
            failure: Some(Failure::Outage {
                from: seconds(2),
                until: seconds(22),
            }),
            retry_delay: seconds(1),
            breaker: true,
            ..ONE_CONSUMER
        }),
        ..CONSUME_FIFO
    },
    Situation {
        name: "FIFO: one of four is broken",
        messages: 200,
        concurrency: 4,
        arrival: Arrival::Trickle {
            interval: millis(200),
        },
        trade_off: Some(TradeOff::Breaker),
        role: Role::Consume(Consumers {
            count: 4,
            failure: Some(Failure::FirstConsumer),
            retry_delay: seconds(1),
            breaker: true,
            ..ONE_CONSUMER
        }),
        ..CONSUME_FIFO
    },
    Situation {
        name: "FIFO batches: backlog",
        role: Role::Consume(Consumers {
            fifo_batches: true,
            ..ONE_CONSUMER
        }),
        ..CONSUME_FIFO
    },
    Situation {
        name: "FIFO batches: restart",
        fifo_groups: Some(2),
        messages: 200,
        trade_off: Some(TradeOff::DeletesWhileStopping),
        role: Role::Consume(Consumers {
            restart: Some(Restart::Graceful { at: millis(500) }),
            fifo_batches: true,
            ..ONE_CONSUMER
        }),
        ..CONSUME_FIFO
    },
    Situation {
        name: "FIFO batches: many groups",
        fifo_groups: Some(200),
        messages: 2_000,
        concurrency: 20,
        role: Role::Consume(Consumers {
            handler_time: millis(5),
            fifo_batches: true,
            ..ONE_CONSUMER
        }),
        ..CONSUME_FIFO
    },
    Situation {
        name: "FIFO batches: no redrive",
        max_attempts: None,
        role: Role::Consume(Consumers {
            fifo_batches: true,
            ..ONE_CONSUMER
        }),
        ..CONSUME_FIFO
    },
    Situation {
        name: "FIFO batches: a bad message",
        max_attempts: Some(3),
        concurrency: 4,
        role: Role::Consume(Consumers {
            count: 4,
            failure: Some(Failure::BadMessages {
                first: 45,
                count: 1,
            }),
            fifo_batches: true,
            ..ONE_CONSUMER
        }),
        ..CONSUME_FIFO
    },
    Situation {
        name: "FIFO: the latency rises",
        fifo_groups: Some(50),
        messages: 300,
        round_trip: millis(50),
        shift: Some(Shift::Rises { at: millis(15) }),
        ..CONSUME_FIFO
    },
    Situation {
        name: "FIFO batches: outage, breaker",
        fifo_groups: Some(4),
        messages: 300,
        trade_off: Some(TradeOff::AsDrawn),
        role: Role::Consume(Consumers {
            failure: Some(Failure::Outage {
                from: millis(100),
                until: seconds(120),
            }),
            retry_delay: seconds(1),
            breaker: true,
            fifo_batches: true,
            ..ONE_CONSUMER
        }),
        ..CONSUME_FIFO
    },
    Situation {
        name: "FIFO batches: ten bad, breaker",
        fifo_groups: Some(60),
        messages: 60,
        arrival: Arrival::Trickle {
            interval: millis(1000),
        },
        role: Role::Consume(Consumers {
            count: 3,
            failure: Some(Failure::BadMessages {
                first: 10,
                count: 10,
            }),
            retry_delay: seconds(1),
            breaker: true,
            fifo_batches: true,
            ..ONE_CONSUMER
        }),
        ..CONSUME_FIFO
    },
];

pub(super) fn rows() -> Vec<Situation> {
    // The order of two responses decides whether a message is released, so this row is repeated.
    let restarts = [300, 500, 700, 900, 1_100, 1_300].map(|at| Situation {
        name: "FIFO: restart with a busy group",
        fifo_groups: Some(1),
        messages: 40,
        spread: 0.3,
        trade_off: Some(TradeOff::AsDrawn),
        role: Role::Consume(Consumers {
            handler_time: millis(100),
            restart: Some(Restart::Graceful { at: millis(at) }),
            ..ONE_CONSUMER
        }),
        ..CONSUME_FIFO
    });
    [SENDING, CONSUMING, CONSUMING_FIFO, &restarts].concat()
}

const fn cut(action: Action, index: usize, point: Point, ending: Ending) -> Option<Cut> {
    let action = Some(action);
    Some(Cut {
        requests: Requests::One { action, index },
        point,
        ending,
    })
}
