//! How the values of a key are added up, whatever the kind of sum.

use std::sync::Arc;

type First<V, A> = Arc<dyn Fn(V) -> A + Send + Sync>;
type Add<V, A> = Arc<dyn Fn(&mut A, V) + Send + Sync>;

/// The functions of an aggregate.
pub(crate) struct Adder<V, A> {
    /// Returns the sum of one value.
    pub(crate) first: First<V, A>,
    pub(crate) add: Add<V, A>,
    pub(crate) merge: Add<A, A>,
    pub(crate) inverse: Option<Inverse<A>>,
}

/// What lets a sum give a value back. A withdrawal is then a value like any other, and nothing is kept for it.
pub(crate) struct Inverse<A> {
    pub(crate) negate: fn(A) -> A,
    /// Returns whether no value is left in the sum.
    pub(crate) is_empty: fn(&A) -> bool,
}

impl<V, A> Clone for Adder<V, A> {
    fn clone(&self) -> Self {
        let inverse = self.inverse.as_ref().map(|it| Inverse { negate: it.negate, is_empty: it.is_empty });
        Self { first: self.first.clone(), add: self.add.clone(), merge: self.merge.clone(), inverse }
    }
}

impl<V, A> Adder<V, A> {
    /// Removes a whole sum whose values have all been given back.
    #[inline]
    pub(crate) fn tidy(&self, sum: &mut Option<A>) {
        if let Some(inverse) = &self.inverse {
            sum.take_if(|sum| (inverse.is_empty)(sum));
        }
    }
}

/// What an aggregate gets: a value, or several that are added up already.
#[derive(Clone)]
pub(crate) enum Piece<V, A> {
    One(V),
    /// The time of the first value, and the sum. The piece's own time is that of the last value.
    Sum(i64, A),
}

impl<V, A> Piece<V, A> {
    /// Returns the time of the piece's first value. `time` is the piece's own.
    pub(crate) fn first(&self, time: i64) -> i64 {
        match self {
            Self::One(_) => time,
            Self::Sum(first, _) => *first,
        }
    }

    #[inline]
    pub(crate) fn add_to(self, adder: &Adder<V, A>, sum: &mut Option<A>) {
        match (self, sum) {
            (Self::One(value), Some(sum)) => (adder.add)(sum, value),
            (Self::Sum(_, later), Some(sum)) => (adder.merge)(sum, later),
            (piece, sum) => *sum = Some(piece.into_sum(adder)),
        }
    }

    #[inline]
    pub(crate) fn into_sum(self, adder: &Adder<V, A>) -> A {
        match self {
            Self::One(value) => (adder.first)(value),
            Self::Sum(_, sum) => sum,
        }
    }
}
