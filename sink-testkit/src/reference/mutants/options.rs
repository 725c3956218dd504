//! Sink mutants with defects in their options, their schema, or the properties that they report.

use dispatch_api::plugin::{Capacity, Fingerprint, Ordering, Problems, SinkPlugin};
use serde_json::{Map, Value, json};

use super::plugin::{build, world};
use super::{Mutant, Seam};
use crate::reference::config::ReferenceConfig;
use crate::reference::mode::Mode;

const SUMMARY: &str = "the reference broker, in memory";

const fn with_schema(schema: fn() -> Value) -> SinkPlugin {
    SinkPlugin::new("reference", SUMMARY, schema, build)
}

static WITH_UNPARSED_OPTION: SinkPlugin = with_schema(|| {
    changed_schema(|options| {
        let retries = json!({"type": "boolean", "description": "Whether to retry."});
        options.insert("retries".to_owned(), retries);
    })
});

static WITH_UNMARKED_SECRET: SinkPlugin =
    with_schema(|| changed_schema(|options| options["secret"]["writeOnly"] = false.into()));

static WITH_INVALID_KIND: SinkPlugin =
    SinkPlugin::new("Reference Broker", SUMMARY, ReferenceConfig::schema, build);

static WITH_UNSTABLE_FINGERPRINT: SinkPlugin = with_schema(ReferenceConfig::schema)
    .with_credentials(|options, services| {
        let name = options["destination"].as_str().unwrap_or_default();
        let stored = world(services).map_or(0, |world| world.broker.stored(name).len());
        Fingerprint::of([&stored.to_be_bytes()[..]])
    });

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant::new(
        "ignores unknown keys in a nested table",
        "wrong_options_are_refused_at_their_place",
        "an unknown key at link.nobodys_key: expected the options to be rejected",
        Seam::Options(|options| {
            if let Some(Value::Object(link)) = options.get_mut("link") {
                link.remove("nobodys_key");
            }
        }),
    ),
    Mutant::new(
        "reports a missing key without naming it",
        "wrong_options_are_refused_at_their_place",
        "expected a problem at destination",
        Seam::Problem(|_, path, text| match text.contains("missing") {
            true => (String::new(), "the options are incomplete".to_owned()),
            false => (path, text),
        }),
    ),
    Mutant::new(
        "rejects a number that equals its maximum",
        "wrong_options_are_refused_at_their_place",
        "timeout_ms = 300000: expected it is accepted",
        Seam::Options(|options| {
            if options.get("timeout_ms") == Some(&json!(300_000)) {
                options.insert("timeout_ms".to_owned(), 300_001.into());
            }
        }),
    ),
    Mutant::new(
        "ignores an unknown unit of time",
        "wrong_options_are_refused_at_their_place",
        "a wrong value at timeout_ms: expected the options to be rejected",
        Seam::Options(|options| {
            if options.get("timeout_ms") == Some(&json!("5 parsecs")) {
                options.insert("timeout_ms".to_owned(), 5_000.into());
            }
        }),
    ),
    Mutant::new(
        "quotes the value that it rejects",
        "wrong_options_are_refused_at_their_place",
        "expected no value of the options",
        Seam::Problem(|options, path, text| {
            let found = options.get(&path).cloned().unwrap_or_default();
            (path, format!("{text}, found {found}"))
        }),
    ),
    Mutant::new(
        "reports only the first problem",
        "all_problems_are_told_at_once",
        "many problems: expected all of them at once",
        Seam::Build(|options, _, honest| {
            honest(options).map_err(|problems| {
                let mut first = Problems::new();
                for problem in problems.iter().take(1) {
                    first.add(problem.path.clone(), problem.text.clone());
                }
                first
            })
        }),
    ),
    Mutant::new(
        "ignores one of two conflicting options",
        "options_in_conflict_are_refused",
        "batch_linger_ms beside batch: expected the options to be rejected",
        Seam::Options(|options| {
            if options.get("batch") == Some(&json!(false)) {
                options.remove("batch_linger_ms");
            }
        }),
    ),
    Mutant::new(
        "needs a runtime to build",
        "a_sink_is_built_without_a_network",
        "there is no runtime",
        Seam::Build(
            |options, _, honest| match tokio::runtime::Handle::try_current() {
                Ok(_) => honest(options),
                Err(_) => Err(problem("", "there is no runtime")),
            },
        ),
    ),
    Mutant::new(
        "has an option in its schema that the parser does not know",
        "the_schema_is_that_of_the_parser",
        "the parser: expected the option retries",
        Seam::Plugin(&WITH_UNPARSED_OPTION),
    ),
    Mutant::new(
        "does not mark its secret as writeOnly",
        "the_schema_is_that_of_the_parser",
        "secret marked writeOnly",
        Seam::Plugin(&WITH_UNMARKED_SECRET),
    ),
    // Properties that the host sees.
    Mutant::new(
        "has a kind that is not a lower-case word",
        "equal_options_are_one_sink",
        "the kind: expected a lower-case word",
        Seam::Plugin(&WITH_INVALID_KIND),
    ),
    Mutant::new(
        "changes its credentials fingerprint after every delivery",
        "routes_keep_a_sink_of_equal_options",
        "sinks drained by a swap to equal options",
        Seam::Plugin(&WITH_UNSTABLE_FINGERPRINT),
    ),
    Mutant::new(
        "declares an ordering that the destination does not provide",
        "the_sink_promises_what_its_profile_declares",
        "guarantees: expected",
        Seam::Properties(|_, properties| {
            properties.guarantees = properties
                .guarantees
                .clone()
                .with_ordering(Ordering::PerKey);
        }),
    )
    .in_mode(Mode::PlainBatched),
    Mutant::new(
        "returns false from durable() although its guarantees are durable",
        "the_sink_promises_what_its_profile_declares",
        "durable()",
        Seam::Properties(|_, properties| properties.durable = false),
    ),
    Mutant::new(
        "limits its own concurrency, but declares Capacity::Host",
        "the_sink_promises_what_its_profile_declares",
        "whether the capacity is Own or Queue: expected true",
        Seam::Properties(|_, properties| {
            properties.guarantees.capacity = Capacity::Host { default: None }
        }),
    ),
    Mutant::new(
        "does not report the configured inline_max_bytes",
        "the_sink_promises_what_its_profile_declares",
        "inline_max_bytes: expected Some(333)",
        Seam::Properties(|_, properties| properties.guarantees.inline_max_bytes = None),
    ),
    Mutant::new(
        "describes the wrong destination",
        "the_description_names_the_destination",
        "the address: expected",
        Seam::Properties(|_, properties| {
            if let Some(description) = &mut properties.description {
                "default".clone_into(&mut description.address);
            }
        }),
    ),
    Mutant::new(
        "quotes the address that it rejects",
        "credentials_in_an_address_are_told_nowhere",
        "an address with credentials: expected no secret and no payload; observed one, in plain text",
        Seam::Problem(|options, path, text| (path, format!("{text}: {}", options["link"]["host"]))),
    ),
];

fn changed_schema(change: impl FnOnce(&mut Map<String, Value>)) -> Value {
    let mut schema = ReferenceConfig::schema();
    if let Some(options) = schema["properties"].as_object_mut() {
        change(options);
    }
    schema
}

fn problem(path: &str, text: &str) -> Problems {
    let mut problems = Problems::new();
    problems.add(path, text);
    problems
}
