//! The keys of backups and holds in the store.

use flowstone_coordination::metadata::archive::{BackupId, HoldId};
use flowstone_protocol::{BrokerId, ClusterId};

use crate::names;

pub(crate) const MANIFEST: &str = "manifest";
pub(crate) const METADATA: &str = "metadata";
/// The folder with the copies of manifests. [`parse_file`] also gives it as the name of such a file.
pub(crate) const COPIES: &str = "copies";
/// The beginning of the names of brokers' files.
pub(crate) const BROKER: &str = "broker-";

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
    file(backup, METADATA)
}

/// Returns the key of the manifest's copy. It is outside the backup's folder, so that it outlasts the loss of that.
pub(crate) fn copy(backup: BackupId) -> String {
    format!("{}{COPIES}/{}", names::backups(backup.cluster), name(backup.number, backup.random))
}

pub(crate) fn broker(backup: BackupId, broker: BrokerId) -> String {
    file(backup, &format!("{BROKER}{broker}"))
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
    let (name, file) = if folder == COPIES { (file, COPIES) } else { (folder, file) };
    let (number, random) = parse_name(name)?;
    Some((BackupId { cluster, number, random }, file))
}
