//! The reference source with a mutant's defect.
//!
//! The source, its subscriptions and their deliveries each have a wrapper. A wrapper forwards every
//! call to the correct `inner` value, unless the mutant's `Seam` (its injection point) applies to
//! that call. The parent module has a worked example.

use std::collections::BTreeMap;
use std::fmt;
use std::num::NonZeroUsize;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use dispatch_api::consume::{
    Delivery, Properties, Received, SettleError, Settlement, Source, SourceError, Status,
    Subscription, SubscriptionPlan,
};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::link::lock;
use super::seam::Seam;
use crate::conformance::StoredMessage;
use crate::reference::broker::Broker;
use crate::reference::source::ReferenceSource;

/// Wraps the reference source in one that applies the mutant's defect.
pub(in crate::reference) fn broken(inner: ReferenceSource, seam: Seam) -> Arc<dyn Source> {
    Arc::new(BrokenSource { inner, seam })
}

struct BrokenSource {
    inner: ReferenceSource,
    seam: Seam,
}

#[async_trait]
impl Source for BrokenSource {
    async fn open(&self, plan: &SubscriptionPlan) -> Result<Arc<dyn Subscription>, SourceError> {
        let mut plan = plan.clone();
        if let Seam::Open(change) = self.seam {
            change(&mut plan, &self.inner.broker, &self.inner.settings);
        }
        let redrive = match self.seam {
            Seam::DeadLetter(_) => Redrive::take(&mut plan, &self.inner.broker),
            _ => None,
        };
        Ok(Arc::new(BrokenSubscription {
            redrive,
            inner: self.inner.open(&plan).await?,
            seam: self.seam,
            opened_on: Handle::current(),
            handed_out: Mutex::default(),
        }))
    }

    fn is_missing(&self, error: &SourceError) -> bool {
        self.inner.is_missing(error)
    }
}

impl fmt::Debug for BrokenSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(f)
    }
}

/// A redrive policy that `Seam::DeadLetter` applies in place of the broker.
#[derive(Clone, Debug)]
struct Redrive {
    broker: Arc<Broker>,
    max_attempts: u32,
    dead_letter: String,
}

impl Redrive {
    fn take(plan: &mut SubscriptionPlan, broker: &Arc<Broker>) -> Option<Self> {
        Some(Self {
            broker: Arc::clone(broker),
            max_attempts: plan.max_attempts.take()?,
            dead_letter: plan.dead_letter.take()?,
        })
    }
}

#[derive(Debug)]
struct BrokenSubscription {
    redrive: Option<Redrive>,
    inner: Arc<dyn Subscription>,
    seam: Seam,
    /// The runtime that opened the subscription.
    opened_on: Handle,
    /// The number of deliveries of each message id, counted only for `Seam::Received`.
    handed_out: Mutex<BTreeMap<String, u32>>,
}

impl BrokenSubscription {
    /// Receives in a task on the runtime that opened the subscription. The task outlives a
    /// cancelled caller, and then settles its deliveries with `if_cancelled` or, with `None`, holds
    /// them forever.
    async fn receive_in_task(
        &self,
        max: NonZeroUsize,
        if_cancelled: Option<Settlement>,
    ) -> Result<Vec<Box<dyn Delivery>>, SourceError> {
        let inner = Arc::clone(&self.inner);
        let (sender, receiver) = oneshot::channel();
        self.opened_on.spawn(async move {
            // `Err(Ok(_))` means that the receive succeeded after its caller was cancelled.
            if let Err(Ok(deliveries)) = sender.send(inner.receive(max).await) {
                for delivery in deliveries {
                    match if_cancelled {
                        Some(settlement) => drop(delivery.settle(settlement).await),
                        None => std::future::pending().await,
                    }
                }
            }
        });
        receiver.await.expect("the task sends a result")
    }
}

