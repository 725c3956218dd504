//! Tenants and sources that change while `serve` runs: on SQLite, or on PostgreSQL if
//! `POSTGRES_URL` is set.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on stops here")]

mod broken;
mod changes;
mod fixture;
mod reload;
mod removal;
#[path = "../support/mod.rs"]
mod support;
