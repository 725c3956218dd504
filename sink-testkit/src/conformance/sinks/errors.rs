//! Cases for error classes, which tell the host how to handle a failed delivery.

use std::time::Duration;

use dispatch_api::message::HeaderField;
use dispatch_api::plugin::ErrorChain;
use dispatch_api::retry::RETRY_AFTER_CEILING;
use dispatch_api::{DeliveryContext, ErrorClass, Outcome, SinkError};
use futures_util::future::join_all;
use serde_json::Value;
use tokio::time::Instant;

use super::helpers::{
    all_succeeded, check_error, check_retried, ends_by, few, find, printed, replace_credentials,
    sourced,
};
use super::sequel::Bystander;
use crate::conformance::case::case;
use crate::conformance::context::Context;
use crate::conformance::observe::Observer;
use crate::conformance::producer::{failed, succeeded};
use crate::conformance::scan::absent;
use crate::conformance::{
    Capability, Case, Checked, Destination, Failure, Fault, FaultKind, Operation, Unreachable,
    check, check_eq,
};

pub(super) const CASES: &[Case] = &[
    case!(
        each_error_has_its_class,
        "each row of the error table yields its class, outcome and code, leaks no payload, and \
         does not affect the next attempt"
    )
    .needs_faults(Operation::Send, &[FaultKind::Row]),
    case!(
        a_failure_is_not_sent_again,
        "a failed delivery makes the declared number of requests, and no request after `deliver` \
         returns"
    )
    .needs_faults(Operation::Send, &[FaultKind::Row, FaultKind::Requests]),
    case!(
        an_unknown_error_loses_no_message,
        "an unrecognized error is retryable"
    )
    .needs_faults(Operation::Send, &[FaultKind::UnknownError]),
    case!(
        a_missing_destination_is_a_config_error,
        "a missing destination is a configuration error that names the destination, and affects no other \
         sink; the sink does not create the destination"
    ),
    case!(
        refused_credentials_are_a_config_error,
        "wrong or unauthorized credentials are a configuration error each time, are not shown or \
         logged, and affect no other sink"
    )
    .optional(),
    case!(
        missing_credentials_lose_no_message,
        "without credentials, a delivery fails within the timeout but not permanently; deliveries \
         succeed once credentials exist"
    )
    .needs(&[Capability::CredentialSource]),
    case!(
        credentials_rotate_without_a_rebuild,
        "after credentials rotate, deliveries use only the new credentials"
    )
    .needs(&[Capability::CredentialSource]),
    case!(
        an_unreachable_server_is_transient_in_time,
        "an unreachable server yields a transient error within the timeout"
    )
    .needs(&[Capability::Unreachable, Capability::Durable]),
];

async fn each_error_has_its_class(context: &Context<'_>) -> Checked {
    let sink = context.producer().await?;
    let mut hidden = context.fixture.secrets();
    hidden.extend(["cargo-9c1f-marker", "seal-77d0-marker"].map(str::to_owned));

    for row in context.rows()? {
        let step = format!("row {}", row.name);
        let envelope = context
            .envelope_of("cargo-9c1f-marker")
            .with_headers([HeaderField::new("X-Harbor-Seal", "seal-77d0-marker")]);
        let mut codes = Vec::new();
        for ctx in [context.first_attempt(), DeliveryContext::direct()] {
            sink.inject(Fault::Row(row.name.clone()))?;
            let answer = sink.deliver_in(&envelope, &ctx).await;
            let error = failed(&step, answer)?;
            check_error(&step, row.class, row.outcome, &error)?;
            if let ErrorClass::RetryAfter(pause) = error.class() {
                let is_short = pause <= RETRY_AFTER_CEILING;
                let rule = "a delay of at most an hour";
                check(is_short, &step, rule, format!("{pause:?}"))?;
            }
            let step = format!("the error of {}", row.name);
            absent(&step, &hidden, &printed(&error))?;
            let has_text = !error.text().trim().is_empty();
            check(has_text, &step, "an error message", "none")?;
            codes.push(error.code().to_owned());
        }

        let step = format!("the code of {}", row.name);
        check_eq(&step, &codes[0], &codes[1])?;
        let is_word = (1..=64).contains(&codes[0].len())
            && codes[0].bytes().all(|byte| byte.is_ascii_alphanumeric());
        let rule = "one word of at most 64 letters and digits";
        check(is_word, &step, rule, "another text")?;

        let step = format!("the delivery after {}", row.name);
        succeeded(&step, sink.deliver(&envelope).await)?;
    }
    sink.all_once().await
}

