//! An application's own credentials provider.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use aws_credential_types::Credentials;
use aws_credential_types::provider::error::CredentialsError;
use aws_credential_types::provider::{self, ProvideCredentials, future};
use dispatch_api::consume::{BuiltSource, Source as _, SourceRegistry, SubscriptionPlan};
use dispatch_api::plugin::{HostServices, Registry};
use dispatch_api::routes::NamedSink;
use dispatch_api::{ErrorClass, Sink};
use http::StatusCode;
use serde_json::json;
use sink_sqs::{HostIdentity, SqsQueue, SqsSink};
use sink_testkit::sqs::{self, Answer, Fault, SqsServer};

use crate::bench::{QUEUE, attempt, ctx, envelope};
use crate::consuming::{SECOND, receive_one};

/// Passes the number of each call, from 1, to its function.
#[derive(Debug)]
struct Vault(Arc<AtomicUsize>, fn(usize) -> provider::Result);

impl ProvideCredentials for Vault {
    fn provide_credentials<'a>(&'a self) -> future::ProvideCredentials<'a>
    where
        Self: 'a,
    {
        future::ProvideCredentials::new(async { self.1(self.0.fetch_add(1, SeqCst) + 1) })
    }
}

fn session(number: usize) -> provider::Result {
    let expiry = Some(HostServices::new().now() + Duration::from_secs(3_600));
    let id = format!("KEY{number}");
    Ok(Credentials::new(id, "secret", None, expiry, "vault"))
}

struct App {
    server: SqsServer,
    url: String,
    services: HostServices,
    calls: Arc<AtomicUsize>,
}

impl App {
    async fn new(provide: fn(usize) -> provider::Result) -> Self {
        let (server, calls) = (SqsServer::start().await.unwrap(), Arc::default());
        let identity = HostIdentity::new(Vault(Arc::clone(&calls), provide));
        let services = HostServices::new().with_environment(|_| None);
        let app = Self {
            url: server.create_queue(QUEUE, []).await.unwrap(),
            services: services.with_extension(identity.with_region("us-east-1")),
            server,
            calls,
        };
        app.accept(1..10);
        app
    }

    fn accept(&self, keys: std::ops::Range<usize>) {
        let keys = keys.map(|number| sqs::Credentials::new(format!("KEY{number}"), "secret"));
        self.server.set_credentials(keys);
    }

    fn sink(&self) -> SqsSink {
        let options = json!({"queue_url": self.url, "batch_linger_ms": 1});
        SqsSink::from_options(&options, &self.services).unwrap()
    }
}

#[tokio::test]
async fn one_provider_serves_sinks_and_sources_by_hand_and_by_name_across_a_rotation() {
    let app = App::new(session).await;
    let by_hand = app.sink();
    let table = json!({"kind": "sqs", "queue_url": app.url});
    let by_name =
        NamedSink::from_table("main", &table, &Registry::linked().unwrap(), &app.services);
    let by_name = by_name.unwrap();
    let queue = SqsQueue::from_options(&json!({"queue": app.url}), &app.services).unwrap();
    let table = json!({"kind": "sqs", "queue": app.url});
    let source = BuiltSource::from_table(&table, &SourceRegistry::linked().unwrap(), &app.services);
    let subscriptions = [
        queue.open(&SubscriptionPlan::new()).await.unwrap(),
        source.unwrap().open().await.unwrap(),
    ];
    for key in [1, 2] {
        app.accept(key..key + 1);
        for (sink, subscription) in [&by_hand as &dyn Sink, &*by_name]
            .iter()
            .zip(&subscriptions)
        {
            sink.deliver(&envelope(), &ctx()).await.unwrap();
            receive_one(subscription).await.ack().await.unwrap();
        }
        assert_eq!(app.calls.load(SeqCst), key);
    }
}

