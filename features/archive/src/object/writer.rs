//! [`ObjectWriter`]: makes an object of batches, without copying them.

use bytes::Bytes;
use flowstone_protocol::{BatchHeader, ClusterId, Offset, Timestamp, TopicPartition};
use flowstone_storage::{ArchivedObject, ObjectName};

use super::{Block, Index};

/// An object that is being put together.
#[derive(Debug)]
pub struct ObjectWriter {
    index: Index,
    first: Offset,
    block_bytes: u64,
    parts: Vec<Bytes>,
    /// Offset after the last record that is not a control record.
    records_end: Offset,
}

/// A complete object that has no name yet.
#[derive(Debug)]
pub struct Written {
    /// The batches. The object consists of these parts, followed by `encoded_index`.
    pub parts: Vec<Bytes>,
    /// The index as it is stored.
    pub encoded_index: Bytes,
    index: Index,
    records_end: Offset,
}

impl ObjectWriter {
    /// Begins an object at the offset `first`. A block ends before a batch that would take it above `block_bytes`.
    pub fn new(tp: TopicPartition, first: Offset, block_bytes: u64) -> Self {
        let index = Index { tp, end: first, position: 0, blocks: Vec::new() };
        Self { index, first, block_bytes, parts: Vec::new(), records_end: first }
    }

    /// Returns the offset at which the next batch must begin.
    pub fn end(&self) -> Offset {
        self.index.end
    }

    /// Returns the size of the batches so far.
    pub fn bytes(&self) -> u64 {
        self.index.position
    }

    /// Adds whole batches, and computes their checksum. The batches' own checksums are not checked.
    ///
    /// # Errors
    /// A batch is incomplete, or does not begin where the previous one ends. Drop the writer then.
    pub fn add(&mut self, batches: Bytes) -> Result<(), String> {
        // The bytes from `unhashed` to `at` belong to the last block, and are not in its checksum yet.
        let (mut unhashed, mut at) = (0, 0);
        while at < batches.len() {
            let end = self.end();
            let header = BatchHeader::parse(&batches[at..]).map_err(|error| format!("at offset {end}: {error}"))?;
            if header.base_offset != end || header.total_bytes() > batches.len() - at {
                return Err(format!("expected a whole batch at offset {end}, found one at {}", header.base_offset));
            }
            if self.begins_block(&header) {
                self.hash(&batches[unhashed..at]);
                unhashed = at;
                let before = self.index.blocks.last();
                let (max_timestamp, records) = before.map_or((Timestamp::NONE, 0), |at| (at.max_timestamp, at.records));
                self.index.blocks.push(Block { first: end, position: self.bytes(), max_timestamp, records, crc: 0 });
            }
            if let Some(block) = self.index.blocks.last_mut().filter(|_| header.data_records() > 0) {
                block.records += header.data_records();
                block.max_timestamp = block.max_timestamp.max(header.max_timestamp);
                self.records_end = header.next_offset();
            }
            self.index.end = header.next_offset();
            self.index.position += header.total_bytes() as u64;
            at += header.total_bytes();
        }
        self.hash(&batches[unhashed..]);
        self.parts.push(batches);
        Ok(())
    }

    /// Completes the object. Returns `None` if it has no offsets.
    pub fn finish(self) -> Option<Written> {
        let Self { index, first, parts, records_end, .. } = self;
        (index.end > first).then(|| Written { parts, encoded_index: index.encode(), index, records_end })
    }

    fn begins_block(&self, header: &BatchHeader) -> bool {
        // Every block needs an offset, but a control batch may take none.
        self.index.blocks.last().is_none_or(|block| {
            let is_full = self.bytes() - block.position + header.total_bytes() as u64 > self.block_bytes;
            is_full && header.takes_offsets() && header.base_offset > block.first
        })
    }

    fn hash(&mut self, bytes: &[u8]) {
        if let Some(block) = self.index.blocks.last_mut() {
            let mut hasher = crc32fast::Hasher::new_with_initial(block.crc);
            hasher.update(bytes);
            block.crc = hasher.finalize();
        }
    }
}

impl Written {
    /// Returns the size of the whole object.
    pub fn bytes(&self) -> u64 {
        self.index.position + self.encoded_index.len() as u64
    }

    /// Returns the catalog's entry for this object, if `cluster` uploads it under a name with the bits `random`.
    pub fn entry(&self, cluster: ClusterId, random: u128, uploaded_at: Timestamp) -> ArchivedObject {
        let Index { tp, end, position, ref blocks } = self.index;
        let last = blocks[blocks.len() - 1];
        ArchivedObject {
            name: ObjectName { cluster, tp, first: blocks[0].first, random },
            end,
            records_end: self.records_end,
            bytes: self.bytes(),
            index_position: position,
            records: last.records,
            max_timestamp: last.max_timestamp,
            uploaded_at,
        }
    }
}
