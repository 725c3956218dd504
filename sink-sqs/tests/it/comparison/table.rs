//! The situations. Each row states how it differs from one of the defaults at the top.

use std::time::Duration;

use super::bounds::TradeOff;
use super::situation::{Arrival, Consumers, Failure, Restart, Role, Situation, Sqs};

const SEND: Situation = Situation {
    name: "",
    role: Role::Send,
    fifo_groups: None,
    max_attempts: None,
    messages: 1_000,
    arrival: Arrival::Backlog,
    concurrency: 1_000,
    round_trip: millis(100),
    sqs: Sqs::Healthy,
    trade_off: None,
};

const CONSUME: Situation = Situation {
    role: Role::Consume(ONE_CONSUMER),
    concurrency: 20,
    round_trip: millis(20),
    ..SEND
};

const CONSUME_FIFO: Situation = Situation {
    fifo_groups: Some(20),
    max_attempts: Some(5),
    messages: 400,
    concurrency: 10,
    ..CONSUME
};

const ONE_CONSUMER: Consumers = Consumers {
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
            failure: Some(Failure::BadMessage { number: 45 }),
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
        trade_off: Some(TradeOff::FifoWithoutBatches),
        ..CONSUME_FIFO
    },
    Situation {
        name: "FIFO: restart, no redrive",
        fifo_groups: Some(1),
        max_attempts: None,
        messages: 50,
        trade_off: Some(TradeOff::FifoWithoutBatches),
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
            failure: Some(Failure::BadMessage { number: 45 }),
            fifo_batches: true,
            ..ONE_CONSUMER
        }),
        ..CONSUME_FIFO
    },
];

pub(super) fn rows() -> Vec<Situation> {
    [SENDING, CONSUMING, CONSUMING_FIFO].concat()
}

const fn millis(count: u64) -> Duration {
    Duration::from_millis(count)
}

const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}
