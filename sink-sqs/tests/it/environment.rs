//! The environment variables that other AWS clients follow.

use std::sync::{Arc, Mutex};

use dispatch_api::Sink as _;
use dispatch_api::plugin::HostServices;

use crate::bench::{Bench, QUEUE, config, ctx, envelope, sink_of};

#[tokio::test]
async fn a_request_from_lambda_carries_the_trace_id_of_its_invocation() {
    let bench = Bench::standard().await;
    let current = Arc::new(Mutex::new(""));
    let [inside, outside] = [Some("orders"), None].map(|function| {
        let current = Arc::clone(&current);
        let services = HostServices::new().with_environment(move |name| match name {
            "AWS_LAMBDA_FUNCTION_NAME" => function.map(str::to_owned),
            "_X_AMZN_TRACE_ID" => Some(String::from(*current.lock().unwrap())),
            _ => None,
        });
        sink_of(config(&bench.server.queue_url(QUEUE)), &services)
    });

    for (sink, id, expected) in [
        (&inside, "Root=1-a", Some("Root=1-a")),
        (&inside, "Root=1-b", Some("Root=1-b")),
        (&inside, "two\nlines", None),
        (&outside, "Root=1-a", None),
    ] {
        *current.lock().unwrap() = id;
        sink.deliver(&envelope(), &ctx()).await.unwrap();

        let request = bench.sends().pop().unwrap();
        let sent = request.headers.get("x-amzn-trace-id");
        assert_eq!(sent.map(|it| it.to_str().unwrap()), expected);
    }
}
