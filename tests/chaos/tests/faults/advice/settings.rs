//! Advice about the settings of brokers, topics and the cluster.

use super::operator::{DOCTOR, HEALTH, Operator, command_in, until};
use flowstone_chaos::{Process, free_address};
use std::io::Write;
use std::net::TcpStream;
use std::process::Stdio;
use std::time::Duration;

#[test]
#[ignore = "long: restarts a broker, and moves replicas"]
fn racks_listeners_and_replicas_are_evened_out() {
    let mut operator = Operator::prepare(4);
    (1..=3).for_each(|id| operator.set(id, &format!("listen.kafka={}", free_address())));
    operator.set(4, "node.rack=");
    let mut operator = operator.started();
    operator.is_told(HEALTH, "set its `node.rack`, and restart it");
    operator.is_told(HEALTH, "give all brokers the same names in `listen.kafka`");
    operator.restart(4, &format!("node.rack=rack-1 listen.kafka={}", free_address()));
    operator.is_mended();

    operator.create_on("t", "1,2,4");
    let advice = operator.is_told(HEALTH, "move a replica of each to another rack");
    operator.ok(&format!("{} t 0 --to 1,2,3", command_in(&advice, "partition move")));
    operator.is_mended();

    for (command, text) in
        [(DOCTOR, "use 3 replicas on 3 brokers"), ("cluster health --without 2", "use three replicas")]
    {
        operator.ok("partition move t 0 --to 1,2 --yes");
        let advice = operator.is_told(command, text);
        operator.follows(&advice.replace("TOPIC", "t"), "topic alter");
        operator.is_mended();
    }
}

#[test]
fn pause_maintenance_and_hold_are_ended() {
    let mut operator = Operator::of(1);
    operator.ok("cluster config set autopilot.mode=on");
    for (command, text) in [
        ("autopilot pause", "lets it continue"),
        ("broker-admin maintain 1 --no-wait", "ends that now"),
        ("cluster upgrade hold", "ends the hold"),
    ] {
        operator.ok(command);
        let advice = operator.is_told(HEALTH, text);
        operator.follows(&advice, "");
        operator.is_mended();
    }
}

#[test]
#[ignore = "long: waits until the autopilot heals"]
fn autopilot_gets_a_broker_and_may_act() {
    let mut operator = Operator::prepare(4);
    (1..=3).for_each(|id| operator.start(id));
    operator.sees(HEALTH, "3 of 3 alive");
    operator.create_on("t", "1,2,3");
    operator.ok("cluster config set autopilot.mode=advise autopilot.dead_after=10s");
    operator.stop(3);
    let advice = operator.is_told(HEALTH, "no other broker can take them: add one");
    operator.is_told(HEALTH, "see `flowstone autopilot`");
    operator.follows(&advice, "autopilot");
    operator.start(4);
    let advice = operator.is_told(HEALTH, "to let it act, ");
    operator.follows(&advice, "cluster config set");
    operator.is_mended();
}

#[test]
fn clock_and_limit_on_files_are_corrected() {
    let mut operator = Operator::prepare(1);
    operator.rig_machine(1, Duration::from_secs(5));
    let mut operator = operator.started();
    operator.is_told(DOCTOR, "synchronize it by NTP");
    operator.cluster.broker(1).set_prelude("");
    operator.restart(1, "");
    operator.is_mended();

    let connect = |operator: &Operator, count| -> Vec<TcpStream> {
        (0..count).map(|_| TcpStream::connect(&operator.addresses[&1]).expect("queued")).collect()
    };
    operator.restart(1, "limits.handshake_timeout=1h");
    operator.cluster.broker(1).limit_open_files(200).expect("lowered");
    let mut held = connect(&operator, 200);
    until("a refusal", || operator.cluster.broker(1).messages().contains("cannot accept them"));
    operator.cluster.broker(1).limit_open_files(270).expect("raised");
    operator.is_told(HEALTH, "with too many open files, raise the hard limit");
    operator.is_told(DOCTOR, "raise its hard limit");
    operator.restart(1, "");
    held.extend(connect(&operator, 200));
    operator.is_mended();
}

#[test]
fn keys_get_their_partitioner() {
    let mut operator = Operator::of(1);
    let records = |partition_of: fn(&str) -> u32| -> String {
        let keys = (0..40).map(|number| format!("key-{number}"));
        keys.map(|key| format!("{{\"key\": \"{key}\", \"value\": \"v\", \"partition\": {}}}\n", partition_of(&key)))
            .collect()
    };
    operator.ok("topic create other scattered -p 4");
    operator.produce("other --input json --keep-partitions", &records(|key| crc32fast::hash(key.as_bytes()) % 4));
    let advice = operator.is_told(DOCTOR, "flowstone.key.partitioner=crc32");
    operator.follows(&advice, "topic alter");
    operator.is_mended();

    operator.produce("scattered --input json --keep-partitions", &records(|_| 0));
    operator.ok("topic alter scattered -c flowstone.key.index=true -c retention.ms=-1");
    operator.is_told(DOCTOR, "copy its records into a new topic");
    operator.ok("topic create placed -p 4 -c flowstone.key.index=true -c retention.ms=-1");
    operator.produce("placed --input json", &operator.ok("consume scattered -e -o json"));
    operator.ok("topic delete scattered --yes");
    operator.is_mended();
}

#[test]
#[ignore = "long: creates a hundred topics"]
fn topic_that_doctor_leaves_out_is_sampled() {
    let operator = Operator::of(1);
    let topics: Vec<String> = (0..100).map(|number| format!("t{number}")).collect();
    operator.ok(&format!("topic create {} unsampled -p 2", topics.join(" ")));
    operator.produce("unsampled -k :", "key:value");
    let advice = operator.sees(DOCTOR, "TOPIC` samples one").replace("TOPIC", "unsampled");
    assert_eq!(operator.json(command_in(&advice, "topic describe"))["placement"]["sampled"], 1);
}

#[test]
fn hanging_transaction_is_aborted() {
    let mut operator = Operator::prepare(1);
    operator.set(1, "transaction.max_timeout=2h");
    let mut operator = operator.started();
    operator.ok("topic create t -p 1");
    let mut command = operator.command("produce t --transactional-id import --transaction-timeout 1h");
    let mut producer = Process::spawn(command.stdin(Stdio::piped())).expect("it starts");
    producer.child.stdin.as_mut().expect("piped").write_all(b"uncommitted\n").expect("written");
    operator.sees("consume t -e --isolation read_uncommitted", "uncommitted");
    producer.kill();
    operator.rig_machine(1, Duration::from_secs(20 * 60));
    operator.restart(1, "");
    let advice = operator.is_told(DOCTOR, "stop their producers, or");
    operator.follows(&advice.replace("ID", "import"), "txn abort");
    operator.is_mended();
}
