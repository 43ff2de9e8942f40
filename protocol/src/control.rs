//! Control batches, which the broker writes for its own use, such as Raft no-ops. Each has one record, and consumers
//! skip them.
//!
//! A control batch depends only on (type, term, index, offset, payload, format version), so every replica writes the
//! same bytes. The batch stores these values in its record, which the CRC covers. The CRC does not cover the header's
//! offset and epoch, so a decoder compares them with the record to detect a flipped bit. Unmodified Kafka clients skip
//! batches of this format:
//!
//! ```text
//! attributes: control bit alone; no timestamps (-1), no producer (-1); last offset delta by its [`ControlFormat`]
//! key   | i16 version = 0 | i16 type >= 100 |
//! value | i16 format version | i32 term | i64 index | i64 offset | payload... |
//! ```
//!
//! A transaction ends in a partition with a [`Marker`], which is a control batch in Kafka's standard format. A marker
//! has a producer id, and the log stores it like any other batch. Its value has a transaction number only if the end of
//! the transaction does not bump the producer epoch:
//!
//! ```text
//! attributes: control and transactional bits; the producer's id and the epoch of its NEXT transaction, no sequence (-1)
//! key   | i16 version = 0 | i16 type: 0 abort, 1 commit |
//! value | i16 version = 0 | i32 coordinator epoch | u64 transaction number, only if the epoch stays |
//! ```

use bytes::{BufMut, Bytes};

use crate::batch::error::BatchError;
use crate::batch::header::{Attributes, BatchHeader, HEADER_BYTES, LOG_OVERHEAD, MAGIC, verify_crc};
use crate::compression::Compression;
use crate::ids::{
    LeaderEpoch, Offset, ProducerEpoch, ProducerId, RaftIndex, Sequence, Term, Timestamp, TransactionNumber,
};
use crate::record::{RecordBatchBuilder, RecordIter, records, seal};
use crate::varint::{push_varint, varint_bytes};

/// Format of a log's internal control batches, such as Raft no-ops: whether each occupies an offset. A topic's format
/// never changes, because the offsets of all records after a control batch depend on the format.
///
/// The diagram shows the same log in both formats. `C` is a control batch, with its type above it. `x` is a data
/// record. The numbers are offsets.
///
/// ```text
///                  no-op                no-op   log start
/// WithOffset       C     x   x   x      C       C           x
///                  0     1   2   3      4       5           6
///
/// WithoutOffset    C     x   x   x      C       C           x
///                        0   1   2                          3
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[repr(i16)]
pub enum ControlFormat {
    /// Each control batch occupies one offset, which consumers see as a gap.
    #[default]
    WithOffset = 1,
    /// Control batches occupy no offset and are never sent to consumers. Their last offset delta is -1, and their base
    /// offset is that of the next record. So the first record has offset 0, and the log's last offset always belongs to
    /// a record or a transaction marker.
    WithoutOffset = 2,
}

impl ControlFormat {
    /// Returns the version number that identifies this format in a control record's value.
    pub const fn version(self) -> i16 {
        self as i16
    }

    /// Returns how many log offsets one control batch occupies in this format: 1 or 0.
    pub const fn offsets(self) -> i64 {
        match self {
            Self::WithOffset => 1,
            Self::WithoutOffset => 0,
        }
    }

    /// Returns the format with this version; `None` if this program does not know it.
    pub fn of_version(version: i16) -> Option<Self> {
        [Self::WithOffset, Self::WithoutOffset].into_iter().find(|format| format.version() == version)
    }
}

const KEY_VERSION: i16 = 0;
const KEY_BYTES: usize = 4;
/// Size in bytes of the fields that precede the payload in a control record's value: format version, term, index and
/// offset.
const VALUE_LEAD_BYTES: usize = 2 + 4 + 8 + 8;

/// The type of a control record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
#[repr(i16)]
pub enum ControlType {
    /// First entry of a leader's term. No payload.
    NoOp = 100,
    /// Change of the Raft group's members. The replication module encodes the payload.
    Membership = 101,
    /// Control record that moves the log start offset. Records before the new log start cannot be read any more.
    /// Payload: [`log_start_payload`].
    LogStart = 102,
    /// Deletion of the state of idle producers. The broker encodes the payload.
    ProducerExpiry = 103,
    /// Change of the list of the partition's objects in the archive. The storage module encodes the payload.
    Archived = 104,
    /// Change of who may append to the partition. Payload: [`WritersState`](crate::WritersState).
    Writers = 105,
    /// Change of the list of the partition's erased keys. The storage module encodes the payload.
    Erasure = 106,
    /// Change of what a queue has delivered of the partition. Payload: [`Deliveries`](crate::internal::Deliveries).
    Deliveries = 107,
}

