//! Handles one delivery: loads its input, runs the command or prints, and chooses the settlement.

use std::sync::Arc;
use std::time::Duration;

use dispatch_api::claim::ClaimCheck;
use dispatch_api::consume::{ConsumerSettings, Observer as _, Received, Settlement};
use dispatch_api::plugin::RateLimitedLog;
use tokio::time::{Instant, timeout};

use crate::command::{self, Ending, Runner};
use crate::config::SourceConfig;
use crate::dedupe::Handled;
use crate::environment::Environment;
use crate::input::{Input, InputError};
use crate::report::Reporter;

/// The longest time that a delivery waits for an unavailable claim store.
const MAX_CLAIM_TIMEOUT: Duration = Duration::from_secs(60);
/// A message of a key waits for an unavailable body for this many long delays after its arrival.
const LONG_DELAYS: u32 = 4;

/// Handles each delivery as the configuration says.
pub(crate) struct Worker {
    source: SourceConfig,
    /// `None`: hooks are printed.
    runner: Option<Runner>,
    claims: Option<Arc<dyn ClaimCheck>>,
    handled: Option<Handled>,
    reporter: Arc<Reporter>,
    omitted_variables: RateLimitedLog,
}

impl Worker {
    pub(crate) fn new(
        source: SourceConfig,
        runner: Option<Runner>,
        claims: Option<Arc<dyn ClaimCheck>>,
        reporter: Arc<Reporter>,
    ) -> Self {
        Self {
            handled: source.dedupe.then(Handled::default),
            source,
            runner,
            claims,
            reporter,
            omitted_variables: RateLimitedLog::new(),
        }
    }

    pub(crate) async fn handle(self: Arc<Self>, received: Received) -> Settlement {
        let settings = &self.source.settings;
        let began = Instant::now();

        // The command needs its time too.
        let claim_timeout = MAX_CLAIM_TIMEOUT.min(settings.handler_timeout / 4);
        let loading = Input::load(
            &received,
            self.source.format,
            self.claims.as_deref(),
            claim_timeout,
        );
        let Ok(loaded) = timeout(settings.handler_timeout, loading).await else {
            received.exempt_from_breaker();
            self.reporter.handler_timed_out(&received);
            return settings.retry_later(&received);
        };
        let input = match loaded {
            Ok(input) => input,
            Err(error) => return self.retry_unloaded(&received, error),
        };

        let dedupe = self.handled.as_ref().zip(input.metadata.duplicate_key());
        if let Some((handled, key)) = &dedupe
            && handled.knows(key)
        {
            // The command did not run, so this does not show that an outage has ended.
            received.exempt_from_breaker();
            let text = "duplicate of a handled hook; skipped";
            self.reporter.note(&received, "repeat", text.to_owned());
            input.span.end(None);
            return Settlement::Ack;
        }

        let settlement = match &self.runner {
            Some(runner) => {
                let deadline = began + settings.handler_timeout;
                self.run(runner, &received, &input, deadline).await
            }
            None => self.print(&received, &input).await,
        };
        input
            .span
            .end((settlement != Settlement::Ack).then(|| settlement.as_str()));

        if let Some((handled, key)) = dedupe
            && settlement == Settlement::Ack
        {
            handled.add(key);
        }
        settlement
    }

    fn retry_unloaded(&self, received: &Received, error: InputError) -> Settlement {
        // The command did not run, so this is no evidence of an outage behind it.
        received.exempt_from_breaker();

        let settings = &self.source.settings;
        match error {
            InputError::Undecodable(text) => {
                self.reporter.note(received, "undecodable", text);
                settings.retry_later(received)
            }
            InputError::BodyLost(text) => {
                self.reporter.note(received, "body_lost", text);
                settings.retry_later(received)
            }
            // Only the delay protects this message's attempts while the store is down.
            InputError::BodyUnavailable(text) => {
                self.reporter.note(received, "body_unavailable", text);
                wait_for_body(settings, received)
            }
        }
    }

    fn variables(&self, received: &Received, input: &Input<'_>) -> Vec<(String, String)> {
        let environment = Environment::new(received, &input.metadata, input.body.len());
        if environment.omitted > 0
            && let Some(count) = self.omitted_variables.due()
        {
            tracing::warn!(
                id = received.id(),
                omitted = environment.omitted,
                count,
                "omitted variables that are too long for the environment, or ambiguous"
            );
        }
        environment.variables
    }

    async fn print(&self, received: &Received, input: &Input<'_>) -> Settlement {
        let text = self.reporter.shown(received, input);
        let output = Arc::clone(&self.reporter.output);
        match tokio::task::spawn_blocking(move || output.write(&text)).await {
            Ok(true) => Settlement::Ack,
            _ => Settlement::Retry,
        }
    }

    async fn run(
        &self,
        runner: &Runner,
        received: &Received,
        input: &Input<'_>,
        deadline: Instant,
    ) -> Settlement {
        let retry = self.source.settings.retry_later(received);
        let finished = match runner
            .run(self.variables(received, input), &input.body, deadline)
            .await
        {
            Ok(finished) => finished,
            Err(error) => {
                let program = runner.command.first().map_or("", String::as_str);
                let note = format!("cannot run `{program}`: {error}");
                self.reporter.note(received, "not_run", note);
                return retry;
            }
        };

        let (settlement, ending) = match finished.ending {
            Ending::Exited(status) => {
                let (settlement, note) = command::outcome(status, &finished.output);
                if let Some(note) = note {
                    self.reporter.note(received, "exit", note);
                }
                // The command printed `retry_after=`, so the retry is deliberate.
                if let Some(Settlement::RetryAfter(_)) = settlement {
                    received.exempt_from_breaker();
                }
                (settlement.unwrap_or(retry), status.to_string())
            }
            Ending::TimedOut => {
                self.reporter.handler_timed_out(received);
                (retry, "timeout".to_owned())
            }
            // The engine releases the message, which costs no attempt where the broker allows that.
            Ending::ShutDown => return std::future::pending().await,
        };

        let output = String::from_utf8_lossy(&finished.output);
        let output = output.trim();
        let is_only_delay = output.starts_with("retry_after=") && !output.contains('\n');
        if settlement != Settlement::Ack && !output.is_empty() && !is_only_delay {
            tracing::warn!(id = received.id(), ending, output, "the command failed");
        }
        settlement
    }
}

/// The long delays must not add up along a key, until its messages expire.
fn wait_for_body(settings: &ConsumerSettings, received: &Received) -> Settlement {
    let max_age = settings.max_retry_pause.saturating_mul(LONG_DELAYS);
    match received.age().is_some_and(|age| age > max_age) {
        true => settings.retry_later(received),
        false => Settlement::RetryAfter(settings.max_retry_pause),
    }
}

#[cfg(test)]
mod tests {
    use dispatch_api::consume::Lease;

    use super::*;

    #[test]
    fn only_an_old_message_of_a_key_gets_the_ordinary_backoff_for_an_unavailable_body() {
        let settings = ConsumerSettings::default();
        for (minutes, is_ordinary) in [(None, false), (Some(59), false), (Some(61), true)] {
            let age = minutes.map(|it| Duration::from_secs(60 * it));
            let received = Received::new("id", "", Lease::unlimited()).with_age(age);

            let is_backoff = wait_for_body(&settings, &received) == settings.retry_later(&received);
            assert_eq!(is_backoff, is_ordinary, "{minutes:?}");
        }
    }
}
