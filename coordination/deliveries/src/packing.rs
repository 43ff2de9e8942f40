//! Keeps the memory of many waiting records small.
//!
//! A B-tree that gets its keys in ascending order leaves every node half empty. Building it anew fills the nodes.

use flowstone_protocol::Offset;

/// Number of offsets between two rebuilds, and of records below which none is worth it.
const STEP: usize = 512;

/// Returns whether trees of `len` records should be [packed](pack), after the records `from..to` have added waits.
pub fn is_packing_due(len: usize, from: Offset, to: Offset) -> bool {
    len >= STEP && from.get() / STEP as i64 != to.get() / STEP as i64
}

/// Builds a tree anew.
pub fn pack<T: Default + IntoIterator + FromIterator<T::Item>>(tree: &mut T) {
    *tree = std::mem::take(tree).into_iter().collect();
}
