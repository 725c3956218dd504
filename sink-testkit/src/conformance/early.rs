//! Describes a result that arrived too early. The text of a sink's error is omitted, because it
//! could contain a secret.

use std::collections::BTreeSet;

use dispatch_api::batch::Answer;
use dispatch_api::plugin::DrainReport;

use super::failure::Checked;

/// The result of a call that a case expects to be pending.
pub(super) trait EarlyResult {
    fn describe(&self) -> String;
}

impl EarlyResult for Answer {
    fn describe(&self) -> String {
        match self {
            Ok(_) => "Ok".to_owned(),
            Err(error) => format!("the {} error {}", error.class().as_str(), error.code()),
        }
    }
}

impl EarlyResult for Vec<Answer> {
    fn describe(&self) -> String {
        let distinct: BTreeSet<String> = self.iter().map(EarlyResult::describe).collect();
        Vec::from_iter(distinct).join(", ")
    }
}

impl EarlyResult for Checked<DrainReport> {
    fn describe(&self) -> String {
        match self {
            Ok(report) => format!("{report:?}"),
            Err(failure) => failure.to_string(),
        }
    }
}

#[cfg(test)]
mod tests {
    use dispatch_api::{Outcome, Receipt, SinkError};

    use super::*;

    #[test]
    fn each_distinct_result_is_named_without_its_text() {
        let closed = SinkError::transient(Outcome::Unknown, "Closed", "s3cret");
        let results = vec![Err(closed.clone()), Ok(Receipt::new()), Err(closed)];
        assert_eq!(results.describe(), "Ok, the transient error Closed");
    }
}
