//! All spaces of a cluster.

use std::collections::BTreeMap;
use std::sync::Arc;

use flowstone_protocol::internal::{FormerOwner, FormerOwnersChanged};
use flowstone_protocol::{Error, ErrorCode};

use super::space::Space;
use crate::prefixes::Prefixes;

/// Maximum number of spaces.
pub const SPACES_MAX: usize = 1_000;

/// The spaces of a cluster. No prefix begins with another, except that all begin with the empty one.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Spaces {
    by_name: BTreeMap<String, Arc<Space>>,
    by_prefix: Prefixes<Arc<Space>>,
    /// The last owners of prefixes that had no owner after the last change of a space.
    former_owners: BTreeMap<String, String>,
}

impl Spaces {
    pub fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    /// Returns all spaces, sorted by name.
    pub fn all(&self) -> impl Iterator<Item = &Arc<Space>> {
        self.by_name.values()
    }

    /// Returns each prefix as its space's name, itself, and its owner.
    pub(crate) fn owners(&self) -> impl Iterator<Item = (&str, &str, &str)> {
        self.all()
            .flat_map(|space| space.prefixes().map(move |prefix| (space.name.as_str(), prefix, space.owner.as_str())))
    }

    pub fn named(&self, name: &str) -> Option<&Arc<Space>> {
        self.by_name.get(name)
    }

    /// Returns the space of a name, such as a transactional id. For a topic, ask the metadata, which knows the
    /// internal ones. Does not allocate.
    pub fn of(&self, name: &str) -> Option<&Arc<Space>> {
        self.by_prefix.of(name).map(|(_, space)| space)
    }

    /// Returns the space of a group or a queue. Does not allocate.
    pub fn of_group(&self, name: &str) -> Option<&Arc<Space>> {
        self.by_prefix.of_group(name).map(|(_, space)| space)
    }

    /// Returns the owner that the topic or queue `name` has or last had, after the prefix by which it did.
    pub fn last_owner(&self, name: &str) -> Option<(&str, &str)> {
        let present = self.by_prefix.of(name).map(|(prefix, space)| (prefix, space.owner.as_str()));
        present.filter(|(_, owner)| !owner.is_empty()).or_else(|| {
            let mut starts = (0..=name.len()).rev().filter_map(|length| name.get(..length));
            let (prefix, owner) = starts.find_map(|start| self.former_owners.get_key_value(start))?;
            Some((prefix.as_str(), owner.as_str()))
        })
    }

    /// Returns the prefixes whose former owner is remembered.
    pub(crate) fn former_prefixes(&self) -> impl Iterator<Item = &str> {
        self.former_owners.keys().map(String::as_str)
    }

    /// Returns the record of the former owners; `None` if there are none.
    pub(crate) fn former_owners(&self) -> Option<FormerOwnersChanged> {
        let shown = |(prefix, owner): (&String, &String)| FormerOwner { prefix: prefix.clone(), owner: owner.clone() };
        let owners = Vec::from_iter(self.former_owners.iter().map(shown));
        (!owners.is_empty()).then_some(FormerOwnersChanged { owners })
    }

    pub(crate) fn set_former_owners(&mut self, record: FormerOwnersChanged) {
        self.former_owners = record.owners.into_iter().map(|former| (former.prefix, former.owner)).collect();
    }

    /// Checks that the cluster can have `space`, in place of one with its name.
    ///
    /// # Errors
    /// `INVALID_REQUEST` if a prefix overlaps that of another space, or if there are too many.
    pub fn check_fits(&self, space: &Space) -> Result<(), Error> {
        let overlap =
            |new: &str, old: &str| new.is_empty() == old.is_empty() && (new.starts_with(old) || old.starts_with(new));
        let others = self.all().filter(|other| other.name != space.name);
        let mut taken = others.flat_map(|other| other.prefixes().map(move |old| (old, &other.name)));
        let found = taken.find_map(|(old, other)| Some((space.prefixes().find(|new| overlap(new, old))?, old, other)));
        let text = if let Some((new, old, other)) = found {
            format!(
                "the prefix `{new}` overlaps the prefix `{old}` of space `{other}`, and a name can be in only one space; choose \
                 another prefix"
            )
        } else if self.by_name.len() >= SPACES_MAX && self.named(&space.name).is_none() {
            format!("the cluster has {SPACES_MAX} spaces, its limit; delete some first")
        } else {
            return Ok(());
        };
        Err(Error::new(ErrorCode::InvalidRequest, text))
    }

    /// Adds `space`, in place of one with its name.
    pub fn put(&mut self, space: Space) {
        self.remove(&space.name);
        let space = Arc::new(space);
        space.prefixes().for_each(|prefix| self.by_prefix.insert(prefix, Arc::clone(&space)));
        self.by_name.insert(space.name.clone(), space);
    }

    pub fn remove(&mut self, name: &str) {
        if let Some(space) = self.by_name.remove(name) {
            space.prefixes().for_each(|prefix| self.by_prefix.remove(prefix));
        }
    }
}

/// Returns the error for a space that does not exist, or that the caller may not see.
pub fn unknown_space(name: &str) -> Error {
    let name: String = name.escape_debug().take(80).collect();
    Error::new(ErrorCode::UnknownSpace, format!("there is no space `{name}`; `flowstone space list` shows the spaces"))
}
