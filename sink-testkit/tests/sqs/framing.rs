//! HTTP statuses, headers and bodies of the test SQS server.

use serde_json::{Value, json};
use sink_testkit::sqs::Operation;

use crate::support::{Client, server, standard, stored};

#[tokio::test]
async fn every_response_has_a_content_type_a_request_id_and_a_date() {
    let (_server, client) = standard().await;
    for (queue, status) in [("q", 200), ("none", 400)] {
        let request = json!({ "MessageBody": "hello" });
        let reply = client.on(queue, "SendMessage", request).await;
        assert_eq!(reply.status, status);
        assert_eq!(reply.header("content-type"), "application/x-amz-json-1.0");
        assert_eq!(reply.header("x-amzn-requestid").len(), 36);
        assert!(reply.header("date").ends_with(" GMT"));
    }
}

#[tokio::test]
async fn an_error_has_a_namespaced_type_a_message_and_the_legacy_code() {
    let (_server, client) = standard().await;
    for (operation, request, type_name, older) in [
        (
            "SendMessage",
            json!({ "QueueUrl": "none", "MessageBody": "a" }),
            "com.amazonaws.sqs#QueueDoesNotExist",
            "AWS.SimpleQueueService.NonExistentQueue;Sender",
        ),
        (
            "SendMessage",
            json!({ "QueueUrl": "q" }),
            "com.amazon.coral.service#MissingRequiredParameterException",
            "MissingParameter;Sender",
        ),
        (
            "SendMessages",
            json!({}),
            "com.amazon.coral.service#UnknownOperationException",
            "InvalidAction;Sender",
        ),
    ] {
        let reply = client.call(operation, request).await;
        let error: Value = serde_json::from_slice(&reply.body).unwrap();
        assert_eq!((reply.status, &error["__type"]), (400, &json!(type_name)));
        assert!(error["message"].is_string());
        assert_eq!(reply.header("x-amzn-query-error"), older);
    }
}

#[tokio::test]
async fn void_operations_return_200_with_an_empty_body() {
    let (_server, client) = standard().await;
    client.put("q", "a").await;
    let message = client.take("q").await.remove(0);
    for reply in [
        client.hide("q", &message, 10).await,
        client.delete("q", &message).await,
        client.set("q", "DelaySeconds", "0").await,
        client.on("q", "PurgeQueue", json!({})).await,
        client.on("q", "DeleteQueue", json!({})).await,
    ] {
        assert_eq!((reply.status, reply.body.len()), (200, 0));
        assert_eq!(reply.header("content-length"), "0");
        assert_eq!(reply.header("content-type"), "application/x-amz-json-1.0");
    }
}

