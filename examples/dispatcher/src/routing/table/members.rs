//! The sinks of a route, which can be found by id or name however many there are.

use std::collections::HashMap;
use std::fmt;
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, OnceLock};

use serde::{Deserialize, Serialize};

use super::route::Member;
use crate::model::SinkId;

/// Up to this many members are searched instead of indexed.
const MAX_SEARCHED: usize = 16;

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
