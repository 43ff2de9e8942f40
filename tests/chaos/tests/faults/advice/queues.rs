//! Advice about queues.

use super::operator::{DOCTOR, HEALTH, Operator};

#[test]
fn queues_get_their_topics_back() {
    let mut operator = Operator::of(1);
    operator.ok("topic create jobs -p 1");
    for number in 0..21 {
        operator.ok(&format!("queue create q{number} --topic jobs"));
    }
    operator.ok("cluster config set undelete.window=1d");
    operator.ok("topic delete jobs --yes");
    let advice = operator.is_told(HEALTH, "with its unfinished records");
    operator.follows(&advice, "topic undelete");
    operator.ok("topic create dead -p 1");
    operator.ok("queue alter q0 --dead-letters dead");
    operator.ok("topic create other -p 1");
    operator.ok("queue alter q0 --add-topic other");
    operator.ok("topic delete other --yes");
    operator.ok("topic undelete other --as renamed");
    let advice = operator.is_told(HEALTH, "remove the old name with");
    operator.follows(&advice, "queue alter");
    operator.ok("queue alter q0 --remove-topic renamed");
    operator.ok("topic delete dead --yes");
    let advice = operator.is_told(HEALTH, "brings its letters back");
    operator.follows(&advice, "topic undelete");

    operator.ok("topic delete jobs --yes --now");
    operator.is_told(DOCTOR, "restore or create the topic");
    let advice = operator.is_told(HEALTH, "shows all queues");
    assert!(operator.follows(&advice, "queue list").contains("q9"));
    operator.ok("topic create jobs -p 1");
    operator.ok("queue alter q0 --remove-topic jobs");
    let advice = operator.is_told(HEALTH, "or delete the queue");
    operator.follows(&advice.replace("TOPIC", "jobs"), "queue alter");
    operator.is_mended();
}

#[test]
#[ignore = "long: waits for several reports about a queue"]
fn stalled_and_full_queue_goes_on() {
    let mut operator = Operator::of(1);
    operator.create_on("jobs", "1");
    operator.ok("queue create mail --topic jobs --dead-letters dead --attempts 1 --hold 1MiB");
    operator.ok("topic delete dead --yes --now");
    operator.ok("queue work mail -n 1 -- false");
    let advice = operator.is_told(HEALTH, "shows the cause in each partition");
    assert!(operator.follows(&advice, "queue describe").contains("dead letters cannot be written"));
    operator.is_told(HEALTH, "create the topic, or name another one");
    operator.ok("topic create dead");
    operator.is_mended();

    operator.ok("bench produce --topic jobs --records 800 --size 1000");
    let advice = operator.is_told(HEALTH, "or raise the bound with");
    operator.follows(&advice.replace("SIZE", "1GiB"), "queue alter");
    operator.is_mended();
}

#[test]
#[ignore = "long: waits for several reports about holds"]
fn overdue_records_get_more_room() {
    let mut operator = Operator::of(1);
    let small = "-p 1 -c flowstone.hold.overdue.bytes=1MiB";
    for topic in ["jobs", "orders", "dead"] {
        operator.ok(&format!("topic create {topic} {small} -c segment.bytes=65536"));
    }
    operator.ok("queue create mail --topic jobs --dead-letters dead");
    operator.ok("group seek tables.orders --topic orders --to start");
    for topic in ["jobs", "orders", "dead"] {
        operator.ok(&format!("bench produce --topic {topic} --records 800 --size 1000"));
    }
    operator.ok("cluster config set topic.retention.ms=1000 --yes");

    let advice = operator.is_told(HEALTH, "or allow more with");
    operator.follows(&advice.replace("SIZE", "1GiB"), "topic alter");
    let advice = operator.is_told(HEALTH, "say how long the letters stay");
    operator.follows(&advice.replace("SPAN", "30d"), "topic alter");
    let advice = operator.is_told(HEALTH, "or give the table up with");
    operator.follows(&advice, "group delete");
    operator.is_mended();
}
