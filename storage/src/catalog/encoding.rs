//! Encodes and decodes catalogs and their changes. `docs/internals/formats.md` describes the bytes.

use bytes::{BufMut, Bytes, BytesMut};
use flowstone_protocol::{ClusterId, Offset, PartitionId, Timestamp, TopicId, TopicPartition};

use super::{ArchivedObject, Catalog, CatalogChange, CatalogCleaning, ObjectName, is_chain};
use crate::cleanness::Cleanness;
use crate::disk::small_file::{Fields, FrameError};

const NAME_BYTES: usize = 60;
const OBJECT_BYTES: usize = NAME_BYTES + 56;

/// Kinds of changes: the first field of an `Archived` entry.
const APPEND: u32 = 1;
const REPLACE: u32 = 2;
const REPLACE_ALL: u32 = 3;
const NEEDED: u32 = 4;
const DROP: u32 = 5;

impl Catalog {
    pub(crate) fn put(&self, body: &mut BytesMut) {
        body.put_u32_le(self.is_needed.into());
        put_cleaning(body, &self.cleaning());
        put_list(body, self.objects(), OBJECT_BYTES, put_object);
    }

    pub(crate) fn take(fields: &mut Fields<'_>) -> Result<Self, FrameError> {
        let is_needed = match fields.u32()? {
            0 => false,
            1 => true,
            _ => return Err(FrameError::Invalid("unknown flags of the catalog")),
        };
        let cleaning = take_cleaning(fields)?;
        let objects = take_list(fields, OBJECT_BYTES, take_object)?;
        if !is_chain(&objects) {
            return Err(FrameError::Invalid("an object is inconsistent with itself or with the previous one"));
        }
        if objects.is_empty() && (!is_needed || cleaning != CatalogCleaning::NONE) {
            return Err(FrameError::Invalid("an empty catalog is stored only to mark it as needed"));
        }
        Ok(Self { listed: None, is_needed }.with(objects, cleaning))
    }
}

impl ArchivedObject {
    /// Returns the bytes that a catalog stores for this object.
    pub fn encode(&self) -> Bytes {
        let mut body = BytesMut::with_capacity(OBJECT_BYTES);
        put_object(&mut body, self);
        body.freeze()
    }

    /// Decodes the result of [`Self::encode`]. Returns `None` for any other bytes.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let object = take_object(&mut Fields(bytes)).ok()?;
        (bytes.len() == OBJECT_BYTES && is_chain(&[object])).then_some(object)
    }
}

impl CatalogChange {
    /// Returns the payload of an `Archived` entry.
    pub fn encode(&self) -> Bytes {
        let mut body = BytesMut::new();
        match self {
            Self::Append { object, cleaning } => {
                body.put_u32_le(APPEND);
                put_cleaning(&mut body, cleaning);
                put_object(&mut body, object);
            }
            Self::Replace { old, new, cleaning } => {
                body.put_u32_le(REPLACE);
                put_cleaning(&mut body, cleaning);
                put_list(&mut body, old, NAME_BYTES, put_name);
                put_list(&mut body, new, OBJECT_BYTES, put_object);
            }
            Self::ReplaceAll { objects, cleaning } => {
                body.put_u32_le(REPLACE_ALL);
                put_cleaning(&mut body, cleaning);
                put_list(&mut body, objects, OBJECT_BYTES, put_object);
            }
            Self::Needed => body.put_u32_le(NEEDED),
            Self::Drop => body.put_u32_le(DROP),
        }
        body.freeze()
    }

    /// Decodes the payload of an `Archived` entry. The error describes what is wrong with it.
    pub fn decode(payload: &[u8]) -> Result<Self, String> {
        Self::parse(Fields(payload)).map_err(|error| match error {
            FrameError::Invalid(detail) => detail.to_owned(),
            FrameError::Newer { found } => format!("unknown kind of change {found}"),
        })
    }

