//! Tests `flowstone partition recover` for partitions whose only replica is damaged.

use crate::daemon::{Daemon, Setup};
use serde_json::{Value, json};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// Returns the segment below `folder` that contains `text`, with its bytes and the text's position.
fn segment_with(folder: &Path, text: &str) -> Option<(PathBuf, Vec<u8>, usize)> {
    std::fs::read_dir(folder).ok()?.flatten().map(|entry| entry.path()).find_map(|path| {
        if path.extension().is_none_or(|extension| extension != "log") {
            return segment_with(&path, text);
        }
        let bytes = std::fs::read(&path).expect("readable");
        let position = bytes.windows(text.len()).position(|window| window == text.as_bytes())?;
        Some((path, bytes, position))
    })
}

/// Returns the partition, the first offset and the end of each lost range of `topic`.
fn lost(broker: &Daemon, topic: &str) -> Value {
    let described = broker.run(&["topic", "describe", topic, "-o", "json"]).ok();
    let described: Value = serde_json::from_slice(&described).expect("a topic");
    let partitions = described["partitions"].as_array().expect("a list").iter();
    let ranges = partitions.flat_map(|partition| partition["lost"].as_array().expect("a list"));
    ranges.map(|range| json!([range["partition"], range["first_offset"], range["end_offset"]])).collect()
}

#[test]
fn damaged_partitions_continue_with_all_that_can_be_read() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let data = folder.path().join("data");
    let setup = Setup::new(&data);
    let broker = setup.start();
    broker.run(&["topic", "create", "t", "-p", "4"]).ok();
    for (partition, values) in [&["end-0", "end-1"][..], &["mid-0", "mid-1", "mid-2"], &["gone"]].iter().enumerate() {
        for value in *values {
            broker.feed(&["produce", "t", "-p", &partition.to_string()], value.as_bytes()).ok();
        }
    }
    broker.run(&["consume", "t", "-g", "ahead", "-e"]).ok();
    broker.stop();
    let find = |text| segment_with(&data.join("topics"), text).expect("stored");
    let (path, bytes, position) = find("end-1");
    std::fs::write(path, &bytes[..position]).expect("written");
    let (path, mut bytes, position) = find("mid-1");
    bytes[position] ^= 1;
    std::fs::write(&path, bytes).expect("written");
    std::fs::remove_file(path.with_extension("index")).expect("removed");
    std::fs::remove_dir_all(find("gone").0.parent().expect("a folder")).expect("removed");

    let broker = setup.start();
    let outcomes = |arguments: &[&str]| {
        let ended = broker.run(&[&["partition", "recover", "-o", "json"], arguments].concat());
        let rows: Vec<Value> = serde_json::from_slice(&ended.stdout).expect("a list");
        ended.fails(1, &["1 of 3 partitions"]);
        rows
    };
    let planned = outcomes(&["t", "--dry-run"]);
    let results = |rows: &[Value]| rows.iter().map(|row| row["result"].clone()).collect::<Vec<_>>();
    assert_eq!(results(&planned), ["planned", "planned", "failed"]);
    assert_eq!(planned[1]["recovered"]["gaps"], json!([{"start": 1, "end": 2}]));
    assert!(planned[2]["error"].as_str().is_some_and(|error| error.contains("--from 1")), "{planned:?}");
    assert!(planned[2]["error"].to_string().contains("use `--empty`, which keeps offsets"), "{planned:?}");
    assert!(!data.join("set-aside").exists(), "a dry run changes nothing");

    let recovered = outcomes(&["--all"]);
    assert_eq!(results(&recovered), ["recovered", "recovered", "failed"]);
    assert_eq!(recovered[0]["recovered"], planned[0]["recovered"]);
    let aside = recovered[1]["recovered"]["set_aside"].as_str().expect("a folder");
    assert!(segment_with(Path::new(aside), "mid-0").is_some(), "the damaged file is kept");
    broker.run(&["group", "list"]).ok();
    let says = ["was recovered", "starts empty", "new records begin at offset 1", "group `ahead`"];
    broker.run(&["partition", "recover", "t", "2", "--from", "1"]).fails(0, &says);
    broker.run(&["partition", "recover", "--all"]).fails(0, &["nothing needs a recovery"]);
    for partition in ["0", "1", "2"] {
        broker.feed(&["produce", "t", "-p", partition], b"new").ok();
    }

    broker.kill();
    let broker = setup.start();
    for (partition, values) in [("0", "end-0\nnew\n"), ("1", "mid-0\nmid-2\nnew\n"), ("2", "new\n")] {
        assert_eq!(broker.run(&["consume", "t", "-p", partition, "-e"]).text(), values);
    }
    // The header of the cut batch is left, so its offset becomes a hole, and the lost end lies behind that.
    assert_eq!(recovered[0]["recovered"]["gaps"], json!([{"start": 1, "end": 2}]));
    assert_eq!(lost(&broker, "t"), json!([[0, 1, 2], [0, 2, null], [1, 1, 2], [2, 0, 1], [2, 1, null]]));
}

