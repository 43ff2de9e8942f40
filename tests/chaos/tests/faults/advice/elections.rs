//! Advice about states that pass by themselves. Slow flushes stretch them until the health sees them.

use super::operator::{HEALTH, Operator};
use std::path::PathBuf;
use std::sync::mpsc::{self, TryRecvError};
use std::time::Duration;

const PARTITIONS: usize = 4;
/// Longer than the pause between the health's two looks, and shorter than a flush that it blames on the disk.
const FLUSH_MS: usize = 700;

/// Starts three brokers with the topic `t`. Also returns the files that make their disks slow.
fn slow_cluster() -> (Operator, [PathBuf; 3]) {
    let mut operator = Operator::prepare(3);
    let faults = [1, 2, 3].map(|id| operator.rig_machine(id, Duration::ZERO));
    let mut operator = operator.started();
    operator.ok(&format!("topic create t -p {PARTITIONS} -r 3"));
    operator.is_mended();
    faults.iter().for_each(|fault| std::fs::write(fault, [0; FLUSH_MS]).expect("written"));
    (operator, faults)
}

/// Hands the leaderships of `t` around until `command` prints `advice`.
fn is_told_during_hand_overs(operator: &mut Operator, command: &str, advice: &str) {
    std::thread::scope(|scope| {
        // Dropping these ends the threads, also after a panic.
        let mut senders = Vec::new();
        for partition in 0..PARTITIONS {
            let (sender, receiver) = mpsc::channel::<()>();
            senders.push(sender);
            let mut transfers =
                [1, 2, 3].map(|id| operator.command(&format!("partition transfer-leader t {partition} --to {id}")));
            scope.spawn(move || {
                for turn in (0..3).cycle().take_while(|_| receiver.try_recv() == Err(TryRecvError::Empty)) {
                    // Different pauses keep the partitions out of step.
                    std::thread::sleep(Duration::from_millis(300) * partition as u32);
                    transfers[turn].output().expect("it runs");
                }
            });
        }
        operator.is_told(command, advice);
    });
}

#[test]
#[ignore = "long: elects leaders on slow disks"]
fn slow_election_is_awaited() {
    let (mut operator, _faults) = slow_cluster();
    is_told_during_hand_overs(&mut operator, HEALTH, "wait a few seconds for an election");
    is_told_during_hand_overs(&mut operator, "cluster health --without 1", "wait for one");
    operator.is_mended();
}

#[test]
#[ignore = "long: elects leaders on slow disks"]
fn hand_overs_pass() {
    let (mut operator, _faults) = slow_cluster();
    is_told_during_hand_overs(&mut operator, HEALTH, "ask again: it counts as a fault if it lasts");
    operator.is_mended();
}
