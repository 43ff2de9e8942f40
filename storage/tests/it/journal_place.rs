//! Tests of a journal on a disk of its own: what a start does after each mistake or fault.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use flowstone_protocol::{DirectoryId, RaftIndex};
use flowstone_storage::data_dir::{JOURNAL_LOST_NOTE, JournalLocation, JournalPlaceError, RELAXED_NAME};
use flowstone_storage::sim_disk::{Crash, Operation};
use flowstone_storage::{DataDir, DataDirError, Disk, JournalConfig, OpenError, RealDisk, SimDisk};

use crate::journal::{JOURNAL_BYTES, Writers, open_log, tp};

const ROOT: &str = "/data";
const FAST: &str = "/fast";
const OTHER: &str = "/other";
const LOGS: usize = 3;

fn disk(seed: u64) -> SimDisk {
    let disk = SimDisk::new(seed);
    [FAST, OTHER].iter().for_each(|dir| disk.create_dir_all(Path::new(dir)).expect("a folder"));
    disk.set_loses_dirs(true);
    disk
}

/// Returns the settings of the start with the number `start`.
fn at(dir: Option<&str>, start: u64) -> JournalLocation {
    let mut location = JournalLocation::default();
    (location.dir, location.random) = (dir.map(PathBuf::from), start);
    location
}

fn open_at(disk: Arc<dyn Disk>, root: &Path, id: u128, location: &JournalLocation) -> Result<DataDir, DataDirError> {
    let data = DataDir::open_with_journal(disk, root, DirectoryId::new(id), 1, location)?;
    data.enable_journal(JournalConfig { bytes_max: JOURNAL_BYTES, seed: location.random });
    Ok(data)
}

fn open(disk: &SimDisk, location: &JournalLocation) -> Result<DataDir, DataDirError> {
    open_at(disk.shared(), Path::new(ROOT), 1, location)
}

fn write(data: DataDir) -> Writers {
    Writers::on(data, LOGS)
}

/// Leaves a data directory whose last records are only in the journal. Returns the last index of its logs.
fn crashed(disk: &SimDisk, dir: Option<&str>) -> RaftIndex {
    let last = write(open(disk, &at(dir, 1)).expect("opened")).lose_rounds(5);
    disk.restart(Crash::Power);
    last
}

fn names(disk: &dyn Disk, dir: impl AsRef<Path>) -> Vec<String> {
    disk.read_dir(dir.as_ref()).unwrap_or_default()
}

fn only_folder(disk: &SimDisk, dir: &str) -> PathBuf {
    let [name] = &names(disk, dir)[..] else { panic!("{dir} has {:?}", names(disk, dir)) };
    Path::new(dir).join(name)
}

fn format_version(disk: &SimDisk) -> u8 {
    disk.bytes(&Path::new(ROOT).join("manifest")).expect("a manifest")[8]
}

#[track_caller]
fn assert_complete(data: &DataDir, last: RaftIndex) {
    for number in 0..LOGS {
        assert_eq!(open_log(data, number, last).expect("nothing is lost").last_index(), last);
    }
}

#[track_caller]
fn assert_missing(opened: Result<DataDir, DataDirError>, folder: &Path) {
    let error = opened.expect_err("the journal is missing");
    assert!(matches!(error, DataDirError::Journal(JournalPlaceError::Missing { .. })), "{error}");
    let way_on = format!("storage.abandon_journal = {:?}", folder.file_name().expect("a name").to_string_lossy());
    assert!(error.to_string().contains(&way_on), "{error}");
}

#[test]
fn setting_that_is_added_changed_or_removed_after_a_crash_loses_nothing() {
    for before in [None, Some(FAST)] {
        for after in [None, Some(FAST), Some(OTHER)] {
            let disk = disk(1);
            let last = crashed(&disk, before);
            assert_eq!(format_version(&disk), if before.is_some() { 3 } else { 2 });
            assert_complete(&open(&disk, &at(after, 2)).expect("opened"), last);
            assert_eq!(format_version(&disk), 2);
            assert!([FAST, OTHER, "/data/journal"].iter().all(|dir| names(&disk, dir).is_empty()));
        }
    }
}

