//! Keeps a local store equal to one partition of its changelog.
//!
//! The changelog is the truth. The local store has only committed changes, and holds its position in the changelog, which
//! is written together with them. So it is never ahead of a commit, and a restart reads only what is behind the position.

use std::sync::Arc;

use flowstone_client::Cursor;
use serde::{Deserialize, Serialize};

use super::injected_bugs::{Bug, is_injected};
use super::{Fetch, limit, tag};
use crate::error::{Error, ErrorKind, Result};
use crate::layout::Layout;
use crate::plan::OperatorId;
use crate::store::{Entries, Store, Stores, store_name};

pub(crate) const POSITION_KEY: [u8; 1] = [tag::POSITION];
const START: Cursor = Cursor { offset: 0, leader_epoch: -1 };
/// Fewest bytes that are worth a table of their own.
const LOAD_BYTES_MIN: usize = limit(1 << 20, 100);

/// Says of which changelog a local store is a copy, and up to where.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredPosition {
    pub(crate) topic_id: String,
    pub(crate) generation: u64,
    pub(crate) offset: i64,
    pub(crate) leader_epoch: i32,
    /// Whether the last record is the count of commits that this process has written, and has not read back. No leader
    /// epoch is known then, so a broker could not tell if the log has lost it.
    pub(crate) is_written: bool,
}

/// What [`Changelog::follow`] did with records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub(crate) enum Followed {
    Taken,
    /// The local store was thrown away. Read again from [`Changelog::position`].
    StartedOver,
}

pub(crate) struct Changelog {
    pub(crate) operator: OperatorId,
    pub(crate) topic: String,
    partition: i32,
    stores: Arc<dyn Stores>,
    local: Arc<dyn Store>,
    /// What the local store holds under [`POSITION_KEY`].
    stored: StoredPosition,
    /// Where reading continues. `buffer` has the records from the stored position up to here.
    position: Cursor,
    buffer: Entries,
    /// Offset below which a removed tombstone cannot matter, because every log from which this copy was read had
    /// removed its key's records too. `None` until the first answer, if the copy is empty.
    clean_to: Option<i64>,
}

impl StoredPosition {
    pub(crate) fn of(local: &dyn Store) -> Result<Option<Self>> {
        Ok(local.get(&POSITION_KEY)?.and_then(|bytes| rmp_serde::from_slice(&bytes).ok()))
    }
}

impl Changelog {
    /// Opens the local copy of a store's partition. A copy of another changelog is thrown away.
    pub(crate) fn open(
        layout: &Layout,
        stores: &Arc<dyn Stores>,
        operator: OperatorId,
        partition: i32,
    ) -> Result<Self> {
        let store = layout.plan.operators[operator].store.as_ref().expect("an operator with a store");
        let topic = layout.plan.changelog_topic(store);
        let (topic_id, generation) = (layout.topic_id(&topic).to_owned(), layout.generation);
        let name = store_name(&topic, partition);
        let existed = stores.names().contains(&name);
        let mut changelog = Self {
            operator,
            topic,
            partition,
            stores: stores.clone(),
            local: stores.open(&name)?,
            stored: StoredPosition { topic_id, generation, offset: 0, leader_epoch: -1, is_written: false },
            position: START,
            buffer: Entries::default(),
            clean_to: None,
        };
        match StoredPosition::of(&*changelog.local)? {
            Some(found) if found.topic_id == changelog.stored.topic_id && found.generation == generation => {
                changelog.position = Cursor { offset: found.offset, leader_epoch: found.leader_epoch };
                (changelog.stored, changelog.clean_to) = (found, Some(0));
            }
            Some(_) => changelog.start_over("it is from another cluster, or from before a reset")?,
            None if existed => changelog.clear()?,
            None => {}
        }
        Ok(changelog)
    }

    /// Returns whether a local store takes a key of its changelog. Other programs may have written empty or huge ones.
    pub(crate) fn stores_key(key: &[u8]) -> bool {
        (1..=u16::MAX.into()).contains(&key.len()) && key[0] != tag::POSITION
    }

    fn start_over(&mut self, why: &str) -> Result<()> {
        let (topic, partition) = (&self.topic, self.partition);
        tracing::warn!("the local copy of partition {partition} of `{topic}` is thrown away and restored: {why}");
        self.clear()
    }

    fn clear(&mut self) -> Result<()> {
        let name = store_name(&self.topic, self.partition);
        self.stores.remove(&name)?;
        self.local = self.stores.open(&name)?;
        (self.position, self.stored.offset, self.stored.leader_epoch) = (START, 0, -1);
        (self.buffer, self.clean_to, self.stored.is_written) = (Entries::default(), None, false);
        Ok(())
    }

    /// Returns where reading continues. A count of commits that was only written is read back.
    pub(crate) fn position(&self) -> Cursor {
        Cursor { offset: self.position.offset - i64::from(self.stored.is_written), ..self.position }
    }

