//! Rate limits that the nodes of a cluster share.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use axum::Router;
use axum::routing::any;
use tokio::time::Instant;

use crate::support::service::{Service, post};
use crate::support::stores::{on_postgres, store_url};
use crate::support::{self, Workplace};
use crate::wait::until;

async fn a_canary_that_renames_a_sink_shares_its_rate_limit() {
    let requests = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&requests);
    let count = move || async move {
        counter.fetch_add(1, Ordering::Relaxed);
    };
    let mock = Router::new().route("/", any(count));
    let mock = dispatcher::listen(([127, 0, 0, 1], 0).into(), mock)
        .await
        .unwrap();
    let store = store_url();
    let workplaces = ["main", "renamed"].map(|name| {
        Workplace::new(&format!(
            "http = {{ ip = '127.0.0.1', port = 0 }}
             admin.port = 0
             store.url = '{store}'
             sources.github.verify.type = 'none'
             sources.github.sinks = ['{name}']
             [sinks.{name}]
             kind = 'http'
             allow_private = true
             url = 'http://{mock}/'
             rate_limit = {{ rate = 20, burst = 1, scope = 'cluster' }}"
        ))
    });
    let first = Service::start(&workplaces[0], &[]).await;
    let canary = Service::start(&workplaces[1], &[]).await;
    let client = support::client();
    let traffic = async {
        for event in 0.. {
            let node = [&first, &canary][event % 2];
            assert_eq!(post(&client, &node.url, event).await, Some(201));
        }
    };
    let sent = || requests.load(Ordering::Relaxed);
    let measure = async {
        let database = support::postgres::connect(&store).await;
        let users =
            r#"SELECT DISTINCT node FROM dispatch.reports WHERE report::text LIKE '%"until"%'"#;
        until("both nodes report that they use the limit", async || {
            database.execute(users, &[]).await.unwrap() == 2
        })
        .await;
        // No state shows that a node has read the other's report, so this spans several exchanges.
        let settled = sent() + 80;
        until("the shares have settled", async || sent() >= settled).await;
        let (started, before) = (Instant::now(), sent());
        until("more hooks arrive", async || sent() >= before + 50).await;
        (sent() - before) as f64 / started.elapsed().as_secs_f64()
    };
    let rate = tokio::select! {
        rate = measure => rate,
        () = traffic => unreachable!("the traffic does not end"),
    };
    assert!(rate < 27.0, "{rate} requests per second");
}

on_postgres!(a_canary_that_renames_a_sink_shares_its_rate_limit);
