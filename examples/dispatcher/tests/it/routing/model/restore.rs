//! Backups and restores.

use std::mem::take;

use super::choices::Choices;
use super::{Model, Response};
use crate::routing::fault::{Kind, Result};
use crate::routing::operation::{File, Operation, Tenant};

impl Model {
    /// The state to which an operation applies.
    pub(crate) fn origin_of(&self, operation: &Operation) -> &Self {
        match (operation, &self.backup) {
            (Operation::Restore(_), Some(backup)) => backup,
            _ => self,
        }
    }

    pub(super) fn back_up(&mut self) {
        self.erased_since_backup.clear();
        self.backup = None;
        self.backup = Some(Box::new(self.clone()));
    }

    /// The store returns to the backup, and then follows the file as at any start.
    pub(super) fn restore(
        &mut self,
        file: &File,
        response: &Response,
        choices: &mut Choices,
    ) -> Result {
        let backup = self.backup.take().expect("the restore is specified");
        if let Some(listing) = &response.listing {
            self.check_listing(&backup, listing)?;
        }
        let replaced = take(self);
        *self = Self {
            behaviours: replaced.behaviours,
            backup: Some(backup.clone()),
            ..*backup
        };
        if let Some(listing) = &response.listing {
            self.pause_what_is_undone(&replaced, listing);
        }
        // A request of the stopped process may still arrive.
        for (id, hook) in replaced.hooks {
            if let Some(restored) = self.hooks.get_mut(&id) {
                restored.attempted.extend(hook.attempted);
            }
        }
        self.load(file, response, choices)
    }

    fn pause_what_is_undone(&mut self, replaced: &Self, listing: &str) {
        let (old, new) = (&self.config, &replaced.config);
        let is_redefined = |tenant: &&Tenant| {
            old.tenants.get(*tenant) != new.tenants.get(*tenant)
                || old.sources.get(*tenant) != new.sources.get(*tenant)
        };
        // The listing also has the tenants whose changes cancel out, such as a deletion and a reuse.
        let is_listed = |tenant: &&Tenant| {
            let subjects = [format!("tenant {tenant}:"), format!("source {tenant}.")];
            let mut changes = listing.lines().filter(|it| !it.contains(": resumed after"));
            changes.any(|line| subjects.iter().any(|it| line.starts_with(it)))
        };
        let undone = replaced.declared.iter();
        let undone = undone.filter(|it| is_redefined(it) || is_listed(it));
        let undone = undone.chain(&replaced.erased_since_backup);
        let tenants = &mut self.pauses.tenants;
        tenants.extend(undone.map(|it| (*it).to_owned()));
        tenants.extend(replaced.pauses.tenants.iter().cloned());

        // A sink keeps its pause under the name that it has in the backup.
        let later = new.sinks();
        for (name, sink) in old.sinks() {
            let mut same = later.values().filter(|it| it.id == sink.id);
            if same.any(|it| replaced.pauses.sinks.contains(&it.name)) {
                self.pauses.sinks.insert(name.clone());
                self.paused_names.insert(name);
            }
        }
        self.paused_names
            .extend(replaced.paused_names.iter().cloned());
    }

    fn check_listing(&self, backup: &Self, listing: &str) -> Result {
        let erased = self.erased_since_backup.iter();
        let tenants = self.pauses.tenants.difference(&backup.pauses.tenants);
        // A pause in the backup may have been renamed since.
        let sinks = self.pauses.sinks.iter();
        let sinks = sinks.filter(|_| backup.paused_names.is_empty());
        let mut expected = erased
            .map(|tenant| format!("tenant {tenant}: erased"))
            .chain(tenants.map(|tenant| format!("tenant {tenant}: paused")))
            .chain(sinks.map(|sink| format!("sink {sink}: paused")));
        match expected.find(|line| !listing.contains(line)) {
            Some(line) => Err(Kind::Listing.fault(format!("`{line}` is not in\n{listing}"))),
            None => Ok(()),
        }
    }
}
