//! [`Records`]: what a partition has after a restore. They are read from a running cluster, or from a backup's objects.

use std::collections::BTreeMap;

use bytes::Bytes;
use flowstone_archive::names;
use flowstone_protocol::batch::split_batches;
use flowstone_protocol::control::decode_marker;
use flowstone_protocol::{BatchHeader, Error, ErrorCode, Offset, ProducerId, TopicPartition};
use flowstone_replication::{Machine, ReadRequest};
use flowstone_storage::Checkpoint;

use super::services::Services;
use super::store::Files;
use crate::broker::process::reply_to;
use crate::clients::READ_BYTES;
use crate::clients::transactors::Aborted;
use crate::coordination::LogMachine;

/// The batches of a partition from the offset `start` to the offset `end`.
#[derive(Debug, Default)]
pub(crate) struct Records {
    pub(crate) start: Offset,
    pub(crate) end: Offset,
    pub(crate) batches: Vec<Batch>,
}

#[derive(Debug)]
pub(crate) struct Batch {
    pub(crate) header: BatchHeader,
    pub(crate) bytes: Bytes,
    /// Whether a reader with `read_committed` gets its records.
    pub(crate) is_visible: bool,
}

impl Records {
    /// Reads the objects of a cut, without any code of a restore. A transaction is visible if they have its commit
    /// marker, or if it has ended and the cut does not know that it was aborted.
    pub(super) fn of_cut(files: &Files, cut: &Checkpoint) -> Self {
        let mut it = Self { start: cut.log_start, end: cut.end_offset_at_applied, batches: Vec::new() };
        let mut open: BTreeMap<ProducerId, Vec<usize>> = BTreeMap::new();
        for object in cut.catalog.objects() {
            let file = files.read(&names::object(&object.name)).expect("it existed when its backup was offered");
            for (header, bytes) in split_batches(file.slice(..object.index_position as usize)).flatten() {
                let (is_control, is_transactional) =
                    (header.attributes.is_control(), header.attributes.is_transactional());
                if is_control && let Ok(marker) = decode_marker(&bytes) {
                    for at in open.remove(&header.producer_id).unwrap_or_default() {
                        it.batches[at].is_visible = marker.commit;
                    }
                } else if is_transactional && !is_control {
                    open.entry(header.producer_id).or_default().push(it.batches.len());
                }
                it.batches.push(Batch { header, bytes, is_visible: !is_control && !is_transactional });
            }
        }
        it.batches.retain(|batch| batch.header.takes_offsets() && batch.header.next_offset() > it.start);
        let mut machine = LogMachine::records();
        machine.restore(&cut.machine).expect("a cut has the state of a partition");
        let (mut aborted, stable) =
            (Aborted::listed(&machine.aborted_between(it.start, it.end)), machine.last_stable_offset(it.end));
        for Batch { header, bytes, is_visible } in &mut it.batches {
            *is_visible |=
                !aborted.has(header, bytes) && !header.attributes.is_control() && header.base_offset < stable;
        }
        it
    }

    /// Reads a partition from its leader with `read_committed`. Fails while a transaction is open.
    pub(super) async fn of_leader(leader: Services, tp: TopicPartition) -> Result<Self, Error> {
        let handle = leader.process.handle(tp)?;
        let status = handle.status();
        let (start, end) = (status.log_start, status.high_watermark);
        if status.last_stable_offset < end {
            return Err(Error::new(
                ErrorCode::TimedOut,
                format!("a transaction is open at {}", status.last_stable_offset),
            ));
        }
        let (mut batches, mut position) = (Vec::new(), start);
        while position < end {
            let request = ReadRequest { committed: true, ..ReadRequest::new(position, READ_BYTES) };
            let mut answer = leader.complete(reply_to(|reply| handle.read(request, reply)).await?).await?;
            answer.bytes.verify().map_err(|error| Error::new(ErrorCode::CorruptLog, error.to_string()))?;
            let (mut aborted, before) = (Aborted::of(&answer), position);
            for (header, bytes) in answer.bytes.chunks.iter().flat_map(|chunk| split_batches(chunk.clone())).flatten() {
                let is_visible = !aborted.has(&header, &bytes) && !header.attributes.is_control();
                position = header.next_offset();
                batches.push(Batch { header, bytes, is_visible });
            }
            if position <= before {
                return Err(Error::new(ErrorCode::TimedOut, format!("a read at offset {before} returns nothing")));
            }
        }
        Ok(Self { start, end: position, batches })
    }
}
