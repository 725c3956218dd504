//! Validation and response building for all batch operations.

use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::Output;
use crate::sqs::answer::{ErrorCode, ServiceError};
use crate::sqs::limits::{MAX_BATCH_ENTRIES, is_batch_entry_id};

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Batch<T> {
    entries: Option<Vec<Entry<T>>>,
}

#[derive(Deserialize)]
struct Entry<T> {
    #[serde(rename = "Id")]
    id: Option<String>,
    #[serde(flatten)]
    content: T,
}

impl<T> Batch<T> {
    /// Checks the number of entries and their ids, which can fail the whole batch. Returns each
    /// entry with its id.
    pub(super) fn check(self) -> Result<Vec<(String, T)>, ServiceError> {
        let entries = self.entries.unwrap_or_default();
        let rejected = |code, message: &str| Err(ServiceError::new(code, message));
        if entries.is_empty() {
            return rejected(
                ErrorCode::EmptyBatchRequest,
                "a batch has at least one entry",
            );
        }
        if entries.len() > MAX_BATCH_ENTRIES {
            return rejected(
                ErrorCode::TooManyEntriesInBatchRequest,
                "a batch has at most 10 entries",
            );
        }

        let mut checked: Vec<(String, T)> = Vec::with_capacity(entries.len());
        for Entry { id, content } in entries {
            let id = id.unwrap_or_default();
            if !is_batch_entry_id(&id) {
                return rejected(
                    ErrorCode::InvalidBatchEntryId,
                    "the id of a batch entry is 1 to 80 letters, digits, hyphens and underscores",
                );
            }
            if checked.iter().any(|(other, _)| *other == id) {
                return rejected(ErrorCode::BatchEntryIdsNotDistinct, "an id is repeated");
            }
            checked.push((id, content));
        }
        Ok(checked)
    }
}

/// Executes each entry, and lists its result as successful or failed.
pub(super) fn execute_entries<T>(
    entries: Vec<(String, T)>,
    mut work: impl FnMut(T) -> Result<Map<String, Value>, ServiceError>,
) -> Output {
    let mut answer = json!({});
    for (id, entry) in entries {
        let (list, mut result) = match work(entry) {
            Ok(result) => ("Successful", result),
            Err(error) => ("Failed", error.to_entry()),
        };
        result.insert("Id".to_owned(), id.into());
        // SQS omits empty lists.
        match &mut answer[list] {
            Value::Array(results) => results.push(result.into()),
            list => *list = json!([result]),
        }
    }
    Ok(answer)
}
