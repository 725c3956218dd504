//! Turns the response to a batch request into exactly one result for each entry.

use crate::contract::error::{Outcome, SinkError};
use crate::contract::receipt::Receipt;

/// The result of one delivery.
pub type Answer = Result<Receipt, SinkError>;

/// Collects the per-entry results from the response to one batch request.
///
/// Whatever the response contains, [`BatchReply::finish`] returns exactly one result for each entry
/// that was sent. An entry that the response lists once gets that result. Any other entry fails
/// with `Transient` and outcome `Unknown`: the code is `BatchEntryMissing` if it is not listed, and
/// `BatchEntryContradicted` if it is listed more than once. Results for entries that were not sent
/// are counted as foreign and otherwise ignored.
#[derive(Debug)]
pub struct BatchReply {
    listed: Vec<Listed>,
    foreign: usize,
}

/// The results that a response lists for one entry.
#[derive(Debug)]
enum Listed {
    Never,
    Once(Answer),
    MoreThanOnce,
}

impl BatchReply {
    /// Creates an empty collector for a request with this number of entries.
    #[must_use]
    pub fn new(entries: usize) -> Self {
        Self {
            listed: (0..entries).map(|_| Listed::Never).collect(),
            foreign: 0,
        }
    }

    /// Records the result of the entry at `index`. Pass `None` for an id that matches no entry.
    pub fn note(&mut self, index: Option<usize>, answer: Answer) {
        match index.and_then(|index| self.listed.get_mut(index)) {
            None => self.foreign += 1,
            Some(listed) => {
                *listed = match listed {
                    Listed::Never => Listed::Once(answer),
                    Listed::Once(_) | Listed::MoreThanOnce => Listed::MoreThanOnce,
                };
            }
        }
    }

    /// Returns the number of results for entries that were not sent.
    #[must_use]
    pub fn foreign(&self) -> usize {
        self.foreign
    }

    /// Returns one result per entry, in the order of the request.
    #[must_use]
    pub fn finish(self) -> Vec<Answer> {
        self.listed
            .into_iter()
            .map(|listed| match listed {
                Listed::Once(answer) => answer,
                Listed::Never => Err(SinkError::transient(
                    Outcome::Unknown,
                    "BatchEntryMissing",
                    "the batch response does not list this entry",
                )),
                Listed::MoreThanOnce => Err(SinkError::transient(
                    Outcome::Unknown,
                    "BatchEntryContradicted",
                    "the batch response lists this entry more than once",
                )),
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn code(answer: &Answer) -> &str {
        match answer {
            Ok(_) => "ok",
            Err(error) => error.code(),
        }
    }

    fn failed() -> Answer {
        Err(SinkError::permanent("InvalidMessageContents", "refused"))
    }

    #[test]
    fn each_entry_gets_one_result_whatever_the_response_lists() {
        let mut reply = BatchReply::new(6);
        reply.note(Some(5), Ok(Receipt::new()));
        reply.note(Some(1), failed());
        reply.note(Some(2), Ok(Receipt::new()));
        reply.note(Some(2), failed());
        reply.note(Some(3), Ok(Receipt::new()));
        reply.note(Some(3), Ok(Receipt::new()));
        reply.note(Some(3), Ok(Receipt::new()));
        reply.note(Some(6), Ok(Receipt::new()));
        reply.note(None, failed());
        assert_eq!(reply.foreign(), 2);
        let answers = reply.finish();
        assert_eq!(
            answers.iter().map(code).collect::<Vec<_>>(),
            [
                "BatchEntryMissing",
                "InvalidMessageContents",
                "BatchEntryContradicted",
                "BatchEntryContradicted",
                "BatchEntryMissing",
                "ok",
            ]
        );
    }
}
