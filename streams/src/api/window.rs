//! Windows: sums of the records of a key within a span of time, or of a number of records.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use super::aggregate::Combine;
use super::lineage::{NewStore, TimeUse};
use super::patience::PATIENCE;
use super::{Aggregate, Number, Stream};
use crate::engine::{Moment, Notice, Scope};
use crate::error::{BoxError, Result};
use crate::key::Key;
use crate::operators::adder::Adder;
use crate::operators::calendar::{Calendar, Period};
use crate::operators::counted::{self, Counted};
use crate::operators::pairs::Paired;
use crate::operators::sessions::{self, Rules, Sessions};
use crate::operators::shape::Shape;
use crate::operators::slices::{self, Slices};
use crate::operators::table::Values;
use crate::plan::StepId;
use crate::timestamp::millis;
use crate::topic::{Data, Value, message_pack};
use crate::windowed::Windowed;

/// Most slices of a sliding window. Closing a window reads them all.
const SLICES_MAX: i64 = 1440;

/// Which records of a key are added up together. Windows of a fixed length begin at multiples of their step since 1970.
#[derive(Clone, Copy, Debug)]
pub struct Window {
    kind: Kind,
    grace: i64,
    patience: i64,
}

#[derive(Clone, Copy, Debug)]
enum Kind {
    Sliding { length: i64, every: i64, calendar: Option<Calendar> },
    UnknownZone(&'static str),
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
        Self {
            kind: Kind::Sliding { length: millis(length), every: millis(every), calendar: None },
            grace: 0,
            patience: PATIENCE,
        }
    }

    /// Returns the days of a time zone, such as `Europe/Berlin`. With daylight saving, one has 23 hours and one has 25.
    pub fn day(zone: &str) -> Self {
        Self::of_calendar(Period::Day, zone)
    }

    /// Returns the weeks of a time zone. They begin on Monday.
    pub fn week(zone: &str) -> Self {
        Self::of_calendar(Period::Week, zone)
    }

    /// Returns the months of a time zone.
    pub fn month(zone: &str) -> Self {
        Self::of_calendar(Period::Month, zone)
    }

    fn of_calendar(period: Period, zone: &str) -> Self {
        let kind = match Calendar::new(period, zone) {
            None => Kind::UnknownZone(zone.to_owned().leak()),
            calendar => Kind::Sliding { length: 1, every: 1, calendar },
        };
        Self { kind, grace: 0, patience: PATIENCE }
    }

    /// Returns windows that end when a key has had no record for `gap`.
    pub fn session(gap: Duration) -> Self {
        Self { kind: Kind::Session { gap: millis(gap) }, grace: 0, patience: PATIENCE }
    }

    /// Returns windows of `count` records of a key, in the order of their arrival. No record is late for them.
    pub fn records(count: u64) -> Self {
        Self { kind: Kind::Records(count), grace: 0, patience: 0 }
    }

    /// Sets how long a window waits for records that are out of order. After that, they are [late](InWindow::late).
    ///
    /// Without this call, a window gives its result at its end, and is kept for another hour. A record that comes in that
    /// time gives a [correction](crate::RecordInfo::is_correction), if the program does not read the late ones.
    #[must_use]
    pub fn grace(self, time: Duration) -> Self {
        Self { grace: millis(time), patience: 0, ..self }
    }

    /// Returns whether each window to which a record would belong by itself has closed in the record's partition.
    #[inline]
    fn is_late(self, moment @ Moment { time, seen, .. }: Moment) -> bool {
        match self.kind {
            _ if time >= seen => false,
            Kind::Sliding { length, every, calendar } => {
                let shape = Shape { length, every, grace: self.grace, calendar };
                shape.last_window(shape.slice_of(time)) <= shape.closed_to(moment)
            }
            Kind::Session { gap } => time + self.grace + gap <= seen,
            Kind::Records(_) | Kind::UnknownZone(_) => false,
        }
    }

    fn mistake(self) -> Option<String> {
        match self.kind {
            Kind::Sliding { length: 0, .. } | Kind::Sliding { every: 0, .. } | Kind::Session { gap: 0 } => {
                Some("needs times of at least 1 ms".to_owned())
            }
            Kind::Sliding { length, every, .. } if length % every != 0 || length / every > SLICES_MAX => Some(format!(
                "has a length of {length} ms, which must be 1 to {SLICES_MAX} times its step of {every} ms"
            )),
            Kind::UnknownZone(zone) => {
                Some(format!("has the unknown time zone {zone:?}; use a name such as \"Europe/Berlin\" or \"UTC\""))
            }
            Kind::Records(0) => Some("needs at least one record".to_owned()),
            _ => None,
        }
    }
}

/// A stream whose records are sorted into windows; made by [`Stream::window`].
#[must_use = "a window does nothing until `count` or `aggregate` is called"]
pub struct InWindow<K, V> {
    window: Window,
    is_early: bool,
    on_time: Stream<K, V>,
    late: Stream<K, V>,
    within_session: Arc<OnceLock<Probe<K>>>,
}

