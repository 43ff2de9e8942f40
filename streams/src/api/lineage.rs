//! Where the records of a stream come from, and how a step adds an operator for them to the plan.

use std::any::TypeId;
use std::sync::{Arc, Mutex, MutexGuard};

use crate::engine::{Operator, State};
use crate::error::Result;
use crate::key::Key;
use crate::locked;
use crate::plan::{Clock, InputId, OperatorId, OperatorPlan, Plan, Query, StepId, StorePlan};

#[derive(Clone)]
pub(super) struct Lineage {
    plan: Arc<Mutex<Plan>>,
    /// The source or the last named step. A shuffle without a name of its own is named after it.
    pub(super) name: String,
    /// The inputs in whose tasks the records appear.
    pub(super) feeds: Vec<InputId>,
    /// The records' `seen` is never below the earliest of these.
    pub(super) clocks: Vec<Clock>,
    /// Whether the records may be in another partition than their key.
    pub(super) is_moved: bool,
    /// The source, while the records have passed only steps without state.
    pub(super) source: Option<InputId>,
}

/// The store of an operator.
pub(super) struct NewStore<'a> {
    pub(super) name: &'a str,
    pub(super) kind: String,
    pub(super) step: StepId,
    pub(super) is_timed: bool,
    pub(super) query: Option<Query>,
}

impl Lineage {
    /// Returns the lineage of the records of an input.
    pub(super) fn of(plan: Arc<Mutex<Plan>>, name: &str, input: InputId) -> Self {
        let clocks = vec![Clock { input, delay: 0, is_assigned: false }];
        Self { plan, name: name.to_owned(), feeds: vec![input], clocks, is_moved: false, source: None }
    }

    pub(super) fn plan(&self) -> MutexGuard<'_, Plan> {
        locked(&self.plan)
    }

    /// Returns the lineage of another input of the same app.
    pub(super) fn behind(&self, input: InputId) -> Self {
        Self::of(self.plan.clone(), &self.name, input)
    }

    /// Returns the lineage of the records of both.
    ///
    /// # Panics
    /// If `other` belongs to another app.
    #[track_caller]
    pub(super) fn with(&self, other: &Self) -> Self {
        assert!(Arc::ptr_eq(&self.plan, &other.plan), "`{}` and `{}` belong to different apps", self.name, other.name);
        let mut both = Self { is_moved: self.is_moved || other.is_moved, source: None, ..self.clone() };
        both.feeds.extend(other.feeds.iter().filter(|feed| !self.feeds.contains(feed)));
        both.clocks.extend(other.clocks.iter().filter(|clock| !self.clocks.contains(clock)));
        both
    }

    /// Returns the lineage of the results of a named step, which can lie `delay` behind its time.
    pub(super) fn after(&self, name: &str, delay: i64) -> Self {
        let clocks = self.clocks.iter().map(|clock| Clock { delay: clock.delay + delay, ..*clock }).collect();
        Self { name: name.to_owned(), clocks, source: None, ..self.clone() }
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
        let open = Box::new(move |_| Ok(Box::new(open()) as _));
        self.add(OperatorPlan { step, feeds: self.feeds.clone(), clocks: Vec::new(), store: None, open })
    }

    /// Adds an operator with a store. The records must be in the partitions of their keys.
    pub(super) fn store<K: Key, O: Operator>(
        &self,
        NewStore { name, kind, step, is_timed, query }: NewStore<'_>,
        open: impl Fn(State) -> Result<O> + Send + Sync + 'static,
    ) -> OperatorId {
        self.meet();
        self.add(OperatorPlan {
            step,
            feeds: self.feeds.clone(),
            clocks: if is_timed { self.clocks.clone() } else { Vec::new() },
            store: Some(StorePlan {
                name: name.to_owned(),
                kind,
                key_name: K::name(),
                key_type: TypeId::of::<K>(),
                query,
            }),
            open: Box::new(move |state| Ok(Box::new(open(state.expect("the state of a store"))?))),
        })
    }

    fn add(&self, operator: OperatorPlan) -> OperatorId {
        let mut plan = self.plan();
        plan.operators.push(operator);
        plan.operators.len() - 1
    }
}
