//! Advice about brokers that are down, gone or behind, and about moves that wait for them.

use super::operator::{DOCTOR, HEALTH, Operator, command_in, segment_with, until};
use flowstone_chaos::HANG;

const FAST_COPIES: &str = "cluster config set limits.pull_bytes_per_second=64MiB";

/// Writes so much to `t` that a copy of it lasts until [`FAST_COPIES`].
fn slow_down_copies(operator: &Operator) {
    operator.ok("bench produce --topic t --records 8000 --size 1000");
    operator.ok("cluster config set limits.pull_bytes_per_second=32KiB");
}

#[test]
#[ignore = "long: waits until a broker counts as dead"]
fn stopped_broker_is_started() {
    let mut operator = Operator::of(3);
    operator.create_on("t", "1,2,3");
    operator.stop(3);
    operator.is_told(HEALTH, "start it; if it is gone for good");
    operator.is_told("cluster health --without 1", "start it first");
    operator.is_told(DOCTOR, "start the broker, or name another one");
    operator.is_told(DOCTOR, "gets no heartbeats from it either: start it");
    operator.is_told(DOCTOR, "lists the partitions and the brokers they wait for");
    operator.start(3);
    operator.is_mended();
}

#[test]
#[ignore = "long: waits for a controller that cannot come"]
fn swapped_data_directories_are_swapped_back() {
    let mut operator = Operator::of(3);
    operator.create_on("t", "1,2,3");
    let own = [2, 3].map(|id| operator.data_dir(id));
    operator.stop(2);
    operator.stop(3);
    operator.cluster.broker(2).set_data_dir(&own[1]);
    operator.cluster.broker(3).set_data_dir(&own[0]);
    operator.is_told(DOCTOR, "start it, or allow connections from here");
    operator.is_told(DOCTOR, "if one does not come up, its log says why");
    operator.start(2);
    operator.start(3);
    for (id, other) in [(2, 3), (3, 2)] {
        let said = operator.cluster.broker(id).wait_for_end(HANG).expect("it refuses to start").messages;
        assert!(said.contains(&format!("belongs to broker {other};")) && said.contains("swap them back"), "{said}");
    }
    operator.cluster.broker(2).set_data_dir(&own[0]);
    operator.cluster.broker(3).set_data_dir(&own[1]);
    operator.cluster.start_all().expect("they start");
    operator.is_mended();
    assert_eq!(operator.ok("consume t -e"), "first\n");
}

#[test]
#[ignore = "long: waits until a broker counts as dead"]
fn move_to_a_dead_broker_is_cancelled() {
    let mut operator = Operator::of(4);
    operator.create_on("t", "1,2,3");
    slow_down_copies(&operator);
    operator.ok("partition move t 0 --to 1,2,4 --no-wait");
    operator.stop(4);
    let advice = operator.is_told(HEALTH, "or give the moves up with");
    operator.follows(&advice, "partition cancel-move");
    operator.is_mended();
    operator.is_told(HEALTH, "it can return at any time");
    operator.start(4);
    operator.is_mended();
}

#[test]
#[ignore = "long: waits until two brokers count as dead"]
fn dead_broker_and_its_dead_successor_are_replaced() {
    let mut operator = Operator::of(6);
    operator.create_on("t", "1,2,4");
    operator.produce("t", "marker");
    // A move does not wait for a broker that is down, but for one that cannot create the replica's folder.
    let segment = until("the record", || segment_with(&operator.data_dir(4).join("topics"), "marker")).0;
    let topic = segment.ancestors().nth(2).and_then(|folder| folder.file_name()).expect("the topic's folder");
    let obstacle = operator.data_dir(5).join("topics").join(topic);
    drop(std::fs::remove_dir_all(&obstacle));
    std::fs::write(obstacle, "").expect("written");
    operator.stop(4);
    let advice = operator.is_told(HEALTH, "give its replicas to another one");
    operator.ok(&command_in(&advice, "broker-admin replace").replace("NEW", "5 --no-wait"));

    let advice = operator.is_told(HEALTH, "can no longer be cancelled");
    assert!(operator.run("partition cancel-move t 0").is_err());
    operator.cluster.broker(5).kill().expect("it runs");
    operator.is_told(HEALTH, "broker 5 is down");
    operator.ok(&command_in(&advice, "broker-admin replace").replace("NEW", "6 --no-wait"));
    operator.is_told(DOCTOR, "shows the cluster as the controller sees it");
    for id in [4, 5] {
        let advice = operator.is_told(HEALTH, "removes it from the cluster");
        operator.follows(&advice, "broker-admin decommission");
        operator.addresses.remove(&id);
    }
    operator.is_mended();
}

