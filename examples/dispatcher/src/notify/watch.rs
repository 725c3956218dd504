//! Decides from a series of observations when a problem opens, rises, spreads and resolves.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::time::Duration;

use dispatch_api::message::EnvelopeId;
use serde::{Deserialize, Serialize};

use super::ending::{self, Remainder};
use super::notice::{Event, Notice, Topic};
use super::roles::{Name, Role};
use super::scopes;
use super::spread::{Affected, Changes, affected_by};
use crate::status::text::names;
use crate::status::{Level, Problem, ProblemKind as Kind};

/// Observations that are further apart do not show that anything has lasted.
const MAX_GAP: Duration = Duration::from_secs(30);
/// A node that has just started needs some attempts to see that a sink still fails.
const WARM_UP: Duration = Duration::from_secs(10);
/// Dead letters stay until someone acts, so further ones are reported, at most this often.
const REMINDER_INTERVAL_MS: i64 = 3_600_000;
/// A problem that spreads is sent again at most this often, or every five `after` if that is less.
const SPREAD_INTERVAL: Duration = Duration::from_secs(300);
/// More topics that open in one round probably have one cause, and share a message.
const MAX_SEPARATE: usize = 3;
/// These bound the size of the stored book.
const MAX_STORED_NAMES: usize = 100;
const MAX_AFFECTED: usize = 5_000;

/// Precedes the id of the next outage among the names of the sinks, where earlier releases ignore it.
const OUTAGE_KEY: &str = "(outage) ";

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
    pub(super) role_of: &'a dyn Fn(Name<'_>) -> Role,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "BySink", into = "BySink")]
pub(super) struct Book {
    /// The last notice of each topic. A notice is replaced only after it was sent, so a failing sink
    /// accumulates nothing.
    pub(super) sinks: BySink,
    /// The `problem_id` of the store's next outage, during which the nodes cannot agree on one.
    pub(super) outage_id: Option<EnvelopeId>,
}

type BySink = BTreeMap<String, Vec<Notice>>;

impl From<BySink> for Book {
    fn from(mut sinks: BySink) -> Self {
        let outage_id = sinks
            .keys()
            .find_map(|key| key.strip_prefix(OUTAGE_KEY)?.parse().ok());
        sinks.retain(|key, _| !key.starts_with(OUTAGE_KEY));
        Self { sinks, outage_id }
    }
}

impl From<Book> for BySink {
    fn from(mut book: Book) -> Self {
        let key = book.outage_id.map(|id| format!("{OUTAGE_KEY}{id}"));
        book.sinks.extend(key.map(|key| (key, Vec::new())));
        book.sinks
    }
}

impl Book {
    pub(super) fn notices(&self) -> impl Iterator<Item = &Notice> {
        self.sinks.values().flatten()
    }

    /// The oldest notice that this sink has yet to receive.
    pub(super) fn next_for(&self, sink: &str) -> Option<&Notice> {
        let notices = self.sinks.get(sink)?.iter();
        notices.filter(|it| !it.is_sent).min_by_key(|it| it.at)
    }

    /// Records that these notices were sent, which ends the problems that they resolve.
    pub(super) fn mark_sent(&mut self, ids: &HashSet<EnvelopeId>) {
        for notices in self.sinks.values_mut() {
            for notice in notices.iter_mut() {
                notice.is_sent |= ids.contains(&notice.id);
            }
            notices.retain(|notice| !(notice.is_sent && notice.event == Event::Resolved));
        }
        self.sinks.retain(|_, notices| !notices.is_empty());
    }
}

/// The timers of one node for one book.
#[derive(Default)]
pub(super) struct Watch {
    observed_at: Duration,
    present: BTreeMap<Topic, Presence>,
    /// By the id of an `opened` notice.
    announced: HashMap<EnvelopeId, Timers>,
    /// The `problem_id` of the next problem, if the nodes have agreed on one.
    pub(super) agreed_id: Option<EnvelopeId>,
}

struct Presence {
    since: Duration,
    critical_since: Option<Duration>,
}

