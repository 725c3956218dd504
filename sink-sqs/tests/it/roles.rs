//! Delivery into another account, through a role.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::Sink as _;
use dispatch_api::consume::{BuiltSource, SourceRegistry};
use dispatch_api::dispatch::{DispatchSettings, Dispatcher, MemoryOutbox, Stop};
use dispatch_api::message::HeaderForwarding;
use dispatch_api::plugin::HostServices;
use dispatch_api::plugin::Registry;
use dispatch_api::routes::{NamedSink, RouteTable, TenantRoutes};
use futures_util::future::join_all;
use http::StatusCode;
use serde_json::json;
use sink_sqs::{HostIdentity, HttpOptions, SinkOptions, SqsSink};
use sink_testkit::sqs::{Answer, Fault, Operation};
use tokio::time::{Instant, timeout};

use crate::bench::{FIFO_QUEUE, hooks, names, numbered, sink_of};
use crate::clock::count_only_idle_time;
use crate::credentials::{ROLE, alone, deliver, role};
use crate::raw::{RawServer, Then};
use crate::sources::{SECRET, World};
use crate::wait::until;

fn role_named(world: &World, name: &str) -> SinkOptions {
    role(world, |_, role| {
        role.role_arn = Some(format!("{ROLE}/{name}"));
    })
}

fn rejection(code: &str, message: &str) -> Fault {
    let body = json!({"__type": code, "message": message});
    Fault::answer(Answer::json(StatusCode::BAD_REQUEST, &body))
}

fn named(options: &SinkOptions, world: &World) -> NamedSink {
    let mut table = json!(options);
    table["kind"] = "sqs".into();
    NamedSink::from_table(
        "main",
        &table,
        &Registry::linked().unwrap(),
        &world.services,
    )
    .unwrap()
}

#[tokio::test]
async fn an_error_names_the_step_the_resource_and_the_action() {
    let Some((world, _)) = alone().await else {
        return;
    };
    let key = "arn:aws:kms:us-east-1:123456789012:key/1234abcd-12ab-34cd-56ef-1234567890ab";
    let key_denied = format!(
        "User: arn:aws:sts::123456789012:assumed-role/{0}/{0} is not authorized to perform: \
         kms:GenerateDataKey on resource: {key} because no identity-based policy allows it",
        "n".repeat(64)
    );
    let host_denied = role(&world, |options, _| {
        (options.access_key_id, options.secret_access_key) = (None, None);
        options.profile = Some("refused".to_owned());
    });
    let denial = format!(
        "sts:TagSession by arn:aws:iam::1:user/host on {ROLE}/refused failed with AccessDenied \
         (cause: trust policy)"
    );
    let request = format!(
        "sqs:SendMessage on queue {} as role {ROLE}/a",
        world.queue_url
    );
    let allowed = || role_named(&world, "a");
    for (options, fault, expected) in [
        (
            host_denied,
            None,
            ["cannot load the host identity", &denial, "request id r-1"],
        ),
        (
            role_named(&world, "refused"),
            None,
            ["cannot assume the role", &denial, "request id r-1"],
        ),
        (
            allowed(),
            Some(rejection("AccessDenied", "why").times(2)),
            ["config: AccessDenied", &request, "why"],
        ),
        (
            allowed(),
            Some(rejection("KmsAccessDenied", &key_denied)),
            ["kms:GenerateDataKey", &request, key],
        ),
        (
            allowed(),
            Some(rejection("QueueDoesNotExist", "why")),
            ["create the queue", &request, "why"],
        ),
    ] {
        if let Some(fault) = fault {
            world.server.fault(Operation::SendMessage, fault);
        }
        let error = deliver(&sink_of(options, &world.services))
            .await
            .unwrap_err();
        let text = error.to_string();
        assert!(expected.iter().all(|part| text.contains(part)), "{text}");
        assert!(!format!("{error:?}").contains(SECRET), "{error:?}");
    }
}

