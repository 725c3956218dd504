//! One measurement of one client, on a new stream or topic.

use std::process::Command;

use serde::{Deserialize, Serialize};

use super::case::{Broker, Workload};
use super::job::{Job, KEYS};
use super::nats_server::Server;
use super::{plugin, proxy};
use crate::compare::Measurement;
use crate::meter::Measured;
use crate::{Failure, process};

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Trial {
    pub(super) steady: Measured,
    pub(super) peak_rss_mib: f64,
}

impl Trial {
    pub(super) async fn run(client: Command, workload: Workload) -> Result<Self, Failure> {
        let name = format!("benchmark-{:08x}", fastrand::u32(..));
        match workload.broker {
            Broker::Nats => {
                let server = Server::start(&name).await?;
                let trial = Self::measure(client, workload, &server.addr, &name).await?;
                server.check_counts(workload).await?;
                Ok(trial)
            }
            #[cfg(feature = "kafka")]
            Broker::Kafka => {
                let topic = super::kafka::Topic::create(&name).await?;
                let trial = Self::measure(client, workload, &topic.brokers, &name).await;
                let checked = trial.and_then(|trial| topic.check_counts(workload).map(|()| trial));
                let deleted = topic.delete().await;
                checked.and_then(|trial| deleted.map(|()| trial))
            }
        }
    }

    async fn measure(
        mut client: Command,
        workload: Workload,
        addr: &str,
        name: &str,
    ) -> Result<Self, Failure> {
        if workload.consumes() {
            // One caller for each key stores that key's messages in order.
            let backlog = Workload {
                tasks: KEYS,
                ..workload
            };
            plugin::send(&Job::new(backlog, addr, name)).await?;
        }
        let addr = match workload.round_trip.is_zero() {
            true => addr.to_owned(),
            false => proxy::spawn(addr.parse()?, workload.round_trip)
                .await?
                .to_string(),
        };

        client.args([&addr, name, &workload.messages.to_string()]);
        let output = tokio::task::spawn_blocking(move || process::output(&mut client)).await??;
        Ok(serde_json::from_str(&output)?)
    }
}

impl Measurement for Trial {
    const SUBCOMMAND: &'static str = "broker-client";
    const HAS_REFERENCE: bool = true;

    fn rate(&self) -> f64 {
        self.steady.rate()
    }
}
