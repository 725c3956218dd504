//! The integration tests of the dispatcher. They share one binary, because each binary links the
//! whole service.
//!
//! A test that needs a server or an extra program is ignored, with the reason. Run those with
//! `scripts/with_postgres.sh cargo test --test it -- --ignored`.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on stops here")]

mod capture;
mod check;
mod compat;
mod connections;
mod containment;
#[cfg(target_os = "linux")]
mod disk;
#[path = "../../../host-common/tests/shared/machine.rs"]
mod machine;
mod open_files;
mod operate;
#[cfg(feature = "nats")]
mod portable;
mod postgres;
mod routing;
mod secrets;
mod send;
mod serve;
mod store;
mod support;
mod tenants;
#[path = "../../../../sink-testkit/tests/shared/size.rs"]
mod test_size;
mod traces;
#[path = "../../../../sink-testkit/tests/shared/wait.rs"]
mod wait;
#[cfg(feature = "nats")]
#[path = "../../../sink-nats/tests/live/wire.rs"]
#[allow(dead_code, reason = "only the fake NATS server uses it")]
mod wire;
