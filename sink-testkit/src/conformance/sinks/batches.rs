//! Cases for batching: deliveries share a request, and each gets its own result.

use std::collections::BTreeSet;
use std::num::NonZeroU32;
use std::time::Duration;

use dispatch_api::batch::Answer;
use dispatch_api::{DeliveryContext, Envelope, ErrorClass, Outcome};

use super::arrives::of_size;
use super::helpers::{
    all_succeeded, check_error, check_receipt, check_unknown, ends_by, few, full_batch_len, ids,
    slack,
};
use crate::conformance::case::case;
use crate::conformance::context::Context;
use crate::conformance::producer::{Producer, failed, succeeded};
use crate::conformance::{
    Batching, Capability, Case, Checked, Duplicates, EntryFault, ErrorRow, Failure, Fault,
    FaultKind, Operation, Rule, check, check_eq,
};

pub(super) const CASES: &[Case] = &[
    case!(
        deliveries_share_requests_as_declared,
        "concurrent deliveries share a request if, and only if, batching is declared"
    )
    .needs_faults(Operation::Send, &[FaultKind::Requests]),
    case!(
        a_request_holds_no_more_than_it_may,
        "requests fill up to their message and byte limits and never exceed them"
    )
    .needs(&[Capability::Batching])
    .needs_faults(Operation::Send, &[FaultKind::Requests]),
    case!(
        a_batch_waits_no_longer_than_it_has_to,
        "a batch is sent when it is full or its linger time ends; a direct delivery is sent \
         immediately"
    )
    .needs(&[Capability::Batching]),
    case!(
        each_caller_of_a_batch_gets_its_own_answer,
        "each entry of a batch gets its own result, regardless of the other results and their \
         order"
    )
    .needs(&[Capability::Batching])
    .needs_faults(Operation::Send, &[FaultKind::Entries]),
    case!(
        a_failed_member_alone_is_sent_again,
        "retrying one entry of a batch resends only that entry, unchanged"
    )
    .optional()
    .needs(&[Capability::Batching])
    .needs_faults(Operation::Send, &[FaultKind::Entries, FaultKind::Requests]),
    case!(
        a_failed_request_fails_its_own_members,
        "a lost request fails exactly the entries that it contained, and no message is sent twice"
    )
    .needs(&[Capability::Batching])
    .needs_faults(
        Operation::Send,
        &[FaultKind::LoseRequest, FaultKind::Requests],
    ),
];

fn batching<'c>(context: &'c Context<'_>) -> Checked<&'c Batching> {
    let batching = context.profile.batching.as_ref();
    batching.ok_or_else(|| Failure::of_kit("batching", "the profile declares no batching"))
}

async fn deliveries_share_requests_as_declared(context: &Context<'_>) -> Checked {
    let sink = context.producer().await?;
    let mut envelopes = few(context);
    let count = envelopes.len();
    envelopes[count - 1] = envelopes[0].clone();
    let answers = sink.deliver_together(&envelopes).await?;
    context.settle().await;

    let requests = sink.requests()?;
    let sizes: Vec<usize> = requests.iter().map(|it| it.envelopes.len()).collect();
    let expected = match context.profile.has(Capability::Batching) {
        true => vec![count],
        false => vec![1; count],
    };
    check_eq("messages of each request", &expected, &sizes).map_err(|failure| {
        match context.profile.has(Capability::Batching) {
            // On a busy machine, the linger time can end before a batch is complete.
            true => failure.timing(),
            false => failure.unless_declared("Profile::batching"),
        }
    })?;
    for request in requests {
        let distinct: BTreeSet<&String> = request.entry_ids.iter().collect();
        let step = "distinct ids of entries";
        check_eq(step, &request.entry_ids.len(), &distinct.len())?;
    }

    all_succeeded("deliver together", answers)?;
    sink.judge(Duplicates::OnePerAttempt).await
}