#[derive(Default)]
struct Timers {
    /// False for a problem that only another process has seen.
    was_seen: bool,
    absent_since: Option<Duration>,
    changes: Changes,
}

/// The problems of one topic.
struct Group<'a> {
    worst: &'a Problem,
    /// Those that reach the level of the rules.
    members: Vec<&'a Problem>,
    /// By the members.
    affected: BTreeSet<Affected>,
}

impl Group<'_> {
    /// The worst problem. An outage also lists the sinks and tenants of the others, as far as they
    /// fit, because each of them can keep it open.
    fn subject(&self) -> Problem {
        let mut subject = self.worst.clone();
        subject.truncate(MAX_STORED_NAMES);
        for &member in self.members.iter().filter(|it| it.is_of_delivery()) {
            let mut member = member.clone();
            member.truncate(MAX_STORED_NAMES - subject.sinks.len().max(subject.tenants.len()));
            subject.include(&member);
        }
        subject
    }
}

impl Watch {
    /// Adds the notices that are due to `book`. `is_known` tells whether `observed` would include a
    /// topic if it were present.
    pub(super) fn observe(
        &mut self,
        context: &Context<'_>,
        observed: &[Problem],
        is_known: impl Fn(&Topic) -> bool,
        book: &mut Book,
    ) {
        if context.now - self.observed_at > MAX_GAP {
            self.present.clear();
            self.announced.clear();
        }
        self.observed_at = context.now;

        // Nothing keeps the timers of a sink current while a reload has removed it.
        let watched = context
            .rules
            .sinks
            .iter()
            .filter_map(|it| book.sinks.get(it));
        let open = Vec::from_iter(watched.flatten());
        let watched = HashSet::<EnvelopeId>::from_iter(open.iter().map(|notice| notice.id));
        self.announced.retain(|id, _| watched.contains(id));

        let is_timed = |topic: &Topic| self.present.contains_key(topic);
        let mut problems = scopes::assign(
            observed,
            &open,
            context.rules.level,
            context.role_of,
            is_timed,
        );
        problems.sort_by_key(|problem| (Reverse(problem.level), problem.kind));
        let mut groups = BTreeMap::new();
        for problem in &problems {
            let group = groups.entry(problem.topic()).or_insert_with(|| Group {
                worst: problem,
                members: Vec::new(),
                affected: BTreeSet::new(),
            });
            if problem.level >= context.rules.level {
                group.members.push(problem);
                let room = MAX_AFFECTED - group.affected.len();
                group
                    .affected
                    .extend(affected_by(problem).into_iter().rev().take(room));
            }
        }

        self.present
            .retain(|topic, _| groups.contains_key(topic) || !is_known(topic));
        for group in groups.values() {
            self.record_presence(context.now, group.worst);
        }

        let paused = ending::paused(observed);
        for sink in &context.rules.sinks {
            let stored = book.sinks.remove(sink).unwrap_or_default().into_iter();
            let mut notices = BTreeMap::from_iter(stored.map(|it| (it.subject.topic(), it)));
            continue_throttles(&mut notices, &groups);
            for (topic, notice) in &mut notices {
                let rest = Remainder::of(notice, observed, &paused, context.role_of);
                self.resolve(context, &problems, &rest, is_known(topic), notice);

                let mut current = rest.affected;
                current.extend(
                    groups
                        .get(topic)
                        .into_iter()
                        .flat_map(|it| it.affected.iter().cloned()),
                );
                if rest.keeps_open || groups.contains_key(topic) {
                    self.record_changes(context, &current, is_known(topic), notice);
                }
            }
            drop_partial_resolutions(&mut notices);

            let mut batches = BTreeMap::<_, Vec<Notice>>::new();
            for (topic, group) in &groups {
                let is_own_failure =
                    topic.kind == Kind::NotificationFailing && topic.scope.as_ref() == Some(sink);
                let last = notices.get(topic);
                if !is_own_failure && let Some(notice) = self.open(context, group, last) {
                    let key = (
                        group.worst.kind,
                        group.worst.level,
                        topic.scope.is_some(),
                        last.map(|it| it.problem_id),
                    );
                    batches.entry(key).or_default().push(notice);
                }
            }
            for mut batch in batches.into_values() {
                if batch.len() > MAX_SEPARATE {
                    merge(&mut batch);
                }
                notices.extend(batch.into_iter().map(|it| (it.subject.topic(), it)));
            }
            if !notices.is_empty() {
                book.sinks
                    .insert(sink.clone(), notices.into_values().collect());
            }
        }
    }

