//! Generates the load with `wrk`, as an independent check of the benchmark's own senders.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use serde::Deserialize;

use super::ledger::ID_MARKER;
use super::load::{Load, Sender};
use super::traffic::{ID_HEADER, path};
use crate::{Failure, process};

/// More hooks than any system accepts in a second.
const SERIALS_PER_SECOND: usize = 200_000;

#[derive(Deserialize)]
struct Summary {
    responses: u64,
    rejected: u64,
    p99_us: u64,
}

pub(super) fn generate(
    sender: &Sender,
    connections: usize,
    duration: Duration,
    directory: &Path,
) -> Result<Load, Failure> {
    let seconds = duration.as_secs() as usize;
    let first = sender.ledger.reserve(SERIALS_PER_SECOND * seconds);
    let file = directory.join("load.lua");
    fs::write(&file, script(sender, first)?)?;
    let delivered = sender.ledger.delivered();
    let output = process::output(
        Command::new("wrk")
            .args(["--threads", "1", "--timeout", "60"])
            .args(["--connections", &connections.to_string()])
            .args(["--duration", &seconds.to_string(), "--script"])
            .arg(file)
            .arg(format!("http://{}", sender.addr)),
    )?;
    let summary: Summary = serde_json::from_str(output.lines().last().unwrap_or_default())?;
    let accepted = summary.responses - summary.rejected;
    sender.ledger.expect_delivered(delivered + accepted);
    Ok(Load {
        accepted,
        p99: (accepted > 0).then(|| Duration::from_micros(summary.p99_us)),
        body_bytes: accepted * sender.traffic.mean_body_bytes(),
        rejected: summary.rejected,
    })
}

fn script(sender: &Sender, first_serial: usize) -> Result<String, Failure> {
    let mut script = String::from("local tails = {\n");
    for tail in sender.traffic.tails() {
        // Lua's long strings would turn CRLF into LF.
        let escaped = tail.replace('\\', r"\\").replace('"', "\\\"");
        let escaped = escaped.replace('\r', r"\r").replace('\n', r"\n");
        writeln!(script, "\"{escaped}\",")?;
    }
    let path = path(0);
    write!(
        script,
        r#"}}
local serial = {first_serial} - 1

function request()
  serial = serial + 1
  local head = "POST {path} HTTP/1.1\r\n{ID_HEADER}: %08x-%04x{ID_MARKER}%012x\r\n"
  return head:format(math.random(2 ^ 31 - 1), math.random(65535), serial) .. tails[math.random(#tails)]
end

function done(summary, latency)
  local line = '{{"responses": %d, "rejected": %d, "p99_us": %d}}'
  print(line:format(summary.requests, summary.errors.status, latency:percentile(99)))
end
"#
    )?;
    Ok(script)
}
