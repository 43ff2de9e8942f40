//! Reads committed state for `Running` and `Test`: a key's value, its windows, or a range of keys.

mod keys;
mod range;
mod strays;

use std::any::TypeId;
use std::sync::Arc;

use crate::engine::{CacheBudget, State, value_key};
use crate::error::{Error, ErrorKind, Result};
use crate::key::{self, Key};
use crate::layout::{Layout, TaskId};
use crate::plan::{OperatorId, StorePlan};
use crate::store::{KEY_BYTES_MAX, Store};
use crate::topic::short_name;
use crate::windowed::Windowed;

pub use keys::Keys;
pub use range::Page;

/// Most windows in one answer.
const WINDOWS_MAX: usize = 10_000;

/// A store of an app that answers a kind of query.
#[derive(Clone)]
pub(crate) struct Queried {
    layout: Arc<Layout>,
    pub(crate) operator: OperatorId,
    pub(crate) stage: usize,
}

/// Refuses an answer with too many windows.
pub(crate) fn check_windows(state: &State, key: &[u8], count: usize) -> Result<()> {
    if count <= WINDOWS_MAX {
        return Ok(());
    }
    let (key, store) = (key::shown(key), state.name());
    let message = format!(
        "key {key} has more than {WINDOWS_MAX} such windows in store `{store}`; give `windows_since` a later time"
    );
    Err(Error::new(ErrorKind::Definition, message))
}

impl Queried {
    /// Finds a store that has one value for each key.
    pub(crate) fn of_values<K: Key>(layout: &Arc<Layout>, name: &str) -> Result<Self> {
        Self::find::<K>(layout, name, "a table, an aggregate or a processor", |store| store.query.is_some())
    }

    pub(crate) fn of_windows<K: Key>(layout: &Arc<Layout>, name: &str) -> Result<Self> {
        Self::find::<K>(layout, name, "windows", |store| store.windows.is_some())
    }

    fn find<K: Key>(layout: &Arc<Layout>, name: &str, what: &str, fits: fn(&StorePlan) -> bool) -> Result<Self> {
        let wrong = |what: String| Err(Error::new(ErrorKind::Definition, what));
        let stores = || layout.plan.stores().filter(|(_, store)| fits(store));
        let Some((operator, store)) = stores().find(|(_, store)| store.name == name) else {
            let names: Vec<_> = stores().map(|(_, store)| format!("`{}`", store.name)).collect();
            return wrong(format!("`{name}` is no store of {what}; those are [{}]", names.join(", ")));
        };
        if store.key_type != TypeId::of::<K>() {
            return wrong(format!("the keys of store `{name}` are `{}`, not `{}`", store.key_name, short_name::<K>()));
        }
        let stage = layout.stages.iter().position(|stage| stage.operators.contains(&operator)).unwrap_or_default();
        Ok(Self { layout: layout.clone(), operator, stage })
    }

    fn plan(&self) -> &StorePlan {
        self.layout.plan.operators[self.operator].store.as_ref().expect("an operator with a store")
    }

    pub(crate) fn task_of(&self, key: &[u8]) -> TaskId {
        TaskId { stage: self.stage, number: self.layout.partition_for(self.layout.stages[self.stage].inputs[0], key) }
    }

    pub(crate) fn tasks(&self) -> impl Iterator<Item = TaskId> {
        self.layout.tasks().filter(|task| task.stage == self.stage)
    }

    pub(crate) fn value<V: 'static>(&self, local: &dyn Store, key: &[u8]) -> Result<Option<V>> {
        let stored = if key.len() <= KEY_BYTES_MAX { local.get(&value_key(key))? } else { None };
        stored.map_or(Ok(None), |bytes| self.decode(key, &bytes))
    }

    /// Returns what a [`WindowQuery`](crate::plan::WindowQuery) finds in the state of one commit; `None` if that is nothing.
    pub(crate) fn windows<A: 'static>(
        &self,
        local: &Arc<dyn Store>,
        key: &[u8],
        since: Option<i64>,
    ) -> Result<Option<Vec<Windowed<A>>>> {
        let Some(query) = self.plan().windows.as_ref().filter(|_| key.len() <= KEY_BYTES_MAX) else { return Ok(None) };
        let _held = local.hold();
        let state = State::open(&self.plan().name, local.clone(), CacheBudget::new(0))?;
        let windows = query(&state, key, since.map(|time| time.clamp(i64::MIN / 2, i64::MAX / 2)))?;
        let windows: Box<Vec<_>> = windows.downcast().map_err(|_| self.has_no::<A>())?;
        Ok(Some(*windows).filter(|windows| !windows.is_empty()))
    }

    /// Returns `None` for the key of a processor that has only timers.
    fn decode<V: 'static>(&self, key: &[u8], bytes: &[u8]) -> Result<Option<V>> {
        let Some(query) = &self.plan().query else { return Ok(None) };
        let value = query(bytes).map_err(|error| self.undecodable(key, &error))?;
        value.map(|value| value.downcast().map(|value| *value).map_err(|_| self.has_no::<V>())).transpose()
    }

    fn undecodable(&self, key: &[u8], error: &dyn std::fmt::Display) -> Error {
        let (key, store) = (key::shown(key), &self.plan().name);
        Error::new(ErrorKind::Step, format!("cannot decode the state of key {key} in store `{store}`: {error}"))
    }

    fn has_no<V>(&self) -> Error {
        let message = format!("the values of store `{}` are no `{}`", self.plan().name, short_name::<V>());
        Error::new(ErrorKind::Definition, message)
    }
}
