//! [`Key`]: a number that ties journal entries to one state of a log.
//!
//! Under one key, a position in a segment has only one content. A log takes the next key whenever bytes may be
//! replaced: at a truncation, and when it is opened. Entries of earlier keys are never replayed, so they may stay in
//! the journal's files, in any order.

use std::io;
use std::path::{Path, PathBuf};

use flowstone_basics::random::Random;
use flowstone_protocol::Timestamp;

use crate::disk::Disk;

const SUFFIX: &str = ".key";

/// The key of a log. It is stored as the name of an empty file in the log's directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key(pub(super) u64);

impl Key {
    /// Parses the name of a key's file. Returns `None` for any other name.
    pub(crate) fn of_file(name: &str) -> Option<Self> {
        let key = Self(u64::from_str_radix(name.strip_suffix(SUFFIX)?, 16).ok()?);
        (key.file_name() == name).then_some(key)
    }

    pub(crate) fn path(self, dir: &Path) -> PathBuf {
        dir.join(self.file_name())
    }

    /// Returns the key after a truncation.
    pub(crate) fn next(self) -> Self {
        Self(self.0.wrapping_add(1))
    }

    /// Returns the key after an opening. It depends on the time, so that a folder that was restored from a copy does
    /// not go through the same keys again.
    pub(crate) fn next_at(self, now: Timestamp) -> Self {
        Self(self.0.wrapping_add(now.get().cast_unsigned() << 20 | 1))
    }

    /// Renames the key's file in `dir` to `next`. Every segment with entries of this key must be flushed before, and
    /// `dir` must be flushed before the next append.
    pub(crate) fn end(self, next: Self, disk: &dyn Disk, dir: &Path) -> io::Result<Self> {
        disk.rename(&self.path(dir), &next.path(dir)).map(|()| next)
    }

    fn file_name(self) -> String {
        format!("{:016x}{SUFFIX}", self.0)
    }
}

/// Source of the first keys of logs. They are random, because a copy of a log that is installed in its folder knows
/// nothing of the keys before it. A producer that knew a key could also put a forged entry into a record.
#[derive(Debug, Default)]
pub(super) struct Keys(Random);

impl Keys {
    pub(super) fn new(seed: u64) -> Self {
        Self(Random::from_seed(seed))
    }

    pub(super) fn take(&mut self) -> Key {
        Key(self.0.bits())
    }
}
