//! Windows: sums of the records of a key within a span of time, or of a number of records.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::aggregate::Combine;
use super::lineage::NewStore;
use super::{Aggregate, Stream};
use crate::engine::{Keyed, Moment};
use crate::key::Key;
use crate::operators::combiner::Adder;
use crate::operators::counted::Counted;
use crate::operators::sessions::Sessions;
use crate::operators::slices::{Shape, Slices, slice_of};
use crate::operators::table::Values;
use crate::timestamp::{Timestamp, millis};
use crate::topic::{Data, Value, message_pack};

/// Most slices of a sliding window. Closing a window reads them all.
const SLICES_MAX: i64 = 1440;

/// Which records of a key are added up together. Windows of a fixed length begin at multiples of their step since 1970.
#[derive(Clone, Copy, Debug)]
pub struct Window {
    kind: Kind,
    grace: i64,
}

#[derive(Clone, Copy, Debug)]
enum Kind {
    Sliding { length: i64, every: i64 },
    Session { gap: i64 },
    Records(u64),
}

impl Window {
    /// Returns windows that follow each other without a gap.
    pub fn tumbling(length: Duration) -> Self {
        Self::sliding(length, length)
    }

    /// Returns windows that overlap: one begins `every` so often. `length` must be a multiple of that, up to 1440 times.
    pub fn sliding(length: Duration, every: Duration) -> Self {
        Self { kind: Kind::Sliding { length: millis(length), every: millis(every) }, grace: 0 }
    }

    /// Returns windows that end when a key has had no record for `gap`.
    pub fn session(gap: Duration) -> Self {
        Self { kind: Kind::Session { gap: millis(gap) }, grace: 0 }
    }

    /// Returns windows of `count` records of a key, in the order of their arrival. No record is late for them.
    pub fn records(count: u64) -> Self {
        Self { kind: Kind::Records(count), grace: 0 }
    }

    /// Sets how long a window waits for records that are out of order; not at all by default.
    #[must_use]
    pub fn grace(self, time: Duration) -> Self {
        Self { grace: millis(time), ..self }
    }

    #[inline]
    fn is_late(self, Moment { time, seen }: Moment) -> bool {
        match self.kind {
            Kind::Sliding { every, .. } => time < seen && slice_of(time, every) + self.grace <= seen,
            Kind::Session { .. } => time + self.grace < seen,
            Kind::Records(_) => false,
        }
    }

    fn mistake(self) -> Option<String> {
        match self.kind {
            Kind::Sliding { length: 0, .. } | Kind::Sliding { every: 0, .. } | Kind::Session { gap: 0 } => {
                Some("needs times of at least 1 ms".to_owned())
            }
            Kind::Sliding { length, every } if length % every != 0 || length / every > SLICES_MAX => Some(format!(
                "has a length of {length} ms, which must be 1 to {SLICES_MAX} times its step of {every} ms"
            )),
            Kind::Records(0) => Some("needs at least one record".to_owned()),
            _ => None,
        }
    }
}

/// The result of one window of one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Windowed<A> {
    /// The first time in the window. For a session or a number of records, it is that of the earliest record.
    pub start: Timestamp,
    /// The first time after the window. A session ends one gap after its last record.
    pub end: Timestamp,
    /// The sum of the window's records.
    pub value: A,
    /// False for an [early](InWindow::early) result.
    pub is_final: bool,
}

/// A stream whose records are sorted into windows; made by [`Stream::window`].
#[must_use = "a window does nothing until `count` or `aggregate` is called"]
pub struct InWindow<K, V> {
    window: Window,
    is_early: bool,
    on_time: Stream<K, V>,
    late: Stream<K, V>,
}

