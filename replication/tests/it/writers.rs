//! Tests the appends of a copier at an expected offset, and changes of who may append.

use std::path::Path;

use bytes::Bytes;
use flowstone_protocol::record::cleaning::empty_batch;
use flowstone_protocol::{
    BatchHeader, ControlFormat, ControlType, Error, ErrorCode, LeaderEpoch, Offset, ReplicaId, Term, Timestamp,
    TransactionNumber, Writers, WritersState,
};
use flowstone_replication::{
    Admission, Commanded, Copied, Event, LogConfig, Machine, MachineBody, MachineEntry, Membership, Permit,
    WritersAnswer, WritersRequest,
};
use flowstone_storage::{Log, ReplicaIdentity, SimDisk};

use crate::shell::{Answer, Shell, TP, answered, config, reply, unanswered};

const DIR: &str = "/data/replica";

/// State machine that begins as a mirror, and keeps all committed entries about the writers.
#[derive(Debug, Default)]
struct Mirror {
    committed: Vec<WritersState>,
    proposed: Option<WritersState>,
}

impl Machine for Mirror {
    type Command = ();
    type Reply = ();

    fn writers(&self) -> Option<WritersState> {
        let first = WritersState { writers: Writers::Copier, ..WritersState::default() };
        Some(self.proposed.or(self.committed.last().copied()).unwrap_or(first))
    }

    fn set_writers(&mut self, state: WritersState) {
        self.proposed = Some(state);
    }

    fn committed(&mut self, entry: &MachineEntry<'_>) {
        if let MachineBody::Control { ctype: ControlType::Writers, payload } = entry.body {
            self.committed.push(WritersState::decode(payload).unwrap());
        }
    }

    fn admit(&mut self, _: &BatchHeader, _: Option<TransactionNumber>, _: Timestamp) -> Admission {
        Admission::Append
    }

