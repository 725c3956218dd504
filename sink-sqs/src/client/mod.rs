//! Signs and sends one SQS request.

mod clock_skew;
mod lambda;
mod signing;

use std::sync::Arc;

use bytes::Bytes;
use dispatch_api::plugin::{HostServices, Problems};
use dispatch_api::{Outcome, SinkError};
use tokio::time::{Instant, timeout_at};

use self::clock_skew::{ClockSkew, SigningTime};
use self::signing::Signer;
use crate::credentials::Credentials;
use crate::errors::{Exchange, refusal_code};
use crate::http::{BodyProgress, Connection, HttpError, HttpPool};
use crate::identity::{Identity, Rejection};

/// The size limit of a response. `ReceiveMessage` has a higher one.
const MAX_REPLY_BYTES: usize = 1_024 * 1_024;

/// Sends the requests of one sink or source. It is cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Client {
    connection: Arc<Connection>,
    pool: Arc<HttpPool>,
    principal: Identity,
    signer: Arc<Signer>,
    skew: Arc<ClockSkew>,
    services: HostServices,
    is_in_lambda: bool,
    /// Names the option that sets the timeout, for error messages.
    time_limit: Arc<str>,
    max_reply_bytes: usize,
    identity: Arc<str>,
}

impl Client {
    /// Creates a client without network access.
    ///
    /// # Errors
    ///
    /// Fails if certificates cannot be read, or the system has none.
    pub(crate) fn new(connection: &Connection, services: &HostServices) -> Result<Self, Problems> {
        let pool = HttpPool::shared(connection, services)?;
        let principal = Identity::new(connection, &pool, services)?;

        let keys = principal.key();
        let identity = format!(
            "{} {} {:?} {} {keys}",
            connection.endpoint(),
            connection.region,
            connection.timeout,
            pool.identity,
        );
        let time_limit = format!(
            "timeout_ms is {}; the delivery's deadline may be earlier",
            connection.timeout.as_millis()
        );

        Ok(Self {
            principal,
            connection: Arc::new(connection.clone()),
            pool,
            signer: Arc::new(Signer::new(&connection.endpoint, &connection.region)),
            skew: Arc::default(),
            services: services.clone(),
            is_in_lambda: lambda::is_host(services),
            time_limit: time_limit.into(),
            max_reply_bytes: MAX_REPLY_BYTES,
            identity: identity.into(),
        })
    }

    /// Sets the text that explains a timeout, such as `timeout_ms is 5000`.
    pub(crate) fn with_time_limit(mut self, time_limit: &str) -> Self {
        self.time_limit = time_limit.into();
        self
    }

    /// Sets the size limit of a response.
    pub(crate) fn with_max_reply_bytes(mut self, max: usize) -> Self {
        self.max_reply_bytes = max;
        self
    }

    /// Returns a client for one subscription's long polls. See [`HttpPool::unshared`].
    pub(crate) fn with_own_connections(mut self) -> Self {
        self.pool = Arc::new(self.pool.unshared());
        self
    }

    /// Returns a client that assumes the role again, if there is one.
    pub(crate) fn with_new_session(mut self) -> Self {
        self.principal.use_new_session(&self.services);
        self
    }

    /// Identifies the endpoint, connection pool and credentials. It contains no secret.
    pub(crate) fn identity(&self) -> &str {
        &self.identity
    }

    /// The credentials that sign the requests.
    pub(crate) fn principal(&self) -> &Identity {
        &self.principal
    }

    /// Sends one request and reads the whole response by `deadline`.
    ///
    /// If SQS rejects the signing time or the credentials, and they can be corrected, the request is
    /// sent once more. This cannot cause a duplicate, because SQS has not executed the request.
    ///
    /// # Errors
    ///
    /// Fails without credentials or a complete response. A complete response is `Ok`, whatever its
    /// status.
    pub(crate) async fn call(
        &self,
        target: &'static str,
        body: Vec<u8>,
        deadline: Instant,
    ) -> Result<Exchange, SinkError> {
        let body = Bytes::from(body);
        let credentials = self.principal.credentials(deadline).await?;
        let (first, signed) = self
            .attempt(target, body.clone(), credentials, deadline)
            .await?;
        match self
            .credentials_for_retry(&first, &signed, deadline)
            .await?
        {
            Some(credentials) => {
                let (second, _) = self.attempt(target, body, credentials, deadline).await?;
                Ok(second)
            }
            None => Ok(first),
        }
    }

    /// Returns the credentials for a second attempt, or `None` if signing again would not help.
    async fn credentials_for_retry(
        &self,
        first: &Exchange,
        signed: &SigningTime,
        deadline: Instant,
    ) -> Result<Option<Credentials>, SinkError> {
        let Exchange { reply, credentials } = first;
        let Some(code) = refusal_code(reply) else {
            return Ok(None);
        };

        let may_be_skew = matches!(
            code,
            "InvalidSignature" | "RequestExpired" | "RequestTimeTooSkewed" | "AuthFailure"
        );
        if may_be_skew && signed.was_out_of_date(reply, self.services.now(), &self.skew) {
            return self.principal.credentials(deadline).await.map(Some);
        }

        match Rejection::from_code(code) {
            Some(rejection) => {
                self.principal
                    .replace(credentials, rejection, deadline)
                    .await
            }
            None => Ok(None),
        }
    }

