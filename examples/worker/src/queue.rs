//! Consumes one queue.

use std::sync::Arc;
use std::time::Duration;

use dispatch_api::__private::without_early_cancellation;
use dispatch_api::claim::ClaimCheck;
use dispatch_api::consume::{Consumer, Stop};
use host_common::terminal::{self, tell};
use tokio::time::sleep;
use tracing::Span;

use crate::command::Runner;
use crate::config::SourceConfig;
use crate::environment;
use crate::handler::Worker;
use crate::health::{QueueHealth, QueueState};
use crate::output::Output;
use crate::processes::Processes;
use crate::report::{Reporter, cannot_consume};
use crate::shutdown::Shutdown;

/// How long `--until-empty` waits for an unavailable broker.
const BROKER_TIMEOUT: Duration = Duration::from_secs(60);

/// What all queues have in common.
#[derive(Clone)]
pub(crate) struct Shared {
    pub(crate) claims: Option<Arc<dyn ClaimCheck>>,
    pub(crate) output: Arc<Output>,
    pub(crate) processes: Arc<Processes>,
    pub(crate) shutdown: Shutdown,
}

/// Adds the source's name to its log lines, if the queue's name in them does not identify it.
pub(crate) fn span(source: &SourceConfig) -> Span {
    match source.name == source.queue.name {
        true => Span::none(),
        false => tracing::error_span!("worker", queue = source.name),
    }
}

/// Consumes a queue until it is stopped or nothing is left, as its settings say, and reports the
/// summary. Returns whether it could be consumed.
pub(crate) async fn consume(
    source: SourceConfig,
    shared: Shared,
    health: QueueHealth,
    stop: Stop,
) -> bool {
    let name = source.name.clone();
    let (queue, mut settings) = (source.queue.clone(), source.settings.clone());
    let (until_empty, retry_delay) = (settings.until_empty, settings.max_pause);
    // The engine would release the message while the command is still being ended.
    settings.handler_timeout = Duration::MAX;

    let patience = if until_empty {
        BROKER_TIMEOUT
    } else {
        Duration::MAX
    };
    let reporter = Reporter::new(
        shared.output,
        &source,
        health.clone(),
        stop.clone(),
        patience,
    );
    let reporter = Arc::new(reporter);
    let consumer = Consumer::new(settings).with_observer(Arc::clone(&reporter) as _);
    // A command outlives its handler's future, and must have ended before its message is released.
    let consumer = without_early_cancellation(consumer);

    let runner = source.command.clone().map(|command| Runner {
        command,
        not_inherited: environment::not_inherited(),
        grace: source.grace,
        processes: shared.processes,
        shutdown: shared.shutdown.stop,
    });
    let worker = Arc::new(Worker::new(
        source,
        runner,
        shared.claims,
        Arc::clone(&reporter),
    ));
    let handler = move |received| Arc::clone(&worker).handle(received);

    let report = loop {
        health.set(QueueState::Down);
        let (source, plan) = (Arc::clone(&queue.source), queue.plan.clone());
        match consumer
            .run_source(source, plan, handler.clone(), stop.clone())
            .await
        {
            Ok(report) => break report,
            Err(error) => terminal::error(&cannot_consume(&name, &error)),
        }

        health.set(QueueState::Rejected);
        if until_empty {
            return false;
        }
        // The other queues keep the process alive, so no restart would try this one again.
        tokio::select! {
            () = health.all_rejected() => return false,
            () = stop.requested() => return false,
            () = sleep(retry_delay) => {}
        }
    };

    tell(&reporter.summary(&report));
    let is_consumed = !reporter.gave_up() && health.state() != QueueState::Rejected;
    if is_consumed {
        health.set(QueueState::Finished);
    }
    is_consumed
}

#[cfg(test)]
mod tests {
    use dispatch_api::ErrorClass;
    use dispatch_api::consume::{
        Observer as _, Source, SourceError, SourceRegistry, Subscription, SubscriptionPlan,
    };
    use dispatch_api::message::Format;
    use dispatch_api::plugin::HostServices;
    use sink_testkit::doubles::MemoryQueue;
    use tokio::time::Instant;

