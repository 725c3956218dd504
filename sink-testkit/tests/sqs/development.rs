//! Development mode, compared with the strict default.

use std::time::Duration;

use aws_sigv4::http_request::{SignableBody, SignableRequest, SigningSettings, sign};
use aws_sigv4::sign::v4;
use reqwest::header::{HOST, HeaderMap, HeaderName};
use serde_json::{Value, json};
use sink_testkit::sqs::{Clock, Credentials, SqsServer};

use crate::support::{Client, Reply, stored};

/// A client that signs its requests.
#[derive(Clone, Copy)]
struct Caller {
    /// The `Host` header, which differs from the server's address behind a forwarded port.
    host: &'static str,
    region: &'static str,
    key: &'static str,
    secret: &'static str,
}

const CALLER: Caller = Caller {
    host: "sqs.test:4566",
    region: "us-east-1",
    key: "test",
    secret: "test",
};

impl Caller {
    const fn in_region(region: &'static str) -> Self {
        Self { region, ..CALLER }
    }

    async fn call(self, server: &SqsServer, operation: &str, request: Value) -> Reply {
        let identity =
            aws_credential_types::Credentials::new(self.key, self.secret, None, None, "test");
        let identity = identity.into();
        let parameters = v4::SigningParams::builder()
            .identity(&identity)
            .region(self.region)
            .name("sqs")
            .time(Clock::system().now())
            .settings(SigningSettings::default());
        let parameters = parameters.build().unwrap().into();
        let (target, body) = (format!("AmazonSQS.{operation}"), request.to_string());
        let signed = [("host", self.host), ("x-amz-target", &target)].into_iter();
        let body = SignableBody::Bytes(body.as_bytes());
        let signable = SignableRequest::new("POST", server.endpoint(), signed, body).unwrap();
        let (instructions, _) = sign(signable, &parameters).unwrap().into_parts();
        let mut headers = HeaderMap::new();
        headers.insert(HOST, self.host.parse().unwrap());
        for (name, value) in instructions.headers() {
            headers.insert(name.parse::<HeaderName>().unwrap(), value.parse().unwrap());
        }
        let client = Client::with_headers(server, headers);
        client.call(operation, request).await
    }

    async fn set(self, server: &SqsServer, queue: &str, name: &str, policy: Value) -> Reply {
        let request = json!({ "QueueUrl": queue, "Attributes": { name: policy.to_string() } });
        self.call(server, "SetQueueAttributes", request).await
    }

    async fn send(self, server: &SqsServer, url: &str) -> Reply {
        let request = json!({ "QueueUrl": url, "MessageBody": "a" });
        self.call(server, "SendMessage", request).await
    }
}

/// Starts a server in development mode, with the queue `q`.
async fn start() -> SqsServer {
    let server = SqsServer::builder().development_mode(true);
    let server = server.start().await.unwrap();
    server.create_queue("q", []).await.unwrap();
    server
}

fn error_message(reply: &Reply) -> String {
    let body: Value = serde_json::from_slice(&reply.body).unwrap();
    body["message"].as_str().unwrap().to_owned()
}

#[tokio::test]
async fn a_queue_exists_in_every_region_and_its_arn_has_the_callers() {
    let server = start().await;
    for (region, arn) in [
        ("us-east-1", "arn:aws:sqs:us-east-1:000000000000:q"),
        ("eu-west-1", "arn:aws:sqs:eu-west-1:000000000000:q"),
        ("cn-north-1", "arn:aws-cn:sqs:cn-north-1:000000000000:q"),
        (
            "us-gov-west-1",
            "arn:aws-us-gov:sqs:us-gov-west-1:000000000000:q",
        ),
        ("local", "arn:aws:sqs:local:000000000000:q"),
    ] {
        let request = json!({ "QueueUrl": "q", "AttributeNames": ["QueueArn"] });
        let caller = Caller::in_region(region);
        let reply = caller.call(&server, "GetQueueAttributes", request).await;
        assert_eq!(reply.ok()["Attributes"]["QueueArn"], arn);
    }
}

#[tokio::test]
async fn an_application_can_create_an_existing_queue_with_its_own_tags() {
    let request = json!({ "QueueName": "q", "tags": { "team": "a" } });
    let reply = CALLER.call(&start().await, "CreateQueue", request).await;
    assert!(reply.ok()["QueueUrl"].as_str().unwrap().ends_with("/q"));
}

