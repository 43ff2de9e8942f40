//! Pausing, changes of single jobs, and dead letters that are sent back.

use flowstone_protocol::{Error, ErrorCode, Offset, Record};

use super::locks::three;
use super::rig::*;
use crate::*;

/// Returns three records with one key. The first is a dead letter, and the stream 1 has no credit.
fn with_letter(rules: Rules) -> Rig {
    let mut rig = Rig::new(rules, 1);
    rig.produce(0, ["a"; 3]);
    rig.join(1, WorkerKind::Stream);
    let job = rig.ask(1, 1)[0];
    rig.settle(job, Outcome::Reject("bad".into()));
    rig.pass(LOCK);
    rig
}

#[test]
fn paused_queue_takes_settlements_and_delivers_nothing_until_it_resumes() {
    let mut rig = three(RULES);
    let jobs = rig.ask(1, 2);
    rig.dispatcher.set_rules(Rules { is_paused: true, ..RULES });
    assert_eq!((rig.ask(1, 9), rig.settle(jobs[0], Outcome::Accept), rig.pass(LOCK * 9)), (vec![], vec![], vec![]));
    rig.dispatcher.set_rules(RULES);
    assert_eq!(offsets(&rig.run()), [1, 2]);
}

#[test]
fn unread_jobs_are_dropped_given_up_and_run_now_for_good() {
    let mut rig = three(RULES);
    rig.produce_with(0, ["d", "e"], Some(&rig.now.wall.after(LOCK).get().to_string()));
    for (action, offset, verdict) in [
        (Action::Drop, 1, Verdict::Done(Some(JobState::Available))),
        (Action::Drop, 1, Verdict::Finished),
        (Action::DeadLetter("by hand".into()), 2, Verdict::Done(Some(JobState::Available))),
        (Action::RunNow, 4, Verdict::Done(Some(JobState::Waiting))),
        (Action::RunNow, 0, Verdict::Unchanged(JobState::Available)),
    ] {
        assert_eq!(rig.handle(action, offset), verdict);
    }
    rig.fail_over(false);
    rig.join(2, WorkerKind::Stream);
    assert_eq!((offsets(&rig.ask(2, 9)), rig.total(|it| it.discarded)), (vec![0, 4], 1));
    assert!(matches!(&rig.letters[..], [(_, letter)] if letter.rejection.as_deref() == Some("by hand")));
}

#[test]
fn job_that_is_dropped_while_its_lock_is_committed_never_leaves_and_costs_no_credit() {
    let mut rig = three(RULES);
    rig.commits = false;
    rig.ask(1, 1);
    let request = rig.request(Action::Drop, target(0), false);
    assert_eq!(rig.verdicts.get(&request), None);
    rig.commits = true;
    assert_eq!((offsets(&rig.run()), rig.dispatcher.locks_of(WorkerId(1))), (vec![1], 1));
    assert_eq!(rig.verdicts[&request], Ok(vec![Verdict::Done(Some(JobState::Locked))]));
}

#[test]
fn dropping_a_job_whose_letter_cannot_be_written_ends_the_stall() {
    let mut rig = three(RULES);
    rig.letters_fail = true;
    rig.handle(Action::DeadLetter(String::new()), 0);
    assert_eq!(rig.handle(Action::Drop, 0), Verdict::Done(Some(JobState::Dying)));
    assert_eq!((rig.pass(LOCK), rig.status().stall), (vec![], None));
}

#[test]
fn letter_is_sent_back_once_for_each_death_whatever_leaders_and_seeks_come() {
    let mut rig = with_letter(RULES);
    let preview = rig.request(Action::SendBack, target(0), true);
    assert_eq!(rig.verdicts[&preview], Ok(vec![Verdict::Done(None)]));
    for outcome in [Outcome::Reject("still bad".into()), Outcome::Accept] {
        assert_eq!([0, 0].map(|it| rig.handle(Action::SendBack, it)), [Verdict::Done(None), Verdict::AlreadySent]);
        let job = rig.ask(1, 1)[0];
        assert_eq!((job.offset, job.deliveries), (0, 1));
        rig.settle(job, outcome);
        rig.fail_over(false);
        rig.join(1, WorkerKind::Stream);
    }
    rig.start = Start { generation: Generation(2), offset: Offset::new(3) };
    for _ in 0..2 {
        rig.fail_over(false);
        assert_eq!((rig.handle(Action::SendBack, 0), rig.total(|it| it.sent_back)), (Verdict::AlreadySent, 2));
    }
}

#[test]
fn job_that_is_sent_back_waits_for_the_running_one_of_its_key_and_then_comes_first() {
    for (outcome, changes_leader) in
        [(Outcome::Accept, false), (Outcome::Release(None), false), (Outcome::Accept, true)]
    {
        let mut rig = with_letter(ORDERED);
        let running = rig.ask(1, 5)[0];
        rig.handle(Action::SendBack, 0);
        if changes_leader {
            rig.fail_over(false);
            rig.join(1, WorkerKind::Stream);
        }
        assert_eq!((rig.ask(1, 5), offsets(&rig.settle(running, outcome))), (vec![], vec![0]));
    }
}

#[test]
fn letter_that_cannot_be_sent_back_is_refused_with_the_reason() {
    type Row = (fn(&mut Rig), &'static [u8], Verdict);
    let rows: [Row; 5] = [
        (|_| {}, b"0", Verdict::Done(None)),
        (|_| {}, b"other", Verdict::Differs),
        (|rig| rig.logs[0].batches.clear(), b"0", Verdict::Gone),
        (|rig| rig.dispatcher.trimmed(rig.slot(), Offset::new(1), Offset::new(1), rig.now), b"0", Verdict::Gone),
        (|rig| rig.reads_fail = true, b"0", Verdict::Unreadable(Error::new(ErrorCode::CorruptLog, "damaged"))),
    ];
    for (change, value, verdict) in rows {
        let mut rig = with_letter(RULES);
        change(&mut rig);
        let (key, value) = (Some("a".into()), Some(value.into()));
        let letter = Record { offset: Offset::ZERO, timestamp: rig.now.wall, key, value, headers: Default::default() };
        let fingerprint = Some(Fingerprint::of_letter(&letter, None));
        let request = rig.request(Action::SendBack, Target { fingerprint, ..target(0) }, false);
        rig.pass(LOCK);
        assert_eq!(rig.verdicts[&request], Ok(vec![verdict]));
    }
}
