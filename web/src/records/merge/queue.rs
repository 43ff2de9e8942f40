//! Tells which lane of a merge is next.

/// The key of a lane that has no records left.
const ABSENT: u128 = u128::MAX;

/// A tournament tree: the keys of the lanes are its second half, and each node before them has the lower key of its two
/// children. The root has the index 1. A key is a lane's rank, and in the low 32 bits its index.
pub(super) struct Queue(Vec<u128>);

impl Queue {
    pub(super) fn new(lanes: usize) -> Self {
        Self(vec![ABSENT; 2 * lanes])
    }

    /// Returns the index of the lane with the lowest rank. Among equal ones, it is the lowest index.
    pub(super) fn first(&self) -> Option<usize> {
        self.0.get(1).filter(|key| **key != ABSENT).map(|key| *key as u32 as usize)
    }

    /// Moves a lane to the place of its `rank`. Without one, it leaves the queue.
    pub(super) fn set(&mut self, index: usize, rank: Option<Option<i64>>) {
        let number = |time: Option<i64>| time.map_or(0, |time| 1 + u128::from(time.abs_diff(i64::MIN)));
        let mut key = rank.map_or(ABSENT, |time| (number(time) << 32) | index as u128);
        let mut node = self.0.len() / 2 + index;
        self.0[node] = key;
        while node > 1 {
            key = key.min(self.0[node ^ 1]);
            node /= 2;
            self.0[node] = key;
        }
    }
}
