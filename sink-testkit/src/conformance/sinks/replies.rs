//! Cases for unusual responses: throttles, timeouts, malformed responses and proxy errors.

use std::pin::pin;
use std::time::{Duration, SystemTime};

use dispatch_api::retry::RETRY_AFTER_CEILING;
use dispatch_api::{DeliveryContext, ErrorClass, SinkError};
use tokio::time::{Instant, timeout};

use super::helpers::{check_retried, check_unknown, ends_by, printed};
use super::histories::{self, End, Held, Limits, Step, Target};
use crate::conformance::case::case;
use crate::conformance::context::Context;
use crate::conformance::observe::{ECHO_MARKER, Observer};
use crate::conformance::producer::{failed, succeeded};
use crate::conformance::scan::absent;
use crate::conformance::{
    Capability, Case, Checked, Failure, Fault, FaultKind, Garbage, Hold, Operation, check, check_eq,
};

pub(super) const CASES: &[Case] = &[
    case!(
        a_throttle_asks_for_a_pause,
        "a throttled delivery fails with RetryAfter, and the next attempt succeeds"
    )
    .needs_faults(Operation::Send, &[FaultKind::Throttle]),
    case!(
        a_hint_of_a_pause_is_read_and_bounded,
        "Retry-After is read as seconds or any of the three HTTP date formats, and is capped at \
         one hour"
    )
    .needs_faults(Operation::Send, &[FaultKind::ThrottleHint]),
    case!(
        a_delivery_without_a_reply_ends_in_time,
        "the host's deadline or the sink's timeout ends a delivery that gets no response, with \
         outcome Unknown"
    )
    .needs_faults(Operation::Send, &[FaultKind::Silence]),
    case!(
        each_sink_has_its_own_timeout,
        "a sink does not inherit the shorter timeout of an earlier sink with the same server"
    )
    .needs(&[Capability::Durable])
    .needs_faults(Operation::Send, &[FaultKind::HoldReply]),
    case!(
        a_success_that_is_not_understood_is_unknown,
        "an unreadable success response yields outcome Unknown and no receipt"
    )
    .needs_faults(Operation::Send, &[FaultKind::Garbage]),
    case!(
        a_wrong_digest_leaves_the_outcome_unknown,
        "a success response with a wrong or missing digest yields outcome Unknown"
    )
    .needs(&[Capability::Digests])
    .needs_faults(Operation::Send, &[FaultKind::Digest]),
    case!(
        an_error_of_something_in_between_is_retried,
        "an error from a proxy is retryable, and its body is never quoted"
    )
    .needs_faults(Operation::Send, &[FaultKind::ForeignError]),
    case!(a_redirect_is_not_followed, "redirects are not followed")
        .needs_faults(Operation::Send, &[FaultKind::Redirect]),
    case!(
        a_late_reply_answers_nobody_else,
        "a response that arrives after a timeout is not attributed to the next delivery"
    )
    .needs(&[Capability::Receipt])
    .needs_faults(Operation::Send, &[FaultKind::HoldReply]),
];

fn retry_delay(step: &str, error: &SinkError) -> Checked<Duration> {
    match error.class() {
        ErrorClass::RetryAfter(pause) => Ok(pause),
        other => Err(Failure::new(step, "retry_after", other.as_str()).with_error(error)),
    }
}

async fn a_throttle_asks_for_a_pause(context: &Context<'_>) -> Checked {
    let sink = context.producer().await?;
    sink.inject(Fault::Throttle(None))?;
    let envelope = context.envelope();
    let error = sink.deliver_err(&envelope).await?;
    let pause = retry_delay("a throttle", &error)?;
    let is_short = pause <= Duration::from_secs(60);
    let rule = "a delay of at most a minute";
    check(is_short, "a throttle", rule, format!("{pause:?}"))?;
    sink.deliver_ok(&envelope).await?;
    sink.all_once().await
}

/// Formats a time in each of the three HTTP date formats.
fn dates(moment: SystemTime) -> Checked<[String; 3]> {
    let preferred = httpdate::fmt_http_date(moment);
    let parts: Vec<&str> = preferred.split([' ', ',']).collect();
    let [weekday, _, day, month, year, time, zone] = parts[..] else {
        return Err(Failure::of_kit(
            "a date",
            "`httpdate` returned an unexpected format",
        ));
    };

    let long = match weekday {
        "Tue" => "Tuesday".to_owned(),
        "Wed" => "Wednesday".to_owned(),
        "Thu" => "Thursday".to_owned(),
        "Sat" => "Saturday".to_owned(),
        other => format!("{other}day"),
    };
    let obsolete = format!("{long}, {day}-{month}-{} {time} {zone}", &year[2..]);
    let asctime = format!(
        "{weekday} {month} {:>2} {time} {year}",
        day.trim_start_matches('0')
    );
    Ok([preferred, obsolete, asctime])
}

