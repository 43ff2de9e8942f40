//! Tests that only the owner of a data directory may read it.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use flowstone_protocol::control::ControlFormat;
use flowstone_protocol::{PartitionId, ReplicaId, TopicId, TopicPartition};
use flowstone_storage::{DataDir, DataDirError, Disk, Log, RealDisk, ReplicaIdentity};

/// Returns a directory and all files and directories in it.
fn tree(path: &Path) -> Vec<PathBuf> {
    let mut found = vec![path.to_owned()];
    if path.is_dir() {
        let inside = fs::read_dir(path).expect("a directory");
        found.extend(inside.flat_map(|entry| tree(&entry.expect("an entry").path())));
    }
    found
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).expect("there").permissions().mode() & 0o777
}

#[track_caller]
fn is_private(path: &Path) {
    for path in tree(path) {
        let wanted = if path.is_dir() { 0o700 } else { 0o600 };
        assert_eq!(mode(&path), wanted, "{}: {:o}", path.display(), mode(&path));
    }
}

#[test]
fn open_data_directory_of_earlier_release_becomes_private() {
    let home = tempfile::tempdir().expect("a folder");
    let path = home.path().join("data");
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::new(64));
    let open = || DataDir::open_or_create(Arc::clone(&disk), &path, flowstone_protocol::DirectoryId::new(42), 2);
    let dir = open().expect("made");
    let topic_partition = TopicPartition::new(TopicId::new(5), PartitionId::new(3));
    let identity = ReplicaIdentity {
        replica: ReplicaId::new(1),
        topic_partition,
        feature_level: 6,
        control_format: ControlFormat::WithOffset,
    };
    Log::create(&disk, &dir.replica_dir(topic_partition), identity, Bytes::new()).expect("created");
    drop(dir);
    assert!(tree(&path).len() > 5, "{:?}", tree(&path));
    is_private(&path);

    for path in tree(&path) {
        let open = if path.is_dir() { 0o755 } else { 0o644 };
        fs::set_permissions(&path, Permissions::from_mode(open)).expect("ours");
    }
    drop(open().expect("opened"));
    is_private(&path);
}

#[test]
fn foreign_directory_keeps_its_permissions() {
    let home = tempfile::tempdir().expect("a folder");
    let (path, file) = (home.path().join("documents"), home.path().join("documents/thesis.tex"));
    fs::create_dir(&path).expect("a folder");
    fs::write(&file, "a thesis").expect("a file");
    fs::set_permissions(&path, Permissions::from_mode(0o755)).expect("ours");
    fs::set_permissions(&file, Permissions::from_mode(0o644)).expect("ours");
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::new(64));
    let refused = DataDir::open_or_create(disk, &path, flowstone_protocol::DirectoryId::new(42), 2);
    assert!(matches!(refused, Err(DataDirError::NotEmpty { .. })));
    assert_eq!((mode(&path), mode(&file)), (0o755, 0o644));
}
