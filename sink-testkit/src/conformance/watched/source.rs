//! A source, its subscriptions and their deliveries, which record their errors and otherwise behave
//! exactly like those that they wrap.

use std::fmt;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use dispatch_api::consume::{
    Delivery, Properties, Received, SettleError, Settlement, Source, SourceError, Status,
    Subscription, SubscriptionPlan,
};

use super::Errors;

struct Watched<T> {
    inner: T,
    errors: Errors,
}

impl Errors {
    pub(in crate::conformance) fn watch_source(&self, source: Arc<dyn Source>) -> Arc<dyn Source> {
        Arc::new(self.watch(source))
    }

    fn watch<T>(&self, inner: T) -> Watched<T> {
        let errors = self.clone();
        Watched { inner, errors }
    }
}

impl<T: fmt::Debug> fmt::Debug for Watched<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(f)
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl Source for Watched<Arc<dyn Source>> {
    async fn open(&self, plan: &SubscriptionPlan) -> Result<Arc<dyn Subscription>, SourceError> {
        let subscription = self.errors.note("open", self.inner.open(plan).await)?;
        Ok(Arc::new(self.errors.watch(subscription)))
    }

    fn check_plan(&self, plan: &SubscriptionPlan) -> Result<(), SourceError> {
        self.errors.note("check_plan", self.inner.check_plan(plan))
    }

    fn is_unavailable(&self, error: &SourceError) -> bool {
        self.inner.is_unavailable(error)
    }

    fn is_missing(&self, error: &SourceError) -> bool {
        self.inner.is_missing(error)
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl Subscription for Watched<Arc<dyn Subscription>> {
    async fn receive(&self, max: NonZeroUsize) -> Result<Vec<Box<dyn Delivery>>, SourceError> {
        let deliveries = self.errors.note("receive", self.inner.receive(max).await)?;
        let watch = |delivery| Box::new(self.errors.watch(delivery)) as Box<dyn Delivery>;
        Ok(deliveries.into_iter().map(watch).collect())
    }

    fn properties(&self) -> Properties {
        self.inner.properties()
    }

    fn status(&self) -> Status {
        self.inner.status()
    }

    fn limit_wait(&self, limit: Duration) {
        self.inner.limit_wait(limit);
    }

    fn limit_unsettled(&self, limit: NonZeroUsize) -> bool {
        self.inner.limit_unsettled(limit)
    }

    fn begin_shutdown(&self) {
        self.inner.begin_shutdown();
    }

    fn name(&self) -> &str {
        self.inner.name()
    }

    async fn close(&self) {
        self.inner.close().await;
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl Delivery for Watched<Box<dyn Delivery>> {
    fn received(&self) -> &Received {
        self.inner.received()
    }

    async fn settle(self: Box<Self>, settlement: Settlement) -> Result<(), SettleError> {
        let Self { inner, errors } = *self;
        errors.note("settle", inner.settle(settlement).await)
    }

    async fn give_back(self: Box<Self>) -> Result<(), SettleError> {
        let Self { inner, errors } = *self;
        errors.note("give_back", inner.give_back().await)
    }

    async fn ack_deferred(self: Box<Self>) -> Result<(), SettleError> {
        let Self { inner, errors } = *self;
        errors.note("ack_deferred", inner.ack_deferred().await)
    }

    fn make_last_attempt(&mut self) {
        self.inner.make_last_attempt();
    }
}
