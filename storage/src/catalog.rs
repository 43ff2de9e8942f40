//! The catalog: the list of a partition's objects in the archive.
//!
//! ```text
//!              log start         first local offset      catalog's end        high watermark
//!                  v                     v                     v                    v
//!   objects:   | object    | object          | object          |
//!   segments:                            | segment      | segment         | active  |
//! ```
//! The objects follow each other without gaps, and the first one contains the log start. The catalog changes only
//! through committed entries of the partition's log, so it is the same on every replica. Where the segments begin
//! differs between replicas: see `log/offload.rs`.

mod change;
mod encoding;

use std::ops::Range;
use std::sync::Arc;

use flowstone_protocol::{ClusterId, Offset, Timestamp, TopicPartition};

pub use self::change::CatalogChange;
use crate::cleanness::Cleanness;

/// Name of an object in the archive. No name is used twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ObjectName {
    /// Cluster that uploaded the object. The catalog of a restored partition names objects of another cluster.
    pub cluster: ClusterId,
    /// Partition for which the object was uploaded. A restored topic has another id.
    pub tp: TopicPartition,
    /// Base offset of the object's first batch.
    pub first: Offset,
    /// Random bits that distinguish uploads of the same offsets.
    pub random: u128,
}

/// One object of a [`Catalog`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ArchivedObject {
    /// Name of the object, which includes its first offset.
    pub name: ObjectName,
    /// Offset after the object's last batch.
    pub end: Offset,
    /// Offset after the object's last data record; its first offset if it has none.
    pub records_end: Offset,
    /// Size of the object, with its index.
    pub bytes: u64,
    /// Position of the index in the object, which is also the total size of the batches.
    pub index_position: u64,
    /// Number of records, without control records.
    pub records: u64,
    /// Highest timestamp of the records; [`Timestamp::NONE`] if none has one.
    pub max_timestamp: Timestamp,
    /// Time of the upload. The age of records whose timestamps are missing or in the future counts from it.
    pub uploaded_at: Timestamp,
}

impl ArchivedObject {
    /// Returns the base offset of the object's first batch.
    pub fn first(&self) -> Offset {
        self.name.first
    }

    /// Returns the offsets that the object covers.
    pub fn offsets(&self) -> Range<Offset> {
        self.name.first..self.end
    }

    /// Estimates the number of records before `offset`, as if they were spread evenly over the offsets.
    fn records_before(&self, offset: Offset) -> u64 {
        let (first, end) = (self.first().get(), self.end.get());
        let before = offset.get().clamp(first, end).abs_diff(first);
        (u128::from(self.records) * u128::from(before) / u128::from(end.abs_diff(first))) as u64
    }
}

/// How far the objects of a catalog are compacted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CatalogCleaning {
    /// Progress of compaction. It may lie above the catalog's end while a compacted log is being uploaded.
    pub cleanness: Cleanness,
    /// Time from which all remaining tombstones and markers may be removed; [`Timestamp::NONE`] if there are none.
    pub horizon: Timestamp,
}

impl CatalogCleaning {
    /// State of objects that were never compacted.
    pub const NONE: Self =
        Self { cleanness: Cleanness { clean_to: Offset::ZERO, dropped_to: Offset::ZERO }, horizon: Timestamp::NONE };
}

impl Default for CatalogCleaning {
    fn default() -> Self {
        Self::NONE
    }
}

/// The objects of one partition, oldest first. Clones share their memory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Catalog {
    /// `None` if there is no object.
    listed: Option<Arc<Listed>>,
    is_needed: bool,
}

#[derive(Debug, PartialEq, Eq)]
struct Listed {
    objects: Vec<ArchivedObject>,
    cleaning: CatalogCleaning,
    /// Total size of the objects.
    bytes: u64,
}

impl Catalog {
    /// Number of objects at which a partition stops uploading. Every checkpoint stores the whole catalog.
    pub const OBJECTS_MAX: usize = 100_000;

