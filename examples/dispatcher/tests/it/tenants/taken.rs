//! A name that has stored hooks stays taken until its tenant is deleted.

use reqwest::Method;
use serde_json::{Value, json};

use super::fixture::{ACME, Host, REUSE_ACME};
use crate::support::has;
use crate::support::stores::{on_both_stores, on_postgres};

const SOURCES: &str = "/v1/tenants/acme/sources";
const CURE: &str = "dispatcher tenants delete acme";
const TRUSTING: &str =
    "[sources.open]\nverify.type = 'none'\ntrust_url_tenant = true\nsinks = ['main']\n";
const DECLARED: &str = "[tenants.acme]\n";
const OWN_SOURCE: &str =
    "[sources.billing]\nverify.type = 'none'\ntenant = 'acme'\nsinks = ['main']\n";

/// What has happened under the name `acme`.
#[derive(Clone, Copy, Debug)]
enum Past {
    OnlySourceDeleted,
    /// A source that accepts every tenant does not make the name one that is in use.
    OnlySourceDeletedBeside(&'static str),
    OnlySourceDeletedAfterReuse,
    OnlySourceDeletedWithQuarantine,
    UnusedSourceDeleted,
    OneOfTwoSourcesDeleted,
    /// The file has this text, and a hook arrives at this path.
    InFile(&'static str, &'static str),
    /// The same, and then the text is removed.
    RemovedFromFile(&'static str, &'static str),
    EnqueuedBeforeDeclaration,
    EnqueuedAtRemovedSource,
    EnqueuedAfterRemoval,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Name {
    Free,
    InUse,
    Taken,
}

fn source(host: &Host, name: &str, queue: &str) -> Value {
    json!({"name": name, "verify": {"type": "none"}, "sinks": [host.sink("out", queue)]})
}

async fn delete_source(host: &Host) {
    let path = format!("{SOURCES}/own?deliveries=dead_letter");
    host.delete(&path, 204).await;
}

/// Leaves one dead letter of the source `own`.
async fn use_and_delete_source(host: &Host) {
    host.create_source(source(host, "own", "missing")).await;
    host.send("acme/own", "of the first customer").await;
    host.wait_for("/v1/dlq", "total", json!(1)).await;
    delete_source(host).await;
}

async fn remove_from_file(host: &mut Host, text: &str) {
    host.edit_file(text, "");
    host.reload("configuration reloaded").await;
}

async fn enqueue(host: &Host, source: &str) {
    let sql = format!("SELECT enqueue('{source}', 'acme', 'enqueued')");
    host.execute(&sql).await;
}

impl Past {
    async fn host(self) -> Host {
        let mut host = Host::start(match self {
            Self::OnlySourceDeletedBeside(text)
            | Self::InFile(text, _)
            | Self::RemovedFromFile(text, _) => text,
            Self::EnqueuedAtRemovedSource => TRUSTING,
            Self::EnqueuedAfterRemoval => DECLARED,
            _ => "",
        })
        .await;

        match self {
            Self::OnlySourceDeleted | Self::OnlySourceDeletedBeside(_) => {
                use_and_delete_source(&host).await;
            }
            Self::OnlySourceDeletedAfterReuse => {
                host.put_sinks(ACME, Value::Null).await;
                host.delete("/v1/tenants/acme", 200).await;
                host.operate("tenants set acme --reuse").await;
                use_and_delete_source(&host).await;
            }
            Self::OnlySourceDeletedWithQuarantine => {
                host.create_source(json!({
                    "name": "own", "sinks": ["main"], "on_verify_failure": "quarantine",
                    "verify": {"type": "github", "secret": "secret"},
                }))
                .await;
                assert_eq!(host.try_send("acme/own", "unsigned").await, 202);
                delete_source(&host).await;
            }
            Self::UnusedSourceDeleted => {
                host.create_source(source(&host, "own", "old")).await;
                delete_source(&host).await;
            }
            Self::OneOfTwoSourcesDeleted => {
                host.create_source(source(&host, "second", "old")).await;
                use_and_delete_source(&host).await;
            }
            Self::InFile(_, path) => host.send(path, "hook").await,
            Self::RemovedFromFile(text, path) => {
                host.send(path, "hook").await;
                host.wait_for("/v1/hooks?state=waiting", "entries", json!([]))
                    .await;
                remove_from_file(&mut host, text).await;
            }
            Self::EnqueuedAtRemovedSource => {
                enqueue(&host, "open").await;
                host.expect("main", &["enqueued"]).await;
                remove_from_file(&mut host, TRUSTING).await;
            }
            Self::EnqueuedBeforeDeclaration | Self::EnqueuedAfterRemoval => {
                if matches!(self, Self::EnqueuedAfterRemoval) {
                    remove_from_file(&mut host, DECLARED).await;
                }
                enqueue(&host, "shop").await;
                host.wait_for("/v1/sinks", "waiting", json!(1)).await;
            }
        }
        host
    }

    /// Tries every write that creates a tenant.
    async fn check(self, expected: Name) {
        eprintln!("{self:?}");
        let host = self.host().await;
        let sinks = json!({"sinks": [host.sink("out", "new")]});
        let writes = [
            (Method::POST, SOURCES, source(&host, "own", "new"), 201),
            (Method::PUT, ACME, sinks, 200),
        ];

        if expected == Name::Taken {
            for (method, path, body, _) in &writes {
                for path in [(*path).to_owned(), format!("{path}?dry_run=true")] {
                    let error = host.call(method.clone(), &path, body.clone(), 409).await;
                    assert_eq!(error["error"], "tenant_removed");
                    has(&error.to_string(), CURE);
                }
            }
            for body in [json!({}), json!({"sinks": null})] {
                host.call(Method::PUT, REUSE_ACME, body, 409).await;
            }
        }

        let status = if expected == Name::Free { 404 } else { 200 };
        let view = host.call(Method::GET, ACME, Value::Null, status).await;
        assert_eq!(view["removed"] == true, expected == Name::Taken, "{view}");
        if expected == Name::Taken {
            has(&view["error"].to_string(), CURE);
            host.operate("tenants delete acme --dead-letter").await;
            let error = host.call(Method::GET, ACME, Value::Null, 404).await;
            assert_eq!(error["error"], "tenant_deleted");
            host.operate("tenants set acme --reuse").await;
        }

        for (method, path, body, status) in writes {
            host.call(method, path, body, status).await;
        }
    }
}

async fn a_name_with_hooks_is_taken_once_nothing_accepts_them() {
    for (past, expected) in [
        (Past::UnusedSourceDeleted, Name::Free),
        (Past::OneOfTwoSourcesDeleted, Name::InUse),
        (Past::OnlySourceDeletedBeside(DECLARED), Name::InUse),
        (Past::InFile(DECLARED, "acme/shop"), Name::InUse),
        (Past::InFile(TRUSTING, "acme/open"), Name::InUse),
        (Past::OnlySourceDeleted, Name::Taken),
        (Past::OnlySourceDeletedBeside(TRUSTING), Name::Taken),
        (Past::OnlySourceDeletedAfterReuse, Name::Taken),
        (Past::OnlySourceDeletedWithQuarantine, Name::Taken),
        (Past::RemovedFromFile(DECLARED, "acme/shop"), Name::Taken),
        (Past::RemovedFromFile(OWN_SOURCE, "billing"), Name::Taken),
        (Past::RemovedFromFile(TRUSTING, "acme/open"), Name::Taken),
    ] {
        past.check(expected).await;
    }
}

async fn enqueued_hooks_take_a_name_unless_they_await_its_first_tenant() {
    for (past, expected) in [
        (Past::EnqueuedBeforeDeclaration, Name::InUse),
        (Past::EnqueuedAtRemovedSource, Name::Taken),
        (Past::EnqueuedAfterRemoval, Name::Taken),
    ] {
        past.check(expected).await;
    }
}

async fn only_a_tenant_that_is_declared_again_gets_its_old_dead_letters() {
    for is_same_customer in [false, true] {
        let mut host = Past::OnlySourceDeleted.host().await;
        let mut expected = vec!["later"];
        if is_same_customer {
            host.edit_file("[store]", &format!("{DECLARED}[store]"));
            host.reload("configuration reloaded").await;
            expected.push("of the first customer");
        } else {
            host.operate("tenants delete acme").await;
            host.operate("tenants set acme --reuse").await;
        }

        host.create_source(source(&host, "own", "new")).await;
        host.operate("replay --tenant acme").await;
        host.send("acme/own", "later").await;

        host.expect("new", &expected).await;
    }
}

async fn the_preview_of_deleting_the_last_source_says_that_the_name_stays_taken() {
    let host = Host::start("").await;
    let warns = async || {
        let path = format!("{SOURCES}/own?deliveries=dead_letter&dry_run=true");
        host.delete(&path, 200).await.to_string().contains("taken")
    };
    host.create_source(source(&host, "own", "old")).await;
    assert!(!warns().await, "without hooks");

    host.send("acme/own", "hook").await;
    assert!(warns().await);

    let edited = source(&host, "own", "new");
    host.call(Method::PUT, &format!("{SOURCES}/own"), edited, 200)
        .await;
    host.create_source(source(&host, "second", "old")).await;
    assert!(!warns().await, "with another source");
}

on_both_stores!(
    a_name_with_hooks_is_taken_once_nothing_accepts_them,
    only_a_tenant_that_is_declared_again_gets_its_old_dead_letters,
    the_preview_of_deleting_the_last_source_says_that_the_name_stays_taken,
);

on_postgres!(enqueued_hooks_take_a_name_unless_they_await_its_first_tenant);
