//! Patterns: sequences of events of one key.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use super::Stream;
use super::lineage::{NewStore, TimeUse};
use super::patience::PATIENCE;
use crate::key::Key;
use crate::operators::pattern::{Detector, Sequence, Step};
use crate::timestamp::millis;
use crate::topic::{Data, Value};

/// Most events of a pattern. A key keeps up to half the square of that.
const STEPS_MAX: usize = 64;

/// A sequence of up to 64 events of one key, in the order of their times.
///
/// ```
/// # use flowstone_streams::Pattern;
/// # use std::time::Duration;
/// // Three small payments, then a large one, within ten minutes.
/// let probing = Pattern::first(|cents: &u64| *cents < 200)
///     .times(3)
///     .then(|cents| *cents > 50_000)
///     .within(Duration::from_secs(600));
/// ```
#[must_use = "a pattern does nothing until it is passed to `detect`"]
pub struct Pattern<V> {
    steps: Vec<Step<V>>,
    within: i64,
    grace: i64,
    /// [`Self::late`] ends it, and has only a reference.
    patience: AtomicI64,
}

impl<V> Pattern<V> {
    /// Begins a pattern with an event for which `accepts` is true.
    pub fn first(accepts: impl Fn(&V) -> bool + Send + Sync + 'static) -> Self {
        Self { steps: Vec::new(), within: millis(Duration::MAX), grace: 1000, patience: PATIENCE.into() }.then(accepts)
    }

    /// Makes the last step occur `count` times in all. After [`next`](Self::next), its events follow each other directly.
    pub fn times(mut self, count: usize) -> Self {
        if let Some(Step { accepts, is_adjacent }) = self.steps.pop() {
            self.steps.extend((0..count.min(STEPS_MAX + 1)).map(|_| Step { accepts: accepts.clone(), is_adjacent }));
        }
        self
    }

    /// Adds a step. Other events may come before it.
    pub fn then(mut self, accepts: impl Fn(&V) -> bool + Send + Sync + 'static) -> Self {
        self.steps.push(Step { accepts: Arc::new(accepts), is_adjacent: false });
        self
    }

    /// Adds a step that must be the key's very next event.
    pub fn next(mut self, accepts: impl Fn(&V) -> bool + Send + Sync + 'static) -> Self {
        self.steps.push(Step { accepts: Arc::new(accepts), is_adjacent: true });
        self
    }

    /// Sets the longest time from the first event to the last. Without it, a partial match is kept for ever.
    pub fn within(self, time: Duration) -> Self {
        Self { within: millis(time), ..self }
    }

    /// Sets how far an event may lie behind the newest one of its partition. An event that is further behind is late: it
    /// is counted, logged and dropped. A match is found this much later.
    ///
    /// Without this call, the grace is a second. For another hour, an event counts and
    /// [corrects](crate::RecordInfo::is_correction) the matches, if the program does not read the [late](Self::late) ones.
    pub fn grace(self, time: Duration) -> Self {
        Self { grace: millis(time), patience: 0.into(), ..self }
    }

    /// Returns the events that come too late for this pattern. Call it before [`detect`](Stream::detect).
    #[track_caller]
    pub fn late<K: Key>(&self, events: &Stream<K, V>) -> Stream<K, V>
    where
        V: Value,
    {
        self.patience.store(0, Ordering::Relaxed);
        let (grace, matters) = (self.grace, self.matters());
        events.then(events.step("late"), move |scope, key, event, out| {
            let is_late = scope.moment.time + grace < scope.moment.seen && matters(&event);
            if is_late { out.push(scope, key, event) } else { Ok(()) }
        })
    }

    /// Returns the test for events that can change a match. One that no step accepts can, by coming between two others.
    fn matters(&self) -> impl Fn(&V) -> bool + Send + Sync + use<V> {
        let wants_all = self.steps.iter().any(|step| step.is_adjacent);
        let tests: Vec<_> = self.steps.iter().map(|step| step.accepts.clone()).collect();
        move |event| wants_all || tests.iter().any(|accepts| accepts(event))
    }
}

impl<K: Key, V: Value> Stream<K, V> {
    /// Gives a result whenever the events of a key match a pattern. `f` gets the events of the match that began last. The
    /// key then starts afresh, so matches do not overlap. `name` is the name of the store.
    ///
    /// Events are matched in the order of their times. So a result comes when every partition has passed its last event.
    #[track_caller]
    pub fn detect<U: Value>(
        &self,
        name: &str,
        pattern: Pattern<V>,
        f: impl Fn(Vec<V>) -> U + Send + Sync + 'static,
    ) -> Stream<K, U>
    where
        V: Data,
    {
        let (step, matters) = (self.step(name), pattern.matters());
        let Pattern { steps, within, grace, patience } = pattern;
        let pattern = Arc::new(Sequence { steps, within, grace });
        if !(1..=STEPS_MAX).contains(&pattern.steps.len()) {
            self.lineage.plan().mistakes.push(format!("the pattern of `{name}` must have 1 to {STEPS_MAX} events"));
        }
        self.lineage.add_counter(step);
        let whole = pattern.clone();
        let events = self.then(step, move |scope, key, event, out| {
            if scope.is_guarded {
                // A test that panics does so now, while the event's record is at hand.
                whole.steps.iter().for_each(|step| _ = (step.accepts)(&event));
            }
            if matters(&event) { out.push(scope, key, event) } else { Ok(()) }
        });
        let events = events.with_patience(step, patience.into_inner(), || false).in_place(name, step);
        let matches: Stream<K, Vec<V>> = Stream::new(events.lineage.after(name).delayed(pattern.grace, pattern.grace));
        let (kind, out) = (format!("pattern of {} events", pattern.steps.len()), matches.outlet.clone());
        let store = NewStore { name, kind, step, time: TimeUse::Waits, query: None };
        let id =
            events.lineage.store::<K, _>(store, move |state, _, _| Detector::open(state, pattern.clone(), out.clone()));
        events.outlet.add(move |scope, key, event| {
            scope.with(id, |detector: &mut Detector<K, V>, scope| detector.add(scope, &key, &event))
        });
        matches.then(step, move |scope, key, events, out| out.push(scope, key, f(events)))
    }
}
