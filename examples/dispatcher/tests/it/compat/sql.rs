//! The previous release's documented SQL functions and views.

use super::{RELEASE, read};
use crate::support::postgres::{self, Database};

/// Lists the signatures of `dispatch.enqueue` and the columns of `dispatch.backlog`.
const INTERFACE: &str = "
    SELECT format('dispatch.enqueue(%s) %s', pg_get_function_arguments(oid), pg_get_function_result(oid))
    FROM pg_proc WHERE pronamespace = 'dispatch'::regnamespace AND proname = 'enqueue'
    UNION ALL
    SELECT format('dispatch.backlog.%s %s', attname, format_type(atttypid, atttypmod))
    FROM pg_attribute WHERE attrelid = 'dispatch.backlog'::regclass";

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn functions_and_views_keep_their_names_types_and_defaults() {
    let server = postgres::server();
    let database = Database::create(&server).await;
    let rows = database.client.query(INTERFACE, &[]).await.unwrap();
    let actual: Vec<&str> = rows.iter().map(|row| row.get(0)).collect();
    for recorded in read(&format!("{RELEASE}/sql.txt")).lines() {
        assert!(actual.contains(&recorded), "no `{recorded}` in {actual:#?}");
    }
}