    fn parse(mut body: Fields<'_>) -> Result<Self, FrameError> {
        let fields = &mut body;
        let change = match fields.u32()? {
            APPEND => Self::Append { cleaning: take_cleaning(fields)?, object: take_object(fields)? },
            REPLACE => Self::Replace {
                cleaning: take_cleaning(fields)?,
                old: take_list(fields, NAME_BYTES, take_name)?,
                new: take_list(fields, OBJECT_BYTES, take_object)?,
            },
            REPLACE_ALL => Self::ReplaceAll {
                cleaning: take_cleaning(fields)?,
                objects: take_list(fields, OBJECT_BYTES, take_object)?,
            },
            NEEDED => Self::Needed,
            DROP => Self::Drop,
            found => return Err(FrameError::Newer { found }),
        };
        body.end()?;
        Ok(change)
    }
}

fn put_list<T>(body: &mut BytesMut, items: &[T], item_bytes: usize, put: fn(&mut BytesMut, &T)) {
    body.reserve(4 + items.len() * item_bytes);
    body.put_u32_le(u32::try_from(items.len()).expect("a catalog has far fewer than 2^32 objects"));
    items.iter().for_each(|item| put(body, item));
}

fn take_list<T>(
    fields: &mut Fields<'_>,
    item_bytes: usize,
    take: fn(&mut Fields<'_>) -> Result<T, FrameError>,
) -> Result<Vec<T>, FrameError> {
    let count = fields.u32()? as usize;
    let items = fields.take(count.saturating_mul(item_bytes))?;
    items.chunks(item_bytes).map(|item| take(&mut Fields(item))).collect()
}

fn put_cleaning(body: &mut BytesMut, cleaning: &CatalogCleaning) {
    body.put_i64_le(cleaning.cleanness.clean_to.get());
    body.put_i64_le(cleaning.cleanness.dropped_to.get());
    body.put_i64_le(cleaning.horizon.get());
}

fn take_cleaning(fields: &mut Fields<'_>) -> Result<CatalogCleaning, FrameError> {
    let cleanness = Cleanness { clean_to: Offset::new(fields.i64()?), dropped_to: Offset::new(fields.i64()?) };
    Ok(CatalogCleaning { cleanness, horizon: Timestamp::new(fields.i64()?) })
}

fn put_name(body: &mut BytesMut, name: &ObjectName) {
    body.put_u128_le(name.cluster.get());
    body.put_u128_le(name.tp.topic.get());
    body.put_i32_le(name.tp.partition.get());
    body.put_i64_le(name.first.get());
    body.put_u128_le(name.random);
}

fn take_name(fields: &mut Fields<'_>) -> Result<ObjectName, FrameError> {
    Ok(ObjectName {
        cluster: ClusterId::new(fields.u128()?),
        tp: TopicPartition { topic: TopicId::new(fields.u128()?), partition: PartitionId::new(fields.i32()?) },
        first: Offset::new(fields.i64()?),
        random: fields.u128()?,
    })
}

fn put_object(body: &mut BytesMut, object: &ArchivedObject) {
    put_name(body, &object.name);
    body.put_i64_le(object.end.get());
    body.put_i64_le(object.records_end.get());
    body.put_u64_le(object.bytes);
    body.put_u64_le(object.index_position);
    body.put_u64_le(object.records);
    body.put_i64_le(object.max_timestamp.get());
    body.put_i64_le(object.uploaded_at.get());
}

fn take_object(fields: &mut Fields<'_>) -> Result<ArchivedObject, FrameError> {
    Ok(ArchivedObject {
        name: take_name(fields)?,
        end: Offset::new(fields.i64()?),
        records_end: Offset::new(fields.i64()?),
        bytes: fields.u64()?,
        index_position: fields.u64()?,
        records: fields.u64()?,
        max_timestamp: Timestamp::new(fields.i64()?),
        uploaded_at: Timestamp::new(fields.i64()?),
    })
}
