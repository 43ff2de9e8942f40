//! Runs log reads on a thread pool if they need disk I/O.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use flowstone_protocol::{Error, ErrorCode, Offset};
use flowstone_storage::{OffsetRange, RangeTicket, ReadError};

use super::Shard;
use super::state::slot::State;
use crate::effects::{CountOrder, FetchOrder, LookupOrder, ReadOrder, read_error};
use crate::port::{Message, SlotKey};
use crate::reply::Reply;
use crate::state_machine::Machine;
use crate::workers::JobKind;

impl<M: Machine> Shard<M> {
    /// Counts one more pending disk read. Returns the shared counter, which the caller must decrement after the read.
    /// Fails with `OVERLOADED` if too many reads are pending.
    pub(super) fn wait_for_disk(&self) -> Result<Arc<AtomicUsize>, Error> {
        let waiting = &self.shared.disk_reads;
        if waiting.fetch_add(1, Ordering::Relaxed) >= self.shared.config.disk_reads_max {
            waiting.fetch_sub(1, Ordering::Relaxed);
            return Err(Error::new(
                ErrorCode::Overloaded,
                "too many reads are waiting for the disk; try again in a moment",
            ));
        }
        Ok(Arc::clone(waiting))
    }

    /// Runs a read of the replica at `index` on a thread pool, and sends its result. Damage that it finds is repaired.
    pub(super) fn read_on_pool<T: Send + 'static>(
        &self,
        index: u32,
        read: impl FnOnce() -> Result<T, ReadError> + Send + 'static,
        reply: Reply<Result<T, Error>>,
    ) {
        let partition = self.slots[index as usize].spec.tp.partition;
        let waiting = match self.wait_for_disk() {
            Ok(waiting) => waiting,
            Err(error) => return reply.send(Err(error.with_partition(partition))),
        };
        let (port, slot) = (Arc::clone(&self.port), self.key(index));
        self.shared.workers.submit(
            JobKind::Read,
            Box::new(move || {
                let answer = read();
                if let Err(ReadError::Corrupt { offset, .. }) = &answer {
                    drop(port.inbox.report(Message::Corrupt { slot, offset: *offset }));
                }
                reply.send(answer.map_err(|error| read_error(&error).with_partition(partition)));
                waiting.fetch_sub(1, Ordering::Relaxed);
            }),
        );
    }

    /// Reads committed batches for an upload to the archive.
    pub(super) fn on_read_offsets(
        &self,
        key: SlotKey,
        offsets: Range<Offset>,
        max_bytes: usize,
        reply: Reply<Result<OffsetRange, Error>>,
    ) {
        let slot = self.slots.get(key.index as usize).filter(|slot| slot.life == key.life && slot.closing.is_none());
        let Some(State::Running(replica)) = slot.map(|slot| &slot.state) else {
            return reply.send(Err(super::gone()));
        };
        let ticket = replica.log().offset_range(offsets.start, offsets.end, max_bytes);
        match ticket {
            Ok(ticket) => self.read_on_pool(key.index, || ticket.run(), reply),
            // The advice of `read_error` is for consumers.
            Err(error @ ReadError::OutOfRange { .. }) => {
                reply.send(Err(Error::new(ErrorCode::OffsetOutOfRange, error.to_string())));
            }
            Err(error) => reply.send(Err(read_error(&error))),
        }
    }

    /// Reads log entries that a follower needs, on a thread pool. `index` is the leader's position in the shard's
    /// replica table.
    pub(super) fn fetch_from_disk(&mut self, index: u32, order: FetchOrder) {
        let key = self.key(index);
        let slot = &mut self.slots[index as usize];
        let State::Running(replica) = &slot.state else { return };
        let ticket = replica.log().range(order.first, order.last, order.max_bytes as usize);
        slot.jobs += 1;
        let port = Arc::clone(&self.port);
        self.shared.workers.submit(
            JobKind::Read,
            Box::new(move || {
                let entries = ticket.map_err(ReadError::from).and_then(RangeTicket::run_entries);
                if let Err(ReadError::Corrupt { offset, .. }) = &entries {
                    drop(port.inbox.report(Message::Corrupt { slot: key, offset: *offset }));
                }
                drop(port.inbox.report(Message::Fetched { slot: key, fetched: order.done(entries) }));
            }),
        );
    }

    pub(super) fn look_up_on_disk(&mut self, slot: SlotKey, order: LookupOrder) {
        match self.wait_for_disk() {
            Err(error) => order.reply.send(Err(error)),
            Ok(waiting) => {
                let port = Arc::clone(&self.port);
                self.shared.workers.submit(
                    JobKind::Read,
                    Box::new(move || {
                        if let Some(offset) = order.run() {
                            drop(port.inbox.report(Message::Corrupt { slot, offset }));
                        }
                        waiting.fetch_sub(1, Ordering::Relaxed);
                    }),
                );
            }
        }
    }

    /// Counts the records of a replica's log, on a thread pool. `index` is the replica's position in the shard's
    /// replica table.
    pub(super) fn count_on_disk(&mut self, index: u32, order: CountOrder) {
        let key = self.key(index);
        self.slots[index as usize].jobs += 1;
        let port = Arc::clone(&self.port);
        self.shared.workers.submit(
            JobKind::Read,
            Box::new(move || drop(port.inbox.report(Message::Counted { slot: key, counted: order.run() }))),
        );
    }

    pub(super) fn read_from_disk(&mut self, index: u32, order: ReadOrder) {
        let slot = self.key(index);
        let has_peers = self.slots[index as usize].spec.has_peers();
        let port = Arc::clone(&self.port);
        let waiting = match self.wait_for_disk() {
            Err(error) => return order.reply.send(Err(error)),
            Ok(waiting) => waiting,
        };
        self.shared.workers.submit(
            JobKind::Read,
            Box::new(move || {
                if !order.reply.is_abandoned() {
                    let (reply, answer) = order.run();
                    if let Err(ReadError::Corrupt { offset, .. }) = &answer {
                        drop(port.inbox.report(Message::Corrupt { slot, offset: *offset }));
                    }
                    reply.send(answer.map_err(|error| match error {
                        ReadError::Corrupt { .. } if has_peers => Error::new(
                            ErrorCode::StorageFailed,
                            format!("{error}; it is being repaired from another replica: try again in a moment"),
                        ),
                        error => read_error(&error),
                    }));
                }
                waiting.fetch_sub(1, Ordering::Relaxed);
            }),
        );
    }
}
