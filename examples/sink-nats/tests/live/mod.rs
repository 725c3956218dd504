//! Helpers that the conformance suites share: servers, a frame parser, and a client that bypasses
//! the code under test.
#![allow(dead_code, reason = "each suite uses a part")]

pub(crate) mod client;
pub(crate) mod server;
pub(crate) mod servers;
pub(crate) mod wire;
