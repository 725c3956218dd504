//! A day of a host with many roles. A seed draws the traffic, the broken roles and the outages.
//!
//! `ROLE_SEEDS=100..200` runs other seeds.

#[path = "../../../../sink-testkit/tests/shared/size.rs"]
mod test_size;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::ErrorClass;
use fastrand::Rng;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::aws::{Fault, HOST, Host, deadline, principal};

const DAY: Duration = Duration::from_secs(24 * 3_600);

/// The longest outage that the crate's documentation promises to hide.
const MARGIN: Duration = Duration::from_secs(600);

/// How long it promises to refresh a session without a sink.
const RETENTION: Duration = Duration::from_secs(2 * 3_600);

#[tokio::test(start_paused = true)]
async fn over_a_day_refreshes_are_spread_out_and_outages_delay_no_healthy_role() {
    let seeds =
        std::env::var("ROLE_SEEDS").unwrap_or_else(|_| test_size::sized("0..1", "0..2").to_owned());
    let (start, end) = seeds.split_once("..").unwrap();
    for seed in start.parse::<u64>().unwrap()..end.parse().unwrap() {
        println!("seed {seed}");
        run(seed, test_size::sized(200, 1_000)).await;
    }
}

async fn run(seed: u64, tenants: usize) {
    let (host, mut rng) = (Arc::new(Host::new(seed)), Rng::with_seed(seed));
    let mut tasks = JoinSet::new();
    // The broken roles are first in the queue.
    let broken = tenants / 10;
    let fault = [Fault::Hang, Fault::Code("AccessDenied")][seed as usize % 2];
    for tenant in 0..broken {
        host.aws.state().faults.insert(principal(tenant), fault);
        tasks.spawn(broken_tenant(Arc::clone(&host), tenant));
    }
    for tenant in broken..tenants {
        tasks.spawn(healthy_tenant(Arc::clone(&host), tenant, rng.fork()));
    }

    sleep(Duration::from_secs(20)).await;
    assert_eq!(host.aws.requests_for(HOST), 1);
    for tenant in broken..tenants {
        assert_eq!(
            host.aws.requests_for(&principal(tenant)),
            1,
            "tenant {tenant}"
        );
    }

    run_for(DAY / 4, &mut tasks).await;
    let by_minute = requests_per(Duration::from_secs(60), &host, true);
    let busiest = by_minute
        .iter()
        .filter(|(minute, _)| **minute > 0)
        .map(|it| *it.1)
        .max();
    assert!(
        busiest.unwrap() <= tenants / 6,
        "{busiest:?} refreshes in a minute"
    );
    assert!(by_minute.values().sum::<usize>() <= tenants * 12);

    tasks.spawn(outages(Arc::clone(&host), rng));
    run_for(DAY * 3 / 4, &mut tasks).await;
    let by_second = requests_per(Duration::from_secs(1), &host, false);
    assert!(by_second.values().all(|requests| *requests < 600));
    let state = host.aws.state();
    assert!(state.peak_in_flight <= 32, "{}", state.peak_in_flight);
    assert_eq!(state.signed_with_expired, 0);
}

/// A task ends only if one of its assertions fails.
async fn run_for(duration: Duration, tasks: &mut JoinSet<()>) {
    timeout(duration, tasks.join_next()).await.unwrap_err();
}

fn requests_per(period: Duration, host: &Host, only_healthy: bool) -> HashMap<u64, usize> {
    let (state, mut counts) = (host.aws.state(), HashMap::new());
    for request in &state.requests {
        if !(only_healthy && state.faults.contains_key(&request.principal)) {
            *counts
                .entry(request.at.as_secs() / period.as_secs())
                .or_default() += 1;
        }
    }
    counts
}

async fn healthy_tenant(host: Arc<Host>, tenant: usize, mut rng: Rng) {
    let mut identity = host.tenant(tenant);
    while let Err(error) = identity.credentials(deadline()).await {
        let ("CredentialsPending", ErrorClass::RetryAfter(delay)) = (error.code(), error.class())
        else {
            panic!("tenant {tenant} failed while waiting: {error}");
        };
        sleep(delay).await;
    }
    let (own, longest_gap) = (principal(tenant), rng.choice([600, 3_600, 36_000]).unwrap());
    loop {
        let gap = Duration::from_secs(rng.u64(..longest_gap));
        // A template drops an idle instance, and a swap or a reload rebuilds a sink.
        let kept = (gap >= RETENTION || rng.bool()).then_some(identity);
        sleep(gap).await;
        identity = match kept {
            Some(kept) if rng.u8(..20) > 0 => kept,
            _ => host.tenant(tenant),
        };
        let start = Instant::now();
        let session = identity.credentials(deadline()).await.unwrap();
        assert_eq!(start.elapsed(), Duration::ZERO, "tenant {tenant} waited");
        assert!(session.is_valid(host.services.now()));
        assert_eq!(session.for_signing().session_token(), Some(&*own));
    }
}

/// Retries as a dispatcher does, and must be told that its role fails.
async fn broken_tenant(host: Arc<Host>, tenant: usize) {
    let (identity, mut since) = (host.tenant(tenant), Instant::now());
    loop {
        match identity.credentials(deadline()).await.unwrap_err().class() {
            ErrorClass::RetryAfter(delay) => sleep(delay).await,
            _ => {
                sleep(Duration::from_secs(300)).await;
                since = Instant::now();
            }
        }
        assert!(
            since.elapsed() < MARGIN * 2,
            "tenant {tenant} is only ever deferred"
        );
    }
}

/// They also affect the host identity, as they do under a web identity.
async fn outages(host: Arc<Host>, mut rng: Rng) {
    loop {
        sleep(Duration::from_secs(rng.u64(1_200..7_200))).await;
        host.aws.state().outage = rng.choice([Fault::Hang, Fault::Code("ServiceUnavailable")]);
        sleep(MARGIN.mul_f64((rng.f64() * 2.0).min(1.0))).await;
        host.aws.state().outage = None;
    }
}
