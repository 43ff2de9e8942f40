//! [`TableMark`]: how a table's writer tells an erasure's status what it has erased.

use std::fmt;

use flowstone_protocol::pb;

const STUCK: &str = " stuck";

/// How far a table has repeated the erasures of one partition. It is the metadata of the offset that the writer commits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TableMark {
    /// Raft index of the last of these erasures.
    pub index: u64,
    /// When the newest of them began. An index alone would mislead after a recovery, a restore or a promotion.
    pub at_ms: i64,
    /// Whether the writer cannot complete a later erasure without a person's help.
    pub is_stuck: bool,
}

impl TableMark {
    /// Returns `None` for the metadata of a program that repeats no erasures.
    pub(crate) fn parse(metadata: &str) -> Option<Self> {
        let (numbers, is_stuck) = metadata.strip_suffix(STUCK).map_or((metadata, false), |numbers| (numbers, true));
        let (index, at_ms) = numbers.strip_prefix("erased ")?.split_once(' ')?;
        Some(Self { index: index.parse().ok()?, at_ms: at_ms.parse().ok()?, is_stuck })
    }

    pub(crate) fn covers(self, erasure: &pb::ErasureStatus) -> bool {
        // An erasure has no index while the replicas have yet to apply it.
        (1..=self.index).contains(&erasure.index) && erasure.begun_at <= Some(self.at_ms)
    }
}

impl fmt::Display for TableMark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "erased {} {}{}", self.index, self.at_ms, if self.is_stuck { STUCK } else { "" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mark_covers_an_erasure_only_by_its_index_and_its_time() {
        let mark = TableMark { index: 7, at_ms: 100, is_stuck: true };
        assert_eq!((TableMark::parse(&mark.to_string()), TableMark::parse("")), (Some(mark), None));
        for (index, begun_at, is_covered) in [(7, 100, true), (8, 100, false), (3, 101, false), (0, 1, false)] {
            let erasure = pb::ErasureStatus { index, begun_at: Some(begun_at), ..Default::default() };
            assert_eq!(mark.covers(&erasure), is_covered, "{erasure:?}");
        }
    }
}
