//! The settings and topologies.

use serde_json::json;

use super::row::{By, Event, Filters, Row, row};

/// JetStream's durations are in nanoseconds.
const SECOND: u64 = 1_000_000_000;

pub(super) fn rows() -> Vec<Row> {
    [streams(), dead_letters(), copies(), consumers()]
        .into_iter()
        .flatten()
        .collect()
}

fn streams() -> Vec<Row> {
    vec![
        row("defaults"),
        row("work_queue")
            .stream(json!({"retention": "workqueue"}))
            .filters(Filters::Disjoint),
        row("interest").stream(json!({"retention": "interest"})),
        row("interest_without_consumers")
            .stream(json!({"retention": "interest"}))
            .event(Event::SendsPrecedeConsumers)
            .discards(By::Sink, "interest"),
        row("max_msgs")
            .stream(json!({"max_msgs": 4}))
            .discards(By::Both, "max_msgs"),
        row("max_bytes")
            .stream(json!({"max_bytes": 2_000}))
            .discards(By::Both, "max_bytes"),
        row("max_msgs_per_subject")
            .stream(json!({"max_msgs_per_subject": 2}))
            .discards(By::Both, "max_msgs_per_subject"),
        row("max_age")
            .stream(json!({"max_age": SECOND / 10}))
            .discards(By::Both, "max_age"),
        row("memory")
            .stream(json!({"storage": "memory"}))
            .warns(By::Both, "memory"),
        row("discard_new")
            .stream(json!({"max_msgs": 4, "discard": "new"}))
            .rejects("StreamFull"),
        row("discard_new_per_subject")
            .stream(json!({
                "max_msgs_per_subject": 4, "discard": "new", "discard_new_per_subject": true,
            }))
            .rejects("StreamFull"),
        row("max_msg_size")
            .stream(json!({"max_msg_size": 10}))
            .rejects("MessageTooLarge"),
        row("counters")
            .since(12)
            .stream(json!({"allow_msg_counter": true}))
            .rejects("StreamError"),
        row("transform")
            .since(10)
            .stream(json!({"subject_transform": {"src": "hooks.>", "dest": "stored.>"}})),
        row("republish").stream(json!({"republish": {"src": "hooks.>", "dest": "seen.>"}})),
        row("rollup").stream(json!({"allow_rollup_hdrs": true})),
        row("compression")
            .since(10)
            .stream(json!({"compression": "s2"})),
        row("first_seq")
            .since(10)
            .stream(json!({"first_seq": 1_000})),
        row("deny").stream(json!({"deny_delete": true, "deny_purge": true})),
        row("direct").stream(json!({"allow_direct": true})),
        row("delete_markers")
            .since(11)
            .stream(json!({
                "max_age": SECOND / 10, "allow_msg_ttl": true, "subject_delete_marker_ttl": SECOND,
            }))
            .discards(By::Both, "max_age"),
    ]
}

fn dead_letters() -> Vec<Row> {
    vec![
        row("duplicate_window").dead(json!({"duplicate_window": 3_600 * SECOND})),
        row("dead_interest")
            .dead(json!({"retention": "interest"}))
            .discards(By::Source, "interest"),
        row("dead_per_subject")
            .dead(json!({"max_msgs_per_subject": 1, "discard": "new"}))
            .discards(By::Source, "max_msgs_per_subject"),
        row("dead_full")
            .dead(json!({"max_msgs": 1, "discard": "new"}))
            .stalls("StreamFull"),
        row("shared").without_dead_stream().filters(Filters::Same),
        row("shared_interest")
            .stream(json!({"retention": "interest"}))
            .without_dead_stream()
            .filters(Filters::Same)
            .discards(By::Source, "interest"),
        row("shared_work_queue")
            .stream(json!({"retention": "workqueue"}))
            .without_dead_stream()
            .filters(Filters::Disjoint),
        row("shared_full_work_queue")
            .stream(json!({"retention": "workqueue", "max_msgs": 12}))
            .without_dead_stream()
            .filters(Filters::Disjoint)
            .discards(By::Both, "max_msgs"),
    ]
}

fn copies() -> Vec<Row> {
    let mirror = || json!({"mirror": {"name": "HOOKS"}});
    vec![
        row("mirror").copy(mirror()),
        row("mirror_of_dead_letters")
            .copy(mirror())
            .without_dead_stream()
            .warns(By::Source, "mirror"),
        row("mirror_with_filtered_consumers")
            .copy(mirror())
            .without_dead_stream()
            .filters(Filters::Same),
        row("filtered_source")
            .copy(json!({"sources": [{"name": "HOOKS", "filter_subject": "hooks.a"}]}))
            .without_dead_stream(),
        row("source_of_dead_letters")
            .copy(json!({"sources": [{"name": "HOOKS"}, {"name": "DEAD"}]}))
            .warns(By::Source, "sources"),
    ]
}

fn consumers() -> Vec<Row> {
    vec![
        row("headers_only")
            .stream(json!({"retention": "workqueue"}))
            .filters(Filters::Disjoint)
            .consumer(json!({"headers_only": true, "filter_subject": "hooks.a"}))
            .discards(By::Source, "headers_only"),
        row("late_max_deliver")
            .since(10)
            .event(Event::MaxDeliverIsSet)
            .discards(By::Source, "max_deliver"),
        row("paused")
            .since(11)
            .consumer(json!({"pause_until": "2200-01-01T00:00:00Z"}))
            .stalls("MessagesWithheld"),
        row("priority_groups")
            .since(11)
            .consumer(json!({"priority_groups": ["jobs"], "priority_policy": "overflow"}))
            .stalls("Priority Group"),
        row("filter_subjects")
            .since(10)
            .consumer(json!({"filter_subjects": ["hooks.a", "hooks.b"]})),
        row("backoff")
            .since(11)
            .consumer(json!({"backoff": [30 * SECOND, 60 * SECOND]})),
        row("pull_limits")
            .consumer(json!({"max_batch": 1, "max_expires": SECOND / 20, "max_waiting": 1})),
        row("consumer_in_memory").consumer(json!({"mem_storage": true})),
        row("sampling").consumer(json!({"sample_freq": "100%"})),
    ]
}

/// The rows that wait for seconds.
pub(super) fn slow_rows() -> Vec<Row> {
    vec![
        row("no_ack")
            .stream(json!({"no_ack": true}))
            .rejects("Timeout"),
        row("replay")
            .consumer(json!({"replay_policy": "original"}))
            .event(Event::SendsAreSpread),
        row("inactive_threshold")
            .stream(json!({"retention": "interest"}))
            .filters(Filters::Disjoint)
            .consumer(json!({
                "inactive_threshold": 10 * SECOND, "ack_wait": 10 * SECOND,
                "filter_subject": "hooks.a",
            }))
            .event(Event::ConsumerExpires)
            .discards(By::Source, "inactive_threshold"),
    ]
}
