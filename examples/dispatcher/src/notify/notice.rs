//! A notification, and the hook that carries it.

use std::collections::BTreeSet;

use dispatch_api::Envelope;
use dispatch_api::message::EnvelopeId;
use dispatch_api::plugin::HostServices;
use serde::{Deserialize, Serialize};

use super::roles::{Name, names_in};
use super::spread::Affected;
use crate::status::{Level, Problem, ProblemKind as Kind};

/// The source of these hooks in messages and templates.
const SOURCE_ID: &str = "dispatcher";
const TEST_EVENT_TYPE: &str = "notification.test";

/// The problems that have one cause, and therefore share a notification.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Topic {
    pub(super) kind: Kind,
    pub(super) scope: Option<String>,
}

impl Problem {
    pub(super) fn topic(&self) -> Topic {
        let kind = match self.kind {
            // One outage passes through several of these.
            Kind::SinkFailing | Kind::TenantsFailing | Kind::NodeFailing | Kind::BlockedKeys => {
                Kind::SinkDown
            }
            kind => kind,
        };
        Topic {
            kind,
            scope: self.scope.clone(),
        }
    }

    /// The sink or source of its scope.
    pub(super) fn owner(&self) -> Option<Name<'_>> {
        self.scope.as_deref().map(match self.kind {
            Kind::Rejections | Kind::Quarantine => Name::Source,
            _ => Name::Sink,
        })
    }

    /// Whether a destination does not take hooks.
    pub(super) fn is_of_delivery(&self) -> bool {
        matches!(self.topic().kind, Kind::SinkDown | Kind::SinkThrottled)
    }

    /// Whether a sink or source fails. A pause or a backlog is no failure.
    pub(super) fn is_failure(&self) -> bool {
        self.is_of_delivery()
            || matches!(
                (self.kind, self.level),
                (Kind::Rejections | Kind::NotificationFailing, _)
                    | (Kind::Quarantine, Level::Critical)
            )
    }

    /// Whether this is a throttle that has become the outage `current`.
    pub(super) fn has_worsened_to(&self, current: &Self) -> bool {
        self.kind == Kind::SinkThrottled
            && (current.topic().kind, current.level) == (Kind::SinkDown, Level::Critical)
            && !self.tenants.is_disjoint(&current.tenants)
    }

    /// Whether `current` shows that this problem is not over.
    pub(super) fn is_continued_by(&self, current: &Self) -> bool {
        if self.scope != current.scope || self.is_failure() && !current.is_failure() {
            return false;
        }
        // Requests that reach no source, such as a deleted one, say nothing about these sources.
        if self.kind == Kind::Rejections && !self.sources.is_empty() && current.sources.is_empty() {
            return false;
        }

        if self.topic().kind != Kind::SinkDown {
            return self.kind == current.kind || self.has_worsened_to(current);
        }

        let is_mild = self.level < Level::Critical;
        let is_same = !self.sinks.is_disjoint(&current.sinks)
            && (self.kind != Kind::TenantsFailing || !self.tenants.is_disjoint(&current.tenants));
        match current.kind {
            Kind::SinkDown => true,
            Kind::SinkThrottled => is_same,
            // After a restart, a sink that is down can show as one of these.
            Kind::SinkFailing | Kind::BlockedKeys => is_same || is_mild,
            // A tenant that always fails must not hide that the rest of its sink has recovered.
            Kind::TenantsFailing if self.kind == Kind::SinkDown => {
                current.level == Level::Critical && self.tenants.is_subset(&current.tenants)
            }
            Kind::TenantsFailing => is_same || self.level <= current.level,
            Kind::NodeFailing => is_mild,
            _ => false,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Event {
    Opened,
    Resolved,
}

/// One notification for one sink.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Notice {
    /// The id of the hook, in every attempt of every node.
    pub(super) id: EnvelopeId,
    /// The id of the notice that first reported the problem.
    pub(super) problem_id: EnvelopeId,
    pub(super) event: Event,
    /// When it was decided, in unix milliseconds.
    pub(super) at: i64,
    pub(super) subject: Problem,
    /// The lowest `count` of the problem since.
    pub(super) lowest_count: i64,
    /// Those that were reported and have not recovered. Absent if an earlier release stored it.
    #[serde(default)]
    pub(super) reported: Option<BTreeSet<Affected>>,
    pub(super) is_sent: bool,
}

impl Notice {
    /// Whether this shared incident has reported the sink or source of `problem` at its level.
    pub(super) fn has_reported(&self, problem: &Problem) -> bool {
        let (Some(reported), Some(owner)) = (&self.reported, problem.owner()) else {
            return false;
        };
        self.subject.scope.is_none()
            && self.subject.topic().kind == problem.topic().kind
            && reported.contains(&Affected {
                level: problem.level,
                name: owner.to_string(),
            })
    }

    /// Whether this shared incident has reported the sink or source of `problem` for such a cause.
    pub(super) fn covers(&self, problem: &Problem) -> bool {
        let subject = &self.subject;
        let is_alike =
            subject.kind == problem.kind || subject.is_of_delivery() && problem.is_of_delivery();
        let Some(owner) = problem
            .owner()
            .filter(|_| is_alike && self.event == Event::Opened)
        else {
            return false;
        };

        // The warning about the whole quarantine also names sources that work.
        let level = match subject.kind {
            Kind::Quarantine => Level::Critical,
            _ => Level::Warning,
        };
        match &self.reported {
            Some(reported) => reported.contains(&Affected {
                level,
                name: owner.to_string(),
            }),
            None => names_in(subject).any(|name| name == owner),
        }
    }
}

#[derive(Serialize)]
struct Body<'a> {
    text: String,
    event_type: &'static str,
    id: EnvelopeId,
    at: i64,
    instance: &'a str,
    host: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    problem_id: Option<EnvelopeId>,
    #[serde(flatten)]
    subject: Option<Problem>,
}

