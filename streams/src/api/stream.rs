//! A stream of records, and the steps that keep no state.

use std::sync::Arc;

use futures::{FutureExt, TryFutureExt};

use super::followers::{Followers, Treatment, refuse};
use super::lineage::Lineage;
use crate::engine::{Moment, Outlet, Scope, Standing, shuffle};
use crate::error::{BoxError, Result, Stop};
use crate::key::Key;
use crate::operators::calls::{Call, Calls};
use crate::operators::pairs::{Paired, Pairs};
use crate::operators::writer::Writer;
use crate::plan::{Carried, StepId, TimeSource};
use crate::timestamp::Timestamp;
use crate::topic::{Data, Topic, Value};

/// Records with keys `K` and values `V`. Several steps may follow one stream; each gets every record.
///
/// Steps are `Fn`, not `FnMut`: what they remembered would survive an aborted transaction. State lives in stores.
#[must_use = "a stream does nothing until it reaches `to` or a step with state"]
pub struct Stream<K, V> {
    pub(super) lineage: Lineage,
    pub(super) outlet: Arc<Outlet<K, V>>,
}

impl<K, V> Clone for Stream<K, V> {
    fn clone(&self) -> Self {
        Self { lineage: self.lineage.clone(), outlet: self.outlet.clone() }
    }
}

impl<K: Key, V: Value> Stream<K, V> {
    pub(super) fn new(lineage: Lineage) -> Self {
        Self { lineage, outlet: Outlet::new() }
    }

    #[track_caller]
    pub(super) fn step(&self, what: &str) -> StepId {
        self.lineage.plan().step(what)
    }

    /// Adds a step that gets each record, and the outlet of the returned stream.
    pub(super) fn then<L: Key, U: Value>(
        &self,
        step: StepId,
        work: impl Fn(&mut Scope, K, V, &Outlet<L, U>) -> Result<()> + Send + Sync + 'static,
    ) -> Stream<L, U> {
        let mut next = Stream::new(self.lineage.clone());
        next.lineage.shows_corrections = false;
        let out = next.outlet.clone();
        self.outlet.add(move |scope, key, value| {
            scope.step = step;
            work(scope, key, value, &out)
        });
        next
    }

    /// Returns the values, each with the earlier one that it corrects.
    pub(super) fn paired(&self, step: StepId) -> Stream<K, Paired<V>> {
        if !self.lineage.is_correctable {
            return self.then(step, |scope, key, value, out| out.push(scope, key, Paired::New(value)));
        }
        let next = Stream::new(self.lineage.clone());
        let out = next.outlet.clone();
        let id = self.lineage.operator(step, move || Pairs::new(out.clone()));
        self.outlet.add(move |scope, key, value| {
            scope.with(id, |pairs: &mut Pairs<K, V>, scope| pairs.add(scope, key, value))
        });
        next
    }

    /// Takes each record's time from its value, instead of its timestamp. A time before 1970, or more than a day ahead
    /// of the clock, makes a bad record.
    ///
    /// A source has one time, so this comes before the stream branches, merges or reaches a step with state.
    #[track_caller]
    pub fn event_time(&self, time: impl Fn(&V) -> Timestamp + Send + Sync + 'static) -> Self {
        self.timed("event_time", TimeSource::Event, move |_, value| Some(time(value).0))
    }

    /// As [`event_time`](Self::event_time). A record without a time passes with that of its partition, or with 0.
    #[track_caller]
    pub fn optional_event_time(&self, time: impl Fn(&V) -> Option<Timestamp> + Send + Sync + 'static) -> Self {
        self.timed("optional_event_time", TimeSource::Event, move |_, value| time(value).map(|time| time.0))
    }

    /// Gives each record the time of the worker's clock. A replay then gives other windows. It has the same place in a
    /// program as [`event_time`](Self::event_time).
    #[track_caller]
    pub fn processing_time(&self) -> Self {
        let source = self.lineage.source.unwrap_or_default();
        self.timed("processing_time", TimeSource::Processing, move |scope, _| {
            Some(scope.now.max(scope.timeline.inputs[source].firm))
        })
    }

    #[track_caller]
    fn timed(
        &self,
        what: &str,
        kind: TimeSource,
        time: impl Fn(&Scope, &V) -> Option<i64> + Send + Sync + 'static,
    ) -> Self {
        let step = self.step(what);
        self.lineage.need_firm();
        let mut plan = self.lineage.plan();
        let Some(source) =
            self.lineage.source.filter(|source| plan.inputs[*source].time == TimeSource::RecordTimestamp)
        else {
            let step = &plan.steps[step];
            let mistake =
                format!("{step} must be called once for a source, before any merge, shuffle or step with state");
            plan.mistakes.push(mistake);
            return self.clone();
        };
        plan.inputs[source].time = kind;
        drop(plan);
        let mut next = self.then(step, move |scope, key, value, out| match time(scope, &value) {
            Some(time) => scope.stamped(source, time, |scope| out.push(scope, key, value)),
            None => {
                let moment = Moment::of_result(scope.timeline.inputs[source].firm.max(0), Standing::Firm);
                scope.at(moment, |scope| out.push(scope, key, value))
            }
        });
        next.lineage.clocks.iter_mut().for_each(|clock| clock.is_assigned = true);
        next
    }

