//! Adapts a function that returns a `Result` to `Handler`.

use std::error::Error;
use std::sync::atomic::{AtomicU64, Ordering};

use super::handler::Handler;
use super::settings::ConsumerSettings;
use crate::contract::error::ErrorChain;
use crate::contract::message::DecodeError;
use crate::contract::source::delivery::{Received, Settlement};
use crate::contract::source::payload::PayloadError;
use crate::support::rate_limited_log::RateLimitedLog;

/// The maximum number of handler errors that are logged per minute. Further errors within that
/// minute are only counted.
const MAX_LOGGED_PER_MINUTE: u64 = 100;

pub(super) struct Fallible<F> {
    function: F,
    settings: ConsumerSettings,
    minute: RateLimitedLog,
    errors_this_minute: AtomicU64,
}

impl<F> Fallible<F> {
    pub(super) fn new(function: F, settings: ConsumerSettings) -> Self {
        Self {
            function,
            settings,
            minute: RateLimitedLog::new(),
            errors_this_minute: AtomicU64::new(0),
        }
    }

    fn log(&self, received: &Received, error: &(dyn Error + 'static)) {
        if self.minute.due().is_some() {
            let errors = self.errors_this_minute.swap(0, Ordering::Relaxed);
            if errors > MAX_LOGGED_PER_MINUTE {
                let count = errors - MAX_LOGGED_PER_MINUTE;
                tracing::warn!(count, "further errors of the handler were not logged");
            }
        }
        if self.errors_this_minute.fetch_add(1, Ordering::Relaxed) < MAX_LOGGED_PER_MINUTE {
            tracing::warn!(
                message_id = received.id(),
                deliveries = received.redelivery_count(),
                error = %ErrorChain(error),
                "the handler failed"
            );
        }
    }
}

impl<F, R> Handler for Fallible<F>
where
    F: FnOnce(Received) -> R + Clone + Send + Sync + 'static,
    R: Future<Output = Result<(), Box<dyn Error + Send + Sync>>> + Send,
{
    async fn handle(&self, received: Received) -> Settlement {
        received.set_unreadable(false);
        let Err(error) = self.function.clone()(received.clone()).await else {
            return Settlement::Ack;
        };
        if is_about_message(&received, &*error) {
            received.exempt_from_breaker();
        }
        self.log(&received, &*error);
        self.settings.retry_later(&received)
    }
}

/// Whether a handler failed because it could not read the message, which says nothing about the
/// services behind it. A wrapper such as `anyhow` hides the error's type, so the message records a
/// failed read.
pub(super) fn is_about_message(received: &Received, error: &(dyn Error + 'static)) -> bool {
    received.is_unreadable() || error.is::<PayloadError>() || error.is::<DecodeError>()
}
