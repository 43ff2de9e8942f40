//! Tests what the anchor says about a data directory after restarts, reboots and restores.

use std::cell::Cell;
use std::path::Path;
use std::time::Duration;

use flowstone_protocol::{BrokerId, DirectoryId, Timestamp};
use flowstone_storage::data_dir::{ABSENCE_MAX, Anchors, Standing};
use flowstone_storage::sim_disk::{Crash, Operation};
use flowstone_storage::{DataDir, Disk, RealDisk, SimDisk};

const PROGRESS: &str = "/data/progress";

thread_local! {
    /// Seconds since the machine was started.
    static UPTIME: Cell<u64> = const { Cell::new(0) };
}

fn boot_clock() -> Duration {
    Duration::from_secs(UPTIME.get())
}

/// A disk, and the memory of the machine that it is in.
struct Machine {
    disk: SimDisk,
    memory: SimDisk,
    boot: &'static str,
    starts: u64,
}

impl Machine {
    /// Returns a machine whose directory has an anchor.
    fn new() -> Self {
        let mut machine = Self { disk: SimDisk::new(1), memory: SimDisk::new(2), boot: "first", starts: 0 };
        machine.memory.create_dir_all(Path::new("/anchors")).unwrap();
        machine.start("/data", Standing::New).cast_anchor();
        machine
    }

    #[track_caller]
    fn start(&mut self, path: &str, expected: Standing) -> DataDir {
        self.disk.restart(Crash::Process);
        self.starts += 1;
        let dir = DataDir::open_or_create(self.disk.shared(), Path::new(path), DirectoryId::new(7), 1).unwrap();
        let anchors = Anchors::new(self.memory.shared(), "/anchors".into(), self.boot.to_owned(), boot_clock);
        assert_eq!(dir.check_anchor(Some(anchors), self.starts), expected);
        dir
    }

    /// Runs a proven directory, and returns its file `progress` from before its last promise.
    fn run(&mut self) -> Vec<u8> {
        let dir = self.start("/data", Standing::Proven);
        dir.cast_anchor();
        dir.note_peers(true);
        let before = self.disk.bytes(Path::new(PROGRESS)).unwrap();
        dir.note_promises();
        before
    }
}

#[test]
fn copy_that_lacks_one_promise_is_outdated_until_it_gets_an_anchor() {
    let mut machine = Machine::new();
    machine.run();
    let copy = machine.run();
    machine.disk.set_bytes(Path::new(PROGRESS), copy);
    machine.start("/data", Standing::Outdated { had_peers: true }).note_promises();
    machine.start("/data", Standing::Outdated { had_peers: true }).cast_anchor();
    machine.run();
}

#[test]
fn directory_is_unproven_after_a_reboot_and_after_a_run_elsewhere() {
    let mut machine = Machine::new();
    machine.boot = "second";
    machine.start("/data", Standing::Unproven);
    machine.start("/data", Standing::Unproven).cast_anchor();
    machine.run();

    let memory = std::mem::replace(&mut machine.memory, SimDisk::new(3));
    machine.memory.create_dir_all(Path::new("/anchors")).unwrap();
    machine.start("/data", Standing::Unproven).cast_anchor();
    machine.memory = memory;
    machine.start("/data", Standing::Unproven);
}

#[test]
fn proof_lapses_after_a_long_absence_only_if_a_broker_was_dead_but_a_copy_is_exposed_after_any() {
    let (mut machine, dead) = (Machine::new(), vec![BrokerId::new(0), BrokerId::new(2)]);
    let copy = machine.run();
    UPTIME.set(1_000);
    let dir = machine.start("/data", Standing::Proven);
    dir.cast_anchor();
    dir.stamp_anchor(dead.clone());
    drop(dir);
    UPTIME.set(1_000 + ABSENCE_MAX.as_secs());
    // Neither a start that reaches no other broker, nor one in doubt, renews the proof.
    machine.start("/data", Standing::Proven).cast_anchor();
    UPTIME.set(UPTIME.get() + 1);
    machine.start("/data", Standing::Lapsed).stamp_anchor(Vec::new());
    assert_eq!(machine.start("/data", Standing::Lapsed).dead_brokers(), dead);
    machine.disk.set_bytes(Path::new(PROGRESS), copy);
    machine.start("/data", Standing::Outdated { had_peers: true });
}

#[test]
fn start_at_another_path_ends_the_proof_for_the_first() {
    let mut machine = Machine::new();
    machine.disk.rename(Path::new("/data"), Path::new("/other")).unwrap();
    machine.start("/other", Standing::Unproven);
    machine.disk.rename(Path::new("/other"), Path::new("/data")).unwrap();
    machine.start("/data", Standing::Unproven);
}

#[test]
fn promise_that_cannot_be_counted_ends_the_proof() {
    let mut machine = Machine::new();
    let dir = machine.start("/data", Standing::Proven);
    dir.cast_anchor();
    machine.disk.fail(Operation::Write, 0);
    dir.note_promises();
    assert!(!dir.is_anchored());
    drop(dir);
    machine.start("/data", Standing::Unproven);
}

#[test]
fn only_old_anchors_of_missing_directories_are_swept() {
    let (home, disk) = (tempfile::tempdir().unwrap(), RealDisk::new(8));
    let folder = home.path().join("anchors");
    std::fs::create_dir(&folder).unwrap();
    let anchors = Anchors::new(std::sync::Arc::new(disk.clone()), folder.clone(), "boot".to_owned(), boot_clock);
    for id in [1, 2] {
        let path = home.path().join(id.to_string());
        let dir = DataDir::open_or_create(std::sync::Arc::new(disk.clone()), &path, DirectoryId::new(id), 1).unwrap();
        dir.check_anchor(Some(anchors.clone()), 0);
        dir.cast_anchor();
    }
    std::fs::remove_dir_all(home.path().join("1")).unwrap();
    let kept = DirectoryId::new(2).to_string();
    let now: Timestamp = disk.modified(&folder.join(&kept)).unwrap().unwrap();
    anchors.sweep(&disk, now);
    assert_eq!(disk.read_dir(&folder).unwrap().len(), 2);
    anchors.sweep(&disk, now.after(Duration::from_secs(3_600)));
    assert_eq!(disk.read_dir(&folder).unwrap(), [kept]);
}
