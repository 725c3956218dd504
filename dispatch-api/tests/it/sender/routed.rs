//! What a sender takes from its routes' sinks, and what it spares their callers.

use std::num::NonZeroUsize;
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use dispatch_api::message::Message;
use dispatch_api::plugin::{
    Description, HostServices, Ordering, Problems, Publish, Registry, SinkPlugin,
};
use dispatch_api::routes::{NamedSink, TenantRoutes};
use dispatch_api::{
    DeliveryContext, DrainReport, Envelope, ErrorClass, Guarantees, Outgoing, Sender, Sink,
    SinkError,
};
use futures_util::future::try_join_all;
use metrics_util::debugging::{DebugValue, DebuggingRecorder};
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::built::built;
use crate::support::{
    SECOND, Scripted, SinkResult, access_denied, busy, hook, named, stored, table,
};

fn sender_to(sinks: impl IntoIterator<Item = NamedSink>) -> Sender {
    Sender::for_routes(TenantRoutes::new(table(sinks)), "github")
}

#[derive(Debug)]
struct Slow;

#[derive(Default, serde::Deserialize, schemars::JsonSchema)]
struct NoOptions {}

#[async_trait]
impl Publish for Slow {
    type Options = NoOptions;
    type Record = ();

    fn new(_: NoOptions, _: &HostServices, problems: Problems) -> Result<Self, Problems> {
        problems.into_result(Self)
    }

    fn describe(&self) -> Description {
        Description::new("slow", "localhost", "nowhere")
    }

    fn encode(&self, _: &Message<'_>) -> Result<(), SinkError> {
        Ok(())
    }

    async fn send(&self, (): (), _: Instant) -> SinkResult {
        sleep(SECOND).await;
        stored()
    }
}

#[tokio::test(start_paused = true)]
async fn a_sink_has_the_limit_of_its_option_or_else_of_its_services() {
    static PLUGIN: SinkPlugin = SinkPlugin::of::<Slow>("slow", "");
    let registry = Registry::with([&PLUGIN]).unwrap();

    // The default limit starts at 8, and doubles.
    for (host, option, expected) in [
        (0, None, 16),
        (0, Some(8), 8),
        (1, None, 1),
        (32, None, 32),
        (32, Some(2), 2),
    ] {
        let services = match NonZeroUsize::new(host) {
            Some(limit) => HostServices::new().with_sink_concurrency(limit),
            None => HostServices::new(),
        };
        let table = json!({"kind": "slow", "concurrency": option});
        let sender =
            sender_to([NamedSink::from_table("main", &table, &registry, &services).unwrap()]);

        let start = Instant::now();
        try_join_all((0..64).map(|_| sender.send("x")))
            .await
            .unwrap();

        assert_eq!(
            64 / start.elapsed().as_secs(),
            expected,
            "{host}, {option:?}"
        );
    }
}

/// What a sink has been given.
#[derive(Debug, PartialEq)]
struct Seen {
    has_group: bool,
    has_deduplication_id: bool,
    idempotency_key: String,
}

#[derive(Debug)]
struct Declaring(Guarantees, Mutex<Option<Seen>>);

#[async_trait]
impl Sink for Declaring {
    async fn deliver(&self, hook: &Envelope, ctx: &DeliveryContext) -> SinkResult {
        self.0.check_additions(ctx)?;
        *self.1.lock().unwrap() = Some(Seen {
            has_group: ctx.group().is_some(),
            has_deduplication_id: ctx.has_deduplication_id(),
            idempotency_key: hook.idempotency_key().into_owned(),
        });
        stored()
    }

    fn guarantees(&self) -> Guarantees {
        self.0.clone()
    }

    async fn drain(&self, _: Instant) -> DrainReport {
        DrainReport::default()
    }
}

#[tokio::test(start_paused = true)]
async fn on_routes_every_sink_accepts_a_group_and_a_deduplication_id_but_not_a_delay() {
    let hinted = |it: Outgoing| it.tenant("acme").group("g").deduplication_id("order-1");
    let (order, plain) = (hinted("x".into()), Guarantees::new(true));
    let capable = plain
        .clone()
        .with_group_support(true)
        .with_deduplication_id_support(true);
    let seen = |has_hints, key: &str| {
        Ok(Seen {
            has_group: has_hints,
            has_deduplication_id: has_hints,
            idempotency_key: key.to_owned(),
        })
    };
    let unsupported = || Err(("Unsupported", ErrorClass::Config));
    let with_event_id = hinted(hook(1, "acme").with_dedupe_key("own").into());

    for (guarantees, message, expected) in [
        (&capable, order.clone(), seen(true, "acme:github:order-1")),
        (&plain, order.clone(), seen(false, "acme:github:order-1")),
        (&plain, with_event_id, seen(false, "acme:github:own")),
        (&plain, order.clone().delay(SECOND), unsupported()),
        (
            &plain.clone().with_ordering(Ordering::PerKey),
            order.clone(),
            unsupported(),
        ),
        (
            &plain,
            order.clone().group("a b"),
            Err(("InvalidGroupId", ErrorClass::Permanent)),
        ),
    ] {
        let sink = Arc::new(Declaring(guarantees.clone(), Mutex::default()));
        let routed = NamedSink::new("main", built(Arc::<Declaring>::clone(&sink), &json!(1), ""));

        let sent = sender_to([routed]).send(message).await;

        let sent = sent.as_ref().map_err(|error| (error.code(), error.class()));
        assert_eq!(
            sent.map(|_| sink.1.lock().unwrap().take().unwrap()),
            expected
        );
    }

    let crowded = Scripted::new(|_| (SECOND, Err(SinkError::permanent("TooManyAttributes", ""))));
    let error = sender_to([named("main", &crowded)])
        .send("x")
        .await
        .unwrap_err();
    assert_eq!(error.class(), ErrorClass::Config);

    // The caller of a single sink has chosen that sink.
    let error = Sender::new(Declaring(plain, Mutex::default()))
        .send(order)
        .await
        .unwrap_err();
    assert_eq!(
        (error.code(), error.class()),
        ("Unsupported", ErrorClass::Permanent)
    );
}

#[tokio::test(start_paused = true)]
async fn final_results_are_counted_by_sink_and_code() {
    let recorder = DebuggingRecorder::new();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let flaky = Scripted::new(|call| (SECOND, if call.attempt == 1 { busy() } else { stored() }));
    let denied = Scripted::new(|_| (SECOND, access_denied()));
    let routes = table([named("flaky", &flaky)])
        .with_tenant("both", [named("flaky", &flaky), named("denied", &denied)])
        .with_tenant("none", []);
    let sender = Sender::for_routes(TenantRoutes::new(routes), "github");

    let message = Outgoing::text("x");
    for message in [
        message.clone(),
        message.clone(),
        message.clone().tenant("both"),
        message.clone().tenant("none"),
        message.delay(SECOND),
    ] {
        let _ = sender.send(message).await;
    }

    let mut counted = Vec::new();
    for (key, _, _, value) in recorder.snapshotter().snapshot().into_vec() {
        if let ("ankusa_sender_results_total", DebugValue::Counter(count)) =
            (key.key().name(), value)
        {
            let labels = Vec::from_iter(key.key().labels().map(|it| it.value()));
            counted.push(format!("{} {count}", labels.join("/")));
        }
    }
    counted.sort();
    let expected = [
        "/NoRoute 1",
        "denied/AccessDenied 1",
        "flaky/ 3",
        "flaky/Unsupported 1",
    ];
    assert_eq!(counted, expected);
}