#[test]
#[ignore = "long: waits until a broker counts as dead"]
fn partition_goes_on_without_its_dead_majority() {
    let mut operator = Operator::of(4);
    operator.create_on("t", "3,4");
    operator.create_on("other", "2,3,4");
    operator.stop(4);
    let advice = operator.is_told(HEALTH, "only if it is gone for good, go on without its records");
    operator.follows(&advice, "partition recover");
    operator.follows(&advice.replace(" --dry-run", ""), "partition recover");
    operator.follows(&advice.replace("NEW", "1"), "broker-admin replace");
    operator.is_mended();
    assert_eq!(operator.ok("consume t -e"), "first\n");
}

#[test]
#[ignore = "long: watches the trend of a lag"]
fn broker_with_a_new_disk_catches_up() {
    let mut operator = Operator::of(5);
    operator.create_on("t", "3,4,5");
    slow_down_copies(&operator);
    operator.stop(5);
    operator.replace_disk(4);
    operator.is_told(HEALTH, "start the brokers that are down: its replicas can be copied");
    operator.start(5);
    operator.is_told(HEALTH, "its replicas are copied again from the other brokers");
    operator.is_told("cluster health --without 3", "names the cause, and says whether waiting helps");
    operator.ok(FAST_COPIES);
    operator.is_mended();
}

#[test]
#[ignore = "long: waits until a frozen broker counts as dead, twice, and for the end of its trial"]
fn trial_ends_once_the_broker_stays_up() {
    let mut operator = Operator::of(4);
    operator.addresses.remove(&4);
    for _ in 0..2 {
        operator.cluster.broker(4).pause().expect("it runs");
        operator.sees(HEALTH, "broker 4: is down");
        operator.cluster.broker(4).resume().expect("it runs");
        operator.sees(HEALTH, "4 of 4 alive");
    }
    operator.is_told(HEALTH, "each further failure prolongs the trial");
    operator.is_mended();
}

#[test]
#[ignore = "long: waits for the timeouts of calls"]
fn stuck_broker_is_restarted() {
    let mut operator = Operator::prepare(4);
    (1..=4).for_each(|id| operator.set(id, "limits.broker_session_timeout=2m"));
    let mut operator = operator.started();
    operator.cluster.broker(4).pause().expect("it runs");
    operator.is_told(HEALTH, "check that it is running, and check the network");
    operator.is_told("cluster health -o wide", "the controller: check the network between the two");
    operator.is_told(DOCTOR, "restart it if it is stuck");
    operator.cluster.broker(4).kill().expect("it runs");
    operator.start(4);
    operator.is_mended();
}

#[test]
#[ignore = "long: copies a partition"]
fn broker_can_stop_once_its_move_is_done() {
    let mut operator = Operator::of(4);
    operator.create_on("t", "4");
    slow_down_copies(&operator);
    operator.ok("partition move t 0 --to 1 --no-wait");
    operator.is_told("cluster health --without 4", "wait until it is done");
    operator.ok(FAST_COPIES);
    operator.is_mended();
}

#[test]
#[ignore = "long: waits until a broker counts as dead"]
fn move_off_a_dead_broker_is_awaited() {
    let mut operator = Operator::of(4);
    operator.create_on("t", "1,2,4");
    slow_down_copies(&operator);
    operator.stop(4);
    operator.ok("partition move t 0 --to 1,2,3 --no-wait");
    let advice = operator.is_told(HEALTH, "shows the progress; stop no other broker");
    operator.follows(&advice, "partition list");
    operator.ok(FAST_COPIES);
    operator.is_mended();
}
