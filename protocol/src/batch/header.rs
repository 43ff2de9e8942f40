//! [`BatchHeader`]: the fields of a batch before its records, and the CRC among them.

use super::error::BatchError;
use crate::compression::Compression;
use crate::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence, Timestamp};

/// Size of a batch's header, in bytes. The records follow the header.
pub const HEADER_BYTES: usize = 61;
/// Size of the fields that the batch length does not count, in bytes: base offset and batch length.
pub const LOG_OVERHEAD: usize = 12;
/// Magic byte of format v2.
pub const MAGIC: i8 = 2;

const LEADER_EPOCH_AT: usize = 12;
const MAGIC_AT: usize = 16;
pub(crate) const CRC_AT: usize = 17;
pub(crate) const ATTRIBUTES_AT: usize = 21;
const LAST_OFFSET_DELTA_AT: usize = 23;
const BASE_TIMESTAMP_AT: usize = 27;
pub(crate) const MAX_TIMESTAMP_AT: usize = 35;
const PRODUCER_ID_AT: usize = 43;
const PRODUCER_EPOCH_AT: usize = 51;
const BASE_SEQUENCE_AT: usize = 53;
const RECORD_COUNT_AT: usize = 57;
const _: () = assert!(RECORD_COUNT_AT + size_of::<i32>() == HEADER_BYTES);
const _: () = assert!(LOG_OVERHEAD == size_of::<i64>() + size_of::<i32>());

/// Source of a batch's timestamps: the producer or the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimestampType {
    /// The producer set a separate timestamp for each record.
    CreateTime,
    /// The leader set one timestamp when it appended the batch: all records have the header's maximum timestamp.
    LogAppendTime,
}

/// The attribute bits of a batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Attributes(pub(crate) i16);

impl Attributes {
    pub(crate) const COMPRESSION: i16 = 0b111;
    pub(crate) const LOG_APPEND_TIME: i16 = 1 << 3;
    pub(crate) const TRANSACTIONAL: i16 = 1 << 4;
    pub(crate) const CONTROL: i16 = 1 << 5;
    pub(crate) const DELETE_HORIZON: i16 = 1 << 6;
    const KNOWN: i16 = 0x7f;

    /// Creates attributes from their bits.
    pub const fn new(bits: i16) -> Self {
        Self(bits)
    }

    /// Returns the raw value of the batch header's `attributes` field.
    pub const fn bits(self) -> i16 {
        self.0
    }

    /// Returns the codec of the records, or an error if its number is unknown.
    pub fn compression(self) -> Result<Compression, BatchError> {
        let id = (self.0 & Self::COMPRESSION) as u8;
        Compression::from_id(id).ok_or(BatchError::UnknownCompression { id })
    }

    /// Returns whether the batch's timestamps were set by the producer (`CreateTime`) or by the broker
    /// (`LogAppendTime`).
    #[inline]
    pub const fn timestamp_type(self) -> TimestampType {
        if self.0 & Self::LOG_APPEND_TIME == 0 { TimestampType::CreateTime } else { TimestampType::LogAppendTime }
    }

    /// Returns whether the batch is part of a transaction.
    pub const fn is_transactional(self) -> bool {
        self.0 & Self::TRANSACTIONAL != 0
    }

    /// Returns whether the batch is a control batch, which consumers skip.
    pub const fn is_control(self) -> bool {
        self.0 & Self::CONTROL != 0
    }

    /// Returns whether this is an internal control batch, such as a Raft no-op. Returns false for transaction markers.
    pub const fn is_own_control(self) -> bool {
        self.is_control() && !self.is_transactional()
    }

    /// Returns whether the batch's base timestamp field holds a delete horizon: the time after which compaction may
    /// remove the batch's tombstones. Only batches in compacted logs have one.
    pub const fn has_delete_horizon(self) -> bool {
        self.0 & Self::DELETE_HORIZON != 0
    }

    /// Returns the bits that are set in these attributes but have no meaning in any version of the batch format.
    pub const fn unknown_bits(self) -> i16 {
        self.0 & !Self::KNOWN
    }
}

