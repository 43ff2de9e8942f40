//! Deletes the rows of a table that a partition of its source has given before that partition's last truncation.
//!
//! The partitions reach a truncation at different times, and their records interleave in the shuffle. So each row is stored
//! with its [`Birth`], and a pass over all rows deletes those that are outdated.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::at_end::COMMIT_NOW;
use super::follower::{Keys, work_through};
use super::table::Getter;
use crate::engine::{Operator, Outlet, Scope, State, Tick, tag};
use crate::error::Result;
use crate::key::Key;
use crate::topic::Value;

/// The partition from which a row has come, and the number of that partition's truncations before it.
pub(crate) type Birth = (i32, u64);
/// Takes a row for the table's store, or its deletion.
type Changes<K, V> = Arc<Outlet<K, Option<((Birth, V),)>>>;

#[derive(Default, Serialize, Deserialize)]
struct Progress {
    /// The number of each partition's truncations.
    counts: BTreeMap<i32, u64>,
    /// While a pass is under way: the time of the last truncation, and the next key.
    pass: Option<(i64, ByteBuf)>,
}

pub(crate) struct Truncations<K, V> {
    state: State,
    progress: Progress,
    /// A store lists only the keys that are committed.
    waits_for_commit: bool,
    keys: Keys,
    get: Getter<K, (Birth, V)>,
    out: Changes<K, V>,
}

impl<K: Key, V: Value> Truncations<K, V> {
    pub(crate) fn open(state: State, keys: Keys, get: Getter<K, (Birth, V)>, out: Changes<K, V>) -> Result<Self> {
        let progress = state.get_long(&[tag::PROGRESS])?.unwrap_or_default();
        Ok(Self { state, progress, waits_for_commit: false, keys, get, out })
    }

    /// Returns the birth of a row that arrives now.
    pub(crate) fn birth(&self, partition: i32) -> Birth {
        (partition, self.progress.counts.get(&partition).copied().unwrap_or(0))
    }

    /// Begins a pass, in the place of one that is under way.
    pub(crate) fn truncate(&mut self, partition: i32, time: i64) -> Result<()> {
        *self.progress.counts.entry(partition).or_default() += 1;
        (self.progress.pass, self.waits_for_commit) = (Some((time, ByteBuf::new())), true);
        self.state.put_long(vec![tag::PROGRESS], &self.progress, false)
    }
}

impl<K: Key, V: Value> Operator for Truncations<K, V> {
    fn is_due(&mut self, _: Tick) -> bool {
        self.progress.pass.is_some()
    }

    fn tick(&mut self, scope: &mut Scope, _: Tick) -> Result<()> {
        let Some((time, from)) = self.progress.pass.clone().filter(|_| !self.waits_for_commit) else { return Ok(()) };
        let keys = (self.keys)(scope, &from)?;
        let next = work_through(scope, &keys, |scope, bytes| {
            let key = K::decode(bytes).map_err(|error| self.state.undecodable(bytes, error))?;
            match (self.get)(scope, &key)? {
                Some((birth, _)) if birth != self.birth(birth.0) => {
                    scope.attempt_at(time, &key, |scope| self.out.push(scope, key.clone(), None)).map(drop)
                }
                _ => Ok(()),
            }
        })?;
        self.progress.pass = next.map(|next| (time, next));
        self.state.put_long(vec![tag::PROGRESS], &self.progress, false)
    }

    fn seal(&mut self) -> Result<Option<&mut State>> {
        self.waits_for_commit = false;
        Ok(Some(&mut self.state))
    }

    fn changed_bytes(&self) -> usize {
        if self.waits_for_commit { COMMIT_NOW } else { self.state.changed_bytes() }
    }
}
