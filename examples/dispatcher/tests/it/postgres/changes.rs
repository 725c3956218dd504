//! How one node follows the changes that were made on another.

use serde_json::{Value, json};

use super::*;
use crate::machine::free_port;
use crate::wait::{eventually, until};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_new_tenant_or_source_is_accepted_on_every_node_at_once() {
    let queues = server_with(&["hooks"]).await;
    let workplace = Workplace::new(&config(&sqs_sink(&queues.queue_url("hooks"))).await);
    let first = Service::start(&workplace, &[]).await;
    let second = Service::start(&workplace, &[]).await;
    let client = support::client();
    let source =
        json!({"name": "own", "provider": "github", "secret": "github-demo", "sinks": ["main"]});
    for event in 0..6 {
        let url = format!("{}/v1/tenants/t{event}", first.admin);
        let (request, name) = match event % 2 {
            0 => (
                client.put(url + "/sinks").body(r#"{"sinks": null}"#),
                "github",
            ),
            _ => (
                client.post(url + "/sources").body(source.to_string()),
                "own",
            ),
        };
        let request = request.header("content-type", "application/json");
        let url = second.url.replace("github", &format!("t{event}/{name}"));
        // A node responds with 503 if it cannot read the store within a second.
        let post = async || {
            eventually(async || match post(&client, &url, event).await {
                Some(503) => Err("the node responds with 503"),
                status => Ok(status),
            })
            .await
        };
        assert_eq!(post().await, Some(404));
        request.send().await.unwrap().error_for_status().unwrap();
        assert_eq!(post().await, Some(201), "{url}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_pause_or_resume_applies_to_the_sink_that_another_node_has_just_stored() {
    let queues = server_with(&["hooks"]).await;
    let config = config(&sqs_sink(&queues.queue_url("hooks"))).await;
    let workplace = Workplace::new(&config);
    let first = Service::start(&workplace, &[]).await;
    let second = Service::start(&workplace, &[]).await;
    let (client, database) = (support::client(), connect(database_of(&config)).await);
    let steps = [("pause", 1), ("resume", 0)].repeat(3).into_iter();
    for (swaps, (action, pauses)) in steps.enumerate() {
        let url = format!("http://127.0.0.1:{}/{swaps}", free_port());
        let sink = json!({"name": "out", "kind": "http", "url": url, "allow_private": true});
        let sinks = json!({"sinks": [sink]});
        let swap = client.put(format!("{}/v1/tenants/acme/sinks", first.admin));
        let swap = swap.header("content-type", "application/json");
        let action = client.post(format!("{}/v1/sinks/acme:out/{action}", second.admin));
        for request in [swap.body(sinks.to_string()), action] {
            request.send().await.unwrap().error_for_status().unwrap();
        }
        let id = match swaps {
            0 => "acme:out".to_owned(),
            _ => format!("acme:out#{}", swaps + 1),
        };
        let sql = "SELECT FROM dispatch.pauses WHERE sink = $1";
        assert_eq!(database.execute(sql, &[&id]).await.unwrap(), pauses, "{id}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_pause_reaches_the_successor_of_a_swap_that_has_read_the_pauses_already() {
    let queues = server_with(&["hooks"]).await;
    let config = config(&sqs_sink(&queues.queue_url("hooks"))).await;
    let workplace = Workplace::new(&config);
    let first = Service::start(&workplace, &[]).await;
    let second = Service::start(&workplace, &[]).await;
    let (client, database) = (support::client(), connect(database_of(&config)).await);
    let swap = async |path: &str| {
        let url = format!("http://127.0.0.1:{}/{path}", free_port());
        let sink = json!({"name": "out", "kind": "http", "url": url, "allow_private": true});
        let swap = client.put(format!("{}/v1/tenants/acme/sinks", first.admin));
        let swap = swap.header("content-type", "application/json");
        let response = swap.body(json!({"sinks": [sink]}).to_string()).send();
        response.await.unwrap().error_for_status().unwrap();
    };
    swap("old").await;

    // An uncommitted epoch delays the swap after it has read the pauses.
    let block = "BEGIN; INSERT INTO dispatch.route_log(epoch, nonce, author)
                 SELECT max(epoch) + 1, 0, 2 FROM dispatch.route_log";
    database.batch_execute(block).await.unwrap();
    let waiting =
        "SELECT FROM pg_locks WHERE NOT granted AND pg_backend_pid() = ANY(pg_blocking_pids(pid))";
    let pause = async {
        until("the swap waits", async || {
            database.execute(waiting, &[]).await.unwrap() > 0
        })
        .await;
        let pause = client.post(format!("{}/v1/sinks/acme:out/pause", second.admin));
        let release = async {
            sleep(Duration::from_millis(500)).await;
            database.batch_execute("ROLLBACK").await.unwrap();
        };
        tokio::join!(pause.send(), release).0
    };
    let (response, ()) = tokio::join!(pause, swap("new"));
    response.unwrap().error_for_status().unwrap();
    let paused = "SELECT FROM dispatch.pauses WHERE sink = 'acme:out#2'";
    assert_eq!(database.execute(paused, &[]).await.unwrap(), 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn after_a_rollback_the_status_names_the_missing_routes_and_not_their_sink() {
    let queues = server_with(&["hooks"]).await;
    let config = config(&sqs_sink(&queues.queue_url("hooks"))).await;
    let (workplace, client) = (Workplace::new(&config), support::client());
    let service = Service::start(&workplace, &[]).await;
    let unreachable = sqs_sink(&format!(
        "http://127.0.0.1:{}/000000000000/own",
        free_port()
    ));
    let changed = Workplace::new(&format!(
        "{config}[tenants.acme]\nsinks = ['own']\n[sinks.own]\n{unreachable}"
    ));
    let canary = Service::start(&changed, &[]).await;
    let url = canary.url.replace("github", "acme/github");
    assert_eq!(post(&client, &url, 0).await, Some(201));

    let warns_of = async |expected: Value| {
        eventually(async || {
            let response = client.get(format!("{}/v1/status", service.admin)).send();
            let status: Value = response
                .await
                .unwrap()
                .text()
                .await
                .unwrap()
                .parse()
                .unwrap();
            let problems = status["problems"].as_array().unwrap().iter();
            let warnings = problems.filter(|it| it["level"] != "info");
            let found = Value::from_iter(warnings.map(|it| json!([it["kind"], it["tenants"]])));
            (found == expected).then_some(()).ok_or(status)
        })
        .await;
    };
    warns_of(json!([["sink_failing", ["acme"]]])).await;
    signal(&canary.child, "-TERM");
    warns_of(json!([["rollout", ["acme"]]])).await;
}
