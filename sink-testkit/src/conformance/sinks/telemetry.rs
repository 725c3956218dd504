//! Cases for a sink's metrics and spans, and for the volume of its logs.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};

use dispatch_api::{Envelope, ErrorClass, Outcome};
use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};

use super::helpers::{all_succeeded, check_error, few};
use crate::conformance::case::case;
use crate::conformance::context::Context;
use crate::conformance::observe::{ERROR, Observer, SENT};
use crate::conformance::panics::Panics;
use crate::conformance::producer::succeeded;
use crate::conformance::{
    Capability, Case, Checked, Failure, Fault, FaultKind, Hold, Operation, check, check_eq,
};

pub(super) const CASES: &[Case] = &[
    case!(
        messages_are_counted_when_they_are_answered,
        "each message is counted once: as a success after the destination confirms it, or as a \
         failure under the error's code"
    )
    .needs(&[Capability::Telemetry])
    .needs_faults(Operation::Send, &[FaultKind::HoldReply, FaultKind::Row]),
    case!(
        metrics_and_spans_have_their_names,
        "declared telemetry uses OpenTelemetry's messaging names, and no label contains a tenant, \
         source or id"
    ),
    case!(
        an_outage_does_not_flood_the_log,
        "thirty failures of one kind log at most three warnings, and a run without failures logs \
         no warning"
    )
    .optional()
    .needs_faults(Operation::Send, &[FaultKind::Row]),
    case!(
        a_broken_recorder_changes_no_answer,
        "a panicking metrics recorder fails no delivery and causes no resend"
    )
    .needs(&[Capability::Telemetry]),
];

async fn messages_are_counted_when_they_are_answered(context: &Context<'_>) -> Checked {
    let observer = Observer::default();
    let _metrics = metrics::set_default_local_recorder(observer.metrics());
    let sink = context.producer().await?;

    let hold = Hold::new();
    sink.inject_always(Fault::HoldReply(hold.gate()))?;
    let envelopes = few(context);
    let mut all = pin!(sink.deliver_all(&envelopes));
    context.arrivals(&hold, 1, &mut all).await?;
    let counted = observer.counter_by(SENT, ERROR);
    let step = "counted while the reply is held";
    check_eq(step, &BTreeMap::new(), &counted)?;

    hold.release();
    all_succeeded(
        "after the release",
        context.ended("after the release", all).await?,
    )?;
    context.faults()?.clear();
    let expected = BTreeMap::from([(String::new(), envelopes.len() as u64)]);
    let found = observer.counter_by(SENT, ERROR);
    check_eq("counted after the results", &expected, &found)?;

    let mut expected: BTreeMap<String, u64> = BTreeMap::new();
    for row in &context.profile.error_table {
        sink.inject(Fault::Row(row.name.clone()))?;
        let error = sink.deliver_err(&context.envelope()).await?;
        *expected.entry(error.code().to_owned()).or_default() += 1;
    }
    let found = observer.counter_by(SENT, ERROR);
    check_eq("counted by code", &expected, &found)
}

async fn metrics_and_spans_have_their_names(context: &Context<'_>) -> Checked {
    let observer = Observer::default();
    let _metrics = metrics::set_default_local_recorder(observer.metrics());
    let sink = context.producer().await?;
    let listening = observer.listen();

    let mut after_one = 0;
    for number in 0..30 {
        let [tenant, source] = ["tenant", "source"].map(|it| format!("{it}-{number}"));
        let envelope = context.envelope_from(Some(&tenant), &source, "{}");
        sink.deliver_ok(&envelope).await?;
        if number == 0 {
            context.settle().await;
            after_one = observer.series().len();
        }
        let series = observer.series().join("\n");
        for value in [tenant, source, envelope.id().to_string()] {
            let expected = "no id, tenant or source";
            check(
                !series.contains(&value),
                "labels",
                expected,
                "a label with an id, tenant or source",
            )?;
        }
    }

    let series = observer.series();
    check_eq("series after thirty messages", &after_one, &series.len())?;
    drop(listening);
    let text = observer.text();

    if !context.profile.has(Capability::Telemetry) {
        let is_counted = series.iter().any(|series| series.starts_with("messaging_"));
        let seen = "a metric whose name starts with `messaging_`";
        let advised = |failure: Failure| failure.unless_declared("Capability::Telemetry");
        check(!is_counted, "undeclared metrics", "none", seen).map_err(advised)?;
        let is_traced = text.contains("messaging.");
        let seen = "a field whose name contains `messaging.`";
        return check(!is_traced, "undeclared spans", "none", seen).map_err(advised);
    }

    check(after_one > 0, "series", "some", "none")?;
    for field in [
        "messaging.system",
        "messaging.operation.name",
        "messaging.destination.name",
    ] {
        check(
            text.contains(field),
            "span",
            field,
            "no span that contains this text",
        )?;
    }
    let name = sink.destination.name();
    check(
        sink.is_named_in(&text),
        "span",
        name,
        "no span that contains this text",
    )
}

async fn an_outage_does_not_flood_the_log(context: &Context<'_>) -> Checked {
    let row = context.row_of(ErrorClass::Transient)?.name.clone();
    let observer = Observer::default();
    let listening = observer.listen();
    let sink = context.producer().await?;
    sink.deliver_ok(&context.envelope()).await?;
    sink.drain().await?;
    let another = sink.another()?;
    drop(sink);
    check_eq("warnings of a clean run", &0, &observer.warnings().len())?;

    let sink = another;
    sink.inject_always(Fault::Row(row))?;
    let envelopes: Vec<Envelope> = (0..30).map(|_| context.envelope()).collect();
    let answers = sink.deliver_all(&envelopes).await;
    drop(listening);

    let failed = answers.iter().filter(|answer| answer.is_err()).count();
    check_eq("failures", &30, &failed)?;
    let warnings = observer.warnings().len();
    let step = "warnings of thirty failures";
    check(warnings <= 3, step, "at most 3", warnings.to_string())
}

/// A recorder that panics whenever a metric is registered.
#[derive(Debug, Default)]
struct PanickingRecorder {
    panics: AtomicU64,
}

impl PanickingRecorder {
    #[expect(clippy::panic, reason = "it is a recorder that panics")]
    fn panic(&self) -> ! {
        self.panics.fetch_add(1, Ordering::SeqCst);
        panic!("the recorder is broken")
    }
}

impl Recorder for PanickingRecorder {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, _: &Key, _: &Metadata<'_>) -> Counter {
        self.panic()
    }

    fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
        self.panic()
    }

    fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
        self.panic()
    }
}

async fn a_broken_recorder_changes_no_answer(context: &Context<'_>) -> Checked {
    let destination = context.destination().await?;
    let missing = context.missing().await?;
    let recorder = PanickingRecorder::default();
    {
        let _metrics = metrics::set_default_local_recorder(&recorder);
        let _unheard = Panics::listen();
        let sink = context.producer_to(destination.clone())?;
        for answer in sink.deliver_all(&few(context)).await {
            succeeded("deliver", answer)?;
        }
        if let Some(missing) = missing.filter(|_| context.profile.has(Capability::Durable)) {
            let nowhere = context.producer_to(missing)?;
            let error = nowhere.deliver_err(&context.envelope()).await?;
            check_error("a failure", ErrorClass::Config, Outcome::NotStored, &error)?;
        }
        context.settle().await;
        sink.drain().await?;
    }

    if recorder.panics.load(Ordering::SeqCst) == 0 {
        return Err(Failure::of_kit("metrics", "nothing was recorded"));
    }
    context.producer_to(destination)?.all_once().await
}
