//! The format of an object: the batches of a range of offsets, and an index of their blocks.
//!
//! ```text
//!  0                                     index position                                    bytes
//!  | block 0     | block 1     | block 2 | index: magic FLOWOBJI, version, length, body, CRC |
//! ```
//! A block consists of whole batches as the log stores them, without gaps in their offsets. A block's checksum also
//! covers base offsets and leader epochs, which the batches' own checksums omit.

mod writer;

use std::ops::Range;

use bytes::Bytes;
use flowstone_protocol::{BatchHeader, Offset, Timestamp, TopicPartition};
use flowstone_storage::ArchivedObject;
use flowstone_storage::small_file::{self, FrameError};
use prost::Message;

pub use self::writer::{ObjectWriter, Written};

const MAGIC: [u8; 8] = *b"FLOWOBJI";
/// Newest format version of an object.
const VERSION: u32 = 1;

/// Why bytes are not a valid part of an object.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Damage {
    /// The index is damaged, or belongs to another object.
    #[error("its index is invalid: {0}")]
    Index(&'static str),
    /// The block with this number is damaged.
    #[error("block {0} does not match its checksum")]
    Block(usize),
    /// A newer release wrote the object, in this format version.
    #[error("it has format version {0}, which needs a newer release of Flowstone")]
    Newer(u32),
}

/// The index of an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Index {
    /// The partition that uploaded the object.
    pub tp: TopicPartition,
    /// Offset after the last batch.
    pub end: Offset,
    /// Position of the index in the object, which is the size of all blocks.
    pub position: u64,
    /// At least one block, in order.
    pub blocks: Vec<Block>,
}

/// A part of an object that is read and checked as a whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Block {
    /// Base offset of the first batch.
    pub first: Offset,
    /// Position of the first batch in the object.
    pub position: u64,
    /// Latest timestamp of the records in this and all earlier blocks; -1 if they have none.
    pub max_timestamp: Timestamp,
    /// Number of records in this and all earlier blocks, without control records.
    pub records: u64,
    /// CRC-32 (IEEE) of the block.
    pub crc: u32,
}

#[derive(Message)]
struct StoredIndex {
    #[prost(bytes = "vec", tag = "1")]
    topic_id: Vec<u8>,
    #[prost(int32, tag = "2")]
    partition: i32,
    #[prost(int64, tag = "3")]
    end: i64,
    #[prost(uint64, tag = "4")]
    position: u64,
    #[prost(message, repeated, tag = "5")]
    blocks: Vec<StoredBlock>,
}

#[derive(Message)]
struct StoredBlock {
    #[prost(int64, tag = "1")]
    first: i64,
    #[prost(uint64, tag = "2")]
    position: u64,
    #[prost(int64, tag = "3")]
    max_timestamp: i64,
    #[prost(uint64, tag = "4")]
    records: u64,
    #[prost(fixed32, tag = "5")]
    crc: u32,
}

impl Index {
    /// Decodes the bytes from the index position of `object` to its end. Fails unless they describe that object.
    pub fn decode(object: &ArchivedObject, bytes: &[u8]) -> Result<Self, Damage> {
        let index = Self::parse(bytes)?;
        let found = (index.tp, index.blocks[0].first, index.end, index.position);
        if found != (object.name.tp, object.name.first, object.end, object.index_position) {
            return Err(Damage::Index("it describes another object"));
        }
        Ok(index)
    }

    /// Finds and decodes the index in the bytes of a whole object. Does not check the blocks.
    pub fn of_file(file: &[u8]) -> Result<Self, Damage> {
        let mut position = 0;
        while let Some(rest) = file.get(position..) {
            match BatchHeader::parse(rest) {
                Ok(header) if !rest.starts_with(&MAGIC) => position += header.total_bytes(),
                _ => break,
            }
        }
        // After a damaged batch header, only the magic shows where the index begins.
        let is_found = file.get(position..).is_some_and(|rest| rest.starts_with(&MAGIC));
        let last_magic = || file.windows(MAGIC.len()).rposition(|bytes| bytes == MAGIC);
        let position = if is_found { position } else { last_magic().ok_or(Damage::Index("there is none"))? };
        let index = Self::parse(&file[position..])?;
        if index.position == position as u64 { Ok(index) } else { Err(Damage::Index("it is at a wrong position")) }
    }

