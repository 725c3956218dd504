//! Configures and starts Bento.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

use super::destination::Destination;
use super::plan::Protocol;
use super::program::{Program, free_addr};
use super::traffic::path;
use crate::Failure;
use crate::client::{KEY_ID, REGION, SECRET, endpoint};

/// Bento's default.
const DEFAULT_IN_FLIGHT: usize = 64;
const SQS_BATCH: u32 = 10;
/// The most SQS batches that the default of 64 senders can fill.
const BUFFER_BATCH: u32 = 6 * SQS_BATCH;
const BATCH_PERIOD: &str = "5ms";

/// Enough that no sender waits for a request slot.
pub(super) fn max_in_flight(senders: usize) -> usize {
    senders.max(DEFAULT_IN_FLIGHT)
}

/// Starts Bento, with an SQLite buffer in the file `buffer` if there is one.
pub(super) fn start(
    bento: &Path,
    directory: &Path,
    destination: &Destination,
    senders: usize,
    buffer: Option<&Path>,
) -> Result<Program, Failure> {
    let addr = free_addr()?;
    let mut config = json!({
        "http": { "enabled": false },
        "metrics": { "none": {} },
        "input": { "http_server": { "address": addr.to_string(), "path": path(0).to_string() } },
        "output": output(destination, max_in_flight(senders)),
    });
    if let Some(path) = buffer {
        // Bento's manual recommends batches for this buffer. They make it several times faster.
        let policy = json!({ "count": BUFFER_BATCH, "period": BATCH_PERIOD });
        config["input"] = json!({ "batched": { "child": config["input"], "policy": policy } });
        let size = match destination.protocol {
            Protocol::Sqs => SQS_BATCH,
            Protocol::Http => 1,
        };
        let split = json!({ "split": { "size": size } });
        config["buffer"] = json!({ "sqlite": { "path": path, "post_processors": [split] } });
    }
    // JSON is valid YAML.
    let file = directory.join("bento.yaml");
    fs::write(&file, format!("{config:#}\n"))?;
    let mut command = Command::new(bento);
    command
        .arg("--config")
        .arg(file)
        // Keeps the user's proxy and AWS settings out of the measurement.
        .env_clear()
        .env("AWS_EC2_METADATA_DISABLED", "true");
    Program::start_at(&mut command, directory, addr)
}

fn output(destination: &Destination, in_flight: usize) -> Value {
    match destination.protocol {
        Protocol::Sqs => json!({ "aws_sqs": {
            "url": destination.url(),
            "endpoint": endpoint(destination.addr, false),
            "region": REGION,
            "credentials": { "id": KEY_ID, "secret": SECRET },
            "batching": { "count": SQS_BATCH, "period": BATCH_PERIOD },
            "max_in_flight": in_flight,
        }}),
        Protocol::Http => json!({ "http_client": {
            "url": destination.url(),
            "metadata": { "include_prefixes": ["X-", "Content-Type"] },
            "max_in_flight": in_flight,
        }}),
    }
}
