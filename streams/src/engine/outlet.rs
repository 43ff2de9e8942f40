//! The connection from one step to the steps that follow it.

use std::sync::{Arc, Mutex, OnceLock};

use super::{Moment, Scope, Standing};
use crate::error::Result;
use crate::key::Key;
use crate::locked;

type Step<K, V> = Box<dyn Fn(&mut Scope, K, V) -> Result<()> + Send + Sync>;

/// The steps that get a step's results. They remember nothing, so all tasks share them.
pub(crate) struct Outlet<K, V> {
    added: Mutex<Vec<Step<K, V>>>,
    /// What `added` held at the first record. It is read without a lock.
    steps: OnceLock<Vec<Step<K, V>>>,
}

impl<K: Key, V: Clone> Outlet<K, V> {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self { added: Mutex::default(), steps: OnceLock::new() })
    }

    pub(crate) fn add(&self, step: impl Fn(&mut Scope, K, V) -> Result<()> + Send + Sync + 'static) {
        locked(&self.added).push(Box::new(step));
    }

    /// As [`add`](Self::add), before the steps that are there.
    pub(crate) fn add_first(&self, step: impl Fn(&mut Scope, K, V) -> Result<()> + Send + Sync + 'static) {
        locked(&self.added).insert(0, Box::new(step));
    }

    #[inline]
    fn steps(&self) -> &[Step<K, V>] {
        self.steps.get_or_init(|| std::mem::take(&mut locked(&self.added)))
    }

    /// Returns whether any step follows.
    #[inline]
    pub(crate) fn is_used(&self) -> bool {
        !self.steps().is_empty()
    }

    #[inline]
    pub(crate) fn push(&self, scope: &mut Scope, key: K, value: V) -> Result<()> {
        if scope.is_guarded {
            return self.push_guarded(scope, &key, value);
        }
        let Some((last, others)) = self.steps().split_last() else { return Ok(()) };
        for step in others {
            step(scope, key.clone(), value.clone())?;
        }
        last(scope, key, value)
    }

    #[inline(never)]
    fn push_guarded(&self, scope: &mut Scope, key: &K, value: V) -> Result<()> {
        for (step, value) in self.steps().iter().zip(std::iter::repeat_n(value, self.steps().len())) {
            scope.attempt(key, |scope| step(scope, key.clone(), value))?;
        }
        Ok(())
    }

    /// Passes on a result of an operator that holds records back. Such a result is never late.
    pub(crate) fn push_at(&self, scope: &mut Scope, time: i64, standing: Standing, key: K, value: V) -> Result<()> {
        let step = scope.step;
        scope.at(Moment::of_result(time, standing), |scope| self.push(scope, key, value))?;
        scope.step = step;
        Ok(())
    }
}