/// Who sends the notifications.
pub(super) struct Sender {
    instance: String,
    host: Option<String>,
}

impl Sender {
    pub(super) fn new(instance: &str, services: &HostServices) -> Self {
        Self {
            instance: instance.to_owned(),
            host: services.env("HOSTNAME"),
        }
    }

    pub(super) fn hook(&self, notice: &Notice) -> Envelope {
        let Problem {
            summary, advice, ..
        } = &notice.subject;
        let (event_type, text) = match notice.event {
            Event::Opened => {
                let level = match notice.subject.level {
                    Level::Critical => "Critical",
                    _ => "Warning",
                };
                let mut text = format!("{level}: {summary}\n{advice}");
                if let Some(command) = &notice.subject.command {
                    text += &format!("\nNext: `{command}`");
                }
                ("problem.opened", text)
            }
            Event::Resolved => ("problem.resolved", format!("Resolved. It was: {summary}")),
        };

        // Every node reports the store for itself.
        let host = match notice.subject.kind {
            Kind::StoreUnavailable => self.host.as_deref(),
            _ => None,
        };
        Body {
            text,
            event_type,
            id: notice.id,
            at: notice.at,
            instance: &self.instance,
            host,
            problem_id: Some(notice.problem_id),
            subject: Some(Problem {
                scope: None,
                ..notice.subject.clone()
            }),
        }
        .into_hook()
    }

    pub(super) fn test_hook(&self, services: &HostServices) -> Envelope {
        Body {
            text: "This is a test from `dispatcher check --live`.".to_owned(),
            event_type: TEST_EVENT_TYPE,
            id: services.new_envelope_id(),
            at: services.unix_ms() as i64,
            instance: &self.instance,
            host: None,
            problem_id: None,
            subject: None,
        }
        .into_hook()
    }
}

impl Body<'_> {
    fn into_hook(mut self) -> Envelope {
        let origin = match self.host {
            Some(host) => format!("{} on {host}", self.instance),
            None => self.instance.to_owned(),
        };
        self.text = escape_for_slack(&format!("[{origin}] {}", self.text));
        let body = serde_json::to_vec(&self).expect("the body has only string keys");
        Envelope::new(self.id, SOURCE_ID, self.at, body)
            .with_content_type("application/json")
            .with_event_type(self.event_type)
    }
}

/// A problem may quote a destination's error or a request's path, and Slack reads `<…>` as a link
/// or a mention.
fn escape_for_slack(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
}
