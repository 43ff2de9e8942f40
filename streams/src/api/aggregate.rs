//! Steps that add up the values of each key into a table.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::lineage::TimeUse;
use super::{Aggregate, Number, Stream, Table};
use crate::engine::{Moment, Scope, Standing};
use crate::error::BoxError;
use crate::key::Key;
use crate::operators::adder::{Adder, Piece};
use crate::operators::combiner::Combiner;
use crate::operators::shape::Shape;
use crate::operators::table::{Apply, TableStore};
use crate::plan::StepId;
use crate::topic::{Data, Value, message_pack};

/// Which values of a key may be added up before a shuffle.
pub(super) enum Combine {
    /// All, until the flag is set.
    Unless(Arc<AtomicBool>),
    /// Those in the same slice, if they count for all its windows.
    InSlice(Shape),
    /// Those in the same span of time of this length.
    Within(i64),
    Never,
}

impl Combine {
    /// Returns what the values that may be added to this one have in common, or `None` if it goes alone.
    #[inline]
    fn span(&self, moment: Moment) -> Option<i64> {
        match self {
            Self::Unless(flag) => (!flag.load(Ordering::Relaxed)).then_some(0),
            Self::InSlice(shape) => Some(shape.slice_of(moment.time)).filter(|slice| *slice > shape.closed_to(moment)),
            Self::Within(length) => Some(moment.time.div_euclid(*length)),
            Self::Never => None,
        }
    }
}

/// How the values of a stream change a table.
pub(super) struct Changes<A, Change, Encode> {
    pub(super) change: Change,
    /// Turns a value into the bytes for `apply`, which does the same as `change`.
    pub(super) encode: Encode,
    pub(super) apply: Apply<A>,
}

pub(super) fn encoded<T: Data>(value: &T) -> Result<Option<Vec<u8>>, BoxError> {
    let mut bytes = Vec::new();
    (message_pack().encode)(value, &mut bytes).map(|()| Some(bytes))
}

pub(super) fn decoded<T: Data>(bytes: Option<&[u8]>) -> Result<T, BoxError> {
    (message_pack().decode)(bytes.unwrap_or_default())
}

impl<K: Key, V: Value> Stream<K, V> {
    /// Counts the records of each key. `name` is the name of the store.
    #[track_caller]
    pub fn count(&self, name: &str) -> Table<K, u64> {
        self.add_up(name, "count", Adder::count())
    }

    /// Adds up a number of each record, for each key. `name` is the name of the store.
    #[track_caller]
    pub fn sum<N: Number>(&self, name: &str, number: impl Fn(&V) -> N + Send + Sync + 'static) -> Table<K, N> {
        self.add_up(name, "sum", Adder::sum(number))
    }

    /// Keeps the least of what `of` returns, for each key. `name` is the name of the store.
    #[track_caller]
    pub fn min<A: Data + PartialOrd>(&self, name: &str, of: impl Fn(&V) -> A + Send + Sync + 'static) -> Table<K, A> {
        self.add_up(name, "minimum", Adder::best(of, A::lt))
    }

    /// Keeps the greatest of what `of` returns, for each key. `name` is the name of the store.
    #[track_caller]
    pub fn max<A: Data + PartialOrd>(&self, name: &str, of: impl Fn(&V) -> A + Send + Sync + 'static) -> Table<K, A> {
        self.add_up(name, "maximum", Adder::best(of, A::gt))
    }

