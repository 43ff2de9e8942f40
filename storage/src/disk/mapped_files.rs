//! Finds the file behind a slice of a memory map, so that a socket can send those bytes without copying them.
//!
//! The process keeps one list of its maps, by address. A slice can therefore pass through code that only knows
//! [`Bytes`](bytes::Bytes), such as the HTTP/2 library, and still be recognized at the socket.

use std::collections::BTreeMap;
use std::fs::File;
use std::sync::{Arc, PoisonError, RwLock, Weak};

use memmap2::Mmap;

/// Length and file of each map, by its address. The list keeps no file open: a process may only open so many.
static MAPS: RwLock<BTreeMap<usize, (usize, Weak<File>)>> = RwLock::new(BTreeMap::new());

/// A map of a file from its first byte on. It is in the list for as long as it exists.
pub(crate) struct ListedMap(Mmap);

impl ListedMap {
    pub(crate) fn new(map: Mmap, file: &Arc<File>) -> Self {
        let entry = (map.len(), Arc::downgrade(file));
        MAPS.write().unwrap_or_else(PoisonError::into_inner).insert(map.as_ptr().addr(), entry);
        Self(map)
    }
}

impl AsRef<[u8]> for ListedMap {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for ListedMap {
    // Runs before the memory is unmapped, so no other memory can have this address yet.
    fn drop(&mut self) {
        MAPS.write().unwrap_or_else(PoisonError::into_inner).remove(&self.0.as_ptr().addr());
    }
}

/// The place in a segment file from which some bytes are mapped.
#[derive(Debug)]
pub struct MappedFrom {
    /// The segment file.
    pub file: Arc<File>,
    /// Position of the first byte in the file.
    pub position: u64,
}

impl MappedFrom {
    /// Returns where `bytes` are stored. Returns `None` if they are not part of a map, or if the descriptor with which
    /// they were mapped has been closed.
    pub fn of(bytes: &[u8]) -> Option<Self> {
        let address = bytes.as_ptr().addr();
        let maps = MAPS.read().unwrap_or_else(PoisonError::into_inner);
        let (start, (len, file)) = maps.range(..=address).next_back()?;
        let position = address - start;
        if position + bytes.len() > *len {
            return None;
        }
        Some(Self { file: file.upgrade()?, position: position as u64 })
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;
    use crate::disk::mmap::map_file;

    fn file_of(len: usize) -> Arc<File> {
        let mut file = tempfile::tempfile().expect("a file");
        file.write_all(&vec![7; len]).expect("written");
        Arc::new(file)
    }

    #[test]
    fn slices_lead_to_their_own_file_and_position() {
        let files = [file_of(8192), file_of(8192), file_of(8192)];
        let maps = files.each_ref().map(|file| map_file(file, 8192).expect("mapped"));
        for (file, map) in files.iter().zip(&maps) {
            for (from, to) in [(0, 8192), (0, 1), (5000, 6000), (8191, 8192)] {
                let found = MappedFrom::of(&map[from..to]).expect("part of a map");
                assert!(Arc::ptr_eq(&found.file, file));
                assert_eq!(found.position, from as u64);
            }
        }
    }

    #[test]
    fn other_memory_has_no_file() {
        // Allocations of this size come straight from the system, so one of them lies above the map.
        const BYTES: usize = 40 << 20;
        let file = file_of(0);
        file.set_len(BYTES as u64).expect("extended");
        let (before, _map, after) = (vec![0; BYTES], map_file(&file, BYTES as u64).expect("mapped"), vec![0; BYTES]);
        assert!(MappedFrom::of(&before).is_none());
        assert!(MappedFrom::of(&after).is_none());
    }

    #[test]
    fn map_keeps_no_file_open() {
        let map = map_file(&file_of(100), 100).expect("mapped");
        assert!(MappedFrom::of(&map).is_none());
        assert_eq!(map, [7; 100][..]);
    }

    #[test]
    fn map_leaves_the_list_with_its_last_slice() {
        let file = file_of(100);
        let slice = map_file(&file, 100).expect("mapped").slice(10..);
        assert_eq!(Arc::weak_count(&file), 1);
        drop(slice);
        assert_eq!(Arc::weak_count(&file), 0);
    }
}
