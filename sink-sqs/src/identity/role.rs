//! Role sessions, which the host identity or a sink's own keys obtain from STS.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use dispatch_api::SinkError;
use dispatch_api::plugin::PerRuntime;
use futures_util::FutureExt as _;
use tokio::time::{Instant, timeout};

use super::backend::Backend;
use super::cache::Source;
use super::errors::{StsError, host_timed_out, pending};
use super::provider::{DENIAL_INTERVAL, Provider, Rejection};
use super::slots::Slots;
use crate::credentials::{AssumeRole, Credentials};

/// Short, because the roles that are queued behind a hanging request wait for it.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Longer, so that a slow STS still works.
const TIMEOUT_AFTER_FAILURE: Duration = Duration::from_secs(15);

/// Everything that is needed to assume a role.
#[derive(Clone)]
pub(super) struct Role {
    pub(super) options: AssumeRole,
    pub(super) caller: Provider,
    pub(super) backend: Arc<dyn Backend>,
    /// Per runtime, because requests on an idle runtime would keep their slots.
    pub(super) slots: Arc<PerRuntime<Arc<Slots>>>,
}

pub(super) struct RoleSource {
    role: Role,
    progress: Mutex<Progress>,
}

#[derive(Default)]
struct Progress {
    step: Step,
    has_failed: bool,
}

#[derive(Clone, Copy, Default)]
enum Step {
    #[default]
    LoadingCaller,
    Queued,
    Requested(Instant),
}

struct Attempt {
    caller: Credentials,
    session: Result<Credentials, StsError>,
}

impl Role {
    pub(super) fn source(&self) -> RoleSource {
        RoleSource {
            role: self.clone(),
            progress: Mutex::default(),
        }
    }

    /// Whether STS grants the role without its external id. `false` if it has none.
    pub(super) async fn is_open_without_external_id(&self) -> Result<bool, SinkError> {
        let mut probe = self.source();
        if probe.role.options.external_id.take().is_none() {
            return Ok(false);
        }
        // The request is expected to fail, and must not delay deliveries.
        probe.progress().has_failed = true;
        match probe.attempt().await?.session {
            Ok(_) => Ok(true),
            Err(error) if Rejection::from_code(&error.code) == Some(Rejection::Denied) => Ok(false),
            Err(error) => Err(probe.failed(error)),
        }
    }
}

impl RoleSource {
    /// Sends one `AssumeRole`. Fails if the caller has no credentials.
    async fn attempt(&self) -> Result<Attempt, SinkError> {
        // A host identity that is slow to load must not occupy the slots.
        self.progress().step = Step::LoadingCaller;
        self.role.caller.get().await?;

        self.progress().step = Step::Queued;
        let has_failed = self.progress().has_failed;
        let slots = self.role.slots.get_or_create(Arc::default);
        let _slot = slots.acquire(has_failed).await;

        self.progress().step = Step::Requested(Instant::now());
        // The earlier credentials may have expired in the queue.
        let caller = self.role.caller.get().await?;
        let limit = match has_failed {
            true => TIMEOUT_AFTER_FAILURE,
            false => TIMEOUT,
        };
        let session = timeout(
            limit,
            self.role.backend.assume_role(&caller, &self.role.options),
        )
        .await;
        let session = session.unwrap_or_else(|_| Err(StsError::timed_out(limit)));
        self.progress().has_failed = session.is_err();
        Ok(Attempt { caller, session })
    }

    /// Refreshes the caller's credentials if they may have caused the failure. Returns whether
    /// they have changed.
    async fn replace_caller(&self, attempt: &Attempt) -> Result<bool, SinkError> {
        let error = attempt.session.as_ref().err();
        let Some(rejection) = error.and_then(|error| Rejection::from_code(&error.code)) else {
            return Ok(false);
        };

        let replacing = self.role.caller.replace(&attempt.caller, rejection);
        if rejection == Rejection::Invalid {
            self.progress().step = Step::LoadingCaller;
            return Ok(replacing.await?.is_some());
        }

        // A denial nearly always concerns the role, so it is reported at once. In case the host's
        // session was revoked, one poll starts its refresh for the next attempt.
        let loaded_at = self.role.caller.loaded_at(&attempt.caller);
        if loaded_at.is_some_and(|at| at.elapsed() >= DENIAL_INTERVAL) {
            let _ = replacing.now_or_never();
        }
        Ok(false)
    }

    fn failed(&self, error: StsError) -> SinkError {
        let caller = match self.role.caller {
            Provider::Fixed(_) => "the configured access key",
            Provider::Cached(_) => "the host identity",
        };
        let hint = match Rejection::from_code(&error.code) {
            Some(Rejection::Denied) => format!(
                "; the role's owner must check its ARN, trust policy and external id (a new role \
                 can take a few minutes), and {caller} needs permission to assume it"
            ),
            Some(Rejection::Invalid) => format!("; STS rejected {caller}, not the role"),
            None if error.code.starts_with("RegionDisabled") => {
                "; the role's owner must activate STS in the host's region".to_owned()
            }
            None => String::new(),
        };

        let step = format!("cannot assume the role {}", self.role.options.role_arn);
        error.into_error(&step, &hint)
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[async_trait]
impl Source for RoleSource {
    async fn load(&self) -> Result<Credentials, SinkError> {
        let mut attempt = self.attempt().await?;
        if self.replace_caller(&attempt).await? {
            attempt = self.attempt().await?;
        }
        match attempt.session {
            Ok(session) => Ok(session.with_role_arn(&self.role.options.role_arn)),
            Err(error) if attempt.caller.have_expired_for_good(&error.code) => {
                Err(self.failed(error).lasting())
            }
            Err(error) => Err(self.failed(error)),
        }
    }

    fn overdue(&self, waited: Duration) -> SinkError {
        let step = self.progress().step;
        match step {
            Step::LoadingCaller => host_timed_out(waited),
            // STS is at fault only if it has had most of the time.
            Step::Requested(at) if at.elapsed() > waited / 2 => {
                self.failed(StsError::timed_out(at.elapsed()))
            }
            Step::Queued | Step::Requested(_) => pending(&self.role.options.role_arn),
        }
    }
}
