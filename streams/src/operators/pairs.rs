//! Brings a withdrawal together with its correction, for the steps that cannot take a value back.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use crate::engine::{Moment, Operator, Outlet, Scope, Standing, Tick};
use crate::error::Result;
use crate::key::Key;
use crate::topic::Value;

#[derive(Clone)]
pub(crate) enum Paired<V> {
    New(V),
    /// A value that the step has got before, and the one in its place.
    Replaced(V, Option<V>),
}

pub(crate) struct Pairs<K, V> {
    /// Withdrawals whose corrections may follow, by their keys and ids.
    withdrawn: BTreeMap<(K, u64), VecDeque<(Moment, V)>>,
    out: Arc<Outlet<K, Paired<V>>>,
}

impl<K: Key, V: Value> Pairs<K, V> {
    pub(crate) fn new(out: Arc<Outlet<K, Paired<V>>>) -> Self {
        Self { withdrawn: BTreeMap::new(), out }
    }

    pub(crate) fn add(&mut self, scope: &mut Scope, key: K, value: V) -> Result<()> {
        let earlier = match scope.moment.standing {
            Standing::Withdrawal(id) => {
                self.withdrawn.entry((key, id)).or_default().push_back((scope.moment, value));
                return Ok(());
            }
            Standing::Tentative(id) | Standing::Correction(id) if !self.withdrawn.is_empty() => {
                self.withdrawn.get_mut(&(key.clone(), id)).and_then(VecDeque::pop_front)
            }
            _ => None,
        };
        match earlier {
            Some((_, earlier)) => self.out.push(scope, key, Paired::Replaced(earlier, Some(value))),
            None => self.out.push(scope, key, Paired::New(value)),
        }
    }
}

impl<K: Key, V: Value> Operator for Pairs<K, V> {
    fn is_due(&mut self, _: Tick) -> bool {
        !self.withdrawn.is_empty()
    }

    fn tick(&mut self, scope: &mut Scope, _: Tick) -> Result<()> {
        self.before_commit(scope)
    }

    fn before_commit(&mut self, scope: &mut Scope) -> Result<()> {
        for ((key, _), values) in std::mem::take(&mut self.withdrawn) {
            for (moment, earlier) in values {
                scope.at(moment, |scope| self.out.push(scope, key.clone(), Paired::Replaced(earlier, None)))?;
            }
        }
        Ok(())
    }

    fn changed_bytes(&self) -> usize {
        0
    }
}