#[tokio::test]
async fn a_body_that_is_no_json_object_or_has_members_of_a_wrong_type_is_malformed() {
    let (server, client) = standard().await;
    let mut bodies = ["", "not json", "[]", "\"text\"", "null"]
        .map(str::to_owned)
        .to_vec();
    for member in [
        r#""MessageBody":7"#,
        r#""MessageBody":"\ud800""#,
        r#""MessageBody":"a","DelaySeconds":"1""#,
        r#""MessageBody":"a","DelaySeconds":1.5"#,
        r#""MessageBody":"a","MessageAttributes":[]"#,
        r#""MessageBody":"a","MessageAttributes":{"n":["String","v"]}"#,
        r#""MessageBody":"a","MessageAttributes":{"n":{"DataType":"Binary","BinaryValue":"%"}}"#,
    ] {
        bodies.push(format!(r#"{{"QueueUrl":"q",{member}}}"#));
    }
    for body in bodies {
        let reply = client.post("/", "SendMessage", body.clone()).await.unwrap();
        assert_eq!(
            reply.error(),
            (400, "SerializationException".into()),
            "{body}"
        );
    }
    let odd = json!({ "MessageBody": "a", "NewMember": {}, "DelaySeconds": null });
    client.on("q", "SendMessage", odd).await.ok();
    assert_eq!(stored(&server, "q"), ["a"]);
}

#[tokio::test]
async fn a_request_may_be_posted_to_the_root_or_to_the_queues_own_path_and_nowhere_else() {
    let (server, client) = standard().await;
    let body = json!({ "QueueUrl": server.queue_url("q"), "MessageBody": "a" }).to_string();
    for (path, status) in [
        ("/", 200),
        ("/000000000000/q", 200),
        ("/000000000000/q/", 200),
        ("/queue/q", 404),
        ("/000000000000/none", 404),
        ("/111111111111/q", 404),
        ("/q", 404),
        ("/?Action=SendMessage", 404),
    ] {
        let reply = client.post(path, "SendMessage", body.clone()).await;
        assert_eq!(reply.unwrap().status, status, "{path}");
    }
    let client = reqwest::Client::builder().no_proxy().build().unwrap();
    let got = client.get(server.endpoint()).send().await.unwrap();
    assert_eq!(got.status().as_u16(), 404);
}

#[tokio::test]
async fn a_query_protocol_request_is_rejected_in_xml_with_the_cause() {
    const FORM: &str = "Version=2012-11-05&Action=SendMessage&MessageBody=a";
    let (server, _) = standard().await;
    let http = reqwest::Client::builder().no_proxy().build().unwrap();
    let post = |url: String| {
        let content_type = "application/x-www-form-urlencoded; charset=utf-8";
        let request = http.post(url).header("content-type", content_type);
        request.body(FORM)
    };
    for request in [
        post(server.endpoint()),
        post(server.queue_url("q")),
        post(server.queue_url("none")),
        http.get(format!("{}?{FORM}", server.queue_url("q"))),
    ] {
        let response = request.send().await.unwrap();
        assert_eq!(response.status(), 400);
        assert_eq!(response.headers()["content-type"], "text/xml");
        let id = response.headers()["x-amzn-requestid"].clone();
        let expected = format!(
            "<?xml version=\"1.0\"?>\
             <ErrorResponse xmlns=\"http://queue.amazonaws.com/doc/2012-11-05/\">\
             <Error><Type>Sender</Type><Code>InvalidAction</Code>\
             <Message>this server supports only the JSON protocol of SQS, not the Query protocol; \
             use an AWS SDK or CLI version that sends JSON</Message><Detail/></Error>\
             <RequestId>{}</RequestId></ErrorResponse>",
            id.to_str().unwrap()
        );
        assert_eq!(response.text().await.unwrap(), expected);
    }
    assert_eq!(stored(&server, "q"), [] as [&str; 0]);
}

#[tokio::test]
async fn a_request_of_more_than_16_mib_is_too_large() {
    let (_server, client) = standard().await;
    let body = json!({ "QueueUrl": "q", "MessageBody": "a".repeat(16 * 1_048_576) });
    assert_eq!(client.call("SendMessage", body).await.status, 413);
}

#[tokio::test]
async fn no_input_makes_the_server_panic() {
    let (_server, client) = standard().await;
    let strange = [
        json!({ "QueueUrl": "http:///", "MessageBody": "a" }),
        json!({ "QueueUrl": "q", "MessageBody": "a", "DelaySeconds": i64::MIN }),
        json!({ "QueueUrl": "q", "MaxNumberOfMessages": i64::MIN, "WaitTimeSeconds": i64::MAX }),
        json!({ "QueueUrl": "q", "ReceiptHandle": "AAAA", "VisibilityTimeout": i64::MIN }),
        json!({ "QueueUrl": "q", "Entries": [{}] }),
        json!({ "QueueUrl": "q", "Entries": [{ "Id": "a" }] }),
        json!({ "QueueUrl": "q", "Attributes": { "RedrivePolicy": "{}" } }),
        json!({ "QueueName": "", "Attributes": { "": "" } }),
        json!({ "MaxResults": i64::MIN, "NextToken": "%" }),
        Value::Null,
    ];
    for operation in Operation::ALL {
        for body in &strange {
            let reply = client.call(operation.name(), body.clone()).await;
            assert!((200..500).contains(&reply.status), "{operation} {body}");
        }
    }
}

#[tokio::test]
async fn debug_of_public_types_shows_no_secret() {
    use sink_testkit::sqs::Credentials;
    let credentials = Credentials::new("key", "the-secret").with_session_token("the-token");
    let builder = server().credentials([credentials.clone()]);
    let server = builder.clone().start().await.unwrap();
    let body = json!({ "QueueUrl": "the-secret" });
    Client::of(&server).call("SendMessage", body).await;
    let requests = server.requests();
    let shown = format!("{credentials:?} {builder:?} {server:?} {requests:?}");
    assert!(shown.contains("SendMessage"));
    assert!(
        !shown.contains("the-secret") && !shown.contains("the-token"),
        "{shown}"
    );
}
