//! Chooses the blocks to load ahead of a sequential reader.
//!
//! A Kafka consumer leaves no state on the broker between its fetches. So the distance is kept in the blocks that were
//! loaded ahead, and doubles whenever a reader passes the end of one.

use std::iter;
use std::time::Duration;

use flowstone_protocol::Offset;
use flowstone_storage::ArchivedRead;

use super::joined::JOINED_MAX;
use super::table::{Load, Table};
use crate::read::BlockPlace;

/// Maximum number of blocks ahead of one reader, however small they are.
const BLOCKS_MAX: usize = 32;

impl Table {
    /// Queues the blocks of the `window` bytes from the offset `next` on, as far as the cache has space. Where an
    /// object's index is missing, queues that in place of its blocks.
    pub(super) fn read_ahead(&mut self, read: &ArchivedRead, next: Offset, window: usize, now: Duration) {
        let (mut bytes, mut blocks) = (0, 0);
        for object in iter::once(&read.object).chain(&read.following).filter(|object| object.end > next) {
            if bytes >= window as u64 {
                return;
            }
            let Some(index) = self.loaded_index(object, now) else {
                if !self.load_ahead(self.load_of_index(object), window, now) {
                    return;
                }
                bytes += object.index_position;
                continue;
            };
            for number in index.block_of(next)..index.blocks.len() {
                let place = BlockPlace::of(&index, number);
                let size = place.range.end - place.range.start;
                // A wide window moves by several blocks at once, so that they share a request.
                let run = size * JOINED_MAX as u64;
                if number % JOINED_MAX == 0 && 2 * run <= window as u64 && bytes + run > window as u64 {
                    return;
                }
                let load = Load::of_block(object, place);
                if bytes >= window as u64 || blocks >= BLOCKS_MAX || !self.load_ahead(load, window, now) {
                    return;
                }
                (bytes, blocks) = (bytes + size, blocks + 1);
            }
        }
    }
}
