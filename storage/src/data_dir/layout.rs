//! The paths in a data directory that its journal needs too.

use std::path::{Path, PathBuf};

use flowstone_protocol::TopicPartition;

/// Name of the file that is locked while the directory is in use. Its content has no meaning.
pub const LOCK_NAME: &str = "LOCK";
/// Name of a marker file in a replica's directory, meaning "this replica may have acknowledged unflushed data". It holds
/// the boot id under which that happened, or [`JOURNAL_LOST_NOTE`].
pub const RELAXED_NAME: &str = "relaxed";
/// Content of [`RELAXED_NAME`] if the data was flushed only in a journal that is lost.
pub const JOURNAL_LOST_NOTE: &[u8] = b"journal lost";
pub(crate) const MANIFEST_NAME: &str = "manifest";
pub(crate) const TOPICS_NAME: &str = "topics";
pub(crate) const JOURNAL_NAME: &str = "journal";
/// Name of the folder for the key index in a replica's directory. The log never reads it, and removes it together with
/// its own files.
pub const KEYS_DIR_NAME: &str = "keys";

/// Returns the directory of a partition's replica in the data directory `root`.
pub(crate) fn replica_dir(root: &Path, tp: TopicPartition) -> PathBuf {
    let mut dir = root.join(TOPICS_NAME).join(tp.topic.to_string()).join(tp.partition.to_string());
    // Each open replica keeps this path.
    dir.shrink_to_fit();
    dir
}