    async fn attempt(
        &self,
        target: &'static str,
        body: Bytes,
        credentials: Credentials,
        deadline: Instant,
    ) -> Result<(Exchange, SigningTime), SinkError> {
        let progress = BodyProgress::default();
        let exchange = self.exchange(target, body, credentials, &progress);
        match timeout_at(deadline, exchange).await {
            Ok(result) => result,
            Err(_) => Err(self.timed_out(&progress)),
        }
    }

    async fn exchange(
        &self,
        target: &'static str,
        body: Bytes,
        credentials: Credentials,
        progress: &BodyProgress,
    ) -> Result<(Exchange, SigningTime), SinkError> {
        // Sign immediately before sending, so that the signature cannot expire during a wait.
        let wall = self.services.now();
        let signed = SigningTime {
            at: self.skew.apply(wall),
            wall,
            instant: Instant::now(),
        };
        let mut headers = self
            .signer
            .headers(target, &body, signed.at, &credentials)?;
        if self.is_in_lambda {
            lambda::add_trace_id(&mut headers, &self.services);
        }

        let endpoint = &self.connection.endpoint;
        let reply = self
            .pool
            .post(endpoint, headers, body, progress, self.max_reply_bytes)
            .await
            .map_err(|error| self.failed(error, progress))?;
        Ok((Exchange { reply, credentials }, signed))
    }

    fn failed(&self, error: HttpError, progress: &BodyProgress) -> SinkError {
        let endpoint = self.connection.endpoint();
        match error {
            HttpError::NoClient(problems) => {
                SinkError::transient(Outcome::NotStored, "ConnectFailed", problems.to_string())
                    .or_out_of_files()
            }
            HttpError::NoReply(error) if error.is_timeout() => {
                self.timed_out(progress).with_source(error)
            }
            HttpError::NoReply(error) if error.is_connect() => SinkError::transient(
                Outcome::NotStored,
                "ConnectFailed",
                format!(
                    "cannot connect to {endpoint}: check endpoint, the queue's URL, the network, \
                     http.proxy and http.root_certificates"
                ),
            )
            .with_source(error)
            .or_out_of_files(),
            HttpError::NoReply(error) => SinkError::transient(
                outcome(progress),
                "ConnectionLost",
                format!("the connection to {endpoint} closed before a response"),
            )
            .with_source(error),
            HttpError::Cut(reply, error) => {
                let cut = match error.is_timeout() {
                    true => self.timed_out(progress),
                    false => SinkError::transient(
                        Outcome::Unknown,
                        "ConnectionLost",
                        format!("the connection to {endpoint} closed during the response"),
                    ),
                };
                reply.identify(cut).with_source(error)
            }
            HttpError::TooLong(reply) => reply.identify(SinkError::transient(
                Outcome::Unknown,
                "UnexpectedReply",
                format!(
                    "the response is longer than {} bytes, so it is not from SQS: check endpoint",
                    self.max_reply_bytes
                ),
            )),
        }
    }

    fn timed_out(&self, progress: &BodyProgress) -> SinkError {
        let missing = match progress.has_started() {
            false => "connection to",
            true => "complete response from",
        };
        SinkError::transient(
            outcome(progress),
            "Timeout",
            format!(
                "timed out waiting for a {missing} {}: {}",
                self.connection.endpoint(),
                self.time_limit
            ),
        )
    }
}

fn outcome(progress: &BodyProgress) -> Outcome {
    match progress.has_started() {
        false => Outcome::NotStored,
        true => Outcome::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::SinkOptions;
    use serde_json::json;

    #[test]
    fn clients_with_other_keys_have_another_identity_that_shows_none() {
        let identity = |mut options: serde_json::Value| {
            options["queue_url"] = "http://127.0.0.1:1/0/hooks".into();
            options["region"] = "us-east-1".into();
            let options: SinkOptions = serde_json::from_value(options).unwrap();
            let services = HostServices::new().with_environment(|_| None);
            let config = options.check(&services, Problems::new()).unwrap();
            let client = Client::new(&config.connection, &services).unwrap();
            client.identity().to_owned()
        };
        let (id, key) = ("AKID", "canary");
        let mut identities = vec![
            identity(json!({})),
            identity(json!({"access_key_id": id, "secret_access_key": key})),
            identity(json!({"access_key_id": id, "secret_access_key": key, "session_token": key})),
        ];
        if cfg!(feature = "default-chain") {
            let role = |id: &str, external_id: &str, session_name: &str| {
                identity(json!({
                    "access_key_id": id,
                    "secret_access_key": if id.is_empty() { "" } else { key },
                    "assume_role": {
                        "role_arn": "arn:aws:iam::123456789012:role/canary",
                        "external_id": external_id,
                        "session_name": session_name,
                    },
                }))
            };
            identities.extend([
                identity(json!({"profile": "canary"})),
                role("", "", ""),
                role(id, "", ""),
                role(id, key, ""),
                role(id, "", key),
                role(id, key, key),
            ]);
            assert_eq!(identities[5], role(id, "", ""));
        }
        assert!(!identities.concat().contains("canary"));
        let distinct: std::collections::HashSet<_> = identities.iter().collect();
        assert_eq!(distinct.len(), identities.len());
    }
}
