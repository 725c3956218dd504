//! A profile's `credential_process`, through the default chain and through an `SdkConfig`.

use std::path::Path;
use std::time::Duration;

use aws_config::{BehaviorVersion, Region};
use aws_smithy_runtime_api::client::http::http_client_fn;
use dispatch_api::ErrorClass;
use dispatch_api::consume::SourceError;
use dispatch_api::plugin::HostServices;
use http::StatusCode;
use serde_json::json;
use sink_sqs::{Outgoing, SinkOptions, SqsQueue};
use sink_testkit::sqs::{Answer, Fault};
use tokio::time::timeout;

use crate::bench::{QUEUE, sink_of};
use crate::credentials::{alone_with, deliver};
use crate::sources::{SECRET, World};
use crate::wait::HANG_TIMEOUT;

const NO_METADATA: &[(&str, &str)] = &[("AWS_EC2_METADATA_DISABLED", "true")];

#[derive(Clone, Copy, Debug)]
enum Process {
    Fails,
    PrintsNoJson,
    PrintsKeysWithoutExpiry,
}

impl Process {
    fn configure(self, file: &Path) {
        let keys = json!({"Version": 1, "AccessKeyId": "OWN", "SecretAccessKey": SECRET});
        let command = match self {
            Self::Fails => format!("echo {SECRET} >&2; exit 3"),
            Self::PrintsNoJson => format!("echo {SECRET}"),
            Self::PrintsKeysWithoutExpiry => format!("echo '{keys}'"),
        };
        std::fs::write(file, format!("[default]\ncredential_process = {command}\n")).unwrap();
    }
}

#[derive(Clone, Copy, Debug)]
enum Call {
    Depth,
    Receive,
    Send,
}

impl Call {
    async fn error(self, queue: &SqsQueue) -> SourceError {
        const WAIT: Duration = Duration::from_secs(3_600);

        match self {
            Self::Depth => queue.depth().await.unwrap_err(),
            Self::Receive => queue.receive(1, WAIT).await.unwrap_err(),
            Self::Send => {
                let sender = queue.sender().timeout(WAIT);
                sender.send(Outgoing::text("x")).await.unwrap_err().into()
            }
        }
    }
}

/// A handle that uses the default chain, and one that uses the provider of an `SdkConfig`.
async fn handles(world: &World) -> [SqsQueue; 2] {
    let options = json!({"queue": world.queue_url, "region": "us-east-1"});
    let config = aws_config::defaults(BehaviorVersion::latest())
        .region(Region::new("us-east-1"))
        .endpoint_url(world.server.endpoint())
        .http_client(http_client_fn(|_, _| panic!("the SDK made a request")));

    // New services have no cached credentials.
    let services = HostServices::new();
    [
        SqsQueue::from_options(&options, &services).unwrap(),
        SqsQueue::from_sdk_config(&config.load().await, QUEUE).unwrap(),
    ]
}

fn expire_keys(world: &World) {
    let body = json!({"__type": "ExpiredTokenException"});
    let expired = Fault::answer(Answer::json(StatusCode::FORBIDDEN, &body));
    world.server.fault(None, expired.always());
}

#[tokio::test]
async fn no_call_retries_a_process_that_has_never_succeeded_or_repeats_expired_keys() {
    let Some((world, file)) = alone_with(NO_METADATA).await else {
        return;
    };
    expire_keys(&world);

    for (process, cause) in [
        (Process::Fails, "credential_process"),
        (Process::PrintsNoJson, "credential_process"),
        (Process::PrintsKeysWithoutExpiry, "ExpiredToken"),
    ] {
        process.configure(&file);
        for call in [Call::Depth, Call::Receive, Call::Send] {
            for queue in handles(&world).await {
                let error = timeout(HANG_TIMEOUT, call.error(&queue)).await.unwrap();

                let shown = format!("{process:?}, {call:?}: {error} {error:?}");
                assert!(error.is_lasting(), "{shown}");
                assert!(shown.contains(cause) && !shown.contains(SECRET), "{shown}");
                // The class makes a dispatcher retry its stored hooks.
                assert_eq!(error.class(), ErrorClass::Transient, "{shown}");
            }
        }
    }
}

#[tokio::test]
async fn a_process_that_fails_after_a_success_can_be_retried() {
    let Some((world, file)) = alone_with(NO_METADATA).await else {
        return;
    };
    let options = SinkOptions::new(&world.queue_url, "us-east-1");
    let sink = sink_of(options, &world.services);
    Process::PrintsKeysWithoutExpiry.configure(&file);
    deliver(&sink).await.unwrap();

    Process::Fails.configure(&file);
    expire_keys(&world);
    let error = deliver(&sink).await.unwrap_err();

    assert_eq!(
        (error.class(), error.code(), error.is_lasting()),
        (ErrorClass::Transient, "CredentialsUnavailable", false)
    );
    assert!(error.text().contains("credential_process"), "{error}");
}
