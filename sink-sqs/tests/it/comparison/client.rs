//! Stands in for an SDK's client. It has the library's timeouts and backoffs, so that the
//! comparison is one of mechanisms, not of settings.

use std::time::Duration;

use bytes::Bytes;
use serde_json::{Value, json};
use sink_testkit::sqs::Operation;
use tokio::time::{Instant, sleep};

use super::situation::{Api, millis, seconds};
use super::world::World;

/// The attempts of one call of the SDK.
const SDK_ATTEMPTS: u32 = 3;

pub(super) struct Client<'a> {
    http: reqwest::Client,
    world: &'a World,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Error {
    Transient,
    Throttled,
    Rejected,
}

impl<'a> Client<'a> {
    pub(super) async fn open(world: &'a World) -> Self {
        // The system's root certificates load slowly.
        let http = reqwest::Client::builder().no_proxy().tls_certs_only([]);
        let http = http.build().unwrap();
        let client = Self { http, world };

        let lookup = || client.call(Operation::GetQueueUrl, json!({ "QueueName": world.name }));
        while world.row.is_named && lookup().await.is_err() {
            world.back_off_after_failed_call().await;
        }
        client
    }

    pub(super) async fn batch(&self, operation: Operation, entries: &[Value]) -> Result<(), Error> {
        let request = json!({ "QueueUrl": self.world.queue_url, "Entries": entries });
        match self.call(operation, request).await?["Failed"][0] {
            Value::Null => Ok(()),
            _ => Err(Error::Rejected),
        }
    }

    pub(super) async fn call(&self, operation: Operation, request: Value) -> Result<Value, Error> {
        let wait = request["WaitTimeSeconds"].as_u64();
        let timeout = seconds(wait.map_or(5, |wait| wait + 10));
        let body = Bytes::from(request.to_string());

        let (began, mut attempts) = (Instant::now(), 0);
        loop {
            let error = match self.post(operation, body.clone(), timeout).await {
                Err(error) if error != Error::Rejected => error,
                result => return result,
            };

            attempts += 1;
            let backoff = self.backoff(operation, error, attempts, began.elapsed());
            sleep(backoff.ok_or(error)?).await;
        }
    }

    /// Returns the delay before the next attempt, or `None` if the call fails.
    fn backoff(
        &self,
        operation: Operation,
        error: Error,
        attempts: u32,
        elapsed: Duration,
    ) -> Option<Duration> {
        let doubled = |first: Duration, max| (first * 2_u32.pow(attempts.min(10) - 1)).min(max);
        let full_jitter = |max| doubled(millis(500), max).mul_f64(fastrand::f64());
        let throttle = |max| full_jitter(max) * u32::from(error == Error::Throttled);

        match (self.world.row.consumers().map(|it| it.api), operation) {
            (None, _) => {
                let own = doubled(millis(100), seconds(5)) * fastrand::u32(80..=120) / 100;
                (elapsed < seconds(240)).then(|| own.max(throttle(seconds(4))))
            }
            (Some(Api::Consumer), Operation::ReceiveMessage | Operation::GetQueueUrl) => {
                Some(doubled(millis(200), seconds(30)).max(throttle(millis(500))))
            }
            (Some(Api::Consumer), _) => (elapsed < seconds(60)).then(|| full_jitter(seconds(20))),
            (Some(_), _) => (attempts < SDK_ATTEMPTS).then(|| full_jitter(seconds(20))),
        }
    }

    async fn post(
        &self,
        operation: Operation,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Value, Error> {
        let post = self
            .http
            .post(&self.world.endpoint)
            .header("content-type", "application/x-amz-json-1.0")
            .header("x-amz-target", format!("AmazonSQS.{operation}"))
            .timeout(timeout)
            .body(body);
        let response = post.send().await.map_err(|_| Error::Transient)?;
        let status = response.status();
        let body = response.text().await.map_err(|_| Error::Transient)?;

        match status.as_u16() {
            200 => Ok(serde_json::from_str(&body).unwrap()),
            500.. => Err(Error::Transient),
            _ if body.contains("Throttl") => Err(Error::Throttled),
            _ => Err(Error::Rejected),
        }
    }
}
