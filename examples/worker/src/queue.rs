//! Consumes one queue: waits for its server, handles what comes, reports.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::claim::ClaimCheck;
use dispatch_api::consume::{
    Consumer, ConsumerReport, Handler, Received, Settlement, SourceError, Stop, Subscription,
};
use dispatch_api::plugin::{ErrorChain, HostServices, RateLimitedLog};
use dispatch_api::retry::RetryPolicy;
use host_common::terminal::{self, tell};
use metrics::gauge;
use tokio::time::{Instant, sleep};

use crate::command;
use crate::config::SourceConfig;
use crate::dedupe::Handled;
use crate::hook::{BODY_UNAVAILABLE, Hook};
use crate::report::{Output, Reporter, cannot_consume};

/// How long a server that is away is waited for: that of the queue by a run that ends with the
/// queue, and that of large bodies by each delivery.
const PATIENCE: Duration = Duration::from_secs(60);

/// Consumes a queue until it is stopped or nothing is left, as its settings say, and tells the
/// summary. Returns whether it could be consumed.
pub(crate) async fn consume(
    source: SourceConfig,
    claims: Option<Arc<dyn ClaimCheck>>,
    output: Arc<Output>,
    stop: Stop,
) -> bool {
    let is_open = gauge!("ankusa_worker_queue_open", "queue" => source.queue.name.clone());
    is_open.set(0);
    let patience = match source.settings.until_empty {
        true => PATIENCE,
        false => Duration::MAX,
    };
    let reporter = Arc::new(Reporter::new(output, &source, stop.clone(), patience));
    let opened = tokio::select! {
        opened = open(&source, patience) => opened.map(Some),
        () = stop.requested() => Ok(None),
    };
    let report = match opened {
        Ok(None) => ConsumerReport::default(),
        Ok(Some(subscription)) => {
            is_open.set(1);
            let consumer = Consumer::new(source.settings.clone());
            let consumer = consumer.with_observer(Arc::clone(&reporter) as _);
            let worker = Worker {
                handled: source.dedupe.then(Handled::default),
                source,
                claims,
                reporter: Arc::clone(&reporter),
            };
            consumer.run(subscription, worker, stop).await
        }
        Err(error) => {
            terminal::error(&cannot_consume(&source.queue.name, &error));
            return false;
        }
    };
    is_open.set(0);
    tell(&reporter.summary(&report));
    !reporter.gave_up()
}

/// Opens the queue, and waits up to `patience` for a server that is away.
///
/// # Errors
///
/// Fails at once if waiting would not help: the server refuses, or there are no credentials.
async fn open(
    source: &SourceConfig,
    patience: Duration,
) -> Result<Arc<dyn Subscription>, SourceError> {
    let mut policy = RetryPolicy::default();
    policy.max = Duration::from_secs(30);
    policy.max_elapsed = patience;
    let (services, log, began) = (HostServices::new(), RateLimitedLog::new(), Instant::now());
    let mut attempt = NonZeroU32::MIN;
    loop {
        let error = match source.queue.open().await {
            Ok(subscription) => {
                if attempt > NonZeroU32::MIN {
                    tracing::info!(
                        queue = source.queue.name,
                        "the server is available; consuming"
                    );
                }
                return Ok(subscription);
            }
            Err(error) => error,
        };
        let pause = policy.pause(attempt, began.elapsed(), error.class(), services.draw());
        let Some(pause) = pause.filter(|_| source.queue.is_unavailable(&error)) else {
            return Err(error);
        };
        if log.due().is_some() {
            let error = ErrorChain(&error);
            tracing::warn!(queue = source.queue.name, %error, "waiting for the server");
        }
        // A server may ask for more.
        sleep(pause.min(policy.max)).await;
        attempt = attempt.saturating_add(1);
    }
}

/// Handles each delivery as the configuration says.
struct Worker {
    source: SourceConfig,
    claims: Option<Arc<dyn ClaimCheck>>,
    handled: Option<Handled>,
    reporter: Arc<Reporter>,
}

