//! Cases for a sink that a host builds from its plugin: its kind, key, guarantees and description,
//! and its use in routes.

use std::num::NonZeroUsize;
use std::sync::Arc;

use dispatch_api::message::HeaderForwarding;
use dispatch_api::plugin::Capacity;
use dispatch_api::routes::{NamedSink, RouteTable, TenantRoutes};
use serde_json::{Map, Value};
use tokio::time::Instant;

use super::options::allowed_limit;
use crate::conformance::case::case;
use crate::conformance::context::Context;
use crate::conformance::producer::succeeded;
use crate::conformance::scan::absent;
use crate::conformance::{Capability, Case, Checked, Failure, check, check_eq};

pub(super) const CASES: &[Case] = &[
    case!(
        equal_options_are_one_sink,
        "the kind is a lower-case word, and the sink key depends on the options but not on their \
         order"
    ),
    case!(
        routes_keep_a_sink_of_equal_options,
        "a sink delivers through source and tenant routes, and is not drained when a new route \
         table has a sink with equal options"
    ),
    case!(
        the_sink_promises_what_its_profile_declares,
        "the sink reports the guarantees and limits that its profile and options declare"
    ),
    case!(
        the_description_names_the_destination,
        "a declared description is stable, names protocol, server and destination, and contains \
         no secret"
    ),
];

