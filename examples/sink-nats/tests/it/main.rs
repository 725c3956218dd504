//! Integration tests of the sink and the source. Each test starts its own real or scripted server.
//!
//! Tests with a real server need the program `nats-server` on the `PATH` (Debian:
//! `apt-get install nats-server`). They are ignored by default; `-- --ignored` runs them.

#![expect(
    clippy::panic,
    clippy::unwrap_used,
    reason = "helpers of tests are tests"
)]

#[path = "../../../../sink-testkit/tests/shared/blocking.rs"]
mod blocking;
mod cluster;
mod connection;
mod consuming;
mod fake;
mod fan_out;
mod handlers;
#[cfg(target_os = "linux")]
mod hanging_files;
mod headers;
mod interruptions;
mod lost_pulls;
mod permissions;
mod pipelining;
mod plugin;
mod pull_sizes;
mod refusals;
mod relay;
mod settings;
mod support;
mod tap;
mod tenants;
#[path = "../../../../sink-testkit/tests/shared/size.rs"]
mod test_size;
#[path = "../../../../sink-testkit/tests/shared/threads.rs"]
mod threads;
mod tls;
mod traffic;
#[path = "../../../../sink-testkit/tests/shared/wait.rs"]
mod wait;
mod waiting_retries;
#[path = "../live/wire.rs"]
#[allow(dead_code, reason = "the conformance suites use more of it")]
mod wire;
