//! `dispatcher demo`: posts signed hooks to `dispatcher serve`, kills it and swaps a sink on the
//! way, and counts what arrives.

mod destinations;
mod senders;
mod service;

use std::collections::HashSet;
use std::io::IsTerminal as _;
use std::time::Duration;

use anyhow::{Context as _, Result};
use host_common::signals::Signals;
use host_common::terminal::{Exit, could_not_start, print, tell};
use tokio::time::{Instant, sleep, timeout};

use self::destinations::Destinations;
use self::senders::Senders;
use self::service::Service;
use crate::cli::sign_in;

const SECRET: &str = "a secret that GitHub knows too";
const HOOKS_PER_TENANT: usize = 1_000;
/// The swapped tenant's last hooks start after the swap, so that its new sink always has traffic.
const HOOKS_AFTER_SWAP: usize = 200;
const STEP_TIMEOUT: Duration = Duration::from_secs(300);

struct Tenant {
    name: &'static str,
    queue: &'static str,
    sink: &'static str,
}

/// The admin API creates this tenant, and later swaps its sink.
const SWAPPED: Tenant = Tenant {
    name: "globex",
    queue: "globex-hooks",
    sink: "SQS, then HTTP",
};
const TENANTS: [Tenant; 3] = [
    Tenant {
        name: "acme",
        queue: "acme-hooks",
        sink: "SQS",
    },
    SWAPPED,
    Tenant {
        name: "initech",
        queue: "initech-hooks.fifo",
        sink: "SQS FIFO",
    },
];
/// This tenant's queue does not exist. It sends one hook.
const MISCONFIGURED: &str = "hooli";
const HOOKS: usize = TENANTS.len() * HOOKS_PER_TENANT + 1;

enum Step {
    Kill,
    Swap,
}

/// Spread evenly over the hooks.
const STEPS: [Step; 4] = [Step::Kill, Step::Swap, Step::Kill, Step::Kill];

pub(crate) async fn run() -> Exit {
    match demo().await {
        Ok(exit) => exit,
        Err(error) => could_not_start(&format_args!("{error:#}")),
    }
}

async fn demo() -> Result<Exit> {
    let client = reqwest::Client::builder().no_proxy().build()?;
    let destinations = Destinations::start().await?;
    let mut service = Service::start(&destinations.sqs_endpoint(), client.clone()).await?;
    service
        .put_sink(SWAPPED.name, destinations.queue_sink())
        .await?;

    let senders = Senders::new(client, service.ingest_url());
    send_hooks(senders, &mut service, &destinations).await?;
    until("all deliveries to end", || service.is_drained()).await?;

    let report = report(&destinations)?;
    let cause = service.dead_letter().await?;
    let exit = print(&format!(
        "\n{report}\nnone lost; 1 dead letter, for tenant {MISCONFIGURED}:\n  {cause}\n"
    ));

    if std::io::stdout().is_terminal() {
        let mut signals = Signals::listen()?;
        tell(&format!(
            "dashboard: {} (press Ctrl-C to exit)",
            sign_in::banner_url(service.admin)
        ));
        signals.next().await;
    }
    service.kill().await;
    Ok(exit)
}

async fn send_hooks(
    mut senders: Senders,
    service: &mut Service,
    destinations: &Destinations,
) -> Result<()> {
    let started = Instant::now();
    for tenant in TENANTS {
        let later = if tenant.name == SWAPPED.name {
            HOOKS_AFTER_SWAP
        } else {
            0
        };
        senders.spawn(tenant.name, 0..HOOKS_PER_TENANT - later);
    }
    senders.spawn(MISCONFIGURED, 0..1);

    for (number, step) in (1..).zip(STEPS) {
        let accepted = senders.wait_for(number * HOOKS / (STEPS.len() + 1)).await?;
        let done = match step {
            Step::Kill => {
                service.restart().await?;
                "killed with SIGKILL and restarted".to_owned()
            }
            Step::Swap => {
                let tenant = SWAPPED.name;
                let is_in_use = || async { Ok(!destinations.received_by(&SWAPPED).is_empty()) };
                until("a delivery to the first sink", is_in_use).await?;
                service
                    .put_sink(tenant, destinations.endpoint_sink())
                    .await?;
                senders.spawn(
                    tenant,
                    HOOKS_PER_TENANT - HOOKS_AFTER_SWAP..HOOKS_PER_TENANT,
                );
                format!("swapped SQS for HTTP with PUT /v1/tenants/{tenant}/sinks")
            }
        };
        tell(&format!("{accepted:>6} hooks accepted: {done}"));
    }

    senders.wait_for(HOOKS).await?;
    let seconds = started.elapsed().as_secs_f64();
    tell(&format!(
        "{HOOKS:>6} hooks accepted in {seconds:.1} seconds"
    ));
    Ok(())
}

fn report(destinations: &Destinations) -> Result<String> {
    let mut table = "tenant    sink              accepted   arrived  duplicates\n".to_owned();
    for tenant in TENANTS {
        let Tenant { name, sink, .. } = tenant;
        let bodies = destinations.received_by(&tenant);
        let arrived = bodies.iter().collect::<HashSet<_>>().len();
        anyhow::ensure!(
            arrived == HOOKS_PER_TENANT,
            "{arrived} hooks arrived for {name}, but {HOOKS_PER_TENANT} were accepted"
        );
        let duplicates = bodies.len() - arrived;
        table.push_str(&format!(
            "{name:<10}{sink:<16}{HOOKS_PER_TENANT:>10}{arrived:>10}{duplicates:>12}\n"
        ));
    }

    let after = destinations.posted();
    let before = destinations.received_by(&SWAPPED).len() - after;
    table.push_str(&format!(
        "\nthe swap of {}: {before} deliveries reached SQS, and {after} reached HTTP\n",
        SWAPPED.name
    ));
    Ok(table)
}

async fn until<F: Future<Output = Result<bool>>>(
    goal: &str,
    is_reached: impl Fn() -> F,
) -> Result<()> {
    let polling = async {
        while !is_reached().await? {
            sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    };
    timeout(STEP_TIMEOUT, polling)
        .await
        .with_context(|| format!("timed out waiting for {goal}"))?
}
