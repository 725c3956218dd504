//! Tests the deduplication ids of a hook that is delivered to several sinks.

use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use dispatch_api::dispatch::{MemoryOutbox, UNROUTED};
use dispatch_api::message::{DEFAULT_INLINE_MAX_BYTES, EnvelopeId, Message};
use dispatch_api::plugin::{BuiltSink, DrainReport, Fingerprint, Guarantees};
use dispatch_api::routes::{NamedSink, RouteChange};
use dispatch_api::{DeliveryContext, Envelope, Sink};
use tokio::time::{Instant, sleep};

use super::routing_outbox::{OneShotOutbox, due};
use crate::support::{SECOND, SinkResult, built_from, busy, hook, settings, start, stored, table};

/// The suffixes for a sink identity and a destination, such as `a` and `1`. They must never change.
const A_1: &str = ":sink:0e9c3156ac694b08";
const B_2: &str = ":sink:ce37b5cd602ac27c";
const C_2: &str = ":sink:d564132771a4ef8b";
/// The same with a tenant, which an outbox without unique ids adds.
const ACME_A_1: &str = ":sink:08ba06d81a9c220b";
const ACME_B_2: &str = ":sink:72bd6b650c17e8a0";
const GLOBEX: &str = ":sink:a487d3c3d433aa97";

/// A sink that fails each first attempt, and records the suffix of every deduplication id.
#[derive(Debug)]
struct Broker {
    scope: Option<String>,
    suffixes: Suffixes,
}

#[derive(Clone, Debug, Default)]
struct Suffixes(Arc<Mutex<Vec<String>>>);

#[async_trait]
impl Sink for Broker {
    async fn deliver(&self, hook: &Envelope, ctx: &DeliveryContext) -> SinkResult {
        let id = ctx.deduplication_id(hook.id());
        let message = Message::for_delivery(hook, ctx, DEFAULT_INLINE_MAX_BYTES);
        assert_eq!(message.deduplication_id(), id);
        assert!(!message.encode().contains(":sink:"));
        self.suffixes.0.lock().unwrap().push(id[36..].to_owned());
        match ctx.attempt_number().get() {
            1 => busy(),
            _ => stored(),
        }
    }

    fn guarantees(&self) -> Guarantees {
        let mut guarantees = Guarantees::new(true);
        guarantees.dedup_scope = self
            .scope
            .as_ref()
            .map(|scope| Fingerprint::of([scope.as_bytes()]));
        guarantees
    }

    async fn drain(&self, _: Instant) -> DrainReport {
        DrainReport::default()
    }
}

impl Suffixes {
    fn built(&self, name: &str, scope: Option<&str>) -> BuiltSink {
        let broker = Broker {
            scope: scope.map(str::to_owned),
            suffixes: self.clone(),
        };
        built_from(name, Arc::new(broker))
    }

    fn sink(&self, name: &str, destination: &str, scope: Option<&str>) -> NamedSink {
        NamedSink::new(name, self.built(name, scope)).with_destination(destination)
    }

    /// Waits for the deliveries to finish, then takes the recorded suffixes in sorted order.
    async fn sorted(&self) -> Vec<String> {
        sleep(60 * SECOND).await;
        let mut suffixes = std::mem::take(&mut *self.0.lock().unwrap());
        suffixes.sort();
        suffixes
    }
}

/// A hook whose deduplication id has no suffix for a tenant.
fn untenanted(number: u64) -> Envelope {
    Envelope::new(EnvelopeId::v7(number, &[0; 10]), "github", 0, "{}")
}

/// Returns each suffix twice, once per attempt, in sorted order.
fn twice<const N: usize>(suffixes: [&str; N]) -> Vec<&str> {
    let mut all = suffixes.repeat(2);
    all.sort_unstable();
    all
}

#[tokio::test(start_paused = true)]
async fn only_sinks_that_share_a_scope_get_a_suffix_which_every_attempt_repeats() {
    for (first, second, expected) in [
        (Some("q"), Some("q"), [A_1, B_2]),
        (Some("q"), Some("r"), ["", ""]),
        (Some("q"), None, ["", ""]),
        (None, None, ["", ""]),
    ] {
        let seen = Suffixes::default();
        let sinks = [seen.sink("a", "1", first), seen.sink("b", "2", second)];
        let running = start(MemoryOutbox::new(), settings(), table(sinks));
        running.outbox.push(&untenanted(1), ["a", "b"]);
        assert_eq!(seen.sorted().await, twice(expected));
    }
}

#[tokio::test(start_paused = true)]
async fn a_template_has_the_scope_of_the_tenants_instance() {
    let seen = Suffixes::default();
    let (key, instances) = (seen.built("b", None).key, seen.clone());
    let build = move |tenant: &str| Ok(instances.built(tenant, Some(tenant)));
    let template = NamedSink::per_tenant("b", key, build).with_destination("2");
    let sinks = [seen.sink("a", "1", Some("acme")), template];
    let running = start(MemoryOutbox::new(), settings(), table(sinks));
    for (number, tenant, expected) in [
        (1, "acme", [ACME_A_1, ACME_B_2]),
        (2, "globex", [GLOBEX, GLOBEX]),
    ] {
        running.outbox.push(&hook(number, tenant), ["a", "b"]);
        assert_eq!(seen.sorted().await, twice(expected));
    }
}

#[tokio::test(start_paused = true)]
async fn the_outbox_can_supply_the_identity_and_report_a_move() {
    for (scope, has_moved, expected) in [
        (Some("q"), true, A_1),
        (Some("q"), false, ""),
        (None, true, ""),
    ] {
        let seen = Suffixes::default();
        let outbox = OneShotOutbox::new([due(1, "renamed").with_identity("a".into(), has_moved)]);
        start(
            outbox,
            settings(),
            table([seen.sink("renamed", "1", scope)]),
        );
        assert_eq!(seen.sorted().await, [expected]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_move_at_claim_time_adds_a_suffix_unless_it_is_a_rename_or_the_first_routing() {
    for (stored_for, destination, expected) in [
        ("a", "1", C_2),
        ("a", "2", ""),
        (UNROUTED, "1", ""),
        ("unknown", "2", C_2),
    ] {
        let seen = Suffixes::default();
        let before = table([seen.sink("a", destination, Some("q"))]);
        let running = start(MemoryOutbox::new(), settings(), before);
        sleep(SECOND).await;
        let after = table([seen.sink("c", "2", Some("q"))]);
        drop(running.routes.apply(&RouteChange::set(after)));
        running.outbox.push(&untenanted(1), [stored_for]);
        running.outbox.push(&untenanted(2), ["c"]);
        // A delivery for an unknown sink first waits for it.
        sleep(settings().route_patience).await;
        assert_eq!(seen.sorted().await, twice([expected, ""]), "{stored_for}");
    }
}