/// The decoded header of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchHeader {
    /// Offset of the first record. Storage sets it when the batch is appended.
    pub base_offset: Offset,
    /// Number of bytes in the batch after this field; at least 49.
    pub batch_length: i32,
    /// Term of the leader that appended the batch. Storage sets it when the batch is appended.
    pub leader_epoch: LeaderEpoch,
    /// Format version, always 2.
    pub magic: i8,
    /// CRC-32C of all bytes from the attributes on.
    pub crc: u32,
    /// Codec of the records, and flags of the batch.
    pub attributes: Attributes,
    /// Offset of the batch's last record minus the base offset. -1 for an internal control batch that takes no offset
    /// ([`ControlFormat::WithoutOffset`](crate::control::ControlFormat::WithoutOffset)).
    pub last_offset_delta: i32,
    /// Timestamp of the batch's first record. Each record stores its timestamp as a difference from this value.
    pub base_timestamp: Timestamp,
    /// Latest timestamp of any record.
    pub max_timestamp: Timestamp,
    /// Id of the idempotent producer; -1 if there is none.
    pub producer_id: ProducerId,
    /// Epoch of the idempotent producer; -1 if there is none.
    pub producer_epoch: ProducerEpoch,
    /// Sequence number of the first record; -1 without an idempotent producer.
    pub base_sequence: Sequence,
    /// Number of records, including control records; not negative.
    pub record_count: i32,
}

impl BatchHeader {
    /// Decodes the header at the start of `bytes`. The rest of the batch may be missing.
    ///
    /// Returns [`BatchError::NeedMore`] for fewer than [`HEADER_BYTES`], and other errors for fields that no batch can
    /// have: a wrong magic byte, a length shorter than the header, a negative count or offset delta. Only internal
    /// control batches may have the offset delta -1.
    pub fn parse(bytes: &[u8]) -> Result<Self, BatchError> {
        let Some(bytes) = bytes.first_chunk::<HEADER_BYTES>() else {
            return Err(BatchError::NeedMore { bytes: HEADER_BYTES });
        };
        let header = Self {
            base_offset: Offset::new(i64::from_be_bytes(field(bytes, 0))),
            batch_length: i32::from_be_bytes(field(bytes, 8)),
            leader_epoch: LeaderEpoch::new(i32::from_be_bytes(field(bytes, LEADER_EPOCH_AT))),
            magic: bytes[MAGIC_AT] as i8,
            crc: u32::from_be_bytes(field(bytes, CRC_AT)),
            attributes: Attributes(i16::from_be_bytes(field(bytes, ATTRIBUTES_AT))),
            last_offset_delta: i32::from_be_bytes(field(bytes, LAST_OFFSET_DELTA_AT)),
            base_timestamp: Timestamp::new(i64::from_be_bytes(field(bytes, BASE_TIMESTAMP_AT))),
            max_timestamp: Timestamp::new(i64::from_be_bytes(field(bytes, MAX_TIMESTAMP_AT))),
            producer_id: ProducerId::new(i64::from_be_bytes(field(bytes, PRODUCER_ID_AT))),
            producer_epoch: ProducerEpoch::new(i16::from_be_bytes(field(bytes, PRODUCER_EPOCH_AT))),
            base_sequence: Sequence::new(i32::from_be_bytes(field(bytes, BASE_SEQUENCE_AT))),
            record_count: i32::from_be_bytes(field(bytes, RECORD_COUNT_AT)),
        };
        if header.magic != MAGIC {
            return Err(BatchError::Magic { found: header.magic });
        }
        if header.batch_length < (HEADER_BYTES - LOG_OVERHEAD) as i32 {
            return Err(BatchError::Length { header: header.batch_length, found: None });
        }
        if header.record_count < 0 {
            return Err(BatchError::RecordCount { header: header.record_count, found: None });
        }
        let takes_no_offset = header.last_offset_delta == -1 && header.attributes.is_own_control();
        if header.last_offset_delta < 0 && !takes_no_offset {
            return Err(BatchError::LastOffsetDelta { header: header.last_offset_delta, records: header.record_count });
        }
        Ok(header)
    }

