//! Decides from a series of observations when a problem opens, rises and resolves.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::Duration;

use dispatch_api::message::EnvelopeId;
use serde::{Deserialize, Serialize};

use super::notice::{Event, Notice, Subject, Topic};
use crate::admin::types::Level;

/// Observations that are further apart do not show that anything has lasted.
const MAX_GAP: Duration = Duration::from_secs(30);
/// A node that has just started needs some attempts to see that a sink still fails.
const WARM_UP: Duration = Duration::from_secs(10);

/// The settings of `[notify]`.
#[derive(Clone, Debug)]
pub(super) struct Rules {
    pub(super) sinks: Vec<String>,
    pub(super) level: Level,
    pub(super) after: Duration,
}

/// What a decision depends on besides the observations.
pub(super) struct Context<'a> {
    pub(super) rules: &'a Rules,
    /// Monotonic, from any origin.
    pub(super) now: Duration,
    pub(super) unix_ms: i64,
    pub(super) new_id: &'a dyn Fn() -> EnvelopeId,
}

/// The last notice of each topic, by sink. A notice is replaced only after it was sent, so a failing
/// sink accumulates nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Book(pub(super) BTreeMap<String, BTreeMap<Topic, Notice>>);

impl Book {
    pub(super) fn notices(&self) -> impl Iterator<Item = &Notice> {
        self.0.values().flat_map(BTreeMap::values)
    }

    /// The oldest notice that this sink has yet to receive.
    pub(super) fn next_for(&self, sink: &str) -> Option<&Notice> {
        let notices = self.0.get(sink)?.values();
        notices.filter(|it| !it.is_sent).min_by_key(|it| it.at)
    }

    /// Records that these notices were sent, which ends the problems that they resolve.
    pub(super) fn mark_sent(&mut self, ids: &HashSet<EnvelopeId>) {
        for notices in self.0.values_mut() {
            for notice in notices.values_mut() {
                notice.is_sent |= ids.contains(&notice.id);
            }
            notices.retain(|_, notice| !(notice.is_sent && notice.event == Event::Resolved));
        }
        self.0.retain(|_, notices| !notices.is_empty());
    }
}

/// The timers of one node for one book.
#[derive(Default)]
pub(super) struct Watch {
    observed_at: Duration,
    present: BTreeMap<Topic, Presence>,
    /// By the id of an `opened` notice.
    announced: HashMap<EnvelopeId, Absence>,
}

struct Presence {
    since: Duration,
    critical_since: Option<Duration>,
}

#[derive(Default)]
struct Absence {
    /// False for a problem that only another process has seen.
    was_seen: bool,
    since: Option<Duration>,
}

impl Watch {
    /// Adds the notices that are due to `book`. `is_known` tells whether `problems` would include a
    /// topic if it were present.
    pub(super) fn observe(
        &mut self,
        context: &Context<'_>,
        problems: &[Subject],
        is_known: impl Fn(Topic) -> bool,
        book: &mut Book,
    ) {
        if context.now - self.observed_at > MAX_GAP {
            *self = Self::default();
        }
        self.observed_at = context.now;
        // Nothing keeps the timers of a sink current while a reload has removed it.
        let watched = context.rules.sinks.iter().filter_map(|it| book.0.get(it));
        let watched = watched.flat_map(BTreeMap::values).map(|notice| notice.id);
        let watched = HashSet::<EnvelopeId>::from_iter(watched);
        self.announced.retain(|id, _| watched.contains(id));

        let mut problems = Vec::from_iter(problems.iter().filter(|it| it.level >= Level::Warning));
        problems.sort_by_key(|problem| (Reverse(problem.level), problem.kind));
        let mut worst = BTreeMap::new();
        for &problem in &problems {
            worst.entry(problem.topic()).or_insert(problem);
        }
        self.present
            .retain(|topic, _| worst.contains_key(topic) || !is_known(*topic));
        for problem in worst.values() {
            self.record_presence(context.now, problem);
        }

        for sink in &context.rules.sinks {
            let mut notices = book.0.remove(sink).unwrap_or_default();
            for (topic, notice) in &mut notices {
                self.resolve(context, &problems, is_known(*topic), notice);
            }
            for (topic, problem) in &worst {
                if let Some(notice) = self.open(context, problem, notices.get(topic)) {
                    notices.insert(*topic, notice);
                }
            }
            if !notices.is_empty() {
                book.0.insert(sink.clone(), notices);
            }
        }
    }

    fn record_presence(&mut self, now: Duration, problem: &Subject) {
        let presence = self.present.entry(problem.topic()).or_insert(Presence {
            since: now,
            critical_since: None,
        });
        presence.critical_since = match problem.level {
            Level::Critical => presence.critical_since.or(Some(now)),
            _ => None,
        };
    }

    /// Whether the topic has been present at this level or above for long enough.
    pub(super) fn has_lasted(&self, context: &Context<'_>, topic: Topic, level: Level) -> bool {
        let since = self.present.get(&topic).and_then(|presence| match level {
            Level::Critical => presence.critical_since,
            _ => Some(presence.since),
        });
        since.is_some_and(|since| context.now - since >= context.rules.after)
    }

    fn open(
        &mut self,
        context: &Context<'_>,
        problem: &Subject,
        last: Option<&Notice>,
    ) -> Option<Notice> {
        let required = match last {
            None => context.rules.level,
            Some(last) if last.is_sent && last.subject.level < problem.level => problem.level,
            Some(_) => return None,
        };
        if !self.has_lasted(context, problem.topic(), required) {
            return None;
        }
        let id = (context.new_id)();
        self.announced.entry(id).or_default().was_seen = true;
        Some(Notice {
            id,
            problem_id: last.map_or(id, |last| last.problem_id),
            event: Event::Opened,
            at: context.unix_ms,
            subject: problem.clone(),
            is_sent: false,
        })
    }

    fn resolve(
        &mut self,
        context: &Context<'_>,
        problems: &[&Subject],
        is_known: bool,
        notice: &mut Notice,
    ) {
        if notice.event == Event::Resolved {
            return;
        }
        let absence = self.announced.entry(notice.id).or_default();
        if problems.iter().any(|it| notice.subject.is_continued_by(it)) {
            absence.was_seen = true;
            absence.since = None;
            return;
        }
        if !is_known || !notice.is_sent {
            return;
        }
        let required = match absence.was_seen {
            true => context.rules.after,
            false => context.rules.after.max(WARM_UP),
        };
        if context.now - *absence.since.get_or_insert(context.now) >= required {
            notice.id = (context.new_id)();
            notice.event = Event::Resolved;
            notice.at = context.unix_ms;
            notice.is_sent = false;
        }
    }
}
