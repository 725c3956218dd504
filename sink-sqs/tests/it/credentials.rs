//! Credentials that `aws-config` finds, and how long they are used.

use std::path::PathBuf;

use dispatch_api::plugin::HostServices;
use dispatch_api::{Outcome, Sender, Sink, SinkError};
use http::StatusCode;
use serde_json::json;
use sink_sqs::{AssumeRoleOptions, SinkOptions};
use sink_testkit::conformance::Observer;
use sink_testkit::sqs::{Answer, Credentials, Fault};
use tokio::time::timeout;

use crate::bench::{ctx, envelope, parts, run_again, sink_of};
use crate::raw::{RawServer, Then};
use crate::sources::{SECRET, World, form};
use crate::wait::HANG_TIMEOUT;

pub(crate) const ROLE: &str = "arn:aws:iam::123456789012:role/sender";

/// Reruns the current test in a child process with its own AWS configuration file, because the SDK
/// reads the process environment. Returns the servers and the file in the child, and `None` in the
/// parent.
pub(crate) async fn alone() -> Option<(World, PathBuf)> {
    alone_with(&[]).await
}

/// Like [`alone`], with additional environment variables.
pub(crate) async fn alone_with(variables: &[(&str, &str)]) -> Option<(World, PathBuf)> {
    const OWN: &str = "SINK_SQS_TEST_CONFIGURATION";
    if let Some(file) = std::env::var_os(OWN) {
        let (world, file) = (World::new().await, PathBuf::from(file));
        std::fs::write(&file, profiles(&world)).unwrap();
        return Some((world, file));
    }
    let test = std::thread::current().name().unwrap().to_owned();
    let name = format!("sink-sqs-{}-{test}", std::process::id());
    let file = std::env::temp_dir().join(name);
    let path = file.to_str().unwrap();
    let files = [
        (OWN, path),
        ("AWS_CONFIG_FILE", path),
        ("AWS_SHARED_CREDENTIALS_FILE", "/dev/null"),
    ];
    run_again(&test, &[&files[..], variables].concat());
    std::fs::remove_file(&file).unwrap();
    None
}

/// Profiles of every kind, whose endpoints are the mock servers.
fn profiles(world: &World) -> String {
    let origin = world.sources.origin();
    let token = std::env::var("AWS_CONFIG_FILE").unwrap();
    format!(
        "[default]\nservices = local\nec2_metadata_service_endpoint = {origin}\n\
         [services local]\nsts =\n  endpoint_url = {origin}\n\
         [profile keys]\naws_access_key_id = OWN\naws_secret_access_key = {SECRET}\n\
         [profile process]\ncredential_process = echo {SECRET} >&2; exit 3\n\
         [profile web]\nservices = local\nrole_arn = {ROLE}\nweb_identity_token_file = {token}\n\
         [profile invalid]\nrole_arn = {ROLE}\ncredential_source = Nowhere\n\
         [profile sso]\nsso_session = work\nsso_account_id = 1\nsso_role_name = sender\n\
         [sso-session work]\nsso_region = us-east-1\nsso_start_url = {origin}\n\
         [profile login]\nlogin_session = arn:aws:iam::123456789012:user/ada\n\
         [profile refused]\nservices = local\nrole_arn = {ROLE}/refused\nsource_profile = keys\n"
    )
}

fn config(world: &World) -> SinkOptions {
    SinkOptions::new(&world.queue_url, "us-east-1")
}

fn profile(world: &World, name: &str) -> SinkOptions {
    SinkOptions {
        profile: Some(name.to_owned()),
        ..config(world)
    }
}

/// A role that the keys `OWN` assume.
pub(crate) fn role(
    world: &World,
    change: impl FnOnce(&mut SinkOptions, &mut AssumeRoleOptions),
) -> SinkOptions {
    let mut options = SinkOptions {
        access_key_id: Some("OWN".to_owned()),
        secret_access_key: Some(SECRET.to_owned()),
        ..config(world)
    };
    let mut role = AssumeRoleOptions {
        role_arn: Some(ROLE.to_owned()),
        ..AssumeRoleOptions::default()
    };
    change(&mut options, &mut role);
    options.assume_role = Some(role);
    options
}

pub(crate) async fn deliver(sink: &dyn Sink) -> Result<(), SinkError> {
    sink.deliver(&envelope(), &ctx()).await.map(drop)
}