async fn a_request_holds_no_more_than_it_may(context: &Context<'_>) -> Checked {
    let sink = context.producer().await?;
    let limits = batching(context)?;
    let count = 2 * limits.max_entries + 3;
    let envelopes: Vec<Envelope> = (0..count).map(|_| context.envelope()).collect();
    let answers = sink.deliver_together(&envelopes).await?;

    let most = sink.requests()?;
    let most = most.iter().map(|request| request.envelopes.len()).max();
    let step = "the most messages of a request";
    check_eq(step, &Some(limits.max_entries), &most)
        .map_err(|failure| failure.timing_if(most < Some(limits.max_entries)))?;
    all_succeeded("more callers than a request holds", answers)?;
    sink.all_once().await?;

    let Some(limit) = limits.max_bytes else {
        return Ok(());
    };
    // Four messages fill a request exactly, or cross its limit by one byte.
    for (name, over, expected) in [("exact", 0, 4), ("over", 1, 3)] {
        let sink = context.producer_to(context.named_destination(name).await?)?;
        // The linger time is long enough for a busy machine to encode the large messages.
        let sink = sink.with_option("batch_linger_ms", 1_000)?;
        let quarter = limit / 4;
        let sizes = [
            quarter,
            quarter,
            quarter,
            limit - 3 * quarter + over,
            quarter,
        ];
        let envelopes = sizes.map(|bytes| of_size(context, &sink, bytes));
        let answers = sink.deliver_together(&envelopes).await?;

        let requests = sink.requests()?;
        let most = requests.iter().map(|request| request.bytes).max();
        let observed = format!("{most:?}");
        let expected_bytes = format!("at most {limit}");
        let step = "bytes of a request";
        check(most <= Some(limit), step, expected_bytes, observed)?;
        let step = format!("messages of the first request, {name} by {over} bytes");
        check_eq(&step, &expected, &requests[0].envelopes.len())?;
        all_succeeded("more bytes than a request holds", answers)?;
    }
    Ok(())
}

async fn a_batch_waits_no_longer_than_it_has_to(context: &Context<'_>) -> Checked {
    let sink = context.producer().await?;
    let limits = batching(context)?;
    // This limit is ample for a busy server, and much shorter than the `batch_linger_ms` set below.
    let round_trip = slack(context) * 2;

    // Warm up before measuring, because the first delivery also connects and may find the server
    // cold.
    sink.control("the first delivery").await?;
    let envelope = context.envelope();
    let alone = sink.deliver(&envelope);
    let answer = ends_by(
        context,
        "a lone delivery",
        limits.linger + round_trip,
        alone,
    )
    .await?;
    succeeded("a lone delivery", answer)?;

    let sink = sink.with_option("batch_linger_ms", 20_000)?;
    let envelopes: Vec<Envelope> = (0..limits.max_entries)
        .map(|_| context.envelope())
        .collect();
    let all = sink.deliver_all(&envelopes);
    let answers = ends_by(context, "a full batch", round_trip, all).await?;
    all_succeeded("a full batch", answers)?;

    let (envelope, ctx) = (context.envelope(), DeliveryContext::direct());
    let direct = sink.deliver_in(&envelope, &ctx);
    let answer = ends_by(context, "a direct delivery", round_trip, direct).await?;
    succeeded("a direct delivery", answer)?;
    sink.all_once().await
}

/// Injects the fault that `fault` returns, and delivers a few envelopes concurrently.
async fn deliver_with(
    context: &Context<'_>,
    sink: &Producer<'_>,
    fault: impl FnOnce(&[Envelope]) -> Fault,
) -> Checked<(Vec<Envelope>, Vec<Answer>)> {
    let envelopes = few(context);
    sink.inject(fault(&envelopes))?;
    let answers = sink.deliver_together(&envelopes).await?;
    Ok((envelopes, answers))
}

