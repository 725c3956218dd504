//! What the producer and the consumer of librdkafka have in common.

use std::ops::Deref;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use dispatch_api::SinkError;
use rdkafka::ClientContext;
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode as Code};
use rdkafka::metadata::Metadata;

use crate::errors;

/// A client with its threads and connections. Its end waits for these, which a task must not: a
/// thread of its own does.
pub(crate) struct Client<T: Send + 'static>(Option<T>);

impl<T: Send + 'static> Client<T> {
    pub(crate) fn new(client: T) -> Self {
        Self(Some(client))
    }
}

impl<T: Send + 'static> Deref for Client<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.0.as_ref().expect("it is taken by drop alone")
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
pub(crate) struct Refusals(Arc<Mutex<Option<Code>>>);

impl ClientContext for Refusals {
    fn error(&self, error: KafkaError, _: &str) {
        let code = error.rdkafka_error_code();
        if let Some(Code::Authentication | Code::SaslAuthenticationFailed | Code::SSL) = code {
            *self.last() = code;
        }
        tracing::debug!(?code, "librdkafka reports an error");
    }
}

impl Refusals {
    fn last(&self) -> MutexGuard<'_, Option<Code>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Nobody could be asked in time. Clients that are refused go on to ask.
    pub(crate) fn no_answer(&self, topic: &str, source: Option<KafkaError>) -> SinkError {
        match *self.last() {
            Some(code) => errors::failed(code, topic, false),
            None => errors::not_connected(source),
        }
    }

    /// Looks for a topic among all topics, which `fetch` asks for: a request that names one could
    /// create it.
    ///
    /// # Errors
    ///
    /// `Config` when the topic is not there or not allowed or the credentials are refused,
    /// `Transient` when no broker can be asked.
    pub(crate) async fn find_topic(
        &self,
        topic: &str,
        fetch: impl FnOnce() -> KafkaResult<Metadata> + Send + 'static,
    ) -> Result<(), SinkError> {
        let metadata = match tokio::task::spawn_blocking(fetch).await {
            Ok(fetched) => fetched.map_err(|error| self.no_answer(topic, Some(error)))?,
            // The runtime ends.
            Err(_) => return Err(errors::not_connected(None)),
        };
        *self.last() = None;
        let mut known = metadata.topics().iter();
        let fault = match known.find(|known| known.name() == topic) {
            Some(found) => found.error().map(Code::from),
            None => Some(Code::UnknownTopic),
        };
        match fault.filter(|code| errors::is_config(*code)) {
            Some(code) => Err(errors::failed(code, topic, false)),
            // Or something that passes, such as a leader that is being elected.
            None => Ok(()),
        }
    }
}
