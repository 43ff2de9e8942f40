//! Joins of two streams.

use std::sync::Arc;
use std::time::Duration;

use super::Stream;
use super::lineage::{NewStore, TimeUse};
use super::patience::{PATIENCE, eased};
use crate::key::Key;
use crate::operators::join::{Join, Joiner, Span};
use crate::plan::Side;
use crate::timestamp::millis;
use crate::topic::{Data, Value, short_name};

/// How far apart two records of a join may be. Both ends are included.
#[derive(Clone, Copy, Debug)]
pub struct Within {
    span: Span,
    patience: i64,
}

impl Within {
    const GRACE: i64 = 60_000;

    /// The other stream's record comes at the same time, or later by at most `time`. One window is kept.
    pub fn after(time: Duration) -> Self {
        Self { span: Span { before: 0, after: millis(time), grace: Self::GRACE }, patience: PATIENCE }
    }

    /// Either record may come first, by at most `time`. Two windows are kept.
    pub fn around(time: Duration) -> Self {
        Self { span: Span { before: millis(time), after: millis(time), grace: Self::GRACE }, patience: PATIENCE }
    }

    /// The time of the other stream's record, less that of this stream's, is from `from_ms` to `to_ms`. So a negative
    /// number means that the other record comes first.
    pub fn between(from_ms: i64, to_ms: i64) -> Self {
        let limit = millis(Duration::MAX);
        let (before, after) = (-from_ms.clamp(-limit, limit), to_ms.clamp(-limit, limit));
        Self { span: Span { before, after, grace: Self::GRACE }, patience: PATIENCE }
    }

    /// Sets how long a record's window stays open after its end. A record is late if its own partition has passed that: it is
    /// counted, logged and dropped.
    ///
    /// Without this call, the grace is a minute, and records count for another hour.
    #[must_use]
    pub fn grace(self, time: Duration) -> Self {
        Self { span: Span { grace: millis(time), ..self.span }, patience: 0 }
    }

    /// Returns the records of one side that come too late for a join within this span.
    #[track_caller]
    pub fn late<K: Key, V: Value>(self, side: &Stream<K, V>) -> Stream<K, V> {
        side.then(side.step("late"), move |scope, key, value, out| {
            let moment = eased(scope, self.patience);
            let is_late = moment.time + self.span.behind_max() < moment.seen;
            if is_late { out.push(scope, key, value) } else { Ok(()) }
        })
    }
}

impl<K: Key, V: Value> Stream<K, V> {
    /// Gives a result for each pair of records that have the same key and are close in time. The result has the later
    /// time. `name` is the name of the store.
    #[track_caller]
    pub fn join<W: Data, U: Value>(
        &self,
        name: &str,
        other: &Stream<K, W>,
        within: Within,
        f: impl Fn(&V, &W) -> U + Send + Sync + 'static,
    ) -> Stream<K, U>
    where
        V: Data,
    {
        self.joined(name, other, within, false, Arc::new(move |left, right| right.map(|right| f(left, right))))
    }

    /// As [`join`](Self::join). Besides, a record of this stream that has found no partner gives a result with `None`,
    /// once its window and the grace have passed. A partner that counts after that
    /// [corrects](crate::RecordInfo::is_correction) the result.
    #[track_caller]
    pub fn left_join<W: Data, U: Value>(
        &self,
        name: &str,
        other: &Stream<K, W>,
        within: Within,
        f: impl Fn(&V, Option<&W>) -> U + Send + Sync + 'static,
    ) -> Stream<K, U>
    where
        V: Data,
    {
        self.joined(name, other, within, true, Arc::new(move |left, right| Some(f(left, right))))
    }

    /// As [`join`](Self::join), with a further condition: a pair for which `f` returns `None` gives no result.
    #[track_caller]
    pub fn join_if<W: Data, U: Value>(
        &self,
        name: &str,
        other: &Stream<K, W>,
        within: Within,
        f: impl Fn(&V, &W) -> Option<U> + Send + Sync + 'static,
    ) -> Stream<K, U>
    where
        V: Data,
    {
        self.joined(name, other, within, false, Arc::new(move |left, right| f(left, right?)))
    }

    /// As [`left_join`](Self::left_join), with a further condition: a record for which `f` returns `None` is no partner.
    /// `f` must give the same answer whenever it gets the same pair.
    #[track_caller]
    pub fn left_join_if<W: Data, U: Value>(
        &self,
        name: &str,
        other: &Stream<K, W>,
        within: Within,
        f: impl Fn(&V, Option<&W>) -> Option<U> + Send + Sync + 'static,
    ) -> Stream<K, U>
    where
        V: Data,
    {
        self.joined(name, other, within, true, Arc::new(f))
    }

    #[track_caller]
    fn joined<W: Data, U: Value>(
        &self,
        name: &str,
        other: &Stream<K, W>,
        Within { span, patience }: Within,
        is_left: bool,
        joiner: Joiner<V, W, U>,
    ) -> Stream<K, U>
    where
        V: Data,
    {
        let step = self.step(name);
        let left = self.with_patience(step, patience, || false).in_place(&format!("{name}.left"), step);
        let right = other.with_patience(step, patience, || false).in_place(&format!("{name}.right"), step);
        let lineage = left.lineage.with(&right.lineage);
        lineage.add_counter(step);
        let sides = [(&self.lineage, short_name::<V>()), (&other.lineage, short_name::<W>())];
        let sides = sides.map(|(of, value)| Side { name: of.name.clone(), feeds: of.feeds.clone(), value });
        lineage.plan().sides.insert(name.to_owned(), sides);
        let (delay, firm_delay) = if is_left { (span.waits(), span.keeps_left()) } else { (span.grace, span.waits()) };
        let mut results = Stream::new(lineage.after(name).delayed(delay, firm_delay));
        results.lineage.is_correctable = is_left || lineage.is_correctable;
        let (what, out) = (if is_left { "left join" } else { "join" }, results.outlet.clone());
        let kind = format!("{what} from {} ms before to {} ms after", span.before, span.after);
        let store = NewStore { name, kind, step, time: TimeUse::Waits, query: None };
        let id = lineage
            .store::<K, _>(store, move |state, _, _| Join::open(state, (span, is_left), joiner.clone(), out.clone()));
        left.outlet.add(move |scope, key, value| {
            scope.with(id, |join: &mut Join<K, V, W, U>, scope| join.add_left(scope, key, value))
        });
        right.outlet.add(move |scope, key, value| {
            scope.with(id, |join: &mut Join<K, V, W, U>, scope| join.add_right(scope, key, value))
        });
        results
    }
}
