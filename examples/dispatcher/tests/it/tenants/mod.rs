//! Tenants and sources that change while `serve` runs.

mod advice;
mod broken;
mod changes;
mod destinations;
mod embedder;
pub(crate) mod fixture;
mod following;
mod ignored;
mod inbox;
mod mistakes;
mod names;
mod notifications;
mod order;
mod owners;
mod references;
mod reload;
mod removal;
mod reuse;
mod secrets;
mod selections;
mod sharing;
mod signatures;
mod status;
mod steering;
mod taken;
mod trust;
mod verification;
