//! Cases that check that secrets and payloads do not leak into logs, metrics, errors or panics.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::task::Waker;
use std::thread;

use dispatch_api::message::HeaderField;
use dispatch_api::plugin::BuiltSink;
use dispatch_api::{DeliveryContext, Envelope, Sink};
use futures_util::future::join_all;
use tokio::time::Instant;

use super::helpers::{all_succeeded, find, printed};
use crate::conformance::case::case;
use crate::conformance::context::Context;
use crate::conformance::observe::Observer;
use crate::conformance::panics::Panics;
use crate::conformance::scan::{MIN_SECRET_BYTES, absent};
use crate::conformance::{Capability, Case, Checked, Failure, check_eq};

pub(super) const CASES: &[Case] = &[
    case!(
        payloads_are_told_nowhere,
        "no body, header value or key appears in logs, spans, metrics, Debug output or errors"
    ),
    case!(
        secrets_are_told_nowhere,
        "no secret or signature, plain or encoded, appears in logs, spans, metrics, Debug output \
         or errors"
    )
    .optional(),
    case!(
        secrets_are_not_in_panic_texts,
        "panic messages contain no secret"
    )
    .needs(&[Capability::Credentials]),
    case!(
        credentials_in_an_address_are_told_nowhere,
        "a password in an address is never shown, whether the address is accepted or rejected"
    )
    .needs(&[Capability::ServerAddress]),
    case!(
        credentials_are_never_mixed,
        "two sinks of one host each use their own credentials, both alternately and concurrently"
    )
    .needs(&[Capability::Credentials]),
];

const PAYLOAD: [&str; 3] = [
    "body-canary-5c1f93ab77",
    "header-canary-0d82ee61c4",
    "dedupe-canary-a94b3370fe",
];

/// Makes a sink deliver, fail and drain. Returns every diagnostic text that the sink exposes, each
/// with a label that says where the text appeared.
async fn diagnostics(
    context: &Context<'_>,
    wire_logs: &'static [&'static str],
) -> Checked<Vec<(&'static str, String)>> {
    let observer = Observer::new().without_wire_logs(wire_logs);
    let _metrics = metrics::set_default_local_recorder(observer.metrics());
    let _listening = observer.listen_for_leaks();

    let producer = context.producer().await?;
    let (sink, key) = (&producer.sink, context.built(&producer.options())?.key);
    let envelope = context
        .envelope_of(PAYLOAD[0])
        .with_headers([HeaderField::new("X-Canary", PAYLOAD[1])])
        .with_dedupe_key(PAYLOAD[2]);
    producer.deliver_ok(&envelope).await?;

    let nowhere = context.missing().await?.map(|it| context.producer_to(it));
    let nowhere = nowhere.transpose()?;
    let missing = match &nowhere {
        Some(nowhere) => nowhere.deliver(&envelope).await.err(),
        None => None,
    };
    context.settle().await;
    producer.drain().await?;
    let closed = producer.deliver_err(&envelope).await?;

    Ok(vec![
        ("the Debug of the sink", format!("{sink:?}{sink:#?}")),
        ("the key of the sink", format!("{key:?}")),
        ("the description", format!("{:?}", sink.describe())),
        ("the schema", (context.plugin().schema)().to_string()),
        (
            "an error of a missing destination",
            missing.as_ref().map(printed).unwrap_or_default(),
        ),
        ("an error of a closed sink", printed(&closed)),
        ("a log record or span", observer.text_without_echoes()),
        ("a metric", observer.series().join("\n")),
    ])
}

async fn payloads_are_told_nowhere(context: &Context<'_>) -> Checked {
    let payload = PAYLOAD.map(str::to_owned);
    for (place, text) in diagnostics(context, context.profile.wire_logs).await? {
        absent(place, &payload, &text)?;
    }
    Ok(())
}

async fn secrets_are_told_nowhere(context: &Context<'_>) -> Checked {
    let mut secrets = context.fixture.secrets();
    // A sink without credentials can still have a secret, such as a signing key.
    if !context.has(Capability::Credentials) {
        secrets.retain(|secret| secret.len() >= MIN_SECRET_BYTES);
        if secrets.is_empty() {
            return Err(Failure::not_applicable("no Fixture::secrets"));
        }
    }

    let diagnostics = diagnostics(context, &[]).await?;
    if secrets.is_empty() {
        return Err(Failure::of_kit("secrets", "`Fixture::secrets` is empty"));
    }
    secrets.extend(context.fixture.proofs());
    for (place, text) in diagnostics {
        absent(place, &secrets, &text)?;
    }
    Ok(())
}

