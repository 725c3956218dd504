//! The store contract: every case runs on SQLite and on PostgreSQL.
//!
//! The PostgreSQL tests are ignored by default. Run them with
//! `scripts/with_postgres.sh cargo test --lib store::contract -- --ignored`.

/// Makes two tests of each case, which is an `async fn(Fixture)`.
macro_rules! on_both_stores {
    ($($case:ident),+ $(,)?) => {$(
        mod $case {
            use crate::store::contract::fixture::Fixture;

            #[tokio::test]
            async fn sqlite() {
                super::$case(Fixture::sqlite().await).await;
            }

            #[cfg(feature = "postgres")]
            #[tokio::test]
            #[ignore = "needs PostgreSQL"]
            async fn postgres() {
                super::$case(Fixture::postgres().await).await;
            }
        }
    )+};
}

mod actions;
mod activity;
mod bodies;
mod clocks;
mod config;
mod containment;
mod delays;
mod deliveries;
mod encryption;
mod exhaustion;
mod filtered;
pub(super) mod fixture;
mod history;
mod hook_replays;
mod ingest;
mod order;
mod quarantine;
mod queries;
mod retention;
mod routes;
mod search;
mod swaps;
mod tenants;
