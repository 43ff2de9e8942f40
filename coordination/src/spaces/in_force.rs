//! Carries the spaces to the code that enforces their limits and cannot read the metadata: the coordinators, and the
//! path of a produced batch.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use flowstone_protocol::{Error, ErrorCode};
use parking_lot::RwLock;

use super::space::Space;
use super::table::Spaces;

/// The spaces as one broker knows them. Only a leader's decision reads them, and applying a record never does.
#[derive(Debug, Default)]
pub struct SpacesInForce {
    /// Locked only to replace or clone the `Arc`.
    spaces: RwLock<Arc<Spaces>>,
    /// Whether any space has used up its disk space. While none has, a batch takes no lock.
    has_full_disk: AtomicBool,
}

impl SpacesInForce {
    pub fn set(&self, spaces: &Arc<Spaces>) {
        if Arc::ptr_eq(&self.spaces.read(), spaces) {
            return;
        }
        let mut own = self.spaces.write();
        self.has_full_disk.store(spaces.all().any(|space| space.fill.disk), Ordering::Relaxed);
        *own = Arc::clone(spaces);
    }

    /// Checks that producers may write to `topic`, which must not be an internal one.
    ///
    /// # Errors
    /// `SPACE_FULL`.
    pub fn check_takes_records(&self, topic: &str) -> Result<(), Error> {
        if !self.has_full_disk.load(Ordering::Relaxed) {
            return Ok(());
        }
        self.spaces.read().of(topic).map_or(Ok(()), |space| space.check_takes_records())
    }

    /// Checks that a coordinator with the groups `existing` may add the group `name`.
    ///
    /// # Errors
    /// `POLICY_VIOLATION`.
    pub fn check_new_group<'a>(&self, name: &str, existing: impl Iterator<Item = &'a Arc<str>>) -> Result<(), Error> {
        let remedy = "delete some with `flowstone group delete`";
        self.check_new(
            name,
            existing,
            Spaces::of_group,
            |space| (space.limits.groups, space.fill.groups),
            ("groups", remedy),
        )
    }

    /// As [`Self::check_new_group`], for a transactional id.
    ///
    /// # Errors
    /// `POLICY_VIOLATION`.
    pub fn check_new_id<'a>(&self, id: &str, existing: impl Iterator<Item = &'a Arc<str>>) -> Result<(), Error> {
        let state = |space: &Space| (space.limits.transactional_ids, space.fill.transactional_ids);
        self.check_new(
            id,
            existing,
            Spaces::of,
            state,
            ("transactional ids", "reuse ids, wait until unused ones expire"),
        )
    }

    /// The controller's count of all coordinators comes late. So one coordinator also stops by its own count, which keeps
    /// a client in a loop from filling it meanwhile.
    fn check_new<'a>(
        &self,
        name: &str,
        existing: impl Iterator<Item = &'a Arc<str>>,
        space_of: for<'s> fn(&'s Spaces, &str) -> Option<&'s Arc<Space>>,
        state: impl Fn(&Space) -> (Option<u64>, bool),
        (things, remedy): (&str, &str),
    ) -> Result<(), Error> {
        let spaces = Arc::clone(&self.spaces.read());
        let Some(space) = space_of(&spaces, name) else { return Ok(()) };
        let (Some(limit), is_used_up) = state(space) else { return Ok(()) };
        let is_inside = |other: &&Arc<str>| space_of(&spaces, other).is_some_and(|own| Arc::ptr_eq(own, space));
        let has_few = existing.size_hint().1.is_some_and(|all| (all as u64) < limit);
        if !is_used_up && (has_few || (existing.filter(is_inside).count() as u64) < limit) {
            return Ok(());
        }
        let text = format!(
            "space `{}` has all of its {limit} {things}; {remedy}, or ask an administrator for more",
            space.name
        );
        Err(Error::new(ErrorCode::PolicyViolation, text))
    }
}