impl ControlType {
    /// Returns the number that encodes this control type in the key of a control record.
    pub const fn id(self) -> i16 {
        self as i16
    }

    /// Returns the control type that the number `id` encodes in a control record's key; `None` if the number is
    /// unknown.
    pub const fn from_id(id: i16) -> Option<Self> {
        Some(match id {
            100 => Self::NoOp,
            101 => Self::Membership,
            102 => Self::LogStart,
            103 => Self::ProducerExpiry,
            104 => Self::Archived,
            105 => Self::Writers,
            106 => Self::Erasure,
            107 => Self::Deliveries,
            _ => return None,
        })
    }
}

/// A decoded control record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ControlRecord {
    /// Type of the control record.
    pub ctype: ControlType,
    /// Raft term of the log entry that holds this control record.
    pub term: Term,
    /// Raft index of the log entry that holds this control record.
    pub index: RaftIndex,
    /// Offset of the control batch. If the batch occupies no offset, this is the offset of the next record.
    pub offset: Offset,
    /// Format of the control batch.
    pub format: ControlFormat,
    /// Payload of the control record, in a format that the type defines.
    pub payload: Bytes,
}

/// Encodes a complete control batch, including its CRC, for the Raft entry with `term` and `index`. In the batch
/// header, `offset` becomes the base offset and `term` the leader epoch.
///
/// # Panics
/// - If the term exceeds `i32::MAX`, the largest leader epoch. No log accepts such a term, and no Raft group reaches
///   2^31 elections in practice.
/// - If the payload is 1 GiB or more.
pub fn encode_control(
    ctype: ControlType,
    term: Term,
    index: RaftIndex,
    offset: Offset,
    payload: &[u8],
    format: ControlFormat,
) -> Bytes {
    let Some(epoch) = LeaderEpoch::from_term(term) else {
        panic!("term {term} of index {index} is above the highest leader epoch, {}", i32::MAX);
    };
    assert!(payload.len() < 1 << 30, "control payload of {} bytes at index {index}", payload.len());
    let value_bytes = VALUE_LEAD_BYTES + payload.len();
    // One byte each for attributes, timestamp delta 0, offset delta 0 and header count 0.
    let length = 3 + varint_bytes(KEY_BYTES as i64) + KEY_BYTES + varint_bytes(value_bytes as i64) + value_bytes + 1;

    let mut batch = Vec::with_capacity(HEADER_BYTES + 5 + length);
    batch.resize(HEADER_BYTES, 0);
    put_varint(&mut batch, length);
    batch.extend_from_slice(&[0, 0, 0]);
    put_varint(&mut batch, KEY_BYTES);
    batch.put_i16(KEY_VERSION);
    batch.put_i16(ctype.id());
    put_varint(&mut batch, value_bytes);
    batch.put_i16(format.version());
    batch.put_i32(epoch.get());
    batch.put_u64(index.get());
    batch.put_i64(offset.get());
    batch.extend_from_slice(payload);
    batch.push(0);

    let header = BatchHeader {
        base_offset: offset,
        batch_length: (batch.len() - LOG_OVERHEAD) as i32,
        leader_epoch: epoch,
        magic: MAGIC,
        crc: 0,
        attributes: Attributes::new(Attributes::CONTROL),
        last_offset_delta: format.offsets() as i32 - 1,
        base_timestamp: Timestamp::NONE,
        max_timestamp: Timestamp::NONE,
        producer_id: ProducerId::NONE,
        producer_epoch: ProducerEpoch::NONE,
        base_sequence: Sequence::NONE,
        record_count: 1,
    };
    seal(batch, &header)
}

