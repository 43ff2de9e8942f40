//! Tables that take no space: their values are computed from other tables' values of the same key.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use super::{Getter, Table};
use crate::engine::Outlet;
use crate::key::Key;
use crate::operators::presence::Presence;
use crate::topic::Value;

impl<K: Key, V: Value> Table<K, V> {
    /// Returns a table of the rows for which `keep` is true. A row that stops passing is deleted from it.
    ///
    /// It takes no space: `keep` runs whenever a value is needed.
    #[track_caller]
    pub fn filter(&self, keep: impl Fn(&V) -> bool + Send + Sync + 'static) -> Self {
        let (step, all) = (self.lineage.plan().step("filter"), self.get.clone());
        let get: Getter<K, V> = Arc::new(move |scope, key| {
            let value = all(scope, key)?;
            scope.step = step;
            Ok(value.filter(&keep))
        });
        let table = Self { touched: Outlet::new(), ..self.view(get) };
        let id = self.lineage.operator(step, Presence::<K>::default);
        for upcoming in &self.upcoming {
            let (get, touched) = (table.get.clone(), table.touched.clone());
            upcoming.add(move |scope, key, ()| {
                if touched.is_used() {
                    // A value on which `keep` panics must not stop the change that replaces it.
                    let found = catch_unwind(AssertUnwindSafe(|| get(scope, &key).map(|value| value.is_some())));
                    let is_present = found.unwrap_or(Ok(true))?;
                    scope.with(id, |presence: &mut Presence<K>, _| presence.note(key, is_present));
                }
                Ok(())
            });
        }
        let (get, touched) = (table.get.clone(), table.touched.clone());
        self.touched.add(move |scope, key, ()| {
            let was_absent = scope.with(id, |presence: &mut Presence<K>, _| presence.was_absent(&key));
            if was_absent && get(scope, &key)?.is_none() { Ok(()) } else { touched.push(scope, key, ()) }
        });
        table
    }

    /// Replaces each value. It takes no space: `f` runs whenever a value is needed.
    #[track_caller]
    pub fn map<U: Value>(&self, f: impl Fn(V) -> U + Send + Sync + 'static) -> Table<K, U> {
        let (step, get) = (self.lineage.plan().step("map"), self.get.clone());
        self.view(Arc::new(move |scope, key| {
            let value = get(scope, key)?;
            scope.step = step;
            Ok(value.map(&f))
        }))
    }

    /// Puts each row's key before its value.
    pub fn with_key(&self) -> Table<K, (K, V)> {
        let get = self.get.clone();
        self.view(Arc::new(move |scope, key: &K| Ok(get(scope, key)?.map(|value| (key.clone(), value)))))
    }

    /// Returns a table of the keys that both tables have. It takes no space: `f` runs whenever a value is needed.
    #[track_caller]
    pub fn join<W: Value, U: Value>(
        &self,
        other: &Table<K, W>,
        f: impl Fn(&V, &W) -> U + Send + Sync + 'static,
    ) -> Table<K, U> {
        let (step, left, right) = (self.lineage.plan().step("join"), self.get.clone(), other.get.clone());
        let get: Getter<K, U> = Arc::new(move |scope, key| {
            let Some(left) = left(scope, key)? else { return Ok(None) };
            let right = right(scope, key)?;
            scope.step = step;
            Ok(right.map(|right| f(&left, &right)))
        });
        let joined = self.beside(other, get);
        // One record can delete a key from two tables that share a store. Then neither finds its partner.
        if joined.stores.len() < self.stores.len() + other.stores.len() {
            self.touch(&joined);
            other.touch(&joined);
        } else {
            self.touch_if_in(other, &joined);
            other.touch_if_in(self, &joined);
        }
        joined
    }

    /// As [`join`](Self::join), with all keys of this table.
    #[track_caller]
    pub fn left_join<W: Value, U: Value>(
        &self,
        other: &Table<K, W>,
        f: impl Fn(&V, Option<&W>) -> U + Send + Sync + 'static,
    ) -> Table<K, U> {
        let (step, left, right) = (self.lineage.plan().step("left_join"), self.get.clone(), other.get.clone());
        let get: Getter<K, U> = Arc::new(move |scope, key| {
            let Some(left) = left(scope, key)? else { return Ok(None) };
            let right = right(scope, key)?;
            scope.step = step;
            Ok(Some(f(&left, right.as_ref())))
        });
        let joined = self.beside(other, get);
        self.touch(&joined);
        other.touch_if_in(self, &joined);
        joined
    }

    /// As [`join`](Self::join), with the keys that either table has. `f` never gets `None` twice.
    #[track_caller]
    pub fn outer_join<W: Value, U: Value>(
        &self,
        other: &Table<K, W>,
        f: impl Fn(Option<&V>, Option<&W>) -> U + Send + Sync + 'static,
    ) -> Table<K, U> {
        let (step, left, right) = (self.lineage.plan().step("outer_join"), self.get.clone(), other.get.clone());
        let get: Getter<K, U> = Arc::new(move |scope, key| {
            let (left, right) = (left(scope, key)?, right(scope, key)?);
            scope.step = step;
            Ok((left.is_some() || right.is_some()).then(|| f(left.as_ref(), right.as_ref())))
        });
        let joined = self.beside(other, get);
        self.touch(&joined);
        other.touch(&joined);
        joined
    }

    /// Returns a table on the stores of both, each of them once. Nothing touches it yet.
    #[track_caller]
    fn beside<W, U>(&self, other: &Table<K, W>, get: Getter<K, U>) -> Table<K, U> {
        let mut both = Table { lineage: self.lineage.with(&other.lineage), touched: Outlet::new(), ..self.view(get) };
        both.lineage.meet();
        for (index, store) in other.stores.iter().enumerate() {
            if self.stores.iter().all(|(id, _)| *id != store.0) {
                both.stores.push(store.clone());
                both.upcoming.push(other.upcoming[index].clone());
                both.keys.push(other.keys[index].clone());
            }
        }
        both.wants_each_change.extend_from_slice(&other.wants_each_change);
        both
    }

    /// Passes this table's changes on.
    fn touch<U>(&self, joined: &Table<K, U>) {
        let touched = joined.touched.clone();
        self.touched.add(move |scope, key, ()| touched.push(scope, key, ()));
    }

    /// Passes this table's changes on, if `other` has their key.
    fn touch_if_in<W: Value, U>(&self, other: &Table<K, W>, joined: &Table<K, U>) {
        let (get, touched) = (other.get.clone(), joined.touched.clone());
        self.touched.add(move |scope, key, ()| match get(scope, &key)? {
            Some(_) => touched.push(scope, key, ()),
            None => Ok(()),
        });
    }
}
