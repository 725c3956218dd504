//! Helpers shared by the librdkafka producer and consumer.

use std::ops::Deref;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use dispatch_api::SinkError;
use rdkafka::ClientContext;
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode as Code};
use rdkafka::metadata::Metadata;

use crate::errors;

/// Keeps OpenSSL from freeing its state when the process exits. It must precede the first client.
///
/// Every thread of librdkafka uses OpenSSL for random numbers, even without TLS. Such threads can still
/// be running at the exit, and would then corrupt the heap.
pub(crate) fn keep_openssl_at_exit() {
    #[cfg(feature = "full")]
    openssl_sys::init();
}

/// Wraps a librdkafka client so that it is dropped on a separate thread. Dropping a client blocks
/// until its threads and connections have closed, which would stall an async task.
pub(crate) struct Client<T: Send + 'static>(Option<T>);

impl<T: Send + 'static> Client<T> {
    pub(crate) fn new(client: T) -> Self {
        Self(Some(client))
    }
}

impl<T: Send + 'static> Deref for Client<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.0
            .as_ref()
            .expect("the client is present until `drop` takes it")
    }
}

impl<T: Send + 'static> Drop for Client<T> {
    fn drop(&mut self) {
        let client = self.0.take();
        let _ = std::thread::Builder::new()
            .name("sink-kafka-drop".to_owned())
            .spawn(move || drop(client));
    }
}

/// Remembers a failed TLS or SASL handshake, which librdkafka reports only through a callback.
#[derive(Clone, Default)]
pub(crate) struct HandshakeErrors(Arc<Mutex<Option<Code>>>);

impl ClientContext for HandshakeErrors {
    fn error(&self, error: KafkaError, reason: &str) {
        let code = error.rdkafka_error_code();
        // librdkafka also reports a connection that is lost during the handshake as `Authentication`.
        let is_dropped = reason.contains("handshake failed: Local:");
        if let Some(Code::Authentication | Code::SaslAuthenticationFailed | Code::SSL) = code
            && !is_dropped
        {
            *self.last() = code;
        }
        tracing::debug!(?code, "librdkafka reports an error");
    }
}

impl HandshakeErrors {
    fn last(&self) -> MutexGuard<'_, Option<Code>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Forgets the failure after a request has succeeded, so that it cannot explain a later outage.
    pub(crate) fn clear(&self) {
        *self.last() = None;
    }

    /// Whether an event that a consumer has just returned concerns only one connection, which
    /// librdkafka logs and replaces by itself.
    pub(crate) fn is_informational(&self, code: Code) -> bool {
        match code {
            Code::BrokerTransportFailure | Code::Resolve | Code::OperationTimedOut | Code::SSL => {
                true
            }
            Code::Authentication => *self.last() != Some(code),
            _ => false,
        }
    }

    /// Returns the error for a request that no broker responded to in time.
    ///
    /// librdkafka keeps reconnecting after a failed handshake, so rejected credentials look like a
    /// timeout. If a handshake has failed, that failure is reported instead.
    pub(crate) fn no_response(&self, topic: &str, source: Option<KafkaError>) -> SinkError {
        match *self.last() {
            Some(code) => errors::failed(code, topic, false),
            None => errors::not_connected(source),
        }
    }

    /// Checks that a topic exists. `fetch` blocks, and must not create the topic.
    ///
    /// # Errors
    ///
    /// Returns a `Config` error if the topic is missing, access is denied or the credentials are
    /// rejected, and a `Transient` error if no broker is reachable.
    pub(crate) async fn find_topic(
        &self,
        topic: &str,
        fetch: impl FnOnce() -> KafkaResult<Metadata> + Send + 'static,
    ) -> Result<(), SinkError> {
        match tokio::task::spawn_blocking(fetch).await {
            Ok(fetched) => self.with_topic(topic, fetched).map(drop),
            // The runtime is shutting down.
            Err(_) => Err(errors::not_connected(None)),
        }
    }

    /// Returns the fetched metadata if it shows that the topic exists.
    ///
    /// # Errors
    ///
    /// See [`HandshakeErrors::find_topic`].
    pub(crate) fn with_topic(
        &self,
        topic: &str,
        fetched: KafkaResult<Metadata>,
    ) -> Result<Metadata, SinkError> {
        let metadata = fetched.map_err(|error| self.no_response(topic, Some(error)))?;
        self.clear();

        let mut known = metadata.topics().iter();
        let fault = match known.find(|known| known.name() == topic) {
            Some(found) => found.error().map(Code::from),
            None => Some(Code::UnknownTopic),
        };
        match fault.filter(|code| errors::is_config(*code)) {
            Some(code) => Err(errors::failed(code, topic, false)),
            // The topic has no error, or only a temporary one such as a leader election.
            None => Ok(metadata),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_consumer_skips_a_dropped_handshake_but_not_a_rejected_one() {
        for (reason, is_skipped) in [
            (
                "SASL PLAIN mechanism handshake failed: Local: Broker transport failure",
                true,
            ),
            (
                "SASL PLAIN mechanism handshake failed: Broker: Unsupported SASL mechanism",
                false,
            ),
            (
                "SASL authentication error: Invalid username or password",
                false,
            ),
        ] {
            let errors = HandshakeErrors::default();
            errors.error(KafkaError::Global(Code::Authentication), reason);
            assert_eq!(
                errors.is_informational(Code::Authentication),
                is_skipped,
                "{reason}"
            );
        }
    }
}