async fn a_hint_of_a_pause_is_read_and_bounded(context: &Context<'_>) -> Checked {
    let sink = context.producer().await?;
    let seconds = Duration::from_secs;
    let mut hints = vec![
        ("7".to_owned(), seconds(7), seconds(7)),
        // The sink may replace a hint of zero with a short random delay.
        ("0".to_owned(), seconds(0), Duration::from_millis(500)),
    ];
    // An HTTP date has whole seconds, and time passes before the sink reads it.
    let in_90_s = context.fixture.services().now() + seconds(90);
    hints.extend(dates(in_90_s)?.map(|date| (date, seconds(60), seconds(90))));

    let hostile = [
        "",
        "-1",
        "2.5",
        "soon",
        "1e30",
        "NaN",
        "inf",
        "99999999999999999999",
        "Sun, 06 Nov 1994 08:49:37 GMT",
        "Fri, 31 Dec 9999 23:59:59 GMT",
        "1, 2",
    ];
    hints.extend(hostile.map(|hint| (hint.to_owned(), seconds(0), RETRY_AFTER_CEILING)));

    for (hint, least, most) in hints {
        let step = format!("the hint `{hint}`");
        sink.inject(Fault::Throttle(Some(hint)))?;
        let answer = sink.deliver(&context.envelope()).await;
        let pause = retry_delay(&step, &failed(&step, answer)?)?;
        let expected = format!("a delay of {least:?} to {most:?}");
        let holds = (least..=most).contains(&pause);
        check(holds, &step, expected, format!("{pause:?}"))?;
    }

    sink.control("the delivery after them").await?;
    Ok(())
}

async fn a_delivery_without_a_reply_ends_in_time(context: &Context<'_>) -> Checked {
    const LIMIT: Duration = Duration::from_millis(300);
    let patient = context.producer_for_faults().await?;
    let hasty = patient.with_option("timeout_ms", LIMIT.as_millis() as u64)?;

    for (step, sink) in [
        ("the host's deadline", &patient),
        ("the sink's own limit", &hasty),
    ] {
        let is_hasty = std::ptr::eq(sink, &hasty);
        sink.in_each_context(async |sink| {
            let began = Instant::now();
            let error = loop {
                // A timeout while connecting has the outcome `NotStored`, not `Unknown`. This round
                // trip also lets a request of the previous round arrive, which would take the fault.
                sink.connect().await?;
                let played = context.faults()?.played();
                patient.inject(Fault::Silence)?;
                let ctx = match is_hasty {
                    true => sink.call.attempt(),
                    false => sink.call.attempt().with_deadline(Instant::now() + LIMIT),
                };
                let envelope = sink.envelope();
                let delivery = sink.deliver_in(&envelope, &ctx);
                let error = failed(step, ends_by(context, step, LIMIT, delivery).await?)?;
                // On a busy machine, the limit can expire before the request is sent.
                let was_sent = context.faults()?.played() > played;
                context.faults()?.clear();
                if was_sent || began.elapsed() > context.profile.patience() {
                    break error;
                }
            };
            check_unknown(step, &error)?;

            loop {
                let (step, attempted) = ("the delivery after it", Instant::now());
                let other = context.envelope_from(Some("quay-8"), "depot", "x");
                let delivery = sink.deliver_recovered(step, &other);
                let result = ends_by(context, step, context.profile.recovery, delivery).await?;
                // On a busy machine, the sink's short timeout can also expire without a fault.
                let may_be_timeout = is_hasty && attempted.elapsed() >= LIMIT;
                if result.is_ok() || !may_be_timeout || began.elapsed() > context.profile.patience()
                {
                    return result.map(drop);
                }
            }
        })
        .await?;
    }

    patient.all_once_after_recovery().await
}

async fn each_sink_has_its_own_timeout(context: &Context<'_>) -> Checked {
    const STEP: &str = "a response later than another sink's timeout";
    const SHORT: Duration = Duration::from_millis(300);
    const LONG: Duration = Duration::from_secs(10);

    // The hasty sink is built and used first, so that it creates any client that the sinks share.
    let destination = context.destination().await?;
    let mut options = context.fixture.options(&destination);
    options["timeout_ms"] = (SHORT.as_millis() as u64).into();
    let hasty = context.producer_with(destination, options)?;
    // A correct sink may need longer than this timeout to connect.
    let _ = hasty.control("connect").await;
    let patient = hasty.connected_with_timeout(LONG).await?;

    let hold = Hold::new();
    patient.inject_always(Fault::HoldReply(hold.gate()))?;
    let envelope = context.envelope();
    let mut delivery = pin!(patient.deliver(&envelope));
    context.arrivals(&hold, 1, &mut delivery).await?;
    let early = timeout(SHORT * 2, &mut delivery).await;

    context.faults()?.clear();
    hold.release();
    let answer = match early {
        Ok(answer) => answer,
        Err(_) => context.ended(STEP, delivery).await?,
    };
    succeeded(STEP, answer).map(drop)
}