/// Returns whether the current record lies within a session of its key that is still open.
type Probe<K> = Box<dyn Fn(&mut Scope, &K) -> Result<bool> + Send + Sync>;

impl<K: Key, V: Value> Stream<K, V> {
    /// Sorts the records of each key into windows.
    #[track_caller]
    pub fn window(&self, window: Window) -> InWindow<K, V> {
        let step = self.step("window");
        let late = Stream::new(self.lineage.clone());
        let read = late.outlet.clone();
        let records = self.with_patience(step, window.patience, move || read.is_used());
        if let Some(mistake) = window.mistake() {
            let mut plan = self.lineage.plan();
            let mistake = format!("{} {mistake}", plan.steps[step]);
            plan.mistakes.push(mistake);
        }
        let (aside, within_session) = (late.outlet.clone(), Arc::<OnceLock<Probe<K>>>::default());
        let probe = within_session.clone();
        let on_time = records.then(step, move |scope, key, value, out| {
            if !window.is_late(scope.moment) || probe.get().map_or(Ok(false), |probe| probe(scope, &key))? {
                return out.push(scope, key, value);
            }
            scope.step = step;
            if aside.is_used() {
                scope.count_late()
            } else {
                scope.drop_late()
            }
            aside.push(scope, key, value)
        });
        InWindow { window, is_early: false, on_time, late, within_session }
    }
}

impl<K: Key, V: Value> InWindow<K, V> {
    /// Counts the records of each window. `name` is the name of the store.
    #[track_caller]
    pub fn count(&self, name: &str) -> Stream<K, Windowed<u64>> {
        self.add_up(name, "count", Adder::count())
    }

    /// Adds up a number of each record of a window. `name` is the name of the store.
    #[track_caller]
    pub fn sum<N: Number>(
        &self,
        name: &str,
        number: impl Fn(&V) -> N + Send + Sync + 'static,
    ) -> Stream<K, Windowed<N>> {
        self.add_up(name, "sum", Adder::sum(number))
    }

    /// Keeps the least of what `of` returns, for each window. `name` is the name of the store.
    #[track_caller]
    pub fn min<A: Data + PartialOrd>(
        &self,
        name: &str,
        of: impl Fn(&V) -> A + Send + Sync + 'static,
    ) -> Stream<K, Windowed<A>> {
        self.add_up(name, "minimum", Adder::best(of, A::lt))
    }

    /// Keeps the greatest of what `of` returns, for each window. `name` is the name of the store.
    #[track_caller]
    pub fn max<A: Data + PartialOrd>(
        &self,
        name: &str,
        of: impl Fn(&V) -> A + Send + Sync + 'static,
    ) -> Stream<K, Windowed<A>> {
        self.add_up(name, "maximum", Adder::best(of, A::gt))
    }