    /// Returns whether the log has lost records, given that it has put `records` new ones up to the offset `last`.
    pub(crate) fn is_shortened(&self, records: usize, last: i64) -> bool {
        last + 1 - (records as i64) < self.position.offset
    }

    /// Returns whether this copy has read or written a record, which the log could have lost.
    pub(crate) fn has_records(&self) -> bool {
        self.stored.is_written || self.position.leader_epoch >= 0
    }

    /// Returns whether the log still has what this copy has, given the answer for [`position`](Self::position). If that
    /// has a leader epoch, the broker has checked it.
    pub(crate) fn is_continued_by(&self, fetch: &Fetch) -> Result<bool> {
        let count = super::state::commits(&*self.local)?.to_be_bytes();
        let wanted = (self.position().offset, Some(&[tag::COMMITS][..]), Some(&count[..]));
        Ok(!self.stored.is_written || fetch.iter().next().is_some_and(|it| (it.offset, it.key, it.value) == wanted))
    }

    /// Returns how many commits have changed the store. It is 0 if the log no longer has the last one.
    pub(super) fn commits(&self) -> Result<u64> {
        if self.stored.is_written { Ok(0) } else { super::state::commits(&*self.local) }
    }

    pub(crate) fn local(&self) -> &Arc<dyn Store> {
        &self.local
    }

    pub(crate) fn buffered_bytes(&self) -> usize {
        self.buffer.bytes()
    }

    /// Takes the committed records at [`position`](Self::position). They are stored at the end of the changelog, or by
    /// [`flush`](Self::flush).
    pub(crate) fn follow(&mut self, fetch: &Fetch) -> Result<Followed> {
        let clean_to =
            self.clean_to.map_or(fetch.tombstones_removed_to, |known| known.min(fetch.tombstones_removed_to));
        if fetch.tombstones_removed_to > clean_to.max(self.position.offset) && !is_injected(Bug::MissTombstones) {
            self.start_over("it is older than the deletions that its changelog keeps")?;
            return Ok(Followed::StartedOver);
        }
        if std::mem::take(&mut self.stored.is_written) {
            // The count stays only if the log still has it, or a later one.
            self.buffer.push(&[tag::COMMITS], None);
        }
        for raw in fetch.iter() {
            if let Some(key) = raw.key.filter(|key| Self::stores_key(key)) {
                self.buffer.push(key, raw.value);
            }
        }
        (self.position, self.clean_to) = (fetch.next, Some(clean_to));
        if self.position.offset >= fetch.stable_end {
            self.flush()?;
        }
        Ok(Followed::Taken)
    }

    /// Stores the records that have been read.
    pub(crate) fn flush(&mut self) -> Result<()> {
        if self.position.offset == self.stored.offset && self.buffer.is_empty() {
            return Ok(());
        }
        let mut entries = std::mem::take(&mut self.buffer);
        entries.sort();
        let is_large = entries.bytes() >= LOAD_BYTES_MIN;
        self.store(entries, is_large)
    }

    /// Stores the changes of the task's own transaction, once that is committed. `last` is the offset of their last
    /// record, if it is known. If not, the position stays, and a restore reads them once more.
    pub(super) fn committed(&mut self, changes: Entries, last: Option<i64>) -> Result<()> {
        if let Some(last) = last {
            (self.position, self.stored.is_written) = (Cursor { offset: last + 1, leader_epoch: -1 }, true);
        }
        // A copy that has never got an answer is no longer empty, so any later removal of tombstones matters.
        self.clean_to = Some(0);
        self.store(changes, false)
    }

    /// Writes entries with the position. They must be sorted for a table of their own.
    fn store(&mut self, mut entries: Entries, as_table: bool) -> Result<()> {
        (self.stored.offset, self.stored.leader_epoch) = (self.position.offset, self.position.leader_epoch);
        let position = rmp_serde::to_vec(&self.stored).expect("text and numbers can be written to memory");
        if is_injected(Bug::PositionApartFromData) {
            let mut alone = Entries::default();
            alone.push(&POSITION_KEY, Some(&position));
            return self.local.write(&alone).and_then(|()| self.local.write(&entries));
        }
        entries.push(&POSITION_KEY, Some(&position));
        if as_table { self.local.load(&entries) } else { self.local.write(&entries) }
    }

    /// Returns the error for a changelog that lacks committed records.
    pub(crate) fn lost(&self) -> Error {
        let app = self.topic.split('.').next().unwrap_or_default();
        let message = format!(
            "partition {} of `{}` has lost committed records, as after a recovery with loss: state and positions no \
             longer fit. Stop the app. Then go on with the state that is left: `flowstone streams resume {app} --at \
             group`; or start over: `flowstone streams reset {app}`. If that topic was deleted by mistake, delete the one \
             that the app has made, and bring the old one back with `topic undelete --id`",
            self.partition, self.topic
        );
        Error::new(ErrorKind::Positions, message)
    }
}
