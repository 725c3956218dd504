//! The lists of sinks that one route has had, and which sinks succeed which.

use crate::routing::operation::{Event, Filter, Url};

/// Identifies a sink at one URL within a route. It survives a rename.
pub(super) type SinkId = usize;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Sink {
    pub id: SinkId,
    /// Identifies a sink of the file on all routes. It survives a rename too.
    pub file_id: Option<usize>,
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
    /// `None` if a replay chose a sink outside the route, or any sink for a hook that was routed to none.
    pub sink: Option<SinkId>,
    pub name: String,
    pub url: Url,
    /// The position in [`Route::lists`].
    pub list: usize,
    /// The name that the file has given its sink since the delivery finished.
    pub renamed: Option<String>,
}

impl Place {
    /// The last name of its sink, as far as the model follows it.
    pub(super) fn label(&self) -> &str {
        self.renamed.as_ref().unwrap_or(&self.name)
    }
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

/// The position in `new` of the partner of each sink in `old`.
pub(super) fn pair(old: &[Sink], new: &[Sink]) -> Vec<Option<usize>> {
    let rules: [fn(&Sink, &Sink) -> bool; 4] = [
        |old, new| old.file_id.is_some() && old.file_id == new.file_id,
        |old, new| old.is(&new.name, new.url),
        |old, new| old.url == new.url,
        |old, new| old.name == new.name,
    ];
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
        let partners = pair(old, new);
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
}

impl List {
    fn has(&self, id: SinkId) -> bool {
        self.sinks.iter().any(|sink| sink.id == id)
    }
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
            sink: Some(sink.id),
            name: sink.name.clone(),
            url: sink.url,
            list: self.lists.len().saturating_sub(1),
            renamed: None,
        }
    }

    /// Makes `list` the current one, and assigns the ids of its sinks.
    pub(super) fn advance(&mut self, mut list: List) {
        let partners = pair(self.sinks(), &list.sinks);
        let all = self.lists.iter().flat_map(|list| &list.sinks);
        let unused = all.map(|sink| sink.id + 1).max().unwrap_or(0);
        for (index, sink) in list.sinks.iter_mut().enumerate() {
            let partner = partners.iter().position(|new| *new == Some(index));
            let kept = partner.map(|old| &self.sinks()[old]);
            let same = kept.filter(|kept| kept.url == sink.url);
            let same = same.or_else(|| self.former(&sink.name, sink.url));
            sink.id = same.map_or(unused + index, |same| same.id);
        }
        if self.lists.last() != Some(&list) {
            self.lists.push(list);
        }
    }

    /// The sink that left the route with this name and URL.
    fn former(&self, name: &str, url: Url) -> Option<&Sink> {
        let lists = self.lists.iter().enumerate().rev();
        let mut left = lists.flat_map(|(index, list)| {
            let has_left = move |sink: &&Sink| {
                index + 1 < self.lists.len() && self.last_list_with(sink.id) == index
            };
            list.sinks.iter().filter(has_left)
        });
        left.find(|sink| sink.is(name, url))
    }

    fn last_list_with(&self, id: SinkId) -> usize {
        self.lists.iter().rposition(|list| list.has(id)).unwrap()
    }

    /// Whether the tenant has changed between shared and own sinks.
    pub(super) fn has_switched_since(&self, place: &Place) -> bool {
        let since = self.lists.get(place.list..).unwrap_or_default();
        since.iter().any(|list| list.is_own != since[0].is_own)
    }

    /// Follows a sink through every change since it left.
    fn chain(&self, id: SinkId) -> Successors {
        if let Some(current) = self.sinks().iter().find(|sink| sink.id == id) {
            return Successors::only(current);
        }
        let last = self.last_list_with(id);
        let next = Successors::in_change(&self.lists[last].sinks, &self.lists[last + 1].sinks, id);
        let mut successors = next
            .paired
            .map_or_else(Successors::default, |paired| self.chain(paired.id));
        for joined in next.joined {
            for sink in self.chain(joined.id).all() {
                if !successors.all().any(|known| known == sink) {
                    successors.joined.push(sink.clone());
                }
            }
        }
        successors
    }

    /// Every reading of "the successors of this place" that the rules allow. `shared` is the
    /// source's own route, which keeps changing while the tenant has its own sinks.
    pub(super) fn successors(&self, place: &Place, shared: Option<&Self>) -> Vec<Successors> {
        if place.is_unrouted() {
            return vec![Successors::default()];
        }
        let mut readings = Vec::new();
        if let Some(id) = place.sink {
            let since = &self.lists[place.list..];
            let is_own = since[0].is_own;
            readings.push(self.chain(id));
            if since.last().is_some_and(|now| now.is_own == is_own) {
                // The tenant's own list, or the source's, continues where it left off.
                let mut resumed = self.clone();
                resumed.lists.retain(|list| list.is_own == is_own);
                readings.push(resumed.chain(id));
            }
            if self.has_switched_since(place) {
                let mut lists = since.iter().filter(|list| list.is_own == is_own);
                let last = lists.rfind(|list| list.has(id)).unwrap();
                readings.push(Successors::in_change(&last.sinks, self.sinks(), id));
                // The list that the tenant left is paired with the current one.
                let mut direct = self.clone();
                direct.lists.retain(|list| list.is_own == is_own);
                direct.lists.extend(self.lists.last().cloned());
                readings.push(direct.chain(id));
                // Across a switch, a backlog may also stay with its URL.
                let same_url = self.sinks().iter().find(|sink| sink.url == place.url);
                readings.extend(same_url.map(Successors::only));
                readings.extend(shared.and_then(|shared| shared.relay(place, self.sinks())));
                let shared = shared.filter(|_| !is_own);
                readings.extend(shared.and_then(|shared| shared.compress(place, self.sinks())));
            }
        }
        // A sink with this name and URL may have returned as the partner of another sink.
        let mut sinks = self.lists[place.list..]
            .iter()
            .skip(1)
            .flat_map(|list| &list.sinks);
        let is_namesake =
            |sink: &&Sink| sink.is(&place.name, place.url) || sink.is(place.label(), place.url);
        let namesake = sinks.rfind(is_namesake);
        let is_other = |sink: &&Sink| Some(sink.id) != place.sink || self.sinks().contains(sink);
        readings.extend(namesake.filter(is_other).map(|sink| self.chain(sink.id)));

        let mut distinct = Vec::new();
        for reading in readings {
            if !distinct.contains(&reading) {
                distinct.push(reading);
            }
        }
        distinct
    }

    /// Follows the sink of `place` through this route, and from its current list to another's. A
    /// delivery does not record whether it came to a file's sink by the source's list or the tenant's.
    fn relay(&self, place: &Place, new: &[Sink]) -> Option<Successors> {
        let mut sinks = self.lists.iter().flat_map(|list| &list.sinks);
        let here = self.chain(sinks.rfind(|sink| sink.is(&place.name, place.url))?.id);
        let next = |sink: &Sink| Successors::in_change(self.sinks(), new, sink.id);
        let mut successors = here.paired.as_ref().map(next).unwrap_or_default();
        for further in here.joined.iter().map(next) {
            for sink in further.all() {
                if !successors.all().any(|known| known == sink) {
                    successors.joined.push(sink.clone());
                }
            }
        }
        Some(successors)
    }

    /// One change from this route's last list with the sink of `place` to another route's list.
    fn compress(&self, place: &Place, new: &[Sink]) -> Option<Successors> {
        let mut sinks = self.lists.iter().flat_map(|list| &list.sinks);
        let id = sinks.rfind(|sink| sink.is(&place.name, place.url))?.id;
        let last = &self.lists[self.last_list_with(id)];
        Some(Successors::in_change(&last.sinks, new, id))
    }
}
