//! Lines that give one id to several tenants.

use serde_json::json;
use tokio::io::AsyncWriteExt as _;

use crate::support::{Ran, Workplace, has, one_queue, server_with, stored_bodies};
use crate::wait::until;

const ID: &str = "0199f3a0-4c11-7b2e-9d10-6f2a7c55e901";
const STORE: &str = "[store]\nurl = \"sqlite:hooks.db\"\n";
const QUEUE: &str = "hooks.fifo";

fn line(tenant: Option<&str>, id: Option<&str>, body: &str) -> String {
    let hook = json!({
        "source_id": "github", "tenant_id": tenant, "id": id, "dedupe_key": body, "body": body,
    });
    format!("{hook}\n")
}

fn shared(line: u32, first: u32) -> String {
    format!("line {line}: id: line {first} has the same id for another tenant")
}

#[tokio::test]
async fn an_id_of_two_tenants_is_an_error_and_twice_for_one_tenant_a_duplicate() {
    let (acme, globex) = (Some("acme"), Some("globex"));
    for store in ["", STORE] {
        for (first, second, status, summary) in [
            (acme, acme, 0, "0 dead-lettered, 1 duplicate"),
            (None, Some("default"), 0, "0 dead-lettered, 1 duplicate"),
            (acme, globex, 3, "0 dead-lettered, 1 invalid"),
            (None, globex, 3, "0 dead-lettered, 1 invalid"),
        ] {
            let server = server_with(&[QUEUE]).await;
            let config = one_queue(&server.queue_url(QUEUE));
            let workplace = Workplace::new(&format!("{store}{config}"));
            let input = [
                line(acme, None, "before"),
                line(first, Some(ID), "first"),
                line(globex, None, "between"),
                line(second, Some(ID), "second"),
                line(globex, None, "later"),
            ];

            let ran = workplace.send(&input.concat(), &[]).await;

            assert_eq!(ran.status, status, "{second:?}: {}", ran.stderr);
            has(&ran.stderr, summary);
            assert_eq!(ran.stderr.contains(&shared(4, 2)), status == 3);
            let mut bodies = stored_bodies(&server, QUEUE);
            bodies.sort_unstable();
            assert_eq!(bodies, ["before", "between", "first", "later"]);
        }
    }
}

#[tokio::test]
async fn both_lines_are_named_after_the_first_has_been_delivered() {
    let server = server_with(&[QUEUE]).await;
    let workplace = Workplace::new(&one_queue(&server.queue_url(QUEUE)));
    let first = line(Some("acme"), Some(ID), "first");
    let mut child = workplace.start_send(&first, &[]).await;
    until("the first delivery", async || {
        stored_bodies(&server, QUEUE) == ["first"]
    })
    .await;

    let mut stdin = child.stdin.take().unwrap();
    let second = line(Some("globex"), Some(ID), "second");
    stdin.write_all(second.as_bytes()).await.unwrap();
    drop(stdin);
    let ran = Ran::from(child.wait_with_output().await.unwrap());

    assert_eq!(ran.status, 3, "{}", ran.stderr);
    has(&ran.stderr, &shared(2, 1));
}

#[tokio::test]
async fn an_id_of_an_earlier_run_is_rejected_and_the_corrected_line_is_delivered() {
    let server = server_with(&[QUEUE]).await;
    let config = one_queue(&server.queue_url(QUEUE));
    let workplace = Workplace::new(&format!("{STORE}{config}"));
    let first = line(Some("acme"), Some(ID), "first");
    let second = line(Some("globex"), Some(ID), "second");
    let corrected = line(Some("globex"), None, "second");

    for (input, status, text) in [
        (first.clone(), 0, "1 delivered".to_owned()),
        (second.clone(), 3, "line 1: id: an earlier hook".to_owned()),
        (first + &second, 3, shared(2, 1)),
        (corrected, 0, "1 delivered".to_owned()),
    ] {
        let ran = workplace.send(&input, &[]).await;
        assert_eq!(ran.status, status, "{input}{}", ran.stderr);
        has(&ran.stderr, &text);
    }

    assert_eq!(stored_bodies(&server, QUEUE), ["first", "second"]);
}

#[tokio::test]
async fn separate_runs_store_one_id_once_for_each_tenant() {
    let server = server_with(&[QUEUE]).await;
    let workplace = Workplace::new(&one_queue(&server.queue_url(QUEUE)));

    for tenant in ["acme", "globex", "acme"] {
        let input = line(Some(tenant), Some(ID), tenant);
        let ran = workplace.send(&input, &[]).await;
        assert_eq!(ran.status, 0, "{}", ran.stderr);
    }

    assert_eq!(stored_bodies(&server, QUEUE), ["acme", "globex"]);
}
