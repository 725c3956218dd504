//! Helpers: runs one test case on each store.

use std::cell::Cell;
use std::pin::Pin;

use tokio::runtime::Runtime;

use super::postgres::{Database, server};
use crate::machine::reserve_slot;

/// A file in the service's working directory.
pub(crate) const SQLITE_URL: &str = "sqlite:hooks.db";

/// Makes the tests `case::sqlite` and `case::postgres` of each case, which is an `async fn()` that
/// calls [`store_url`]. A first argument `flavor = "multi_thread";` selects Tokio's runtime.
macro_rules! on_both_stores {
    (flavor = $flavor:tt; $($case:ident),+ $(,)?) => {$(
        mod $case {
            use crate::support::stores::Store;

            #[tokio::test(flavor = $flavor)]
            async fn sqlite() {
                Store::Sqlite.run(Box::pin(super::$case())).await;
            }

            #[tokio::test(flavor = $flavor)]
            #[ignore = "needs PostgreSQL"]
            async fn postgres() {
                Store::Postgres.run(Box::pin(super::$case())).await;
            }
        }
    )+};
    ($($case:ident),+ $(,)?) => {
        on_both_stores!(flavor = "current_thread"; $($case),+);
    };
}
pub(crate) use on_both_stores;

/// Like [`on_both_stores`], but makes only `case::postgres`.
macro_rules! on_postgres {
    ($($case:ident),+ $(,)?) => {$(
        mod $case {
            use crate::support::stores::Store;

            #[tokio::test]
            #[ignore = "needs PostgreSQL"]
            async fn postgres() {
                Store::Postgres.run(Box::pin(super::$case())).await;
            }
        }
    )+};
}
pub(crate) use on_postgres;

#[derive(Clone, Copy)]
pub(crate) enum Store {
    Sqlite,
    Postgres,
}

tokio::task_local! {
    static STORE: Store;
    static IS_USED: Cell<bool>;
}

impl Store {
    /// Runs a case on this store. It fails if it never asks for the store, and so proves nothing about it.
    pub(crate) async fn run(self, case: Pin<Box<dyn Future<Output = ()>>>) {
        reserve_slot();

        let checked = async {
            STORE.scope(self, case).await;
            let is_used = IS_USED.with(Cell::get);
            assert!(is_used, "the case never calls `store_url`");
        };
        IS_USED.scope(Cell::new(false), checked).await;
    }
}

/// The URL of an empty store of the kind that the current test runs on.
pub(crate) fn store_url() -> String {
    let store = STORE.try_with(|store| *store);
    let store = store.expect("list the case in `on_both_stores!` or `on_postgres!`");
    IS_USED.with(|is_used| is_used.set(true));
    match store {
        Store::Sqlite => SQLITE_URL.to_owned(),
        Store::Postgres => {
            let server = server();
            let create = async move { Database::create(&server).await.url };
            let create = move || Runtime::new().unwrap().block_on(create);
            std::thread::spawn(create).join().unwrap()
        }
    }
}
