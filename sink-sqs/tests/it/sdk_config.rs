//! A queue that is built from the AWS SDK's configuration.

use aws_credential_types::Credentials;
use aws_credential_types::provider::SharedCredentialsProvider;
use aws_types::origin::Origin;
use aws_types::region::Region;
use aws_types::sdk_config::{Builder, SdkConfig};
use aws_types::service_config::{LoadServiceConfig, ServiceConfigKey};
use sink_sqs::{Outgoing, SqsQueue};

use crate::bench::run_again;
use crate::consuming::Consuming;

#[derive(Debug)]
struct SqsEndpoint;

impl LoadServiceConfig for SqsEndpoint {
    fn load_config(&self, key: ServiceConfigKey<'_>) -> Option<String> {
        let is_endpoint = (key.service_id(), key.env()) == ("SQS", "AWS_ENDPOINT_URL");
        is_endpoint.then(|| "http://sqs.invalid".to_owned())
    }
}

fn config() -> Builder {
    let keys = Credentials::new("test", "test", None, None, "test");
    SdkConfig::builder()
        .region(Region::new("us-east-1"))
        .credentials_provider(SharedCredentialsProvider::new(keys))
}

/// Shows a queue's settings. It makes no request.
fn settings(config: Builder) -> String {
    format!(
        "{:?}",
        SqsQueue::from_sdk_config(&config.build(), "http://queue.invalid/0/hooks")
    )
}

#[tokio::test]
async fn requests_go_where_the_sdk_would_send_them() {
    // The proxy variables belong to the process.
    if std::env::var_os("SDK_CONFIG_CHILD").is_none() {
        let environment = [
            ("SDK_CONFIG_CHILD", "1"),
            ("HTTPS_PROXY", "proxy.invalid:3128"),
            ("HTTP_PROXY", "http://user:canary@proxy.invalid"),
            ("NO_PROXY", "127.0.0.0/8,sqs.invalid,all.invalid"),
        ];
        return run_again(
            "sdk_config::requests_go_where_the_sdk_would_send_them",
            &environment,
        );
    }

    let both = || {
        config()
            .endpoint_url("http://all.invalid")
            .service_config(SqsEndpoint)
    };
    let mut explicit = both();
    explicit.insert_origin("endpoint_url", Origin::shared_config());
    for (config, expected) in [
        (
            config().use_fips(true).use_dual_stack(true),
            "sqs-fips.us-east-1.api.aws",
        ),
        (config(), "proxy.invalid"),
        (both(), "sqs.invalid"),
        (explicit, "all.invalid"),
        (
            config().endpoint_url("http://other.invalid"),
            "has credentials",
        ),
        (SdkConfig::builder(), "credentials_provider"),
    ] {
        let shown = settings(config);
        assert!(
            shown.contains(expected) && !shown.contains("canary"),
            "{shown}"
        );
    }

    let sqs = Consuming::standard().await;
    let config = config().endpoint_url(sqs.server.endpoint()).build();
    let unnamed = SqsQueue::from_sdk_config(&config, "").unwrap_err();
    assert!(unnamed.to_string().starts_with("queue: "), "{unnamed}");
    let queue = SqsQueue::from_sdk_config(&config, "hooks").unwrap();
    let shown = format!("{queue:?}");
    assert!(
        shown.contains("127.0.0.1") && shown.contains("proxy: None"),
        "{shown}"
    );

    queue.send(Outgoing::text("x")).await.unwrap();
    assert_eq!(queue.depth().await.unwrap().visible, 1);
}