#[tokio::test]
async fn profiles_web_identities_and_instances_have_keys_and_no_log_shows_them() {
    let Some((world, _)) = alone().await else {
        return;
    };
    let observer = Observer::new();
    let _listening = observer.listen();
    let _recording = metrics::set_default_local_recorder(observer.metrics());
    for config in [
        profile(&world, "keys"),
        profile(&world, "web"),
        config(&world),
    ] {
        deliver(&sink_of(config, &world.services)).await.unwrap();
    }
    assert_eq!(world.signers(), ["OWN", "ASIA1", "ASIA9"]);
    let refreshes = observer.counter_by("ankusa_sqs_credential_refreshes_total", "error_type");
    assert_eq!(refreshes[""], 3);
    let requests = world.sources.requests();
    assert_eq!(form(&requests[0])["Action"], "AssumeRoleWithWebIdentity");
    let log = observer.text();
    assert!(log.contains("credentials obtained"), "{log}");
    assert!(!log.contains(SECRET), "{log}");
}

#[tokio::test]
async fn any_want_of_credentials_is_transient_and_logged_once_without_a_secret() {
    let Some((world, _)) = alone().await else {
        return;
    };
    for (name, code, text) in [
        ("absent", "NoCredentials", "the profile absent: "),
        ("process", "CredentialsUnavailable", "withheld"),
        (
            "refused",
            "CredentialsUnavailable",
            "127.0.0.1 responded with 403",
        ),
        ("refused", "CredentialsUnavailable", "AccessDenied"),
    ] {
        let observer = Observer::new();
        let _listening = observer.listen();
        let sink = sink_of(profile(&world, name), &world.services);
        for _ in 0..2 {
            let error = deliver(&sink).await.unwrap_err();
            assert_eq!(parts(&error), ("transient", Outcome::NotStored, code));
            assert!(error.text().contains(text), "{error}");
            assert!(!format!("{error} {error:?}").contains(SECRET), "{error}");
        }
        let log = observer.text();
        let warnings = log.matches("no AWS credentials are available").count();
        assert_eq!(warnings, 1, "{log}");
        assert!(!log.contains(SECRET), "{log}");
    }
    assert_eq!(world.server.connections(), 0);
}

#[tokio::test]
async fn the_error_of_a_malformed_file_names_it_and_quotes_nothing() {
    let Some((world, file)) = alone_with(&[("AWS_EC2_METADATA_DISABLED", "true")]).await else {
        return;
    };
    let keys = format!("aws_access_key_id = OWN\naws_secret_access_key = {SECRET}\n");
    let invalid = "InvalidCredentials";

    for (start, code, mistake) in [
        (&b"[default]\n  "[..], invalid, "indented"),
        (b"\xEF\xBB\xBF[default]\n", invalid, "byte order mark"),
        (b"[default]\nregion: OWN\n", invalid, "`key: value`"),
        (b"# caf\xE9\n[default]\n", "NoCredentials", "not UTF-8"),
    ] {
        std::fs::write(&file, [start, keys.as_bytes()].concat()).unwrap();
        for options in [config(&world), profile(&world, "default")] {
            // New services have no cached result.
            let sink = sink_of(options, &HostServices::new());
            let error = deliver(&sink).await.unwrap_err();

            let shown = format!("{error} {error:?}");
            assert_eq!(error.code(), code, "{shown}");
            assert!(shown.contains(file.to_str().unwrap()), "{shown}");
            assert_eq!(shown.contains("/dev/null"), code == invalid, "{shown}");
            assert!(shown.contains(mistake), "{shown}");
            assert!(!shown.contains(SECRET) && !shown.contains("OWN"), "{shown}");
        }
    }
}

#[tokio::test]
async fn a_sender_retries_only_credentials_that_can_be_refreshed() {
    let Some((world, _)) = alone().await else {
        return;
    };
    let send = async |options| {
        // A request whose credentials are replaced is sent twice.
        let body = json!({"__type": "ExpiredTokenException"});
        let expired = Fault::answer(Answer::json(StatusCode::FORBIDDEN, &body));
        world.server.clear_faults();
        world.server.fault(None, expired.times(2));
        let sending = Sender::new(sink_of(options, &world.services)).send(envelope());
        timeout(HANG_TIMEOUT, sending).await.unwrap()
    };
    let own_keys = SinkOptions {
        assume_role: None,
        ..role(&world, |_, _| ())
    };
    let sso = if cfg!(feature = "sso") {
        "run `aws sso login`"
    } else {
        "cargo feature"
    };

    for (options, cause) in [
        (profile(&world, "invalid"), "InvalidCredentials"),
        (profile(&world, "sso"), sso),
        (profile(&world, "login"), "export-credentials --profile"),
        (profile(&world, "keys"), "ExpiredToken"),
        (own_keys, "ExpiredToken"),
    ] {
        let error = send(options).await.unwrap_err();
        assert!(error.to_string().contains(cause), "{error}");
        assert!(error.class().is_retryable(), "{error}");
    }
    send(profile(&world, "web")).await.unwrap();
}

