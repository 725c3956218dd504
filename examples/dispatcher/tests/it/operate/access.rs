//! Who may use the admin listener and the claim gateway, by default and after a reload.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Stdio;
use std::sync::{Arc, Mutex};

use axum::Router;
use axum::http::{HeaderMap, StatusCode};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Command;
use tokio::time::timeout;

use crate::support::service::{Service, post};
use crate::support::stores::{SQLITE_URL, on_both_stores, store_url};
use crate::support::{
    Ran, Workplace, anonymous_client_builder, command, command_under, has, signal,
};
use crate::wait::{HANG_TIMEOUT, until};

const FILE: &str = "dispatcher.toml";
const TOKEN: &str = "the-configured-token";
const TOKENS: &str = "auth.tokens = [{ token = 'the-configured-token' }]";
const TOKEN_FILE: &str = "state/dispatcher/admin-token";
const CLAIM: &str = "v1/claims/globex/01KDVDNA3V24H36H2NCSVRG000";

/// `admin` continues the table `[admin]`.
fn config(store: &str, admin: &str) -> String {
    format!(
        "http = {{ ip = '127.0.0.1', port = 0 }}
         store.url = '{store}'
         sources.github = {{ verify.type = 'none', sinks = ['main'] }}
         sinks.main.kind = 'log'
         [admin]
         port = 0
         {admin}"
    )
}

fn gateway(workplace: &Workplace, auth: &str) -> String {
    let folder = workplace.path("claims");
    let url = format!("file://{}", folder.display());
    format!("\n[claim_check]\nport = 0\nurl = '{url}'\n{auth}")
}

/// A command of a user whose token is in the workplace.
fn own(workplace: &Workplace, arguments: &[&str]) -> Command {
    let mut command = workplace.command(arguments);
    command.env("XDG_STATE_HOME", workplace.path("state"));
    command
}

async fn serve(workplace: &Workplace) -> Service {
    Service::spawn(&mut own(workplace, &["serve"])).await
}

async fn output(command: &mut Command) -> Ran {
    command.output().await.unwrap().into()
}

/// Runs `whoami` outside the service's folder.
async fn whoami(workplace: &Workplace, url: &str) -> Ran {
    output(own(workplace, &["whoami", "--url", url]).current_dir("/")).await
}

async fn status(listener: &str, path: &str, token: Option<&str>) -> u16 {
    let client = anonymous_client_builder().build().unwrap();
    let mut request = client.get(format!("{listener}/{path}"));
    if let Some(token) = token {
        request = request.bearer_auth(token.trim());
    }
    request.send().await.unwrap().status().as_u16()
}

async fn reload(workplace: &Workplace, service: &mut Service, config: &str, expected_log: &str) {
    workplace.write(FILE, config);
    signal(&service.child, "-HUP");
    service.says(expected_log).await;
}

fn mode(path: &Path) -> u32 {
    path.metadata().unwrap().permissions().mode() & 0o777
}

#[tokio::test]
async fn the_api_is_open_only_if_the_file_says_so() {
    for (auth, api, metrics, has_file) in [
        ("", 401, 200, true),
        ("auth.tokens = []", 401, 200, true),
        ("auth.mode = 'token'", 401, 401, true),
        ("auth.mode = 'token'\nallow_insecure = true", 401, 401, true),
        (TOKENS, 401, 401, false),
        (&format!("{TOKENS}\nallow_insecure = true"), 401, 401, false),
        ("auth.mode = 'none'", 200, 200, false),
        ("allow_insecure = true", 200, 200, false),
    ] {
        let workplace = Workplace::new(&config(SQLITE_URL, auth));
        let service = serve(&workplace).await;
        for (path, expected) in [
            ("v1/hooks", api),
            ("openapi.json", api),
            ("metrics", metrics),
            ("health", 200),
            ("", 200),
        ] {
            let actual = status(&service.admin, path, None).await;
            assert_eq!(actual, expected, "{auth}: /{path}");
        }
        assert_eq!(workplace.path(TOKEN_FILE).exists(), has_file, "{auth}");
    }
}

#[tokio::test]
async fn another_site_cannot_read_the_open_metrics_through_a_browser() {
    let workplace = Workplace::new(&config(SQLITE_URL, ""));
    let service = serve(&workplace).await;
    let client = anonymous_client_builder().build().unwrap();
    for (host, expected) in [("localhost", 200), ("evil.example", 403)] {
        let request = client.get(format!("{}/metrics", service.admin));
        let response = request.header("host", host).send().await.unwrap();
        assert_eq!(response.status(), expected, "{host}");
    }
}

