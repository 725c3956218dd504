//! The store contract: every case runs on SQLite and on PostgreSQL.
//!
//! PostgreSQL needs `POSTGRES_URL`, which `scripts/with_postgres.sh` provides. Without it those
//! tests report that they did not run, or fail if `REQUIRE_LIVE=1`.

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
            async fn postgres() {
                if let Some(fixture) = Fixture::postgres().await {
                    super::$case(fixture).await;
                }
            }
        }
    )+};
}

mod actions;
mod activity;
mod clocks;
mod config;
mod containment;
mod delays;
mod deliveries;
mod encryption;
mod filtered;
pub(super) mod fixture;
mod history;
mod hook_replays;
mod ingest;
mod quarantine;
mod queries;
mod retention;
mod routes;
mod search;
mod swaps;
mod tenants;
