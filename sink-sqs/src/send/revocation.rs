//! Keeps a denial retryable while a revocation of sessions may be its cause.
//!
//! The IAM console also revokes the sessions of the next 30 seconds, so the refresh that follows
//! the first denial yields another revoked session.
//!
//! A *denial* is an `AccessDenied` response, which is normally a `Config` error. A *session* is a
//! set of temporary credentials. A sink suspects a revocation when a denial follows a success. A
//! sink that has never succeeded suspects one at its first denial that names an explicit deny.
//!
//! For example, a working sink is first denied at 0 s. A session loaded at 1 s may be revoked too,
//! so its denials are retryable. A session loaded at 31 s is too new for that revocation, so its
//! denials remain `Config` errors.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};

use dispatch_api::batch::Answer;
use dispatch_api::{Outcome, SinkError};
use tokio::time::Instant;

use crate::errors::Exchange;
use crate::identity::{DENIAL_INTERVAL, Identity};

/// A sink's history of successes and denials, from which a revocation is inferred.
#[derive(Debug, Default)]
pub(crate) struct Access {
    /// Set by a success, and cleared by the next denial.
    is_granted: AtomicBool,
    /// The start of the latest run of denials that may be a revocation.
    denied_since: Mutex<Option<Instant>>,
}

impl Access {
    /// Records a response. If its session may have been revoked, replaces each `AccessDenied` error
    /// in `answers` with one that requests a retry after `DENIAL_INTERVAL`.
    pub(crate) fn retry_if_revoked(
        &self,
        exchange: &Exchange,
        identity: &Identity,
        answers: &mut [Answer],
    ) {
        if exchange.reply.status == 200 {
            return self.is_granted.store(true, Relaxed);
        }

        for answer in answers {
            if let Err(error) = answer
                && error.code() == "AccessDenied"
                && self.record_denial(exchange, identity)
            {
                let text = format!(
                    "the session may have been revoked, so a later one will be tried; otherwise {}",
                    error.text()
                );
                let retry = SinkError::retry_after(
                    DENIAL_INTERVAL,
                    Outcome::NotStored,
                    "AccessDenied",
                    text,
                );
                *error = exchange.reply.identify(retry);
            }
        }
    }

    /// Records a denial, and returns whether a suspected revocation could cover its session.
    fn record_denial(&self, exchange: &Exchange, identity: &Identity) -> bool {
        let Exchange { reply, credentials } = exchange;
        if !credentials.is_temporary() {
            return false;
        }

        let mut since = self
            .denied_since
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        // A revocation is an explicit deny, but AWS does not name the cause of every denial.
        let is_explicit = || String::from_utf8_lossy(&reply.body).contains("explicit deny");
        if self.is_granted.swap(false, Relaxed) || (since.is_none() && is_explicit()) {
            *since = Some(Instant::now());
        }

        // Credentials that have already been replaced prove nothing about the current session.
        let loaded_at = identity.loaded_at(credentials);
        since.is_some_and(|since| loaded_at.is_none_or(|at| at < since + DENIAL_INTERVAL))
    }
}
