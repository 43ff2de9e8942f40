//! Steps that add up the values of each key into a table.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::{Stream, Table};
use crate::key::Key;
use crate::operators::combiner::{Adder, Combiner, Piece};
use crate::operators::table::Values;
use crate::plan::StepId;
use crate::topic::{Data, Value, message_pack};

/// A sum of values that can be merged with another one.
///
/// Merging is what makes it cheap: values are added up before a shuffle, a sliding window keeps each slice of time once,
/// and two sessions can grow together. Adding values one by one must give the same as adding them in parts and merging
/// those. The values of one partition are added in their order, except across slices and sessions, which merge by time.
pub trait Aggregate<V>: Data + Default {
    /// Adds one value.
    fn add(&mut self, value: V);

    /// Adds the values of another sum.
    fn merge(&mut self, later: Self);
}

impl<V, A: Aggregate<V>> Adder<V, A> {
    pub(super) const OF_AGGREGATE: Self = Self { add: A::add, merge: A::merge };
}

impl<V> Adder<V, u64> {
    pub(super) const COUNT: Self = Self { add: |count, _| *count += 1, merge: |count, later| *count += later };
}

/// Which values of a key may be added up before a shuffle.
pub(super) enum Combine {
    /// All, until the flag is set.
    Unless(Arc<AtomicBool>),
    /// Those in the same span of time of this length.
    Within(i64),
    Never,
}

impl<K: Key, V: Value> Stream<K, V> {
    /// Counts the records of each key. `name` is the name of the store.
    #[track_caller]
    pub fn count(&self, name: &str) -> Table<K, u64> {
        self.add_up(name, "count", Adder::COUNT)
    }

    /// Adds up the values of each key. `name` is the name of the store.
    #[track_caller]
    pub fn aggregate<A: Aggregate<V>>(&self, name: &str) -> Table<K, A> {
        self.add_up(name, "aggregate", Adder::OF_AGGREGATE)
    }

    /// Changes a value for each key with each record. It is for sums that cannot be merged, so every record goes through
    /// the shuffle. `name` is the name of the store.
    #[track_caller]
    pub fn fold<A: Data + Default>(&self, name: &str, f: impl Fn(&mut A, V) + Send + Sync + 'static) -> Table<K, A>
    where
        V: Data,
    {
        let step = self.step(name);
        self.in_place(name, step)
            .into_table(name, "fold", step, move |sum, value| f(sum.get_or_insert_default(), value))
    }

    #[track_caller]
    fn add_up<A: Data + Default>(&self, name: &str, kind: &str, adder: Adder<V, A>) -> Table<K, A> {
        let (step, wants_each_change) = (self.step(name), Arc::new(AtomicBool::new(false)));
        let pieces = self.pieces(name, step, adder, Combine::Unless(wants_each_change.clone()));
        let mut table = pieces.into_table(name, kind, step, move |sum, piece| piece.add_to(adder, sum));
        table.wants_each_change.push(wants_each_change);
        table
    }

    fn into_table<A: Data>(
        self,
        name: &str,
        kind: &str,
        step: StepId,
        change: impl Fn(&mut Option<A>, V) + Send + Sync + 'static,
    ) -> Table<K, A> {
        let (table, id) = Table::stored(&self.lineage.after(name, 0), kind, step, message_pack());
        let touched = table.touched.clone();
        self.outlet.add(move |scope, key, value| {
            scope.with(id, |values: &mut Values<K, A>, _| values.update(&key, |sum| change(sum, value)))?;
            touched.push(scope, key, ())
        });
        table
    }

    /// Returns the values in the partitions of their keys. If that takes a shuffle, sums go through it, not values.
    pub(super) fn pieces<A: Data + Default>(
        &self,
        name: &str,
        step: StepId,
        adder: Adder<V, A>,
        combine: Combine,
    ) -> Stream<K, Piece<V, A>> {
        if !self.lineage.is_moved {
            return self.then(step, |scope, key, value, out| out.push(scope, key, Piece::One(value)));
        }
        let sums: Stream<K, (i64, A)> = Stream::new(self.lineage.clone());
        let (for_combiner, out) = (sums.outlet.clone(), sums.outlet.clone());
        let id = self.lineage.operator(step, move || Combiner::new(for_combiner.clone()));
        self.outlet.add(move |scope, key, value| {
            let time = scope.moment.time;
            let span = match &combine {
                Combine::Unless(flag) if !flag.load(Ordering::Relaxed) => 0,
                Combine::Within(length) => time.div_euclid(*length),
                Combine::Unless(_) | Combine::Never => {
                    scope.step = step;
                    return out.push(scope, key, (time, Piece::One(value).into_sum(adder)));
                }
            };
            scope.with(id, |combiner: &mut Combiner<K, A>, _| (adder.add)(combiner.sum(key, span, time), value));
            Ok(())
        });
        sums.shuffled(name, step)
            .then(step, |scope, key, (first, sum), out| out.push(scope, key, Piece::Sum(first, sum)))
    }
}