    /// Combines the values of each key: `f` gets the result so far, and a later value. `name` is the name of the store.
    ///
    /// Values are combined in parts, so the later value may itself be a result. `f` must be associative, as `max` is.
    /// For any other function, use [`fold`](Self::fold).
    #[track_caller]
    pub fn reduce(&self, name: &str, f: impl Fn(&V, V) -> V + Send + Sync + 'static) -> Table<K, V>
    where
        V: Data,
    {
        self.add_up(name, "reduction", Adder::merging(|value| value, move |sum, later| *sum = f(sum, later)))
    }

    /// As [`reduce`](Self::reduce), with a function that changes the result in place, and can fail.
    ///
    /// An error stops the app, since no one record of a part is to blame. With [guarded steps](crate::App::guard_steps)
    /// there are no parts, and the record is a dead letter.
    #[track_caller]
    pub fn try_reduce<E: Into<BoxError>>(
        &self,
        name: &str,
        f: impl Fn(&mut V, V) -> Result<(), E> + Send + Sync + 'static,
    ) -> Table<K, V>
    where
        V: Data,
    {
        self.add_up(name, "reduction", Adder::failing(f))
    }

    /// Adds up the values of each key. `name` is the name of the store.
    #[track_caller]
    pub fn aggregate<A: Aggregate<V>>(&self, name: &str) -> Table<K, A> {
        self.add_up(name, "aggregate", Adder::of_aggregate())
    }

    /// Changes a value for each key with each record. It is for sums that cannot be merged, so every record goes through
    /// the shuffle. `name` is the name of the store.
    ///
    /// If a record is corrected, the key's value is computed again without it, and then gets the correction.
    #[track_caller]
    pub fn fold<A: Data + Default>(&self, name: &str, f: impl Fn(&mut A, V) + Send + Sync + 'static) -> Table<K, A>
    where
        V: Data,
    {
        let (step, f) = (self.step(name), Arc::new(f));
        self.lineage.add_counter(step);
        let change = move |sum: &mut Option<A>, value| f(sum.get_or_insert_default(), value);
        self.in_place(name, step).changing(name, "fold", step, change)
    }

    /// Returns a table whose values the records change. They must be in the partitions of their keys.
    pub(super) fn changing<A: Data>(
        self,
        name: &str,
        kind: &str,
        step: StepId,
        change: impl Fn(&mut Option<A>, V) + Clone + Send + Sync + 'static,
    ) -> Table<K, A>
    where
        V: Data,
    {
        let again = change.clone();
        let apply: Apply<A> = Arc::new(move |sum, bytes| decoded(bytes).map(|value| again(sum, value)));
        self.into_table(name, kind, step, Changes { change, encode: |value| encoded(&value), apply })
    }

    #[track_caller]
    pub(super) fn add_up<A: Data>(&self, name: &str, kind: &str, adder: Adder<V, A>) -> Table<K, A> {
        let (step, wants_each_change) = (self.step(name), Arc::new(AtomicBool::new(false)));
        let pieces = self.pieces(name, step, &adder, Combine::Unless(wants_each_change.clone()));
        let of_piece = adder.clone();
        let encode = move |piece: Piece<V, A>| encoded(&piece.into_sum(&of_piece));
        let change = move |sum: &mut Option<A>, piece: Piece<V, A>| {
            piece.add_to(&adder, sum);
            adder.tidy(sum);
        };
        let again = change.clone();
        let apply: Apply<A> = Arc::new(move |sum, bytes| decoded(bytes).map(|later| again(sum, Piece::Sum(0, later))));
        let mut table = pieces.into_table(name, kind, step, Changes { change, encode, apply });
        table.wants_each_change.push(wants_each_change);
        table
    }

    fn into_table<A: Data>(
        self,
        name: &str,
        kind: &str,
        step: StepId,
        Changes { change, encode, apply }: Changes<
            A,
            impl Fn(&mut Option<A>, V) + Send + Sync + 'static,
            impl Fn(V) -> Result<Option<Vec<u8>>, BoxError> + Send + Sync + 'static,
        >,
    ) -> Table<K, A> {
        let time = if self.lineage.is_correctable { TimeUse::Forgets } else { TimeUse::Ignores };
        let (table, id) = Table::stored(&self.lineage.after(name), (kind, step, time), message_pack(), apply);
        let (upcoming, touched) = (table.upcoming[0].clone(), table.touched.clone());
        self.outlet.add(move |scope, key, value| {
            if upcoming.is_used() {
                upcoming.push(scope, key.clone(), ())?;
            }
            let refusal =
                scope.with(id, |store: &mut TableStore<K, A>, scope| match store.keeps_change(scope, &key)? {
                    true => match encode(value) {
                        Ok(bytes) => store.change(scope, &key, bytes).map(|()| None),
                        Err(error) => Ok(Some(error)),
                    },
                    false => store.values.update(&key, |sum| change(sum, value)).map(|()| None),
                })?;
            match refusal {
                Some(error) => scope.reject(format_args!("its value cannot be encoded: {error}")),
                None => scope.at(scope.moment.firm(), |scope| touched.push(scope, key, ())),
            }
        });
        table
    }

    /// Returns the values in the partitions of their keys. If that takes a shuffle, sums go through it, not values.
    ///
    /// If the adder has an inverse, all pieces are firm, unless their table expires.
    pub(super) fn pieces<A: Data>(
        &self,
        name: &str,
        step: StepId,
        adder: &Adder<V, A>,
        combine: Combine,
    ) -> Stream<K, Piece<V, A>> {
        self.lineage.add_counter(step);
        let negate = adder.inverse.as_ref().map(|inverse| inverse.negate);
        let (first, adder) = (adder.first.clone(), adder.clone());
        let piece_of = move |scope: &Scope, moment: Moment, value| match negate {
            // As a negative value, a withdrawn one would still keep its key alive.
            _ if moment.standing != Standing::Firm && scope.layout.plan.expiries.contains_key(&step) => {
                (moment, Piece::One(value))
            }
            Some(negate) if moment.standing.is_withdrawal() => {
                (moment.firm(), Piece::Sum(moment.time, negate(first(value))))
            }
            Some(_) => (moment.firm(), Piece::One(value)),
            None => (moment, Piece::One(value)),
        };
        let mut lineage = self.lineage.clone();
        lineage.is_correctable &= negate.is_none();
        if !lineage.is_moved {
            let pieces = self.then(step, move |scope, key, value, out| {
                let (moment, piece) = piece_of(scope, scope.moment, value);
                scope.at(moment, |scope| out.push(scope, key, piece))
            });
            return Stream { lineage, ..pieces };
        }
        let sums: Stream<K, (i64, A)> = Stream::new(lineage);
        let (for_combiner, out) = (sums.outlet.clone(), sums.outlet.clone());
        let id = self.lineage.operator(step, move || Combiner::new(for_combiner.clone()));
        self.outlet.add(move |scope, key, value| {
            let (moment, piece) = piece_of(scope, scope.moment, value);
            // In a sum of several records, a guarded step could not tell which is to blame.
            match combine.span(moment).filter(|_| !scope.is_guarded) {
                Some(span) if moment.standing == Standing::Firm => {
                    scope.with(id, |combiner: &mut Combiner<K, A>, _| {
                        combiner.add((key, span), moment.time, &adder, piece)
                    });
                    return Ok(());
                }
                Some(span) => {
                    scope.with(id, |combiner: &mut Combiner<K, A>, scope| {
                        combiner.release(scope, &(key.clone(), span))
                    })?;
                }
                None => scope.step = step,
            }
            scope.at(moment, |scope| out.push(scope, key, (moment.time, piece.into_sum(&adder))))
        });
        sums.shuffled(name, step)
            .then(step, |scope, key, (first, sum), out| out.push(scope, key, Piece::Sum(first, sum)))
    }
}
