//! Tenants whose queues are created, and used at once, while other tenants send.

use std::cell::Cell;
use std::sync::Arc;

use dispatch_api::plugin::HostServices;
use dispatch_api::routes::{RouteChange, RouteTable, TenantRoutes};
use dispatch_api::{Outgoing, Sender};
use futures_util::future::{join, join_all};
use serde_json::json;
use sink_sqs::SqsQueue;
use sink_testkit::sqs::{EntryFault, Fault, Operation, SqsServer};

use crate::bench::hooks;
use crate::by_name;
use crate::consuming::options;
use crate::test_size::sized;

const SEED: u64 = 1;
const GROUPS: usize = 32;
const BURST: usize = 64;

struct Host {
    server: SqsServer,
    services: HostServices,
    routes: Arc<TenantRoutes>,
    sender: Sender,
}

struct Tenant {
    name: String,
    queue: String,
    random: fastrand::Rng,
    /// The message id and the payload of each send that returned `Ok`.
    confirmed: Vec<(String, String)>,
}

impl Host {
    async fn start() -> Self {
        let server = SqsServer::builder().verify_signatures(false);
        let table = RouteTable::new().with_source("shop", [], Default::default());
        let routes = Arc::new(TenantRoutes::new(table));
        Self {
            server: server.start().await.unwrap(),
            services: HostServices::new().with_seed(SEED),
            sender: Sender::for_routes(Arc::clone(&routes), "shop"),
            routes,
        }
    }

    /// Creates a tenant's queue and route. Even numbers get a standard queue, and odd ones FIFO.
    async fn onboard(&self, number: usize) -> Tenant {
        let name = format!("tenant-{number}");
        let queue = format!("{name}{}", ["", ".fifo"][number % 2]);
        let handle = SqsQueue::new(options(&self.server.queue_url(&queue)), &self.services);
        let url = handle.unwrap().create([]).await.unwrap();

        let sink = by_name::sink(&url, json!({}), &self.services);
        let table = RouteTable::new().with_tenant(&name, [sink]);
        drop(self.routes.apply(&RouteChange::set(table)));

        Tenant {
            name,
            queue,
            random: fastrand::Rng::with_seed(SEED + number as u64),
            confirmed: Vec::new(),
        }
    }

    async fn send_burst(&self, tenant: &mut Tenant) {
        let first = tenant.confirmed.len();
        let sends = (first..first + BURST).map(|number| {
            let payload = format!("{}/{number}", tenant.name);
            let group = tenant.random.usize(..GROUPS).to_string();
            let message = Outgoing::text(&payload).tenant(&tenant.name).group(group);
            let sending = self.sender.send(message);
            async { (sending.await.unwrap().provider_id.unwrap(), payload) }
        });

        let confirmed = join_all(sends).await;
        tenant.confirmed.extend(confirmed);
    }

    fn assert_stored(&self, mut tenant: Tenant) {
        let messages = self.server.messages(&tenant.queue).unwrap();
        let ids = messages.iter().map(|it| it.message_id.clone());
        let mut stored = Vec::from_iter(ids.zip(hooks(&messages)));

        stored.sort_unstable();
        tenant.confirmed.sort_unstable();
        assert_eq!(stored, tenant.confirmed, "{}", tenant.queue);
    }
}

#[tokio::test]
async fn a_new_queue_has_exactly_the_messages_that_were_confirmed() {
    const WAVE: usize = 4;
    let host = Host::start().await;
    let mut residents = join_all((0..2).map(|number| host.onboard(number))).await;
    // The response omits some entries, which the queue has not stored.
    let omit = Fault::entries(|index, _| (index == 3).then_some(EntryFault::Missing));
    host.server
        .fault(Operation::SendMessageBatch, omit.times(20));

    let is_onboarding = Cell::new(true);
    let traffic = join_all(residents.iter_mut().map(async |tenant| {
        while is_onboarding.get() {
            host.send_burst(tenant).await;
        }
    }));
    let onboarding = async {
        let mut tenants = Vec::new();
        for wave in 1..=sized(4, 50) {
            let new = (wave * WAVE..(wave + 1) * WAVE).map(async |number| {
                let mut tenant = host.onboard(number).await;
                host.send_burst(&mut tenant).await;
                tenant
            });
            tenants.extend(join_all(new).await);
        }
        is_onboarding.set(false);
        tenants
    };
    let (_, newcomers) = join(traffic, onboarding).await;

    assert_eq!(host.server.pending_faults(), 0);
    for tenant in residents.into_iter().chain(newcomers) {
        assert!(tenant.confirmed.len() >= BURST);
        host.assert_stored(tenant);
    }
}
