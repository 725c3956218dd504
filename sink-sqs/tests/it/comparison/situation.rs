//! The terms in which the table describes a situation. Times count from the start of a run.

use std::time::Duration;

use super::bounds::TradeOff;

/// One row of the table. The library and the loop get the same settings.
#[derive(Clone, Copy)]
pub(super) struct Situation {
    pub(super) name: &'static str,
    pub(super) role: Role,
    /// The number of groups on a FIFO queue, or `None` for a standard queue.
    pub(super) fifo_groups: Option<u32>,
    /// The attempts that the queue's redrive policy allows, if it has one.
    pub(super) max_attempts: Option<u32>,
    pub(super) messages: u32,
    pub(super) arrival: Arrival,
    /// The number of messages being sent at once, or of each consumer's handlers.
    pub(super) concurrency: u32,
    pub(super) round_trip: Duration,
    pub(super) sqs: Sqs,
    pub(super) trade_off: Option<TradeOff>,
}

impl Situation {
    /// Messages are numbered from zero, and the groups take turns.
    pub(super) fn group_of(&self, number: u32) -> Option<u32> {
        self.fifo_groups.map(|groups| number % groups)
    }

    pub(super) fn arrival_of(&self, number: u32) -> Duration {
        match self.arrival {
            Arrival::Backlog => Duration::ZERO,
            Arrival::Burst { at } => at,
            Arrival::Trickle { interval } => interval * (number + 1),
        }
    }
}

#[derive(Clone, Copy)]
pub(super) enum Role {
    Send,
    Consume(Consumers),
}

/// When the application has a message to send, or the queue has it to deliver.
#[derive(Clone, Copy)]
pub(super) enum Arrival {
    Backlog,
    Burst { at: Duration },
    Trickle { interval: Duration },
}

/// How the service behaves. A request that fails has no effect.
#[derive(Clone, Copy)]
pub(super) enum Sqs {
    Healthy,
    /// Each receive has a random limit in this range.
    ShortResponses {
        min: u64,
        max: u64,
    },
    /// One request gets HTTP 500.
    OneError {
        after_requests: u64,
    },
    /// Requests get HTTP 500 at regular intervals.
    Errors {
        one_in: u64,
    },
    Throttling {
        requests_per_second: u32,
    },
    /// Every request gets HTTP 503.
    Outage {
        from: Duration,
        until: Duration,
    },
}

#[derive(Clone, Copy)]
pub(super) struct Consumers {
    pub(super) count: u32,
    /// A handler takes 0.5 to 1.5 times this long, depending on its message.
    pub(super) handler_time: Duration,
    pub(super) failure: Option<Failure>,
    /// The delay after a message's first failure. It doubles with each attempt.
    pub(super) retry_delay: Duration,
    pub(super) restart: Option<Restart>,
    /// Applies to the library. The loop has no breaker.
    pub(super) breaker: bool,
    /// Applies to the library. The loop always uses batches.
    pub(super) fifo_batches: bool,
}

/// Which calls of the handler fail.
#[derive(Clone, Copy)]
pub(super) enum Failure {
    BadMessage { number: u32 },
    FirstConsumer,
    Outage { from: Duration, until: Duration },
}

/// How a consumer ends. Its replacement starts at the same moment.
#[derive(Clone, Copy)]
pub(super) enum Restart {
    Graceful {
        at: Duration,
    },
    /// Its future is dropped, as by `select!`.
    Dropped {
        at: Duration,
    },
}