#[async_trait]
impl Subscription for BrokenSubscription {
    async fn receive(&self, max: NonZeroUsize) -> Result<Vec<Box<dyn Delivery>>, SourceError> {
        let deliveries = match self.seam {
            Seam::Cancelled(settlement) => self.receive_in_task(max, settlement).await?,
            Seam::FirstRuntime => self.receive_in_task(max, Some(Settlement::Retry)).await?,
            Seam::ReceiveError(change) => self.inner.receive(max).await.map_err(change)?,
            _ => self.inner.receive(max).await?,
        };

        let broken = deliveries.into_iter().map(|inner| -> Box<dyn Delivery> {
            let mut received = inner.received().clone();
            if let Seam::Received(change) = self.seam {
                let mut counts = lock(&self.handed_out);
                let count = counts.entry(received.id().to_owned()).or_default();
                *count += 1;
                received = change(received, *count);
            }
            Box::new(BrokenDelivery {
                inner: Some(inner),
                redrive: self.redrive.clone(),
                seam: self.seam,
                received,
            })
        });
        Ok(broken.collect())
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

    fn begin_shutdown(&self) {
        // `Seam::Closing` needs its receive in `close` to reach the broker.
        if !matches!(self.seam, Seam::Closing(_)) {
            self.inner.begin_shutdown();
        }
    }

    fn name(&self) -> &str {
        self.inner.name()
    }

    async fn close(&self) {
        let Seam::Closing(settlement) = self.seam else {
            return self.inner.close().await;
        };
        // The defect is that neither path below closes `inner`.
        let Some(settlement) = settlement else {
            return;
        };
        loop {
            if let Ok(last) = self.inner.receive(NonZeroUsize::MIN).await {
                for delivery in last {
                    let _ = delivery.settle(settlement).await;
                }
                return;
            }
            sleep(Duration::from_secs(1)).await;
        }
    }
}

#[derive(Debug)]
struct BrokenDelivery {
    /// `None` once the delivery is settled.
    inner: Option<Box<dyn Delivery>>,
    redrive: Option<Redrive>,
    seam: Seam,
    received: Received,
}

#[async_trait]
impl Delivery for BrokenDelivery {
    fn received(&self) -> &Received {
        &self.received
    }

    async fn settle(mut self: Box<Self>, settlement: Settlement) -> Result<(), SettleError> {
        let inner = self.inner.take().expect("it is settled once");
        match self.seam {
            // The broker gets the wrong settlement.
            Seam::ChangeSettlement(change) => {
                inner.settle(change(settlement, &self.received)).await
            }
            // The source stores its own dead letter.
            Seam::DeadLetter(store) if settlement != Settlement::Ack => {
                let count = self.received.redelivery_count().unwrap_or(1);
                let redrive = self.redrive.as_ref().filter(|it| count >= it.max_attempts);
                let letter = StoredMessage::new(self.received.body().clone());
                let changed = redrive.map(|it| store(&it.broker, &it.dead_letter, letter));
                inner.settle(changed.unwrap_or(settlement)).await
            }
            // The broker gets the right settlement, but the caller gets the wrong result.
            Seam::ChangeSettleResult(change) => change(settlement, inner.settle(settlement).await),
            // If the seam returns a delay, the caller gets `Ok` before the broker gets the request.
            Seam::ConfirmEarly(after) => match after(settlement) {
                None => inner.settle(settlement).await,
                Some(pause) => {
                    tokio::spawn(async move {
                        sleep(pause).await;
                        inner.settle(settlement).await
                    });
                    Ok(())
                }
            },
            _ => inner.settle(settlement).await,
        }
    }
}

impl Drop for BrokenDelivery {
    fn drop(&mut self) {
        if let Seam::Abandoned(settlement) = self.seam
            && let Some(inner) = self.inner.take()
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(async move {
                match settlement {
                    Some(settlement) => drop(inner.settle(settlement).await),
                    None => {
                        // Keep the correct delivery alive, so that its lease is still extended.
                        std::future::pending::<()>().await;
                        drop(inner);
                    }
                }
            });
        }
    }
}
