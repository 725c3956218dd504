//! The parts of a `Consumer` that its loop and its batch handler share.

use std::sync::Arc;

use tokio::sync::watch;

use super::followers::Followers;
use super::handler::Observer;
use super::health::ConsumerHealth;
use super::log::LogObserver;
use super::settings::ConsumerSettings;

pub(super) struct Shared {
    pub(super) settings: ConsumerSettings,
    pub(super) observer: Arc<dyn Observer>,
    pub(super) health: watch::Sender<ConsumerHealth>,
    /// Whether a call of the batch handler has timed out since its last success. The messages of
    /// that call get their results only much later.
    pub(super) has_call_timed_out: watch::Sender<bool>,
    /// Set only by a batch handler with `many_per_key`.
    pub(super) followers: Option<Arc<Followers>>,
    /// The limit that a batch handler passes to `Subscription::limit_unsettled`.
    pub(super) source_limit: Option<usize>,
    /// Whether a shutdown may cancel handlers before its deadline. It must not if their work
    /// continues after their futures are dropped.
    pub(super) cancels_early: bool,
}

impl Shared {
    pub(super) fn new(settings: ConsumerSettings) -> Self {
        Self {
            settings,
            observer: Arc::new(LogObserver::new()),
            health: watch::Sender::new(ConsumerHealth::NotConsuming),
            has_call_timed_out: watch::Sender::new(false),
            followers: None,
            source_limit: None,
            cancels_early: true,
        }
    }
}
