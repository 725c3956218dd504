//! A correct source that limits the number of its unsettled deliveries.

use std::num::NonZeroUsize;
use std::sync::Arc;

use async_trait::async_trait;
use dispatch_api::consume::{
    Delivery, Received, SettleError, Settlement, Source, SourceError, Subscription,
    SubscriptionPlan,
};

/// A source, subscription or delivery that counts towards the limit.
#[derive(Debug)]
pub(super) struct Bounded<T> {
    inner: T,
    /// The source and each of its subscriptions and deliveries hold one reference.
    limit: Arc<usize>,
}

impl<T> Bounded<T> {
    pub(super) fn new(inner: T, limit: usize) -> Self {
        let limit = Arc::new(limit);
        Self { inner, limit }
    }

    fn wrap<U>(&self, inner: U) -> Bounded<U> {
        let limit = Arc::clone(&self.limit);
        Bounded { inner, limit }
    }
}

#[async_trait]
impl Source for Bounded<Arc<dyn Source>> {
    async fn open(&self, plan: &SubscriptionPlan) -> Result<Arc<dyn Subscription>, SourceError> {
        Ok(Arc::new(self.wrap(self.inner.open(plan).await?)))
    }
}

#[async_trait]
impl Subscription for Bounded<Arc<dyn Subscription>> {
    async fn receive(&self, max: NonZeroUsize) -> Result<Vec<Box<dyn Delivery>>, SourceError> {
        let room = self.limit.saturating_sub(Arc::strong_count(&self.limit));
        let Some(room) = NonZeroUsize::new(room) else {
            return Err(SourceError::transient("Full", "too many are unsettled"));
        };
        let deliveries = self.inner.receive(max.min(room)).await?.into_iter();
        Ok(deliveries.map(|it| Box::new(self.wrap(it)) as _).collect())
    }

    fn name(&self) -> &str {
        self.inner.name()
    }

    async fn close(&self) {
        self.inner.close().await;
    }
}

#[async_trait]
impl Delivery for Bounded<Box<dyn Delivery>> {
    fn received(&self) -> &Received {
        self.inner.received()
    }

    async fn settle(self: Box<Self>, settlement: Settlement) -> Result<(), SettleError> {
        self.inner.settle(settlement).await
    }
}
