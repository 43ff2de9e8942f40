//! [`Strays`]: whether a part of the log has keys that belong in another partition, and by which partitioner.

use flowstone_protocol::partitioner::KeyPartitioner;

/// What an index has found out about the places of the keys that it has read. Records without a key do not count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Strays {
    /// Whether a key may belong in another partition. If not, none does.
    pub(crate) are_possible: bool,
    /// One bit for each partitioner by which records were judged.
    pub(crate) partitioners: u8,
}

impl Strays {
    pub(crate) fn by(partitioner: KeyPartitioner, are_possible: bool) -> Self {
        Self { are_possible, partitioners: 1 << partitioner as u8 }
    }

    pub(crate) fn and(self, next: Self) -> Self {
        Self {
            are_possible: self.are_possible || next.are_possible,
            partitioners: self.partitioners | next.partitioners,
        }
    }

    /// Returns whether no record was judged by another partitioner than this one.
    pub(crate) fn are_by(self, partitioner: KeyPartitioner) -> bool {
        self.partitioners & !Self::by(partitioner, false).partitioners == 0
    }
}
