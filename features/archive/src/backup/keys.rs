//! The keys of backups and holds in the store.

use flowstone_coordination::metadata::archive::{BackupId, HoldId};
use flowstone_protocol::{BrokerId, ClusterId};

use crate::names;
use crate::store::Listed;

const MANIFEST: &str = "manifest";

/// Returns the name of a backup's folder, or of a hold.
pub(crate) fn name(number: u64, random: u64) -> String {
    format!("{number:010}-{random:016x}")
}

fn file(backup: BackupId, file: &str) -> String {
    format!("{}{}/{file}", names::backups(backup.cluster), name(backup.number, backup.random))
}

pub(crate) fn manifest(backup: BackupId) -> String {
    file(backup, MANIFEST)
}

pub(crate) fn metadata(backup: BackupId) -> String {
    file(backup, "metadata")
}

pub(crate) fn broker(backup: BackupId, broker: BrokerId) -> String {
    file(backup, &format!("broker-{broker}"))
}

/// Returns the key of a hold's copy in the prefix of `cluster`.
pub(crate) fn hold(cluster: ClusterId, id: HoldId) -> String {
    format!("{}{}", names::holds(cluster), name(id.backup.number, id.random))
}

/// Parses what [`name`] returns.
pub(crate) fn parse_name(text: &str) -> Option<(u64, u64)> {
    let (number, random) = text.split_once('-')?;
    let (number, random) = (number.parse().ok()?, u64::from_str_radix(random, 16).ok()?);
    (name(number, random) == text).then_some((number, random))
}

/// Returns the backup to which the file `key` of `cluster` belongs, and the file's name.
pub(crate) fn parse_file(cluster: ClusterId, key: &str) -> Option<(BackupId, &str)> {
    let (folder, file) = key.strip_prefix(&names::backups(cluster))?.split_once('/')?;
    let (number, random) = parse_name(folder)?;
    Some((BackupId { cluster, number, random }, file))
}

/// Returns the backups that have a manifest among `files`, newest first.
pub(crate) fn manifests(cluster: ClusterId, files: &[Listed]) -> Vec<BackupId> {
    let parsed = files.iter().filter_map(|file| parse_file(cluster, &file.key));
    let mut backups: Vec<BackupId> = parsed.filter(|(_, file)| *file == MANIFEST).map(|(id, _)| id).collect();
    backups.sort_unstable_by(|a, b| b.cmp(a));
    backups
}
