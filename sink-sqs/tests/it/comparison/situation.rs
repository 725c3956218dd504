//! The terms that describe a situation. Times count from the start of a run.

use std::time::Duration;

use super::bounds::TradeOff;

/// A row of the table, or the draw of a seed. The library and the loop get the same settings.
#[derive(Clone, Copy, Debug)]
pub(super) struct Situation {
    pub(super) name: &'static str,
    pub(super) role: Role,
    /// The number of groups on a FIFO queue, or `None` for a standard queue.
    pub(super) fifo_groups: Option<u32>,
    /// Whether a FIFO queue is exempt from the quota of the realistic mode.
    pub(super) is_high_throughput: bool,
    /// Whether the program knows only the queue's name.
    pub(super) is_named: bool,
    /// The attempts that the queue's redrive policy allows, if it has one.
    pub(super) max_attempts: Option<u32>,
    pub(super) visibility: Duration,
    pub(super) messages: u32,
    pub(super) body_bytes: u32,
    pub(super) arrival: Arrival,
    /// Each process's concurrent sends, its handlers, or the `max` of its calls of `receive`.
    pub(super) concurrency: u32,
    /// The median of a log-normal distribution.
    pub(super) round_trip: Duration,
    /// The standard deviation of the latency's logarithm.
    pub(super) spread: f64,
    pub(super) shift: Option<Shift>,
    /// The kilobits per second that all requests share.
    pub(super) uplink_kbit: Option<u32>,
    pub(super) cut: Option<Cut>,
    /// Whether the server runs in its realistic mode.
    pub(super) is_realistic: bool,
    pub(super) sqs: Sqs,
    pub(super) trade_off: Option<TradeOff>,
}

impl Situation {
    /// Messages are numbered from zero, and the groups take turns.
    pub(super) fn group_of(&self, number: u32) -> Option<u32> {
        self.fifo_groups.map(|groups| number % groups)
    }

    /// Messages with the same key must have the same sender.
    pub(super) fn key_of(&self, number: u32) -> u32 {
        self.group_of(number).unwrap_or(number)
    }

    pub(super) fn consumers(&self) -> Option<Consumers> {
        match self.role {
            Role::Send { .. } => None,
            Role::Consume(consumers) => Some(consumers),
        }
    }

    /// If the consumers have a breaker and FIFO batches, returns the situation without the batches.
    pub(super) fn with_breaker_but_no_batches(mut self) -> Option<Self> {
        let mut consumers = self.consumers()?;
        let has_batches = std::mem::take(&mut consumers.fifo_batches) && self.fifo_groups.is_some();
        self.role = Role::Consume(consumers);
        (has_batches && consumers.has_breaker()).then_some(self)
    }

    pub(super) fn arrival_of(&self, number: u32) -> Duration {
        match self.arrival {
            Arrival::Backlog => Duration::ZERO,
            Arrival::Burst { at } => at,
            Arrival::Trickle { interval } => interval * (number + 1),
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Role {
    Send { senders: u32 },
    Consume(Consumers),
}

/// When the application has a message to send, or the queue has it to deliver.
#[derive(Clone, Copy, Debug)]
pub(super) enum Arrival {
    Backlog,
    Burst { at: Duration },
    Trickle { interval: Duration },
}

/// The latency is a tenth of the round trip before it rises, or after it falls.
#[derive(Clone, Copy, Debug)]
pub(super) enum Shift {
    Rises { at: Duration },
    Falls { at: Duration },
}

/// A failure of the network, or of a proxy in it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cut {
    pub(super) requests: Requests,
    pub(super) point: Point,
    pub(super) ending: Ending,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Requests {
    /// `index` counts the requests of one action, or of all.
    One {
        action: Option<Action>,
        index: usize,
    },
    Until(Duration),
    Random {
        one_in: u32,
    },
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Action {
    Send,
    Receive,
    Delete,
    ChangeVisibility,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Point {
    /// The request does not reach SQS.
    Before,
    /// This long after the request has reached SQS, or at its response if that is sooner.
    During(Duration),
    /// The response is lost.
    After,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Ending {
    Reset,
    Silence,
    /// HTTP 500.
    Error,
}

/// How the service behaves. A request that fails has no effect.
#[derive(Clone, Copy, Debug)]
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

#[derive(Clone, Copy, Debug)]
pub(super) struct Consumers {
    pub(super) api: Api,
    pub(super) count: u32,
    /// A handler takes 0.5 to 1.5 times this long, depending on its message.
    pub(super) handler_time: Duration,
    pub(super) failure: Option<Failure>,
    /// The delay after a message's first failure. It doubles with each attempt.
    pub(super) retry_delay: Duration,
    pub(super) restart: Option<Restart>,
    /// Applies to a `Consumer`. The loop has no breaker.
    pub(super) breaker: bool,
    /// Without it, the loop takes one message of a FIFO queue at a time.
    pub(super) fifo_batches: bool,
}

impl Consumers {
    pub(super) fn has_breaker(&self) -> bool {
        self.breaker && self.api == Api::Consumer
    }
}

/// How the application uses the library.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Api {
    Consumer,
    /// A loop around `SqsQueue::receive`.
    Receive,
    /// A loop around `SqsQueue::receive_once`.
    ReceiveOnce,
}

/// Which calls of the handler fail.
#[derive(Clone, Copy, Debug)]
pub(super) enum Failure {
    /// Consecutive messages fail until they are dead-lettered or, without redrive, three times.
    BadMessages {
        first: u32,
        count: u32,
    },
    FirstAttempts {
        one_in: u32,
    },
    /// The first of several consumers.
    FirstConsumer,
    Outage {
        from: Duration,
        until: Duration,
    },
}

/// How a consumer ends. Its replacement starts at the same moment.
#[derive(Clone, Copy, Debug)]
pub(super) enum Restart {
    Graceful {
        at: Duration,
    },
    /// Its future is dropped, as by `select!`.
    Dropped {
        at: Duration,
    },
}

pub(super) const fn millis(count: u64) -> Duration {
    Duration::from_millis(count)
}

pub(super) const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}
