//! Writes buffered leaves as the row groups of a Parquet file.

use std::sync::Arc;

use bytes::Bytes;
use parquet::basic::{Compression, ZstdLevel};
use parquet::file::properties::{EnabledStatistics, WriterProperties};
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::types::SchemaDescriptor;

use crate::columns::Columns;
use crate::error::Error;
use crate::layout::{Layout, OFFSET, PARTITION, TIME};
use crate::leaf::Leaf;

/// Size in memory at which the buffered rows become a row group.
pub(crate) const GROUP_BYTES: usize = 10 << 20;
const NO_BOUNDS: [(i64, i64); 3] = [(i64::MAX, i64::MIN); 3];

/// A Parquet file with at least one row, and what a manifest says about it. Bounds are inclusive.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct DataFile {
    /// The file's content.
    pub bytes: Bytes,
    /// Number of rows.
    pub rows: u64,
    /// Bounds of `_partition_id`.
    pub partitions: (i32, i32),
    /// Bounds of `_offset`.
    pub offsets: (i64, i64),
    /// Bounds of `_time`.
    pub times_micros: (i64, i64),
}

/// Writes one file after another, all with the same columns.
#[derive(Debug)]
pub(crate) struct FileWriter {
    pub(crate) layout: Arc<Layout>,
    /// The rows that are in no row group yet.
    pub(crate) leaves: Vec<Leaf>,
    /// The size that a file with several row groups is likely to reach.
    pub(crate) expected_bytes: usize,
    buffered_bytes: usize,
    file: Option<SerializedFileWriter<Vec<u8>>>,
    rows: u64,
    bounds: [(i64, i64); 3],
}

impl FileWriter {
    pub(crate) fn new(columns: &Columns, expected_bytes: usize) -> Self {
        Self::with_layout(Arc::new(Layout::new(columns)), expected_bytes)
    }

    /// Returns a writer without rows for the same columns.
    pub(crate) fn another(&self) -> Self {
        Self::with_layout(Arc::clone(&self.layout), self.expected_bytes)
    }

    fn with_layout(layout: Arc<Layout>, expected_bytes: usize) -> Self {
        let leaves = empty_leaves(&layout);
        Self { leaves, layout, expected_bytes, buffered_bytes: 0, file: None, rows: 0, bounds: NO_BOUNDS }
    }

    /// Returns roughly the size that the file would have now. Buffered rows count with a quarter of their memory.
    pub(crate) fn size(&self) -> usize {
        self.file.as_ref().map_or(0, SerializedFileWriter::bytes_written) + self.buffered_bytes / 4
    }

    /// Call it after adding whole rows to the leaves.
    pub(crate) fn flush_if_full(&mut self) -> Result<(), Error> {
        if self.measure() >= GROUP_BYTES { self.flush() } else { Ok(()) }
    }

    /// Returns the memory of the rows that are in no row group yet.
    pub(crate) fn measure(&mut self) -> usize {
        self.buffered_bytes = self.leaves.iter().map(Leaf::size).sum();
        self.buffered_bytes
    }

    /// Returns what [`Self::measure`] has found last, unless those rows are written.
    pub(crate) fn buffered_bytes(&self) -> usize {
        self.buffered_bytes
    }

    /// Writes a row group, and keeps no buffers for the next one.
    pub(crate) fn flush_and_free(&mut self) -> Result<(), Error> {
        self.flush()?;
        self.leaves = empty_leaves(&self.layout);
        Ok(())
    }

    /// Ends the file. Returns `None` if it has no rows.
    pub(crate) fn finish(&mut self) -> Result<Option<DataFile>, Error> {
        self.flush()?;
        let Some(file) = self.file.take() else { return Ok(None) };
        let [(first, last), offsets, times_micros] = std::mem::replace(&mut self.bounds, NO_BOUNDS);
        let bytes = file.into_inner()?.into();
        let rows = std::mem::take(&mut self.rows);
        Ok(Some(DataFile { bytes, rows, partitions: (first as i32, last as i32), offsets, times_micros }))
    }

    /// Writes a row group.
    pub(crate) fn flush(&mut self) -> Result<(), Error> {
        let rows = self.leaves[OFFSET].integers().len();
        if rows == 0 {
            return Ok(());
        }
        // A buffer that grows is in memory twice while it is copied. Reserved pages take none until they are written.
        let capacity = if self.buffered_bytes >= GROUP_BYTES { self.expected_bytes + GROUP_BYTES } else { 0 };
        self.rows += rows as u64;
        self.buffered_bytes = 0;
        for (bounds, leaf) in self.bounds.iter_mut().zip([PARTITION, OFFSET, TIME]) {
            *bounds = self.leaves[leaf]
                .integers()
                .iter()
                .fold(*bounds, |(min, max), value| (min.min(*value), max.max(*value)));
        }
        let file = match &mut self.file {
            Some(file) => file,
            none => none.insert(SerializedFileWriter::new(
                Vec::with_capacity(capacity),
                self.layout.schema.clone(),
                properties(&self.layout, &self.leaves),
            )?),
        };
        let mut group = file.next_row_group()?;
        for leaf in &mut self.leaves {
            let mut column = group.next_column()?.expect("the schema has a column for each leaf");
            leaf.drain_into(column.untyped())?;
            column.close()?;
        }
        group.close()?;
        Ok(())
    }
}

fn empty_leaves(layout: &Layout) -> Vec<Leaf> {
    layout.leaves.iter().map(|(id, scalar)| Leaf::new(*scalar, layout.places[id].defined)).collect()
}

/// Only the encodings of Parquet's version 1, which every engine reads. `leaves` are the file's first row group.
///
/// Building a dictionary is the costliest part of a column, so one whose values seldom repeat does not begin any.
fn properties(layout: &Layout, leaves: &[Leaf]) -> Arc<WriterProperties> {
    let mut builder = WriterProperties::builder()
        .set_compression(Compression::ZSTD(ZstdLevel::default()))
        .set_statistics_enabled(EnabledStatistics::Chunk)
        // A column whose values have stopped repeating gives up its dictionary at this size.
        .set_dictionary_page_size_limit(512 << 10);
    for (column, leaf) in SchemaDescriptor::new(layout.schema.clone()).columns().iter().zip(leaves) {
        if !leaf.has_repeats() {
            builder = builder.set_column_dictionary_enabled(column.path().clone(), false);
        }
    }
    Arc::new(builder.build())
}
