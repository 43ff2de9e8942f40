//! Adds up the values of a key before a shuffle, so that one record per commit goes through it.

use std::sync::Arc;

use crate::engine::{HashMap, Operator, Outlet, Scope};
use crate::error::Result;
use crate::key::Key;
use crate::topic::Value;

/// The two functions of an aggregate.
pub(crate) struct Adder<V, A> {
    pub(crate) add: fn(&mut A, V),
    pub(crate) merge: fn(&mut A, A),
}

impl<V, A> Clone for Adder<V, A> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<V, A> Copy for Adder<V, A> {}

/// What an aggregate gets: a value, or several that are added up already.
#[derive(Clone)]
pub(crate) enum Piece<V, A> {
    One(V),
    /// The time of the first value, and the sum. The piece's own time is that of the last value.
    Sum(i64, A),
}

impl<V, A: Default> Piece<V, A> {
    /// Returns the time of the piece's first value. `time` is the piece's own.
    pub(crate) fn first(&self, time: i64) -> i64 {
        match self {
            Self::One(_) => time,
            Self::Sum(first, _) => *first,
        }
    }

    #[inline]
    pub(crate) fn add_to(self, adder: Adder<V, A>, sum: &mut Option<A>) {
        match (self, sum) {
            (Self::One(value), sum) => (adder.add)(sum.get_or_insert_default(), value),
            (Self::Sum(_, later), Some(sum)) => (adder.merge)(sum, later),
            (Self::Sum(_, later), sum) => *sum = Some(later),
        }
    }

    pub(crate) fn into_sum(self, adder: Adder<V, A>) -> A {
        let mut sum = None;
        self.add_to(adder, &mut sum);
        sum.unwrap_or_default()
    }
}

pub(crate) struct Combiner<K, A> {
    /// By key and span of time: the first time, the last time and the sum.
    sums: HashMap<(K, i64), (i64, i64, A)>,
    out: Arc<Outlet<K, (i64, A)>>,
}

impl<K: Key, A: Default> Combiner<K, A> {
    pub(crate) fn new(out: Arc<Outlet<K, (i64, A)>>) -> Self {
        Self { sums: HashMap::default(), out }
    }

    /// Returns the sum to which a value of this time is added. Only values with the same `span` are added up.
    #[inline]
    pub(crate) fn sum(&mut self, key: K, span: i64, time: i64) -> &mut A {
        let (first, last, sum) = self.sums.entry((key, span)).or_insert_with(|| (time, time, A::default()));
        (*first, *last) = (time.min(*first), time.max(*last));
        sum
    }
}

impl<K: Key, A: Value> Operator for Combiner<K, A> {
    fn before_commit(&mut self, scope: &mut Scope) -> Result<()> {
        let count = self.sums.len();
        for ((key, _), (first, last, sum)) in self.sums.drain() {
            self.out.push_at(scope, last, key, (first, sum))?;
        }
        self.sums.shrink_to(count);
        Ok(())
    }

    fn changed_bytes(&self) -> usize {
        self.sums.len() * 2 * (size_of::<((K, i64), (i64, i64, A))>() + 16)
    }
}
