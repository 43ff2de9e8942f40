//! Finds the prefix to which a name belongs.

use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};

/// The writers of a table are the group that has this before the table's name.
const TABLE_GROUPS: &str = "tables.";

/// A value for each of some prefixes. None of them may begin with another, except with the empty prefix. That one has
/// the names that have no other.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Prefixes<T>(BTreeMap<String, T>);

impl<T> Default for Prefixes<T> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<T> Prefixes<T> {
    pub fn insert(&mut self, prefix: &str, value: T) {
        self.0.insert(prefix.to_owned(), value);
    }

    pub fn remove(&mut self, prefix: &str) {
        self.0.remove(prefix);
    }

    pub fn values(&self) -> impl Iterator<Item = &T> {
        self.0.values()
    }

    /// Returns the prefix of `name`, with its value. Does not allocate.
    pub fn of(&self, name: &str) -> Option<(&str, &T)> {
        // All that sorts between a prefix and one of its names begins with that prefix, so no other prefix does.
        let nearest = self.0.range::<str, _>((Unbounded, Included(name))).next_back();
        let found = nearest.filter(|(prefix, _)| name.starts_with(prefix.as_str()));
        found.or_else(|| self.0.get_key_value("")).map(|(prefix, value)| (prefix.as_str(), value))
    }

    /// Returns the prefix to which all names that begin with `start` belong, if they have the same one.
    pub fn of_all(&self, start: &str) -> Option<(&str, &T)> {
        if self.has_longer(start) { None } else { self.of(start) }
    }

    /// Like [`Self::of`], but the empty prefix has no name.
    pub fn of_named(&self, name: &str) -> Option<(&str, &T)> {
        self.of(name).filter(|(prefix, _)| !prefix.is_empty())
    }

    /// Like [`Self::of`], for a group. The group of a table goes with the table's name, if that has a prefix.
    pub fn of_group(&self, group: &str) -> Option<(&str, &T)> {
        group.strip_prefix(TABLE_GROUPS).and_then(|table| self.of_named(table)).or_else(|| self.of(group))
    }

    /// Like [`Self::of_all`], for groups.
    pub fn of_all_groups(&self, start: &str) -> Option<(&str, &T)> {
        match start.strip_prefix(TABLE_GROUPS).or_else(|| TABLE_GROUPS.starts_with(start).then_some("")) {
            Some(tables) if self.has_longer(tables) => None,
            Some(tables) => self.of_named(tables).or_else(|| self.of_all(start)),
            None => self.of_all(start),
        }
    }

    /// Returns whether a prefix other than `start` begins with it.
    fn has_longer(&self, start: &str) -> bool {
        let next = self.0.range::<str, _>((Included(start), Unbounded)).find(|(prefix, _)| prefix.as_str() != start);
        next.is_some_and(|(prefix, _)| prefix.starts_with(start))
    }
}