/// Decodes one whole control batch, and checks its CRC and structure. The value of the batch's record repeats the
/// offset and leader epoch of the batch header; this function also checks that they match.
pub fn decode_control(batch: &[u8]) -> Result<ControlRecord, BatchError> {
    verify_crc(batch)?;
    let header = BatchHeader::parse(batch)?;
    let bad = |problem| Err(BatchError::Control { problem });
    if header.attributes.bits() != Attributes::CONTROL {
        return bad("its attributes are not those of a control batch");
    }
    if header.record_count != 1 {
        return bad("it does not have exactly one record");
    }
    let mut iter: RecordIter = records(Bytes::copy_from_slice(&batch[..header.total_bytes()]), 0)?;
    let record = match (iter.next(), iter.next()) {
        (Some(Ok(record)), None) => record,
        (Some(Err(error)), _) | (_, Some(Err(error))) => return Err(error),
        _ => return bad("it does not have exactly one record"),
    };
    let (Some(key), Some(mut value)) = (record.key, record.value) else {
        return bad("its key or value is null");
    };
    let Ok(key) = <[u8; KEY_BYTES]>::try_from(&key[..]) else {
        return bad("its key is not 4 bytes long");
    };
    if i16::from_be_bytes([key[0], key[1]]) != KEY_VERSION {
        return bad("its key is of an unknown version");
    }
    let id = i16::from_be_bytes([key[2], key[3]]);
    let ctype = ControlType::from_id(id).ok_or(BatchError::UnknownControlType { ctype: id })?;
    let Some(lead) = value.first_chunk::<VALUE_LEAD_BYTES>() else {
        return bad("its value is too short");
    };
    let [v0, v1, t0, t1, t2, t3, rest @ ..] = *lead;
    let format = ControlFormat::of_version(i16::from_be_bytes([v0, v1]));
    let format = format.ok_or(BatchError::UnknownControlType { ctype: id })?;
    let epoch = LeaderEpoch::new(i32::from_be_bytes([t0, t1, t2, t3]));
    let (index, offset) = rest.split_at(8);
    let (Ok(index), Ok(offset)) = (index.try_into(), offset.try_into()) else {
        return bad("its value is too short");
    };
    let index = RaftIndex::new(u64::from_be_bytes(index));
    let offset = Offset::new(i64::from_be_bytes(offset));
    let Some(term) = epoch.term() else {
        return bad("its term is negative");
    };
    if header.offsets() != format.offsets() {
        return bad("its number of offsets does not match its format");
    }
    if offset != header.base_offset {
        return bad("the offset in its header does not match the offset in its record");
    }
    if epoch != header.leader_epoch {
        return bad("the leader epoch in its header does not match the term in its record");
    }
    let payload = value.split_off(VALUE_LEAD_BYTES);
    Ok(ControlRecord { ctype, term, index, offset, format, payload })
}

/// Marker that ends a transaction in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Marker {
    /// Producer of the transaction.
    pub producer_id: ProducerId,
    /// Producer epoch that the producer will use for its next transaction. Once this marker is written, the partition
    /// refuses the producer's writes with a lower epoch.
    pub producer_epoch: ProducerEpoch,
    /// Number that distinguishes this transaction from other transactions with the same producer epoch. `None` if the
    /// end of the transaction bumps the epoch, which makes a number unnecessary.
    pub number: Option<TransactionNumber>,
    /// Whether the transaction committed; if not, readers skip its records.
    pub commit: bool,
    /// Leader epoch of the transaction coordinator that sent the marker. Used to fence a deposed coordinator.
    pub coordinator_epoch: LeaderEpoch,
}

/// Control record type of Kafka's marker for an aborted transaction.
const ABORT: i16 = 0;
const COMMIT: i16 = 1;

/// Encodes a marker as a control batch. `now` becomes the batch's timestamp. The base offset and leader epoch are set
/// later, when the batch is appended to a log.
pub fn encode_marker(marker: &Marker, now: Timestamp) -> Bytes {
    let mut key = [0; KEY_BYTES];
    key[2..].copy_from_slice(&(if marker.commit { COMMIT } else { ABORT }).to_be_bytes());
    let mut value = vec![0; 2];
    value.put_i32(marker.coordinator_epoch.get());
    if let Some(number) = marker.number {
        value.put_u64(number.get());
    }
    let mut batch = RecordBatchBuilder::new(Compression::None)
        .producer(marker.producer_id, marker.producer_epoch, Sequence::NONE)
        .transactional()
        .control();
    if batch.append(now, Some(&key), Some(&value), []).is_err() {
        unreachable!("a few bytes fit into a batch");
    }
    batch.build()
}