    /// Combines the values of each window, as [`Stream::reduce`] does. `name` is the name of the store.
    #[track_caller]
    pub fn reduce(&self, name: &str, f: impl Fn(&V, V) -> V + Send + Sync + 'static) -> Stream<K, Windowed<V>>
    where
        V: Data,
    {
        self.add_up(name, "reduction", Adder::merging(|value| value, move |sum, later| *sum = f(sum, later)))
    }

    /// Combines the values of each window, as [`Stream::try_reduce`] does. `name` is the name of the store.
    #[track_caller]
    pub fn try_reduce<E: Into<BoxError>>(
        &self,
        name: &str,
        f: impl Fn(&mut V, V) -> Result<(), E> + Send + Sync + 'static,
    ) -> Stream<K, Windowed<V>>
    where
        V: Data,
    {
        self.add_up(name, "reduction", Adder::failing(f))
    }

    /// Adds up the values of each window. `name` is the name of the store.
    ///
    /// A window gives its result when every partition has passed its end and its grace, or is quiet. A record that counts
    /// after that gives a [correction](crate::RecordInfo::is_correction).
    #[track_caller]
    pub fn aggregate<A: Aggregate<V>>(&self, name: &str) -> Stream<K, Windowed<A>> {
        self.add_up(name, "aggregate", Adder::of_aggregate())
    }

    /// Makes a window that has changed give a result at each commit too, which is not final.
    pub fn early(self) -> Self {
        Self { is_early: true, ..self }
    }

    /// Returns the records that came too late for their window. Without this, they are counted, logged and dropped.
    ///
    /// A record is late if its own partition has already passed the end and the grace of all its windows. A session of one
    /// record ends a gap after it. If nothing reads this stream and no grace is set, a record counts for another hour.
    pub fn late(&self) -> Stream<K, V> {
        self.late.clone()
    }

    #[track_caller]
    fn add_up<A: Data>(&self, name: &str, what: &str, adder: Adder<V, A>) -> Stream<K, Windowed<A>> {
        let (step, Window { kind, grace, .. }) = (self.on_time.step(name), self.window);
        let store = |described: String, time| NewStore {
            name,
            kind: format!("{what} in windows of {described}"),
            step,
            time,
            query: None,
        };
        // Sessions and numbers of records depend on each single record, so no sum can give one back.
        let plain = Adder { inverse: None, ..adder.clone() };
        let query = match kind {
            Kind::Sliding { length, every, calendar } => {
                slices::query(Shape { length, every, grace, calendar }, adder.clone())
            }
            Kind::Session { gap } => sessions::query::<A>(gap),
            Kind::Records(_) | Kind::UnknownZone(_) => counted::query::<A>(),
        };
        let results = match kind {
            Kind::Sliding { length, every, calendar } => {
                let described = calendar.map_or_else(|| format!("{length} ms, every {every} ms"), |it| it.to_string());
                self.in_slices(store(described, TimeUse::Waits), Shape { length, every, grace, calendar }, adder)
            }
            Kind::Session { gap } => {
                self.in_sessions(store(format!("sessions with a gap of {gap} ms"), TimeUse::Waits), gap, plain)
            }
            Kind::Records(records) => {
                self.by_number(store(format!("{records} records"), TimeUse::Ignores), records, plain)
            }
            Kind::UnknownZone(_) => return Stream::new(self.on_time.lineage.clone()),
        };
        if let Some(store) = results.lineage.plan().operators.iter_mut().rev().find_map(|it| it.store.as_mut()) {
            store.windows = Some(query);
        }
        results
    }

    fn in_slices<A: Data>(&self, store: NewStore<'_>, shape: Shape, adder: Adder<V, A>) -> Stream<K, Windowed<A>> {
        let pieces = self.on_time.pieces(store.name, store.step, &adder, Combine::InSlice(shape));
        let results = Stream::new(pieces.lineage.after(store.name).delayed(shape.grace, shape.grace));
        let (is_early, out) = (self.is_early, results.outlet.clone());
        let open = move |state, _: &_, _| Slices::open(state, (shape, is_early), adder.clone(), out.clone());
        let id = pieces.lineage.store::<K, _>(store, open);
        pieces.outlet.add(move |scope, key, piece| {
            scope.with(id, |slices: &mut Slices<K, V, A>, scope| slices.add(scope, key, piece))
        });
        results
    }

    fn in_sessions<A: Data>(&self, store: NewStore<'_>, gap: i64, adder: Adder<V, A>) -> Stream<K, Windowed<A>> {
        // Records within one gap are in one session.
        let pieces = self.on_time.pieces(store.name, store.step, &adder, Combine::Within(gap));
        let (grace, lists) = (self.window.grace, pieces.lineage.is_correctable);
        let results = Stream::new(pieces.lineage.after(store.name).delayed(grace, gap + grace));
        let (rules, out) = (Rules { gap, grace, is_early: self.is_early, lists }, results.outlet.clone());
        let id = pieces
            .lineage
            .store::<K, _>(store, move |state, _, _| Sessions::open(state, rules, adder.clone(), out.clone()));
        pieces.outlet.add(move |scope, key, piece| {
            scope.with(id, |sessions: &mut Sessions<K, V, A>, scope| sessions.add(scope, key, piece))
        });
        // Otherwise the sessions that a record finds would depend on the order of arrival.
        if !lists && pieces.lineage.is_one_source() {
            self.within_session.get_or_init(|| {
                Box::new(move |scope, key| {
                    scope.with(id, |sessions: &mut Sessions<K, V, A>, scope| sessions.is_within_open(key, scope.moment))
                })
            });
        }
        results
    }

    fn by_number<A: Data>(&self, store: NewStore<'_>, records: u64, adder: Adder<V, A>) -> Stream<K, Windowed<A>> {
        let pieces = first_results(&self.on_time, store.step).pieces(store.name, store.step, &adder, Combine::Never);
        let results = Stream::new(pieces.lineage.after(store.name));
        let (is_early, out) = (self.is_early, results.outlet.clone());
        let id = pieces.lineage.store::<K, _>(store, move |state, _, _| {
            let (open, changed) = (Values::new(state, message_pack()), is_early.then(Default::default));
            Ok(Counted { records, adder: adder.clone(), open, changed, out: out.clone() })
        });
        pieces.outlet.add(move |scope, key, piece| {
            scope.with(id, |counted: &mut Counted<K, V, A>, scope| counted.add(scope, key, piece))
        });
        results
    }
}

/// Returns the values without their corrections.
fn first_results<K: Key, V: Value>(stream: &Stream<K, V>, step: StepId) -> Stream<K, V> {
    let mut next = stream.paired(step).then(step, |scope, key, value, out| match value {
        Paired::New(value) => scope.at(scope.moment.firm(), |scope| out.push(scope, key, value)),
        Paired::Replaced(..) => {
            scope.note(Notice::Uncorrected, |_| "a window of records keeps a value that was corrected".to_owned());
            Ok(())
        }
    });
    next.lineage.is_correctable = false;
    next
}
