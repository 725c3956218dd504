//! The calls that concern a queue as a whole.

use std::collections::BTreeMap;
use std::time::Duration;

use dispatch_api::consume::SourceError;
use dispatch_api::{ErrorClass, Outcome};

use super::SqsQueue;
use crate::errors::unexpected;
use crate::options::queue_url::QueueUrl;
use crate::wire::{CREATE_QUEUE, CreateQueue, EmptyReply, PURGE_QUEUE, PurgeQueue, QueueUrlReply};

const FIFO_QUEUE: &str = "FifoQueue";

impl SqsQueue {
    /// Creates the queue, unless it exists with these attributes, and returns its URL. It needs
    /// `sqs:CreateQueue`. No other call creates a queue.
    ///
    /// The attributes have SQS's names, and `FifoQueue` follows from the queue's name. AWS asks you
    /// to wait a second before you use a new queue.
    ///
    /// ```no_run
    /// # async fn create() -> Result<(), Box<dyn std::error::Error>> {
    /// let orders = sink_sqs::SqsQueue::for_queue("orders.fifo")?;
    /// let dead = orders.sibling("orders-dead.fifo")?;
    /// dead.create([("MessageRetentionPeriod", "1209600")]).await?; // 14 days, the maximum
    ///
    /// let arn = &dead.attributes().await?["QueueArn"];
    /// let policy = format!(r#"{{"deadLetterTargetArn":"{arn}","maxReceiveCount":5}}"#);
    /// orders.create([("RedrivePolicy", policy.as_str())]).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Fails at once if an attribute is invalid, access is denied, the queue exists with other
    /// attributes (`QueueNameExists`), or it was deleted in the last minute
    /// (`QueueDeletedRecently`). Transient errors get three attempts.
    ///
    /// SQS creates a queue in the account of the credentials. If this handle names another account,
    /// the call fails with `QueueMismatch`, and the new queue remains.
    pub fn create<'q, 'a, A: IntoIterator<Item = (&'a str, &'a str)>>(
        &'q self,
        attributes: A,
    ) -> impl Future<Output = Result<String, SourceError>> + Send + use<'q, 'a, A> {
        // The future must not hold the iterator, which may not be `Send`.
        self.create_with(attributes.into_iter().collect())
    }

    async fn create_with(&self, attributes: BTreeMap<&str, &str>) -> Result<String, SourceError> {
        let request = self.create_request(attributes)?;
        let api = self.api();
        let attempt = || async {
            let call = api.call(CREATE_QUEUE, self.name(), &request, api.deadline());
            Ok(call.await?)
        };
        let reply: QueueUrlReply = self.retry_within(Duration::ZERO, attempt).await?;

        let url = reply.queue_url.unwrap_or_default();
        self.check_created(&url)?;
        self.resolved_url.get_or_init(|| url.clone());
        self.forget_unfinished_opening();
        Ok(url)
    }

    /// Deletes all messages, including those in flight. It needs `sqs:PurgeQueue`.
    ///
    /// SQS can take a minute, and may also delete messages that are sent during that time. The
    /// next receive still returns the messages that a cancelled one has left.
    ///
    /// # Errors
    ///
    /// Fails at once if the queue is missing, access is denied, or the queue was purged in the last
    /// minute (`PurgeQueueInProgress`). A request is repeated only if it certainly had no effect,
    /// so the queue may have been purged after a timeout or a server error.
    pub async fn purge(&self) -> Result<(), SourceError> {
        let attempt = || async {
            let (api, queue_url) = (self.api(), self.url().await?);
            let request = PurgeQueue { queue_url };
            let call = api.call(PURGE_QUEUE, queue_url, &request, api.deadline());
            match call.await {
                Err(error) if error.outcome() == Outcome::NotStored => Err(error.into()),
                // Any other result is final, because a second purge could delete newer messages.
                result => Ok(result),
            }
        };
        let EmptyReply {} = self.retry_within(Duration::ZERO, attempt).await??;
        Ok(())
    }

    /// Returns all attributes of the queue by SQS's names, such as `QueueArn` and `RedrivePolicy`.
    /// It needs `sqs:GetQueueAttributes`.
    ///
    /// # Errors
    ///
    /// Fails at once if the queue is missing or access is denied. Transient errors get three
    /// attempts.
    pub async fn attributes(&self) -> Result<BTreeMap<String, String>, SourceError> {
        let attempt = || async {
            let (api, url) = (self.api(), self.url().await?);
            Ok(api.named_attributes(url, &["All"]).await?.0)
        };
        self.retry_within(Duration::ZERO, attempt).await
    }

    fn create_request<'a>(
        &'a self,
        mut attributes: BTreeMap<&'a str, &'a str>,
    ) -> Result<CreateQueue<'a>, SourceError> {
        let implied = if self.is_fifo() { "true" } else { "false" };
        let given = attributes.remove(FIFO_QUEUE).unwrap_or(implied);
        if !given.eq_ignore_ascii_case(implied) {
            let text = "FifoQueue contradicts the name: only a FIFO queue's name ends in .fifo";
            return Err(SourceError::new(
                ErrorClass::Permanent,
                "InvalidArgument",
                text,
            ));
        }

        if self.is_fifo() {
            attributes.insert(FIFO_QUEUE, implied);
        }
        Ok(CreateQueue {
            queue_name: self.name(),
            attributes,
        })
    }

    /// Ignores the host, because an emulator or a VPC endpoint has several names.
    fn check_created(&self, url: &str) -> Result<(), SourceError> {
        let created =
            QueueUrl::parse(url).map_err(|_| unexpected("the response has no valid queue URL"))?;
        let own = self.config.queue.url().and_then(QueueUrl::account);

        let text = match own.zip(created.account()) {
            _ if created.name() != self.name() => {
                format!("SQS returned {url}, which has another name: check endpoint")
            }
            Some((own, actual)) if own != actual => format!(
                "SQS returned {url}, which is not in account {own}: use that account's \
                 credentials, or correct the queue's URL or ARN"
            ),
            _ => return Ok(()),
        };
        Err(SourceError::config("QueueMismatch", text))
    }
}