#[test]
fn damage_that_leaves_a_leader_is_named_and_can_be_given_up() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let data = folder.path().join("data");
    let setup = Setup::new(&data);
    let broker = setup.start();
    broker.run(&["topic", "create", "rotten", "emptied"]).ok();
    for (topic, value) in [("rotten", "rot-0"), ("rotten", "rot-1"), ("rotten", "rot-2"), ("emptied", "oldest")] {
        broker.feed(&["produce", topic], value.as_bytes()).ok();
    }
    broker.stop();
    let find = |text| segment_with(&data.join("topics"), text).expect("stored");
    let (path, mut bytes, position) = find("rot-1");
    bytes[position] ^= 1;
    std::fs::write(path, bytes).expect("written");
    std::fs::remove_file(find("oldest").0).expect("removed");

    let broker = setup.start();
    broker.run(&["consume", "rotten", "-e"]).fails(1, &["partition recover"]);
    broker.stop();
    let broker = setup.start();
    let health = broker.run(&["cluster", "health", "-o", "json"]);
    let health: Value = serde_json::from_slice(&health.stdout).expect("a report");
    let causes = health["causes"].to_string();
    assert!(causes.contains("rotten/0 at offset 1") && causes.contains("emptied/0 below offset 1"), "{causes}");
    assert_eq!(health.get("checked_age_ms"), Some(&Value::Null), "no scan has run since the start");

    broker.run(&["partition", "recover", "--all", "--dry-run"]).ok();
    broker.feed(&["produce", "rotten"], b"new").ok();
    broker.run(&["partition", "recover", "--all"]).fails(0, &["rotten/0 was recovered", "1 offset(s) cannot be read"]);
    assert_eq!(broker.run(&["consume", "rotten", "-e"]).text(), "rot-0\nrot-2\nnew\n");
    let lake = folder.path().join("lake").display().to_string();
    let copied = broker.run(&["table", "run", "rotten", "--once", "--to", &lake]);
    copied.fails(0, &["the table cannot get what partition 0 has lost", "added 3 rows"]);
    broker.run(&["topic", "trim", "emptied", "0", "1", "--yes"]).ok();
    broker.run(&["cluster", "health", "--wait", "30s"]).ok();
}

#[test]
fn damaged_end_is_stored_as_a_hole_if_a_record_follows_the_dry_run() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let data = folder.path().join("data");
    let broker = Setup::new(&data).start();
    broker.run(&["topic", "create", "t"]).ok();
    for value in ["kept", "rotten"] {
        broker.feed(&["produce", "t"], value.as_bytes()).ok();
    }
    let (path, _, position) = segment_with(&data.join("topics"), "rotten").expect("stored");
    let file = std::fs::File::options().write(true).open(path).expect("opened");
    file.write_all_at(b"x", position as u64).expect("written");
    broker.run(&["consume", "t", "-e"]).fails(1, &["partition recover"]);
    broker.run(&["partition", "recover", "t", "--dry-run"]).ok();
    broker.feed(&["produce", "t"], b"new").ok();
    broker.run(&["partition", "recover", "t"]).ok();
    assert_eq!(lost(&broker, "t"), json!([[0, 1, 2]]));
}

#[test]
fn recovered_registry_takes_its_lost_schemas_from_the_backup_but_no_deleted_one() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let (data, archive) = (folder.path().join("data"), folder.path().join("archive"));
    std::fs::create_dir(&archive).expect("created");
    let setup = Setup::new(&data).set(&format!("archive.url={}", archive.display()));
    let create = |broker: &Daemon, name: &str| {
        let schema = format!(r#"{{"type": "fixed", "name": "{name}", "size": 1}}"#);
        broker.feed(&["schema", "create", name, "-", "--format", "avro", "-o", "name"], schema.as_bytes()).text()
    };
    let find = |text| segment_with(&data.join("topics"), text).expect("stored");
    let recover = ["partition", "recover", "__schemas", "0", "--from", "1"];
    let broker = setup.start();
    broker.run(&["archive", "enable"]).ok();
    assert_eq!([create(&broker, "Kept"), create(&broker, "Removed")], ["1\n", "2\n"]);
    broker.run(&["backup", "create"]).ok();
    broker.stop();
    std::fs::remove_dir_all(find("Removed").0.parent().expect("a folder")).expect("removed");

    let broker = setup.start();
    let health = String::from_utf8_lossy(&broker.run(&["cluster", "health"]).stdout).into_owned();
    assert!(health.contains("the schema registry does not answer"), "{health}");
    let says = ["starts empty", "cannot be decoded", "2 lost version(s) of schemas were taken from backup"];
    assert!(!broker.run(&recover).fails(0, &says).contains("group seek"));
    assert!(broker.run(&["schema", "get", "--id", "2"]).text().contains("Removed"));
    broker.run(&["schema", "delete", "Removed"]).ok();
    broker.run(&["schema", "delete", "Removed", "--permanent"]).ok();
    assert_eq!(create(&broker, "Latest"), "100003\n");
    broker.stop();
    let (path, bytes, position) = find("Latest");
    std::fs::write(path, &bytes[..position]).expect("written");

    let broker = setup.start();
    broker.run(&recover).fails(0, &["it has none"]);
    let subjects = broker.run(&["schema", "list", "--deleted", "-o", "name"]).text();
    assert!(subjects.contains("Kept") && !subjects.contains("Removed"), "{subjects}");
}
