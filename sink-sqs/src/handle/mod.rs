//! What makes the queue source an application's only handle: sending, and the SDK's configuration.

mod lookup;
mod queue_sink;
mod sdk_config;
mod sibling;

use dispatch_api::{Outgoing, Receipt, Sender, SinkError};

use self::queue_sink::QueueSink;
use crate::receive::SqsQueue;

impl SqsQueue {
    /// Sends a [plain](crate::SqsSink::plain) message, and returns when SQS has stored it.
    ///
    /// Concurrent sends share requests, also between clones of the queue. [`Sender`] describes
    /// retries, order and cancellation. A queue's name is resolved at the first use, which needs
    /// `sqs:GetQueueUrl`.
    ///
    /// # Order
    ///
    /// A FIFO group's messages are stored in the order in which their sends were first polled.
    /// Spawned tasks are polled in any order. A message can also be overtaken if SQS stores only a
    /// part of its batch, or if its Tokio runtime is idle. If its send fails for good or is dropped,
    /// a delayed request can still store it after later ones.
    ///
    /// # Errors
    ///
    /// Fails at once if the message is invalid, the queue or the credentials are missing, or access
    /// to the queue or its KMS key is denied. Transient [errors](crate#errors) are retried for up
    /// to four minutes.
    pub fn send<M: Into<Outgoing>>(
        &self,
        message: M,
    ) -> impl Future<Output = Result<Receipt, SinkError>> + Send + use<M> {
        self.shared_sender().send(message)
    }

    /// Returns a clone of the sender behind [`send`](Self::send), to send with another
    /// [timeout](Sender::timeout), or to [drain](Sender::drain) the sends of all clones.
    ///
    /// A drain is final: every later send fails, including that of a spawned task which has not
    /// called `send` yet. To wait for spawned sends, await their tasks.
    #[must_use]
    pub fn sender(&self) -> Sender {
        self.shared_sender().clone()
    }

    fn shared_sender(&self) -> &Sender {
        // The sink must not own the sender that owns it.
        let create = || Sender::new(QueueSink::new(self.detached()));
        self.sender.get_or_init(create)
    }
}
