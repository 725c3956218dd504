//! Cases that check that `Ok` means that the message is stored, once and at the right destination,
//! regardless of the caller's thread or runtime.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::batch::Answer;
use dispatch_api::{DeliveryContext, Envelope, Outcome, Sink};
use futures_util::future::join_all;
use tokio::runtime::Builder;
use tokio::time::{sleep, timeout};

use super::helpers::{check_refused, few, unrelated};
use super::histories::{self, Limits, Step};
use super::options::allowed_limit;
use crate::conformance::case::case;
use crate::conformance::context::Context;
use crate::conformance::other_runtime::on_new_runtime;
use crate::conformance::producer::{Producer, failed, succeeded};
use crate::conformance::scan::absent;
use crate::conformance::{
    Capability, Case, Checked, Clock, Duplicates, Failure, Fault, FaultKind, Hold, Operation,
    StoredMessage, check_eq,
};

pub(super) const CASES: &[Case] = &[
    case!(
        what_is_delivered_is_read_back,
        "each acknowledged message is read back exactly once, and no other message is stored"
    ),
    case!(
        ok_means_that_the_destination_confirmed,
        "a durable sink does not return before the destination has confirmed the message"
    )
    .needs(&[Capability::Durable])
    .needs_faults(Operation::Send, &[FaultKind::HoldReply]),
    case!(
        a_backlog_is_not_trimmed,
        "acknowledged messages remain stored while no consumer reads them"
    )
    .optional()
    .needs(&[Capability::Durable]),
    case!(
        a_message_too_large_is_refused_alone,
        "an oversized message fails permanently, is not stored, and affects no other message, \
         also if max_message_bytes is above the broker's limit"
    )
    .needs(&[Capability::MessageLimit]),
    case!(
        a_message_goes_to_its_own_destination,
        "sinks of one host each deliver to their own destination and server, even with similar \
         names"
    ),
    case!(
        a_sink_works_on_every_thread,
        "a sink works on any caller's runtime, also after an earlier caller's runtime has shut \
         down"
    ),
    case!(
        an_idle_runtime_blocks_no_other,
        "a sink works while the runtime of an earlier caller is idle"
    )
    .needs(&[Capability::AnyRuntime]),
    case!(
        nothing_happens_unasked,
        "building a sink, or creating a delivery future without polling it, creates and sends \
         nothing"
    ),
];

async fn what_is_delivered_is_read_back(context: &Context<'_>) -> Checked {
    let sink = context.producer().await?;
    if context.destinations().await?.is_empty() {
        let text = "`destinations` lists nothing after `create` made a destination";
        return Err(Failure::of_kit("list the destinations", text));
    }
    // Fail early if a secret of the fixture is too short to search for.
    absent("secrets", &context.fixture.secrets(), "")?;
    let envelopes = [(); 3].map(|()| context.envelope());
    for envelope in &envelopes {
        sink.deliver_ok(envelope).await?;
    }
    if sink.wait_for(3).await.is_err() {
        let seen = sink.stored().await?.len();
        let expected = "the 3 messages that the sink acknowledged, from `stored`";
        let failure = Failure::new("read back", expected, format!("{seen} messages"));
        let last = envelopes[2].id().to_string();
        return sink.traced(Err(failure.about(&last))).await;
    }
    sink.all_once().await
}

async fn ok_means_that_the_destination_confirmed(context: &Context<'_>) -> Checked {
    let sink = context.producer().await?;
    sink.in_each_context(async |sink| {
        let hold = Hold::new();
        let envelope = sink.envelope();
        sink.inject(Fault::HoldReply(hold.gate()))?;
        let mut delivery = pin!(sink.deliver(&envelope));
        context.arrivals(&hold, 1, &mut delivery).await?;
        let step = "while the reply is held";
        context.stays_open(step, &mut delivery).await?;
        hold.release();
        let answer = context.ended("after the release", delivery).await?;
        succeeded("after the release", answer).map(drop)
    })
    .await?;
    sink.all_once().await
}

