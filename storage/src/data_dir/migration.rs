//! Looks at a data directory before anything is written to it, and keeps older releases out of a migrated one.
//!
//! A broker writes today's formats at once, whatever the directory's feature level is. An older release would misread
//! them, so the first write is a manifest that it refuses.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use flowstone_protocol::ClusterId;

use super::layout::MANIFEST_NAME;
use super::manifest::Manifest;
use super::{BOOTSTRAP_FORMAT_VERSION, BOOTSTRAP_MAGIC, BOOTSTRAP_NAME, DataDir, DataDirError, has_served};
use crate::disk::{Disk, small_file};

/// What a data directory shows without being opened. A file that cannot be read counts as missing, since opening the
/// directory reports it.
#[derive(Clone, Debug)]
pub struct Glance {
    /// The cluster whose data is in the directory.
    pub cluster: Option<ClusterId>,
    /// What [`DataDir::cluster_identity`] would return.
    pub identity: Option<Bytes>,
    /// Whether the directory is known to have reached a feature level at which brokers serve.
    pub has_served: bool,
}

impl Glance {
    /// Looks at the data directory `root`, which need not exist. Neither writes nor locks anything.
    pub fn at(disk: &Arc<dyn Disk>, root: &Path) -> Self {
        let read = |name: &str| small_file::read_file(disk, &root.join(name)).ok();
        let identity = read(BOOTSTRAP_NAME).and_then(|file| {
            small_file::unframe(BOOTSTRAP_MAGIC, BOOTSTRAP_FORMAT_VERSION, &file).ok().map(Bytes::copy_from_slice)
        });
        let cluster = read(MANIFEST_NAME).and_then(|file| Manifest::decode(&file).ok()?.cluster);
        Self { cluster, identity, has_served: has_served(&**disk, root).unwrap_or(false) }
    }
}

impl DataDir {
    /// Returns whether the manifest keeps out all releases up to 0.5.0.
    pub fn is_migrated(&self) -> bool {
        self.is_migrated.load(Ordering::SeqCst)
    }

    /// Durably keeps older releases out, or lets them in again. Blocks on disk I/O.
    pub fn set_migrated(&self, is_migrated: bool) -> Result<(), DataDirError> {
        // The journal changes the manifest too, so it makes the write.
        let manifest = Manifest { is_migrated, ..self.manifest.clone() };
        self.journal.write_manifest_again(&manifest).map_err(DataDirError::io(&self.path))?;
        self.is_migrated.store(is_migrated, Ordering::SeqCst);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use flowstone_protocol::DirectoryId;

    use super::super::JournalLocation;
    use super::super::manifest::Entries;
    use super::*;
    use crate::disk::small_file::FrameError;
    use crate::testing::sim_disk::SimDisk;

    const ROOT: &str = "/data";

    fn open(disk: &SimDisk) -> DataDir {
        let location = JournalLocation::default();
        DataDir::open_to_serve(disk.shared(), Path::new(ROOT), DirectoryId::new(7), 1, &location).expect("opened")
    }

    /// Returns whether release 0.5.0, which knows the versions up to 3, refuses the manifest.
    fn is_refused(disk: &SimDisk) -> bool {
        let file = small_file::read_file(&disk.shared(), &Path::new(ROOT).join(MANIFEST_NAME)).expect("read");
        matches!(small_file::unframe_version(*b"FLOWDATA", 3, &file), Err(FrameError::Newer { .. }))
    }

    #[test]
    fn only_a_directory_that_has_never_served_keeps_older_releases_out() {
        let disk = SimDisk::new(1);
        assert_eq!(Glance::at(&disk.shared(), Path::new(ROOT)).cluster, None);
        open(&disk).set_cluster(ClusterId::new(9)).expect("its first");
        let glance = Glance::at(&disk.shared(), Path::new(ROOT));
        assert_eq!((glance.cluster, glance.has_served, is_refused(&disk)), (Some(ClusterId::new(9)), false, false));

        let data_dir = open(&disk);
        assert!(data_dir.is_migrated() && is_refused(&disk));
        data_dir.set_last_run(b"now").expect("written");
        drop(data_dir);
        assert!(open(&disk).is_migrated() && Glance::at(&disk.shared(), Path::new(ROOT)).has_served);

        open(&disk).set_migrated(false).expect("written");
        assert!(!open(&disk).is_migrated() && !is_refused(&disk));
    }

    #[test]
    fn migrated_manifest_keeps_the_place_of_the_journal() {
        for entries in [Entries::Nowhere, Entries::Inside, Entries::Outside("/fast/journal".into())] {
            let id = DirectoryId::new(7);
            let manifest =
                Manifest { id, cluster: None, hard_state_files: 2, feature_level: 1, entries, is_migrated: true };
            assert_eq!(Manifest::decode(&manifest.encode()).ok(), Some(manifest));
        }
    }
}
