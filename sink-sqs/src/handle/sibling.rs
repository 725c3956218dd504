//! Derives the handle of another queue from an existing one.

use dispatch_api::plugin::Problems;

use crate::options::queue_url::QueueRef;
use crate::receive::SqsQueue;

impl SqsQueue {
    /// Creates a handle for another queue from its name, ARN or URL, without network access.
    ///
    /// It has this handle's options, except for [`fifo_batches`](Self::fifo_batches). Siblings
    /// share their credentials, their connections and their background threads. Each has its own
    /// [sender](Self::sender).
    ///
    /// A name means a queue in this handle's account. Requests go to this handle's endpoint. As in
    /// [`for_queue`](Self::for_queue), a URL's host applies instead, unless the option `endpoint`
    /// is set.
    ///
    /// # Errors
    ///
    /// Fails if `queue` is invalid or in another region.
    pub fn sibling(&self, queue: impl AsRef<str>) -> Result<Self, Problems> {
        let (queue, connection) = (queue.as_ref().trim(), &self.config.connection);
        let mut options = (*self.options).clone();
        options.fifo_batches = None;
        options.region = Some(connection.region.clone());
        options.queue = Some(match QueueRef::parse(queue) {
            Ok(QueueRef::Name(name)) => format!("{}{name}", self.name_prefix()),
            _ => queue.to_owned(),
        });

        // The option may be this queue's own URL, and an emulator's ARN must not lead to AWS.
        if options.endpoint.is_some() || queue.starts_with("arn:") {
            options.endpoint = Some(connection.endpoint().to_owned());
        }

        Self::new(options, &self.services)
    }

    /// Returns what precedes the name in this handle's URL or ARN.
    fn name_prefix(&self) -> &str {
        let queue = self.options.queue.as_deref().unwrap_or_default();
        queue.rsplit_once(self.name()).map_or("", |(it, _)| it)
    }
}
