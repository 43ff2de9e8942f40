//! Where the records of a stream come from, and how a step adds an operator for them to the plan.

use std::any::TypeId;
use std::sync::{Arc, Mutex, MutexGuard};

use super::followers::Followers;
use crate::engine::{Code, Opener, Operator, State};
use crate::error::Result;
use crate::key::Key;
use crate::layout::Layout;
use crate::locked;
use crate::plan::{Carried, Clock, InputId, OperatorId, OperatorPlan, Plan, Query, StepId, StorePlan};

#[derive(Clone)]
pub(super) struct Lineage {
    plan: Arc<Mutex<Plan>>,
    code: Arc<Mutex<Code>>,
    /// The source or the last named step. A shuffle without a name of its own is named after it.
    pub(super) name: String,
    /// The inputs in whose tasks the records appear.
    pub(super) feeds: Vec<InputId>,
    /// The records' `seen` is never below the earliest of these.
    pub(super) clocks: Vec<Clock>,
    /// Whether the records may be in another partition than their key.
    pub(super) is_moved: bool,
    /// Whether values may be withdrawn.
    pub(super) is_correctable: bool,
    /// Whether a step has held records back, so that their order is no longer that of their partition.
    pub(super) is_held_back: bool,
    /// The source, while the records have passed only steps without state.
    pub(super) source: Option<InputId>,
    /// One for each source whose corrections would get here.
    pub(super) followers: Vec<Arc<Followers>>,
    /// Whether the last step is `with_info`.
    pub(super) shows_corrections: bool,
}

/// The store of an operator.
pub(super) struct NewStore<'a> {
    pub(super) name: &'a str,
    pub(super) kind: String,
    pub(super) step: StepId,
    pub(super) time: TimeUse,
    pub(super) query: Option<Query>,
}

/// What an operator does with the time of its records.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum TimeUse {
    Ignores,
    /// It keeps something until the time has passed, but its results do not wait.
    Forgets,
    Waits,
}

impl Lineage {
    /// Returns the lineage of the records of an input.
    pub(super) fn of(plan: Arc<Mutex<Plan>>, code: Arc<Mutex<Code>>, name: &str, input: InputId) -> Self {
        let clocks = vec![Clock { input, delay: 0, firm_delay: 0, lookups: Vec::new(), is_assigned: false }];
        let (is_moved, is_correctable, is_held_back, source) = Default::default();
        let (name, feeds) = (name.to_owned(), vec![input]);
        let (followers, shows_corrections) = (Vec::new(), false);
        Self {
            plan,
            code,
            name,
            feeds,
            clocks,
            is_moved,
            is_correctable,
            is_held_back,
            source,
            followers,
            shows_corrections,
        }
    }

    /// Notes a step that would count both a source's record and its correction.
    pub(super) fn add_counter(&self, step: StepId) {
        self.followers.iter().for_each(|followers| followers.add_counter(step));
    }

    /// Notes a step that writes the records to a topic.
    pub(super) fn add_writer(&self, step: StepId) {
        self.followers.iter().for_each(|followers| followers.add_writer(step));
    }

    /// Notes a step that cannot take the withdrawal of a source's record.
    pub(super) fn need_firm(&self) {
        self.followers.iter().for_each(|followers| followers.need_firm());
    }

