//! Compares the records of a mirror's partition with those of its source. A comparison says what to read next, and
//! takes the answers, until it has a verdict.

mod keys;
mod lost_keys;
mod seam;

use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Range;

use flowstone_protocol::{Offset, Record};

pub(crate) use self::keys::{Keys, Proof};
pub(crate) use self::seam::Seam;
use crate::batches::Decoded;
use crate::requests::MirrorRecords;

/// A running comparison.
#[derive(Clone, Debug)]
pub(crate) enum Comparison {
    Seam(Seam),
    Keys(Box<Keys>),
}

/// What a comparison reads next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Mirror(Range<Offset>),
    Source(Offset),
}

#[derive(Clone, Debug)]
pub(crate) enum Verdict {
    /// The source has the mirror's last records, or has deleted all that could be compared.
    Equal,
    /// The logs differ in a way that compaction may explain. Their keys decide.
    Unclear,
    /// The source has something else at this offset.
    Differs(Offset),
    /// The logs differ only by compaction, and by the deleted keys that the proof names.
    Compared(Proof),
}

impl Comparison {
    pub(crate) fn step(&self) -> Step {
        match self {
            Self::Seam(seam) => seam.step(),
            Self::Keys(keys) => keys.step(),
        }
    }

    /// Takes the answer to [`Step::Mirror`].
    pub(crate) fn mirror_read(&mut self, read: &MirrorRecords) -> Option<Verdict> {
        match self {
            Self::Seam(seam) => seam.mirror_read(read),
            Self::Keys(keys) => {
                keys.mirror_read(read);
                None
            }
        }
    }

    /// Takes the answer to [`Step::Source`].
    pub(crate) fn source_read(&mut self, read: &Decoded) -> Option<Verdict> {
        match self {
            Self::Seam(seam) => seam.source_read(read),
            Self::Keys(keys) => keys.source_read(read),
        }
    }
}

/// What is kept of a mirror's record for a comparison.
#[derive(Clone, Copy, Debug)]
struct Digest {
    offset: Offset,
    hash: u64,
    is_tombstone: bool,
}

impl Digest {
    fn of(record: &Record) -> Self {
        let mut hasher = DefaultHasher::new();
        (record.timestamp.get(), &record.key, &record.value, &record.headers).hash(&mut hasher);
        Self { offset: record.offset, hash: hasher.finish(), is_tombstone: is_tombstone(record) }
    }

    fn matches(&self, record: &Record) -> bool {
        self.offset == record.offset && self.hash == Self::of(record).hash
    }
}

fn is_tombstone(record: &Record) -> bool {
    record.key.is_some() && record.value.is_none()
}