async fn a_success_that_is_not_understood_is_unknown(context: &Context<'_>) -> Checked {
    let sink = context.producer().await?;
    for garbage in [
        Garbage::Empty,
        Garbage::Html,
        Garbage::WrongTypes,
        Garbage::Truncated,
        Garbage::NoMessageId,
    ] {
        let step = format!("a success of {garbage:?}");
        for ctx in [context.first_attempt(), DeliveryContext::direct()] {
            sink.inject(Fault::Garbage(garbage))?;
            let answer = sink.deliver_in(&context.envelope(), &ctx).await;
            match answer {
                Ok(receipt) if garbage == Garbage::NoMessageId => {
                    check_eq(&step, &None, &receipt.provider_id)?;
                }
                answer => check_unknown(&step, &failed(&step, answer)?)?,
            }
        }
    }

    sink.control("the delivery after them").await?;
    sink.all_once().await
}

async fn a_wrong_digest_leaves_the_outcome_unknown(context: &Context<'_>) -> Checked {
    let sink = context.producer().await?;
    for ctx in [context.first_attempt(), DeliveryContext::direct()] {
        for (step, fault) in [
            ("a wrong digest of the body", Fault::WrongBodyDigest),
            (
                "a wrong digest of the metadata",
                Fault::WrongAttributesDigest,
            ),
            ("no digest", Fault::MissingDigests),
        ] {
            sink.inject(fault)?;
            let answer = sink.deliver_in(&context.envelope(), &ctx).await;
            check_unknown(step, &failed(step, answer)?)?;
        }
    }

    sink.control("the delivery after them").await?;
    sink.all_once().await
}

async fn an_error_of_something_in_between_is_retried(context: &Context<'_>) -> Checked {
    let sink = context.producer_for_faults().await?;
    let mut hidden = context.fixture.secrets();
    hidden.insert(0, ECHO_MARKER.to_owned());
    let page = format!("<html>you sent: {}</html>", hidden.join(" "));
    let json = format!(r#"{{"__type":"Echo","message":"{}"}}"#, hidden.join(" "));

    for (status, body) in [
        (500, "{\"half\":"),
        (502, &page),
        (503, ""),
        (504, "null"),
        (404, &page),
        (400, &json),
        (403, "\"\\ud800\""),
    ] {
        let step = format!("a foreign error of status {status}");
        // Ignore wire logs, because they legitimately contain the server's response.
        let observer = Observer::new().without_wire_logs(context.profile.wire_logs);
        let listening = observer.listen_for_leaks();
        sink.inject(Fault::ForeignError(status, body.to_owned()))?;
        let envelope = context.envelope();
        let error = failed(&step, sink.deliver(&envelope).await)?;
        drop(listening);

        if !matches!(status, 400 | 403) {
            check_retried(&step, &error)?;
        }
        if let Some(shown) = error.status() {
            check_eq(&step, &status, &shown)?;
        }
        absent(&step, &hidden, &(printed(&error) + &observer.text()))?;
        sink.deliver_recovered("the next attempt", &envelope)
            .await?;
    }

    sink.all_once_after_recovery().await
}

async fn a_redirect_is_not_followed(context: &Context<'_>) -> Checked {
    let sink = context.producer().await?;
    for ctx in [context.first_attempt(), DeliveryContext::direct()] {
        sink.inject(Fault::Redirect)?;
        let answer = sink.deliver_in(&context.envelope(), &ctx).await;
        let strayed = context.faults()?.strayed();
        check_eq("requests at the other host", &0, &strayed)?;
        let error = failed("a redirect", answer)?;
        let class = error.class();
        let is_expected_class = matches!(class, ErrorClass::Config | ErrorClass::Transient);
        check(
            is_expected_class,
            "a redirect",
            "config or transient",
            class.as_str(),
        )
        .map_err(|failure| failure.with_error(&error))?;
    }
    sink.all_once().await
}

async fn a_late_reply_answers_nobody_else(context: &Context<'_>) -> Checked {
    let limits =
        Limits::recovering_in(context.profile.recovery).with_short_timeout(context.profile);
    let late = Step::Abandon(Target::Main, Held::Response, End::TimedOut);
    histories::run(context, limits, &[Step::Deliver(Target::Main), late]).await
}