async fn a_private_token_serves_only_its_user_and_survives_a_restart() {
    let workplace = Workplace::new(&config(&store_url(), ""));
    let mut first = serve(&workplace).await;
    let token = workplace.read(TOKEN_FILE);
    assert_eq!(mode(&workplace.path(TOKEN_FILE)), 0o600);
    assert_eq!(mode(&workplace.path("state/dispatcher")), 0o700);
    assert!(!first.start_log.contains(token.trim()));

    first.child.kill().await.unwrap();
    let restarted = serve(&workplace).await;
    workplace.write("other.toml", &config("sqlite:other.db", ""));
    let other = Service::spawn(&mut own(&workplace, &["serve", "-c", "other.toml"])).await;
    let records = workplace.path("state/dispatcher/listeners").read_dir();
    assert_eq!(records.unwrap().count(), 2);

    for url in [&restarted.admin, &other.admin] {
        assert_eq!(status(url, "v1/hooks", Some(&token)).await, 200);
        assert_eq!(status(url, "v1/hooks", Some(TOKEN)).await, 401);
        for url in [url, &url.replace("127.0.0.1", "localhost")] {
            has(&whoami(&workplace, url).await.stdout, "tenants: *");
        }

        // The variable is meant for a service with configured tokens.
        let whoami = ["whoami", "--url", url];
        let ran = output(own(&workplace, &whoami).env("DISPATCHER_TOKEN", TOKEN)).await;
        assert_eq!(ran.status, 0, "{}", ran.stderr);

        let stranger = output(&mut command(&whoami)).await;
        assert_eq!(stranger.status, 1);
        has(&stranger.stderr, "only its own user can run commands");
    }
}

