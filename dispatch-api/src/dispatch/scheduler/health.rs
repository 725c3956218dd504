//! Tracks whether a lane is working, failing or hanging, from the results of its requests.

use tokio::time::Instant;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Health {
    /// The lane is untried, or its last request succeeded.
    #[default]
    Working,
    Failing(Failures),
    /// The lane's last request was overdue when it failed.
    Hanging(Failures),
}

/// The failures since the last success.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Failures {
    pub(super) since: Instant,
    /// Whether the lane has failed more than once in effect: a request that was sent after the
    /// first failure has failed too, or the lane was throttled, or its breaker has opened.
    pub(super) are_repeated: bool,
    pub(super) has_config_error: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Event {
    Succeeded,
    /// The lane is no longer hanging, but its failures still count.
    Responded,
    Failed {
        departed: Instant,
        /// The request was overdue.
        is_late: bool,
        is_config: bool,
        /// The lane was throttled, or its breaker is open.
        is_conclusive: bool,
    },
}

impl Health {
    pub(super) fn after(self, event: Event, now: Instant) -> Self {
        match event {
            Event::Succeeded => Self::Working,
            Event::Responded => self.failures().map_or(Self::Working, Self::Failing),
            Event::Failed {
                departed,
                is_late,
                is_config,
                is_conclusive,
            } => {
                let earlier = self.failures();
                let failures = Failures {
                    since: earlier.map_or(now, |earlier| earlier.since),
                    are_repeated: is_conclusive
                        || earlier.is_some_and(|it| it.are_repeated || it.since <= departed),
                    has_config_error: is_config || self.has_config_error(),
                };
                match is_late {
                    true => Self::Hanging(failures),
                    false => Self::Failing(failures),
                }
            }
        }
    }

    pub(super) fn failures(self) -> Option<Failures> {
        match self {
            Self::Working => None,
            Self::Failing(failures) | Self::Hanging(failures) => Some(failures),
        }
    }

    pub(super) fn has_config_error(self) -> bool {
        self.failures().is_some_and(|it| it.has_config_error)
    }

    pub(super) fn is_working(self) -> bool {
        self == Self::Working
    }

    pub(super) fn is_hanging(self) -> bool {
        matches!(self, Self::Hanging(_))
    }
}