#[tokio::test]
async fn a_revoked_session_is_replaced_within_the_delivery() {
    let Some((world, _)) = alone().await else {
        return;
    };
    let sink = sink_of(role_named(&world, "a"), &world.services);
    deliver(&sink).await.unwrap();
    world
        .server
        .fault(Operation::SendMessage, rejection("AccessDenied", "revoked"));
    deliver(&sink).await.unwrap();
    assert_eq!(world.signers(), ["ASIA1", "ASIA1", "ASIA2"]);
}

#[tokio::test]
async fn sts_is_called_through_the_proxy_in_the_hosts_region_of_the_queues_partition() {
    let Some((world, file)) = alone().await else {
        return;
    };
    for (variable, profile, queue, expected) in [
        (
            "us-east-2",
            "us-west-1",
            "eu-south-1",
            "us-east-2.amazonaws.com",
        ),
        ("", "us-west-1", "eu-south-1", "us-west-1.amazonaws.com"),
        ("", "", "eu-south-1", "eu-south-1.amazonaws.com"),
        (
            "us-west-004",
            "auto",
            "eu-south-1",
            "eu-south-1.amazonaws.com",
        ),
        (
            "us-east-2",
            "us-west-1",
            "us-gov-west-1",
            "us-gov-west-1.amazonaws.com",
        ),
        (
            "cn-north-1",
            "",
            "cn-northwest-1",
            "cn-north-1.amazonaws.com.cn",
        ),
    ] {
        std::fs::write(
            &file,
            format!("[default]\nmax_attempts = 1\nregion = {profile}\n"),
        )
        .unwrap();
        let services = world
            .services
            .clone()
            .with_environment(move |name| (name == "AWS_REGION").then(|| variable.to_owned()));
        let proxy = RawServer::start(Then::Close).await;
        let options = SinkOptions {
            region: Some(queue.to_owned()),
            http: Some(HttpOptions {
                proxy: Some(proxy.origin()),
                ..HttpOptions::default()
            }),
            ..role_named(&world, "a")
        };
        let error = deliver(&sink_of(options, &services)).await.unwrap_err();
        assert_eq!(error.code(), "CredentialsUnavailable");
        let request = proxy.requests().concat();
        assert!(
            request.starts_with(&format!("CONNECT sts.{expected}:443 ")),
            "{request}"
        );
    }
}

#[tokio::test]
async fn a_host_in_an_opt_in_region_is_told_to_assume_roles_elsewhere_and_can() {
    let Some((world, _)) = alone().await else {
        return;
    };
    let services = |host: &'static str, sts: &'static str| {
        let environment = move |name: &str| match name {
            "AWS_REGION" => Some(host.to_owned()),
            "AWS_STS_REGION" => Some(sts.to_owned()),
            _ => None,
        };
        world.services.clone().with_environment(environment)
    };
    for (host, sts, has_hint) in [
        ("eu-central-2", "", true),
        ("eu-central-1", "", false),
        ("eu-central-2", "eu-west-1", false),
    ] {
        let sink = sink_of(role_named(&world, "refused"), &services(host, sts));
        let error = deliver(&sink).await.unwrap_err();
        let hint = "eu-central-2 is an opt-in region";
        assert_eq!(error.text().contains(hint), has_hint, "{error}");
        assert_eq!(error.text().contains("AWS_STS_REGION"), has_hint, "{error}");
        assert!(error.text().contains("AccessDenied"), "{error}");
    }
    let problems = SqsSink::new(role_named(&world, "a"), &services("eu-central-2", "zurich"));
    assert!(problems.unwrap_err().to_string().contains("AWS_STS_REGION"));
}

