//! The plain Kafka producer, and librdkafka's mock cluster.

use std::thread::sleep;
use std::time::Duration;

use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::mocking::MockCluster;
use rdkafka::producer::{DefaultProducerContext, FutureProducer, FutureRecord};
use rdkafka::util::Timeout;
use rdkafka::{ClientConfig, Offset, TopicPartitionList};

use super::load::Producer;
use super::plan::{Plan, SOURCE, body, tenant_id};
use crate::Failure;
use crate::headers::Headers;

const COUNT_TIMEOUT: Duration = Duration::from_secs(60);
/// The mock discards its wake-ups just after it has completed a command. A command that follows at
/// once can thus wait for the mock's next poll, a second later.
const COMMAND_PAUSE: Duration = Duration::from_micros(100);

pub(super) struct Plain {
    producer: FutureProducer,
    headers: Headers,
    body: String,
}

impl Plain {
    pub(super) fn new(brokers: &str) -> Result<Self, Failure> {
        let producer = ClientConfig::new()
            .set("bootstrap.servers", brokers)
            .set("enable.idempotence", "true")
            .create()?;
        Ok(Self {
            producer,
            headers: Headers::with_tenant(SOURCE),
            body: body(),
        })
    }
}

impl Producer for Plain {
    async fn send(&self, tenant: usize) -> Result<(), Failure> {
        let topic = tenant_id(tenant);
        // The plugin's default key, so that both use the same partitions.
        let key = format!("{topic}/{SOURCE}");
        let record = FutureRecord::to(&topic).key(&key).payload(&self.body);
        let record = record.headers(self.headers.for_kafka(&topic, None));
        let sent = self.producer.send(record, Timeout::Never).await;
        sent.map(drop).map_err(|(error, _)| error.into())
    }
}

/// Brokers on a thread of this process, with a topic for each tenant.
pub(super) struct Cluster {
    mock: MockCluster<'static, DefaultProducerContext>,
    plan: Plan,
}

impl Cluster {
    pub(super) fn start(plan: Plan) -> Result<Self, Failure> {
        let (brokers, partitions) = (plan.settings.brokers, plan.settings.partitions);
        let mock = MockCluster::new(brokers)?;
        for tenant in 0..plan.tenants {
            let topic = tenant_id(tenant);
            mock.create_topic(&topic, partitions, brokers)?;
            sleep(COMMAND_PAUSE);

            // The mock would choose at random, and trials would differ.
            for partition in 0..partitions {
                let leader = (i32::try_from(tenant)? + partition) % brokers + 1;
                mock.partition_leader(&topic, partition, Some(leader))?;
                sleep(COMMAND_PAUSE);
            }
        }

        let cluster = Self { mock, plan };
        cluster.set_round_trip(plan.round_trip())?;
        Ok(cluster)
    }

    pub(super) fn addr(&self) -> String {
        self.mock.bootstrap_servers()
    }

    /// Returns the sum of all partitions' end offsets.
    pub(super) fn stored(&self) -> Result<usize, Failure> {
        self.set_round_trip(Duration::ZERO)?;
        let consumer: BaseConsumer = ClientConfig::new()
            .set("bootstrap.servers", self.addr())
            .create()?;

        let mut partitions = TopicPartitionList::new();
        for topic in (0..self.plan.tenants).map(tenant_id) {
            partitions.add_partition_range(&topic, 0, self.plan.settings.partitions - 1);
        }
        partitions.set_all_offsets(Offset::End)?;

        let mut sum = 0;
        for end in consumer
            .offsets_for_times(partitions, COUNT_TIMEOUT)?
            .elements()
        {
            let Offset::Offset(offset) = end.offset() else {
                return Err(format!("the topic {} has no end offset", end.topic()).into());
            };
            sum += usize::try_from(offset)?;
        }
        Ok(sum)
    }

    fn set_round_trip(&self, round_trip: Duration) -> Result<(), Failure> {
        for broker in 1..=self.plan.settings.brokers {
            self.mock.broker_round_trip_time(broker, round_trip)?;
        }
        Ok(())
    }
}
