//! Entry points for fuzzers. Each accepts any bytes, and panics only if the crate has a fault.

use bytes::Bytes;

use crate::{Load, Loader, Settings};

/// Reads `data` as the call `parcels.load`, and loads it from a file of zeros.
pub fn parcel_load(data: &[u8]) {
    let Some(load) = Load::from_bytes(data) else { return };
    assert_eq!(Load::from_bytes(&load.to_bytes()).as_ref(), Some(&load));
    let mut loader = Loader::new(&Settings { memory_bytes: 1 << 20, ..Settings::default() });
    let Ok(loading) = loader.begin(load) else { return };
    let ranges = loading.ranges();
    assert!(ranges.iter().all(|range| !range.is_empty()) && ranges.is_sorted_by(|a, b| a.end < b.start));
    let parts: Vec<Bytes> = ranges.iter().map(|range| vec![0; (range.end - range.start) as usize].into()).collect();
    assert!(parts.iter().map(Bytes::len).sum::<usize>() <= loader.memory_bytes());
    assert!(loading.open(&parts).is_err());
    assert_eq!(loader.memory_bytes(), 0);
}
