//! The planner's three kinds of index, and the collections that accept only one kind each.

use std::marker::PhantomData;
use std::ops::{Index, IndexMut};

/// An index into a [`ById`].
pub(super) trait Id: Copy {
    fn from_index(index: usize) -> Self;
    fn index(self) -> usize;
}

/// A broker's index in one plan. The order is that of the brokers' ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct HostId(usize);

impl Id for HostId {
    #[inline]
    fn from_index(index: usize) -> Self {
        Self(index)
    }

    #[inline]
    fn index(self) -> usize {
        self.0
    }
}

/// A partition's index in one plan. The partitions of a topic are neighbours.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PartId(usize);

impl Id for PartId {
    #[inline]
    fn from_index(index: usize) -> Self {
        Self(index)
    }

    #[inline]
    fn index(self) -> usize {
        self.0
    }
}

/// One value for each host, or for each partition.
#[derive(Debug)]
pub(super) struct ById<I, T>(Vec<T>, PhantomData<I>);

impl<I: Id, T> ById<I, T> {
    pub(super) fn with_capacity(capacity: usize) -> Self {
        Self(Vec::with_capacity(capacity), PhantomData)
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns the id that the next pushed value gets.
    pub(super) fn next_id(&self) -> I {
        I::from_index(self.0.len())
    }

    pub(super) fn push(&mut self, value: T) {
        self.0.push(value);
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = I> + use<I, T> {
        (0..self.0.len()).map(I::from_index)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &T> {
        self.0.iter()
    }

    /// Returns the values from `first` on.
    pub(super) fn tail_mut(&mut self, first: I) -> &mut [T] {
        &mut self.0[first.index()..]
    }

    /// Returns another value for each of the same ids.
    pub(super) fn map<U>(&self, value: impl FnMut(&T) -> U) -> ById<I, U> {
        ById(self.0.iter().map(value).collect(), PhantomData)
    }

    /// Returns the id of the value with the key `wanted`. The values must be sorted by `key`.
    pub(super) fn find_sorted<K: Ord>(&self, wanted: &K, key: impl FnMut(&T) -> K) -> Option<I> {
        self.0.binary_search_by_key(wanted, key).ok().map(I::from_index)
    }
}

impl<I: Id, T> Index<I> for ById<I, T> {
    type Output = T;

    #[inline]
    fn index(&self, id: I) -> &T {
        &self.0[id.index()]
    }
}

impl<I: Id, T> IndexMut<I> for ById<I, T> {
    #[inline]
    fn index_mut(&mut self, id: I) -> &mut T {
        &mut self.0[id.index()]
    }
}

/// A quantity in which brokers are balanced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Dimension {
    Load,
    Bytes,
    /// The number of replicas.
    Count,
}

impl Dimension {
    pub(super) const ALL: [Self; 3] = [Self::Load, Self::Bytes, Self::Count];
}

/// One value for each dimension, in the order of [`Dimension::ALL`].
#[derive(Clone, Copy, Debug)]
pub(super) struct ByDimension<T>(pub(super) [T; 3]);

impl<T> Index<Dimension> for ByDimension<T> {
    type Output = T;

    #[inline]
    fn index(&self, dimension: Dimension) -> &T {
        &self.0[dimension as usize]
    }
}

impl<T> IndexMut<Dimension> for ByDimension<T> {
    #[inline]
    fn index_mut(&mut self, dimension: Dimension) -> &mut T {
        &mut self.0[dimension as usize]
    }
}