async fn a_backlog_is_not_trimmed(context: &Context<'_>) -> Checked {
    if context.profile.backlog == 0 {
        return Err(Failure::not_applicable("Profile::backlog is 0"));
    }
    let sink = context.producer().await?;

    // A slow, throttled or full destination does not break the rule, and neither does a busy machine.
    let limit = context.profile.patience() * 4 / 3;
    let Ok(stored) = timeout(limit, fill_and_read(context, &sink)).await else {
        context.unchecked("the destination is too slow or too small for Profile::backlog");
        return Ok(());
    };
    let stored = stored?;

    context
        .history
        .borrow()
        .judge(&stored, Duplicates::OnePerAttempt)
}

async fn fill_and_read(context: &Context<'_>, sink: &Producer<'_>) -> Checked<Vec<StoredMessage>> {
    const CONCURRENCY: usize = 50;
    let (backlog, margin) = (context.profile.backlog, context.profile.margin());
    let mut remaining = backlog;
    while remaining > 0 {
        let envelopes = unrelated(context, "quay-7", remaining.min(CONCURRENCY));
        let results = sink.deliver_all(&envelopes).await;
        remaining -= results.iter().flatten().count();
        if results.iter().any(Result::is_err) {
            sleep(margin).await;
        }
    }

    // Reads can lag behind writes, so read again while the number of stored messages grows.
    let mut previous = None;
    loop {
        let stored = sink.stored().await?;
        if stored.len() >= backlog || previous == Some(stored.len()) {
            return Ok(stored);
        }
        previous = Some(stored.len());
        sleep(margin * 20).await;
    }
}

async fn a_message_too_large_is_refused_alone(context: &Context<'_>) -> Checked {
    let limit = allowed_limit(context, 4_096);
    let roomy = context.producer().await?;
    let tight = roomy.with_option("max_message_bytes", limit)?;
    tight
        .in_each_context(async |tight| {
            let mut envelopes = few(context);
            envelopes[1] = tight.envelope_over(limit);
            let answers = tight.deliver_together(&envelopes).await?;
            for (index, answer) in answers.into_iter().enumerate() {
                let step = format!("caller {index} of a few with a message too large");
                match index {
                    1 => check_refused(&step, &failed(&step, answer)?)?,
                    _ => drop(succeeded(&step, answer)?),
                }
            }
            Ok(())
        })
        .await?;

    // The size limit of one sink must not affect another.
    roomy.deliver_ok(&roomy.envelope_over(limit)).await?;

    exceed_the_brokers_limit(context, &roomy).await?;
    roomy.all_once().await
}

/// Raises `max_message_bytes` above the profile's limit, so that only the broker can reject a larger
/// message. The broker may also store it.
async fn exceed_the_brokers_limit(context: &Context<'_>, sink: &Producer<'_>) -> Checked {
    const STEP: &str = "a message over the profile's limit, with max_message_bytes raised";
    let limit = context.profile.guarantees.max_message_bytes.unwrap_or(0);
    let raised = allowed_limit(context, limit.saturating_mul(2));
    // A sink that is not durable does not wait for the broker's rejection.
    if raised <= limit || !context.profile.has(Capability::Durable) {
        return Ok(());
    }
    // A sink that knows the broker's limit may reject a higher one.
    let Ok(sink) = sink.with_option("max_message_bytes", raised) else {
        return Ok(());
    };

    // The margin covers a broker whose limit is slightly above the sink's default.
    let large = sink.envelope_over(limit + limit / 8);
    match context.ended(STEP, sink.deliver(&large)).await? {
        Ok(_) => {}
        // Some brokers only close the connection, so the sink cannot know the cause.
        Err(error) if error.outcome() == Outcome::Unknown => {
            context.unchecked("the broker's own size limit (the sink reported an unknown outcome)");
        }
        Err(error) => check_refused(STEP, &error)?,
    }

    // The broker may have closed the connection.
    sink.connect().await
}

