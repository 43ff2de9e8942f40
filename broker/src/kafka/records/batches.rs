//! Prepares stored batches for a `Fetch` response.
//!
//! Nearly all batches are sent as they are stored, without a copy. The exceptions are two kinds of batches that occupy
//! offsets but have no record for the client. One kind is Flowstone's own control batches, such as Raft no-ops, in
//! topics where they occupy an offset. The other kind is batches that compaction has emptied. Each kind causes trouble
//! for some clients, so the broker converts one kind into the other, depending on the `Fetch` version:
//!
//! - kafkajs never moves past a response that has only empty batches. librdkafka concludes from such a response that
//!   its fetch size is too small. Both clients skip control batches, so newer `Fetch` versions get a control batch
//!   instead.
//! - Clients without support for transactions, such as kafka-python 2.0, give control records to the application. These
//!   clients skip empty batches, and use old `Fetch` versions, so those versions get empty batches instead.

use bytes::Bytes;
use flowstone_protocol::batch::split_batches;
use flowstone_protocol::control::encode_control;
use flowstone_protocol::record::cleaning::empty_batch;
use flowstone_protocol::{BatchHeader, ControlFormat, ControlType, RaftIndex};

/// First `Fetch` version in which the broker sends control batches to move a client past offsets without records. In
/// older versions, the broker sends empty batches instead.
const CONTROL_BATCHES_SINCE: i16 = 11;

/// Builds the `records` field of a `Fetch` response from stored batches. The client must be able to skip offsets that
/// have no record. Depending on the `Fetch` version, the response uses empty batches or control batches for these
/// offsets.
pub(super) fn records(mut chunks: Vec<Bytes>, version: i16) -> Bytes {
    // There are several chunks only where a control batch without an offset was removed, as after an election.
    let stored = if chunks.len() > 1 { chunks.concat().into() } else { chunks.pop().unwrap_or_default() };
    let batches = || split_batches(stored.clone()).flatten();
    if version < CONTROL_BATCHES_SINCE {
        if batches().any(|(header, _)| header.attributes.is_own_control()) {
            return batches().map(without_own_control).collect::<Vec<_>>().concat().into();
        }
    } else if batches().all(|(header, _)| header.record_count == 0)
        && let Some((last, _)) = batches().last()
        && let Some(term) = last.leader_epoch.term()
    {
        // Clients do not read the index.
        let (index, format) = (RaftIndex::new(0), ControlFormat::WithOffset);
        return encode_control(ControlType::NoOp, term, index, last.last_offset(), &[], format);
    }
    stored
}

/// Replaces one of Flowstone's internal control batches, such as a Raft no-op, with an empty batch. Returns other
/// batches unchanged.
fn without_own_control((header, batch): (BatchHeader, Bytes)) -> Bytes {
    if header.attributes.is_own_control() {
        empty_batch(header.base_offset, header.next_offset(), header.leader_epoch)
    } else {
        batch
    }
}
