//! Tenants and sources that change while `serve` runs: on SQLite, or on PostgreSQL if
//! `POSTGRES_URL` is set.

mod broken;
mod changes;
mod embedder;
mod fixture;
mod notifications;
mod references;
mod reload;
mod removal;
mod steering;
