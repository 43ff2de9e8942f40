//! Tests with lost, damaged and full disks.

use crate::{all_is_well, three};
use flowstone_basics::random::Random;
use flowstone_chaos::{
    Cluster, HANG, Setup, SmallDisk, Workload, active_segments, flip_byte, forget_tail, sealed_segments,
};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

#[test]
fn wiped_broker_gets_new_replicas() {
    let (mut cluster, mut workload) = three();
    cluster.broker(2).kill().expect("it runs");
    cluster.broker(2).wipe().expect("it is killed");
    cluster.start_all().expect("it joins again");
    cluster.wait_healthy().expect("it gets everything again");
    // The new copy must count towards a majority. Without broker 1, it is needed for every acknowledgement.
    cluster.broker(1).kill().expect("it runs");
    workload.goes_on(&cluster).expect("two are a majority");
    cluster.start_all().expect("it comes back");
    all_is_well(&cluster, workload);
}

/// Writes `lines` numbered lines to a new topic, and returns the written text. The lines are padded so that they fill
/// segments quickly.
fn fill(cluster: &Cluster, lines: usize) -> String {
    let text: String = (0..lines).map(|number| format!("{number:08} {}\n", "x".repeat(200))).collect();
    write(cluster, &text);
    text
}

/// Creates the topic `lines` with small segments, and writes `text` to it.
fn write(cluster: &Cluster, text: &str) {
    let arguments = ["topic", "create", "lines", "-r", "3", "-c", "segment.bytes=2097152"];
    cluster.ok(&arguments).expect("a topic with small segments");
    let mut produce = cluster.command(&["produce", "lines"]);
    let mut produce = produce.stdin(std::process::Stdio::piped()).spawn().expect("the command runs");
    produce.stdin.take().expect("piped").write_all(text.as_bytes()).expect("it reads");
    assert!(produce.wait().expect("our child").success(), "all lines are acknowledged");
}