async fn a_failure_is_not_sent_again(context: &Context<'_>) -> Checked {
    let sink = context.producer().await?;
    let requests = || {
        Ok(context
            .faults()?
            .requests(&sink.destination, Operation::Send)
            .len())
    };

    for row in context.rows()? {
        let before = requests()?;
        sink.inject_always(Fault::Row(row.name.clone()))?;
        sink.deliver_err(&context.envelope()).await?;
        context.faults()?.clear();
        let declared = match row.class {
            ErrorClass::Permanent => 1,
            // The sink may make further requests while it looks for other credentials.
            ErrorClass::Config => continue,
            _ => context.profile.requests_per_delivery,
        };
        let step = format!("requests at {}", row.name);
        check_eq(&step, &declared, &(requests()? - before))?;
    }

    let before = requests()?;
    let stored = sink.quiet().await?;
    check_eq("messages after failures", &0, &stored.len())?;
    // The sentinel that `quiet` sends adds one request.
    check_eq("requests after the results", &(before + 1), &requests()?)
}

async fn an_unknown_error_loses_no_message(context: &Context<'_>) -> Checked {
    let sink = context.producer().await?;
    for status in [400, 403, 404, 500, 503] {
        sink.inject(Fault::UnknownError(status))?;
        let envelope = context.envelope();
        let error = sink.deliver_err(&envelope).await?;
        check_retried(&format!("an unknown error of status {status}"), &error)?;
        sink.deliver_ok(&envelope).await?;
    }
    sink.all_once().await
}

async fn a_missing_destination_is_a_config_error(context: &Context<'_>) -> Checked {
    let Some(missing) = context.missing().await? else {
        return Ok(());
    };
    // Its destination also keeps the list of destinations from being empty.
    let bystander = Bystander::connect(context).await?;
    let before = context.destinations().await?;
    let sink = context.producer_to(missing)?;

    let step = "a missing destination";
    for ctx in [context.first_attempt(), DeliveryContext::direct()] {
        let envelope = context.envelope();
        let delivery = sink.deliver_in(&envelope, &ctx);
        let answer = context.ended("the result", delivery).await?;
        // A sink that does not wait for a confirmation cannot detect that the destination is
        // missing.
        if answer.is_ok() && !context.profile.has(Capability::Durable) {
            continue;
        }

        let error = failed(step, answer).map_err(|failure| {
            failure.with_note(
                "if the broker has every destination on demand, list Fixture::missing in \
                 Fixture::destinations",
            )
        })?;
        check_error(step, ErrorClass::Config, Outcome::NotStored, &error)?;
        let is_named = sink.is_named_in(&ErrorChain(&error).to_string());
        let rule = "the destination's name in the text";
        check(is_named, step, rule, error.to_string())?;
    }

    bystander.delivers_after(step).await?;
    sink.drain().await?;
    check_eq("destinations", &before, &context.destinations().await?)
}

/// Returns sets of sink options with credentials that the server rejects. Each set has a label.
pub(super) fn refused_credentials(
    context: &Context<'_>,
    destination: &Destination,
) -> Checked<Vec<(&'static str, Value)>> {
    let mut refused = Vec::new();
    if context.profile.has(Capability::Forbidden) {
        let options = context.fixture.forbidden(destination);
        let text = "`Fixture::forbidden` returned no options";
        let options = options.ok_or_else(|| Failure::of_kit("a forbidden destination", text))?;
        refused.push(("unauthorized credentials", options));
    }
    if context.profile.has(Capability::Credentials) {
        let options = with_wrong_secret(context, context.fixture.options(destination))?;
        refused.push(("a wrong secret", options));
    }
    Ok(refused)
}

async fn refused_credentials_are_a_config_error(context: &Context<'_>) -> Checked {
    let honest = context.producer().await?;
    let refused = refused_credentials(context, &honest.destination)?;
    if refused.is_empty() {
        let reason = "neither credentials nor a forbidden destination is declared";
        return Err(Failure::not_applicable(reason));
    }

    let bystander = Bystander::connect(context).await?;
    let observer = Observer::new();
    let _listening = observer.listen_for_leaks();
    for (step, options) in refused {
        let sink = honest.with_options(&options)?;
        let envelope = context.envelope();
        let answer = context.ended(step, sink.deliver(&envelope)).await?;
        let error = failed(step, answer)?;
        check_error(step, ErrorClass::Config, Outcome::NotStored, &error)?;

        let repeat = async || {
            Ok(context
                .ended(step, sink.deliver(&envelope))
                .await?
                .map(drop))
        };
        bystander.check_sequel(step, &error, repeat).await?;
        // `absent` also finds the wrong secret, which is the correct secret reversed.
        let logged = observer.text_without_echoes();
        absent(step, &context.fixture.secrets(), &logged)?;
    }
    honest.all_once().await
}

/// Returns the options with each of the fixture's secrets reversed.
pub(super) fn with_wrong_secret(context: &Context<'_>, mut options: Value) -> Checked<Value> {
    let secrets = context.fixture.secrets();
    let reversed: usize = secrets
        .iter()
        .map(|it| reverse_secret(&mut options, it))
        .sum();
    if reversed == 0 {
        let text = "no option contains a secret of the fixture";
        return Err(Failure::of_kit("a wrong secret", text));
    }
    Ok(options)
}