#[tokio::test]
async fn a_listener_that_took_the_port_of_a_killed_service_gets_no_token() {
    let port = crate::machine::free_port();
    let file = config(SQLITE_URL, "").replace("port = 0\n", &format!("port = {port}\n"));
    let workplace = Workplace::new(&file);
    let mut service = serve(&workplace).await;
    assert_eq!(whoami(&workplace, &service.admin).await.status, 0);
    service.child.kill().await.unwrap();

    let seen = Arc::new(Mutex::new(Vec::new()));
    let requests = Arc::clone(&seen);
    let router = Router::new().fallback(async move |headers: HeaderMap| {
        let has_token = headers.contains_key("authorization");
        requests.lock().unwrap().push(has_token);
        (StatusCode::UNAUTHORIZED, r#"{"error":"unauthenticated"}"#)
    });
    let listening = dispatcher::listen(([127, 0, 0, 1], port).into(), router);
    listening.await.unwrap();

    let ran = whoami(&workplace, &service.admin).await;
    has(&ran.stderr, "requires a token");
    assert_eq!(*seen.lock().unwrap(), [false]);
}

#[tokio::test]
async fn the_token_is_stored_in_the_home_or_else_in_a_temporary_folder() {
    let temporary = format!("dispatcher-{}", rustix::process::geteuid().as_raw());
    for (home, folder) in [("", ".local/state/dispatcher"), ("missing", &temporary)] {
        // That folder would be preferred to a temporary one.
        if !home.is_empty() && Path::new("/var/lib/dispatcher").exists() {
            continue;
        }
        let workplace = Workplace::new(&config(SQLITE_URL, ""));
        let command = |arguments: &[&str]| {
            let mut command = workplace.command(arguments);
            command.env_remove("XDG_STATE_HOME");
            command.env("HOME", workplace.path(home));
            command.env("TMPDIR", workplace.path(""));
            command
        };

        let service = Service::spawn(&mut command(&["serve"])).await;

        assert_eq!(mode(&workplace.path(folder).join("admin-token")), 0o600);
        let ran = output(&mut command(&["whoami", "--url", &service.admin])).await;
        assert_eq!(ran.status, 0, "{}", ran.stderr);
    }
}

async fn a_node_that_cannot_store_the_token_accepts_hooks_with_its_api_closed() {
    let workplace = Workplace::new(&config(&store_url(), ""));
    workplace.write("state", "a file in place of the folder");
    let service = serve(&workplace).await;

    has(&service.start_log, "the admin API is closed");
    let client = anonymous_client_builder().build().unwrap();
    assert_eq!(post(&client, &service.url, 1).await, Some(201));
    for (path, expected) in [("v1/hooks", 401), ("metrics", 200), ("ready", 200)] {
        assert_eq!(status(&service.admin, path, None).await, expected, "{path}");
    }
    has(
        &whoami(&workplace, &service.admin).await.stderr,
        "is closed",
    );

    std::fs::remove_file(workplace.path("state")).unwrap();
    let is_usable = async || whoami(&workplace, &service.admin).await.status == 0;
    until("the token is stored", is_usable).await;
}

#[tokio::test]
async fn a_stored_token_works_without_a_record_and_commands_find_it_once_there_is_one() {
    let file = config(SQLITE_URL, "");
    let workplace = Workplace::new(&file);
    serve(&workplace).await.child.kill().await.unwrap();
    let token = workplace.read(TOKEN_FILE);
    let path = workplace.path(TOKEN_FILE).display().to_string();

    // As on a full disk, the token can be read, but no record can be written.
    let records = "state/dispatcher/listeners";
    std::fs::remove_dir_all(workplace.path(records)).unwrap();
    workplace.write(records, "a file in place of the folder");
    let mut service = serve(&workplace).await;
    let admin = service.admin.clone();

    for _ in 0..2 {
        for (shown, expected) in [(Some(&*token), 200), (Some(TOKEN), 401), (None, 401)] {
            assert_eq!(status(&admin, "v1/hooks", shown).await, expected);
        }
        let advice = format!("set DISPATCHER_TOKEN to the content of {path}");
        has(&service.start_log, &advice);
        has(&whoami(&workplace, &admin).await.stderr, &advice);
        let mut advised = own(&workplace, &["whoami", "--url", &admin]);
        let ran = output(advised.env("DISPATCHER_TOKEN", &token)).await;
        assert_eq!(ran.status, 0, "{}", ran.stderr);

        reload(&workplace, &mut service, &file, "meanwhile, set").await;
    }

    std::fs::remove_file(workplace.path(records)).unwrap();
    let is_usable = async || whoami(&workplace, &admin).await.status == 0;
    until("the record is written", is_usable).await;
    let stranger = output(&mut command(&["whoami", "--url", &admin])).await;
    has(&stranger.stderr, "only its own user can run commands");
}

async fn removing_the_last_admin_token_leaves_only_the_private_one() {
    for (kept, added) in [
        ("", ""),
        ("", "auth.tokens = []"),
        ("", "auth.mode = 'none'"),
        ("allow_insecure = true\n", ""),
    ] {
        let store = store_url();
        let file = |auth| config(&store, &format!("{kept}{auth}"));
        let workplace = Workplace::new(&file(TOKENS));
        let mut service = serve(&workplace).await;
        let admin = service.admin.clone();
        assert_eq!(status(&admin, "v1/hooks", Some(TOKEN)).await, 200);

        // The second reload starts from a listener without tokens.
        for _ in 0..2 {
            reload(&workplace, &mut service, &file(added), "reloaded").await;
            for (path, token) in [
                ("v1/hooks", None),
                ("v1/hooks", Some(TOKEN)),
                ("metrics", None),
            ] {
                assert_eq!(status(&admin, path, token).await, 401, "{kept}{added}");
            }
            let is_usable = async || whoami(&workplace, &admin).await.status == 0;
            until("the token is stored", is_usable).await;
        }

        reload(&workplace, &mut service, &file(TOKENS), "reloaded").await;
        let private = workplace.read(TOKEN_FILE);
        assert_eq!(status(&admin, "v1/hooks", Some(&private)).await, 401);
        assert_eq!(status(&admin, "v1/hooks", Some(TOKEN)).await, 200);
    }
}

async fn removing_the_last_token_of_the_gateway_does_not_open_it() {
    let acme = TOKENS.replace(" }", ", scopes = ['claims:read', 'tenant:acme'] }");
    for (auth, expected_log, with_old_token) in [
        (Some(""), "the gateway has no token", 403),
        (Some("auth.tokens = []"), "the gateway has no token", 403),
        (Some("auth.mode = 'token'"), "reloaded", 401),
        (Some("auth.mode = 'none'"), "reloaded", 401),
        (Some("allow_insecure = true"), "reloaded", 401),
        (None, "reloaded", 401),
    ] {
        let (workplace, base) = (Workplace::new(""), config(&store_url(), ""));
        workplace.write(FILE, &(base.clone() + &gateway(&workplace, &acme)));
        let mut service = serve(&workplace).await;
        let claims = service.claims.clone().unwrap();
        assert_eq!(status(&claims, CLAIM, Some(TOKEN)).await, 403);

        let table = auth.map(|auth| gateway(&workplace, auth));
        let file = base + &table.unwrap_or_default();
        reload(&workplace, &mut service, &file, expected_log).await;

        let private = workplace.read(TOKEN_FILE);
        for (token, expected) in [
            (None, 401),
            (Some(&*private), 401),
            (Some(TOKEN), with_old_token),
        ] {
            assert_eq!(status(&claims, CLAIM, token).await, expected, "{auth:?}");
        }
    }
}

#[tokio::test]
async fn a_gateway_needs_a_token_or_a_mode() {
    let no_token = "claim_check.auth: the gateway has no token";
    let overridden = "has no effect while this listener has tokens";
    for (admin, auth, message, anonymous) in [
        ("", "", no_token, None),
        ("", "auth.tokens = []", no_token, None),
        ("auth.mode = 'none'", "", no_token, None),
        ("allow_insecure = true", "", no_token, None),
        ("", TOKENS, "", Some(401)),
        (TOKENS, "", "", Some(401)),
        ("", "auth.mode = 'token'", "", Some(401)),
        ("", "auth.mode = 'none'", "", Some(404)),
        ("", "allow_insecure = true", "", Some(404)),
        (TOKENS, "auth.mode = 'none'", overridden, Some(401)),
        (TOKENS, "allow_insecure = true", overridden, Some(401)),
    ] {
        let workplace = Workplace::new("");
        workplace.write(
            FILE,
            &(config(SQLITE_URL, admin) + &gateway(&workplace, auth)),
        );

        let checked = workplace.check().await;

        assert_eq!(checked.status == 0, anonymous.is_some(), "{admin}; {auth}");
        has(&checked.stderr, message);
        if let Some(expected) = anonymous {
            let service = serve(&workplace).await;
            let claims = service.claims.as_ref().unwrap();
            assert_eq!(
                status(claims, CLAIM, None).await,
                expected,
                "{admin}; {auth}"
            );
            assert_eq!(status(claims, "health", None).await, 200);
        }
    }
}

/// Runs a command on a pseudo-terminal, and returns the first line that contains `text`.
async fn on_terminal(workplace: &Workplace, line: &str, token: &str, text: &str) -> String {
    let wrapper = ["sh", "-c", r#"exec script -qc "exec '$0' $*" /dev/null"#];
    let mut child = command_under(&wrapper, &[line])
        .current_dir(workplace.path(""))
        .env("XDG_STATE_HOME", workplace.path("state"))
        .env("DISPATCHER_TOKEN", token)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let found = async {
        loop {
            let line = lines.next_line().await.unwrap().expect(text);
            if line.contains(text) {
                return line;
            }
        }
    };
    let found = timeout(HANG_TIMEOUT, found).await.expect(text);

    // `script` passes the signal on.
    signal(&child, "-TERM");
    child.wait().await.unwrap();
    found
}

#[tokio::test]
#[ignore = "needs script of util-linux"]
async fn a_terminal_gets_the_link_that_signs_in() {
    let workplace = Workplace::new(&config(SQLITE_URL, ""));
    let service = serve(&workplace).await;
    let private = format!("/#token={}", workplace.read(TOKEN_FILE).trim());
    workplace.write("tokens.toml", &config("sqlite:tokens.db", TOKENS));
    let configured = Service::spawn(&mut own(&workplace, &["serve", "-c", "tokens.toml"])).await;
    workplace.write(FILE, &config("sqlite:other.db", ""));

    let dashboard = |service: &Service| format!("dashboard --url {}", service.admin);
    for (line, token, label, expected) in [
        (&*dashboard(&service), "", "http://", &*private),
        (
            &dashboard(&configured),
            TOKEN,
            "http://",
            "/#token=the%2Dconfigured%2Dtoken",
        ),
        ("serve", "", "page ", &private),
        (
            "listen --to 9 --port 0 --admin-port 0",
            "",
            "dashboard ",
            &private,
        ),
    ] {
        has(&on_terminal(&workplace, line, token, label).await, expected);
    }
}

#[tokio::test]
async fn a_pipe_gets_the_address_of_the_dashboard_without_a_token() {
    for (auth, has_note) in [("", true), ("auth.mode = 'none'", false)] {
        let workplace = Workplace::new(&config(SQLITE_URL, auth));
        let service = serve(&workplace).await;

        let ran = output(&mut own(
            &workplace,
            &["dashboard", "--url", &service.admin],
        ))
        .await;

        assert_eq!(
            (ran.status, ran.stdout),
            (0, format!("{}/\n", service.admin))
        );
        let note = "the link that signs in is printed only to a terminal\n";
        assert_eq!(ran.stderr, if has_note { note } else { "" });
    }
}

on_both_stores!(
    a_private_token_serves_only_its_user_and_survives_a_restart,
    a_node_that_cannot_store_the_token_accepts_hooks_with_its_api_closed,
    removing_the_last_admin_token_leaves_only_the_private_one,
    removing_the_last_token_of_the_gateway_does_not_open_it,
);
