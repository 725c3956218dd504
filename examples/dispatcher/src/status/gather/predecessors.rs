//! Separates the dead letters of a tenant from those of a deleted tenant with its name.

use super::MAX_COUNTED_DEAD_LETTERS;
use crate::model::{DeadLetter, Filter, Life, Tenant};
use crate::status::Inspector;
use crate::store::{Overview, StoreError};

/// Each sink whose dead letters are examined costs a query.
const MAX_EXAMINED_SINKS: usize = 50;

impl Inspector {
    /// Removes from each API-managed sink the dead letters and the error that an earlier tenant's
    /// sink with that name left. The service's total still has those dead letters.
    pub(super) async fn omit_predecessors(
        &self,
        overview: &mut Overview,
    ) -> Result<(), StoreError> {
        let mut queries = 0..MAX_EXAMINED_SINKS;
        for sink in &mut overview.sinks {
            let has_failed = sink.counts.dead > 0 || sink.last_error.is_some();
            let Some(owner) = has_failed.then(|| self.successor_at(&sink.name)).flatten() else {
                continue;
            };

            sink.last_error.take_if(|it| !owner.life.has_time(it.at));
            if sink.counts.dead > 0 && queries.next().is_some() {
                let own = self.own_dead_letters(&owner, &sink.name, sink.counts.dead);
                let own = own.await?;
                if own < MAX_COUNTED_DEAD_LETTERS as i64 {
                    sink.counts.dead = own;
                }
            }
        }
        Ok(())
    }

    /// The tenant that defines this sink through the API, if it has the name of a deleted one.
    fn successor_at(&self, sink: &str) -> Option<Tenant> {
        let owner = self.current(sink.split([':', '.']).next()?);
        (owner.life != Life::ALL && self.live.own_sinks(&owner.name).contains(sink))
            .then_some(owner)
    }

    /// Whether a dead letter belongs to a deleted tenant whose name another one has now.
    pub(super) fn is_of_predecessor(&self, letter: Option<&DeadLetter>) -> bool {
        let routing = self.store.router().state;
        letter.is_some_and(|letter| {
            let tenant = letter.hook.tenant_id.as_deref().unwrap_or_default();
            !tenant.is_empty()
                && routing.has_ended(tenant, letter.seq)
                && !routing.is_vacant(tenant)
        })
    }

    /// How many of `all` dead letters at a tenant's own sink are not those of a predecessor.
    pub(in crate::status) async fn own_dead_letters(
        &self,
        owner: &Tenant,
        sink: &str,
        all: i64,
    ) -> Result<i64, StoreError> {
        if all == 0 || owner.life == Life::ALL {
            return Ok(all);
        }
        let filter = owner.restrict(Filter {
            sink: Some(sink.to_owned()),
            ..Filter::default()
        });
        let store = self.store.backend();
        store
            .count_dead_letters(&filter, MAX_COUNTED_DEAD_LETTERS)
            .await
    }
}