#[tokio::test]
async fn redrive_policies_work_with_the_arns_of_the_callers_region() {
    const SOURCE: &str = "arn:aws:sqs:eu-west-1:000000000000:q";
    const TARGET: &str = "arn:aws:sqs:eu-west-1:000000000000:dead";
    let server = start().await;
    server.create_queue("dead", []).await.unwrap();
    server.create_queue("other", []).await.unwrap();
    let caller = Caller::in_region("eu-west-1");
    let allow = json!({ "redrivePermission": "byQueue", "sourceQueueArns": [SOURCE] });
    let reply = caller.set(&server, "dead", "RedriveAllowPolicy", allow);
    reply.await.ok();
    let redrive = async |queue, target: &str| {
        let policy = json!({ "deadLetterTargetArn": target, "maxReceiveCount": 1 });
        caller.set(&server, queue, "RedrivePolicy", policy).await
    };
    redrive("other", TARGET).await.assert_invalid_parameter();
    let other_account = "arn:aws:sqs:eu-west-1:111111111111:dead";
    redrive("q", other_account).await.assert_invalid_parameter();
    redrive("q", TARGET).await.ok();

    let receive = async |queue: &str| {
        let request = json!({
            "QueueUrl": queue,
            "VisibilityTimeout": 0,
            "MessageSystemAttributeNames": ["All"],
        });
        caller.call(&server, "ReceiveMessage", request).await.ok()
    };
    caller.send(&server, "q").await.ok();
    receive("q").await;
    assert_eq!(receive("q").await, json!({}));
    let attributes = &receive("dead").await["Messages"][0]["Attributes"];
    assert_eq!(attributes["DeadLetterQueueSourceArn"], SOURCE);
}

#[tokio::test]
async fn returned_queue_urls_have_the_callers_host() {
    let server = start().await;
    for (host, url) in [
        ("localhost:4566", "http://localhost:4566/000000000000/q"),
        ("[::1]:4566", "http://[::1]:4566/000000000000/q"),
        ("my_sqs", "http://my_sqs/000000000000/q"),
        ("not/a/host", &server.queue_url("q")),
    ] {
        let caller = Caller { host, ..CALLER };
        for operation in ["CreateQueue", "GetQueueUrl"] {
            let reply = caller.call(&server, operation, json!({ "QueueName": "q" }));
            assert_eq!(reply.await.ok()["QueueUrl"], url);
        }
        let reply = caller.call(&server, "ListQueues", json!({})).await;
        assert_eq!(reply.ok()["QueueUrls"], json!([url]));
    }
}

/// One client may use a URL that another client obtained under a different name of the server.
#[tokio::test]
async fn a_queue_url_may_have_any_host_but_not_another_account() {
    let server = start().await;
    for url in [
        "http://sqs.test:4566/000000000000/q",
        "http://localhost:19324/000000000000/q",
        "https://sqs.eu-west-1.amazonaws.com/000000000000/q",
    ] {
        CALLER.send(&server, url).await.ok();
    }
    let reply = CALLER.send(&server, "http://sqs.test:4566/111111111111/q");
    reply.await.assert_error(400, "QueueDoesNotExist");
    assert_eq!(stored(&server, "q").len(), 3);
}

#[tokio::test]
async fn an_authentication_error_names_the_default_key() {
    let server = start().await;
    let (key, secret) = ("CALLERS-KEY", "CALLERS-SECRET");
    for (reply, error) in [
        (
            Caller { key, ..CALLER }.send(&server, "q").await,
            "UnrecognizedClientException",
        ),
        (
            Caller { secret, ..CALLER }.send(&server, "q").await,
            "InvalidSignatureException",
        ),
        (
            Client::of(&server).call("ListQueues", json!({})).await,
            "AccessDeniedException",
        ),
    ] {
        reply.assert_error(403, error);
        let message = error_message(&reply);
        let hint = "; this server accepts the access key `test` with the secret `test`";
        assert!(message.ends_with(hint), "{message}");
        assert!(!message.contains("CALLERS"), "{message}");
    }
}

#[tokio::test]
async fn configured_keys_are_named_without_their_secrets() {
    let server = start().await;
    server.set_credentials([
        Credentials::new("one", "SECRET"),
        Credentials::new("two", "SECRET").with_session_token("TOKEN"),
    ]);
    assert_eq!(
        error_message(&CALLER.send(&server, "q").await),
        "the security token included in the request is invalid; this server accepts the access \
         key `one` or the access key `two` with its session token"
    );
}

/// The server's clock stops while the machine is suspended.
#[tokio::test]
async fn a_signature_is_accepted_although_the_servers_clock_is_behind() {
    let server = start().await;
    let clock = server.clock();
    clock.set(clock.now() - Duration::from_secs(3_600));
    CALLER.send(&server, "q").await.ok();
}

#[tokio::test]
async fn by_default_the_server_has_one_region_and_one_address_and_names_no_key() {
    let server = SqsServer::start().await.unwrap();
    let reply = CALLER.call(&server, "CreateQueue", json!({ "QueueName": "q" }));
    assert_eq!(reply.await.ok()["QueueUrl"], server.queue_url("q"));
    let reply = CALLER.send(&server, "http://sqs.test:4566/000000000000/q");
    reply.await.assert_error(404, "InvalidAddress");
    let reply = Caller::in_region("eu-west-1").send(&server, "q").await;
    reply.assert_error(403, "InvalidSignatureException");
    let key = "other";
    assert_eq!(
        error_message(&Caller { key, ..CALLER }.send(&server, "q").await),
        "the security token included in the request is invalid"
    );
    server.clock().advance(Duration::from_secs(3_600));
    let reply = CALLER.send(&server, "q").await;
    reply.assert_error(403, "InvalidSignatureException");
}
