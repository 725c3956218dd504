//! `Capacity`: who limits a sink's concurrent deliveries, and the rule that selects the limit.

use std::num::NonZeroUsize;

use crate::support::open_files::FileBudget;

/// The number of deliveries that a host runs at once, at first, for a sink that has no limit of its
/// own.
pub const DEFAULT_SINK_CONCURRENCY: NonZeroUsize = NonZeroUsize::new(8).expect("8 is not zero");

/// How many deliveries a sink can take at once.
///
/// This does not describe [direct](crate::DeliveryContext::direct) deliveries: each is a request of
/// its own, and only the caller limits them. The enum is exhaustive because a host must handle
/// every variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Capacity {
    /// Each delivery is a request, and the host limits their number.
    ///
    /// The limit adapts to the destination, unless one of these sets a number: the sink's option
    /// `concurrency`, the [limit](crate::plugin::HostServices::with_sink_concurrency) of a dispatcher's
    /// services, or that of the services with which the sink was built. The first that is set applies.
    Host {
        /// The limit that suits this kind of sink. An adaptive limit starts at this value instead of
        /// 8, and it replaces a number that the services have set.
        default: Option<NonZeroUsize>,
    },
    /// The sink enforces its own limit, and rejects excess deliveries with `RetryAfter`. The host
    /// applies only a number in the sink's option `concurrency`.
    Own,
    /// The sink queues deliveries, sends them in batches, and limits its own requests. Get this value
    /// from [`BatchSettings::capacity`](crate::batch::BatchSettings::capacity).
    ///
    /// The sink must follow the rules for [queued deliveries](crate::Sink#queued-and-recalled-deliveries).
    #[non_exhaustive]
    Queue {
        /// The number of concurrent deliveries that the queue has room for.
        total: NonZeroUsize,
        /// The same for one tenant.
        per_tenant: NonZeroUsize,
        /// The number of concurrent deliveries that keep one ordering key busy.
        per_key: NonZeroUsize,
        /// Whether the limit on requests is
        /// [adaptive](crate::plugin::HostServices::adaptive_concurrency).
        is_adaptive: bool,
    },
}

/// A limit on requests in flight, which is the value of a `concurrency` key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Concurrency {
    /// This number of requests.
    Fixed(NonZeroUsize),
    /// An adaptive limit.
    Auto,
}

impl Concurrency {
    /// Returns the number, if there is one.
    pub fn fixed(self) -> Option<NonZeroUsize> {
        match self {
            Self::Fixed(limit) => Some(limit),
            Self::Auto => None,
        }
    }
}

/// The limits that a host has set in the services with which it built a sink.
#[derive(Clone, Debug, Default)]
pub(crate) struct HostLimits {
    pub(crate) concurrency: Option<Concurrency>,
    pub(crate) files: Option<FileBudget>,
}

impl HostLimits {
    pub(crate) const NONE: Self = Self {
        concurrency: None,
        files: None,
    };
}

impl Capacity {
    /// The limit that an engine applies to deliveries, given the sink's option and the host's
    /// setting. `None` if the sink alone limits them.
    pub(crate) fn limit(
        self,
        option: Option<Concurrency>,
        host: Concurrency,
    ) -> Option<Concurrency> {
        match self {
            Self::Host { default } => Some(option.unwrap_or(match host {
                Concurrency::Fixed(limit) => Concurrency::Fixed(default.unwrap_or(limit)),
                Concurrency::Auto => Concurrency::Auto,
            })),
            Self::Own => option.filter(|it| *it != Concurrency::Auto),
            // A limit on deliveries would keep the batches from filling.
            Self::Queue { .. } => None,
        }
    }

    /// The value at which an engine's adaptive limit starts.
    pub(crate) fn initial_limit(self) -> usize {
        match self {
            Self::Host { default: Some(it) } => it.get(),
            _ => DEFAULT_SINK_CONCURRENCY.get(),
        }
    }

    /// A capacity within which both sinks stay.
    pub(super) fn and(self, other: Self) -> Self {
        match (self, other) {
            (Self::Own, Self::Own) => Self::Own,
            (
                Self::Queue {
                    total,
                    per_tenant,
                    per_key,
                    is_adaptive,
                },
                Self::Queue {
                    total: other_total,
                    per_tenant: other_per_tenant,
                    per_key: other_per_key,
                    is_adaptive: is_other_adaptive,
                },
            ) => Self::Queue {
                total: total.min(other_total),
                per_tenant: per_tenant.min(other_per_tenant),
                per_key: per_key.min(other_per_key),
                is_adaptive: is_adaptive && is_other_adaptive,
            },
            (Self::Host { default }, Self::Host { default: other }) if default != other => {
                let [one, other] =
                    [default, other].map(|it| it.unwrap_or(DEFAULT_SINK_CONCURRENCY));
                Self::Host {
                    default: Some(one.min(other)),
                }
            }
            (host @ Self::Host { .. }, _) | (_, host @ Self::Host { .. }) => host,
            _ => Self::Host { default: None },
        }
    }
}
