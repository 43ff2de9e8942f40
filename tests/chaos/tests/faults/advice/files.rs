//! Advice about files that are damaged, missing, or older copies.

use super::operator::{DOCTOR, HEALTH, Operator, command_in, segment_with, until};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::Command;

/// Copies the data directory of a stopped broker.
fn copy(operator: &mut Operator, id: i32) -> PathBuf {
    let copy = operator.path("copy");
    assert!(Command::new("cp").arg("-a").arg(operator.data_dir(id)).arg(&copy).status().expect("it runs").success());
    copy
}

#[test]
fn damaged_records_are_given_up() {
    let mut operator = Operator::of(1);
    operator.ok("topic create rotten cut headless -p 1");
    for (topic, value) in [("rotten", "flipped"), ("rotten", "kept"), ("cut", "shortened"), ("headless", "oldest")] {
        operator.produce(topic, value);
    }
    operator.stop(1);
    let topics = operator.data_dir(1).join("topics");
    let open = |text| {
        let (path, position) = segment_with(&topics, text).expect("stored");
        (std::fs::File::options().write(true).open(path).expect("opened"), position as u64)
    };
    let (rotten, position) = open("flipped");
    rotten.write_all_at(b"x", position).expect("written");
    let (cut, position) = open("shortened");
    cut.set_len(position).expect("cut");
    std::fs::remove_file(segment_with(&topics, "oldest").expect("stored").0).expect("removed");
    operator.start(1);

    let advice = operator.is_told(HEALTH, "if damaged ones stay without a leader");
    operator.is_told(DOCTOR, "shows their state");
    operator.sees("consume rotten -e", "partition recover");
    let damage = operator.is_told(HEALTH, "shows how to go on without them");
    assert!(operator.follows(&damage, "partition recover").contains("rotten"));
    operator.follows(advice.split_once("if damaged ones").expect("quoted").1, "partition recover");
    let advice = operator.is_told(DOCTOR, "to that offset accepts the loss");
    assert!(advice.contains("headless/0 below offset 1"), "{advice}");
    operator.ok(&format!("{} headless 0 1", command_in(&advice, "topic trim")));
    operator.is_mended();
    assert_eq!(operator.ok("consume rotten -e"), "kept\n");
}

#[test]
#[ignore = "long: watches the trend of a lag"]
fn lost_replica_is_copied_again() {
    let mut operator = Operator::of(3);
    operator.create_on("t", "1,2,3");
    operator.produce("t", "marker");
    operator.ok("bench produce --topic t --records 8000 --size 1000");
    operator.ok("cluster config set limits.pull_bytes_per_second=64KiB");
    operator.stop(3);
    let (segment, _) = segment_with(&operator.data_dir(3).join("topics"), "marker").expect("stored");
    std::fs::remove_dir_all(segment.parent().expect("a folder")).expect("removed");
    operator.start(3);
    operator.is_told(HEALTH, "not known yet whether their lag shrinks");
    operator.is_told(DOCTOR, "wait before you stop another broker");
    operator.is_told(HEALTH, "they are removed once the new replicas have caught up");
    operator.is_told(HEALTH, "wait: their lag shrinks");
    operator.ok("cluster config set limits.pull_bytes_per_second=1KiB");
    operator.is_told(HEALTH, "and `limits.pull_bytes_per_second`");
    operator.ok("cluster config set limits.pull_bytes_per_second=64MiB");
    operator.is_mended();
}

#[test]
#[ignore = "long: restarts brokers several times"]
fn older_copy_of_a_data_directory_catches_up() {
    let mut operator = Operator::of(5);
    operator.create_on("t", "4,5");
    operator.stop(4);
    let older = copy(&mut operator, 4);
    operator.start(4);
    operator.is_mended();
    operator.restart(4, "");
    operator.is_mended();
    operator.stop(5);
    operator.stop(4);
    operator.cluster.broker(4).set_data_dir(&older);
    operator.start(4);
    operator.is_told(HEALTH, "start all brokers and wait");
    operator.is_told(DOCTOR, "start all brokers and wait");
    operator.start(5);
    operator.is_mended();
}

#[test]
#[ignore = "long: restarts brokers several times"]
fn diverged_replicas_are_saved_and_deleted() {
    let mut operator = Operator::of(3);
    operator.create_on("t", "1,2,3");
    operator.stop(2);
    operator.stop(3);
    let older = copy(&mut operator, 3);
    operator.start(3);
    operator.produce("t", "acknowledged");
    operator.produce("t", "committed after it");
    operator.stop(1);
    operator.stop(3);
    operator.cluster.broker(3).set_data_dir(&older);
    operator.start(2);
    operator.start(3);
    let advice = operator.is_told(&format!("{HEALTH} --server {}", operator.addresses[&3]), "only if its data is gone");
    assert!(advice.contains("flowstone cluster stop-waiting 1"), "{advice}");
    assert_eq!(operator.json("cluster stop-waiting 1"), serde_json::json!([{ "broker": 3 }]));
    operator.sees(HEALTH, "broker 1 is down");
    operator.produce("t", "later");
    // Broker 3 may lead the same term as in its forgotten run, and the two logs would then pass for equal.
    operator.restart(3, "");
    operator.produce("t", "in the next term");
    operator.start(1);
    operator.is_told(HEALTH, "save the records that you need from");
    operator.is_told(DOCTOR, "save what you need from");
    let aside = operator.data_dir(1).join("set-aside");
    until("the lost record", || segment_with(&aside, "acknowledged").is_some());
    std::fs::remove_dir_all(aside).expect("removed");
    operator.is_mended();
}
