//! The statements that have a file each.
//!
//! A name in braces stands for a constant of the stored format. It becomes a literal, because a partial
//! index does not match a parameter.

use std::fmt::Display;
use std::sync::LazyLock;

use dispatch_api::dispatch::UNROUTED;

use crate::activity::Kind;
use crate::model::{BLOCKED, DeliveryState, Origin, TRIAL_IDS};
use crate::store::sql::COUNTS_DELIVERIES;
use crate::tenant::sql::{hook_tenant, lane_tenant};

/// A hook's sequence number is the time in milliseconds, followed by a counter of this width.
pub(super) const COUNTER_BITS: u32 = 20;

macro_rules! statements {
    ($($name:ident: $($text:expr),+;)*) => {$(
        pub(super) static $name: LazyLock<String> = LazyLock::new(|| expand(concat!($($text),+)));
    )*};
}

statements! {
    ADD_TARGETS: include_str!("add_targets.sql");
    BLOCK_KEYS: include_str!("block_keys.sql");
    CHANGED_LANES: include_str!("changed_lanes.sql");
    ENTER_KEYS: include_str!("enter_keys.sql");
    ERASE_ENQUEUED: include_str!("erase_enqueued.sql");
    EXHAUST_KEYS: include_str!("exhaust_keys.sql");
    EXPIRE_CHANGES: include_str!("expire_changes.sql");
    FOLD_TALLIES: include_str!("fold_tallies.sql");
    INSERT: include_str!("insert.sql");
    LANES: include_str!("lanes.sql");
    LAST_ENQUEUED: include_str!("last_enqueued.sql");
    MEASURE_HOOKS: include_str!("measure_hooks.sql");
    MOVE: include_str!("move.sql");
    NEWEST: include_str!("newest.sql");
    OLDEST: include_str!("oldest.sql");
    OWN: include_str!("own.sql");
    PARK_KEYS: include_str!("park_keys.sql");
    RECENT: include_str!("recent.sql");
    RECONCILE: include_str!("reconcile.sql");
    RELEASE_KEYS: include_str!("release_keys.sql");
    RELEASE_UNORDERED: include_str!("release_unordered.sql");
    REMOVE_NODE: include_str!("remove_node.sql");
    REQUEUE: include_str!("requeue.sql");
    RESTORE_LAST_HOUR: include_str!("restore_last_hour.sql");
    SETTLE: include_str!("settle.sql");
    SETTLE_DELIVERED: include_str!("settle_delivered.sql");
    TAKE: include_str!("take.sql");
    TALLIES: include_str!("tallies.sql");

    // The first line tells these two apart in `pg_stat_activity`.
    CLAIM: "-- Claims due deliveries.\n", include_str!("starts.sql"), include_str!("claim.sql");
    NEXT: "-- Finds the next delivery of each lane.\n", include_str!("starts.sql"), include_str!("next.sql");
}

fn expand(text: &str) -> String {
    let constants: &[(&str, &dyn Display)] = &[
        ("{Pending}", &DeliveryState::Pending),
        ("{Delivered}", &DeliveryState::Delivered),
        ("{Dead}", &DeliveryState::Dead),
        ("{Discarded}", &DeliveryState::Discarded),
        ("{Moved}", &Origin::Moved),
        ("{Directed}", &Origin::Directed),
        ("{Returned}", &Origin::Returned),
        ("{Total}", &(Kind::Total as i64)),
        ("{SinkByMinute}", &(Kind::SinkByMinute as i64)),
        ("{SinkByHour}", &(Kind::SinkByHour as i64)),
        ("{BLOCKED}", &BLOCKED),
        ("{COUNTER_BITS}", &COUNTER_BITS),
        ("{COUNTS_DELIVERIES}", &COUNTS_DELIVERIES),
        ("{TRIAL_IDS.0}", &TRIAL_IDS.0),
        ("{TRIAL_IDS.1}", &TRIAL_IDS.1),
        ("{UNROUTED}", &UNROUTED),
        ("{hook_tenant(tenant)}", &hook_tenant("tenant")),
        ("{lane_tenant(tenant)}", &lane_tenant("tenant")),
        ("{lane_tenant(l.tenant)}", &lane_tenant("l.tenant")),
    ];
    let mut text = text.to_owned();
    for (name, value) in constants {
        text = text.replace(name, &value.to_string());
    }
    text
}
