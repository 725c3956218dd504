//! Derives a situation from a seed. The fields are independent, except that the number of messages
//! is capped so that a run stays short.

use fastrand::Rng;

use super::situation::{
    Action, Api, Arrival, Consumers, Cut, Ending, Failure, Point, Requests, Restart, Role, Shift,
    Situation, Sqs, millis, seconds,
};

const MAX_TOTAL_BYTES: u32 = 2_000_000;

struct Draw(Rng);

pub(super) fn situation(seed: u64) -> Situation {
    let mut draw = Draw(Rng::with_seed(seed).fork());
    let is_sending = draw.one_of([true, false, false]);

    let mut row = Situation {
        name: "drawn",
        role: match is_sending {
            true => Role::Send {
                senders: draw.one_of([1, 1, 2, 3]),
            },
            false => Role::Consume(draw.consumers()),
        },
        fifo_groups: Some(draw.one_of([0, 0, 1, 1, 4, 4, 20, 100])).filter(|groups| *groups > 0),
        is_high_throughput: draw.one_of([false, false, true]),
        is_named: draw.0.bool(),
        max_attempts: draw.one_of([None, Some(3), Some(5), Some(5)]),
        visibility: seconds(draw.one_of([30, 30, 120])),
        messages: match is_sending {
            true => draw.one_of([100, 500, 2_500]),
            false => draw.one_of([50, 200, 400]),
        },
        body_bytes: draw.one_of([10, 1_000, 10_000]),
        arrival: draw.arrival(),
        concurrency: match is_sending {
            true => draw.one_of([1, 10, 10, 50, 200, 1_000]),
            false => draw.one_of([10, 20, 50]),
        },
        round_trip: millis(draw.one_of([6, 20, 50, 100])),
        spread: draw.one_of([0.0, 0.3, 0.7]),
        shift: draw.shift(),
        uplink_kbit: draw.one_of([None, None, Some(10_000), Some(1_000)]),
        cut: draw.cut(is_sending),
        is_realistic: true,
        sqs: draw.sqs(),
        trade_off: None,
    };

    // A new draw comes last, so that each seed keeps its other fields.
    if let Role::Consume(consumers) = &mut row.role
        && consumers.api == Api::Receive
    {
        consumers.api = draw.one_of([Api::Receive, Api::ReceiveOnce]);
    }

    row.messages = row.messages.min(MAX_TOTAL_BYTES / row.body_bytes);
    row.messages = row.messages.min(100 * row.concurrency);
    if let Arrival::Trickle { interval } = row.arrival {
        let in_time = seconds(30).div_duration_f32(interval) as u32;
        row.messages = row.messages.min(in_time);
    }
    row
}

impl Draw {
    fn one_of<T, const N: usize>(&mut self, choices: [T; N]) -> T {
        self.0.choice(choices).unwrap()
    }

    fn arrival(&mut self) -> Arrival {
        // Most trouble begins in the first seconds, and a late burst would miss it.
        let at = seconds(self.one_of([1, 30]));
        let interval = millis(self.one_of([1, 2, 2, 20, 200]));
        let trickle = Arrival::Trickle { interval };
        let (backlog, burst) = (Arrival::Backlog, Arrival::Burst { at });
        self.one_of([backlog, backlog, burst, trickle, trickle])
    }

    fn shift(&mut self) -> Option<Shift> {
        let at = millis(self.one_of([50, 300, 2_000]));
        let (rises, falls) = (Some(Shift::Rises { at }), Some(Shift::Falls { at }));
        self.one_of([None, None, rises, rises, falls])
    }

    fn cut(&mut self, is_sending: bool) -> Option<Cut> {
        // Counting by action gives both programs the same trouble.
        let action = match is_sending {
            true => Action::Send,
            false => self.one_of([Action::Receive, Action::Delete, Action::ChangeVisibility]),
        };
        let one = Requests::One {
            action: Some(action),
            index: self.one_of([0, 0, 1, 4]),
        };
        let during = Point::During(millis(self.0.u64(..5_000)));

        let cut = Cut {
            requests: self.one_of([one, one, one, one, one, Requests::Random { one_in: 30 }]),
            point: self.one_of([Point::Before, during, Point::After]),
            ending: self.one_of([Ending::Reset, Ending::Silence, Ending::Error]),
        };
        self.0.bool().then_some(cut)
    }

    fn sqs(&mut self) -> Sqs {
        let from = millis(self.0.u64(..3_000));
        let until = from + seconds(8);
        let throttling = Sqs::Throttling {
            requests_per_second: self.one_of([40, 150]),
        };

        let errors = Sqs::Errors { one_in: 30 };
        let trouble = self.one_of([errors, throttling, Sqs::Outage { from, until }]);
        // One kind of trouble often hides the effect of another.
        self.one_of([Sqs::Healthy, Sqs::Healthy, Sqs::Healthy, trouble])
    }

    fn consumers(&mut self) -> Consumers {
        let at = millis(self.0.u64(200..2_000));
        let (graceful, dropped) = (Restart::Graceful { at }, Restart::Dropped { at });
        let restart = self.one_of([graceful, graceful, graceful, dropped]);

        Consumers {
            api: self.one_of([Api::Consumer, Api::Consumer, Api::Consumer, Api::Receive]),
            count: self.one_of([1, 1, 2, 3]),
            handler_time: millis(self.one_of([2, 10, 100, 300])),
            failure: self.failure(),
            retry_delay: seconds(self.one_of([1, 1, 1, 5, 30])),
            restart: self.0.bool().then_some(restart),
            breaker: self.one_of([true, true, false]),
            fifo_batches: self.0.bool(),
        }
    }

    fn failure(&mut self) -> Option<Failure> {
        let bad = Failure::BadMessages {
            first: self.0.u32(..40),
            count: self.one_of([1, 10]),
        };
        let from = millis(self.0.u64(100..1_000));
        let until = from + seconds(self.one_of([20, 120, 120]));
        let outage = Failure::Outage { from, until };
        let once = Failure::FirstAttempts { one_in: 25 };

        let failure = self.one_of([bad, once, outage, outage, outage, Failure::FirstConsumer]);
        self.0.bool().then_some(failure)
    }
}
