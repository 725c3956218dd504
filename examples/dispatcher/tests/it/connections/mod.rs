//! How the dispatcher connects to PostgreSQL: TLS, host lists, poolers, and a server that starts late.

mod server;

use std::process::Stdio;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::time::{sleep, timeout};

use self::server::Cluster;
use crate::support::postgres::connect;
use crate::support::service::{Service, post};
use crate::support::{Ran, Workplace, client, command_under, has, run, server_with, sqs_sink};
use crate::wait::{HANG_TIMEOUT, until};

const CHECK: [&str; 4] = ["check", "--live", "--config", "dispatcher.toml"];
const SERVE: [&str; 3] = ["serve", "--config", "dispatcher.toml"];
const LOG_SINK: &str = "kind = \"log\"";

fn url(port: u16) -> String {
    format!("postgres://app@127.0.0.1:{port}/postgres")
}

fn workplace(url: &str, sink: &str) -> Workplace {
    Workplace::new(&format!(
        "http = {{ ip = \"127.0.0.1\", port = 0 }}\nadmin.port = 0\nstore.url = \"{url}\"\n\
         sources.github.verify.type = 'none'
         sources.github.sinks = [\"main\"]\n[sinks.main]\n{sink}"
    ))
}

async fn install(url: &str) {
    let ran = run(&["schema", "--url", url]).await;
    assert_eq!(ran.status, 0, "{}", ran.stderr);
}

/// Serves from this store, and sends a hook through it.
async fn assert_delivers(url: &str) {
    let sqs = server_with(&["hooks"]).await;
    let workplace = workplace(url, &sqs_sink(&sqs.queue_url("hooks")));
    let service = Service::start(&workplace, &[]).await;
    assert_eq!(post(&client(), &service.url, 1).await, Some(201));
    until("the hook arrives", async || {
        sqs.messages("hooks").unwrap().len() == 1
    })
    .await;
}

/// Runs `check --live` in the cluster's folder for each line of `URL | VARIABLES | ok or the error`.
/// The environment supplies the port, user, password and database unless the line does.
async fn assert_checks(cluster: &Cluster, table: &str) {
    let table = table
        .replace("{folder}", cluster.folder())
        .replace("{encoded}", &cluster.folder().replace('/', "%2F"));
    for line in table.lines() {
        let columns: Vec<_> = line.split('|').map(str::trim).collect();
        let [url, variables, expected] = columns.try_into().unwrap();
        let env = format!(
            "env PGPORT={} PGUSER=app PGPASSWORD=secret PGDATABASE=postgres {variables}",
            cluster.port
        );
        let env: Vec<_> = env.split_whitespace().collect();
        let workplace = workplace(url, LOG_SINK);
        let mut check = command_under(&env, &["check", "--live", "--config"]);
        check
            .arg(workplace.path("dispatcher.toml"))
            .current_dir(cluster.folder());
        let ran = Ran::from(check.output().await.unwrap());
        let is_expected = match expected {
            "ok" => ran.status == 0,
            error => ran.status == 1 && ran.stderr.contains(error),
        };
        assert!(is_expected, "{line}\n{}", ran.stderr);
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn libpq_connection_strings_work_and_certificates_are_verified() {
    let cluster = Cluster::create();
    cluster.run(include_str!("certificates.sh"));
    let start = async |certificate: &str, method: &str| {
        cluster.run(&format!(
            "echo 'local all all scram-sha-256\nhostssl all all all {method}' >data/pg_hba.conf"
        ));
        let files =
            format!("--ssl_cert_file=../{certificate}.crt --ssl_key_file=../{certificate}.key");
        cluster
            .start(&format!("--ssl=on --ssl_ca_file=../ca.crt {files}"))
            .await
    };

    let server = start("server", "scram-sha-256").await;
    let mut schema = command_under(
        &["env", "PGPASSWORD=secret"],
        &["schema", "--url", &url(server.port)],
    );
    let ran = Ran::from(schema.output().await.unwrap());
    assert_eq!(ran.status, 0, "{}", ran.stderr);
    assert_checks(
        &cluster,
        "postgresql://{encoded}/postgres?sslmode=require                | | ok
         postgres://app@/postgres?host={folder}&options=-cwork_mem=8MB  | | ok
         postgres://127.0.0.1?sslmode=prefer&gssencmode=disable         | | ok
         postgres://127.0.0.1?sslmode=disable                           | | no encryption
         postgres://app@127.0.0.1/postgres                              | PGSSLMODE=disable | parameters from PGPORT, PGSSLMODE;
         postgres://app:wrong@127.0.0.1                                 | | password authentication failed
         postgres://localhost?sslmode=require&channel_binding=require   | SSL_CERT_FILE=ca.crt | ok
         postgres://localhost?ssl=true                                  | SSL_CERT_FILE=self.crt | sslmode=no-verify
         postgres://localhost?sslmode=verify-full&sslrootcert=ca.crt    | | ok
         postgres://localhost?sslmode=verify-full&sslrootcert=self.crt  | SSL_CERT_FILE=ca.crt | UnknownIssuer
         postgres://127.0.0.1?sslmode=verify-full&sslrootcert=ca.crt    | | sslmode=verify-ca
         postgres://127.0.0.1?sslmode=require&sslrootcert=ca.crt        | | sslmode=verify-ca
         postgres://127.0.0.1?sslmode=verify-ca&sslrootcert=ca.crt      | | ok
         postgres://127.0.0.1?sslmode=verify-ca&sslrootcert=self.crt    | | UnknownIssuer
         postgres://127.0.0.1?sslmode=no-verify&channel_binding=require | | ok
         postgres://localhost?sslmode=require&sslrootcert=none          | | `sslrootcert`: cannot use none: No such file
         postgres://localhost?sslmode=require&sslrootcert=ca.key        | | expected certificates in PEM
         postgres://localhost?sslcrl=a                                  | | store.url: `sslcrl`: unsupported
         host=localhost hostaddr=127.0.0.1 target_session_attrs=primary | PGSSLMODE=verify-full PGSSLROOTCERT=ca.crt | ok
         postgres://                                                    | PGHOST=127.0.0.1 PGSSLMODE=disable | no encryption",
    )
    .await;
    drop(server);

    let server = start("self", "scram-sha-256").await;
    assert_checks(
        &cluster,
        "postgres://localhost?sslmode=verify-full&sslrootcert=self.crt | | ok
         postgres://127.0.0.1?sslmode=verify-full&sslrootcert=self.crt | | sslmode=verify-ca
         postgres://127.0.0.1?sslmode=verify-ca&sslrootcert=self.crt   | | ok
         postgres://localhost?sslmode=verify-ca&sslrootcert=ca.crt     | | sslmode=no-verify",
    )
    .await;
    drop(server);

    let _server = start("expired", "cert").await;
    // The certificate expires in the second in which it was written.
    sleep(Duration::from_secs(1)).await;
    assert_checks(
        &cluster,
        "postgres://localhost?sslmode=no-verify&sslcert=client.crt&sslkey=client.key | | ok
         postgres://localhost?sslmode=no-verify                                      | | requires a valid client certificate
         postgres://localhost?sslmode=no-verify&sslcert=server.crt&sslkey=client.key | | not the key of `sslcert`
         postgres://localhost?sslmode=verify-ca&sslrootcert=expired.crt              | | Expired",
    )
    .await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_renewed_certificate_needs_no_restart() {
    let cluster = Cluster::create();
    let start_with_new_certificate = async || {
        cluster.run(include_str!("certificates.sh"));
        cluster
            .start("--ssl=on --ssl_cert_file=../server.crt --ssl_key_file=../server.key")
            .await
    };
    let server = start_with_new_certificate().await;
    let url = format!(
        "{}?sslmode=verify-ca&sslrootcert={}/ca.crt",
        url(server.port),
        cluster.folder()
    );
    install(&url).await;
    let workplace = workplace(&url, LOG_SINK);
    let service = Service::start(&workplace, &[]).await;

    drop(server);
    let _server = start_with_new_certificate().await;
    until("the node reconnects", async || {
        post(&client(), &service.url, 1).await == Some(201)
    })
    .await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_writable_server_is_found_behind_a_frozen_one_and_a_standby() {
    let (primary, standby) = (Cluster::create(), Cluster::create());
    standby.run("touch data/standby.signal");
    let _servers = (primary.start("").await, standby.start("").await);
    install(&url(primary.port)).await;
    let frozen = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let ports = [
        frozen.local_addr().unwrap().port(),
        standby.port,
        primary.port,
    ];
    let hosts = ports.map(|port| format!("127.0.0.1:{port}"));
    let url = |hosts: &[String]| {
        format!(
            "postgres://app@{}/postgres?connect_timeout=4",
            hosts.join(",")
        )
    };

    let without_primary = workplace(&url(&hosts[..2]), LOG_SINK);
    let all = url(&hosts);
    let ((), ran) = tokio::join!(assert_delivers(&all), without_primary.run(&CHECK));
    assert_eq!(ran.status, 1);
    has(
        &ran.stderr,
        &format!(
            "{}: the database does not respond; {}: ",
            hosts[0], hosts[1]
        ),
    );
    has(&ran.stderr, "does not allow writes");
}

#[tokio::test]
#[ignore = "needs PostgreSQL and PgBouncer"]
async fn a_transaction_pooler_is_rejected_and_its_sessions_stay_unchanged() {
    let cluster = Cluster::create();
    let _server = cluster.start("").await;
    for round_robin in [0, 1] {
        let settings = format!("pool_mode = transaction\nserver_round_robin = {round_robin}");
        let pooler = cluster.start_pooler(&settings).await;
        let url = url(pooler.port);
        // Makes the pooler open two server connections.
        let applications = [connect(&url).await, connect(&url).await];
        for statement in ["BEGIN", "COMMIT"] {
            for application in &applications {
                application.batch_execute(statement).await.unwrap();
            }
        }
        install(&url).await;
        for command in [&CHECK[..], &SERVE] {
            let ran = timeout(HANG_TIMEOUT, workplace(&url, LOG_SINK).run(command))
                .await
                .unwrap();
            assert_eq!(ran.status, 1);
            has(&ran.stderr, "transaction pooler, such as PgBouncer");
            assert!(!ran.stderr.contains("waiting up to"), "{}", ran.stderr);
        }
        for application in &applications {
            application.batch_execute("BEGIN").await.unwrap();
            let path = application
                .query_typed("SHOW search_path", &[])
                .await
                .unwrap();
            assert_eq!(path[0].get::<_, &str>(0), "\"$user\", public");
        }
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL and PgBouncer"]
async fn a_node_applies_its_settings_through_a_session_pooler() {
    let cluster = Cluster::create();
    let server = cluster
        .start("--default_transaction_isolation=serializable")
        .await;
    install(&url(server.port)).await;
    let require_read_committed = "ALTER TABLE dispatch.deliveries
        ADD CHECK (current_setting('transaction_isolation') = 'read committed')";
    let database = connect(&url(server.port)).await;
    database
        .batch_execute(require_read_committed)
        .await
        .unwrap();

    let pooler = cluster.start_pooler("pool_mode = session").await;
    assert_delivers(&url(pooler.port)).await;

    let dropping = cluster
        .start_pooler("ignore_startup_parameters = options")
        .await;
    for (port, status, expected) in [
        (pooler.port, 1, "pooler rejects `options`"),
        (dropping.port, 0, "pooler drops `options`"),
    ] {
        let url = format!("{}?options=-c%20work_mem=8MB", url(port));
        let ran = workplace(&url, LOG_SINK).run(&CHECK).await;
        has(&ran.stderr, expected);
        assert_eq!(ran.status, status);
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn serve_waits_for_a_server_that_is_down_but_not_for_a_wrong_url() {
    let cluster = Cluster::create();
    let url = url(cluster.port);
    let server = cluster.start("").await;
    install(&url).await;
    for (mistake, expected) in [
        ("_typo", "does not exist"),
        ("?sslmode=no-verify", "sslmode=disable"),
    ] {
        let ran = workplace(&format!("{url}{mistake}"), LOG_SINK)
            .run(&SERVE)
            .await;
        has(&ran.stderr, expected);
        assert!(!ran.stderr.contains("waiting"), "{}", ran.stderr);
    }
    drop(server);

    let workplace = workplace(&url, LOG_SINK);
    let mut serve = workplace
        .command(&SERVE)
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut log = BufReader::new(serve.stderr.take().unwrap()).lines();
    let mut logs = async |text: &str| {
        while !log.next_line().await.unwrap().expect(text).contains(text) {}
    };
    logs("waiting up to 60s for the database").await;
    let _server = cluster.start("").await;
    logs("hooks    POST").await;
}
