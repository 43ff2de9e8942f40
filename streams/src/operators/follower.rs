//! Follows the rows of a table for a step that sends them to other tasks, and keeps a note of what it has sent for each.
//!
//! The step takes back what the note says, not what the table had. So it never takes back what it has not sent, and
//! looking at a row twice does no harm. That lets a new step begin with the rows that the table has already.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::table::{TableStore, Values};
use crate::engine::{Moment, Operator, Scope, Standing, State, Tick, limit, tag, value_key};
use crate::error::Result;
use crate::key::Key;
use crate::plan::{Clock, OperatorId};
use crate::topic::{Value, message_pack};

/// Most rows in one piece of work.
pub(super) const PIECE: usize = limit(256, 2);
/// A piece ends early once it has written this many bytes.
pub(super) const PIECE_BYTES: usize = 256 << 10;

/// What has been sent for a row.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Note {
    /// The key of its group, or its foreign key.
    pub(crate) to: ByteBuf,
    /// When the note was made, by the time of the records.
    pub(crate) time: i64,
    /// What the row has added to its group.
    pub(crate) part: ByteBuf,
}

/// Compares a key's row with its note, and sends the difference.
pub(crate) type Follow<K> = Arc<dyn Fn(&mut Scope, K, &mut Values<K, Note>) -> Result<()> + Send + Sync>;

/// Returns up to [`PIECE`] committed keys of a table's store, from the given one on.
pub(crate) type Keys = Arc<dyn Fn(&mut Scope, &[u8]) -> Result<Vec<Vec<u8>>> + Send + Sync>;

pub(crate) struct Follower<K> {
    pub(crate) notes: Values<K, Note>,
    follow: Follow<K>,
    /// One for each store of the table.
    keys: Vec<Keys>,
    clocks: Vec<Clock>,
    /// How far the first pass over all rows has come: the index in `keys`, and the next key.
    next: (usize, ByteBuf),
}

impl Note {
    /// Decodes [`to`](Self::to).
    pub(crate) fn destination<L: Key>(&self, state: &State) -> Result<L> {
        L::decode(&self.to).map_err(|error| state.undecodable(&self.to, error))
    }

    /// Returns the moment, with the note's time if that is later.
    pub(crate) fn not_before(&self, moment: Moment) -> Moment {
        Moment { time: moment.time.max(self.time), seen: moment.seen.max(self.time), ..moment }
    }
}

/// Returns what lists the keys of the store with this id.
pub(crate) fn keys_of<K: Key, V: Value>(id: OperatorId) -> Keys {
    Arc::new(move |scope, from| {
        scope.with(id, |store: &mut TableStore<K, V>, _| {
            rests(&store.values.state, 1, (&value_key(from), &[tag::VALUE + 1]))
        })
    })
}

/// Returns the first [`PIECE`] keys of a range, each without its first `skipped` bytes.
pub(super) fn rests(state: &State, skipped: usize, (from, to): (&[u8], &[u8])) -> Result<Vec<Vec<u8>>> {
    let mut found = Vec::new();
    state.visit(from, to, &mut |key, _| {
        found.push(key[skipped..].to_vec());
        found.len() < PIECE
    })?;
    Ok(found)
}

/// Calls `work` for a piece of sorted keys from [`rests`]. Returns the key with which the next piece begins, or `None` if
/// the range is done.
pub(super) fn work_through(
    scope: &mut Scope,
    keys: &[Vec<u8>],
    mut work: impl FnMut(&mut Scope, &[u8]) -> Result<()>,
) -> Result<Option<ByteBuf>> {
    let full = scope.outbox.bytes() + PIECE_BYTES;
    for (index, key) in keys.iter().enumerate() {
        work(scope, key)?;
        if index + 1 == PIECE || scope.outbox.bytes() >= full {
            return Ok(Some(ByteBuf::from([&key[..], &[0]].concat())));
        }
    }
    Ok(None)
}

impl<K: Key> Follower<K> {
    pub(crate) fn open(state: State, follow: Follow<K>, keys: Vec<Keys>, clocks: Vec<Clock>) -> Result<Self> {
        let next = state.get_long(&[tag::PROGRESS])?.unwrap_or_default();
        Ok(Self { notes: Values::new(state, message_pack()), follow, keys, clocks, next })
    }

    /// Looks at a key whose row may have changed.
    pub(crate) fn touch(&mut self, scope: &mut Scope, key: K) -> Result<()> {
        (self.follow)(scope, key, &mut self.notes)
    }
}

impl<K: Key> Operator for Follower<K> {
    fn is_due(&mut self, _: Tick) -> bool {
        self.next.0 < self.keys.len()
    }

    /// Rows have no times of their own, so they get the one that the table has reached.
    fn tick(&mut self, scope: &mut Scope, _: Tick) -> Result<()> {
        let (store, moment) = (self.next.0, Moment::of_result(scope.timeline.of(&self.clocks).firm, Standing::Firm));
        let keys = (self.keys[store])(scope, &self.next.1)?;
        let next = work_through(scope, &keys, |scope, bytes| {
            let key = K::decode(bytes).map_err(|error| self.notes.state.undecodable(bytes, error))?;
            scope.attempt_at(moment.time, &key, |scope| self.touch(scope, key.clone())).map(drop)
        })?;
        self.next = next.map_or((store + 1, ByteBuf::new()), |next| (store, next));
        self.notes.state.put_long(vec![tag::PROGRESS], &self.next, false)
    }

    fn seal(&mut self) -> Result<Option<&mut State>> {
        self.notes.seal()
    }

    fn changed_bytes(&self) -> usize {
        self.notes.changed_bytes() + self.notes.state.changed_bytes()
    }
}