async fn a_message_goes_to_its_own_destination(context: &Context<'_>) -> Checked {
    let limits = Limits::recovering_in(Duration::ZERO);
    histories::run(context, limits, &[Step::Burst]).await
}

/// Delivers on a new runtime. After the last result, waits for the duration `settle` and shuts the
/// runtime down.
fn deliver_elsewhere(
    sink: &dyn Sink,
    envelopes: Vec<Envelope>,
    is_paused: bool,
    settle: Duration,
) -> std::io::Result<Vec<(Envelope, Answer)>> {
    let runtime = Builder::new_current_thread()
        .enable_all()
        .start_paused(is_paused)
        .build()?;

    let ctx = DeliveryContext::direct();
    let answers = runtime.block_on(async {
        let answers = join_all(
            envelopes
                .iter()
                .map(|envelope| sink.deliver(envelope, &ctx)),
        );
        let answers = answers.await;
        sleep(settle).await;
        answers
    });
    runtime.shutdown_background();
    Ok(envelopes.into_iter().zip(answers).collect())
}

async fn a_sink_works_on_every_thread(context: &Context<'_>) -> Checked {
    let sink = context.producer().await?;
    let is_paused = context.profile.clock == Clock::Paused;
    // A sink that is not durable may send in the background, so the runtime must stay up briefly.
    let settle = match context.profile.has(Capability::Durable) {
        true => Duration::ZERO,
        false => context.profile.margin(),
    };

    // Use two runtimes in turn. State that the first leaves behind, such as a connection, must not
    // break the second.
    for _ in 0..2 {
        context.step("deliver from another thread");
        let (sink, envelopes) = (Arc::clone(&sink.sink), few(context));
        let thread = move || deliver_elsewhere(&*sink, envelopes, is_paused, settle);
        let ended = tokio::task::spawn_blocking(thread).await;
        let ended = ended.map_err(|_| Failure::new("another thread", "completion", "a panic"))?;
        let answers = ended.map_err(|error| Failure::of_kit("a runtime", error.to_string()))?;
        for (envelope, answer) in answers {
            let id = envelope.id().to_string();
            context.history.borrow_mut().answered(&id, &answer);
            succeeded("deliver on another thread", answer)?;
        }
    }

    sink.deliver_ok(&context.envelope()).await?;
    sink.all_once().await
}

async fn an_idle_runtime_blocks_no_other(context: &Context<'_>) -> Checked {
    let sink = context.producer().await?;
    let contexts = [context.first_attempt(), DeliveryContext::direct()];
    let first = contexts.clone().map(|ctx| (context.envelope(), ctx));
    let shared = Arc::clone(&sink.sink);
    let first_use = async move {
        for (envelope, ctx) in first {
            shared.deliver(&envelope, &ctx).await?;
        }
        Ok(())
    };
    let _idle = on_new_runtime(context, first_use).await?;

    for ctx in contexts {
        let (step, envelope) = ("deliver beside an idle runtime", context.envelope());
        let delivery = sink.deliver_in(&envelope, &ctx);
        succeeded(step, context.ended(step, delivery).await?)?;
    }
    Ok(())
}

async fn nothing_happens_unasked(context: &Context<'_>) -> Checked {
    let sink = context.producer().await?;
    let before = context.destinations().await?;
    let to_nowhere = context.producer_to(context.fixture.missing())?;
    let ctx = context.first_attempt();
    for envelope in few(context) {
        drop(sink.sink.deliver(&envelope, &ctx));
    }
    let stored = sink.quiet().await?;
    check_eq("unsolicited messages", &0, &stored.len())?;
    drop((sink, to_nowhere));
    check_eq(
        "destinations after building",
        &before,
        &context.destinations().await?,
    )
}