#[tokio::test]
async fn the_applications_provider_serves_sinks_and_sources_that_are_built_by_name() {
    let Some((mut world, _)) = alone().await else {
        return;
    };
    let provider = aws_credential_types::Credentials::new("OWN", SECRET, None, None, "test");
    let identity = HostIdentity::new(provider).with_region("eu-west-1");
    world.services = world.services.with_extension(identity);
    for assume_role in [None, role_named(&world, "a").assume_role] {
        let options = SinkOptions {
            assume_role,
            ..SinkOptions::new(&world.queue_url, "us-east-1")
        };
        let built = Registry::linked()
            .unwrap()
            .build("sqs", &json!(options), &world.services);
        deliver(&*built.unwrap().sink).await.unwrap();
    }
    let table = json!({"kind": "sqs", "queue": world.queue_url, "region": "us-east-1"});
    let source =
        BuiltSource::from_table(&table, &SourceRegistry::linked().unwrap(), &world.services);
    source.unwrap().open().await.unwrap();

    assert_eq!(world.signers(), ["OWN", "ASIA1"]);
    let [request] = &world.sources.requests()[..] else {
        panic!("expected one AssumeRole")
    };
    assert!(
        request.contains("Credential=OWN/") && request.contains("/eu-west-1/sts/"),
        "{request}"
    );
}

#[tokio::test]
async fn waiting_behind_hanging_roles_uses_no_attempt_and_keeps_the_order() {
    let Some((world, _)) = alone().await else {
        return;
    };
    count_only_idle_time();
    let queue_url = world
        .server
        .create_queue(FIFO_QUEUE, [("FifoQueue", "true")])
        .await;
    let options = SinkOptions {
        queue_url: Some(queue_url.unwrap()),
        timeout_ms: Some(4_000),
        ..role_named(&world, "a")
    };
    let table = RouteTable::new().with_source(
        "harbor",
        vec![named(&options, &world)],
        HeaderForwarding::Default,
    );
    let (routes, outbox) = (
        Arc::new(TenantRoutes::new(table)),
        Arc::new(MemoryOutbox::new()),
    );
    for hook in (0..30).map(numbered) {
        outbox.push(&hook, routes.route(&hook).unwrap().sinks);
    }
    let mut settings = DispatchSettings::default();
    settings.retry.max_attempts = Some(NonZeroU32::MIN);
    let dispatcher = Dispatcher::new(
        Arc::clone(&outbox),
        routes,
        world.services.clone(),
        settings,
    );

    let hanging =
        (0..32).map(|n| sink_of(role_named(&world, &format!("{n}-hanging")), &world.services));
    let hanging: Vec<_> = hanging.collect();
    let started = join_all(hanging.iter().map(|sink| deliver(sink)));
    timeout(Duration::from_millis(100), started)
        .await
        .unwrap_err();
    tokio::select! {
        _ = dispatcher.run(Stop::new()) => {}
        () = until("an empty outbox", async || outbox.is_empty()) => {}
    }
    assert_eq!(
        hooks(&world.server.messages(FIFO_QUEUE).unwrap()),
        names(0..30)
    );
}

#[tokio::test]
async fn a_diagnosis_assumes_the_role_again_and_leaves_the_cached_session_alone() {
    let Some((world, _)) = alone().await else {
        return;
    };
    let sink = sink_of(role_named(&world, "a"), &world.services);
    deliver(&sink).await.unwrap();
    sink.diagnose(Instant::now() + Duration::from_secs(10))
        .await;
    deliver(&sink).await.unwrap();
    assert_eq!(world.sources.requests().len(), 2);
    assert_eq!(world.signers(), ["ASIA1", "ASIA1"]);
}

#[tokio::test]
async fn fips_beside_an_sts_endpoint_is_explained_and_ignored_in_a_region_without_it() {
    let Some((world, file)) = alone().await else {
        return;
    };
    let profiles = std::fs::read_to_string(&file).unwrap();
    for (region, works) in [("us-east-1", false), ("eu-west-1", true)] {
        let default = format!("[default]\nuse_fips_endpoint = true\nregion = {region}\n");
        std::fs::write(&file, profiles.replace("[default]\n", &default)).unwrap();
        let services = HostServices::new().with_environment(|_| None);
        let delivered = deliver(&sink_of(role_named(&world, "a"), &services)).await;
        match delivered {
            Ok(()) => assert!(works),
            Err(error) => {
                let is_explained = error.text().contains("FIPS and custom endpoint");
                assert!(!works && is_explained, "{region}: {error}");
            }
        }
    }
}