    /// Replaces each value.
    #[track_caller]
    pub fn map<U: Value>(&self, f: impl Fn(V) -> U + Send + Sync + 'static) -> Stream<K, U> {
        self.then(self.step("map"), move |scope, key, value, out| out.push(scope, key, f(value)))
    }

    /// Replaces each value. An error stops the app, or sends the record to the [dead letters](crate::App::dead_letters).
    #[track_caller]
    pub fn try_map<U: Value, E: Into<BoxError>>(
        &self,
        f: impl Fn(V) -> Result<U, E> + Send + Sync + 'static,
    ) -> Stream<K, U> {
        self.then(self.step("try_map"), move |scope, key, value, out| match f(value) {
            Ok(value) => out.push(scope, key, value),
            Err(error) => scope.reject_for(error.into()),
        })
    }

    /// Replaces each value by the result of an async call, as [`try_map`](Self::try_map) does.
    ///
    /// A task has at most `limit` calls under way, and reads no further while it has. Results keep the order of the
    /// records. A commit waits for all calls, up to the [call timeout](crate::App::call_timeout). After a fault, a call may
    /// happen again.
    #[track_caller]
    pub fn map_async<U: Value, E: Into<BoxError> + 'static, F: Future<Output = Result<U, E>> + Send + 'static>(
        &self,
        limit: usize,
        f: impl Fn(V) -> F + Send + Sync + 'static,
    ) -> Stream<K, U> {
        let (step, next) = (self.step("map_async"), Stream::new(self.lineage.clone()));
        self.lineage.plan().has_calls = true;
        if limit == 0 {
            self.lineage.plan().mistakes.push("the limit of `map_async` must be at least 1".to_owned());
        }
        let call: Call<V, U> = Arc::new(move |value| f(value).map_err(Into::into).boxed());
        let out = next.outlet.clone();
        let id = self.lineage.operator(step, move || Calls::new(call.clone(), limit, out.clone()));
        self.outlet.add(move |scope, key, value| {
            scope.with(id, |calls: &mut Calls<K, V, U>, scope| calls.add(scope, key, value));
            Ok(())
        });
        next
    }

    /// Keeps the records for which `keep` is true.
    #[track_caller]
    pub fn filter(&self, keep: impl Fn(&V) -> bool + Send + Sync + 'static) -> Self {
        let step = self.step("filter");
        let kept = self
            .then(step, move |scope, key, value, out| if keep(&value) { out.push(scope, key, value) } else { Ok(()) });
        if self.lineage.shows_corrections && self.lineage.source.is_some() { kept.judged_again(step) } else { kept }
    }

    /// Returns the same records, behind a filter that may drop a source's corrections. Later steps refuse only the rest.
    fn judged_again(&self, step: StepId) -> Self {
        self.lineage.need_firm();
        let followers = Arc::new(Followers::default());
        let later = followers.clone();
        followers.need_firm();
        let mut next = self.then(step, move |scope, key, value, out| match later.treatment(scope) {
            Treatment::Refuse(step) => refuse(scope, step),
            Treatment::Plain | Treatment::PassOn => out.push(scope, key, value),
        });
        next.lineage.followers = vec![followers];
        next
    }

    /// Replaces each value by any number of values, with the same key and time.
    #[track_caller]
    pub fn flat_map<I: IntoIterator<Item: Value>>(
        &self,
        f: impl Fn(V) -> I + Send + Sync + 'static,
    ) -> Stream<K, I::Item> {
        let step = self.step("flat_map");
        self.then(step, move |scope, key: K, value, out| {
            let (mut items, is_guarded) = (f(value).into_iter(), scope.is_guarded);
            let pass_on = |item| out.push(scope, key.clone(), item).map(|()| scope.step = step);
            match is_guarded {
                // An iterator that panics halfway must pass nothing on.
                true => items.collect::<Vec<_>>().into_iter().try_for_each(pass_on),
                false => items.try_for_each(pass_on),
            }
        })
    }

