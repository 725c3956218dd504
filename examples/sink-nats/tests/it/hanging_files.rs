//! Tests connections whose credentials or root certificates are on a file system that hangs.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use dispatch_api::{Outcome, Sink as _};
use serde_json::json;
use sink_nats::NatsSink;

use crate::fake::FakeServer;
use crate::support::{ctx, envelope, parts, sink};
use crate::wait::{eventually, until};

/// Replaces the file with a pipe. Its readers block until the result is dropped.
fn hang(path: &Path) -> File {
    fs::remove_file(path).unwrap();
    assert!(Command::new("mkfifo").arg(path).status().unwrap().success());
    File::options().read(true).write(true).open(path).unwrap()
}

fn replace(path: &Path, text: &str) {
    fs::remove_file(path).unwrap();
    fs::write(path, text).unwrap();
}

/// Counts the reads of a pipe from [`hang`], each of which occupies a thread.
fn readers(path: &Path) -> usize {
    let path = path.canonicalize().unwrap();
    let files = fs::read_dir("/proc/self/fd").unwrap();
    let targets = files.filter_map(|it| fs::read_link(it.ok()?.path()).ok());
    targets.filter(|it| *it == path).count() - 1
}

async fn assert_retries_share_one_read(sink: &NatsSink, path: &Path, option: &str) {
    let fail = async || sink.deliver(&envelope(), &ctx()).await.unwrap_err();
    until("a read", async || {
        fail().await;
        readers(path) > 0
    })
    .await;

    for _ in 0..5 {
        let error = fail().await;
        let expected = ("transient", Outcome::NotStored, "ConnectFailed");
        assert_eq!(parts(&error), expected);
    }
    assert_eq!(readers(path), 1);

    let names_option = async || fail().await.to_string().contains(option);
    until("an error that names the option", names_option).await;
}

#[tokio::test]
async fn credentials_that_hang_occupy_one_thread_and_can_be_replaced() {
    let seed = nkeys::KeyPair::new_user().seed().unwrap();
    let text = format!(
        "-----BEGIN NATS USER JWT-----\njwt\n------END NATS USER JWT------\n\
         -----BEGIN USER NKEY SEED-----\n{seed}\n------END USER NKEY SEED------\n"
    );
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("user.creds");
    fs::write(&path, &text).unwrap();

    let server = FakeServer::start(None).await;
    let options = json!({"credentials_file": path, "connect_timeout_ms": 200});
    let sink = sink(&server.address(), &options);

    let _pipe = hang(&path);
    assert_retries_share_one_read(&sink, &path, "credentials_file").await;

    replace(&path, &text);
    eventually(async || sink.deliver(&envelope(), &ctx()).await).await;
}

#[tokio::test]
async fn root_certificates_that_hang_occupy_one_thread_and_can_be_replaced() {
    let root = rcgen::generate_simple_self_signed([]).unwrap().cert.pem();
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("root.pem");
    fs::write(&path, &root).unwrap();

    let server = FakeServer::start(None).await;
    let options = json!({"tls": {"root_certificates": [path]}, "connect_timeout_ms": 200});
    let sink = sink(&server.address(), &options);

    let _pipe = hang(&path);
    assert_retries_share_one_read(&sink, &path, "tls.root_certificates").await;

    // This server completes no TLS handshake.
    replace(&path, &root);
    until("a connection", async || {
        sink.deliver(&envelope(), &ctx()).await.unwrap_err();
        server.accepted() > 0
    })
    .await;
}
