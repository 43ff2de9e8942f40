//! Advice during an upgrade.

use super::operator::{DOCTOR, HEALTH, Operator};
use flowstone_chaos::flowstone_binary;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// Makes a broker run `program` from its next start on, until it gets another prelude.
fn install(operator: &mut Operator, id: i32, program: &Path) {
    operator.cluster.broker(id).set_prelude(format!("exec {program:?} \"$@\""));
}

fn upgrade(operator: &mut Operator, id: i32) {
    operator.cluster.broker(id).set_prelude("");
    operator.restart(id, "");
}

fn earlier_release() -> Option<PathBuf> {
    let program = std::env::var_os("FLOWSTONE_EARLIER").map(PathBuf::from);
    if program.is_none() {
        eprintln!("skipped, this test needs the last release's program in $FLOWSTONE_EARLIER");
    }
    program
}

#[test]
#[ignore = "long: copies the program, and restarts two brokers"]
fn mixed_versions_are_upgraded() {
    let mut operator = Operator::prepare(3);
    // A copy of the program with another version number of the same length.
    let older = operator.path("older");
    std::fs::copy(flowstone_binary().expect("the program"), &older).expect("copied");
    let version = env!("CARGO_PKG_VERSION");
    let script = format!("s/{}/{}/g", version.replace('.', r"\."), version.replace(char::is_numeric, "0"));
    assert!(Command::new("sed").env("LC_ALL", "C").args(["-i", &script]).arg(&older).status().expect("sed").success());
    (2..=3).for_each(|id| install(&mut operator, id, &older));
    let mut operator = operator.started();
    for id in [2, 3] {
        operator.is_told(DOCTOR, "finish the upgrade, one broker at a time");
        upgrade(&mut operator, id);
    }
    operator.is_mended();
}

#[test]
#[ignore = "long: upgrades a cluster, and cuts a broker off"]
fn late_broker_learns_the_level() {
    let Some(earlier) = earlier_release() else { return };
    let mut operator = Operator::prepare_with_proxies(4);
    install(&mut operator, 1, &earlier);
    (1..=4).for_each(|id| operator.set(id, "cluster.upgrade_wait=1d limits.broker_session_timeout=2m"));
    let mut operator = operator.started();
    upgrade(&mut operator, 1);
    let advice = operator.is_told(HEALTH, "raises it now");
    operator.addresses.remove(&4);
    operator.cluster.isolate(4);
    operator.follows(&advice, "cluster upgrade finish");
    operator.is_told(DOCTOR, "wait until all have caught up");
    operator.cluster.network().heal();
    operator.is_mended();
}

#[test]
#[ignore = "long: waits until a disk counts as hung"]
fn upgrade_with_a_hung_disk_goes_back() {
    let Some(earlier) = earlier_release() else { return };
    let mut operator = Operator::prepare(3);
    install(&mut operator, 3, &earlier);
    (1..=3).for_each(|id| operator.set(id, "cluster.upgrade_wait=1d"));
    let mut operator = operator.started();
    operator.create_on("t", "1,2,3");
    let fault = operator.rig_machine(3, Duration::ZERO);
    operator.restart(3, "");
    operator.sees(HEALTH, "until then each broker can go back");
    std::fs::write(fault, "").expect("written");
    operator.is_told(HEALTH, "check the disk; if the new release is the cause, go back");
    operator.cluster.broker(3).kill().expect("it runs");
    install(&mut operator, 3, &earlier);
    operator.start(3);
    operator.is_mended();
    assert_eq!(operator.ok("consume t -e"), "first\n");
}
