//! Tenants and sources that change while `serve` runs: on SQLite, or on PostgreSQL if
//! `POSTGRES_URL` is set.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on stops here")]

mod broken;
mod changes;
mod embedder;
mod fixture;
mod notifications;
mod references;
mod reload;
mod removal;
mod steering;
#[path = "../support/mod.rs"]
mod support;
