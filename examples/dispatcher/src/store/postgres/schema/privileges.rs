//! Grants access to the store's objects, and to nothing else that the schema may contain.

use tokio_postgres::types::Type;
use tokio_postgres::{Error, Transaction};

use super::MIGRATIONS;

#[derive(Clone, Copy)]
pub(super) struct Roles<'a> {
    /// They run nodes.
    pub(super) serve: &'a [String],
    /// They may only call `dispatch.enqueue`.
    pub(super) enqueue: &'a [String],
}

/// Revokes PUBLIC's default access, and grants these roles, and those of earlier runs, what they
/// need.
pub(super) async fn apply(transaction: &Transaction<'_>, roles: Roles<'_>) -> Result<(), Error> {
    let relations = ["TABLE", "UNLOGGED TABLE", "VIEW", "SEQUENCE"]
        .map(created)
        .concat();
    let statements = transaction
        .query_typed(
            include_str!("privileges.sql"),
            &[
                (&roles.serve, Type::TEXT_ARRAY),
                (&roles.enqueue, Type::TEXT_ARRAY),
                (&relations, Type::TEXT_ARRAY),
                (&created("FUNCTION"), Type::TEXT_ARRAY),
            ],
        )
        .await?;
    transaction
        .batch_execute(statements[0].try_get("sql")?)
        .await
}

/// The names that follow `CREATE <kind>` at the start of a line in any migration.
fn created(kind: &str) -> Vec<&'static str> {
    let name = |line: &'static str| {
        let rest = line.strip_prefix("CREATE ")?;
        let rest = rest.trim_start_matches("OR REPLACE ").strip_prefix(kind)?;
        let rest = rest.trim_start().trim_start_matches("IF NOT EXISTS ");
        rest.split(['(', ' ', ';']).next()
    };
    let steps = MIGRATIONS.into_iter().flatten();
    steps.flat_map(|sql| sql.lines()).filter_map(name).collect()
}