#[tokio::test]
async fn a_providers_failure_is_transient_and_names_the_provider() {
    type Case = (fn(usize) -> provider::Result, &'static str);
    let cases: [Case; 3] = [
        (|_| Err(CredentialsError::not_loaded("sealed")), "sealed"),
        (
            |_| Err(CredentialsError::invalid_configuration("no path")),
            "no path",
        ),
        (
            |_| Err(CredentialsError::provider_error("canary")),
            "secrets",
        ),
    ];
    for (provide, ending) in cases {
        let app = App::new(provide).await;
        let error = app.sink().deliver(&envelope(), &ctx()).await.unwrap_err();
        let start = "cannot load the host identity from the application's provider: ";
        assert_eq!(error.class(), ErrorClass::Transient);
        assert!(
            error.text().starts_with(start) && error.text().ends_with(ending),
            "{error}"
        );
    }
}

#[tokio::test]
async fn missing_credentials_are_retried_only_if_they_have_loaded_before() {
    fn missing(_: usize) -> provider::Result {
        Err(CredentialsError::not_loaded("sealed"))
    }

    type Case = (fn(usize) -> provider::Result, &'static str);
    let cases: [Case; 2] = [
        (missing, "NoCredentials"),
        (
            |call| {
                if call == 1 {
                    session(call)
                } else {
                    missing(call)
                }
            },
            "CredentialsUnavailable",
        ),
    ];
    for (provide, code) in cases {
        let app = App::new(provide).await;
        let body = json!({"__type": "ExpiredTokenException"});
        let expired = Fault::answer(Answer::json(StatusCode::FORBIDDEN, &body));
        app.server.fault(None, expired.always());

        let error = app.sink().deliver(&envelope(), &ctx()).await.unwrap_err();

        // A sender retries neither `NoCredentials` nor a lasting error.
        assert_eq!((error.code(), error.is_lasting()), (code, false));
        assert!(error.text().ends_with("sealed"), "{error}");
    }
}

#[tokio::test]
async fn expired_keys_are_lasting_only_without_an_expiry_and_if_a_reload_returns_them() {
    fn without_expiry(number: usize) -> Credentials {
        Credentials::new(format!("KEY{number}"), "secret", None, None, "vault")
    }

    type Case = (&'static str, fn(usize) -> provider::Result, bool);
    let cases: [Case; 3] = [
        ("other keys", |call| Ok(without_expiry(call)), false),
        ("the same keys with an expiry", |_| session(1), false),
        ("the same keys", |_| Ok(without_expiry(1)), true),
    ];
    for (name, provide, is_lasting) in cases {
        let app = App::new(provide).await;
        let body = json!({"__type": "ExpiredTokenException"});
        let expired = Fault::answer(Answer::json(StatusCode::FORBIDDEN, &body));
        app.server.fault(None, expired.always());

        // The second delivery follows too soon for another reload.
        let sink = app.sink();
        for _ in 0..2 {
            let error = sink.deliver(&envelope(), &ctx()).await.unwrap_err();
            assert_eq!(
                (error.class(), error.code(), error.is_lasting()),
                (ErrorClass::Transient, "ExpiredToken", is_lasting),
                "{name}"
            );
        }
    }
}

/// The default destination is a hash of the key. Outboxes store it, and deduplication ids use it.
#[test]
fn the_key_of_a_sink_is_the_same_after_a_restart() {
    let options = json!({"queue_url": "http://127.0.0.1:1/0/hooks", "region": "us-east-1"});
    let runs = [(); 2]
        .map(|()| HostServices::new().with_extension(HostIdentity::new(session(1).unwrap())));
    let key = |services| Registry::linked().unwrap().key("sqs", &options, services);
    assert_eq!(key(&runs[0]), key(&runs[1]));
}

#[tokio::test]
async fn a_denial_is_final_only_if_a_revocation_cannot_explain_it() {
    const RETRY: ErrorClass = ErrorClass::RetryAfter(Duration::from_secs(30));
    let revoked = [
        (0, RETRY),
        (20, RETRY),
        (11, ErrorClass::Config),
        (60, ErrorClass::Config),
    ];
    for (has_worked, message, steps) in [
        (true, "denied", &revoked[..]),
        (
            false,
            "with an explicit deny in an identity-based policy",
            &revoked,
        ),
        (false, "denied", &[(0, ErrorClass::Config)]),
    ] {
        for ctx in [ctx(), attempt(1)] {
            let app = App::new(session).await;
            let sink = app.sink();
            let deliver = async || sink.deliver(&envelope(), &ctx).await;
            let body = json!({"__type": "AccessDenied", "message": message});
            let denial = || Fault::answer(Answer::json(StatusCode::FORBIDDEN, &body)).always();
            if has_worked {
                deliver().await.unwrap();
            }
            app.server.fault(None, denial());
            for &(seconds, class) in steps {
                tokio::time::pause();
                tokio::time::advance(SECOND * seconds).await;
                tokio::time::resume();
                let error = deliver().await.unwrap_err();
                assert_eq!(
                    (error.class(), error.code()),
                    (class, "AccessDenied"),
                    "{seconds}"
                );
            }
            app.server.clear_faults();
            deliver().await.unwrap();
            app.server.fault(None, denial());
            assert_eq!(
                deliver().await.unwrap_err().class(),
                RETRY,
                "a second revocation"
            );
        }
    }
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn fifty_siblings_share_credentials_connections_and_threads() {
    // The threads belong to the process.
    if std::env::var_os("SIBLINGS_CHILD").is_none() {
        let test = "host_identity::fifty_siblings_share_credentials_connections_and_threads";
        return crate::bench::run_again(test, &[("SIBLINGS_CHILD", "1")]);
    }
    let threads = || {
        let tasks = std::fs::read_dir("/proc/self/task").unwrap().flatten();
        let names = tasks.flat_map(|task| std::fs::read_to_string(task.path().join("comm")));
        names
            .filter(|name| name.trim() == "dispatch-shared")
            .count()
    };

    let app = App::new(session).await;
    let first = SqsQueue::from_options(&json!({"queue": app.url}), &app.services).unwrap();
    let siblings = Vec::from_iter((0..50).map(|it| first.sibling(format!("q{it}")).unwrap()));
    drop(first);
    for queue in &siblings {
        queue.create([]).await.unwrap();
        queue.send(sink_sqs::Outgoing::text("x")).await.unwrap();
        let batch = queue.receive_once(1, 20 * SECOND).await.unwrap();
        batch.ack().await.unwrap();
    }
    assert_eq!(app.calls.load(SeqCst), 1);
    assert!((1..=16).contains(&threads()));
    assert!(app.server.connections() < 10 + 2 * threads() as u64);

    drop(siblings);
    let ended = async {
        while threads() > 0 {
            tokio::time::sleep(SECOND / 100).await;
        }
    };
    tokio::time::timeout(crate::wait::HANG_TIMEOUT, ended)
        .await
        .unwrap();
}
