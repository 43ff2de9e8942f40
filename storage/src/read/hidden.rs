//! Keeps the log's own entries from readers: those that take no offset, and `Deliveries` entries.
//!
//! A queue may write millions of entries in a row, with the ids of its locks and its workers' texts. Where they take
//! offsets, readers get a stand-in for each run: one control batch without a payload that covers the run's offsets.
//! An empty batch would not do, because it says that records were removed.

use std::ops::Range;

use bytes::Bytes;
use flowstone_protocol::control::{ControlFormat, decode_control, encode_control};
use flowstone_protocol::rewrite::with_last_offset_delta;
use flowstone_protocol::{BatchHeader, ControlType, LeaderEpoch, Offset, RaftIndex};

/// Average size below which the pieces of a read are joined. Each piece costs a frame when it is sent.
const PIECE_BYTES_MIN: usize = 4 << 10;

/// Returns the batch that readers get for the `Deliveries` entries at `offsets`, which lie in one segment or block.
pub(super) fn stand_in(offsets: Range<Offset>, epoch: LeaderEpoch) -> Bytes {
    let (term, index) = (epoch.term().unwrap_or_default(), RaftIndex::new(0));
    let entry = encode_control(ControlType::Deliveries, term, index, offsets.start, &[], ControlFormat::WithOffset);
    let delta = i32::try_from(offsets.end.get() - offsets.start.get() - 1).expect("a run has few offsets");
    with_last_offset_delta(&entry, delta).expect("a whole batch")
}

/// The batches of a read that readers do not get. Allocates nothing if there are none.
#[derive(Default)]
pub(super) struct Hidden(Vec<Run>);

/// Consecutive hidden batches of one chunk.
struct Run {
    chunk: usize,
    bytes: Range<usize>,
    offsets: Range<Offset>,
    epoch: LeaderEpoch,
}

impl Hidden {
    /// Returns whether `batch` is a `Deliveries` entry as the log stores it.
    pub(super) fn is_deliveries(header: &BatchHeader, batch: &[u8]) -> bool {
        header.attributes.is_own_control() && decode_control(batch).is_ok_and(|it| it.ctype == ControlType::Deliveries)
    }

    /// Adds the batch at the position `at` of a chunk. Batches must come in order.
    pub(super) fn add(&mut self, chunk: usize, at: usize, header: &BatchHeader) {
        let (end, next, epoch) = (at + header.total_bytes(), header.next_offset(), header.leader_epoch);
        match self.0.last_mut() {
            Some(run) if (run.chunk, run.bytes.end, run.epoch) == (chunk, at, epoch) => {
                (run.bytes.end, run.offsets.end) = (end, next);
            }
            _ => self.0.push(Run { chunk, bytes: at..end, offsets: header.base_offset..next, epoch }),
        }
    }

    /// Takes the batches out of `chunks`, and puts stand-ins at their offsets.
    pub(super) fn remove_from(self, chunks: &mut Vec<Bytes>) {
        if self.0.is_empty() {
            return;
        }
        let mut runs = self.0.into_iter().peekable();
        let mut pieces = Vec::new();
        for (number, chunk) in chunks.iter().enumerate() {
            let mut at = 0;
            while let Some(run) = runs.next_if(|run| run.chunk == number) {
                pieces.push(chunk.slice(at..run.bytes.start));
                pieces.extend((!run.offsets.is_empty()).then(|| stand_in(run.offsets, run.epoch)));
                at = run.bytes.end;
            }
            pieces.push(chunk.slice(at..));
        }
        // Small slices would also keep the whole read in memory.
        let is_small = pieces.iter().map(Bytes::len).sum::<usize>() / pieces.len() < PIECE_BYTES_MIN;
        *chunks = if is_small { vec![pieces.concat().into()] } else { pieces };
    }
}
