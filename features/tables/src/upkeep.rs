//! Plans upkeep: which data files and manifests to merge, and which files to drop for their age.
//!
//! Only files of one level are merged, and the result has a higher level. So a row is rewritten once for each level.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::manifest::{DataFile, Manifest};
use crate::metadata::Metadata;
use crate::names;

/// Number of data files in a merge, and the ratio between the rows of two levels.
const FILES_MERGED: usize = 16;
/// The same for manifests and their files.
const MANIFESTS_MERGED: usize = if cfg!(test) { 3 } else { 8 };
/// A manifest with this many files is not merged again.
const MANIFEST_FILES_ENOUGH: i64 = 512;
/// A merge joins only files from one of this many parts of the time for which rows are kept.
const PERIODS: u32 = 8;

/// Returns groups of files, each to be merged into one of about `bytes_max` at most. Other engines' files are left alone.
///
/// A file is dropped by its newest row. So with `keep`, old rows are not merged with much newer ones.
pub fn merges(table: &Metadata, files: &[DataFile], bytes_max: i64, keep: Option<Duration>) -> Vec<Vec<DataFile>> {
    let period_us = keep.and_then(|keep| i64::try_from((keep / PERIODS).as_micros()).ok()).unwrap_or(i64::MAX).max(1);
    let is_small = |file: &&DataFile| file.bytes < bytes_max / 8 && names::sequence_of(table, &file.path).is_some();
    let mut small: Vec<_> = files.iter().filter(is_small).collect();
    small.sort_by_key(|file| newest_us(file));
    let (mut open, mut groups) = (BTreeMap::<_, Vec<DataFile>>::new(), Vec::new());
    for file in small {
        // The size of a small file says little, since most of it is the footer.
        let level = file.rows.max(1).ilog(FILES_MERGED as i64);
        let group = open.entry((newest_us(file) / period_us, level)).or_default();
        if group.iter().map(|file| file.bytes).sum::<i64>() + file.bytes > bytes_max {
            groups.push(std::mem::take(group));
        }
        group.push(file.clone());
        if group.len() == FILES_MERGED {
            groups.push(std::mem::take(group));
        }
    }
    groups
}

/// Takes out the files whose rows are all known to be older than `time_ms`.
pub fn take_older(files: &mut Vec<DataFile>, time_ms: i64) -> Vec<DataFile> {
    files.extract_if(.., |file| newest_us(file) < time_ms.saturating_mul(1000)).collect()
}

/// Takes out the manifests that the next commit merges into its own.
pub(crate) fn take_manifests(table: &Metadata, manifests: &mut Vec<Manifest>) -> Vec<Manifest> {
    let level = |it: &Manifest| {
        let is_small = it.live_files() < MANIFEST_FILES_ENOUGH && names::sequence_of(table, &it.path).is_some();
        is_small.then(|| it.live_files().max(1).ilog(MANIFESTS_MERGED as i64))
    };
    let levels: Vec<u32> = manifests.iter().filter_map(level).collect();
    let is_full = |level: u32| levels.iter().filter(|other| **other == level).count() >= MANIFESTS_MERGED;
    manifests.extract_if(.., |manifest| level(manifest).is_some_and(is_full)).collect()
}

fn newest_us(file: &DataFile) -> i64 {
    file.bounds.map_or(i64::MAX, |bounds| bounds.time_us[1])
}
