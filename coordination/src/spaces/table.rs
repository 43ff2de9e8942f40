//! All spaces of a cluster.

use std::collections::BTreeMap;
use std::sync::Arc;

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
}

impl Spaces {
    pub fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    /// Returns all spaces, sorted by name.
    pub fn all(&self) -> impl Iterator<Item = &Arc<Space>> {
        self.by_name.values()
    }

    pub fn named(&self, name: &str) -> Option<&Arc<Space>> {
        self.by_name.get(name)
    }

    /// Returns the space of a group, a queue or a transactional id. For a topic, ask the metadata, which knows the
    /// internal ones. Does not allocate.
    pub fn of(&self, name: &str) -> Option<&Arc<Space>> {
        self.by_prefix.of(name).map(|(_, space)| space)
    }

    /// Checks that the cluster can have `space`, in place of one with its name.
    ///
    /// # Errors
    /// `INVALID_REQUEST` if its prefix overlaps that of another space, or if there are too many.
    pub fn check_fits(&self, space: &Space) -> Result<(), Error> {
        let overlaps = |other: &Space| match (space.prefix.as_str(), other.prefix.as_str()) {
            ("", "") => true,
            ("", _) | (_, "") => false,
            (new, old) => new.starts_with(old) || old.starts_with(new),
        };
        let text = if let Some(other) = self.all().find(|other| other.name != space.name && overlaps(other)) {
            format!(
                "the prefix `{}` overlaps the prefix `{}` of space `{}`, and a name can be in only one space; choose \
                 another prefix",
                space.prefix, other.prefix, other.name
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
        self.by_prefix.insert(&space.prefix, Arc::clone(&space));
        self.by_name.insert(space.name.clone(), space);
    }

    pub fn remove(&mut self, name: &str) {
        if let Some(space) = self.by_name.remove(name) {
            self.by_prefix.remove(&space.prefix);
        }
    }
}

/// Returns the error for a space that does not exist, or that the caller may not see.
pub fn unknown_space(name: &str) -> Error {
    let name: String = name.escape_debug().take(80).collect();
    Error::new(ErrorCode::UnknownSpace, format!("there is no space `{name}`; `flowstone space list` shows the spaces"))
}
