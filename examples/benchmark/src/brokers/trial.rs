//! One measurement of one client, on a new stream or topic.

use std::process::Command;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::case::{Broker, Workload};
use super::job::Job;
use super::nats_server::Server;
use super::{plugin, proxy};
use crate::compare::Measurement;
use crate::meter::Measured;
use crate::{Failure, process};

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Trial {
    pub(super) steady: Measured,
    pub(super) peak_rss_mib: f64,
    pub(super) completed: usize,
    /// All traffic on the loopback interface while the client ran.
    pub(super) loopback_bytes: u64,
    pub(super) other_tenant_wait: Option<Duration>,
}

impl Trial {
    pub(super) async fn run(client: Command, workload: Workload) -> Result<Self, Failure> {
        let name = format!("benchmark-{:08x}", fastrand::u32(..));
        match workload.broker {
            Broker::Nats => {
                let server = Server::start(&name, &[]).await?;
                let trial = Self::measure(client, workload, &server.addr, &name).await?;
                server.check_counts(workload).await?;
                Ok(trial)
            }
            #[cfg(feature = "kafka")]
            Broker::Kafka => {
                let topic = super::kafka::Topic::create(&name, workload.partitions).await?;
                let trial = Self::measure(client, workload, &topic.brokers, &name).await;
                let checked = trial.and_then(|trial| {
                    topic
                        .check_counts(workload, trial.completed)
                        .map(|()| trial)
                });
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
            let backlog = Job::new(workload, addr, name);
            match workload.broker {
                // The plugin gives every record a key.
                #[cfg(feature = "kafka")]
                Broker::Kafka if workload.keys == 0 => super::kafka::send(&backlog).await?,
                _ => plugin::send(&backlog).await?,
            }
        }
        let addr = match workload.round_trip.is_zero() {
            true => addr.to_owned(),
            false => proxy::spawn(addr.parse()?, workload.round_trip)
                .await?
                .to_string(),
        };

        client.args([&addr, name, &workload.messages.to_string()]);
        let output = tokio::task::spawn_blocking(move || process::output(&mut client)).await??;
        let trial: Self = serde_json::from_str(&output)?;
        match trial.other_tenant_wait {
            Some(wait) => eprintln!("the other tenant's record waited for {wait:.0?}"),
            None if workload.has_other_tenant => {
                eprintln!("the other tenant's record was not handled");
            }
            None => {}
        }
        Ok(trial)
    }
}

impl Measurement for Trial {
    const SUBCOMMAND: &'static str = "broker-client";
    const HAS_REFERENCE: bool = true;

    fn rate(&self) -> f64 {
        self.steady.rate()
    }
}
