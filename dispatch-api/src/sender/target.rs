//! One attempt of a send, at a sink or at the sinks of a route.

use std::convert::Infallible;
use std::sync::Arc;

use futures_util::future::join_all;
use tokio::time::Instant;

use super::capacity::SinkCapacity;
use crate::envelope::Envelope;
use crate::error::{Outcome, SinkError};
use crate::message::context::DeliveryContext;
use crate::plugin::Pool;
use crate::routes::{DeliverError, SinkGuard, TenantRoutes};
use crate::sink::{Receipt, Sink, deliver_contained};

pub(super) enum Target {
    Sink {
        sink: Arc<dyn Sink>,
        capacity: SinkCapacity,
    },
    Routes {
        routes: Arc<TenantRoutes>,
        /// The capacity of each sink that has an attempt in progress.
        capacities: Pool,
    },
}

/// The state of a send between its attempts.
pub(super) struct Sending {
    pub(super) envelope: Envelope,
    pub(super) ctx: DeliveryContext,
    pub(super) deadline: Instant,
    /// The results at the sinks of the route, so that a retry skips those that succeeded.
    pub(super) failed: Option<DeliverError>,
}

impl Target {
    pub(super) async fn attempt(
        &self,
        turn: impl Sized + Send + Sync,
        sending: &mut Sending,
    ) -> Result<Receipt, SinkError> {
        match self {
            Self::Sink { sink, capacity } => {
                let Sending { envelope, ctx, .. } = &*sending;
                if ctx.has_additions() {
                    sink.guarantees().check_additions(ctx)?;
                }
                let deliver = || deliver_contained(&**sink, envelope, ctx);
                capacity.attempt(turn, sending.deadline, deliver).await
            }
            // The routed attempt is boxed, to keep the futures of waiting sends small.
            Self::Routes { routes, capacities } => {
                Box::pin(attempt_routed(routes, capacities, turn, sending)).await
            }
        }
    }

    /// Whether a later attempt can succeed soon enough for a caller who waits.
    pub(super) fn can_retry(&self, error: &SinkError) -> bool {
        match error.code() {
            "NoCredentials" | "InvalidCredentials" => false,
            "SinkClosed" => matches!(self, Self::Routes { .. }),
            _ => true,
        }
    }

    pub(super) fn flush(&self) {
        match self {
            Self::Sink { sink, .. } => sink.flush(),
            Self::Routes { routes, .. } => routes.sinks().iter().for_each(|sink| sink.flush()),
        }
    }
}

async fn attempt_routed(
    routes: &TenantRoutes,
    capacities: &Pool,
    turn: impl Sized + Send + Sync,
    sending: &mut Sending,
) -> Result<Receipt, SinkError> {
    let attempt = routes.begin_attempt(&sending.envelope, sending.failed.take());
    let attempt = attempt.map_err(|error| as_one_error(&error, &sending.envelope))?;
    let remaining = attempt.remaining(&sending.ctx);
    for (sink, ctx) in remaining.iter().filter(|(_, ctx)| ctx.has_additions()) {
        let supported = sink.guarantees().check_additions(ctx);
        supported.map_err(|error| error.at_sink(sink.name()))?;
    }
    let (turn, hook, deadline) = (Arc::new(turn), attempt.hook(), sending.deadline);
    let mut deliveries = Vec::new();
    for (sink, ctx) in remaining {
        let (capacity, turn) = (capacity_of(sink, capacities), Arc::clone(&turn));
        deliveries.push(async move {
            let deliver = || routes.deliver_to(sink, hook, &ctx);
            (sink.name(), capacity.attempt(turn, deadline, deliver).await)
        });
    }
    drop(turn);
    match attempt.finish(join_all(deliveries).await) {
        Ok(receipts) => Ok(receipts.into_values().next().unwrap_or_default()),
        Err(failed) => Err(as_one_error(
            sending.failed.insert(failed),
            &sending.envelope,
        )),
    }
}

fn capacity_of(sink: &SinkGuard, capacities: &Pool) -> Arc<SinkCapacity> {
    // The key is the memory address of the sink. The guard keeps the sink alive, so no other sink
    // can reuse the address meanwhile.
    let key = format!("{:p}", Arc::as_ptr(sink.instance()).cast::<()>());
    let create = || Ok::<_, Infallible>(SinkCapacity::new(&**sink, sink.options().concurrency));
    let Ok(capacity) = capacities.get_or_try_create(&key, create);
    capacity
}

/// Returns the error that decides whether the send is retried.
fn as_one_error(failed: &DeliverError, envelope: &Envelope) -> SinkError {
    if let DeliverError::Failed { receipts, errors } = failed
        && let Some((sink, error)) = errors.iter().find(|(_, it)| it.class() == failed.class())
    {
        let is_unknown = |error: &SinkError| error.outcome() == Outcome::Unknown;
        let error = error.clone().at_sink(sink);
        return match !receipts.is_empty() || errors.values().any(is_unknown) {
            true => error.with_unknown_outcome(),
            false => error,
        };
    }
    let source = envelope.source_id();
    let tenant = match envelope.tenant_id() {
        Some(tenant) => format!("the tenant {tenant:?}"),
        None => "a message without a tenant".to_owned(),
    };
    SinkError::config(
        "NoRoute",
        format!("source `{source}` has no sink for {tenant}"),
    )
}
