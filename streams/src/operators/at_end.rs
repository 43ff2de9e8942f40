//! Passes on each row of a table, once all its inputs have ended.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::follower::{Keys, PIECE};
use super::table::Getter;
use crate::engine::{Operator, Outlet, Scope, Tick, Times};
use crate::error::{Error, ErrorKind, Result};
use crate::key::Key;
use crate::topic::Value;

/// A size of changes at which any shell commits.
pub(super) const COMMIT_NOW: usize = 1 << 40;

pub(crate) struct AtEnd<K, V> {
    /// One for each store of the table.
    keys: Vec<Keys>,
    get: Getter<K, V>,
    out: Arc<Outlet<K, V>>,
    phase: Phase,
}

#[derive(PartialEq, Eq)]
enum Phase {
    WaitsForEnd,
    /// A store lists only the keys that are committed.
    WaitsForCommit,
    /// The rows from this key on are left.
    Passes(Vec<u8>),
    Done,
}

impl<K: Key, V: Value> AtEnd<K, V> {
    pub(crate) fn new(keys: Vec<Keys>, get: Getter<K, V>, out: Arc<Outlet<K, V>>) -> Self {
        Self { keys, get, out, phase: Phase::WaitsForEnd }
    }

    fn pass_some(&self, scope: &mut Scope, from: &[u8]) -> Result<Phase> {
        let mut keys = BTreeSet::new();
        for of_store in &self.keys {
            keys.extend(of_store(scope, from)?);
        }
        // Each store has given its least keys, so none is missing among the least of all.
        for (index, bytes) in keys.iter().enumerate() {
            let undecodable =
                |error| Error::new(ErrorKind::Step, format!("a key of a table cannot be decoded: {error}"));
            let key = K::decode(bytes).map_err(undecodable)?;
            scope.attempt_at(0, &key, |scope| match (self.get)(scope, &key)? {
                Some(value) => self.out.push(scope, key.clone(), value),
                None => Ok(()),
            })?;
            if index + 1 == PIECE || scope.is_piece_full() {
                return Ok(Phase::Passes([&bytes[..], &[0]].concat()));
            }
        }
        Ok(Phase::Done)
    }
}

impl<K: Key, V: Value> Operator for AtEnd<K, V> {
    fn is_due(&mut self, tick: Tick) -> bool {
        Times::is_end(tick.firm) && self.phase != Phase::Done
    }

    fn tick(&mut self, scope: &mut Scope, _: Tick) -> Result<()> {
        self.phase = match &self.phase {
            Phase::Passes(from) => self.pass_some(scope, from)?,
            _ => Phase::WaitsForCommit,
        };
        Ok(())
    }

    fn before_commit(&mut self, _: &mut Scope) -> Result<()> {
        if self.phase == Phase::WaitsForCommit {
            self.phase = Phase::Passes(Vec::new());
        }
        Ok(())
    }

    fn changed_bytes(&self) -> usize {
        if self.phase == Phase::WaitsForCommit { COMMIT_NOW } else { 0 }
    }
}
