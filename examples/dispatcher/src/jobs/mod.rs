//! The table of background jobs: how often each runs, on which nodes, and how its failure is reported.
//!
//! The module named above a group does the work, with a [`Runner`] for each job. Replays, moves of a
//! backlog and notifications are not listed, because their work determines when they run.

#![cfg_attr(
    not(feature = "postgres"),
    allow(dead_code, reason = "some jobs serve only PostgreSQL")
)]

mod runner;

use std::time::Duration;

use self::runner::Failure::{Logged, Step};
use self::runner::Nodes::{All, Leader, LeaderUnlessFaulty};
use self::runner::Pace::{Batches, Exact, Jittered, Throttled};
pub(crate) use self::runner::{Host, Job, Runner, whole};

macro_rules! jobs {
    ($($name:ident: $ms:literal, $nodes:expr, $pace:expr, $failure:expr;)*) => {$(
        pub(crate) const $name: Job = Job {
            interval: Duration::from_millis($ms),
            runs_on: $nodes,
            pace: $pace,
            failure: $failure,
        };
    )*};
}

jobs! {
    // Name             Interval (ms), nodes, pace, failure

    // `store::monitor`, in `serve`
    RECORD_ACTIVITY:     1_000, All, Jittered, Step("activity");
    CLOSE_BREAKERS:      1_000, All, Jittered, Logged("cannot read which tenants have pending deliveries");
    EXTEND_INDEX:        1_000, LeaderUnlessFaulty, Batches(1), Step("search_index");
    EXPIRE_ACTIVITY:    60_000, LeaderUnlessFaulty, Jittered, Step("activity");

    // `reload::feed`, in `serve`
    FOLLOW_CONFIG:         250, All, Exact, Logged("cannot apply stored tenants and sources");
    REPAIR_CONFIG:       5_000, All, Exact, Logged("cannot retry broken tenants and sources");
    RESUME_ERASURES:     5_000, Leader, Exact, Logged("cannot continue the unfinished erasures");

    // `reload::edits`, in `serve`
    CHECK_FILE:          1_000, All, Exact, Logged("cannot check the configuration file");

    // `claim_check::gc`, in `serve`
    EXPIRE_BODIES:       1_000, All, Jittered, Logged("cannot read which bodies have expired");
    SHORTEN_BODIES:      1_000, Leader, Batches(1), Logged("cannot apply store.keep to stored bodies");

    // `claim_check::space`
    MEASURE_BODIES:      1_000, All, Throttled, Step("disk");
    CONVERT_STORE:       2_000, All, Exact, Step("disk");

    // `store::sqlite::maintenance`, on the writer thread
    SHRINK_WAL:          1_000, All, Exact, Step("checkpoint");
    RELEASE_PAGES:       1_000, All, Batches(1), Step("disk");
    CHECK_DISK:          1_000, All, Exact, Step("disk");
    RECORD_GAUGES:       1_000, All, Exact, Step("quarantine"); // Only its gauges can fail.
    SWEEP_HOOKS:         1_000, All, Batches(1), Step("hooks");
    SWEEP_KEYS:          1_000, All, Batches(1), Step("dedupe_keys");
    SWEEP_QUARANTINE:    1_000, All, Batches(1), Step("quarantine");
    SCAN_BACKLOG:        1_000, All, Batches(1), Step("backlog");
    READ_BACKLOG:          250, All, Exact, Step("backlog");

    // `store::postgres::tasks`
    RENEW_LEASE:         3_000, All, Jittered, Logged("the database is unavailable: no hooks are stored or delivered");
    RECOVER_NODES:         750, All, Jittered, Logged("cannot release the deliveries of dead nodes");
    RELEASE_PRECLAIMS:     750, All, Jittered, Logged("cannot release the deliveries that this node is not sending");
    POLL_PAUSES:           750, All, Jittered, Logged("cannot read which sinks are paused");
    POLL_STATS:            750, All, Throttled, Logged("cannot read the store's statistics");
    POLL_LANES:            750, All, Throttled, Logged("cannot poll for pending deliveries");
    POLL_BACKLOG:          250, All, Throttled, Logged("cannot read the tenants' backlog sizes");
    ROTATE_KEY:          3_000, Leader, Jittered, Logged("the encryption of stored secrets is not complete");
    EXPIRE_CHANGES:     60_000, Leader, Batches(4), Step("lane_changes");
    FOLD_TALLIES:        5_000, Leader, Batches(4), Step("stats");
    MEASURE_BACKLOG:     5_000, Leader, Batches(4), Step("backlog");
    EXPIRE_QUARANTINE:   5_000, Leader, Batches(4), Step("quarantine");
    EXPIRE_KEYS:         5_000, Leader, Batches(4), Step("dedupe_keys");
    EXPIRE_REPORTS:      5_000, Leader, Batches(4), Step("breakers");
    EXPIRE_LEDGER:       5_000, Leader, Batches(4), Step("hooks");
    EXPIRE_HOOKS:        5_000, Leader, Batches(4), Step("hooks");
    LIMIT_SIZE:          5_000, Leader, Batches(4), Step("size");
    DROP_PARTITIONS:     5_000, Leader, Batches(4), Step("partitions");

    // `store::postgres::inbox`, and sooner after a notification
    DRAIN_INBOX:           750, All, Jittered, Step("inbox");

    // `store::postgres::reports`, in `serve`
    EXCHANGE_REPORTS:      400, All, Exact, Logged("cannot exchange reports with the other nodes");
}
