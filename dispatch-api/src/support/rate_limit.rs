//! `RateLimit`, which applies to a sink's deliveries or to a consumer.

use std::num::NonZeroU32;
use std::time::Duration;

/// The parameters of a token bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RateLimit {
    pub(crate) interval: Duration,
    pub(crate) burst: NonZeroU32,
    pub(crate) is_shared: bool,
}

impl RateLimit {
    /// Allows `rate` deliveries per second, and `burst` at once after an idle period.
    /// Returns `None` unless `rate` is between 0.001 and 1,000,000.
    #[must_use]
    pub fn new(rate: f64, burst: NonZeroU32) -> Option<Self> {
        (0.001..=1e6).contains(&rate).then(|| Self {
            interval: Duration::from_secs_f64(rate.recip()),
            burst,
            is_shared: false,
        })
    }

    /// Returns the share of one of `nodes` dispatchers. A limit that is not shared is unchanged.
    pub(crate) fn divided(self, nodes: NonZeroU32) -> Self {
        match self.is_shared {
            true => Self {
                interval: self.interval * nodes.get(),
                burst: NonZeroU32::new(self.burst.get() / nodes).unwrap_or(NonZeroU32::MIN),
                ..self
            },
            false => self,
        }
    }
}

/// The methods that only the programs of this workspace use.
#[easy_ext::ext(RateLimitExt)]
pub impl RateLimit {
    /// Applies the limit to all dispatchers together. The host divides it with
    /// `DispatcherExt::share_rates`.
    fn shared(mut self) -> Self {
        self.is_shared = true;
        self
    }
}
