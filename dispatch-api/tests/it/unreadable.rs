//! A body that a filter cannot read reaches no sink that has such a filter.

use std::sync::Arc;

use dispatch_api::dispatch::{End, MemoryOutbox, UNROUTED};
use dispatch_api::filter::Filter;
use dispatch_api::message::EnvelopeId;
use dispatch_api::routes::{DeliverError, RouteChange, RouteTable, TenantRoutes, UNREADABLE};
use dispatch_api::{Envelope, Sender};
use serde_json::json;
use tokio::time::sleep;

use crate::support::{Running, SECOND, Scripted, named, settings, start, stored, table};

const LATIN_1: &[u8] = b"{\"account\":\"acme\",\"name\":\"M\xfcller\"}";
const SINKS: [&str; 3] = ["acme", "globex", "archive"];

#[derive(Clone, Copy, Debug)]
enum Entrance {
    Sender,
    Direct,
    /// An outbox has the hook's routed sinks.
    Routed,
    /// An outbox has the hook at this sink.
    StoredFor(&'static str),
}

struct Sinks([Arc<Scripted>; 3]);

impl Sinks {
    fn new() -> Self {
        Self(SINKS.map(|_| Scripted::new(|_| (SECOND, stored()))))
    }

    /// The sink of each customer filters on this field. The archive takes everything.
    fn table(&self, field: &str) -> RouteTable {
        table(SINKS.into_iter().zip(&self.0).map(|(name, sink)| {
            let filter = Filter::parse(&json!({field: name})).unwrap();
            match name {
                "archive" => named(name, sink),
                _ => named(name, sink).with_filter(filter),
            }
        }))
    }

    fn reached(&self) -> Vec<&str> {
        let sinks = SINKS.into_iter().zip(&self.0);
        let calls = sinks.flat_map(|(name, sink)| vec![name; sink.calls().len()]);
        calls.collect()
    }
}

fn hook(body: &'static [u8]) -> Envelope {
    Envelope::new(EnvelopeId::v7(1, &[0; 10]), "github", 1, body).with_tenant("acme")
}

async fn first_dead_letter(running: &Running) -> Option<String> {
    sleep(5 * SECOND).await;
    assert!(running.outbox.is_empty());
    let code = |end| match end {
        End::Dead(error) => error.code().to_owned(),
        other => format!("{other:?}"),
    };
    running.outbox.take_dead().pop().map(|it| code(it.end))
}

/// Returns the code of the hook's error, if it has one.
async fn send(entrance: Entrance, table: RouteTable, hook: Envelope) -> Option<String> {
    let sinks = match entrance {
        Entrance::Sender => {
            let sender = Sender::for_routes(TenantRoutes::new(table), "github");
            return sender.send(hook).await.err().map(|it| it.code().to_owned());
        }
        Entrance::Direct => {
            return match TenantRoutes::new(table).deliver(&hook).await.err()? {
                DeliverError::Failed { errors, .. } => Some(errors["globex"].code().to_owned()),
                other => Some(other.to_string()),
            };
        }
        Entrance::Routed => None,
        Entrance::StoredFor(sink) => Some(vec![sink.into()]),
    };

    let running = start(MemoryOutbox::new(), settings(), table_with_old_sink());
    drop(running.routes.apply(&RouteChange::set(table)));
    let sinks = sinks.unwrap_or_else(|| running.routes.route(&hook).unwrap().sinks);
    running.outbox.push(&hook, sinks);
    first_dead_letter(&running).await
}

fn table_with_old_sink() -> RouteTable {
    table([named("old", &Scripted::new(|_| (SECOND, stored())))])
}

#[tokio::test(start_paused = true)]
async fn an_undecided_sink_gets_the_hook_only_if_its_source_says_so() {
    let unreadable = Some("UnreadableBody");
    let cases: [(&[u8], bool, &[&str], _); 6] = [
        (LATIN_1, false, &["archive"], unreadable),
        (
            br#"{"n":NaN,"account":"acme"}"#,
            false,
            &["archive"],
            unreadable,
        ),
        (
            b"{\"account\":\"acme\",\"a\":\"\t\"}",
            false,
            &["archive"],
            unreadable,
        ),
        (br#"{"account":"acme"}"#, false, &["acme", "archive"], None),
        (br#"{"account":"acme"}"#, true, &["acme", "archive"], None),
        (LATIN_1, true, &SINKS, None),
    ];
    let entrances = [
        Entrance::Sender,
        Entrance::Direct,
        Entrance::Routed,
        Entrance::StoredFor(UNROUTED),
        Entrance::StoredFor("old"),
    ];

    for entrance in entrances {
        for (body, is_delivered, reached, code) in cases {
            let sinks = Sinks::new();
            let mut table = sinks.table("json.account");
            if is_delivered {
                table = table.with_unreadable_delivered("github");
            }

            let result = send(entrance, table, hook(body)).await;

            let case = format!("{entrance:?}, {}", body.escape_ascii());
            assert_eq!(result.as_deref(), code, "{case}");
            assert_eq!(sinks.reached(), reached, "{case}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_requeued_dead_letter_follows_the_corrected_filters() {
    let sinks = Sinks::new();
    let running = start(MemoryOutbox::new(), settings(), sinks.table("json.account"));

    running.outbox.push(&hook(LATIN_1), [UNREADABLE]);
    assert_eq!(first_dead_letter(&running).await.unwrap(), "UnreadableBody");

    let corrected = RouteChange::set(sinks.table("tenant"));
    drop(running.routes.apply(&corrected));
    running.outbox.push(&hook(LATIN_1), [UNREADABLE]);
    assert_eq!(first_dead_letter(&running).await, None);
    assert_eq!(sinks.reached(), ["acme"]);
}
