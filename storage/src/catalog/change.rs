//! Changes of a catalog, and the rules by which every replica accepts or ignores them.
//!
//! The catalog may change between the proposal of an entry and its commit. So the rules are checked when the entry is
//! applied. They use nothing but the catalog and the log start, which are the same on every replica.

use flowstone_protocol::Offset;

use super::{ArchivedObject, Catalog, CatalogCleaning, ObjectName, is_chain};

/// Content of an `Archived` entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CatalogChange {
    /// Adds an object. It must begin at the catalog's end. In an empty catalog it must contain the log start.
    Append {
        /// The new object.
        object: ArchivedObject,
        /// Progress of compaction after the change.
        cleaning: CatalogCleaning,
    },
    /// Replaces consecutive objects by others with the same offsets. With two empty lists it only sets `cleaning`.
    Replace {
        /// Names of the replaced objects, oldest first. The log start may have removed all but the last of them.
        old: Vec<ObjectName>,
        /// The objects that take their place.
        new: Vec<ArchivedObject>,
        /// Progress of compaction after the change.
        cleaning: CatalogCleaning,
    },
    /// Replaces all objects. The new ones must contain the log start, and reach at least as far as the old ones.
    ReplaceAll {
        /// The new objects.
        objects: Vec<ArchivedObject>,
        /// Progress of compaction after the change.
        cleaning: CatalogCleaning,
    },
    /// Allows replicas to offload segments, for good: see [`Catalog::is_needed`].
    Needed,
    /// Removes all objects, unless the catalog is needed.
    ///
    /// The topic's settings cannot decide that, because brokers learn them at different times:
    ///
    /// 1. A user turns the archive off, then on again with a local limit.
    /// 2. A follower has seen both changes, and offloads a segment.
    /// 3. The leader has seen only the first change, and proposes this entry.
    Drop,
}

impl CatalogChange {
    /// Returns the offset after the last object that the change adds.
    pub(crate) fn end(&self) -> Option<Offset> {
        match self {
            Self::Append { object, .. } => Some(object.end),
            Self::Replace { new: objects, .. } | Self::ReplaceAll { objects, .. } => objects.last().map(|it| it.end),
            Self::Needed | Self::Drop => None,
        }
    }
}

impl Catalog {
    /// Applies `change` to the catalog of a log that starts at `log_start`. Returns false, and changes nothing, if the
    /// change breaks its rule or would lower [`Self::clean_to`]. Replicas rely on that offset when they remove
    /// tombstones and forget aborted transactions.
    pub fn apply(&mut self, change: &CatalogChange, log_start: Offset) -> bool {
        let (objects, cleaning) = match change {
            CatalogChange::Append { object, cleaning } => (Some([self.objects(), &[*object]].concat()), cleaning),
            CatalogChange::Replace { old, new, cleaning } => (self.replaced(old, new), cleaning),
            CatalogChange::ReplaceAll { objects, cleaning } => (Some(objects.clone()), cleaning),
            CatalogChange::Needed => {
                self.is_needed = true;
                return true;
            }
            CatalogChange::Drop => {
                self.listed.take_if(|_| !self.is_needed);
                return !self.is_needed;
            }
        };
        let Some(objects) = objects.filter(|objects| is_chain(objects)) else { return false };
        let mut changed = self.with(objects, *cleaning);
        changed.trim(log_start);
        let is_accepted = changed.object_at(log_start).is_some()
            && changed.end() >= self.end()
            && changed.clean_to() >= self.clean_to();
        if is_accepted {
            *self = changed;
        }
        is_accepted
    }

    /// Returns the objects with `new` in place of `old`; `None` if the catalog does not have `old`, or if the offsets
    /// differ.
    fn replaced(&self, old: &[ObjectName], new: &[ArchivedObject]) -> Option<Vec<ArchivedObject>> {
        let objects = self.objects();
        if old.is_empty() && new.is_empty() {
            return Some(objects.to_vec());
        }
        let start = self.start()?;
        let remaining = &old[old.iter().take_while(|name| name.first < start).count()..];
        let first = remaining.first()?.first;
        let at = objects.partition_point(|object| object.first() < first);
        let (replaced, after) = objects[at..].split_at_checked(remaining.len())?;
        let is_same = replaced.iter().map(|object| &object.name).eq(remaining)
            && new.first()?.first() == old[0].first
            && new.last()?.end == replaced.last()?.end;
        is_same.then(|| [&objects[..at], new, after].concat())
    }
}
