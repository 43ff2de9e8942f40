//! `partition recover --empty`, for partitions that have lost all their disks.

use super::operator::{HEALTH, Operator, command_in, files_in, segment_with, until};
use flowstone_chaos::free_address;
use serde_json::json;

/// Restarts the only broker without the folders of the replicas that have one of `texts`.
fn lose_replicas(operator: &mut Operator, texts: &[&str]) {
    operator.stop(1);
    for text in texts {
        let (segment, _) = segment_with(&operator.data_dir(1).join("topics"), text).expect(text);
        std::fs::remove_dir_all(segment.parent().expect("a folder")).expect("removed");
    }
    operator.start(1);
    operator.is_told(HEALTH, "replicas have failed");
}

#[track_caller]
fn assert_next_offset(operator: &Operator, topic: &str, offset: i64) {
    operator.produce(topic, "new");
    let record = operator.json(&format!("consume {topic} -e"));
    assert_eq!((&record["offset"], &record["value"]), (&json!(offset), &json!("new")));
}

#[test]
fn partition_without_any_disk_starts_empty() {
    let mut operator = Operator::of(4);
    operator.ok("topic create t -p 2 -r 1");
    for (partition, broker) in [(0, 4), (1, 1)] {
        operator.ok(&format!("partition move t {partition} --to {broker}"));
        operator.produce(&format!("t -p {partition}"), "a\nb\nc");
    }
    operator.ok("consume t -g readers -e");
    operator.sees("partition recover t 0 --empty", "leads the partition");
    operator.replace_disk(4);

    let advice = operator.is_told(HEALTH, "which shows first what is lost");
    let refusal = operator.sees(command_in(&advice, "partition recover --all"), "--empty`");
    for unnamed in ["--all --empty", "t --empty", "t 0 --min-offset 5"] {
        operator.sees(&format!("partition recover {unnamed}"), "Usage:");
    }
    operator.sees("partition recover t 0 --empty --dry-run", "at offset 3, known from group `readers`");
    assert_eq!(operator.json("cluster info")["recoveries"], json!([]));
    operator.follows(&refusal, "partition recover t 0");
    operator.is_mended();

    operator.sees("topic describe t", "offsets 0 to 2");
    operator.restart(4, "");
    assert_next_offset(&operator, "t -p 0", 3);
    assert_eq!(operator.ok("consume t -g readers -e"), "new\n");
    assert_eq!(operator.ok("consume t -p 1 -e"), "a\nb\nc\n");
}

#[test]
#[ignore = "long: waits until a frozen broker counts as dead"]
fn replicas_that_return_after_an_empty_recovery_are_set_aside() {
    let mut operator = Operator::of(5);
    operator.create_on("t", "4,5");
    operator.create_on("back", "1,2,3,4,5");
    operator.produce("t", "unassigned");
    operator.produce("back", "overwritten");
    // Broker 4 finds its old files at its start, and broker 5 has them open.
    operator.stop(4);
    operator.sees("partition recover t 0 --empty", "keep them with `--from 5`");
    operator.cluster.broker(5).pause().expect("it runs");
    operator.is_told(HEALTH, "broker 5 is down");
    operator.sees("partition recover t 0 --empty --dry-run", "may still have the records");
    operator.ok("partition recover t 0 --empty --min-offset 100");
    // Too few brokers are left for `back`, so new replicas of it wait for the two.
    for id in [1, 2, 3] {
        operator.stop(id);
        let (segment, _) = segment_with(&operator.data_dir(id).join("topics"), "overwritten").expect("stored");
        std::fs::remove_dir_all(segment.parent().expect("a folder")).expect("removed");
        operator.start(id);
    }
    operator.sees("partition recover back 0 --empty --dry-run", "it starts empty at offset 0");
    operator.ok("partition recover back 0 --empty");
    assert_next_offset(&operator, "t", 100);

    operator.cluster.start_all().expect("they return");
    operator.is_mended();
    for id in [4, 5] {
        let aside = operator.data_dir(id).join("set-aside");
        until("the old records", || {
            ["unassigned", "overwritten"].iter().all(|text| segment_with(&aside, text).is_some())
        });
    }
    operator.ok("partition move t 0 --to 4,5 --yes");
    assert_eq!(operator.ok("consume t -e"), "new\n");
}