    /// Writes the header to `into`.
    pub(crate) fn write(&self, into: &mut [u8; HEADER_BYTES]) {
        into[0..8].copy_from_slice(&self.base_offset.get().to_be_bytes());
        into[8..12].copy_from_slice(&self.batch_length.to_be_bytes());
        into[LEADER_EPOCH_AT..16].copy_from_slice(&self.leader_epoch.get().to_be_bytes());
        into[MAGIC_AT] = self.magic as u8;
        into[CRC_AT..21].copy_from_slice(&self.crc.to_be_bytes());
        into[ATTRIBUTES_AT..23].copy_from_slice(&self.attributes.0.to_be_bytes());
        into[LAST_OFFSET_DELTA_AT..27].copy_from_slice(&self.last_offset_delta.to_be_bytes());
        into[BASE_TIMESTAMP_AT..35].copy_from_slice(&self.base_timestamp.get().to_be_bytes());
        into[MAX_TIMESTAMP_AT..43].copy_from_slice(&self.max_timestamp.get().to_be_bytes());
        into[PRODUCER_ID_AT..51].copy_from_slice(&self.producer_id.get().to_be_bytes());
        into[PRODUCER_EPOCH_AT..53].copy_from_slice(&self.producer_epoch.get().to_be_bytes());
        into[BASE_SEQUENCE_AT..57].copy_from_slice(&self.base_sequence.get().to_be_bytes());
        into[RECORD_COUNT_AT..61].copy_from_slice(&self.record_count.to_be_bytes());
    }

    /// Returns the size of the whole batch in bytes, including the header; at least [`HEADER_BYTES`].
    pub const fn total_bytes(&self) -> usize {
        LOG_OVERHEAD + self.batch_length as usize
    }

    /// Returns whether the batch occupies at least one offset. Only internal control batches, such as Raft no-ops, may
    /// occupy none. Such a batch has the next record's offset as its base offset.
    pub const fn takes_offsets(&self) -> bool {
        self.last_offset_delta >= 0
    }

    /// Returns the offset of the batch's last record. For a control batch that occupies no offset, returns
    /// [`Self::base_offset`] minus one.
    pub const fn last_offset(&self) -> Offset {
        self.base_offset.plus(self.last_offset_delta as i64)
    }

    /// Returns the offset after the last record.
    pub const fn next_offset(&self) -> Offset {
        self.last_offset().next()
    }

    /// Returns the number of offsets that the batch spans. This exceeds the number of records if compaction has removed
    /// some. It is 0 for a control batch that occupies no offset.
    pub const fn offsets(&self) -> i64 {
        self.last_offset_delta as i64 + 1
    }

    /// Returns the number of the batch's records that consumers see. This is 0 for a control batch.
    pub const fn data_records(&self) -> u64 {
        if self.attributes.is_control() { 0 } else { self.record_count as u64 }
    }

    /// Returns whether the batch only fills offsets: compaction has emptied it, or it is an internal control batch.
    pub const fn is_gap(&self) -> bool {
        self.record_count == 0 || self.attributes.is_own_control()
    }

    /// Returns whether an idempotent producer wrote the batch.
    pub const fn has_producer(&self) -> bool {
        self.producer_id.get() >= 0
    }

    /// Returns whether the batch is a part of a [request](crate::requests), and so has no producer.
    pub const fn is_of_request(&self) -> bool {
        self.has_producer() && self.producer_epoch.get() < ProducerEpoch::NONE.get()
    }

    /// Returns the sequence number of the last record. The result is meaningless unless an idempotent producer wrote
    /// the batch.
    pub const fn last_sequence(&self) -> Sequence {
        self.base_sequence.plus(self.last_offset_delta)
    }
}

fn field<const N: usize>(bytes: &[u8; HEADER_BYTES], at: usize) -> [u8; N] {
    let mut out = [0; N];
    out.copy_from_slice(&bytes[at..at + N]);
    out
}

/// Computes the CRC-32C of a batch, over all bytes from the attributes on.
///
/// # Panics
/// If `batch` is shorter than a header.
pub fn crc_of(batch: &[u8]) -> u32 {
    assert!(batch.len() >= HEADER_BYTES, "a batch of {} bytes is shorter than its header", batch.len());
    crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, &batch[ATTRIBUTES_AT..]) as u32
}

/// Verifies the CRC of the batch at the start of `batch`, which must be complete. Bytes after it are ignored.
pub fn verify_crc(batch: &[u8]) -> Result<(), BatchError> {
    let header = BatchHeader::parse(batch)?;
    let Some(batch) = batch.get(..header.total_bytes()) else {
        return Err(BatchError::NeedMore { bytes: header.total_bytes() });
    };
    let computed = crc_of(batch);
    if computed == header.crc { Ok(()) } else { Err(BatchError::Crc { header: header.crc, computed }) }
}