#[test]
fn cleanly_stopped_data_directory_needs_no_journal_even_if_that_cannot_be_removed() {
    for removal_fails in [false, true] {
        let disk = disk(1);
        let Writers { data, logs } = write(open(&disk, &at(Some(FAST), 1)).expect("opened"));
        let last = logs.into_iter().map(|log| log.close().expect("closed")).last().expect("logs");
        data.journal().renew().expect("flushed");
        if removal_fails {
            disk.fail(Operation::SyncDir, 0);
        }
        data.journal().close();
        assert_eq!((format_version(&disk), names(&disk, FAST).len()), (2, usize::from(removal_fails)));
        drop(data);
        disk.restart(Crash::Power);
        disk.remove_dir_all(Path::new(FAST)).expect("removed");
        let error = open(&disk, &at(Some(FAST), 2)).expect_err("the setting names no folder");
        assert!(matches!(error, DataDirError::Journal(JournalPlaceError::Unusable { .. })), "{error}");
        assert_complete(&open(&disk, &at(None, 3)).expect("opened"), last);
    }
}

#[test]
fn start_is_refused_until_the_journal_is_found_at_its_old_or_its_new_place() {
    let disk = disk(1);
    let last = crashed(&disk, Some(FAST));
    let folder = only_folder(&disk, FAST);
    disk.rename(&folder, &Path::new(OTHER).join(folder.file_name().expect("a name"))).expect("moved");
    assert_missing(open(&disk, &at(Some(FAST), 2)), &folder);
    assert_missing(open(&disk, &at(None, 3)), &folder);
    disk.create_dir_all(&folder).expect("an empty folder of the same name");
    assert_missing(open(&disk, &at(Some(FAST), 4)), &folder);
    assert_complete(&open(&disk, &at(Some(OTHER), 5)).expect("opened"), last);
}

#[test]
fn lost_journal_is_abandoned_only_by_its_name_and_its_logs_are_marked() {
    let disk = disk(1);
    let last = crashed(&disk, Some(FAST));
    let folder = only_folder(&disk, FAST);
    disk.remove_dir_all(&folder).expect("lost");
    let mut location = at(Some(FAST), 2);
    location.abandon = Some("true".to_owned());
    assert_missing(open(&disk, &location), &folder);
    location.abandon = folder.file_name().map(|name| name.to_string_lossy().into_owned());
    drop(open(&disk, &location).expect("abandoned"));
    disk.restart(Crash::Power);
    let data = open(&disk, &at(Some(FAST), 3)).expect("opened");
    for number in 0..LOGS {
        assert!(matches!(open_log(&data, number, last), Err(OpenError::Quarantine { .. })));
        let mark = disk.bytes(&data.replica_dir(tp(number)).join(RELAXED_NAME));
        assert_eq!(mark.as_deref(), Some(JOURNAL_LOST_NOTE));
    }
}

#[test]
fn journal_that_is_there_is_replayed_although_it_is_abandoned() {
    let disk = disk(1);
    let last = crashed(&disk, Some(FAST));
    let mut location = at(Some(FAST), 2);
    location.abandon = names(&disk, FAST).pop();
    assert_complete(&open(&disk, &location).expect("opened"), last);
}

#[test]
fn journal_of_a_wiped_or_older_data_directory_is_neither_replayed_nor_removed() {
    for id in [1, 2] {
        let disk = disk(1);
        let last = crashed(&disk, Some(FAST));
        let other = open_at(disk.shared(), Path::new("/new"), id, &at(Some(FAST), 2)).expect("opened");
        assert_eq!(other.journal().metrics().replayed, 0);
        assert_eq!(write(other).round(100), LOGS);
        assert_complete(&open(&disk, &at(Some(FAST), 3)).expect("opened"), last);
    }
}

#[test]
fn crash_at_any_point_of_a_start_loses_nothing() {
    for operations in 0.. {
        let disk = disk(operations);
        let last = crashed(&disk, Some(FAST));
        disk.crash_after(operations);
        drop(open(&disk, &at(Some(FAST), 2)));
        let has_crashed = disk.is_crashed();
        disk.restart(if operations % 2 == 0 { Crash::Power } else { Crash::Process });
        drop(open(&disk, &at(Some(FAST), 3)).expect("opened"));
        disk.restart(Crash::Power);
        assert_complete(&open(&disk, &at(Some(FAST), 4)).expect("opened"), last);
        assert_eq!(names(&disk, FAST), [""; 0], "after {operations} operations");
        if !has_crashed {
            return assert!(operations > 10);
        }
    }
}

