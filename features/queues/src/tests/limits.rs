//! Records that cannot be read now, and the memory of open records.

use std::time::Duration;

use flowstone_protocol::Offset;

use super::locks::three;
use super::rig::*;
use crate::*;

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn open_job_that_cannot_be_read_holds_up_no_new_job_no_retry_and_no_dead_letter() {
    // An archive that fails, one that hangs, and damage on the disk.
    for (local_start, reads_hang) in [(2, false), (2, true), (0, false)] {
        let mut rig = three(RULES);
        let jobs = rig.ask(1, 3);
        jobs.into_iter().for_each(|job| _ = rig.settle(job, Outcome::Release(None)));
        rig.pass(LOCK);
        (rig.unreadable, rig.reads_hang) = (0..2, reads_hang);
        rig.dispatcher.offloaded(rig.slot(), Offset::new(local_start), rig.now);
        rig.handle(Action::DeadLetter(String::new()), 1);
        rig.produce(0, ["d"]);
        let mut jobs = [rig.ask(1, 9), rig.pass(SECOND)].concat();
        assert!(offsets(&jobs).contains(&3));
        jobs.extend(rig.pass(SECOND * 20));
        jobs.into_iter().for_each(|job| _ = rig.settle(job, Outcome::Reject(String::new())));
        assert_eq!(rig.letters.len(), 2);
        rig.unreadable = 0..0;
        assert_eq!(offsets(&[rig.run(), rig.pass(SECOND)].concat()), [0]);
        assert_eq!((rig.letters.len(), rig.status().stall), (3, None));
    }
}

#[test]
fn unread_jobs_in_an_archive_that_is_down_are_passed_unless_the_queue_is_ordered() {
    for (rules, reads_hang, passing) in [(RULES, false, 1), (RULES, true, 1), (ORDERED, false, 0)] {
        let mut rig = Rig::new(rules, 1);
        rig.produce_with(0, ["a"], Some(&rig.now.wall.after(DELAY_MAX).get().to_string()));
        rig.logs[0].end += 1;
        rig.produce(0, ["b", "c"]);
        (rig.unreadable, rig.reads_hang) = (0..3, reads_hang);
        rig.dispatcher.offloaded(rig.slot(), Offset::new(3), rig.now);
        rig.join(1, WorkerKind::Stream);
        assert_eq!([rig.ask(1, 9), rig.pass(SECOND * 5)].concat().len(), passing);
        rig.unreadable = 0..0;
        rig.fail_over(true);
        rig.join(2, WorkerKind::Stream);
        assert_eq!(offsets(&rig.ask(2, 9)), [2, 3][..2 - passing]);
        assert_eq!((rig.status().counts.waiting, rig.status().counts.total(), rig.total(|it| it.removed)), (1, 3, 0));
    }
}

#[test]
fn delayed_jobs_stop_at_the_budget_of_all_queues_and_leave_others_working() {
    let budget = OpenBudget::new(224 * 1_000);
    let [first, mut second, plain] = [(1_500, LOCK), (600, LOCK), (600, Duration::ZERO)].map(|(count, delay)| {
        let mut rig = Rig::new(RULES, 1);
        rig.budget = budget.clone();
        rig.fail_over(true);
        rig.produce_with(0, vec!["-"; count], Some(&rig.now.wall.after(delay).get().to_string()));
        rig.join(1, WorkerKind::Stream);
        rig.ask(1, 1_000);
        rig
    });
    let state = |rig: &Rig| (rig.status().counts.total(), rig.status().stall);
    assert_eq!(
        [&first, &second, &plain].map(state),
        [(1_000, Some(Stall::Memory)), (100, Some(Stall::Memory)), (600, None)]
    );
    drop((first, plain));
    second.pass(SECOND);
    assert_eq!((state(&second), budget.used_bytes()), ((600, None), 224 * 600));
}
