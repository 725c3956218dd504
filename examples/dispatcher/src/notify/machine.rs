//! The notifications of one node, as a state machine without I/O.
//!
//! In each round, the leader reads the shared book, passes it to [`Machine::plan`] and stores the
//! result. Every node then calls [`Machine::conclude`]. A notice is stored before it is sent, so the
//! next leader continues with the same one, and the other nodes send it if the leader cannot. Only
//! the store's own failure is in a book in memory.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use dispatch_api::ErrorClass;
use dispatch_api::message::EnvelopeId;

use super::notice::{Event, Notice, Topic};
use super::watch::{Book, Context, Watch};
use crate::status::{Level, Problem, ProblemKind as Kind};

const FIRST_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(60);
/// The status reports failed maintenance for some minutes after an outage of the store.
const AFTERMATH_DURATION: Duration = Duration::from_secs(6 * 60);

/// A follower sends a notice that has stayed unsent for this long, plus a step for each older node, so
/// that two followers rarely send it at once.
const STAND_IN_AFTER: Duration = Duration::from_secs(15);
const STAND_IN_STEP: Duration = Duration::from_secs(10);

/// How a round ended.
pub(super) enum Round {
    /// This node leads, and the store has this book.
    Led(Book),
    /// Another node leads, and the store had this book.
    Followed {
        book: Book,
        older_nodes: u32,
    },
    /// Another node wrote the book first.
    Overtaken,
    StoreFailed(Box<Problem>),
}

/// A notice to send now. Report its result with [`Machine::finish`].
#[derive(Clone, Debug)]
pub(super) struct Attempt {
    pub(super) sink: String,
    pub(super) notice: Notice,
}

#[derive(Default)]
pub(super) struct Machine {
    shared: Watch,
    store: Watch,
    store_book: Book,
    /// The last time at which the store had been failing for `after`.
    outage_at: Option<Duration>,
    /// The notices that were sent, until their book says so.
    sent: HashSet<EnvelopeId>,
    /// When this node first saw each unsent notice of another node.
    seen_at: HashMap<EnvelopeId, Duration>,
    /// The id of the last outage that this node has resolved.
    spent_id: Option<EnvelopeId>,
    sinks: HashMap<String, SinkState>,
}

#[derive(Default)]
struct SinkState {
    is_in_flight: bool,
    backoff: Duration,
    retry_at: Duration,
}

impl Machine {
    /// The book that should replace `stored`.
    pub(super) fn plan(
        &mut self,
        context: &Context<'_>,
        mut problems: Vec<Problem>,
        stored: &Book,
    ) -> Book {
        let is_aftermath = self
            .outage_at
            .is_some_and(|at| context.now - at < AFTERMATH_DURATION);
        let is_muted = |kind| is_aftermath && kind == Kind::Maintenance;
        problems.retain(|problem| !is_muted(problem.kind));
        let is_complete = !problems
            .iter()
            .any(|it| it.kind == Kind::StatusIncomplete && it.level >= Level::Warning);
        let is_known = |topic: &Topic| is_complete && !is_muted(topic.kind);

        let mut book = self.with_sent(stored);
        book.outage_id.get_or_insert_with(context.new_id);
        self.shared.observe(context, &problems, is_known, &mut book);
        book
    }

    /// `stored` with the notices that this node has sent since, and without a spent outage id.
    pub(super) fn with_sent(&self, stored: &Book) -> Book {
        let mut book = stored.clone();
        book.mark_sent(&self.sent);
        book.outage_id.take_if(|id| Some(*id) == self.spent_id);
        book
    }

    /// Returns at most one attempt for each sink that has none in flight.
    pub(super) fn conclude(&mut self, context: &Context<'_>, round: Round) -> Vec<Attempt> {
        self.store_book.mark_sent(&self.sent);
        if matches!(round, Round::Followed { .. } | Round::Overtaken) {
            self.shared = Watch::default();
        }
        let (mut shared, delay, failure) = match round {
            Round::Led(book) => (Some(book), Duration::ZERO, None),
            Round::Followed { book, older_nodes } => (
                Some(book),
                STAND_IN_AFTER + STAND_IN_STEP * older_nodes,
                None,
            ),
            Round::Overtaken => (None, Duration::ZERO, None),
            Round::StoreFailed(failure) => (None, Duration::ZERO, Some(*failure)),
        };

        if let Some(book) = &mut shared {
            let unsent = book.notices().filter(|it| !it.is_sent).map(|it| it.id);
            let unsent = HashSet::<EnvelopeId>::from_iter(unsent);
            self.sent.retain(|id| unsent.contains(id));
            self.seen_at.retain(|id, _| unsent.contains(id));
            for id in unsent {
                self.seen_at.entry(id).or_insert(context.now);
            }
            book.mark_sent(&self.sent);
            self.store.agreed_id = book.outage_id.or(self.store.agreed_id);
        }

        self.store
            .agreed_id
            .take_if(|id| Some(*id) == self.spent_id);
        self.store
            .observe(context, failure.as_slice(), |_| true, &mut self.store_book);
        if let Some(resolved) = self
            .store_book
            .notices()
            .find(|it| it.event == Event::Resolved)
        {
            self.spent_id = Some(resolved.problem_id);
        }

        let outage = Topic {
            kind: Kind::StoreUnavailable,
            scope: None,
        };
        if self.store.has_lasted(context, &outage, Level::Warning) {
            self.outage_at = Some(context.now);
        }

        let mut attempts = Vec::new();
        for sink in &context.rules.sinks {
            let state = self.sinks.entry(sink.clone()).or_default();
            let own = self.store_book.next_for(sink);
            let other = shared.as_ref().and_then(|book| book.next_for(sink));
            if state.is_in_flight {
                continue;
            }
            if shared.is_some() && own.or(other).is_none() {
                state.backoff = Duration::ZERO;
            }
            let is_due = |it: &&Notice| {
                self.seen_at
                    .get(&it.id)
                    .is_some_and(|at| context.now - *at >= delay)
            };
            if state.retry_at <= context.now
                && let Some(notice) = own.or(other.filter(is_due))
            {
                state.is_in_flight = true;
                attempts.push(Attempt {
                    sink: sink.clone(),
                    notice: notice.clone(),
                });
            }
        }
        attempts
    }

    /// Whether a notice that failed at this sink is still to be sent.
    pub(super) fn is_retrying(&self, sink: &str) -> bool {
        self.sinks
            .get(sink)
            .is_some_and(|state| !state.backoff.is_zero())
    }

    pub(super) fn finish(
        &mut self,
        now: Duration,
        attempt: &Attempt,
        result: Result<(), ErrorClass>,
    ) {
        let state = self.sinks.entry(attempt.sink.clone()).or_default();
        let requested = match result {
            // A notice that the sink will never accept must not block the later ones.
            Ok(()) | Err(ErrorClass::Permanent) => {
                *state = SinkState::default();
                self.sent.insert(attempt.notice.id);
                return;
            }
            Err(ErrorClass::RetryAfter(delay)) => delay,
            Err(_) => Duration::ZERO,
        };
        state.is_in_flight = false;
        state.backoff = (state.backoff * 2).clamp(FIRST_BACKOFF, MAX_BACKOFF);
        state.retry_at = now + state.backoff.max(requested);
    }
}