async fn each_caller_of_a_batch_gets_its_own_answer(context: &Context<'_>) -> Checked {
    let sink = context.producer().await?;
    // Each of these faults affects the second message, whose outcome is then unknown.
    let mut odd = vec![
        ("that is not mentioned", EntryFault::Unmentioned),
        ("in both lists", EntryFault::InBothLists),
        ("with two results", EntryFault::Twice),
    ];
    if context.profile.has(Capability::Digests) {
        odd.push(("with a wrong digest", EntryFault::WrongBodyDigest));
    }
    for (what, fault) in odd {
        let twice = fault == EntryFault::Twice;
        let at_second = |all: &[Envelope]| Fault::Entries(vec![(all[1].id(), fault)]);
        let (_, answers) = deliver_with(context, &sink, at_second).await?;
        for (index, answer) in answers.into_iter().enumerate() {
            let step = format!("caller {index} of a batch with a message {what}");
            match index {
                // The sink may treat two success results for one message as a success.
                1 if twice && answer.is_ok() => {}
                1 => check_unknown(&step, &failed(&step, answer)?)?,
                _ => drop(succeeded(&step, answer)?),
            }
        }
    }

    // The leading messages of the batch each fail with a different error class, and at least the
    // last message succeeds.
    let pause = ErrorClass::RetryAfter(Duration::ZERO);
    let classes = [ErrorClass::Permanent, pause, ErrorClass::Transient];
    let rows = classes
        .into_iter()
        .filter_map(|class| context.row_of(class).ok());
    let rows: Vec<&ErrorRow> = rows.take(few(context).len() - 1).collect();
    let of_rows = |all: &[Envelope]| {
        let rows = all.iter().zip(&rows);
        let faults = rows.map(|(it, row)| (it.id(), EntryFault::Row(row.name.clone())));
        Fault::Entries(faults.collect())
    };

    if !rows.is_empty() {
        let (_, answers) = deliver_with(context, &sink, of_rows).await?;
        for (index, answer) in answers.into_iter().enumerate() {
            let step = format!("caller {index} of a batch with different failures");
            match rows.get(index) {
                Some(row) => {
                    let error = failed(&step, answer)?;
                    check_error(&step, row.class, error.outcome(), &error)?;
                }
                None => drop(succeeded(&step, answer)?),
            }
        }
    }

    for (step, fault) in [
        ("with a result for an unknown entry", Fault::ForeignResult),
        ("results in reverse", Fault::ReversedResults),
    ] {
        let (envelopes, answers) = deliver_with(context, &sink, |_| fault).await?;
        let stored = sink.stored().await?;
        for (envelope, answer) in envelopes.iter().zip(answers) {
            let receipt = succeeded(step, answer)?;
            if context.profile.has(Capability::Receipt) {
                check_receipt(step, &stored, envelope, &receipt)?;
            }
        }
    }

    sink.all_once().await
}

async fn a_failed_member_alone_is_sent_again(context: &Context<'_>) -> Checked {
    let sink = context.producer().await?;
    let row = context.row_of(ErrorClass::Transient)?.name.clone();
    let fault = |all: &[Envelope]| Fault::Entries(vec![(all[1].id(), EntryFault::Row(row))]);
    let (envelopes, answers) = deliver_with(context, &sink, fault).await?;
    let failures = answers.iter().filter(|answer| answer.is_err()).count();
    check_eq("callers that failed", &1, &failures)?;

    let ctx = DeliveryContext::attempt(NonZeroU32::MIN.saturating_add(1));
    let answer = sink.deliver_in(&envelopes[1], &ctx).await;
    succeeded("the second attempt", answer)?;

    let requests = sink.requests()?;
    let id = envelopes[1].id().to_string();
    let sent = requests.iter().filter_map(|request| {
        let place = request.envelopes.iter().position(|known| *known == id)?;
        Some((
            request.envelopes.len(),
            request.dedup_ids.get(place).cloned(),
        ))
    });
    let sent: Vec<_> = sent.collect();
    let last = requests.last().map(|request| request.envelopes.clone());
    check_eq("messages of the second attempt", &Some(vec![id]), &last)?;
    let ids: BTreeSet<_> = sent.iter().map(|(_, dedup_id)| dedup_id).collect();
    check_eq("its deduplication ids", &1, &ids.len())?;
    sink.all_once().await
}

async fn a_failed_request_fails_its_own_members(context: &Context<'_>) -> Checked {
    // Allow one request at a time, so that the first completes before the second is lost.
    let sink = context
        .producer()
        .await?
        .with_option("batch_max_inflight", 1)?;
    let count = full_batch_len(context) + 3;
    let envelopes: Vec<Envelope> = (0..count).map(|_| context.envelope()).collect();
    let rule = Rule::new(Operation::Send, Fault::LoseRequest).after(1);
    context.faults()?.add(&sink.destination, rule);
    let answers = sink.deliver_together(&envelopes).await?;

    let requests = sink.requests()?;
    let Some(lost) = requests.get(1) else {
        return Err(Failure::of_kit(
            "requests",
            "the sink made no second request, so no request was lost",
        ));
    };

    for (id, answer) in ids(&envelopes).iter().zip(answers) {
        if lost.envelopes.contains(id) {
            let step = "a message of the second request";
            let error = failed(step, answer)?;
            check_error(step, ErrorClass::Transient, Outcome::Unknown, &error).or_else(|_| {
                check_error(step, ErrorClass::Transient, Outcome::NotStored, &error)
            })?;
        } else {
            succeeded("a message of another request", answer)?;
        }
    }

    let sent: Vec<&String> = requests.iter().flat_map(|it| &it.envelopes).collect();
    let distinct: BTreeSet<&&String> = sent.iter().collect();
    let step = "messages in the requests, each once";
    check_eq(step, &sent.len(), &distinct.len())?;
    sink.all_once().await
}
