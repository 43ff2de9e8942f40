//! The kinds of sums: what a program writes itself, and the usual ones.

use std::sync::Arc;

use crate::error::{BoxError, FailedSum};
use crate::operators::adder::{Adder, Inverse};
use crate::topic::Data;

/// A sum of values that can be merged with another one.
///
/// Merging is what makes it cheap: values are added up before a shuffle, a sliding window keeps each slice of time once,
/// and two sessions can grow together. Adding values one by one must give the same as adding them in parts and merging
/// those. The values of one partition are added in their order, except across slices and sessions, which merge by time.
/// A record that has missed the first of its sliding windows is added last.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot add up values of `{V}`",
    note = "implement `Aggregate<{V}>` for it, or use `sum`, `min`, `max`, `reduce` or `fold`, which need no trait"
)]
pub trait Aggregate<V>: Data + Default {
    /// Adds one value.
    fn add(&mut self, value: V);

    /// Adds the values of another sum.
    fn merge(&mut self, later: Self);
}

/// A number that `sum` can add up: an integer of 32 bits or more, `f32` or `f64`.
///
/// Implement it for a decimal type of your own. A sum of floats can differ in its last digits from run to run.
#[diagnostic::on_unimplemented(
    message = "`sum` cannot add up `{Self}`",
    note = "return an integer of 32 bits or more, an `f32` or an `f64`, or implement `Number`"
)]
pub trait Number: Data {
    /// Returns the sum of both, or `None` if the type cannot hold it. The app then stops.
    fn plus(&self, other: &Self) -> Option<Self>;

    /// Returns the difference, as [`plus`](Self::plus) does the sum.
    fn minus(&self, other: &Self) -> Option<Self>;
}

macro_rules! numbers {
    (|$a:ident, $b:ident| $plus:expr, $minus:expr, $($number:ty),+) => {$(
        impl Number for $number {
            fn plus(&self, other: &Self) -> Option<Self> {
                let ($a, $b) = (*self, *other);
                $plus
            }

            fn minus(&self, other: &Self) -> Option<Self> {
                let ($a, $b) = (*self, *other);
                $minus
            }
        }
    )+};
}

numbers!(|a, b| a.checked_add(b), a.checked_sub(b), i32, u32, i64, u64, i128, u128, isize, usize);
numbers!(|a, b| Some(a + b), Some(a - b), f32, f64);

impl<V: 'static> Adder<V, u64> {
    /// A withdrawal counts as -1, which wraps around.
    pub(super) fn count() -> Self {
        Self {
            first: Arc::new(|_| 1),
            add: Arc::new(|count, _| *count = count.wrapping_add(1)),
            merge: Arc::new(|count, later| *count = count.wrapping_add(later)),
            inverse: Some(Inverse { negate: u64::wrapping_neg, is_empty: |count| count.cast_signed() <= 0 }),
        }
    }
}

impl<V: Data> Adder<V, V> {
    pub(super) fn failing<E: Into<BoxError>>(f: impl Fn(&mut V, V) -> Result<(), E> + Send + Sync + 'static) -> Self {
        Self::merging(|value| value, move |sum, later| f(sum, later).unwrap_or_else(|it| FailedSum::raise(it.into())))
    }
}

impl<V: 'static, A: Data> Adder<V, A> {
    pub(super) fn of_aggregate() -> Self
    where
        A: Aggregate<V>,
    {
        let first = |value| {
            let mut sum = A::default();
            sum.add(value);
            sum
        };
        Self { first: Arc::new(first), add: Arc::new(A::add), merge: Arc::new(A::merge), inverse: None }
    }

    /// Returns the adder that makes a sum of each value, and merges those.
    pub(super) fn merging(
        first: impl Fn(V) -> A + Send + Sync + 'static,
        merge: impl Fn(&mut A, A) + Send + Sync + 'static,
    ) -> Self {
        let (first, merge) = (Arc::new(first), Arc::new(merge));
        let (of_value, of_sums) = (first.clone(), merge.clone());
        Self { first, add: Arc::new(move |sum, value| of_sums(sum, of_value(value))), merge, inverse: None }
    }

    pub(super) fn sum(number: impl Fn(&V) -> A + Send + Sync + 'static) -> Self
    where
        A: Number,
    {
        let add = |sum: &mut A, later| *sum = sum.plus(&later).expect("the sum is too large for its type");
        Self::merging(move |value| number(&value), add)
    }

    /// Returns the adder that keeps a value until a later one `beats` it. Any value beats one that has no order, as NaN.
    pub(super) fn best(of: impl Fn(&V) -> A + Send + Sync + 'static, beats: fn(&A, &A) -> bool) -> Self
    where
        A: PartialOrd,
    {
        Self::merging(
            move |value| of(&value),
            move |best, later| {
                if beats(&later, best) || (*best).partial_cmp(best).is_none() {
                    *best = later;
                }
            },
        )
    }
}