#[test]
fn empty_log_begins_behind_queues_backups_and_objects() {
    let mut operator = Operator::prepare(1);
    let archive = operator.path("archive");
    std::fs::create_dir(&archive).expect("created");
    operator.set(1, &format!("archive.url={}", archive.display()));
    let mut operator = operator.started();
    operator.ok("archive enable");
    operator.ok("topic create saved -p 1");
    operator.ok("topic create unsaved jobs -p 1 -c remote.storage.enable=false");
    operator.produce("saved", "in-backup");
    operator.produce("unsaved", "only-counted\nb");
    operator.ok("backup create");
    operator.produce("jobs", "old-job\nb\nc");
    operator.ok("queue create mail --topic jobs");
    operator.ok("queue seek mail --to end");
    operator.ok("queue create behind --topic jobs");
    let objects = || files_in(&archive).iter().filter(|path| path.to_string_lossy().contains("/objects/")).count();
    let before = objects();
    operator.ok("topic create uploaded -p 1 -c segment.ms=1000");
    operator.produce("uploaded", "in-object\nb\nc\nd");
    until("an upload", || objects() > before);
    lose_replicas(&mut operator, &["in-backup", "only-counted", "old-job", "in-object"]);

    operator.sees("partition recover saved 0 --empty --dry-run", "keep them with `--from-backup`");
    operator.ok("partition recover saved 0 --from-backup");
    for (topic, offset) in [("unsaved", 2), ("jobs", 3), ("uploaded", 4)] {
        operator.ok(&format!("partition recover {topic} 0 --empty"));
        assert_next_offset(&operator, topic, offset);
    }
    for queue in ["mail", "behind"] {
        assert_eq!(operator.ok(&format!("queue work {queue} -n 1 -- cat")).trim(), "new");
    }
    operator.is_mended();
    operator.ok("backup create");
    operator.ok("topic restore uploaded --as copy");
    assert_eq!(operator.ok("consume copy -e"), "new\n");
}

#[test]
fn coordinators_start_empty_and_groups_come_first() {
    let mut operator = Operator::of(1);
    operator.ok("topic create t -p 1");
    operator.produce("t --transactional-id importer", "lost-record");
    operator.ok("consume t -g readers -e");
    std::fs::write(operator.path("a.avsc"), r#"{"type": "fixed", "name": "LostSchema", "size": 1}"#).expect("written");
    operator.ok("schema create a a.avsc");
    lose_replicas(&mut operator, &["lost-record", "readers", "importer", "LostSchema"]);

    operator.sees("partition recover __cluster_metadata 0 --empty", "the metadata cannot start empty");
    operator.sees("partition recover t 0 --empty", "offsets could go back");
    operator.ok("partition recover t 0 --empty --min-offset 0 --dry-run");
    let registry = operator.is_told(HEALTH, "start its brokers, or see");
    operator.follows(&operator.sees(command_in(&registry, "partition recover"), "--empty`"), "partition recover");
    for topic in ["__consumer_offsets", "__transaction_state", "t"] {
        operator.follows(&operator.sees(&format!("partition recover {topic}"), "--empty`"), "partition recover");
    }
    operator.is_mended();
    operator.produce("t --transactional-id importer", "new");
    assert_eq!(operator.ok("consume t -g readers -e"), "new\n");
    assert_ne!(operator.ok("schema create a a.avsc -o name"), "1\n", "a lost id is not used again");
}

#[test]
#[ignore = "long: waits for several rounds of a copier"]
fn emptied_mirror_is_copied_again() {
    let kafka = free_address();
    let mut source = Operator::prepare(1);
    source.set(1, &format!("listen.kafka={kafka}"));
    let source = source.started();
    source.create_on("t", "1");
    source.produce("t", "mirrored");
    let mut operator = Operator::of(1);
    let file = format!("name = 'm'\ntopics = 't'\nfrom.kafka = '{kafka}'\nto.server = '{}'", operator.addresses[&1]);
    std::fs::write(operator.path("m.toml"), file).expect("written");
    let _copier = operator.spawn("mirror run m.toml");
    operator.sees("consume t -e", "mirrored");
    operator.ok("consume t -g readers -e");
    lose_replicas(&mut operator, &["mirrored"]);
    assert_eq!(operator.json("partition recover t 0 --empty")["end_offset"], 0);
    operator.sees("consume t -e", "mirrored");
    operator.is_mended();

    // Once it is promoted, its offsets are its own.
    operator.ok("mirror promote m.toml --force --yes");
    lose_replicas(&mut operator, &["mirrored"]);
    operator.ok("partition recover t 0 --empty");
    assert_next_offset(&operator, "t", 2);
}
