//! Accepts inside transactions.

use flowstone_protocol::{LeaderEpoch, Marker, ProducerEpoch, ProducerId};

use super::rig::*;
use crate::*;

const FIRST: Transaction = Transaction { producer: ProducerId::new(7), epoch: ProducerEpoch::new(0) };
const SECOND: Transaction = Transaction { epoch: ProducerEpoch::new(1), ..FIRST };

/// Returns two jobs with one key, of which [`FIRST`] has accepted the earlier one.
fn accepted() -> (Rig, Held) {
    let mut rig = Rig::new(ORDERED, 1);
    rig.produce(0, ["a", "a"]);
    rig.join(1, WorkerKind::Stream);
    let job = rig.ask(1, 5)[0];
    assert_eq!(rig.settle(job, Outcome::AcceptIn(FIRST)), []);
    (rig, job)
}

fn end_first(rig: &mut Rig, commit: bool) {
    let Transaction { producer: producer_id, epoch: producer_epoch } = SECOND;
    let coordinator_epoch = LeaderEpoch::new(0);
    rig.logs[0].states.marked(&Marker { producer_id, producer_epoch, number: None, commit, coordinator_epoch });
}

fn is_refused(rig: &mut Rig, job: Held, outcome: Outcome) -> bool {
    let request = rig.send(job, outcome);
    rig.run();
    rig.answers[&request] != Ok(Vec::new())
}

#[test]
fn pending_accept_outlasts_its_lock_and_its_leader_until_the_marker() {
    for (commit, next) in [(true, (1, 1)), (false, (0, 2))] {
        let (mut rig, _) = accepted();
        assert_eq!((rig.pass(LOCK * 3), &rig.overdue[..]), (vec![], &[FIRST][..]));
        rig.fail_over(true);
        rig.join(2, WorkerKind::Stream);
        assert_eq!((rig.ask(2, 1), rig.pass(LOCK * 2), rig.status().counts.locked), (vec![], vec![], 1));
        end_first(&mut rig, commit);
        let job = rig.pass(LOCK / 30)[0];
        assert_eq!(((job.offset, job.deliveries), rig.total(|it| it.accepted)), (next, commit.into()));
    }
}

#[test]
fn pending_accept_takes_only_its_repeat_and_renewals_and_neither_undoes_the_marker() {
    let (mut rig, job) = accepted();
    end_first(&mut rig, true);
    for outcome in [Outcome::AcceptIn(SECOND), Outcome::Accept, Outcome::Interrupt, Outcome::GiveBack] {
        assert!(is_refused(&mut rig, job, outcome));
    }
    assert_eq!(rig.handle(Action::Drop, 0), Verdict::InTransaction);
    rig.settle(job, Outcome::AcceptIn(FIRST));
    rig.settle(job, Outcome::Renew);
    assert_eq!(rig.stored(0).lowest().get(), 1);
    rig.dispatcher.marked(tp(0));
    assert_eq!((offsets(&rig.run()), rig.dispatcher.locks_of(WorkerId(1))), (vec![1], 1));
}

#[test]
fn worker_that_has_lost_its_lock_cannot_accept() {
    let (mut rig, job) = accepted();
    end_first(&mut rig, false);
    assert_eq!(offsets(&rig.pass(LOCK / 30)), [0]);
    assert!(is_refused(&mut rig, job, Outcome::AcceptIn(SECOND)));
}
