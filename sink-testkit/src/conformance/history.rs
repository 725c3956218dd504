//! Compares the messages that were sent with those that arrived, to detect lost, duplicated and
//! unexpected messages.

use std::collections::{BTreeMap, BTreeSet};

use dispatch_api::{Outcome, Receipt, SinkError};

use super::failure::{Checked, Failure};
use super::stored::StoredMessage;

/// The record of every delivery in a case.
///
/// A delivery is in one of four states: attempted (it has no result yet, or was cancelled),
/// acknowledged, refused (it is known not to be stored), or unknown.
///
/// The record is compared with the stored messages, using these terms:
///
/// - A *lost* message was acknowledged but is not stored.
/// - A *misrouted* message is stored at another destination. This record sees it as lost or as a
///   phantom, and the case then traces it.
/// - A *phantom* message is stored but was never attempted.
/// - A *leaked* message is stored although every delivery of it was refused.
/// - A *recovered* message is stored after an unknown outcome, which is allowed.
/// - A *duplicate* is stored more often than the adapter declares.
#[derive(Debug, Default)]
pub(super) struct History {
    deliveries: BTreeMap<String, Fate>,
    /// For each envelope, the last error whose outcome was `NotStored`.
    rejections: BTreeMap<String, SinkError>,
}

/// The number of deliveries of one envelope in each state.
#[derive(Clone, Copy, Debug, Default)]
struct Fate {
    attempted: usize,
    acknowledged: usize,
    refused: usize,
    unknown: usize,
}

impl Fate {
    /// Returns the number of copies that may be stored: one for each delivery that was not refused.
    fn may_be_stored(self) -> usize {
        self.attempted + self.acknowledged + self.unknown
    }
}

/// The number of times that a message may be stored.
///
/// This enum is exhaustive because a case either forbids copies or expects them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Duplicates {
    /// At most once, regardless of the number of attempts.
    Forbidden,
    /// Once for each attempt that may have stored the message.
    OnePerAttempt,
    /// This many times for each attempt that may have stored the message, because the client
    /// resends.
    PerAttempt(usize),
}

impl History {
    /// Records the start of a delivery.
    pub(super) fn attempted(&mut self, envelope_id: &str) {
        self.fate(envelope_id).attempted += 1;
    }

    /// Records the result of a delivery.
    pub(super) fn answered(&mut self, envelope_id: &str, answer: &Result<Receipt, SinkError>) {
        let fate = self.fate(envelope_id);
        // A delivery is in only one state at a time.
        fate.attempted = fate.attempted.saturating_sub(1);
        match answer.as_ref().map_err(SinkError::outcome) {
            Ok(_) => fate.acknowledged += 1,
            Err(Outcome::NotStored) => fate.refused += 1,
            Err(_) => fate.unknown += 1,
        }
        if let Err(error) = answer
            && error.outcome() == Outcome::NotStored
        {
            self.rejections
                .insert(envelope_id.to_owned(), error.clone());
        }
    }

    /// Treats acknowledged deliveries as unknown. Call this after deleting the destination, which
    /// may have removed their messages.
    pub(super) fn forget_acknowledgements(&mut self) {
        for fate in self.deliveries.values_mut() {
            fate.unknown += std::mem::take(&mut fate.acknowledged);
        }
    }

    /// Whether a delivery of this envelope has started.
    pub(super) fn knows(&self, envelope_id: &str) -> bool {
        self.deliveries.contains_key(envelope_id)
    }

    fn fate(&mut self, envelope_id: &str) -> &mut Fate {
        self.deliveries.entry(envelope_id.to_owned()).or_default()
    }

    /// Checks the stored messages against the recorded deliveries. It compares the count of each
    /// message, not only the totals, so that a duplicate of one cannot hide the loss of another.
    pub(super) fn judge(&self, observed: &[StoredMessage], duplicates: Duplicates) -> Checked {
        let mut counts: BTreeMap<String, usize> = BTreeMap::new();
        for message in observed {
            *counts
                .entry(message.decoded()?.id.into_owned())
                .or_default() += 1;
        }

        let none = |step: &str, expected: &str, found: BTreeSet<&str>| {
            let shown: Vec<&str> = found.iter().copied().take(3).collect();
            let observed = format!("{}, such as {}", found.len(), shown.join(", "));
            match shown.first() {
                Some(id) => Err(Failure::new(step, expected, observed).about(id)),
                None => Ok(()),
            }
        };

        none(
            "lost",
            "every acknowledged message arrives",
            self.ids(|id, fate| fate.acknowledged > 0 && !counts.contains_key(id)),
        )?;

        let phantoms = counts.keys().map(String::as_str);
        none(
            "phantom",
            "nothing arrives that was not attempted",
            phantoms
                .filter(|id| !self.deliveries.contains_key(*id))
                .collect(),
        )?;

        let leaked = self.ids(|id, fate| {
            counts.contains_key(id) && fate.refused > 0 && fate.may_be_stored() == 0
        });
        let error = leaked.first().and_then(|id| self.rejections.get(*id));
        none(
            "leaked rejection",
            "no message arrives whose every attempt was rejected",
            leaked,
        )
        .map_err(|failure| error.into_iter().fold(failure, Failure::with_error))?;

        none(
            "duplicate",
            match duplicates {
                Duplicates::Forbidden => "every message arrives once",
                Duplicates::PerAttempt(_) => "no more copies than the declared requests",
                Duplicates::OnePerAttempt => {
                    "a message arrives at most once for each attempt that was not rejected"
                }
            },
            self.ids(|id, fate| {
                let allowed = match duplicates {
                    Duplicates::Forbidden => 1,
                    Duplicates::OnePerAttempt => fate.may_be_stored(),
                    Duplicates::PerAttempt(copies) => fate.may_be_stored().saturating_mul(copies),
                };
                counts.get(id).is_some_and(|count| *count > allowed)
            }),
        )
    }

    fn ids(&self, is_wrong: impl Fn(&str, Fate) -> bool) -> BTreeSet<&str> {
        self.deliveries
            .iter()
            .filter(|(id, fate)| is_wrong(id, **fate))
            .map(|(id, _)| &**id)
            .collect()
    }
}