    /// Returns the objects, oldest first.
    pub fn objects(&self) -> &[ArchivedObject] {
        self.listed.as_ref().map_or(&[], |listed| &listed.objects)
    }

    /// Returns whether the catalog has no object.
    pub fn is_empty(&self) -> bool {
        self.listed.is_none()
    }

    /// Returns whether replicas may have offloaded segments, so that the objects may be the only copy of their records.
    /// Once true, this stays true.
    pub fn is_needed(&self) -> bool {
        self.is_needed
    }

    /// Returns whether the catalog differs from that of a log that was never archived.
    pub(crate) fn is_in_use(&self) -> bool {
        self.is_needed || !self.is_empty()
    }

    /// Returns the first offset of the first object. It may be below the log start.
    pub fn start(&self) -> Option<Offset> {
        self.objects().first().map(ArchivedObject::first)
    }

    /// Returns the offset after the last object.
    pub fn end(&self) -> Option<Offset> {
        self.objects().last().map(|object| object.end)
    }

    /// Returns the total size of the objects.
    pub fn bytes(&self) -> u64 {
        self.listed.as_ref().map_or(0, |listed| listed.bytes)
    }

    /// Returns the number of records in all objects, without control records.
    pub fn records(&self) -> u64 {
        self.objects().iter().map(|object| object.records).fold(0, u64::saturating_add)
    }

    /// Returns how far the objects are compacted, and when their tombstones are due.
    pub fn cleaning(&self) -> CatalogCleaning {
        self.listed.as_ref().map_or(CatalogCleaning::NONE, |listed| listed.cleaning)
    }

    /// Returns the progress of compaction as it is stored. It may lie above the catalog's end.
    pub fn cleanness(&self) -> Cleanness {
        self.cleaning().cleanness
    }

    /// Returns the offset below which the objects have no superseded or aborted record. No change lowers it.
    pub fn clean_to(&self) -> Offset {
        self.end().map_or(Offset::ZERO, |end| self.cleanness().clean_to.min(end))
    }

    /// Returns the objects that end above `offset`.
    pub fn objects_from(&self, offset: Offset) -> &[ArchivedObject] {
        let objects = self.objects();
        &objects[objects.partition_point(|object| object.end <= offset)..]
    }

    /// Returns the object that contains `offset`.
    pub fn object_at(&self, offset: Offset) -> Option<&ArchivedObject> {
        self.objects_from(offset).first().filter(|object| object.first() <= offset)
    }

    /// Returns the number of archived records in `from..to`, without control records. An object that lies partly in the
    /// range counts in proportion to its offsets.
    pub fn records_between(&self, from: Offset, to: Offset) -> u64 {
        let objects = self.objects_from(from).iter().take_while(|object| object.first() < to);
        objects.map(|it| it.records_before(to).saturating_sub(it.records_before(from))).fold(0, u64::saturating_add)
    }

    /// Removes the objects that lie entirely below `log_start`.
    pub fn trim(&mut self, log_start: Offset) {
        let kept = self.objects_from(log_start);
        if kept.len() < self.objects().len() {
            *self = self.with(kept.to_vec(), self.cleaning());
        }
    }

    /// Returns this catalog with other objects.
    fn with(&self, objects: Vec<ArchivedObject>, cleaning: CatalogCleaning) -> Self {
        let bytes = objects.iter().map(|object| object.bytes).fold(0, u64::saturating_add);
        let listed = (!objects.is_empty()).then(|| Arc::new(Listed { objects, cleaning, bytes }));
        Self { listed, is_needed: self.is_needed }
    }
}

/// Returns whether each of `objects` is consistent in itself, and begins where the one before it ends.
fn is_chain(objects: &[ArchivedObject]) -> bool {
    let is_valid =
        |it: &ArchivedObject| Offset::ZERO <= it.first() && it.first() < it.end && it.index_position <= it.bytes;
    objects.iter().all(is_valid) && objects.windows(2).all(|pair| pair[0].end == pair[1].first())
}