/// Decodes the transaction marker in `batch`, which must start with a complete batch. Does not check the CRC.
///
/// # Errors
/// If the batch is not a marker.
pub fn decode_marker(batch: &Bytes) -> Result<Marker, BatchError> {
    let bad = |problem| Err(BatchError::Control { problem });
    let header = BatchHeader::parse(batch)?;
    if !is_marker(&header) || header.record_count != 1 {
        return bad("it is not a transaction marker");
    }
    let Some(record) = records(batch.slice(..header.total_bytes().min(batch.len())), 0)?.next() else {
        return bad("it has no record");
    };
    let record = record?;
    let (Some(key), Some(value)) = (record.key, record.value) else {
        return bad("its key or value is null");
    };
    // Later versions may append fields.
    let (Some([_, _, t0, t1]), Some([_, _, e0, e1, e2, e3])) = (key.first_chunk::<4>(), value.first_chunk::<6>())
    else {
        return bad("its key or value is too short");
    };
    let commit = match i16::from_be_bytes([*t0, *t1]) {
        ABORT => false,
        COMMIT => true,
        ctype => return Err(BatchError::UnknownControlType { ctype }),
    };
    Ok(Marker {
        producer_id: header.producer_id,
        producer_epoch: header.producer_epoch,
        number: value[6..].first_chunk().and_then(|number| TransactionNumber::new(u64::from_be_bytes(*number))),
        commit,
        coordinator_epoch: LeaderEpoch::new(i32::from_be_bytes([*e0, *e1, *e2, *e3])),
    })
}

/// Returns whether a batch is a transaction marker.
pub const fn is_marker(header: &BatchHeader) -> bool {
    header.attributes.is_control() && header.attributes.is_transactional()
}

/// Encodes the payload of [`ControlType::LogStart`]: the first readable offset.
pub fn log_start_payload(log_start: Offset) -> Bytes {
    Bytes::copy_from_slice(&log_start.get().to_be_bytes())
}

/// Decodes the payload of [`ControlType::LogStart`].
pub fn log_start_of(payload: &[u8]) -> Result<Offset, BatchError> {
    payload
        .try_into()
        .map(|bytes| Offset::new(i64::from_be_bytes(bytes)))
        .map_err(|_| BatchError::Control { problem: "a log start's payload is not 8 bytes long" })
}

fn put_varint(into: &mut Vec<u8>, value: usize) {
    push_varint(into, value as i64);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marker_has_kafkas_encoding_and_decodes() {
        for commit in [false, true] {
            let marker = Marker {
                producer_id: ProducerId::new(77),
                producer_epoch: ProducerEpoch::new(3),
                number: None,
                commit,
                coordinator_epoch: LeaderEpoch::new(9),
            };
            let batch = encode_marker(&marker, Timestamp::new(1_000));
            let header = BatchHeader::parse(&batch).expect("a batch");
            verify_crc(&batch).expect("its CRC is set");
            assert!(is_marker(&header) && header.data_records() == 0);
            assert_eq!((header.base_sequence, header.max_timestamp), (Sequence::NONE, Timestamp::new(1_000)));
            let record = records(batch.clone(), 0).expect("records").next().expect("one").expect("whole");
            assert_eq!(record.key.as_deref(), Some(&[0, 0, 0, u8::from(commit)][..]));
            assert_eq!(record.value.as_deref(), Some(&[0, 0, 0, 0, 0, 9][..]));
            assert_eq!(decode_marker(&batch), Ok(marker));
            assert!(decode_control(&batch).is_err(), "it is none of the log's own");

            let numbered = Marker { number: TransactionNumber::new(258), ..marker };
            let batch = encode_marker(&numbered, Timestamp::new(1_000));
            let record = records(batch.clone(), 0).expect("records").next().expect("one").expect("whole");
            assert_eq!(record.value.as_deref(), Some(&[0, 0, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 1, 2][..]));
            assert_eq!(decode_marker(&batch), Ok(numbered));
        }
    }

    #[test]
    fn other_control_batch_is_not_decoded_as_marker() {
        let (term, index, offset) = (Term::new(1), RaftIndex::new(1), Offset::ZERO);
        let own = encode_control(ControlType::NoOp, term, index, offset, &[], ControlFormat::WithOffset);
        assert!(decode_marker(&own).is_err());
        let mut other = RecordBatchBuilder::new(Compression::None).transactional().control();
        other.append(Timestamp::new(1), Some(&[0, 0, 0, 7]), Some(&[0; 6]), []).expect("fits");
        assert_eq!(decode_marker(&other.build()), Err(BatchError::UnknownControlType { ctype: 7 }));
        let mut short = RecordBatchBuilder::new(Compression::None).transactional().control();
        short.append(Timestamp::new(1), Some(&[0, 0, 0, 1]), Some(&[0; 5]), []).expect("fits");
        assert!(decode_marker(&short.build()).is_err());
    }
}