    /// Tells the app how many bytes of memory each value takes. It otherwise goes by the size of the records, so steps that
    /// make large values of small records can take more than its [memory](crate::App::memory).
    ///
    /// The results of one record cannot be divided among commits, nor those of some thousand keys of a window. The app stops
    /// if they have more than `at_once_max` bytes.
    #[track_caller]
    pub fn weigh(&self, at_once_max: usize, bytes: impl Fn(&V) -> usize + Send + Sync + 'static) -> Self {
        self.then(self.step("weigh"), move |scope, key, value, out| {
            if scope.weigh(bytes(&value)) <= at_once_max {
                return out.push(scope, key, value);
            }
            scope.reject_for(Box::new(Stop(format!("more than {at_once_max} bytes of results are made at once"))))
        })
    }

    /// Puts each record's key before its value.
    #[track_caller]
    pub fn with_key(&self) -> Stream<K, (K, V)> {
        self.then(self.step("with_key"), |scope, key: K, value, out| out.push(scope, key.clone(), (key, value)))
    }

    /// Gives each record a new key. If a step with state follows, the records go through a shuffle before it.
    #[track_caller]
    pub fn key_by<L: Key>(&self, key: impl Fn(&V) -> L + Send + Sync + 'static) -> Stream<L, V> {
        let mut next = self.then(self.step("key_by"), move |scope, _, value, out| out.push(scope, key(&value), value));
        next.lineage.is_moved = true;
        next
    }

    /// Returns the records of both streams.
    #[track_caller]
    pub fn merge(&self, other: &Self) -> Self {
        let next = Self::new(self.lineage.with(&other.lineage));
        for stream in [self, other] {
            let out = next.outlet.clone();
            stream.outlet.add(move |scope, key, value| out.push(scope, key, value));
        }
        next
    }

    /// Names the stream. A shuffle for [`shuffle`](Self::shuffle) or [`lookup`](Self::lookup) has the name of its stream,
    /// which is otherwise that of the source, or of the last step with state.
    pub fn named(&self, name: &str) -> Self {
        let mut named = self.clone();
        name.clone_into(&mut named.lineage.name);
        named
    }

    /// Writes each record to a topic, with its headers, and with its time as the timestamp. The key chooses the partition.
    ///
    /// A [correction](crate::RecordInfo::is_correction) has the header `flowstone.correction`, with the value that it replaces. A
    /// result that is withdrawn without a replacement gives a tombstone with that header.
    #[track_caller]
    pub fn to(&self, topic: Topic<K, V>) {
        let writer = Writer::new(&mut self.lineage.plan(), &topic);
        self.lineage.add_writer(writer.step);
        self.outlet.add(move |scope, key, value| writer.write(scope, &key, Some(&value)));
    }
}

impl<K: Key, V: Value> Stream<K, Option<V>> {
    /// As [`to`](Self::to). `None` is written as a tombstone.
    #[track_caller]
    pub fn to_with_tombstones(&self, topic: Topic<K, V>) {
        let writer = Writer::new(&mut self.lineage.plan(), &topic);
        self.lineage.add_writer(writer.step);
        self.outlet.add(move |scope, key, value| writer.write(scope, &key, value.as_ref()));
    }
}

impl<K: Key, V: Value> Stream<K, V> {
    /// Sends the records through an internal topic, although their keys stay. Use it for a topic that its producers have
    /// partitioned in another way, that has another number of partitions than the topic it is joined with, or that may grow.
    #[track_caller]
    pub fn shuffle(&self) -> Self
    where
        V: Data,
    {
        self.shuffled(&self.lineage.name, self.step("shuffle"))
    }

    /// Returns the records in the partitions of their keys, through a shuffle with this name if they are not there.
    pub(super) fn in_place(&self, name: &str, step: StepId) -> Self
    where
        V: Data,
    {
        if self.lineage.is_moved { self.shuffled(name, step) } else { self.clone() }
    }

    pub(super) fn shuffled(&self, name: &str, step: StepId) -> Self
    where
        V: Data,
    {
        self.lineage.need_firm();
        let mut plan = self.lineage.plan();
        let topic = format!("{}.{name}.shuffle", plan.name);
        let (key, value) = (crate::key::exact_name::<K>(), Some(crate::topic::short_name::<V>()));
        plan.carried.insert(topic.clone(), Carried { key, value, reads: Some(shuffle::is_readable::<K, V>) });
        let input = plan.input(topic, step, TimeSource::Writers(self.lineage.clocks.clone()));
        let next = Self::new(self.lineage.behind(input));
        let out = next.outlet.clone();
        self.lineage.code().decoders_of(input).push(Box::new(move |scope, raw| shuffle::pass_on(scope, raw, &out)));
        self.outlet.add(move |scope, key, value| {
            scope.step = step;
            shuffle::write(scope, input, &key, &value)
        });
        next
    }
}