async fn equal_options_are_one_sink(context: &Context<'_>) -> Checked {
    let plugin = context.plugin();
    let is_word = plugin
        .kind
        .starts_with(|first: char| first.is_ascii_lowercase())
        && !plugin.kind.contains(|c: char| {
            !(c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_' || c == '-')
        });
    check(is_word, "the kind", "a lower-case word", plugin.kind)?;
    let is_line = !plugin.summary.trim().is_empty() && !plugin.summary.contains(char::is_control);
    check(is_line, "the summary", "one line", plugin.summary)?;

    let destination = context.destination().await?;
    let options = context.fixture.options(&destination);
    let first = context.built(&options)?.key;
    let members = options.as_object().into_iter().flatten().rev();
    let reversed: Map<String, Value> = members
        .map(|(key, value)| (key.clone(), value.clone()))
        .collect();
    let again = context.built(&Value::Object(reversed))?.key;
    check(first == again, "equal options", "one key", "two keys")?;

    let mut slower = options;
    slower["timeout_ms"] = 4_321.into();
    let elsewhere = context.named_destination("depot").await?;
    let mut others = vec![slower, context.fixture.options(&elsewhere)];
    let credentials = context.fixture.other_credentials(&destination);
    others.extend(credentials.map(|(options, _)| options));
    for other in &others {
        let key = context.built(other)?.key;
        check(key != first, "other options", "another key", "the same key")?;
    }
    Ok(())
}

fn table(context: &Context<'_>, options: &Value) -> Checked<RouteTable> {
    let named = NamedSink::new("main", context.built_for_routes(options)?);
    let own = NamedSink::new("own", context.built_for_routes(options)?);
    Ok(RouteTable::new()
        .with_source("harbor", [named], HeaderForwarding::Default)
        .with_tenant("quay-8", [own]))
}

async fn deliver_by_route(context: &Context<'_>, routes: &TenantRoutes, tenant: &str) -> Checked {
    let envelope = context.envelope_from(Some(tenant), "harbor", "{}");
    let selection = routes.select("harbor", Some(tenant));
    let selection = selection.ok_or_else(|| Failure::new("select a route", "one", "none"))?;
    check_eq("sinks of the route", &1, &selection.sinks.len())?;
    let headers = Arc::clone(&selection.forward_headers);
    let ctx = context.first_attempt().with_forward_headers(headers);
    let answer = context
        .delivered(&*selection.sinks[0], &envelope, &ctx)
        .await;
    let answer = context.errors.note("deliver", answer);
    succeeded("deliver by a route", answer).map(drop)
}

async fn routes_keep_a_sink_of_equal_options(context: &Context<'_>) -> Checked {
    let sink = context.producer().await?;
    let options = sink.options();
    let routes = TenantRoutes::new(table(context, &options)?);
    let until = || Instant::now() + context.profile.patience();
    for tenant in ["quay-7", "quay-8"] {
        deliver_by_route(context, &routes, tenant).await?;
    }

    let swapped = routes.swap(table(context, &options)?, until());
    let report = context.ended("swap the routes", swapped).await?;
    let step = "sinks drained by a swap to equal options";
    check_eq(step, &0, &report.drained.len())?;
    deliver_by_route(context, &routes, "quay-7").await?;

    let report = context
        .ended("drain the routes", routes.drain(until()))
        .await?;
    check_eq("unanswered deliveries", &0, &report.total().unanswered)?;
    sink.all_once().await
}

async fn the_sink_promises_what_its_profile_declares(context: &Context<'_>) -> Checked {
    let producer = context.producer().await?;
    let (sink, profile) = (&producer.sink, context.profile);
    // The limits and the deduplication scope depend on the sink's options, so a profile
    // does not declare them.
    let mut promised = sink.guarantees();
    promised.timeout = profile.guarantees.timeout;
    promised.dedup_scope = profile.guarantees.dedup_scope;
    promised.capacity = profile.guarantees.capacity;
    promised.inline_max_bytes = profile.guarantees.inline_max_bytes;
    // The cases in `additions` run for each feature that the sink declares. The sink may declare
    // more of these features than the profile does, but not fewer.
    promised.supports_attributes &= profile.guarantees.supports_attributes;
    promised.supports_delay &= profile.guarantees.supports_delay;
    promised.supports_group &= profile.guarantees.supports_group;
    promised.supports_deduplication_id &= profile.guarantees.supports_deduplication_id;
    check_eq("guarantees", &profile.guarantees, &promised)?;
    check_eq("durable()", &profile.guarantees.durable, &sink.durable())?;

    let bounds_itself = profile.has(Capability::Ceilings) || profile.has(Capability::OwnBounds);
    let limits_itself = !matches!(sink.guarantees().capacity, Capacity::Host { .. });
    let step = "whether the capacity is Own or Queue";
    check_eq(step, &bounds_itself, &limits_itself).map_err(|failure| match bounds_itself {
        true => failure,
        false => failure.unless_declared("Capability::Ceilings or Capability::OwnBounds"),
    })?;

    if profile.carries_own_bodies {
        // Such a sink sends every body inline, and never uses a claim check.
        let reported = sink.guarantees().inline_max_bytes;
        return check_eq("inline_max_bytes", &Some(NonZeroUsize::MAX), &reported);
    }

    let mut options = producer.options();
    options["inline_max_bytes"] = 333.into();
    if profile.has(Capability::MessageLimit) {
        let limit = allowed_limit(context, 5_000);
        options["max_message_bytes"] = limit.into();
        let reported = context.built(&options)?.sink.guarantees().max_message_bytes;
        check_eq("max_message_bytes", &Some(limit), &reported)?;
    }
    let reported = context.built(&options)?.sink.guarantees().inline_max_bytes;
    check_eq("inline_max_bytes", &Some(333), &reported.map(usize::from))
}

async fn the_description_names_the_destination(context: &Context<'_>) -> Checked {
    let sink = context.producer().await?;
    let description = sink.sink.describe();
    let step = "the description of another instance";
    check_eq(step, &description, &sink.another()?.sink.describe())?;

    if !context.profile.has(Capability::Description) {
        return check_eq("an undeclared description", &None, &description)
            .map_err(|failure| failure.unless_declared("Capability::Description"));
    }
    let Some(description) = description else {
        return check(false, "describe", "a description", "none");
    };

    let is_whole = !description.protocol.is_empty() && !description.server.is_empty();
    check(
        is_whole,
        "protocol and server",
        "a non-empty protocol and server",
        "an empty protocol or server",
    )?;
    let is_named = sink.is_named_in(&description.address);
    let rule = "an address that contains the destination's name";
    check(
        is_named,
        "the address",
        rule,
        "an address without that name",
    )?;

    let is_clean = !description.server.contains('@');
    let rule = "a server without credentials";
    check(is_clean, "the server", rule, "a server that contains an @")?;
    let secrets = context.fixture.secrets();
    absent("the description", &secrets, &format!("{description:?}"))
}
