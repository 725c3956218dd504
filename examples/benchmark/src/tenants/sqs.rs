//! The plain SQS client: signed requests over `reqwest`, because the SDK is slow to build.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::SystemTime;

use aws_credential_types::Credentials;
use aws_sigv4::http_request::{SignableBody, SignableRequest, SigningSettings, sign};
use aws_sigv4::sign::v4::SigningParams;
use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::http;
use super::load::{Producer, RETRY_PAUSE};
use super::plan::{Plan, body, tenant_id};
use crate::Failure;
use crate::client::{KEY_ID, REGION, SECRET};

pub(super) fn queue_url(addr: &str, id: &str) -> String {
    format!("http://{addr}/000000000000/{id}")
}

pub(super) struct Plain {
    client: reqwest::Client,
    credentials: Credentials,
    addr: String,
    body: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Received {
    #[serde(default)]
    messages: Vec<Message>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Message {
    receipt_handle: String,
}

impl Plain {
    pub(super) fn new(addr: &str) -> Result<Self, Failure> {
        Ok(Self {
            client: http::client()?,
            credentials: Credentials::new(KEY_ID, SECRET, None, None, "benchmark"),
            addr: addr.to_owned(),
            body: body(),
        })
    }

    async fn call(&self, operation: &str, input: &Value) -> Result<Bytes, Failure> {
        let response = self.request(operation, input)?.send().await?;
        Ok(response.error_for_status()?.bytes().await?)
    }

    fn request(&self, operation: &str, input: &Value) -> Result<reqwest::RequestBuilder, Failure> {
        let url = format!("http://{}/", self.addr);
        let target = format!("AmazonSQS.{operation}");
        let body = serde_json::to_vec(input)?;
        let headers = [
            ("content-type", "application/x-amz-json-1.0"),
            ("x-amz-target", &target),
        ];

        let identity = self.credentials.clone().into();
        let params = SigningParams::builder()
            .identity(&identity)
            .region(REGION)
            .name("sqs")
            .time(SystemTime::now())
            .settings(SigningSettings::default())
            .build()?;
        let signable = SignableBody::Bytes(&body);
        let signable = SignableRequest::new("POST", &url, headers.into_iter(), signable)?;
        let signed = sign(signable, &params.into())?;

        let mut request = self.client.post(&url);
        for (name, value) in headers.into_iter().chain(signed.output().headers()) {
            request = request.header(name, value);
        }
        Ok(request.body(body))
    }

    /// Receives up to ten messages, and deletes them in one request.
    async fn poll(&self, url: &str, handled: &AtomicUsize) -> Result<(), Failure> {
        let input = json!({"QueueUrl": url, "MaxNumberOfMessages": 10, "WaitTimeSeconds": 20});
        let response = self.call("ReceiveMessage", &input).await?;
        let Received { messages } = serde_json::from_slice(&response)?;
        if messages.is_empty() {
            return Ok(());
        }
        handled.fetch_add(messages.len(), Ordering::Relaxed);

        let entries = messages.iter().enumerate().map(
            |(id, message)| json!({"Id": id.to_string(), "ReceiptHandle": message.receipt_handle}),
        );
        let input = json!({"QueueUrl": url, "Entries": Vec::from_iter(entries)});
        // The mock never delivers a message again.
        while self.call("DeleteMessageBatch", &input).await.is_err() {
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        Ok(())
    }
}

impl Producer for Plain {
    async fn send(&self, tenant: usize) -> Result<(), Failure> {
        let url = queue_url(&self.addr, &tenant_id(tenant));
        let input = json!({"QueueUrl": url, "MessageBody": self.body});
        self.call("SendMessage", &input).await.map(drop)
    }
}

/// Runs a loop for each tenant's queue.
pub(super) async fn consume(
    addr: &str,
    plan: Plan,
    handled: &Arc<AtomicUsize>,
) -> Result<(), Failure> {
    let client = Arc::new(Plain::new(addr)?);
    let mut loops = JoinSet::<()>::new();
    for tenant in 0..plan.tenants {
        let (client, handled) = (Arc::clone(&client), Arc::clone(handled));
        let url = queue_url(addr, &tenant_id(tenant));
        loops.spawn(async move {
            loop {
                if client.poll(&url, &handled).await.is_err() {
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
            }
        });
    }

    loops.join_all().await;
    Ok(())
}
