//! Random outages, repairs, pauses and deletions of several customers, checked against the incidents
//! at the pager. `NOTIFY_OUTAGES` sets the number of sequences.

use fastrand::Rng;
use serde_json::{Value, json};

use super::customers::{Customers, STEP, is_resolution, repair, says};
use super::faulty::Fault;
use crate::test_size::sized;

/// In seconds: three minutes of failures, `notify.after`, and the interval of a shared incident.
const REPORTED_WITHIN: u64 = 180 + 60 + 300;
/// The next probe, and `notify.after` on both sides of a restart.
const RESOLVED_WITHIN: u64 = 240;
/// The others share a sink with a destination per tenant.
const WITH_OWN_SINK: usize = 6;

#[derive(Debug, Default)]
struct Customer {
    name: String,
    has_own_sink: bool,
    /// The number of messages before its current outage.
    outage: Option<usize>,
    is_paused: bool,
    is_deleted: bool,
    /// In seconds.
    unchanged_for: u64,
}

impl Customer {
    fn is_named_by(&self, message: &Value) -> bool {
        is_outage(message)
            && message["tenants"]
                .as_array()
                .unwrap()
                .contains(&json!(self.name))
    }

    async fn fail(&mut self, all: &Customers, rng: &mut Rng) {
        let faults = [Fault::InternalError, Fault::Unavailable];
        all.fail(&self.name, faults[rng.usize(..2)], 2).await;
        self.outage = Some(all.messages.len());
    }

    async fn set_paused(&mut self, all: &Customers, is_paused: bool, is_by_sink: bool) {
        let (live, sink) = (all.live(), format!("{}:out", self.name));
        match is_by_sink && self.has_own_sink {
            true => live.set_sink_paused(&sink, is_paused).await.unwrap(),
            false => live.pause_tenant(&self.name, is_paused).await.unwrap(),
        }
        self.is_paused = is_paused;
    }
}

fn is_outage(message: &Value) -> bool {
    matches!(
        message["kind"].as_str(),
        Some("sink_down" | "sink_failing" | "tenants_failing" | "blocked_keys")
    )
}

fn check(all: &Customers, customers: &[Customer]) -> Result<(), String> {
    let mut open = all.open();
    open.retain(|incident| is_outage(incident[0]));
    if open.len() > 5 {
        return Err("more than three own incidents, the shared one and that of main".to_owned());
    }

    for customer in customers {
        let Some(start) = customer.outage else {
            continue;
        };
        let named = all.messages[start..]
            .iter()
            .filter(|it| customer.is_named_by(it) && !is_resolution(it));
        for message in named {
            if !open.iter().any(|incident| incident.contains(&message)) {
                return Err(format!("resolved too early: {customer:?}"));
            }
            let is_own = message["sink"] == format!("{}:out", customer.name);
            if is_own && !says(message, &format!("queue-of-{}", customer.name)) {
                return Err(format!("the error of another: {customer:?}"));
            }
        }

        let is_reported = open.iter().flatten().any(|it| customer.is_named_by(it));
        if !is_reported && !customer.is_paused && customer.unchanged_for > REPORTED_WITHIN {
            return Err(format!("not reported: {customer:?}"));
        }
    }

    let is_troubled =
        |it: &&Customer| it.outage.is_some() || it.is_paused || it.unchanged_for < RESOLVED_WITHIN;
    let troubled = Vec::from_iter(customers.iter().filter(is_troubled));
    // A shared incident also stays open for a customer that its next message will name.
    let is_any_new = troubled
        .iter()
        .any(|it| it.unchanged_for <= REPORTED_WITHIN);
    for incident in open {
        let has_cause = troubled
            .iter()
            .any(|it| incident.iter().any(|message| it.is_named_by(message)));
        if !has_cause && !is_any_new {
            return Err(format!("not resolved: {}", incident[0]));
        }
    }
    Ok(())
}

async fn run(all: &mut Customers, customers: &mut [Customer], seconds: u64, seed: u64) {
    for _ in 0..seconds / STEP {
        all.run(STEP).await;
        for customer in &mut *customers {
            customer.unchanged_for += STEP;
        }
        assert_eq!(check(all, customers), Ok(()), "seed {seed}:\n{}", all.log());
    }
}

#[tokio::test(start_paused = true)]
async fn every_lasting_outage_is_in_an_incident_that_ends_with_its_cause() {
    let seeds = std::env::var("NOTIFY_OUTAGES");
    for seed in 0..seeds.map_or(sized(1, 8), |count| count.parse().unwrap()) {
        let mut rng = Rng::with_seed(seed);
        let level = ["critical", "warning"][seed as usize % 2];
        let mut all = Customers::start(level, 86_400).await;
        let mut customers = Vec::new();
        for index in 0..WITH_OWN_SINK + 2 {
            let mut customer = Customer {
                name: format!("c{index}"),
                has_own_sink: index < WITH_OWN_SINK,
                ..Customer::default()
            };
            match customer.has_own_sink {
                true => all.add(&customer.name).await,
                false => all.add_at(&customer.name, json!("main")).await,
            }
            if rng.u8(..4) > 0 {
                customer.fail(&all, &mut rng).await;
            }
            customers.push(customer);
            run(&mut all, &mut customers, rng.u64(..60), seed).await;
        }

        for _ in 0..sized(10, 24) {
            let index = rng.usize(..customers.len());
            let customer = &mut customers[index];
            match rng.u8(..10) {
                _ if customer.is_deleted => continue,
                0 => all = all.restart().await,
                1 => {
                    all.delete(&customer.name).await;
                    (customer.outage, customer.is_paused, customer.is_deleted) =
                        (None, false, true);
                }
                2..=5 => {
                    customer
                        .set_paused(&all, !customer.is_paused, index % 2 == 1)
                        .await;
                }
                _ if customer.outage.take().is_some() => repair(&customer.name),
                _ => customer.fail(&all, &mut rng).await,
            }
            customer.unchanged_for = 0;
            let seconds = [5, 20, 40, 90, 150, 560][rng.usize(..6)];
            run(&mut all, &mut customers, seconds, seed).await;
        }

        // The paused customers are last, so that only their pauses keep their incidents open.
        for is_paused in [false, true] {
            for (index, customer) in customers.iter_mut().enumerate() {
                if customer.is_paused == is_paused && !customer.is_deleted {
                    repair(&customer.name);
                    customer.set_paused(&all, false, index % 2 == 1).await;
                    (customer.outage, customer.unchanged_for) = (None, 0);
                }
            }
            run(&mut all, &mut customers, RESOLVED_WITHIN, seed).await;
        }
        assert!(
            !all.open().iter().any(|it| is_outage(it[0])),
            "seed {seed}:\n{}",
            all.log()
        );
        all.node.stop().await;
    }
}
