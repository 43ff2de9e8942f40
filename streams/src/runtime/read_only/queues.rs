//! Shuffles in memory.
//!
//! No send waits, since two workers could then wait for each other. Instead, while a shuffle holds too much, only the
//! tasks that read it work. Of several such shuffles the last counts, because records flow only to later ones.

use std::collections::BTreeMap;
use std::rc::Rc;

use flowstone_client::Cursor;
use tokio::sync::{mpsc, watch};

use crate::engine::fetch::{Records, last_header};
use crate::engine::{Destination, Fetch, Header, Outbox, Outgoing, OwnedRecord, Raw, header_bytes};
use crate::plan::InputId;
use crate::store::Entries;

pub(super) type Inbox = mpsc::UnboundedReceiver<Shuffled>;

pub(super) struct Queues {
    /// By worker.
    inboxes: Vec<mpsc::UnboundedSender<Shuffled>>,
    /// By [`InputId`]: the size of the records that have been sent, and are not processed.
    backlog: watch::Sender<Vec<usize>>,
    bytes_max: usize,
}

/// The records of one commit for one partition of a shuffle. They count in its backlog until they are dropped.
pub(super) struct Shuffled {
    pub(super) input: InputId,
    pub(super) partition: i32,
    first_offset: i64,
    entries: Entries,
    /// By the index of their record.
    headers: BTreeMap<usize, Vec<Header>>,
    bytes: usize,
    backlog: watch::Sender<Vec<usize>>,
}

impl Queues {
    /// Returns the queues, and the inbox of each worker. A shuffle is full above `bytes_max`.
    pub(super) fn new(inputs: usize, workers: usize, bytes_max: usize) -> (Self, Vec<Inbox>) {
        let (inboxes, receivers) = (0..workers).map(|_| mpsc::unbounded_channel()).unzip();
        (Self { inboxes, backlog: watch::Sender::new(vec![0; inputs]), bytes_max }, receivers)
    }

    /// Returns the worker that has the tasks of this number.
    pub(super) fn worker_of(&self, number: i32) -> usize {
        number as usize % self.inboxes.len()
    }

    /// Returns the last shuffle that is full.
    pub(super) fn full(&self) -> Option<InputId> {
        self.backlog.borrow().iter().rposition(|bytes| *bytes > self.bytes_max)
    }

    /// Waits until [`full`](Self::full) returns something else than `full`.
    pub(super) async fn changed(&self, full: Option<InputId>) {
        let mut backlog = self.backlog.subscribe();
        while self.full() == full && backlog.changed().await.is_ok() {}
    }

    /// Sends the shuffled records of a commit.
    pub(super) fn send(&self, outbox: &Outbox) {
        let mut parts = BTreeMap::new();
        for Outgoing { to, key, value, headers } in outbox.iter() {
            let Destination::Shuffle { topic: input, partition } = to else { unreachable!("the plan has no outputs") };
            let part: &mut (Entries, BTreeMap<usize, Vec<Header>>) = parts.entry((input, partition)).or_default();
            if !headers.is_empty() {
                part.1.insert(part.0.len(), headers.to_vec());
            }
            part.0.push(key, value);
        }
        for ((input, partition), (entries, headers)) in parts {
            let bytes = entries.bytes() + headers.values().map(|headers| header_bytes(headers)).sum::<usize>();
            self.backlog.send_modify(|backlog| backlog[input] += bytes);
            let backlog = self.backlog.clone();
            let shuffled = Shuffled { input, partition, first_offset: 0, entries, headers, bytes, backlog };
            // A worker that is gone has failed, and that ends the run.
            let _ = self.inboxes[self.worker_of(partition)].send(shuffled);
        }
    }
}

impl Shuffled {
    /// Returns the records as those from this offset on.
    pub(super) fn into_fetch(mut self, offset: i64) -> Fetch {
        self.first_offset = offset;
        let next = Cursor { offset: offset + self.entries.len() as i64, leader_epoch: -1 };
        Fetch { records: Rc::new(self), next, stable_end: next.offset, tombstones_removed_to: 0 }
    }
}

impl Drop for Shuffled {
    fn drop(&mut self) {
        self.backlog.send_modify(|backlog| backlog[self.input] -= self.bytes);
    }
}

impl Records for Shuffled {
    fn count(&self) -> usize {
        self.entries.len()
    }

    fn raw(&self, index: usize) -> Option<Raw<'_>> {
        let (key, value) = (index < self.entries.len()).then(|| self.entries.get(index))?;
        Some(Raw { offset: self.first_offset + index as i64, timestamp: 0, key: Some(key), value })
    }

    fn owned(&self, index: usize) -> Option<OwnedRecord> {
        let Raw { offset, timestamp, key, value } = self.raw(index)?;
        let (key, value) = (key.map(<[u8]>::to_vec), value.map(<[u8]>::to_vec));
        Some(OwnedRecord { offset, timestamp, key, value, headers: self.headers(index) })
    }

    fn headers(&self, index: usize) -> Vec<Header> {
        self.headers.get(&index).cloned().unwrap_or_default()
    }

    fn header(&self, index: usize, name: &[u8]) -> Option<Option<&[u8]>> {
        last_header(self.headers.get(&index)?, name)
    }
}