    use super::*;
    use crate::config::Config;
    use crate::health::Health;

    fn source_at(address: &str) -> SourceConfig {
        let text = "source = { kind = \"sqs\", queue = \"http://ADDRESS/000000000000/hooks\", \
                    region = \"us-east-1\", access_key_id = \"t\", secret_access_key = \"t\" }\n\
                    handler = { kind = \"print\" }";
        let config = Config::parse(
            &text.replace("ADDRESS", address),
            &SourceRegistry::linked().unwrap(),
            &HostServices::new().with_environment(|_| None),
        );
        config.unwrap().sources.remove(0)
    }

    fn shared() -> Shared {
        let shutdown = Shutdown::new(BROKER_TIMEOUT);
        Shared {
            claims: None,
            output: Arc::new(Output::new(false, false, shutdown.clone())),
            processes: Arc::new(Processes::new(Duration::ZERO)),
            shutdown,
        }
    }

    #[derive(Debug)]
    struct DeniedUntil(Instant, MemoryQueue);

    #[async_trait::async_trait]
    impl Source for DeniedUntil {
        async fn open(
            &self,
            plan: &SubscriptionPlan,
        ) -> Result<Arc<dyn Subscription>, SourceError> {
            match Instant::now() < self.0 {
                true => Err(SourceError::config("AccessDenied", "grant the permission")),
                false => self.1.open(plan).await,
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_queue_that_is_denied_at_first_is_tried_again_while_another_is_consumed() {
        let (queue, all, stop) = (MemoryQueue::new(), Health::default(), Stop::new());
        queue.send("a hook").await.unwrap();
        let mut source = source_at("127.0.0.1:1");
        source.format = Format::Raw;
        let pause = source.settings.max_pause;
        source.queue.source = Arc::new(DeniedUntil(Instant::now() + pause / 2, queue.clone()));
        let (health, _other) = (all.add("hooks"), all.add("orders"));
        let consuming = tokio::spawn(consume(source, shared(), health.clone(), stop.clone()));

        sleep(pause / 2).await;
        assert_eq!(health.state(), QueueState::Rejected);
        sleep(pause).await;
        assert_eq!(health.state(), QueueState::Consuming);
        assert!(queue.messages().is_empty());

        stop.by(Instant::now());
        assert!(consuming.await.unwrap());
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_for_a_held_retry_does_not_count_as_an_outage() {
        for (class, gives_up) in [
            (ErrorClass::RetryAfter(BROKER_TIMEOUT), false),
            (ErrorClass::Transient, true),
        ] {
            let output = Arc::new(Output::new(false, false, Shutdown::new(BROKER_TIMEOUT)));
            let (source, health) = (source_at("127.0.0.1:1"), Health::default().add("hooks"));
            let reporter = Reporter::new(output, &source, health, Stop::new(), BROKER_TIMEOUT);

            let error = SourceError::new(class, "MessagesWithheld", "a record waits");
            for in_a_row in 1..=3 {
                reporter.receive_failed(&error, in_a_row, BROKER_TIMEOUT);
                tokio::time::advance(BROKER_TIMEOUT).await;
            }
            assert_eq!(reporter.gave_up(), gives_up, "{class:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_server_that_is_away_is_waited_for_as_long_as_patience_lasts() {
        // The port is reserved, and nothing listens there.
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let mut source = source_at(&socket.local_addr().unwrap().to_string());
        source.settings.until_empty = true;
        let health = Health::default().add("hooks");
        let began = Instant::now();
        assert!(!consume(source, shared(), health.clone(), Stop::new()).await);
        let waited = began.elapsed();
        assert!(
            (BROKER_TIMEOUT..BROKER_TIMEOUT * 2).contains(&waited),
            "{waited:?}"
        );
        assert_eq!(health.state(), QueueState::Down);
    }
}
