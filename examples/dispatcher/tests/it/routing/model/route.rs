//! The lists of sinks that one route has had, and which sinks succeed which.

use crate::routing::operation::{Event, Filter, Url};

/// See [`super::identities`].
pub(super) type SinkId = usize;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Sink {
    pub id: SinkId,
    /// The full name, such as `acme:a`.
    pub name: String,
    pub url: Url,
    pub is_ordered: bool,
    pub filter: Filter,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct List {
    pub sinks: Vec<Sink>,
    /// The tenant's own list replaces that of the source.
    pub is_own: bool,
}

/// The route of one tenant's hooks from one source.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Route {
    /// Oldest first. A removed source keeps its last list.
    pub lists: Vec<List>,
    pub has_source: bool,
}

/// Where a delivery was last pending.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Place {
    pub sink: SinkId,
    /// The last name of that sink.
    pub name: String,
    pub url: Url,
    /// The position in [`Route::lists`], if the hook was routed to the sink.
    pub list: usize,
}

/// The current sinks that took the place of a sink.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Successors {
    /// The end of its chain of pairs.
    pub paired: Option<Sink>,
    pub joined: Vec<Sink>,
}

impl Sink {
    pub(super) fn selects(&self, event: Event) -> bool {
        match self.filter {
            Filter::All => true,
            Filter::Only(selected) => event == selected,
            Filter::Except(rejected) => event != rejected,
        }
    }

    pub(super) fn is(&self, name: &str, url: Url) -> bool {
        self.name == name && self.url == url
    }
}

type Rule = fn(&Sink, &Sink) -> bool;

const PAIRING: [Rule; 4] = [
    |old, new| old.id == new.id,
    |old, new| old.is(&new.name, new.url),
    |old, new| old.url == new.url,
    |old, new| old.name == new.name,
];

/// Pairs sinks that have no ids yet.
pub(super) fn pair_by_definition(old: &[Sink], new: &[Sink]) -> Vec<Option<usize>> {
    pair(old, new, &PAIRING[1..])
}

/// The position in `new` of the partner of each sink in `old`.
fn pair(old: &[Sink], new: &[Sink], rules: &[Rule]) -> Vec<Option<usize>> {
    let mut partners = vec![None; old.len()];
    for is_partner in rules {
        for (index, sink) in old.iter().enumerate() {
            let mut free = (0..new.len()).filter(|new| !partners.contains(&Some(*new)));
            let found = free.find(|candidate| is_partner(sink, &new[*candidate]));
            partners[index] = partners[index].or(found);
        }
    }
    partners
}

impl Successors {
    /// The successors of a sink of `old` in a single change.
    pub(super) fn in_change(old: &[Sink], new: &[Sink], id: SinkId) -> Self {
        let partners = pair(old, new, &PAIRING);
        let index = old.iter().position(|sink| sink.id == id).unwrap();
        let paired = partners[index].map(|partner| new[partner].clone());
        let keeps_url = paired.as_ref().is_some_and(|it| it.url == old[index].url);
        let joined = (0..new.len()).filter(|new| !keeps_url && !partners.contains(&Some(*new)));
        Self {
            paired,
            joined: joined.map(|index| new[index].clone()).collect(),
        }
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Sink> {
        self.paired.iter().chain(&self.joined)
    }

    fn only(sink: &Sink) -> Self {
        Self {
            paired: Some(sink.clone()),
            joined: Vec::new(),
        }
    }

    /// Follows a sink through every change since the last of these lists that has it.
    fn in_history(lists: &[&[Sink]], id: SinkId) -> Option<Self> {
        let last = lists.iter().rposition(|list| with_id(list, id).is_some())?;
        let mut successors = Self::only(with_id(lists[last], id)?);
        for change in lists[last..].windows(2) {
            let follow = |sink: &Sink| Self::in_change(change[0], change[1], sink.id);
            let mut next = successors.paired.as_ref().map(follow).unwrap_or_default();
            for further in successors.joined.iter().map(follow) {
                for sink in further.all() {
                    if !next.all().any(|known| known == sink) {
                        next.joined.push(sink.clone());
                    }
                }
            }
            successors = next;
        }
        Some(successors)
    }
}

pub(super) fn with_id(sinks: &[Sink], id: SinkId) -> Option<&Sink> {
    sinks.iter().find(|sink| sink.id == id)
}

impl Route {
    pub(super) fn sinks(&self) -> &[Sink] {
        self.lists.last().map_or(&[], |list| &list.sinks)
    }

    pub(super) fn find(&self, name: &str) -> Option<&Sink> {
        self.sinks().iter().find(|sink| sink.name == name)
    }

    pub(super) fn place(&self, sink: &Sink) -> Place {
        Place {
            sink: sink.id,
            name: sink.name.clone(),
            url: sink.url,
            list: self.lists.len().saturating_sub(1),
        }
    }

    /// Makes `list` the current one.
    pub(super) fn advance(&mut self, list: List) {
        if self.lists.last() != Some(&list) {
            self.lists.push(list);
        }
    }

    /// The tenant's own lists, or the others.
    pub(super) fn history(&self, is_own: bool) -> Vec<&[Sink]> {
        let lists = self.lists.iter().filter(|list| list.is_own == is_own);
        lists.map(|list| &*list.sinks).collect()
    }

    /// Every reading of "the successors of this place" that the rules allow. `of_source` is the
    /// source's own route, which keeps changing while the tenant has its own sinks.
    pub(super) fn successors(&self, place: &Place, of_source: &Self) -> Vec<Successors> {
        if place.is_unrouted() {
            return vec![Successors::default()];
        }
        if let Some(sink) = with_id(self.sinks(), place.sink) {
            return vec![Successors::only(sink)];
        }
        let since = &self.lists[place.list..];
        let is_own = since[since.len() - 1].is_own;
        let (current, mut left) = match is_own {
            true => (self.history(true), of_source.history(false)),
            false => (of_source.history(false), self.history(true)),
        };
        let mut readings = Vec::from_iter(Successors::in_history(&current, place.sink));
        // A delivery does not record whether it came by the source's list or by the tenant's.
        if since.iter().any(|list| list.is_own != is_own) {
            left.push(self.sinks());
            readings.extend(Successors::in_history(&left, place.sink));
            // The source's list may have changed since, so the backlog may also stay with its URL.
            let same_url = self.sinks().iter().find(|sink| sink.url == place.url);
            readings.extend(same_url.filter(|_| is_own).map(Successors::only));
        }
        readings.dedup();
        readings
    }
}