    pub(super) fn plan(&self) -> MutexGuard<'_, Plan> {
        locked(&self.plan)
    }

    pub(super) fn is_of(&self, plan: &Arc<Mutex<Plan>>) -> bool {
        Arc::ptr_eq(&self.plan, plan)
    }

    pub(super) fn code(&self) -> MutexGuard<'_, Code> {
        locked(&self.code)
    }

    /// Returns the lineage of the same records behind a shuffle.
    pub(super) fn behind(&self, input: InputId) -> Self {
        let Self { is_correctable, is_held_back, .. } = *self;
        let followers = self.followers.clone();
        Self {
            is_correctable,
            is_held_back,
            followers,
            ..Self::of(self.plan.clone(), self.code.clone(), &self.name, input)
        }
    }

    /// Returns the lineage of the records of both.
    ///
    /// # Panics
    /// If `other` belongs to another app.
    #[track_caller]
    pub(super) fn with(&self, other: &Self) -> Self {
        assert!(self.is_of(&other.plan), "`{}` and `{}` belong to different apps", self.name, other.name);
        let mut both = Self { is_moved: self.is_moved || other.is_moved, source: None, ..self.clone() };
        both.is_correctable |= other.is_correctable;
        both.followers.extend(other.followers.iter().cloned());
        both.is_held_back |= other.is_held_back;
        both.feeds.extend(other.feeds.iter().filter(|feed| !self.feeds.contains(feed)));
        both.clocks.extend(other.clocks.iter().filter(|clock| !self.clocks.contains(clock)).cloned());
        both
    }

    /// Returns the lineage of the firm results of a named step.
    pub(super) fn after(&self, name: &str) -> Self {
        Self { name: name.to_owned(), is_correctable: false, source: None, followers: Vec::new(), ..self.clone() }
    }

    /// Returns the lineage of results that may be corrected. They usually lie `delay` behind the step's time, and at
    /// most `firm_delay`.
    pub(super) fn delayed(mut self, delay: i64, firm_delay: i64) -> Self {
        for clock in &mut self.clocks {
            (clock.delay, clock.firm_delay) = (clock.delay + delay, clock.firm_delay + firm_delay);
        }
        Self { is_correctable: true, is_held_back: true, ..self }
    }

    /// Returns whether all records of a task come from one partition of a source, in its order.
    pub(super) fn is_one_source(&self) -> bool {
        matches!(self.feeds[..], [feed] if !self.plan().inputs[feed].is_shuffle())
    }

    /// Makes one task read the partitions of one number of all feeds.
    pub(super) fn meet(&self) {
        self.plan().meetings.push(self.feeds.clone());
    }

    /// Adds an operator that forgets everything at a commit.
    pub(super) fn operator<O: Operator>(
        &self,
        step: StepId,
        open: impl Fn() -> O + Send + Sync + 'static,
    ) -> OperatorId {
        self.add(step, TimeUse::Ignores, None, Box::new(move |_, _, _| Ok(Box::new(open()))))
    }

    /// Adds an operator without a store that gets the time of the records.
    pub(super) fn timed_operator<O: Operator>(&self, step: StepId, open: impl Fn() -> O + Send + Sync + 'static) {
        self.add(step, TimeUse::Forgets, None, Box::new(move |_, _, _| Ok(Box::new(open()))));
    }

    /// Adds an operator with a store. The records must be in the partitions of their keys.
    pub(super) fn store<K: Key, O: Operator>(
        &self,
        NewStore { name, kind, step, time, query }: NewStore<'_>,
        open: impl Fn(State, &Layout, OperatorId) -> Result<O> + Send + Sync + 'static,
    ) -> OperatorId {
        self.meet();
        let store = StorePlan {
            name: name.to_owned(),
            kind,
            key_name: K::name(),
            key_type: TypeId::of::<K>(),
            query,
            windows: None,
        };
        let (topic, key) = (self.plan().changelog_topic(&store), crate::key::exact_name::<K>());
        self.plan().carried.insert(topic, Carried { key, value: None, reads: None });
        let open: Opener =
            Box::new(move |state, layout, id| Ok(Box::new(open(state.expect("the state of a store"), layout, id)?)));
        self.add(step, time, Some(store), open)
    }

    fn add(&self, step: StepId, time: TimeUse, store: Option<StorePlan>, open: Opener) -> OperatorId {
        let (mut plan, feeds) = (self.plan(), self.feeds.clone());
        let clocks = if time == TimeUse::Ignores { Vec::new() } else { self.clocks.clone() };
        let (waits_for_time, awaits, lookups) = (time == TimeUse::Waits, Vec::new(), Vec::new());
        plan.operators.push(OperatorPlan { step, feeds, clocks, waits_for_time, awaits, lookups, store });
        self.code().openers.push(open);
        plan.operators.len() - 1
    }
}