impl<K: Key, V: Value> Stream<K, V> {
    /// Sorts the records of each key into windows.
    #[track_caller]
    pub fn window(&self, window: Window) -> InWindow<K, V> {
        let (step, late) = (self.step("window"), Stream::new(self.lineage.clone()));
        if let Some(mistake) = window.mistake() {
            let mut plan = self.lineage.plan();
            let mistake = format!("{} {mistake}", plan.steps[step]);
            plan.mistakes.push(mistake);
        }
        let aside = late.outlet.clone();
        let on_time = self.then(step, move |scope, key, value, out| {
            let is_late = window.is_late(scope.moment);
            scope.late += u64::from(is_late);
            if is_late { aside.push(scope, key, value) } else { out.push(scope, key, value) }
        });
        InWindow { window, is_early: false, on_time, late }
    }
}

impl<K: Key, V: Value> InWindow<K, V> {
    /// Counts the records of each window. `name` is the name of the store.
    #[track_caller]
    pub fn count(&self, name: &str) -> Stream<K, Windowed<u64>> {
        self.add_up(name, "count", Adder::COUNT)
    }

    /// Adds up the values of each window. `name` is the name of the store.
    ///
    /// A window gives one result, when every partition has passed its end and its grace.
    #[track_caller]
    pub fn aggregate<A: Aggregate<V>>(&self, name: &str) -> Stream<K, Windowed<A>> {
        self.add_up(name, "aggregate", Adder::OF_AGGREGATE)
    }

    /// Makes a window that has changed give a result at each commit too, which is not final.
    pub fn early(self) -> Self {
        Self { is_early: true, ..self }
    }

    /// Returns the records that came too late for their window. Without this, they are counted and dropped.
    ///
    /// A record is late if its own partition has already shown a time past the end of the record's step of the window,
    /// plus the grace. For a session, that is the record's own time plus the grace.
    pub fn late(&self) -> Stream<K, V> {
        self.late.clone()
    }

    #[track_caller]
    fn add_up<A: Data + Default>(&self, name: &str, what: &str, adder: Adder<V, A>) -> Stream<K, Windowed<A>> {
        let (step, Window { kind, grace }, is_early) = (self.on_time.step(name), self.window, self.is_early);
        let (combine, described, delay) = match kind {
            Kind::Sliding { length, every } => {
                (Combine::Within(every), format!("{length} ms, every {every} ms"), grace)
            }
            // Records within one gap are in one session.
            Kind::Session { gap } => (Combine::Within(gap), format!("sessions with a gap of {gap} ms"), grace),
            Kind::Records(count) => (Combine::Never, format!("{count} records"), 0),
        };
        let pieces = self.on_time.pieces(name, step, adder, combine);
        let (lineage, results) = (&pieces.lineage, Stream::new(pieces.lineage.after(name, delay)));
        let (is_timed, out) = (!matches!(kind, Kind::Records(_)), results.outlet.clone());
        let store = NewStore { name, kind: format!("{what} in windows of {described}"), step, is_timed, query: None };
        match kind {
            Kind::Sliding { length, every } => {
                let shape = Shape { length, every, grace, is_early };
                let id = lineage.store::<K, _>(store, move |state| Slices::open(state, shape, adder, out.clone()));
                pieces.outlet.add(move |scope, key, piece| {
                    scope.with(id, |slices: &mut Slices<K, V, A>, scope| slices.add(scope, key, piece));
                    Ok(())
                });
            }
            Kind::Session { gap } => {
                let id = lineage.store::<K, _>(store, move |state| {
                    let (open, changed) = (Keyed::new(state), is_early.then(Default::default));
                    Ok(Sessions { gap, grace, adder, open, changed, out: out.clone() })
                });
                pieces.outlet.add(move |scope, key, piece| {
                    scope
                        .with(id, |sessions: &mut Sessions<K, V, A>, scope| sessions.add(key, scope.moment.time, piece))
                });
            }
            Kind::Records(records) => {
                let id = lineage.store::<K, _>(store, move |state| {
                    let (open, changed) = (Values::new(state, message_pack()), is_early.then(Default::default));
                    Ok(Counted { records, adder, open, changed, out: out.clone() })
                });
                pieces.outlet.add(move |scope, key, piece| {
                    scope.with(id, |counted: &mut Counted<K, V, A>, scope| counted.add(scope, key, piece))
                });
            }
        }
        results
    }
}
