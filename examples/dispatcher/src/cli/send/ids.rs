//! Remembers the lines of recent ids, so that the error for a shared id can name both.

use std::collections::HashMap;

use dispatch_api::message::EnvelopeId;
use dispatch_api::plugin::Problems;

use super::diagnostics::Location;

/// At least this many ids are remembered, and at most twice as many. The store detects a shared id
/// at any distance.
const GENERATION: usize = 200_000;

#[derive(Default)]
pub(super) struct IdLines {
    recent: HashMap<EnvelopeId, Location>,
    older: HashMap<EnvelopeId, Location>,
}

impl IdLines {
    /// Records a line whose hook is in the store under `id`.
    pub(super) fn add(&mut self, id: EnvelopeId, location: Location) {
        if self.recent.len() == GENERATION {
            self.older = std::mem::take(&mut self.recent);
        }
        self.recent.entry(id).or_insert(location);
    }

    /// Returns the error for a line that gives `id` to another tenant.
    pub(super) fn shared(&self, id: Option<EnvelopeId>) -> Problems {
        let first = id.and_then(|id| self.older.get(&id).or_else(|| self.recent.get(&id)));
        let first = first.map_or_else(|| "an earlier hook".to_owned(), Location::to_string);

        let mut problems = Problems::new();
        let remedy = "give each tenant's hook its own id, or omit the id";
        problems.add(
            "id",
            format!("{first} has the same id for another tenant: {remedy}"),
        );
        problems
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_lines_of_old_ids_are_forgotten() {
        let (mut lines, id) = (IdLines::default(), |line| EnvelopeId::v7(line, &[0; 10]));
        for line in 1..=400_001 {
            let ordinal = None;
            lines.add(id(line), Location { line, ordinal });
        }

        for (line, first) in [
            (200_000, "an earlier hook has"),
            (200_001, "line 200001 has"),
            (400_001, "line 400001 has"),
        ] {
            let error = lines.shared(Some(id(line))).to_string();
            assert!(error.contains(first), "{error}");
        }
    }
}