#[tokio::test]
async fn a_profile_that_was_corrected_is_read_again_at_the_next_refusal() {
    let Some((world, file)) = alone().await else {
        return;
    };
    // An unknown access key, and an incorrect secret.
    for (id, secret) in [("ROTATED", SECRET), ("OWN", "corrected")] {
        let before = world.signers().len();
        world
            .server
            .set_credentials([Credentials::new("OWN", SECRET)]);
        std::fs::write(&file, profiles(&world)).unwrap();
        let sink = sink_of(profile(&world, "keys"), &world.services);
        deliver(&sink).await.unwrap();
        world.server.set_credentials([Credentials::new(id, secret)]);
        let corrected = profiles(&world).replace("OWN", id).replace(SECRET, secret);
        std::fs::write(&file, corrected).unwrap();
        deliver(&sink).await.unwrap();
        assert_eq!(world.signers()[before..], ["OWN", "OWN", id]);
    }
}

#[tokio::test]
async fn equal_identities_of_a_host_share_their_keys_and_others_do_not() {
    let Some((world, _)) = alone().await else {
        return;
    };
    type Change = fn(&mut SinkOptions, &mut AssumeRoleOptions);
    let changes: [(Change, &str); 8] = [
        (|_, _| (), "ASIA1"),
        (|options, _| options.timeout_ms = Some(4_000), "ASIA1"),
        (|_, role| role.external_id = Some("one".into()), "ASIA2"),
        (|_, role| role.external_id = Some("two".into()), "ASIA3"),
        (|_, role| role.session_name = Some("other".into()), "ASIA4"),
        (
            |options, _| options.session_token = Some("token".into()),
            "ASIA5",
        ),
        (
            |options, _| (options.access_key_id, options.secret_access_key) = (None, None),
            "ASIA6",
        ),
        (
            |_, role| role.role_arn = Some(format!("{ROLE}/other")),
            "ASIA7",
        ),
    ];
    // Credentials are cached only while a sink uses them.
    let mut sinks = Vec::new();
    for (change, signer) in changes {
        let sink = sink_of(role(&world, change), &world.services);
        deliver(&sink).await.unwrap();
        assert_eq!(world.signers().last().unwrap(), signer);
        sinks.push(sink);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_general_endpoint_that_is_not_sts_is_named_and_can_be_overridden() {
    const QUEUE_URL: &str = "SINK_SQS_TEST_QUEUE_URL";
    let world = World::new().await;
    let Ok(queue_url) = std::env::var(QUEUE_URL) else {
        let not_sts = Then::Answer(crate::raw::answer("400 Bad Request", "", ""));
        let claim_store = RawServer::start(not_sts).await;
        let (store, sts) = (claim_store.origin(), world.sources.origin());
        let mut environment = vec![
            (QUEUE_URL, &*world.queue_url),
            ("AWS_EC2_METADATA_DISABLED", "true"),
            ("AWS_ENDPOINT_URL", &store),
        ];
        let test = "credentials::a_general_endpoint_that_is_not_sts_is_named_and_can_be_overridden";
        run_again(test, &environment);
        let misdirected = claim_store.requests().len();
        environment.push(("AWS_ENDPOINT_URL_STS", &sts));
        run_again(test, &environment);
        assert_eq!(world.signers(), ["ASIA1"]);
        assert_eq!(claim_store.requests().len(), misdirected);
        return;
    };
    let options = role(&world, |options, _| options.queue_url = Some(queue_url));
    let sink = sink_of(options, &world.services);
    let mut result = deliver(&sink).await;
    // On a busy machine, the first call can return before the role has been assumed.
    while result
        .as_ref()
        .is_err_and(|it| it.code() == "CredentialsPending")
    {
        result = deliver(&sink).await;
    }
    match result {
        Ok(()) => assert!(std::env::var_os("AWS_ENDPOINT_URL_STS").is_some()),
        Err(error) => assert!(error.text().contains("set AWS_ENDPOINT_URL_STS"), "{error}"),
    }
}