    fn appended(&mut self, _: &MachineEntry<'_>) {}

    fn command(&mut self, (): (), _: Timestamp) -> Commanded<()> {
        Commanded { batch: None, reply: () }
    }

    fn lead(&mut self, _: Term) {}

    fn step_down(&mut self) {
        self.proposed = None;
    }

    fn reads_records(&self) -> bool {
        false
    }

    // These tests write too few entries for a checkpoint.
    fn checkpoint(&self) -> Bytes {
        Bytes::new()
    }

    fn restore(&mut self, _: &[u8]) -> Result<(), Error> {
        Ok(())
    }
}

fn created(control_format: ControlFormat) -> SimDisk {
    let (disk, replica) = (SimDisk::new(1), ReplicaId::new(1));
    let identity = ReplicaIdentity { replica, topic_partition: TP, feature_level: 6, control_format };
    let members = Membership::alone(replica);
    Log::create(&disk.shared(), Path::new(DIR), identity, members.encode()).unwrap();
    disk
}

fn leader(disk: &SimDisk) -> Shell<Mirror> {
    let opened = Shell::open(&disk.shared(), Path::new(DIR), LogConfig::default(), None, Mirror::default(), config(1));
    let mut shell = opened.unwrap();
    shell.step([Event::Campaign]);
    shell
}

/// Returns a request with one batch for each offset from `from` to before `to`. `epochs` are the source epoch that the
/// log must have, and that of the batches.
fn copied(from: i64, to: i64, epochs: (i32, i32)) -> Copied {
    let batches = (from..to).map(|at| empty_batch(Offset::new(at), Offset::new(at + 1), LeaderEpoch::NONE));
    Copied {
        expected_offset: Offset::new(from),
        previous_epoch: LeaderEpoch::new(epochs.0),
        skipped_to: Offset::ZERO,
        source_epoch: LeaderEpoch::new(epochs.1),
        batches: batches.map(|batch| (BatchHeader::parse(&batch).unwrap(), batch)).collect(),
    }
}

fn send(shell: &mut Shell<Mirror>, request: WritersRequest) -> Answer<WritersAnswer> {
    let (reply, answer) = reply();
    shell.step([Event::Writers { request, permit: Permit::unbounded(), reply }]);
    answer
}

/// Returns whether the request was appended, the log's end, and its source epoch.
fn outcome(answer: Answer<WritersAnswer>) -> Result<(bool, i64, i32), ErrorCode> {
    let WritersAnswer { is_appended, state, end } = answered(answer).map_err(|error| error.code)?;
    Ok((is_appended, end.get(), state.source_epoch.get()))
}

fn copy(shell: &mut Shell<Mirror>, copied: Copied) -> Result<(bool, i64, i32), ErrorCode> {
    outcome(send(shell, WritersRequest::Copy(copied)))
}

#[test]
fn repeated_copy_is_not_appended_and_learns_the_end_once_that_is_committed() {
    let mut shell = leader(&created(ControlFormat::WithoutOffset));
    shell.holds_flushes = true;
    let requests = [copied(0, 3, (-1, 4)), copied(0, 3, (-1, 4)), copied(3, 5, (4, 4)), copied(6, 7, (4, 4))];
    let answers = requests.map(|copied| unanswered(send(&mut shell, WritersRequest::Copy(copied))));
    shell.holds_flushes = false;
    shell.work();
    assert_eq!(answers.map(outcome), [(true, 3, 4), (false, 3, 4), (true, 5, 4), (false, 5, 4)].map(Ok));
    assert_eq!(shell.replica.status().high_watermark.get(), 5);
}

#[test]
fn source_epoch_is_logged_when_it_changes_and_elections_take_no_offset() {
    let disk = created(ControlFormat::WithoutOffset);
    let mut shell = leader(&disk);
    assert_eq!(copy(&mut shell, copied(0, 0, (-1, 9))), Ok((true, 0, -1)), "no batches, no entry");
    assert_eq!(copy(&mut shell, copied(0, 1, (-1, -1))), Ok((true, 1, -1)));
    assert_eq!(copy(&mut shell, copied(1, 2, (-1, 4))), Ok((true, 2, 4)));
    assert_eq!(copy(&mut shell, copied(2, 3, (4, 4))), Ok((true, 3, 4)));
    drop(shell);
    let mut shell = leader(&disk);
    assert_eq!(copy(&mut shell, copied(3, 4, (5, 5))), Ok((false, 3, 4)), "it continues other records");
    assert_eq!(copy(&mut shell, copied(3, 4, (4, 5))), Ok((true, 4, 5)));
    let logged = shell.replica.machine().committed.iter().map(|state| (state.writers, state.source_epoch.get()));
    assert_eq!(logged.collect::<Vec<_>>(), [-1, 4, 5].map(|epoch| (Writers::Copier, epoch)));
}

#[test]
fn skipped_offsets_are_counted_once() {
    let mut shell = leader(&created(ControlFormat::WithoutOffset));
    let mut skip = |from, to, skipped_to| {
        let copied = Copied { skipped_to: Offset::new(skipped_to), ..copied(from, to, (-1, -1)) };
        answered(send(&mut shell, WritersRequest::Copy(copied))).unwrap().state.skipped_offsets
    };
    assert_eq!(skip(0, 2, 0), 0);
    assert_eq!(skip(2, 5, 8), 3, "only the offsets of this request");
    assert_eq!(skip(2, 5, 8), 3);
    assert_eq!(skip(5, 10, 8), 6);
}

#[test]
fn copy_after_the_promotion_is_refused_and_older_versions_change_nothing() {
    let mut shell = leader(&created(ControlFormat::WithoutOffset));
    copy(&mut shell, copied(0, 2, (-1, 4))).unwrap();
    shell.holds_flushes = true;
    let promoted = unanswered(send(
        &mut shell,
        WritersRequest::Set { writers: Writers::Clients, version: 5, source_end: Offset::ZERO },
    ));
    assert_eq!(copy(&mut shell, copied(2, 3, (4, 4))), Err(ErrorCode::NotAMirror), "even before its commit");
    shell.holds_flushes = false;
    shell.work();
    assert_eq!(outcome(promoted), Ok((true, 2, 4)));
    let mut set = |writers, version| {
        let answer = answered(send(&mut shell, WritersRequest::Set { writers, version, source_end: Offset::ZERO }));
        answer.map(|answer| (answer.state.writers, answer.state.copied_to.map(Offset::get))).map_err(|error| error.code)
    };
    assert_eq!(set(Writers::Nobody, 5), Ok((Writers::Clients, Some(2))));
    assert_eq!(set(Writers::Nobody, 7), Ok((Writers::Nobody, Some(2))));
    assert_eq!(set(Writers::Clients, 6), Ok((Writers::Nobody, Some(2))));
    assert_eq!(set(Writers::Copier, 8), Ok((Writers::Copier, None)));
}

#[test]
fn log_whose_elections_take_offsets_is_no_mirror() {
    let mut shell = leader(&created(ControlFormat::WithOffset));
    assert_eq!(copy(&mut shell, copied(1, 2, (-1, 4))), Err(ErrorCode::NotAMirror));
}
