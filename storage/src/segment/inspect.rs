//! Reads a segment file batch by batch, for diagnostic tools.

use std::io;
use std::path::Path;
use std::sync::Arc;

use flowstone_protocol::{BatchHeader, ControlType, LeaderEpoch, Offset, RaftIndex};

use crate::checkpoint::{CREATION_INDEX, CREATION_TERM};
use crate::disk::{Disk, OpenMode};
use crate::segment::segment_name::SegmentName;
use crate::segment::walk::{Step, Walker};

/// One batch of an inspected segment file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InspectedBatch {
    /// Byte position of the batch in the file.
    pub position: u64,
    /// Raft index of the batch.
    pub index: RaftIndex,
    /// Header of the batch.
    pub header: BatchHeader,
    /// Control type if this is an internal control batch, such as a Raft no-op; `None` for other batches.
    pub control: Option<ControlType>,
}

/// What follows the last valid batch of a segment file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum InspectedEnd {
    /// The last batch is followed by nothing, or only by zeros.
    Clean {
        /// Byte position in the segment file at which the last batch ends.
        position: u64,
        /// Number of zero bytes after the last batch.
        zeros: u64,
    },
    /// The last valid batch is followed by invalid bytes.
    Bad {
        /// Position in the file of the first invalid byte.
        position: u64,
        /// Why the bytes are not a valid batch.
        detail: String,
    },
}

/// Iterator over the batches of a segment file, in order, up to the first problem.
#[derive(Debug)]
pub struct SegmentInspector {
    name: SegmentName,
    walker: Walker,
    end: Option<InspectedEnd>,
}

impl SegmentInspector {
    /// Opens a segment file for reading. The file must have its original name, which encodes the base offset and first
    /// Raft index.
    pub fn open(disk: &Arc<dyn Disk>, path: &Path) -> io::Result<Self> {
        let name = path.file_name().and_then(|name| name.to_str()).and_then(SegmentName::of_log_file);
        let Some(name) = name else {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                format!("{} is not a segment file name: expected <20 digits>-<20 digits>.log", path.display()),
            ));
        };
        let file = disk.open(path, OpenMode::Read)?;
        let len = file.len()?;
        let is_first = name.base_offset == Offset::ZERO && name.first_index == CREATION_INDEX.next();
        let epoch = is_first.then(|| LeaderEpoch::from_term(CREATION_TERM)).flatten();
        let walker = Walker::new(file, len, 0, name.base_offset, name.first_index, epoch);
        let walker = if name.is_cleaned() { walker.of_cleaned() } else { walker };
        Ok(Self { name, walker, end: None })
    }

    /// Returns the name of the segment, parsed from the file name.
    pub fn name(&self) -> SegmentName {
        self.name
    }

    /// Returns whether the segment file ends cleanly or has invalid bytes after its last valid batch. Returns `None`
    /// until the iteration over the batches has finished.
    pub fn end(&self) -> Option<&InspectedEnd> {
        self.end.as_ref()
    }
}

impl Iterator for SegmentInspector {
    type Item = io::Result<InspectedBatch>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.end.is_some() {
            return None;
        }
        let (position, index) = (self.walker.position, self.walker.index);
        let step = match self.walker.step() {
            Ok(step) => step,
            Err(error) => {
                self.end = Some(InspectedEnd::Bad { position, detail: error.to_string() });
                return Some(Err(error));
            }
        };
        self.end = match step {
            Step::Batch { header, position, control } => {
                let control = control.and_then(ControlType::from_id);
                return Some(Ok(InspectedBatch { position, index, header, control }));
            }
            Step::Clean => Some(InspectedEnd::Clean { position, zeros: self.walker.len - position }),
            Step::Bad { detail } => Some(InspectedEnd::Bad { position, detail }),
            Step::Newer { ctype } => {
                let detail = format!("a control batch of type {ctype}, which this release does not support");
                Some(InspectedEnd::Bad { position, detail })
            }
        };
        None
    }
}
