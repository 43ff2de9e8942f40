//! Adds up the values of a key before a shuffle, so that one record per commit goes through it.

use std::collections::hash_map::Entry;
use std::sync::Arc;

use super::adder::{Adder, Piece};
use crate::engine::{HashMap, Operator, Outlet, Scope, Standing};
use crate::error::Result;
use crate::key::Key;
use crate::topic::Value;

pub(crate) struct Combiner<K, A> {
    /// By key and span of time: the first time, the last time and the sum.
    sums: HashMap<(K, i64), (i64, i64, A)>,
    out: Arc<Outlet<K, (i64, A)>>,
}

impl<K: Key, A: Value> Combiner<K, A> {
    pub(crate) fn new(out: Arc<Outlet<K, (i64, A)>>) -> Self {
        Self { sums: HashMap::default(), out }
    }

    /// Adds a piece of this time to the others with the same key and span.
    #[inline]
    pub(crate) fn add<V>(&mut self, key_and_span: (K, i64), time: i64, adder: &Adder<V, A>, piece: Piece<V, A>) {
        let (first, last, sum) = match self.sums.entry(key_and_span) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                new.insert((time, time, piece.into_sum(adder)));
                return;
            }
        };
        (*first, *last) = (time.min(*first), time.max(*last));
        match piece {
            Piece::One(value) => (adder.add)(sum, value),
            Piece::Sum(_, later) => (adder.merge)(sum, later),
        }
    }

    /// Passes on one sum, so that a value which goes alone does not overtake it.
    pub(crate) fn release(&mut self, scope: &mut Scope, key_and_span: &(K, i64)) -> Result<()> {
        let Some(((key, _), (first, last, sum))) = self.sums.remove_entry(key_and_span) else { return Ok(()) };
        self.out.push_at(scope, last, Standing::Firm, key, (first, sum))
    }
}

impl<K: Key, A: Value> Operator for Combiner<K, A> {
    fn before_commit(&mut self, scope: &mut Scope) -> Result<()> {
        let count = self.sums.len();
        for ((key, _), (first, last, sum)) in self.sums.drain() {
            self.out.push_at(scope, last, Standing::Firm, key, (first, sum))?;
        }
        self.sums.shrink_to(count);
        Ok(())
    }

    fn changed_bytes(&self) -> usize {
        self.sums.len() * 2 * (size_of::<((K, i64), (i64, i64, A))>() + 16)
    }
}