    /// Finds and decodes the index in the last bytes of an object.
    pub fn of_tail(tail: &[u8]) -> Result<Self, Damage> {
        let position = tail.windows(MAGIC.len()).rposition(|bytes| bytes == MAGIC);
        Self::parse(&tail[position.ok_or(Damage::Index("there is none"))?..])
    }

    /// Returns the positions of the bytes of a block.
    pub fn range(&self, block: usize) -> Range<u64> {
        self.blocks[block].position..self.blocks.get(block + 1).map_or(self.position, |next| next.position)
    }

    /// Returns the offsets of a block.
    pub fn offsets(&self, block: usize) -> Range<Offset> {
        self.blocks[block].first..self.blocks.get(block + 1).map_or(self.end, |next| next.first)
    }

    /// Returns the number of the block that has `offset`. For an offset outside the object, returns the nearest block.
    pub fn block_of(&self, offset: Offset) -> usize {
        self.blocks.partition_point(|block| block.first <= offset).saturating_sub(1)
    }

    /// Checks that `bytes` are the bytes of a block.
    pub fn check(&self, block: usize, bytes: &[u8]) -> Result<(), Damage> {
        let range = self.range(block);
        let is_same = bytes.len() as u64 == range.end - range.start && crc32fast::hash(bytes) == self.blocks[block].crc;
        if is_same { Ok(()) } else { Err(Damage::Block(block)) }
    }

    fn encode(&self) -> Bytes {
        let blocks = self.blocks.iter().map(|block| StoredBlock {
            first: block.first.get(),
            position: block.position,
            max_timestamp: block.max_timestamp.get(),
            records: block.records,
            crc: block.crc,
        });
        let stored = StoredIndex {
            topic_id: self.tp.topic.to_bytes().to_vec(),
            partition: self.tp.partition.get(),
            end: self.end.get(),
            position: self.position,
            blocks: blocks.collect(),
        };
        small_file::frame(MAGIC, VERSION, &stored.encode_to_vec())
    }

    fn parse(bytes: &[u8]) -> Result<Self, Damage> {
        let body = small_file::unframe(MAGIC, VERSION, bytes).map_err(|error| match error {
            FrameError::Invalid(why) => Damage::Index(why),
            FrameError::Newer { found } => Damage::Newer(found),
        })?;
        let stored = StoredIndex::decode(body).map_err(|_| Damage::Index("malformed body"))?;
        let tp = TopicPartition::from_fields(&stored.topic_id, stored.partition);
        let blocks = stored.blocks.iter().map(|block| Block {
            first: block.first.into(),
            position: block.position,
            max_timestamp: block.max_timestamp.into(),
            records: block.records,
            crc: block.crc,
        });
        let index = Self {
            tp: tp.ok_or(Damage::Index("malformed topic id"))?,
            end: stored.end.into(),
            position: stored.position,
            blocks: blocks.collect(),
        };
        if index.is_ordered() { Ok(index) } else { Err(Damage::Index("its blocks are out of order")) }
    }

    fn is_ordered(&self) -> bool {
        let is_filled = |block| !self.range(block).is_empty() && !self.offsets(block).is_empty();
        self.blocks.first().is_some_and(|block| block.position == 0 && block.first >= Offset::ZERO)
            && (0..self.blocks.len()).all(is_filled)
            && self.blocks.is_sorted_by_key(|block| block.records)
            && self.blocks.is_sorted_by_key(|block| block.max_timestamp)
    }
}

#[cfg(test)]
mod tests;
