//! Looks at the files of deleted topics that can still come back. Their replicas are closed, so no shard knows them.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Arc, Weak};

use flowstone_coordination::metadata::table::Topic;
use flowstone_protocol::{Error, ErrorCode, ReplicaId, TopicId};
use flowstone_storage::DataDir;
use flowstone_storage::segment_name::SegmentName;

use super::unassigned_files::{held, may_use_files};

/// Size of the blocks that `stat` counts.
const STAT_BLOCK_BYTES: u64 = 512;

/// This broker's folders of deleted topics. The reference is weak, so that the broker can release its data directory.
#[derive(Clone, Debug)]
pub struct KeptFiles(Weak<DataDir>);

/// The folder of one replica of a deleted topic.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeptFolder {
    pub(crate) topic: TopicId,
    /// `None` if the segments are gone, or are not those of the replica that the metadata names, as in an unfinished copy.
    pub(crate) replica: Option<ReplicaId>,
    /// Disk space that the files take.
    pub(crate) bytes: u64,
}

impl KeptFiles {
    pub fn of(data_dir: &Arc<DataDir>) -> Self {
        Self(Arc::downgrade(data_dir))
    }

    /// Returns the folders that this broker has of `topics`.
    ///
    /// # Errors
    /// A folder exists but cannot be read, so that its state is unknown.
    pub(crate) async fn find(&self, topics: Vec<Arc<Topic>>) -> Result<Vec<KeptFolder>, Error> {
        let data_dir = self.0.upgrade().ok_or_else(Error::shutting_down)?;
        let found = tokio::task::spawn_blocking(move || folders(&data_dir, &topics)).await;
        found.map_err(|_| Error::shutting_down())?.map_err(|error| {
            Error::new(ErrorCode::StorageFailed, format!("cannot read the folders of deleted topics: {error}"))
        })
    }
}

fn folders(data_dir: &DataDir, topics: &[Arc<Topic>]) -> io::Result<Vec<KeptFolder>> {
    let mut folders = Vec::new();
    for (tp, entry) in topics.iter().flat_map(|topic| topic.entries()) {
        let Some(place) = entry.places().find(|place| place.directory == data_dir.id()) else { continue };
        let folder = data_dir.replica_dir(tp);
        let (bytes, has_log) = match disk_space(&folder).and_then(|bytes| Ok((bytes, has_segment(&folder)?))) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            measured => measured?,
        };
        let is_intact = has_log && held(data_dir, tp).is_some_and(|held| may_use_files(entry, place.replica, held));
        folders.push(KeptFolder { topic: tp.topic, replica: is_intact.then_some(place.replica), bytes });
    }
    Ok(folders)
}

/// Returns whether a replica's folder has a segment. Even an empty log has one, unless a person has removed it.
fn has_segment(folder: &Path) -> io::Result<bool> {
    for entry in std::fs::read_dir(folder)? {
        if entry?.file_name().to_str().and_then(SegmentName::of_log_file).is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

fn disk_space(folder: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    for entry in std::fs::read_dir(folder)? {
        let entry = entry?;
        let measured = entry.metadata().and_then(|about| {
            if about.is_dir() { disk_space(&entry.path()) } else { Ok(about.blocks() * STAT_BLOCK_BYTES) }
        });
        match measured {
            // A replica that is being closed replaces some of its files.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            measured => bytes += measured?,
        }
    }
    Ok(bytes)
}
