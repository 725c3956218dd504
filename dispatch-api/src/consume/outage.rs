//! Tracks failures to receive from a source or to open it, computes the backoff, and notifies the
//! observer.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::handler::Observer;
use super::settings::ConsumerSettings;
use crate::contract::error::ErrorClass;
use crate::contract::panics::catch_recorder_panic;
use crate::contract::retry::exponential;
use crate::contract::source::error::SourceError;

/// Multiplies the first backoff after an error that an operator has to correct.
const CONFIG_FACTOR: u32 = 5;

/// Whether repeating the call on the same subscription cannot be expected to succeed.
pub(super) fn is_lasting(error: &SourceError) -> bool {
    matches!(error.class(), ErrorClass::Config | ErrorClass::Permanent)
}

pub(super) struct Outage {
    observer: Arc<dyn Observer>,
    pause: Duration,
    max_pause: Duration,
    /// Failed receives and opens since the last successful receive.
    failures: u64,
    /// The number of those failures that were receives.
    failed_receives: u64,
    failed_at: Instant,
    /// When the next receive or open may start.
    pub(super) not_before: Instant,
    is_consuming: bool,
}

impl Outage {
    pub(super) fn new(settings: &ConsumerSettings, observer: Arc<dyn Observer>) -> Self {
        let now = Instant::now();
        Self {
            observer,
            pause: settings.pause,
            max_pause: settings.max_pause,
            failures: 0,
            failed_receives: 0,
            failed_at: now,
            not_before: now,
            is_consuming: false,
        }
    }

    pub(super) fn opened(&mut self) {
        if self.failed_receives == 0 {
            self.failures = 0;
        }
        // After two failed receives, a successful open does not show a recovery, because opening
        // and receiving may need different permissions.
        self.set_consuming(self.failed_receives <= 1);
    }

    pub(super) fn open_failed(&mut self, error: &SourceError) {
        self.set_consuming(false);
        self.back_off(error);
    }

    /// Records the success of a receive that started at `began`.
    pub(super) fn received(&mut self, began: Instant) {
        if self.failures > 0 && began >= self.failed_at {
            catch_recorder_panic(|| self.observer.receive_recovered(self.failures));
            (self.failures, self.failed_receives) = (0, 0);
            self.set_consuming(true);
        }
    }

    /// Records the failure of a receive that started at `began`.
    pub(super) fn receive_failed(&mut self, began: Instant, error: &SourceError) {
        // Concurrent receives count as one failure.
        if self.failures > 0 && began < self.failed_at {
            return;
        }
        self.failed_receives += 1;
        if is_lasting(error) || self.failed_receives > 1 {
            self.set_consuming(false);
        }
        self.back_off(error);
    }

    pub(super) fn is_consuming(&self) -> bool {
        self.is_consuming
    }

    pub(super) fn set_consuming(&mut self, is_consuming: bool) {
        if std::mem::replace(&mut self.is_consuming, is_consuming) != is_consuming {
            catch_recorder_panic(|| self.observer.consuming(is_consuming));
        }
    }

    fn back_off(&mut self, error: &SourceError) {
        self.failures += 1;
        let attempt = u32::try_from(self.failures).ok().and_then(NonZeroU32::new);
        let backoff =
            |first| exponential(first, self.max_pause, attempt.unwrap_or(NonZeroU32::MAX));
        let pause = match error.class() {
            ErrorClass::RetryAfter(asked) => backoff(self.pause).max(asked).min(self.max_pause),
            ErrorClass::Config | ErrorClass::Permanent => backoff(self.pause * CONFIG_FACTOR),
            ErrorClass::Transient => backoff(self.pause),
        };
        self.failed_at = Instant::now();
        self.not_before = self.failed_at + pause;
        catch_recorder_panic(|| self.observer.receive_failed(error, self.failures, pause));
    }
}
