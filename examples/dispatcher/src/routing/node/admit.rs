//! Gives a new hook its lanes, and routes it again if the store finds those outdated.
//!
//! A hook that is sent after an API call has returned must follow that change on every node. On
//! PostgreSQL, the statement that stores a received hook therefore checks that its source and
//! tenant have not changed since the node's epoch. If they have, the node reads the routes and
//! chooses again, or responds with 503.
//!
//! For the same reason, a node reads the stored tenants and sources before it responds with 404. It
//! does so at most every 20 ms, and responds with 503 if it cannot read them within a second.

use std::sync::Arc;
use std::time::Duration;

use dispatch_api::Envelope;
use tokio::time::{Instant, sleep};

use super::lock;
use super::router::Router;
use crate::model::{Life, Lives as _, NewHook, Placed, Result, StoreError};
use crate::routing::rules::place::Placement;
use crate::routing::table::log::Epoch;
use crate::routing::table::route::is_managed_by;
use crate::tenant::TenantKey;

/// How often a hook is placed while its route keeps changing.
const MAX_ATTEMPTS: usize = 8;
/// How long a hook waits for its node to apply a change of the admin API.
const APPLY_TIMEOUT: Duration = Duration::from_secs(2);
const APPLY_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The result of writing a placed hook to a shared store.
#[derive(Debug)]
#[cfg_attr(not(feature = "postgres"), allow(dead_code, reason = "for PostgreSQL"))]
pub(crate) enum Written<T> {
    Done(T),
    /// Nothing was written, because its source or tenant has a newer route than its epoch.
    Outdated,
}

impl Router<'_> {
    /// Places a hook and writes it, until the store accepts its epoch.
    #[cfg_attr(not(feature = "postgres"), allow(dead_code, reason = "for PostgreSQL"))]
    pub(crate) async fn admit<T, F>(self, hook: NewHook, write: impl Fn(NewHook) -> F) -> Result<T>
    where
        F: Future<Output = Result<Written<T>>>,
    {
        let tenant = TenantKey::of_hook(&hook.envelope).name();
        let admitted_in = {
            let view = self.state.view();
            if view.has_source_of_predecessor(hook.envelope.source_id(), tenant) {
                return Err(tenant_deleted());
            }
            view.active.life(tenant)
        };

        for _ in 0..MAX_ATTEMPTS {
            let placed = self.place(hook.unplaced()).await?;
            if self.has_outlasted_tenant(&hook.envelope, admitted_in) {
                return Err(tenant_deleted());
            }

            let epoch = placed.epoch();
            match write(placed).await? {
                Written::Done(result) => return Ok(result),
                // Boxed, to keep the future of every insert small.
                Written::Outdated => Box::pin(self.refresh_from(epoch)).await?,
            }
        }
        Err(StoreError::Overload)
    }

    /// Whether the node has learned that it admitted this hook for a deleted tenant. The current
    /// routes may be those of a successor, because a deletion does not wait for a stalled node.
    fn has_outlasted_tenant(self, hook: &Envelope, admitted_in: Life) -> bool {
        let tenant = TenantKey::of_hook(hook).name();
        let life = self.state.life(tenant);

        // A later request belongs to the successor, unless a source of the deleted tenant verified it.
        life != admitted_in
            && (life.began_later(hook.received_at()) || is_managed_by(hook.source_id(), tenant))
    }

    /// The hooks that one change has outdated share one read of the routes.
    async fn refresh_from(self, outdated: Epoch) -> Result<()> {
        let is_outdated = || self.state.view().active.epoch == outdated;
        if is_outdated() {
            let work = &mut *self.state.work.lock().await;
            if is_outdated() {
                self.synchronize(work).await?;
            }
        }
        Ok(())
    }

    /// Chooses the lanes of a new hook, and records in it which sinks rejected it.
    pub(crate) async fn place(self, mut hook: NewHook) -> Result<NewHook> {
        let selection = hook.selection.take();
        let snapshot = match &selection {
            Some(selection) => Some(Arc::clone(&selection.routes)),
            None => self.state.attached().map(|routes| routes.snapshot()),
        };
        self.prepare(snapshot.as_ref()).await?;

        let mut deadline = None;
        loop {
            let is_behind = {
                let (view, envelope) = (self.state.view(), &hook.envelope);
                let placement = view.place(envelope, &hook.sinks, selection.as_ref());
                if let Some(Placement { targets, skipped }) = placement {
                    if selection.is_some() {
                        let tenant = TenantKey::of_hook(envelope).name();
                        lock(&self.state.selectivity).record(
                            envelope.source_id(),
                            tenant,
                            targets.is_empty(),
                        );
                    }
                    if skipped != envelope.skipped_sinks() {
                        hook.envelope = hook.envelope.with_skipped_sinks(skipped);
                    }
                    hook.placed = Some(Placed {
                        targets,
                        epoch: view.active.epoch,
                        _guard: view.write_guard(),
                    });
                    return Ok(hook);
                }
                view.is_behind(
                    envelope.source_id(),
                    envelope.tenant_id().unwrap_or_default(),
                )
            };

            let now = Instant::now();
            if !is_behind || now >= *deadline.get_or_insert(now + APPLY_TIMEOUT) {
                let cause = "the source's route is changing";
                return Err(StoreError::Unavailable(cause.into()));
            }
            sleep(APPLY_POLL_INTERVAL).await;
        }
    }
}

fn tenant_deleted() -> StoreError {
    StoreError::Unavailable("the source's route is changing, because the tenant was deleted".into())
}