/// Polls a future up to three times without a runtime, and then drops it.
fn poll_and_drop<T>(what: impl Future<Output = T>) {
    let mut what = pin!(what);
    let mut cx = std::task::Context::from_waker(Waker::noop());
    for _ in 0..3 {
        if what.as_mut().poll(&mut cx).is_ready() {
            return;
        }
    }
}

/// Builds, uses, drains and drops sinks without a runtime, and returns the panic messages.
fn panics_without_a_runtime(
    build: impl FnOnce() -> Option<Arc<dyn Sink>>,
    used: Arc<dyn Sink>,
    envelope: &Envelope,
) -> String {
    let panics = Panics::listen();
    let quietly = |what: &mut dyn FnMut()| {
        let _ = catch_unwind(AssertUnwindSafe(what));
    };
    let ctx = DeliveryContext::direct();
    let built = catch_unwind(AssertUnwindSafe(build)).ok().flatten();
    for sink in [built, Some(used)].into_iter().flatten() {
        quietly(&mut || poll_and_drop(sink.deliver(envelope, &ctx)));
        quietly(&mut || poll_and_drop(sink.drain(Instant::now())));
        let mut sink = Some(sink);
        quietly(&mut || drop(sink.take()));
    }
    panics.text()
}

async fn secrets_are_not_in_panic_texts(context: &Context<'_>) -> Checked {
    let used = context.producer().await?;
    used.deliver_ok(&context.envelope()).await?;
    let secrets = context.fixture.secrets();
    let (options, used) = (used.options(), Arc::clone(&used.sink));
    let (plugin, services) = (context.plugin(), context.fixture.services());
    let envelope = context.envelope();
    context.step("use the sink without a runtime");
    let thread = thread::spawn(move || {
        let build = || (plugin.build)(&options, &services).ok();
        panics_without_a_runtime(build, used, &envelope)
    });
    match tokio::task::spawn_blocking(move || thread.join()).await {
        Ok(Ok(messages)) => absent("the panic message", &secrets, &messages),
        _ => Err(Failure::of_kit("use the sink without a runtime", "a panic")),
    }
}

async fn credentials_in_an_address_are_told_nowhere(context: &Context<'_>) -> Checked {
    const PASSWORD: &str = "userinfo-s3cret-2b7e90c4d1";
    let destination = context.destination().await?;
    let options = context
        .fixture
        .with_userinfo(&destination, "harbor", PASSWORD);
    let options = options
        .ok_or_else(|| Failure::of_kit("an address", "`Fixture::with_userinfo` returned `None`"))?;

    let observer = Observer::default();
    let seen = {
        let _metrics = metrics::set_default_local_recorder(observer.metrics());
        let _listening = observer.listen_for_leaks();
        match context.build(&options) {
            Err(problems) => format!("{problems}\n{problems:?}"),
            Ok(BuiltSink { sink, key, .. }) => {
                let (envelope, ctx) = (context.envelope(), context.first_attempt());
                let answer = context.delivered(&*sink, &envelope, &ctx).await;
                let error = answer.as_ref().err().map(printed).unwrap_or_default();
                format!("{sink:?}\n{:?}\n{key:?}\n{error}", sink.describe())
            }
        }
    };

    let diagnostics = format!(
        "{seen}\n{}\n{:?}",
        observer.text_without_echoes(),
        observer.series()
    );
    absent(
        "an address with credentials",
        &[PASSWORD.to_owned()],
        &diagnostics,
    )
}

async fn credentials_are_never_mixed(context: &Context<'_>) -> Checked {
    let own = context.producer().await?;
    let others = context.fixture.other_credentials(&own.destination);
    let (options, name) = others.ok_or_else(|| {
        Failure::of_kit("other credentials", "the fixture has no other credentials")
    })?;
    let sinks = [&own, &own.with_options(&options)?];
    let envelopes: Vec<Envelope> = (0..16).map(|_| context.envelope()).collect();
    let (sequential, concurrent) = envelopes.split_at(4);

    // Deliver sequentially first, so that the pool's only idle connection is the other sink's.
    for (index, envelope) in sequential.iter().enumerate() {
        sinks[index % 2].deliver_ok(envelope).await?;
    }

    let deliveries = concurrent.iter().enumerate();
    let all = join_all(deliveries.map(|(at, it)| sinks[at % 2].deliver(it)));
    all_succeeded(
        "deliver with two credentials",
        context.ended("the results", all).await?,
    )?;

    let stored = own.wait_for(envelopes.len()).await?;
    for (index, envelope) in envelopes.iter().enumerate() {
        let step = "signed by the other credentials";
        let signer = &find(step, &stored, envelope)?.sent_by;
        let found = signer.as_deref() == Some(&*name);
        check_eq(step, &(index % 2 == 1), &found)?;
    }
    own.all_once().await
}