#[test]
fn flipped_byte_in_sealed_segment_is_repaired_from_other_broker() {
    let mut cluster = Setup::new(3).start().expect("three brokers form a cluster");
    let text = fill(&cluster, 40_000);
    cluster.wait_healthy().expect("all replicas are in sync");
    let leader = cluster.leader("lines", 0).expect("asked").expect("a leader");
    let sealed = sealed_segments(cluster.broker(leader).data_dir()).expect("a folder");
    let largest =
        sealed.iter().max_by_key(|path| path.metadata().map_or(0, |file| file.len())).expect("a sealed segment");
    let whole = std::fs::read(largest).expect("a file");
    // A broker that was stopped cleanly does not read its sealed segments when it starts. So the damage must be found
    // by a later read from the disk.
    assert!(cluster.broker(leader).terminate(Duration::from_secs(30)).expect("it stops").success());
    flip_byte(largest).expect("content");
    cluster.start_all().expect("the broker starts despite a damaged sealed segment");
    cluster.wait_healthy().expect("it is in sync");
    assert!(cluster.ok(&["consume", "lines", "-e"]).expect("it can be read") == text, "every line, and no other");
    // The damage is found only when the damaged broker itself is read from, so that broker must lead.
    let began = Instant::now();
    while std::fs::read(largest).ok().as_ref() != Some(&whole) {
        let _ = cluster.run(&["partition", "transfer-leader", "lines", "0", "--to", &leader.to_string()]);
        let read = cluster.ok(&["consume", "lines", "-e"]).expect("it can be read");
        assert!(read == text, "every line, and no other");
        assert!(began.elapsed() < HANG, "{} is not repaired", largest.display());
        std::thread::sleep(Duration::from_millis(200));
    }
    // The damage and the repair must be counted in metrics. The repair is counted a moment after the file was repaired.
    let told = |cluster: &mut Cluster, metric: &str| cluster.broker(leader).metric(metric).expect("asked");
    assert!(told(&mut cluster, "flowstone_rotten_ranges_total") >= 1.0);
    while told(&mut cluster, "flowstone_repaired_ranges_total") < 1.0 {
        assert!(began.elapsed() < HANG, "the repair is not reported");
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn full_disk_stops_one_copy_but_not_cluster() {
    let folder = tempfile::tempdir().expect("a folder");
    let disk = match SmallDisk::mount(&folder.path().join("disk"), 64) {
        Ok(disk) => disk,
        Err(failure) => return eprintln!("skipped, this test needs root: {failure}"),
    };
    let mut cluster = Setup::new(3).prepare().expect("three brokers");
    cluster.broker(3).set_data_dir(&disk.folder().join("data"));
    cluster.start_all().expect("three brokers form a cluster");
    let mut workload = Workload::start(&cluster, "checked", 3, &[]).expect("records in, records out");
    // A file that does not belong to the broker fills the disk.
    let filler = disk.folder().join("filler");
    let mut file = std::fs::File::create(&filler).expect("a file");
    while file.write_all(&[1; 1 << 16]).is_ok() {}
    drop(file);
    // Partitions that broker 3 leads accept no writes until there is disk space. The other partitions still do, and all
    // partitions can be read.
    let led_by_others =
        (0..3).filter(|partition| cluster.leader("checked", *partition).ok().flatten() != Some(3)).count();
    workload.goes_on_in(&cluster, led_by_others).expect("the other brokers continue");
    assert!(cluster.broker(3).is_running() && cluster.broker(3).ready().is_ok(), "it does not crash");
    std::fs::remove_file(&filler).expect("it is ours");
    all_is_well(&cluster, workload);
}

/// Kills broker 2 under load, applies `damage` to its data directory, and restarts it. Checks that the broker detects
/// the damage and rebuilds the affected replicas under new replica ids. Also checks that the rebuilt replicas count
/// towards a majority again.
#[track_caller]
fn killed_and_damaged(damage: impl FnOnce(&Path)) {
    let (mut cluster, mut workload) = three();
    // Without broker 1, every acknowledgement needs broker 2. So the data that is damaged below was acknowledged.
    cluster.broker(1).kill().expect("it runs");
    workload.goes_on(&cluster).expect("two are a majority");
    cluster.broker(2).kill().expect("it runs");
    damage(cluster.broker(2).data_dir());
    cluster.start_all().expect("the broker starts despite the damage");
    cluster.wait_healthy().expect("it gets back what it lost");
    let damaged = cluster.broker(2).messages();
    assert!(!damaged.contains("panicked"), "{damaged}");
    // JSON parsers keep only one value of each key, so no line may contain the same key twice.
    let is_read_whole = |line: &str| line.matches("\"message\":").count() <= 1;
    assert!(damaged.lines().all(is_read_whole), "{damaged}");
    // A replica that only truncated its log would work again too. But it would vote although it has lost entries that
    // it had acknowledged. So each damaged replica must be replaced by a new one.
    for partition in 0..3 {
        let replica = format!("\"checked-{partition}\"");
        let mut lines = damaged.lines();
        let is_replaced = lines.any(|line| line.contains("replacing the replica") && line.contains(&replica));
        assert!(is_replaced, "partition {partition} did not detect the loss: {damaged}");
    }
    cluster.broker(1).kill().expect("it runs");
    workload.goes_on(&cluster).expect("two are a majority");
    cluster.start_all().expect("it comes back");
    all_is_well(&cluster, workload);
}

/// Returns the paths in `segments` that belong to the test topic, by dropping those of the metadata log (topic id 1).
fn of_partitions(mut segments: Vec<PathBuf>) -> Vec<PathBuf> {
    segments.retain(|segment| !segment.to_string_lossy().contains("/00000000-0000-0000-0000-000000000001/"));
    assert_eq!(segments.len(), 3, "{segments:?}");
    segments
}

#[test]
fn flipped_byte_in_committed_tail_is_copied_again() {
    killed_and_damaged(|data_dir| {
        lose_journal(data_dir);
        for segment in of_partitions(active_segments(data_dir).expect("a folder")) {
            flip_byte(&segment).expect("content");
        }
    });
}

#[test]
fn missing_flushed_tail_is_detected() {
    killed_and_damaged(|data_dir| {
        lose_journal(data_dir);
        for segment in of_partitions(active_segments(data_dir).expect("a folder")) {
            forget_tail(&segment).expect("content");
        }
    });
}

/// Removes the journal's files. The next start would otherwise mend the newest bytes of the segments from them.
fn lose_journal(data_dir: &Path) {
    for file in std::fs::read_dir(data_dir.join("journal")).into_iter().flatten() {
        std::fs::remove_file(file.expect("a name").path()).expect("removed");
    }
}

/// Recursively lists the files under `folder` whose names satisfy `fits`.
fn files(folder: &Path, fits: &dyn Fn(&str) -> bool) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(folder).expect("a folder") {
        let path = entry.expect("read").path();
        if path.is_dir() {
            found.extend(files(&path, fits));
        } else if path.file_name().is_some_and(|name| fits(&name.to_string_lossy())) {
            found.push(path);
        }
    }
    found
}

#[test]
fn rotten_indexes_and_checkpoints_are_rebuilt() {
    killed_and_damaged(|data_dir| {
        let rotten = files(data_dir, &|name| name.ends_with(".index") || name.ends_with(".state"));
        // This fails for new files, which may still be empty.
        let flipped = rotten.iter().filter(|path| flip_byte(path).is_ok()).count();
        assert!(flipped >= 3, "{rotten:?}");
    });
}

#[test]
fn replica_with_rotten_hard_state_is_replaced() {
    killed_and_damaged(|data_dir| {
        let states = files(data_dir, &|name| name.starts_with("hard-state-"));
        let flipped = states.iter().filter(|path| flip_byte(path).is_ok()).count();
        assert!(flipped > 0 && flipped == states.len(), "{states:?}");
    });
}

/// Simulates a machine reboot by overwriting the boot id in the files of a killed broker. At its next start, the broker
/// assumes that its unflushed entries are lost. Returns the number of the broker's replicas that may have acknowledged
/// entries before flushing them, as `flowstone.flush=relaxed` allows.
fn forget_memory(data_dir: &Path) -> usize {
    let notes = files(data_dir, &|name| name == "relaxed");
    for note in notes.iter().chain([&data_dir.join("running")]) {
        assert!(note.is_file(), "{} is missing", note.display());
        std::fs::write(note, "another start of the machine").expect("written");
    }
    notes.len()
}

#[test]
fn restarted_machines_with_relaxed_topic_recover_longest_log() {
    let mut cluster = Setup::new(3).start().expect("three brokers form a cluster");
    cluster.ok(&["topic", "create", "relaxed", "-r", "3", "-c", "flowstone.flush=relaxed"]).expect("a topic");
    cluster.ok(&["produce", "relaxed", "/etc/hosts"]).expect("some lines");
    cluster.wait_healthy().expect("all replicas are in sync");
    let hosts = std::fs::read_to_string("/etc/hosts").expect("every machine has it");
    // One machine restarts. The other brokers still have all entries.
    cluster.broker(2).kill().expect("it runs");
    assert_eq!(forget_memory(cluster.broker(2).data_dir()), 1);
    cluster.start_all().expect("it comes back");
    cluster.wait_healthy().expect("its replica is copied again from the others");
    let said = cluster.broker(2).messages();
    assert!(said.contains("restarted without a clean stop: entries above"), "{said}");
    let recoveries = |cluster: &Cluster| cluster.json(&["cluster", "info"]).expect("asked")["recoveries"].clone();
    assert_eq!(recoveries(&cluster), serde_json::json!([]), "no partition was recovered");
    // All machines restart. The partition must continue with the longest log that is left on a disk.
    for id in cluster.ids() {
        cluster.broker(id).kill().expect("it runs");
        assert_eq!(forget_memory(cluster.broker(id).data_dir()), 1);
    }
    cluster.start_all().expect("they come back");
    cluster.wait_healthy().expect("the partition recovers automatically");
    let told = recoveries(&cluster);
    let reason = told[0]["reason"].as_str().unwrap_or_default();
    assert!(told[0]["topic"] == "relaxed" && reason.contains("lost their unflushed records"), "{told}");
    assert!(cluster.ok(&["consume", "relaxed", "-e"]).expect("it can be read") == hosts, "the kernel kept all of it");
    cluster.ok(&["produce", "relaxed", "/etc/hosts"]).expect("it can be written");
}

#[test]
fn copy_stopped_by_full_disk_continues_when_space_is_free() {
    let folder = tempfile::tempdir().expect("a folder");
    let disk = match SmallDisk::mount(&folder.path().join("disk"), 192) {
        Ok(disk) => disk,
        Err(failure) => return eprintln!("skipped, this test needs root: {failure}"),
    };
    let mut cluster = Setup::new(3).prepare().expect("three brokers");
    cluster.broker(3).set_data_dir(&disk.folder().join("data"));
    cluster.start_all().expect("three brokers form a cluster");
    // Digits of random numbers cannot be compressed.
    let mut random = Random::from_seed(1);
    let mut next = || format!("{:016x}", random.bits());
    let text: String = (0..40_000).map(|_| (0..64).map(|_| next()).collect::<String>() + "\n").collect();
    write(&cluster, &text);
    // After a clean stop, there is a checkpoint at the end of the log. So the whole log is copied as files, and no
    // entry is sent separately.
    for id in [1, 2] {
        cluster.wait_healthy().expect("all replicas are in sync");
        assert!(cluster.broker(id).terminate(Duration::from_secs(30)).expect("it stops").success());
        cluster.start_all().expect("it comes back");
    }
    cluster.wait_healthy().expect("all replicas are in sync");
    cluster.broker(3).kill().expect("it runs");
    cluster.broker(3).wipe().expect("it is killed");
    // The free disk space is smaller than the copy, but larger than the space that brokers keep free.
    let filler = disk.folder().join("filler");
    std::fs::write(&filler, vec![1; 160 << 20]).expect("there is disk space");
    cluster.start(3).expect("the binary starts");
    let began = Instant::now();
    let (mut pulled, mut free) = (0.0, f64::MAX);
    while pulled < 1e6 || free > 16e6 {
        let broker = cluster.broker(3);
        pulled = broker.metric("flowstone_pulled_bytes_total").unwrap_or(0.0);
        free = broker.metric("flowstone_disk_free_bytes").unwrap_or(f64::MAX);
        assert!(
            broker.is_running() && began.elapsed() < HANG,
            "{pulled} pulled, {free} free: {}",
            broker.last_messages()
        );
        std::thread::sleep(Duration::from_millis(20));
    }
    // The other replicas still accept reads and writes.
    cluster.ok(&["produce", "lines", "/etc/hosts"]).expect("two are a majority");
    assert!(cluster.ok(&["cluster", "health"]).is_err(), "the disk is too small for the copy");
    assert!(cluster.broker(3).is_running(), "it does not end");
    std::fs::remove_file(&filler).expect("it is ours");
    cluster.wait_healthy().expect("it gets the rest");
    let hosts = std::fs::read_to_string("/etc/hosts").expect("every machine has it");
    let read = cluster.ok(&["consume", "lines", "-e"]).expect("it can be read");
    assert!(read == text + &hosts, "every line, and no other");
}
