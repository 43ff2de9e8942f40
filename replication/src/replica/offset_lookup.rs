//! Looks up offsets in a replica's log by timestamp, by number of records or by leader epoch. Also answers queries for
//! the log start offset and the high watermark.

use flowstone_protocol::{Error, LeaderEpoch, Offset, Timestamp};
use flowstone_storage::read::Lookup;
use flowstone_storage::{AbortedTransaction, Log, RecordCount, WALKED_BATCHES_MAX};

use super::Replica;
use crate::effects::{Answer, Effects, LookupOrder, LookupWork, read_error};
use crate::reply::Reply;
use crate::request::{FoundOffset, OffsetQuery};
use crate::state_machine::Machine;

impl<M: Machine> Replica<M> {
    pub(super) fn list_offset(
        &mut self,
        query: OffsetQuery,
        reply: Reply<Result<Option<FoundOffset>, Error>>,
        now: Timestamp,
        fx: &mut Effects<M>,
    ) {
        if let Some(error) = self.unavailable() {
            fx.answers.push(Answer::ListOffset { reply, result: Err(error) });
            return;
        }
        let leader_epoch = LeaderEpoch::from_term(self.raft.term()).unwrap_or(LeaderEpoch::NONE);
        let at = |offset| FoundOffset { offset, timestamp: Timestamp::NONE, leader_epoch, records: None, bytes: None };
        let with_epoch = |log: &Log, offset| FoundOffset {
            leader_epoch: log.epoch_of_offset(offset).unwrap_or(LeaderEpoch::NONE),
            ..at(offset)
        };
        // Records of open transactions count, as they may still become readable.
        let end = self.log().high_watermark();
        if let OffsetQuery::RecordsFromEnd(records @ 1..) = query
            && let Some((from, aborted)) = self.aborted_near_end(records, end)
        {
            let log = self.raft.log_mut();
            match log.find_visible_from_end(records, from, end, aborted, WALKED_BATCHES_MAX) {
                Ok(search) => {
                    fx.lookups.push(LookupOrder { work: LookupWork::FindVisible(search), reply, leader_epoch });
                }
                Err(error) => {
                    let result = Err(read_error(&error).with_partition(self.config.tp.partition));
                    fx.answers.push(Answer::ListOffset { reply, result });
                }
            }
            return;
        }
        let log = self.raft.log_mut();
        let found = match query {
            OffsetQuery::Start => Ok(Some(with_epoch(log, log.log_start()))),
            OffsetQuery::LocalStart => Ok(Some(with_epoch(log, log.first_local_offset()))),
            OffsetQuery::LastArchived => Ok(log.catalog().end().map(|end| with_epoch(log, end.plus(-1)))),
            OffsetQuery::ArchivedEnd => Ok(log.catalog().end().map(|end| with_epoch(log, end))),
            OffsetQuery::EpochEnd(epoch) if epoch > leader_epoch => Ok(None),
            OffsetQuery::EpochEnd(epoch) => {
                let known = log.epochs().iter().map(|start| start.epoch).rfind(|known| *known <= epoch);
                Ok(self.epoch_end(epoch).map(|end| FoundOffset { leader_epoch: known.unwrap_or(epoch), ..at(end) }))
            }
            OffsetQuery::HeldFrom(from) => Ok(Some(FoundOffset { bytes: Some(log.held_bytes(from)), ..at(from) })),
            OffsetQuery::OverdueFrom(from) => {
                Ok(Some(FoundOffset { bytes: Some(self.overdue_bytes(from, now)), ..at(from) }))
            }
            OffsetQuery::End => Ok(Some(at(log.high_watermark()))),
            OffsetQuery::ArrivedSince(time) => Ok(log.first_arrived_since(time).map(at)),
            OffsetQuery::Timestamp(_)
            | OffsetQuery::MaxTimestamp
            | OffsetQuery::RecordsFromEnd(_)
            | OffsetQuery::UncommittedFromEnd(_) => {
                let lookup = match query {
                    OffsetQuery::Timestamp(timestamp) => log.find_timestamp(timestamp),
                    OffsetQuery::MaxTimestamp => log.find_max_timestamp(),
                    OffsetQuery::RecordsFromEnd(records) | OffsetQuery::UncommittedFromEnd(records) => {
                        log.find_records_from_end(records, end)
                    }
                    _ => unreachable!("answered above and below"),
                };
                match lookup {
                    Ok(Lookup::Found(found)) => {
                        Ok(found.map(|found| FoundOffset { timestamp: found.timestamp, ..at(found.offset) }))
                    }
                    Ok(Lookup::Ticket(ticket)) => {
                        fx.lookups.push(LookupOrder { work: LookupWork::Find(ticket), reply, leader_epoch });
                        return;
                    }
                    Err(error) => Err(read_error(&error).with_partition(self.config.tp.partition)),
                }
            }
            OffsetQuery::RecordsFrom(from) | OffsetQuery::UncommittedFrom(from) => {
                let from = from.clamp(log.log_start(), end);
                let counted = log.records_between(from, end);
                let aborted = match query {
                    OffsetQuery::UncommittedFrom(_) => Vec::new(),
                    // One more than can be counted shows that there are too many.
                    _ => self.machine.aborted_transactions(from, end, WALKED_BATCHES_MAX + 1),
                };
                let aborted_records = log.aborted_records(from, end, aborted, WALKED_BATCHES_MAX);
                match counted {
                    Ok(RecordCount::Exact(records)) if aborted_records.is_empty() => {
                        Ok(Some(FoundOffset { records: Some(records), ..at(from) }))
                    }
                    Ok(records) => {
                        let work = LookupWork::Count { from, records, aborted_records };
                        fx.lookups.push(LookupOrder { work, reply, leader_epoch });
                        return;
                    }
                    Err(error) => Err(read_error(&error).with_partition(self.config.tp.partition)),
                }
            }
        };
        fx.answers.push(Answer::ListOffset { reply, result: found });
    }

    /// Prepares a search for the last `n` records before offset `end`, not counting records of aborted transactions.
    /// Returns the lowest offset that the search will look at, and the aborted transactions between that offset and
    /// `end`.
    ///
    /// Returns `None` if aborted records cannot affect the result: no aborted transaction lies in the searched range,
    /// or the log has at most `n` records before `end`.
    fn aborted_near_end(&mut self, n: u64, end: Offset) -> Option<(Offset, Vec<AbortedTransaction>)> {
        let log = self.raft.log_mut();
        let local_start = log.first_local_offset();
        if matches!(log.records_between(local_start, end), Ok(RecordCount::Exact(all)) if all <= n) {
            return None;
        }
        let mut records = n;
        loop {
            let from = log.offset_before_records(records, end);
            let aborted = self.machine.aborted_transactions(from, end, WALKED_BATCHES_MAX);
            if aborted.is_empty() {
                return None;
            }
            // A transaction has at most as many records as offsets.
            let offsets = aborted.iter().map(|it| it.marker.min(end).get() - it.first.max(from).get());
            let wanted = offsets.fold(n, |wanted, offsets| wanted.saturating_add(offsets.max(0).unsigned_abs()));
            if records >= wanted || from <= local_start || aborted.len() >= WALKED_BATCHES_MAX {
                return Some((from, aborted));
            }
            records = wanted.max(records.saturating_mul(2));
        }
    }
}
