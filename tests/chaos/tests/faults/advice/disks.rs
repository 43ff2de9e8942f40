//! Advice about disks that are full or slow, hang or fail.

use super::operator::{DOCTOR, HEALTH, Operator};
use flowstone_chaos::SmallDisk;
use std::time::Duration;

/// Gives a broker a disk of 200 MiB, which counts as full with 16 MiB left. Returns `None` without root.
fn small_disk(operator: &mut Operator, id: i32) -> Option<SmallDisk> {
    let mounted = SmallDisk::mount(&operator.path("disk"), 200);
    let disk = mounted.inspect_err(|failure| eprintln!("skipped, this test needs root: {failure}")).ok()?;
    operator.cluster.broker(id).set_data_dir(&disk.folder().join("data"));
    Some(disk)
}

/// Adds the file `name`, after which `left_mib` are free.
fn fill(disk: &SmallDisk, name: &str, left_mib: u64) {
    let space = rustix::fs::statvfs(disk.folder()).expect("mounted");
    let bytes = space.f_bavail * space.f_frsize - (left_mib << 20);
    std::fs::write(disk.folder().join(name), vec![1; bytes as usize]).expect("written");
}

#[test]
#[ignore = "long: waits for retention"]
fn full_disk_is_freed_by_lower_retention() {
    let mut operator = Operator::prepare(3);
    let Some(disk) = small_disk(&mut operator, 3) else { return };
    let mut operator = operator.started();
    operator.ok("topic create t -p 1 -r 3 -c segment.bytes=2097152");
    operator.ok("bench produce --topic t --records 40000 --size 1000 --timeout 60s");
    operator.is_mended();
    fill(&disk, "filler", 8);
    operator.is_told(HEALTH, "free some space there, lower retention.ms or retention.bytes");
    operator.is_told("cluster health -o wide", "where possible; free some space");
    operator.is_told("cluster health --without 1", "free some space there first");
    operator.is_told(DOCTOR, "free disk space, or lower retention");
    operator.ok("topic alter t -c retention.ms=1000 --yes");
    operator.is_mended();
}

#[test]
#[ignore = "long: waits for retention, twice"]
fn disk_that_a_hold_has_filled_is_freed() {
    let mut operator = Operator::prepare(1);
    let Some(disk) = small_disk(&mut operator, 1) else { return };
    let mut operator = operator.started();
    operator.ok("topic create jobs -p 1 -c segment.bytes=2097152 -c retention.ms=1000");
    operator.ok("queue create mail --topic jobs --hold 10GiB");
    for runs_workers in [true, false] {
        operator.ok("bench produce --topic jobs --records 80 --size 500000 --timeout 60s");
        fill(&disk, "filler", 8);
        let advice = operator.is_told(HEALTH, "retention does not delete unfinished jobs");
        operator.is_told(DOCTOR, "queue `mail`");
        if runs_workers {
            operator.ok("queue work mail -n 80 -- wc -c");
        } else {
            operator.follows(&advice, "queue alter");
        }
        operator.is_mended();
        std::fs::remove_file(disk.folder().join("filler")).expect("removed");
    }
}

#[test]
#[ignore = "long: waits until disks count as hung"]
fn frozen_volumes_are_thawed() {
    let mut operator = Operator::prepare(5);
    let faults = [4, 5].map(|id| operator.rig_machine(id, Duration::ZERO));
    let mut operator = operator.started();
    operator.create_on("t", "1,2,4");
    faults.iter().for_each(|fault| std::fs::write(fault, "").expect("written"));
    operator.produce("t", "second");
    operator.is_told(HEALTH, "the broker catches up by itself once the disk answers");
    operator.is_told(HEALTH, "it holds no replicas, so it can be stopped and repaired");
    operator.is_told("cluster health --without 1", "repair that disk first");
    faults.iter().for_each(|fault| std::fs::remove_file(fault).expect("removed"));
    operator.is_mended();
}

#[test]
#[ignore = "long: waits until a disk counts as working again"]
fn failing_disk_is_repaired() {
    let mut operator = Operator::prepare(4);
    let fault = operator.rig_machine(4, Duration::ZERO);
    let mut operator = operator.started();
    operator.create_on("t", "1,2,4");
    std::fs::write(&fault, [0]).expect("written");
    operator.is_told(HEALTH, "`dmesg` on its machine");
    operator.is_told(DOCTOR, "see its log for details");
    std::fs::remove_file(fault).expect("removed");
    operator.is_mended();
}

#[test]
#[ignore = "long: waits for a verdict about a broker, and for its end"]
fn slow_disk_gets_its_speed_back() {
    let mut operator = Operator::prepare(3);
    let fault = operator.rig_machine(3, Duration::ZERO);
    let mut operator = operator.started();
    operator.create_on("t", "1,2,3");
    let _load = operator.spawn("bench produce --topic t --records 10000 --rate 10 --timeout 60s");
    let flush_takes = |milliseconds| std::fs::write(&fault, vec![0; milliseconds]).expect("written");
    flush_takes(600);
    operator.is_told(HEALTH, "check its disk and its network, or drain it");
    flush_takes(8_000);
    operator.is_told("cluster health --without 1", "check that disk");
    operator.is_told(HEALTH, "check its volume, and what else writes to it");
    std::fs::remove_file(&fault).expect("removed");
    operator.is_mended();
}