    fn record_presence(&mut self, now: Duration, problem: &Problem) {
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
    pub(super) fn has_lasted(&self, context: &Context<'_>, topic: &Topic, level: Level) -> bool {
        let since = self.present.get(topic).and_then(|presence| match level {
            Level::Critical => presence.critical_since,
            _ => Some(presence.since),
        });
        since.is_some_and(|since| context.now - since >= context.rules.after)
    }

    /// Also forgets those that have recovered, so that their next failure is reported.
    fn record_changes(
        &mut self,
        context: &Context<'_>,
        current: &BTreeSet<Affected>,
        is_known: bool,
        notice: &mut Notice,
    ) {
        if notice.event == Event::Resolved || !notice.is_sent {
            return;
        }
        let now = context.now;
        let reported = notice.reported.get_or_insert_with(|| current.clone());
        let changes = &mut self.announced.entry(notice.id).or_default().changes;

        let recovery = context.rules.after.max(WARM_UP);
        reported.retain(|it| {
            !is_known || current.contains(it) || !changes.has_lasted(it, now, recovery)
        });
        changes.record(now, reported, current);
    }

    /// Whether it has affected an unreported name for long enough, and may be sent again.
    fn has_spread(&self, context: &Context<'_>, group: &Group<'_>, last: &Notice) -> bool {
        let (now, after) = (context.now, context.rules.after);
        let interval = SPREAD_INTERVAL.min(5 * after).as_millis() as i64;
        // The outage of a whole sink does not wait behind that of a tenant.
        let is_allowed =
            context.unix_ms - last.at >= interval || group.worst.kind < last.subject.kind;

        // An incident that is about to end does not spread. If anything remains, it opens its own.
        let timers = self.announced.get(&last.id);
        let timers = timers.filter(|it| is_allowed && it.absent_since.is_none());
        let mut affected = group.affected.iter();
        timers.is_some_and(|it| affected.any(|name| it.changes.has_lasted(name, now, after)))
    }

    fn open(
        &mut self,
        context: &Context<'_>,
        group: &Group<'_>,
        last: Option<&Notice>,
    ) -> Option<Notice> {
        let problem = group.worst;
        let has_lasted = |level| self.has_lasted(context, &problem.topic(), level);
        let is_due = match last {
            None => has_lasted(context.rules.level),
            Some(last) if !last.is_sent => false,
            Some(last) if last.subject.level < problem.level => has_lasted(problem.level),
            Some(_) if !has_lasted(context.rules.level) => false,
            // They spread with an outage, which has its own notifications.
            Some(last) if problem.kind == Kind::DeadLetters => {
                problem.count > last.lowest_count
                    && context.unix_ms - last.at >= REMINDER_INTERVAL_MS
            }
            Some(last) => self.has_spread(context, group, last),
        };
        if !is_due {
            return None;
        }

        let earlier = last.filter(|last| last.subject.level >= problem.level);
        let (label, known) = match earlier {
            Some(last) => ("Newly", last.reported.clone().unwrap_or_default()),
            None => ("Also", affected_by(problem)),
        };
        let others = BTreeSet::from_iter(group.affected.difference(&known).map(|it| &it.name));
        let mut subject = group.subject();
        if !others.is_empty() {
            subject.summary += &format!(" {label} affected: {}.", names(&others, others.len()));
        }

        // A newly affected member may have another cause than the worst one.
        let mut members = group.members.iter();
        if earlier.is_some()
            && let Some(new) = members.find(|it| !affected_by(it).is_subset(&known))
        {
            subject.advice.clone_from(&new.advice);
            subject.command.clone_from(&new.command);
        }

        // Those that are paused still belong to it.
        let mut reported = last.and_then(|it| it.reported.clone()).unwrap_or_default();
        reported.extend(group.affected.iter().cloned());

        let id = (context.new_id)();
        self.announced.entry(id).or_default().was_seen = true;
        Some(Notice {
            id,
            problem_id: last
                .map(|last| last.problem_id)
                .or(self.agreed_id)
                .unwrap_or(id),
            event: Event::Opened,
            at: context.unix_ms,
            subject,
            lowest_count: problem.count,
            reported: Some(reported),
            is_sent: false,
        })
    }

    fn resolve(
        &mut self,
        context: &Context<'_>,
        problems: &[Problem],
        rest: &Remainder,
        is_known: bool,
        notice: &mut Notice,
    ) {
        if notice.event == Event::Resolved {
            return;
        }
        let timers = self.announced.entry(notice.id).or_default();
        let current = problems
            .iter()
            .find(|it| notice.subject.is_continued_by(it));
        if let Some(current) = current.filter(|it| it.kind == Kind::DeadLetters) {
            notice.lowest_count = notice.lowest_count.min(current.count);
        }
        if current.is_some() || rest.keeps_open {
            timers.was_seen = true;
            timers.absent_since = None;
            return;
        }

        if !is_known || !notice.is_sent {
            return;
        }
        let required = match timers.was_seen {
            true => context.rules.after,
            false => context.rules.after.max(WARM_UP),
        };
        if context.now - *timers.absent_since.get_or_insert(context.now) >= required {
            let reason = ending::explain(&notice.subject, problems, context.role_of);
            notice.subject.summary.extend(reason);
            notice.id = (context.new_id)();
            notice.event = Event::Resolved;
            notice.at = context.unix_ms;
            notice.is_sent = false;
        }
    }
}

/// Moves the notice of a throttle that has become an outage to that topic, so that both are one problem.
fn continue_throttles(notices: &mut BTreeMap<Topic, Notice>, groups: &BTreeMap<Topic, Group<'_>>) {
    for (topic, group) in groups {
        let throttle = Topic {
            kind: Kind::SinkThrottled,
            ..topic.clone()
        };
        let has_worsened = |it: &Notice| it.is_sent && it.subject.has_worsened_to(group.worst);
        if notices.get(&throttle).is_some_and(has_worsened)
            && !groups.contains_key(&throttle)
            && !notices.contains_key(topic)
            && let Some(mut notice) = notices.remove(&throttle)
        {
            notice.subject.kind = Kind::SinkFailing;
            notices.insert(topic.clone(), notice);
        }
    }
}

/// Makes these notices one problem, of which only the first notice is sent. Each keeps its topic, so
/// that it can end and open again on its own.
fn merge(batch: &mut [Notice]) {
    let first = batch[0].clone();
    let mut whole = scopes::combine(&Vec::from_iter(batch.iter().map(|it| &it.subject)));
    whole.truncate(MAX_STORED_NAMES);
    batch[0].subject.clone_from(&whole);

    for notice in batch {
        notice.problem_id = first.problem_id;
        notice.is_sent = notice.id != first.id;
        let subject = &mut notice.subject;
        subject.summary.clone_from(&whole.summary);
        subject.count = whole.count;
        (subject.sink, subject.source_id, subject.tenant_id) = (None, None, None);
    }
}

/// A merged problem is resolved once, when the last of its topics ends.
fn drop_partial_resolutions(notices: &mut BTreeMap<Topic, Notice>) {
    let opened = notices.values().filter(|it| it.event == Event::Opened);
    let mut covered = HashSet::<EnvelopeId>::from_iter(opened.map(|it| it.problem_id));
    notices.retain(|_, it| it.event == Event::Opened || covered.insert(it.problem_id));
}
