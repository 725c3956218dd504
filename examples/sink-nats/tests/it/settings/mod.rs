//! Runs one scenario on a real server for each setting of a stream or consumer in a table.

mod broker;
mod row;
mod scenario;
mod table;
mod warnings;

use std::io::{Write as _, stderr};

use futures_util::{StreamExt as _, stream};
use tokio::time::Instant;

use self::broker::Broker;
use crate::support::soon;
use crate::test_size::sized;

/// Each row has its own server, and mostly waits.
const CONCURRENCY: usize = 4;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs nats-server"]
async fn no_setting_loses_a_message_without_a_warning() {
    warnings::capture();
    let mut rows = table::rows();
    rows.extend(sized(Vec::new(), table::slow_rows()));

    let broker = Broker::start().await;
    let (rows, unsupported): (Vec<_>, Vec<_>) = rows
        .into_iter()
        .partition(|row| broker.is_at_least(row.since));
    for row in unsupported {
        // The harness would hide the output of `eprintln!`.
        let line = format!(
            "== SKIPPED: row {} needs nats-server 2.{}\n",
            row.name, row.since
        );
        stderr().write_all(line.as_bytes()).unwrap();
    }

    let runs = stream::iter(rows).map(async |row| {
        let (name, began) = (row.name, Instant::now());
        let result = tokio::spawn(soon(scenario::run(row))).await;
        println!("{name} took {:.1?}", began.elapsed());
        result.err().map(|error| format!("{name}: {error}"))
    });
    let results: Vec<_> = runs.buffer_unordered(CONCURRENCY).collect().await;
    let failures: Vec<_> = results.into_iter().flatten().collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
