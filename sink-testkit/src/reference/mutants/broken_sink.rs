//! The reference sink with a mutant's defect.

use std::convert::Infallible;
use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use dispatch_api::batch::Answer;
use dispatch_api::message::Message;
use dispatch_api::plugin::{Description, DrainReport, Guarantees, HostServices, Problems};
use dispatch_api::{DeliveryContext, Envelope, ErrorClass, Outcome, Receipt, Sink, SinkError};
use serde_json::Value;
use tokio::time::Instant;

use super::link::{Later, lock};
use super::parts::{Call, Draining, Honest, Parts, Properties};
use super::seam::Seam;

/// Builds a sink, applying the mutant's defect if it affects the options or the build.
pub(in crate::reference) fn built(
    seam: Seam,
    options: &Value,
    services: &HostServices,
    honest: Honest<'_>,
) -> Result<Arc<dyn Sink>, Problems> {
    match seam {
        Seam::Build(build) => build(options, services, honest),
        Seam::Options(change) => {
            let mut options = options.clone();
            if let Some(options) = options.as_object_mut() {
                change(options);
            }
            honest(&options)
        }
        Seam::Problem(rewrite) => honest(options).map_err(|problems| {
            let mut changed = Problems::new();
            for problem in problems.iter() {
                let (path, text) = rewrite(options, problem.path.clone(), problem.text.clone());
                changed.add(path, text);
            }
            changed
        }),
        _ => honest(options),
    }
}

struct BrokenSink {
    sink: Arc<dyn Sink>,
    parts: Arc<Parts>,
    seam: Seam,
}

/// Wraps a correct sink in one that applies the mutant's defect.
pub(in crate::reference) fn wrapped(
    sink: Arc<dyn Sink>,
    parts: Arc<Parts>,
    seam: Seam,
) -> Arc<dyn Sink> {
    let sink = match seam {
        Seam::Shared(key) => {
            let key = key(&parts.config);
            let pool = parts.services.pool();
            let Ok(first) = pool.get_or_try_create(&key, || Ok::<_, Infallible>(First(sink)));
            first as Arc<dyn Sink>
        }
        _ => sink,
    };
    Arc::new(BrokenSink { sink, parts, seam })
}

/// The first sink built for a key, which is stored in the host's pool for `Seam::Shared`.
#[derive(Debug)]
struct First(Arc<dyn Sink>);

#[async_trait]
impl Sink for First {
    async fn deliver(&self, envelope: &Envelope, ctx: &DeliveryContext) -> Answer {
        self.0.deliver(envelope, ctx).await
    }

    fn guarantees(&self) -> Guarantees {
        self.0.guarantees()
    }

    async fn drain(&self, deadline: Instant) -> DrainReport {
        self.0.drain(deadline).await
    }
}

impl BrokenSink {
    fn properties(&self) -> Properties {
        let mut properties = Properties {
            durable: self.sink.durable(),
            guarantees: self.sink.guarantees(),
            description: self.sink.describe(),
            debug: format!("{:?}", self.sink),
        };
        if let Seam::Properties(change) = self.seam {
            change(&self.parts, &mut properties);
        }
        properties
    }
}

/// Returns a copy of the error with another class and outcome, and without its source.
fn remade(error: &SinkError, class: ErrorClass, outcome: Outcome) -> SinkError {
    let (code, text) = (error.code().to_owned(), error.text().to_owned());
    match class {
        ErrorClass::Permanent => SinkError::permanent(code, text),
        ErrorClass::Config => SinkError::config(code, text),
        ErrorClass::RetryAfter(pause) => SinkError::retry_after(pause, outcome, code, text),
        ErrorClass::Transient => SinkError::transient(outcome, code, text),
    }
}

/// Calls `dropped` if the delivery is cancelled before it completes.
struct Guard {
    dropped: fn(&Call),
    call: Option<Call>,
}

impl Drop for Guard {
    fn drop(&mut self) {
        if let Some(call) = &self.call {
            (self.dropped)(call);
        }
    }
}