#[test]
fn replay_that_fails_keeps_the_old_folder_until_it_has_succeeded() {
    let disk = disk(1);
    let last = crashed(&disk, Some(FAST));
    disk.set_bytes_max(Some(disk.used_bytes()));
    open(&disk, &at(Some(OTHER), 2)).expect("the other replicas would start").journal().close();
    assert_eq!(format_version(&disk), 3);
    disk.restart(Crash::Power);
    disk.set_bytes_max(None);
    assert_complete(&open(&disk, &at(Some(OTHER), 3)).expect("opened"), last);
}

#[test]
fn renewal_replaces_the_files_on_the_journals_disk() {
    let disk = disk(1);
    let mut writers = write(open(&disk, &at(Some(FAST), 1)).expect("opened"));
    let folder = only_folder(&disk, FAST);
    assert_eq!(names(&disk, &folder).len(), 2);
    writers.data.journal().renew().expect("renewed");
    assert_eq!(names(&disk, &folder), ["LOCK"]);
    writers.round(100);
    let last = writers.lose_rounds(3);
    disk.restart(Crash::Power);
    assert_complete(&open(&disk, &at(None, 2)).expect("opened"), last);
}

#[test]
fn folder_that_could_not_be_removed_keeps_an_erasure_from_ending_until_it_is_gone() {
    let disk = disk(1);
    let Writers { data, logs } = write(open(&disk, &at(Some(FAST), 1)).expect("opened"));
    drop(logs);
    (0..LOGS).for_each(|number| data.journal().settle(tp(number)).expect("flushed"));
    // The flush after the removal of its files fails, so they may come back.
    disk.fail(Operation::SyncDir, 0);
    data.journal().close();
    drop(data);
    disk.restart(Crash::Power);
    disk.fail(Operation::Remove, 0);
    let data = open(&disk, &at(None, 2)).expect("opened");
    disk.fail(Operation::Remove, 0);
    assert!(data.journal().renew().is_err());
    assert_eq!(names(&disk, FAST).len(), 1);
    drop(data);
    disk.restart(Crash::Process);
    let data = open(&disk, &at(None, 3)).expect("opened");
    assert_eq!(names(&disk, FAST).len(), 0);
    data.journal().renew().expect("renewed");
}

#[test]
fn started_copy_of_a_data_directory_leaves_the_journal_to_the_original() {
    let (folder, disk) = (tempfile::tempdir().expect("a folder"), Arc::new(RealDisk::default()));
    let [root, copy, fast] = ["data", "copy", "fast"].map(|name| folder.path().join(name));
    disk.create_dir_all(&fast).expect("a folder");
    let open = |root: &Path, start| open_at(disk.clone(), root, 1, &at(fast.to_str(), start)).expect("opened");
    let last = write(open(&root, 1)).lose_rounds(5);
    copy_folder(&root, &copy);
    assert_complete(&open(&copy, 2), last);
    assert_eq!(names(&*disk, &fast).len(), 1);
    assert_complete(&open(&root, 3), last);
    assert_eq!(names(&*disk, &fast).len(), 0);
}

fn copy_folder(from: &Path, to: &Path) {
    std::fs::create_dir(to).expect("a folder");
    for entry in std::fs::read_dir(from).expect("a folder").map(|entry| entry.expect("a name")) {
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if from.is_dir() {
            copy_folder(&from, &to);
        } else {
            std::fs::copy(&from, &to).expect("copied");
        }
    }
}

#[test]
fn copy_of_a_running_data_directory_cannot_take_its_journal() {
    let (folder, disk) = (tempfile::tempdir().expect("a folder"), Arc::new(RealDisk::default()));
    let [root, copy, fast] = ["data", "copy", "fast"].map(|name| folder.path().join(name));
    [&copy, &fast].iter().for_each(|dir| disk.create_dir_all(dir).expect("a folder"));
    let mut writers = write(open_at(disk.clone(), &root, 1, &at(fast.to_str(), 1)).expect("opened"));
    std::fs::copy(root.join("manifest"), copy.join("manifest")).expect("copied");
    let error = open_at(disk.clone(), &copy, 1, &at(fast.to_str(), 2)).expect_err("in use");
    assert!(matches!(error, DataDirError::Journal(JournalPlaceError::Locked { .. })), "{error}");

    // The disk disappears. The folder is not created again on the file system below it.
    writers.data.journal().renew().expect("renewed");
    std::fs::remove_dir_all(&fast).expect("removed");
    assert_eq!((0..3).map(|_| writers.round(100)).sum::<usize>(), 0);
    assert!(!fast.exists() && writers.data.journal().metrics().failures > 0);
}
