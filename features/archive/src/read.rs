//! Reads the parts of an object, and checks them. Each function makes one attempt, and keeps nothing.

use std::ops::Range;

use bytes::Bytes;
use flowstone_protocol::{BatchHeader, Error, ErrorCode, Offset};
use flowstone_replication::ReadAnswer;
use flowstone_storage::{ArchivedObject, ReadBytes};

use crate::names;
use crate::object::{Damage, Index};
use crate::store::{Store, StoreError};

/// Why a part of an object was not read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadFault {
    /// The store works, and does not have the object.
    #[error("it is missing")]
    Missing,
    /// The object's bytes are not those that were written, or are in a cold storage class. The text says which.
    #[error("{0}")]
    Damaged(String),
    /// The request has failed, and may succeed later.
    #[error(transparent)]
    Store(StoreError),
}

impl ReadFault {
    /// Returns the error for a client that reads `object`. It is never `OFFSET_OUT_OF_RANGE`, after which a consumer
    /// would skip the records.
    pub fn to_error(&self, object: &ArchivedObject) -> Error {
        let offsets = format!("offsets {} to {}", object.name.first, object.end.plus(-1));
        match self {
            Self::Store(error) => Error::new(
                ErrorCode::StorageFailed,
                format!(
                    "cannot read {offsets} from the archive: {error}; try again, and see `flowstone archive status`"
                ),
            ),
            Self::Missing | Self::Damaged(_) => Error::new(
                ErrorCode::CorruptLog,
                format!(
                    "cannot read the archive's object {} with {offsets}: {self}; put back a copy of it, or continue \
                     reading at offset {}",
                    names::object(&object.name),
                    object.end
                ),
            ),
        }
    }
}

impl From<StoreError> for ReadFault {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::NotFound(_) => Self::Missing,
            StoreError::TooShort(_) => Self::Damaged("it is shorter than it was written".to_owned()),
            StoreError::Cold(why) => Self::Damaged(why),
            StoreError::Failed(_) => Self::Store(error),
        }
    }
}

impl From<Damage> for ReadFault {
    fn from(damage: Damage) -> Self {
        Self::Damaged(damage.to_string())
    }
}

/// Reads the index of `object`.
pub async fn read_index(store: &dyn Store, object: &ArchivedObject) -> Result<Index, ReadFault> {
    Ok(read_from(store, object, object.index_position).await?.0)
}

/// Reads a small `object` with one request. Returns its index, and its block if it has only one and that is intact.
pub(crate) async fn read_whole(
    store: &dyn Store,
    object: &ArchivedObject,
) -> Result<(Index, Option<Bytes>), ReadFault> {
    let (index, bytes) = read_from(store, object, 0).await?;
    let block = (index.blocks.len() == 1).then(|| BlockPlace::of(&index, 0)).and_then(|place| {
        let block = bytes.get(place.range.start as usize..place.range.end as usize)?;
        place.checked(bytes.slice_ref(block)).ok()
    });
    Ok((index, block))
}

/// Reads `object` from `position` on, which is not behind its index. Returns that index with all bytes.
async fn read_from(store: &dyn Store, object: &ArchivedObject, position: u64) -> Result<(Index, Bytes), ReadFault> {
    if object.index_position >= object.bytes {
        return Err(Damage::Index("there is none").into());
    }
    let bytes = store.get_range(&names::object(&object.name), position..object.bytes).await?;
    let index = bytes.get((object.index_position - position) as usize..).unwrap_or_default();
    Ok((Index::decode(object, index)?, bytes))
}

/// Reads the block `number` of `object`, and checks its checksum.
pub async fn read_block(
    store: &dyn Store,
    object: &ArchivedObject,
    index: &Index,
    number: usize,
) -> Result<Bytes, ReadFault> {
    BlockPlace::of(index, number).read(store, object).await
}

/// Completes the answer to a read below the local start: loads at least one batch, and at most one block. Does nothing
/// for other answers. The batches must then be verified like local ones.
pub async fn complete_read(store: &dyn Store, answer: &mut ReadAnswer, bytes_max: usize) -> Result<(), ReadFault> {
    let Some(read) = &answer.archived else { return Ok(()) };
    let index = read_index(store, &read.object).await?;
    let block = read_block(store, &read.object, &index, index.block_of(read.from)).await?;
    let bytes = copy_batches(&[block], read.from..read.below, bytes_max)?;
    fill(answer, bytes);
    Ok(())
}

/// All that is needed to read one block, without the rest of its index.
#[derive(Clone, Debug)]
pub(crate) struct BlockPlace {
    number: usize,
    pub(crate) range: Range<u64>,
    pub(crate) offsets: Range<Offset>,
    crc: u32,
}

impl BlockPlace {
    pub(crate) fn of(index: &Index, number: usize) -> Self {
        Self { number, range: index.range(number), offsets: index.offsets(number), crc: index.blocks[number].crc }
    }

    pub(crate) async fn read(&self, store: &dyn Store, object: &ArchivedObject) -> Result<Bytes, ReadFault> {
        self.checked(store.get_range(&names::object(&object.name), self.range.clone()).await?)
    }

    /// Returns the block's `bytes` if their checksum is right.
    pub(crate) fn checked(&self, bytes: Bytes) -> Result<Bytes, ReadFault> {
        if crc32fast::hash(&bytes) == self.crc { Ok(bytes) } else { Err(Damage::Block(self.number).into()) }
    }
}

/// Puts the batches of an archived read into its answer.
pub(crate) fn fill(answer: &mut ReadAnswer, bytes: ReadBytes) {
    answer.archived = None;
    answer.aborted.retain(|(_, first)| *first < bytes.next);
    answer.aborted.shrink_to_fit();
    answer.bytes = bytes;
}

/// Copies batches out of consecutive `blocks`: the one that has `offsets.start`, and as many as fit into `bytes_max`
/// and begin before `offsets.end`.
///
/// A slice would keep its whole block in memory for as long as a client takes to receive it.
pub(crate) fn copy_batches(blocks: &[Bytes], offsets: Range<Offset>, bytes_max: usize) -> Result<ReadBytes, ReadFault> {
    let (mut pieces, mut bytes) = (Vec::new(), 0);
    let mut taken: Option<Range<Offset>> = None;
    for block in blocks {
        let (mut start, mut end) = (0, 0);
        while end < block.len() {
            let header = BatchHeader::parse(&block[end..]).ok().filter(|it| it.total_bytes() <= block.len() - end);
            let header = header.ok_or_else(|| malformed(offsets.start))?;
            if taken.is_some() && (header.base_offset >= offsets.end || bytes + header.total_bytes() > bytes_max) {
                break;
            }
            end += header.total_bytes();
            if header.next_offset() <= offsets.start {
                start = end;
            } else {
                bytes += header.total_bytes();
                taken.get_or_insert(header.base_offset..header.base_offset).end = header.next_offset();
            }
        }
        pieces.push(&block[start..end]);
        if end < block.len() {
            break;
        }
    }
    let taken = taken.filter(|taken| taken.contains(&offsets.start)).ok_or_else(|| malformed(offsets.start))?;
    Ok(ReadBytes::archived(vec![pieces.concat().into()], taken.start, taken.end))
}

/// Returns the fault of a block that matches its checksum, and yet has no valid batch at `offset`.
pub(crate) fn malformed(offset: Offset) -> ReadFault {
    ReadFault::Damaged(format!("it has no valid batch at offset {offset}"))
}