/// Runs one delivery with the mutant's defect.
async fn delivered(seam: Seam, mut call: Call) -> Answer {
    for memory in [&call.parts.own, &call.parts.host] {
        if let Some(error) = lock(&memory.spoiled).clone() {
            return Err(error);
        }
    }

    match seam {
        Seam::Envelope(change) => call.envelope = change(&call.ctx, call.envelope),
        Seam::ClosesChannel(_) if call.parts.host.count() != call.parts.host_count_at_build => {
            let text = "the channel is closed";
            return Err(SinkError::transient(Outcome::NotStored, "Closed", text));
        }
        Seam::Attempt(change) => call.ctx = change(call.ctx),
        Seam::Counted(count) => {
            let config = &call.parts.config;
            let message = Message::for_delivery(&call.envelope, &call.ctx, config.inline_max_bytes);
            let (counted, limit) = (count(&message), config.max_message_bytes);
            if counted > limit {
                let text = format!("{counted} bytes are over {limit}");
                return Err(SinkError::permanent("MessageTooLarge", text));
            }
            let unlimited = call
                .parts
                .reconfigured(|config| config.max_message_bytes = usize::MAX);
            return unlimited.deliver(&call.envelope, &call.ctx).await;
        }
        _ => {}
    }

    let mut guard = match seam {
        Seam::Dropped(dropped) => Some(Guard {
            dropped,
            call: Some(call.clone()),
        }),
        _ => None,
    };
    let answer = call.deliver().await;
    if let Some(guard) = &mut guard {
        // Add an await point, so that the delivery can be cancelled after the message is stored.
        tokio::task::yield_now().await;
        guard.call = None;
    }

    let answer = match seam {
        Seam::ClosesChannel(closes) if answer.is_err() && closes(&call.parts, "deliver") => {
            call.parts.host.next();
            answer
        }
        Seam::Answer(change) => change(&call, answer),
        Seam::Class(code, class) => answer.map_err(|error| match error.code() {
            found if found == code || code.is_empty() => remade(&error, class, error.outcome()),
            _ => error,
        }),
        Seam::Outcome(code, outcome) => answer.map_err(|error| match error.code() {
            found if found == code => remade(&error, error.class(), outcome),
            _ => error,
        }),
        _ => answer,
    };

    // Another delivery may have set the shared error in the meantime.
    let spoiled = lock(&call.parts.own.spoiled).clone();
    match spoiled {
        Some(error) if answer.is_ok() => Err(error),
        _ => answer,
    }
}

#[async_trait]
impl Sink for BrokenSink {
    // This is not an `async fn`, so that a mutant can start the delivery before the first poll.
    fn deliver<'s, 'e, 'c, 'f>(
        &'s self,
        envelope: &'e Envelope,
        ctx: &'c DeliveryContext,
    ) -> std::pin::Pin<Box<dyn Future<Output = Result<Receipt, SinkError>> + Send + 'f>>
    where
        's: 'f,
        'e: 'f,
        'c: 'f,
        Self: 'f,
    {
        let call = Call {
            sink: Arc::clone(&self.sink),
            envelope: envelope.clone(),
            ctx: ctx.clone(),
            parts: Arc::clone(&self.parts),
        };
        match self.seam {
            Seam::Deliver(deliver) => deliver(call),
            seam => Box::pin(delivered(seam, call)),
        }
    }

    fn durable(&self) -> bool {
        self.properties().durable
    }

    fn guarantees(&self) -> Guarantees {
        self.properties().guarantees
    }

    fn describe(&self) -> Option<Description> {
        self.properties().description
    }

    async fn check(&self, deadline: Instant) -> Option<Result<(), SinkError>> {
        let result = self.sink.check(deadline).await?;
        Some(match self.seam {
            Seam::Check(change) => change(&self.parts, result),
            Seam::ClosesChannel(closes) if result.is_err() && closes(&self.parts, "check") => {
                self.parts.host.next();
                result
            }
            _ => result,
        })
    }

    fn flush(&self) {
        self.sink.flush();
    }

    async fn drain(&self, deadline: Instant) -> DrainReport {
        let draining = Draining {
            sink: Arc::clone(&self.sink),
            deadline,
            parts: Arc::clone(&self.parts),
        };
        let drained: Later<DrainReport> = match self.seam {
            Seam::Drain(drain) => drain(draining),
            _ => Box::pin(async move { draining.sink.drain(draining.deadline).await }),
        };
        drained.await
    }
}

impl fmt::Debug for BrokenSink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.properties().debug)
    }
}
