//! Idle connections stay within the host's share of open files.

use std::num::NonZeroUsize;

use dispatch_api::Sink as _;
use dispatch_api::plugin::HostServices;
use futures_util::future::{join, join_all};
use sink_sqs::{HttpOptions, SinkOptions, SqsSink};
use sink_testkit::sqs::{Operation, SqsServer};

use crate::bench::{config, ctx, envelope, sink_of};
use crate::consuming::make;
use crate::wait::until;

const BURST: usize = 10;

struct Endpoint {
    server: SqsServer,
    sink: SqsSink,
}

impl Endpoint {
    async fn start(pool_max_idle_per_host: Option<u64>, services: &HostServices) -> Self {
        let server = SqsServer::start().await.unwrap();
        let options = SinkOptions {
            batch: Some(false),
            http: Some(HttpOptions {
                pool_max_idle_per_host,
                ..HttpOptions::default()
            }),
            ..config(&make(&server, "hooks").await)
        };
        let sink = sink_of(options, services);
        Self { server, sink }
    }

    /// Has all requests of a burst in flight at once, and returns the number of new connections.
    async fn burst(&self) -> u64 {
        let before = self.server.connections();
        self.server.clear_requests();
        let hold = self.server.hold(Operation::SendMessage);

        let send = async |_| self.sink.deliver(&envelope(), &ctx()).await.unwrap();
        let release = async {
            until("the burst", async || self.server.requests().len() == BURST).await;
            drop(hold);
        };
        join(join_all((0..BURST).map(send)), release).await;
        self.server.connections() - before
    }
}

fn services_with(file_limit: usize) -> HostServices {
    HostServices::new().with_file_limit(NonZeroUsize::new(file_limit).unwrap())
}

#[tokio::test]
async fn a_low_limit_reduces_the_idle_connections_of_an_endpoint_unless_the_option_is_set() {
    for (file_limit, max_idle, reopened) in [
        (16, None, 3),
        (1_024, None, 0),
        (16, Some(10), 0),
        (1_024, Some(4), 6),
    ] {
        let endpoint = Endpoint::start(max_idle, &services_with(file_limit)).await;
        endpoint.burst().await;
        assert_eq!(
            endpoint.burst().await,
            reopened,
            "{file_limit} {max_idle:?}"
        );
    }
}

#[tokio::test]
async fn a_low_limit_closes_the_connections_of_the_least_recently_used_endpoint() {
    for (file_limit, reopened) in [(48, 10), (1_024, 0)] {
        let services = services_with(file_limit);
        let endpoints = join_all((0..3).map(|_| Endpoint::start(None, &services))).await;
        for endpoint in &endpoints {
            endpoint.burst().await;
        }

        assert_eq!(endpoints[2].burst().await, 0);
        assert_eq!(endpoints[0].burst().await, reopened, "{file_limit}");
    }
}
