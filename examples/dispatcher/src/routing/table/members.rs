//! The sinks of a route, which can be found by id or name however many there are.

use std::collections::HashMap;
use std::fmt;
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, OnceLock};

use dispatch_api::__private::SinkOutline;
use dispatch_api::filter::Filter;
use serde::{Deserialize, Serialize};

use crate::model::SinkId;

/// Up to this many members are searched instead of indexed.
const MAX_SEARCHED: usize = 16;

/// A sink at its place in a route. [`SinkOutline`] describes the fields.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Member {
    pub(crate) id: SinkId,
    pub(crate) name: Arc<str>,
    pub(crate) destination: Option<Arc<str>>,
    pub(crate) filter: Option<Filter>,
    pub(crate) keeps_order: bool,
    pub(crate) is_strict: bool,
    /// Not stored, because it is derived from secrets.
    #[serde(skip)]
    pub(crate) instance: Option<u64>,
}

/// An unknown destination equals every other.
pub(crate) fn may_be_equal(one: Option<&Arc<str>>, other: Option<&Arc<str>>) -> bool {
    one.zip(other).is_none_or(|(one, other)| one == other)
}

impl Member {
    /// Whether both have the same name and destination.
    pub(crate) fn is_same_sink(&self, other: &Self) -> bool {
        self.name == other.name
            && may_be_equal(self.destination.as_ref(), other.destination.as_ref())
    }

    pub(crate) fn has_destination_of(&self, other: &Self) -> bool {
        self.is_same_sink(other)
            || self.destination.is_some() && self.destination == other.destination
    }

    /// Whether `self`, a node's own sink, is as the store has it.
    pub(crate) fn is_defined_as(&self, stored: &Self) -> bool {
        let has_same_order =
            (self.keeps_order, self.is_strict) == (stored.keeps_order, stored.is_strict);
        self.name == stored.name
            && self.filter == stored.filter
            && (self.destination.is_none() || self.destination == stored.destination)
            && (self.instance.is_none() || has_same_order)
    }
}

impl From<SinkOutline> for Member {
    fn from(sink: SinkOutline) -> Self {
        Self {
            id: SinkId::first_named(&sink.name),
            name: sink.name,
            destination: sink.destination,
            filter: sink.filter,
            keeps_order: sink.keeps_order,
            is_strict: sink.is_strict,
            instance: sink.instance,
        }
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Members {
    list: Vec<Member>,
    #[serde(skip)]
    index: OnceLock<Arc<Index>>,
}

/// The position of the first member with each id and name.
struct Index {
    ids: HashMap<SinkId, usize>,
    names: HashMap<Arc<str>, usize>,
}

impl Members {
    pub(crate) fn with_id(&self, id: &SinkId) -> Option<&Member> {
        match self.index() {
            Some(index) => self.list.get(*index.ids.get(id)?),
            None => self.list.iter().find(|member| member.id == *id),
        }
    }

    pub(crate) fn named(&self, name: &str) -> Option<&Member> {
        match self.index() {
            Some(index) => self.list.get(*index.names.get(name)?),
            None => self.list.iter().find(|member| &*member.name == name),
        }
    }

    fn index(&self) -> Option<&Index> {
        let positions = || self.list.iter().enumerate().rev();
        let build = || Index {
            ids: positions().map(|(at, it)| (it.id.clone(), at)).collect(),
            names: positions()
                .map(|(at, it)| (Arc::clone(&it.name), at))
                .collect(),
        };
        (self.list.len() > MAX_SEARCHED).then(|| &**self.index.get_or_init(|| Arc::new(build())))
    }
}

impl Deref for Members {
    type Target = [Member];

    fn deref(&self) -> &[Member] {
        &self.list
    }
}

impl DerefMut for Members {
    fn deref_mut(&mut self) -> &mut [Member] {
        self.index.take();
        &mut self.list
    }
}

impl FromIterator<Member> for Members {
    fn from_iter<I: IntoIterator<Item = Member>>(members: I) -> Self {
        Self {
            list: Vec::from_iter(members),
            index: OnceLock::new(),
        }
    }
}

impl PartialEq for Members {
    fn eq(&self, other: &Self) -> bool {
        self.list == other.list
    }
}

impl fmt::Debug for Members {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.list.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_and_a_long_list_find_the_first_match_and_are_stored_as_arrays() {
        for count in [4, 4 * MAX_SEARCHED] {
            let members = Members::from_iter((0..count).map(|number| Member {
                id: SinkId::from_text(number.to_string()),
                name: (number % 2).to_string().into(),
                ..Member::default()
            }));

            assert_eq!(members.with_id(&"3".into()), Some(&members[3]));
            assert_eq!(members.named("1"), Some(&members[1]));
            assert_eq!(
                (members.with_id(&"x".into()), members.named("3")),
                (None, None)
            );
            assert_eq!(
                serde_json::json!(members),
                serde_json::json!(members.to_vec())
            );
        }
    }
}
