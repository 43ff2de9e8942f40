//! Which keys a query of a range asks for.

use std::cmp::Ordering;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use crate::key::{self, Key};

/// The keys for [`Running::range`](crate::Running::range), by the order of their type.
///
/// ```
/// use flowstone_streams::Keys;
///
/// let around_zero = Keys::range(-5..=5).limit(10);
/// let next_page = Keys::prefix("ad".to_owned()).after("ada".to_owned());
/// let of_one_shop = Keys::<(String, u64)>::with_first("berlin".to_owned());
/// ```
#[derive(Clone)]
#[must_use]
pub struct Keys<K> {
    /// Returns whether a key is before the range, in it, or after it.
    pub(super) place: Arc<dyn Fn(&K) -> Ordering + Send + Sync>,
    /// The bytes at which the range begins.
    pub(super) start: Vec<u8>,
    pub(super) after: Option<K>,
    pub(super) limit: usize,
}

impl<K: Key> Keys<K> {
    fn new(start: Vec<u8>, place: impl Fn(&K) -> Ordering + Send + Sync + 'static) -> Self {
        Self { place: Arc::new(place), start, after: None, limit: 1000 }
    }

    /// Returns the keys within bounds, such as `from..to`. `..` stands for all.
    pub fn range(bounds: impl RangeBounds<K>) -> Self {
        let (from, to) = (bounds.start_bound().cloned(), bounds.end_bound().cloned());
        let start = match &from {
            Bound::Included(key) | Bound::Excluded(key) => key::bytes_of(key),
            Bound::Unbounded => Vec::new(),
        };
        let (from_on, up_to) = ((from, Bound::<K>::Unbounded), (Bound::<K>::Unbounded, to));
        Self::new(start, move |key| match (from_on.contains(key), up_to.contains(key)) {
            (_, false) => Ordering::Greater,
            (false, true) => Ordering::Less,
            (true, true) => Ordering::Equal,
        })
    }

    /// Returns the texts or bytes that begin with `prefix`.
    pub fn prefix(prefix: K) -> Self
    where
        K: AsRef<[u8]>,
    {
        Self::new(key::bytes_of(&prefix), move |key| match key.as_ref().starts_with(prefix.as_ref()) {
            true => Ordering::Equal,
            false => key.cmp(&prefix),
        })
    }

    /// Leaves out the keys up to this one. With a page's [`next`](crate::Page::next), it asks for the following page.
    pub fn after(self, key: K) -> Self {
        Self { after: Some(key), ..self }
    }

    /// Sets the most rows of a page: 1 to 10 000, and 1000 by default.
    pub fn limit(self, rows: usize) -> Self {
        Self { limit: rows, ..self }
    }
}

impl<A: Key, B: Key> Keys<(A, B)> {
    /// Returns the pairs with this first part.
    pub fn with_first(first: A) -> Self {
        Self::new(key::bytes_of(&(first.clone(), ())), move |key| key.0.cmp(&first))
    }
}