/// Reverses a secret wherever it occurs in the options, and returns the number of strings changed.
fn reverse_secret(options: &mut Value, secret: &str) -> usize {
    match options {
        Value::String(text) if text.contains(secret) => {
            let other: String = secret.chars().rev().collect();
            *text = text.replace(secret, &other);
            1
        }
        Value::Object(map) => map.values_mut().map(|it| reverse_secret(it, secret)).sum(),
        Value::Array(list) => list.iter_mut().map(|it| reverse_secret(it, secret)).sum(),
        _ => 0,
    }
}

/// Checks that the outcome is `NotStored`, and that the error does not dead-letter the message.
fn check_recoverable(step: &str, error: &SinkError) -> Checked {
    let class = error.class();
    let expected = "config or a retryable class";
    let holds = class != ErrorClass::Permanent;
    check(holds, step, expected, class.as_str())
        .and_then(|()| check_eq(step, &Outcome::NotStored, &error.outcome()))
        .map_err(|failure| failure.with_error(error))
}

async fn missing_credentials_lose_no_message(context: &Context<'_>) -> Checked {
    let taken = context.fixture.take_credentials();
    context.of_fixture("take the credentials", taken).await?;
    let sink = sourced(context).await?;
    let limit = context.profile.timeout;
    let step = "a delivery without credentials";
    let envelope = context.envelope();
    let answer = ends_by(context, step, limit, sink.deliver(&envelope)).await?;
    check_recoverable(step, &failed(step, answer)?)?;

    // The first replacement supplies the credentials that were missing. The second revokes
    // credentials that the sink is using.
    for step in [
        "a delivery with credentials",
        "a delivery with later credentials",
    ] {
        replace_credentials(context).await?;
        let began = Instant::now();
        loop {
            let envelope = context.envelope();
            match ends_by(context, step, limit, sink.deliver(&envelope)).await? {
                Ok(_) => break,
                Err(error) => check_recoverable(step, &error)?,
            }
            let is_in_time = began.elapsed() < context.profile.patience();
            check(is_in_time, step, "Ok in time", "only errors")?;
            // Back off between attempts, as a dispatcher does.
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    sink.all_once().await
}

async fn credentials_rotate_without_a_rebuild(context: &Context<'_>) -> Checked {
    let sink = sourced(context).await?;
    sink.deliver_ok(&context.envelope()).await?;
    let signer = replace_credentials(context).await?;
    let envelopes = few(context);
    let answers = sink.deliver_together(&envelopes).await?;
    let step = "deliveries with other credentials";
    all_succeeded(step, answers)?;
    let stored = sink.wait_for(1 + envelopes.len()).await?;
    for envelope in &envelopes {
        let message = find(step, &stored, envelope)?;
        check_eq(step, &Some(&*signer), &message.sent_by.as_deref())?;
    }
    sink.all_once().await
}

/// Tests all unreachable servers concurrently, because each may take the sink's full timeout.
async fn an_unreachable_server_is_transient_in_time(context: &Context<'_>) -> Checked {
    // The timeout lets a busy machine connect and send a request, if the server accepts
    // connections.
    const LIMIT: Duration = Duration::from_secs(1);
    let honest = context.producer().await?;
    let all = async { context.fixture.unreachable(&honest.destination) };
    let all = context.of_fixture("list unreachable servers", all).await?;
    if all.is_empty() {
        let text = "the fixture knows no server that cannot be reached";
        return Err(Failure::of_kit("unreachable servers", text));
    }

    let mut running = Vec::new();
    for mut server in all {
        server.options["timeout_ms"] = (LIMIT.as_millis() as u64).into();
        let sink = context.built(&server.options)?.sink;
        let Unreachable { what, outcome, .. } = server;
        // Use two sources, because a delivery that shared an ordering key with the other would also
        // wait for the other delivery's timeout.
        for (ctx, source) in [
            (context.first_attempt(), "harbor"),
            (DeliveryContext::direct(), "pier"),
        ] {
            let sink = std::sync::Arc::clone(&sink);
            running.push(async move {
                let mut attempts = 0;
                loop {
                    let envelope = context.envelope_from(Some("quay-7"), source, "{}");
                    let delivery = context.delivered(&*sink, &envelope, &ctx);
                    let error = failed(what, ends_by(context, what, LIMIT, delivery).await?)?;
                    attempts += 1;
                    // On a busy machine, the timeout can expire before the request is sent.
                    let was_unsent = error.class() == ErrorClass::Transient
                        && outcome == Outcome::Unknown
                        && error.outcome() != outcome;
                    if !was_unsent || attempts == 3 {
                        return check_error(what, ErrorClass::Transient, outcome, &error);
                    }
                }
            });
        }
    }

    join_all(running).await.into_iter().collect::<Checked>()?;
    let stored = honest.quiet().await?;
    check_eq("stored messages", &0, &stored.len())
}