impl Handler for Worker {
    async fn handle(&self, received: Received) -> Settlement {
        let settings = &self.source.settings;
        // The command needs its time too.
        let patience = PATIENCE.min(settings.handler_timeout / 4);
        let (hook, span) = match Hook::of(&received, self.claims.as_deref(), patience).await {
            Ok(hook) => hook,
            Err((reason, text)) => {
                self.reporter.note(&received, reason, text);
                return match reason {
                    // An outage must not use up the message's attempts.
                    BODY_UNAVAILABLE => Settlement::RetryAfter(settings.max_retry_pause),
                    _ => settings.retry_later(&received),
                };
            }
        };
        // A replay is somebody's wish to have it handled again.
        let key = hook.message.idempotency_key_with_replay().into_owned();
        if let Some(handled) = &self.handled
            && handled.knows(&key)
        {
            let text = "duplicate of a handled hook; skipped";
            self.reporter.note(&received, "repeat", text.to_owned());
            span.end(None);
            return Settlement::Ack;
        }
        let settlement = self.carry_out(&received, &hook).await;
        span.end((settlement != Settlement::Ack).then(|| settlement.as_str()));
        if let Some(handled) = &self.handled
            && settlement == Settlement::Ack
        {
            handled.add(key);
        }
        settlement
    }
}

impl Worker {
    async fn carry_out(&self, received: &Received, hook: &Hook<'_>) -> Settlement {
        let Some(command) = &self.source.command else {
            let text = self.reporter.shown(received, hook);
            let output = Arc::clone(&self.reporter.output);
            let writing = tokio::task::spawn_blocking(move || output.write(&text));
            return match writing.await {
                Ok(true) => Settlement::Ack,
                _ => Settlement::Retry,
            };
        };
        let (settlement, note) =
            match command::run(command, hook.variables(received), hook.body.clone()).await {
                Ok((settlement, note)) => (settlement, note.map(|note| ("exit", note))),
                Err(error) => {
                    let program = command.first().map_or("", String::as_str);
                    let note = format!("cannot run `{program}`: {error}");
                    (None, Some(("not_run", note)))
                }
            };
        if let Some((reason, text)) = note {
            self.reporter.note(received, reason, text);
        }
        settlement.unwrap_or_else(|| self.source.settings.retry_later(received))
    }
}

#[cfg(test)]
mod tests {
    use dispatch_api::consume::{Observer as _, SourceRegistry};

    use super::*;
    use crate::config::Config;
    use crate::shutdown::Shutdown;

    #[tokio::test(start_paused = true)]
    async fn a_server_that_is_away_is_waited_for_as_long_as_patience_lasts() {
        // Nothing listens there.
        let text = "source = { kind = \"sqs\", queue = \"http://127.0.0.1:1/000000000000/hooks\", \
                    region = \"us-east-1\", access_key_id = \"t\", secret_access_key = \"t\" }\n\
                    handler = { kind = \"print\" }";
        let config = Config::parse(
            text,
            &SourceRegistry::linked().unwrap(),
            &HostServices::new(),
        )
        .unwrap();
        let began = Instant::now();
        let error = open(&config.sources[0], PATIENCE).await.unwrap_err();
        assert_eq!(error.code(), "ConnectFailed");
        let waited = began.elapsed();
        assert!((PATIENCE..PATIENCE * 2).contains(&waited), "{waited:?}");

        let stop = Stop::new();
        let output = Arc::new(Output::new(false, false, Shutdown::new(PATIENCE)));
        let reporter = Reporter::new(output, &config.sources[0], stop.clone(), PATIENCE);
        for (in_a_row, gave_up) in [(1, false), (2, true)] {
            reporter.receive_failed(&error, in_a_row, PATIENCE);
            let is_over = [reporter.gave_up(), stop.deadline().is_some()];
            assert_eq!(is_over, [gave_up; 2]);
            sleep(PATIENCE).await;
        }
    }
}
