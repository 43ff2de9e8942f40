//! Files with the same columns that are written at the same time, each for a period of time.
//!
//! They share the buffer of one row group, so memory does not grow with the number of periods.

use std::collections::BTreeMap;

use crate::columns::Columns;
use crate::error::Error;
use crate::layout::Layout;
use crate::leaf::Leaf;
use crate::writing::{DataFile, FileWriter, GROUP_BYTES};

/// Each part has its own buffers and footer entries for each leaf. So a wide table has fewer parts at once.
const LEAVES_IN_ALL_PARTS: usize = 2048;
const PARTS_MIN: usize = 4;
const PARTS_MAX: usize = 64;

#[derive(Debug)]
pub(crate) struct Parts {
    /// Never empty.
    writers: Vec<FileWriter>,
    indexes: BTreeMap<i64, usize>,
    /// The sum of the writers' buffered bytes.
    buffered_bytes: usize,
}

impl Parts {
    /// `expected_bytes` is the size at which the caller will finish the files.
    pub(crate) fn new(columns: &Columns, expected_bytes: usize) -> Self {
        Self { writers: vec![FileWriter::new(columns, expected_bytes)], indexes: BTreeMap::new(), buffered_bytes: 0 }
    }

    pub(crate) fn layout(&self) -> &Layout {
        &self.writers[0].layout
    }

    pub(crate) fn count_max(&self) -> usize {
        (LEAVES_IN_ALL_PARTS / self.layout().leaves.len()).clamp(PARTS_MIN, PARTS_MAX)
    }

    /// Returns the index of the part for the rows of `period`. The last part takes all periods that come too late for one.
    pub(crate) fn index_of(&mut self, period: i64) -> usize {
        if let Some(index) = self.indexes.get(&period) {
            return *index;
        }
        let index = self.indexes.len();
        if index == self.count_max() {
            return index - 1;
        }
        if index == self.writers.len() {
            self.writers.push(self.writers[0].another());
        }
        self.indexes.insert(period, index);
        index
    }

    /// Returns the rows of a part that are in no row group yet. Part 0 always exists.
    #[inline]
    pub(crate) fn leaves(&mut self, part: usize) -> &mut [Leaf] {
        &mut self.writers[part].leaves
    }

    /// Call it after adding whole rows to `part`. It writes the largest buffers as row groups, until all together have
    /// less than one full group.
    pub(crate) fn flush_if_full(&mut self, part: usize) -> Result<(), Error> {
        let writer = &mut self.writers[part];
        self.buffered_bytes -= writer.buffered_bytes();
        self.buffered_bytes += writer.measure();
        while self.buffered_bytes >= GROUP_BYTES {
            let is_alone = self.writers.len() == 1;
            let largest = self.writers.iter_mut().max_by_key(|it| it.buffered_bytes()).expect("there is a part");
            self.buffered_bytes -= largest.buffered_bytes();
            if is_alone { largest.flush()? } else { largest.flush_and_free()? }
        }
        Ok(())
    }

    /// Returns roughly the size that the files would have now.
    pub(crate) fn size(&self) -> usize {
        self.writers.iter().map(FileWriter::size).sum()
    }

    /// Ends the files that have rows, and returns them in the order of their parts.
    pub(crate) fn finish(&mut self) -> Result<Vec<DataFile>, Error> {
        let others = self.writers.split_off(1);
        self.indexes.clear();
        self.buffered_bytes = 0;
        let mut files = Vec::from_iter(self.writers[0].finish()?);
        for mut writer in others {
            files.extend(writer.finish()?);
        }
        Ok(files)
    }
}
