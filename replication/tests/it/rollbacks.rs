//! Tests a group of three replicas in which the files of one are restored from an older copy.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use flowstone_protocol::{Offset, RaftIndex, ReplicaId, Term};
use flowstone_replication::{Acks, Ended, Event, LogConfig, PeerBody, PeerMessage, Role, SoftState};
use flowstone_storage::{Disk, HardState, RealDisk};

use crate::ledger::{Ledger, batch};
use crate::shell::{Shell, answered, config, create};

const VOTERS: [u64; 3] = [11, 22, 33];
const A: usize = 0;
const B: usize = 1;
const C: usize = 2;
/// Number of ticks in which a group elects a leader many times over, if it can.
const ELECTIONS: usize = 200;

/// The files of a replica, and what its broker has stored about it.
#[derive(Clone)]
struct Files {
    dir: PathBuf,
    hard_state: Option<HardState>,
    soft_state: SoftState,
}

struct Group {
    disk: Arc<dyn Disk>,
    home: tempfile::TempDir,
    files: [Files; 3],
    running: [Option<Shell<Ledger>>; 3],
    /// Errors with which the replicas have ended. An ended replica does not run.
    ended: [Option<Ended>; 3],
}

impl Group {
    /// Starts a group that `A` leads, with one committed record.
    fn new() -> Self {
        let (home, disk) = (tempfile::tempdir().unwrap(), Arc::new(RealDisk::with_process_limit()) as Arc<dyn Disk>);
        let files = VOTERS.map(|id| {
            let dir = home.path().join(id.to_string());
            create(&disk, &dir, id, &VOTERS);
            Files { dir, hard_state: None, soft_state: SoftState::default() }
        });
        let mut group = Self { disk, home, files, running: [None, None, None], ended: [None, None, None] };
        group.start(&[A, B, C]);
        group.elect(A);
        group.write(A, 1);
        group
    }

    fn start(&mut self, which: &[usize]) {
        for &at in which {
            let Files { dir, hard_state, soft_state } = &self.files[at];
            let log = LogConfig { segment_bytes: 1 << 20, zero_ahead_bytes: 0, ..LogConfig::default() };
            let mut shell =
                Shell::open(&self.disk, dir, log, *hard_state, Ledger::default(), config(VOTERS[at])).unwrap();
            shell.replica.recall(*soft_state);
            self.running[at] = Some(shell);
        }
    }

    /// Ends the processes of the replicas. They write no checkpoint.
    fn kill(&mut self, which: &[usize]) {
        for &at in which {
            let shell = self.running[at].take().unwrap();
            (self.files[at].hard_state, self.files[at].soft_state) = (shell.hard_state, shell.replica.soft_state());
        }
    }

    /// Copies the files of a running replica.
    fn copy(&mut self, at: usize) -> Files {
        let dir = self.home.path().join(format!("copy-{at}"));
        copy_folder(&self.files[at].dir, &dir);
        let shell = self.shell(at);
        Files { dir, hard_state: shell.hard_state, soft_state: shell.replica.soft_state() }
    }

    fn shell(&mut self, at: usize) -> &mut Shell<Ledger> {
        self.running[at].as_mut().expect("the replica runs")
    }

    fn deliver(&mut self) {
        self.deliver_if(|_| true);
    }

    fn deliver_if(&mut self, arrives: impl Fn(&PeerMessage) -> bool) {
        loop {
            let sent: Vec<PeerMessage> = self.running.iter_mut().flatten().flat_map(|it| it.sent.drain(..)).collect();
            if sent.is_empty() {
                return;
            }
            for message in sent.into_iter().filter(&arrives) {
                let to = VOTERS.iter().position(|&id| id == message.to.get()).unwrap();
                let Some(shell) = &mut self.running[to] else { continue };
                shell.step([Event::Peer(message)]);
                if let Some(ended) = shell.ended.take() {
                    (self.running[to], self.ended[to]) = (None, Some(ended));
                }
            }
        }
    }

    fn run(&mut self, ticks: usize) {
        for _ in 0..ticks {
            self.running.iter_mut().flatten().for_each(|shell| shell.step([Event::Tick]));
            self.deliver();
        }
    }

    /// Lets a replica win an election. The other running replicas must have no leader.
    fn elect(&mut self, at: usize) {
        for _ in 0..2 {
            self.shell(at).step([Event::Campaign]);
            self.deliver();
        }
        assert_eq!(self.leader(), Some(at));
    }

    fn leader(&self) -> Option<usize> {
        self.running.iter().position(|it| it.as_ref().is_some_and(|it| it.replica.status().role == Role::Leader))
    }

    /// Writes `count` batches of one record at the leader, and checks that they are acknowledged.
    fn write(&mut self, leader: usize, count: usize) {
        for _ in 0..count {
            let answer = self.shell(leader).produce(batch(-1, 0, 1, 10), Acks::Quorum);
            self.deliver();
            answered(answer).unwrap();
        }
    }

    fn high_watermark(&mut self, at: usize) -> Offset {
        self.shell(at).replica.status().high_watermark
    }

    /// Lets `A` and `C` commit five records without `B`, stops both, and restores `C` from an earlier copy. Returns the
    /// offsets at which these records begin and end. If `elections` is not 0, `A` is elected that often before.
    fn commit_and_restore(&mut self, elections: usize) -> (Offset, Offset) {
        let (copy, from) = (self.copy(C), self.high_watermark(A));
        self.kill(&[B]);
        for _ in 0..elections {
            self.kill(&[A, C]);
            self.start(&[A, C]);
            self.elect(A);
        }
        self.write(A, 5);
        let end = self.high_watermark(A);
        self.kill(&[A, C]);
        self.files[C] = copy;
        (from, end)
    }
}

fn copy_folder(from: &Path, to: &Path) {
    std::fs::create_dir(to).unwrap();
    for file in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        std::fs::copy(file.path(), to.join(file.file_name())).unwrap();
    }
}

#[test]
fn restored_follower_ends_as_outdated() {
    let mut group = Group::new();
    let (copy, expected) = (group.copy(C), group.high_watermark(A));
    group.write(A, 3);
    group.kill(&[C]);
    group.files[C] = copy;
    group.start(&[C]);
    group.run(5);
    assert!(matches!(group.ended[C], Some(Ended::Outdated { end }) if end == expected), "{:?}", group.ended);
    group.write(A, 1);
}

#[test]
fn restored_leader_does_not_commit_its_overwritten_entries() {
    let mut group = Group::new();
    group.kill(&[B, C]);
    for _ in 0..9 {
        drop(group.shell(A).produce(batch(-1, 0, 1, 10), Acks::Quorum));
    }
    let copy = group.copy(A);
    group.kill(&[A]);
    group.start(&[B, C]);
    group.elect(B);
    group.start(&[A]);
    group.run(5);
    group.write(B, 1);
    assert_eq!(group.high_watermark(A), group.high_watermark(B), "uncommitted entries are replaced without an error");

    // The copy's log is longer than the leader's, so the commit index in a heartbeat lies within it.
    group.kill(&[A]);
    group.files[A] = copy;
    group.start(&[A]);
    group.run(5);
    assert!(matches!(group.ended[A], Some(Ended::Outdated { .. })), "{:?}", group.ended);
}

#[test]
fn suspect_replica_elects_no_leader_until_longest_log_returns() {
    let mut group = Group::new();
    let (_, end) = group.commit_and_restore(0);
    group.start(&[B, C]);
    group.shell(C).replica.set_directory_in_doubt(true);
    group.run(ELECTIONS);
    assert_eq!(group.leader(), None);

    group.start(&[A]);
    group.run(ELECTIONS);
    assert_eq!(group.leader(), Some(A));
    assert!(group.high_watermark(C) > end && group.shell(C).replica.is_confirmed());
    // A replica that has caught up votes as any other.
    group.kill(&[A]);
    group.run(ELECTIONS);
    assert!(group.leader().is_some());
}

#[test]
fn group_of_suspect_replicas_elects_longest_log() {
    let mut group = Group::new();
    let (_, end) = group.commit_and_restore(0);
    group.start(&[A, B, C]);
    for at in [A, B, C] {
        group.shell(at).replica.set_directory_in_doubt(true);
    }
    group.run(ELECTIONS);
    assert_eq!(group.leader(), Some(A));
    assert!(group.high_watermark(B) > end);
}

#[test]
fn suspect_replica_votes_without_an_excused_voter() {
    let mut group = Group::new();
    group.kill(&[A, B, C]);
    group.start(&[B, C]);
    group.shell(C).replica.set_directory_in_doubt(true);
    group.run(ELECTIONS);
    let absent = vec![ReplicaId::new(VOTERS[A])];
    assert_eq!((group.leader(), group.shell(C).replica.awaited()), (None, absent.clone()));
    group.shell(C).replica.excuse(absent);
    group.run(ELECTIONS);
    let leader = group.leader().unwrap();
    group.write(leader, 1);
}

#[test]
fn voter_that_dies_after_showing_the_longest_log_is_awaited_until_it_is_excused() {
    let mut group = Group::new();
    group.commit_and_restore(0);
    group.start(&[A, C]);
    for at in [A, C] {
        group.shell(at).replica.set_directory_in_doubt(true);
    }
    group.run(ELECTIONS);
    group.kill(&[A]);
    group.start(&[B]);
    group.run(ELECTIONS);
    let absent = vec![ReplicaId::new(VOTERS[A])];
    assert_eq!((group.leader(), group.shell(C).replica.awaited()), (None, absent.clone()));
    group.shell(C).replica.excuse(absent);
    group.run(ELECTIONS);
    let leader = group.leader().unwrap();
    group.write(leader, 1);
}

#[test]
fn suspect_replica_does_not_answer_a_leader_that_it_has_deposed() {
    let mut group = Group::new();
    let (copy, sleeper) = (group.copy(C), group.running[A].take());
    group.kill(&[B, C]);
    group.start(&[B, C]);
    group.elect(B);
    group.write(B, 1);
    group.kill(&[B, C]);
    (group.files[C], group.running[A]) = (copy, sleeper);
    group.start(&[C]);
    group.shell(C).replica.set_directory_in_doubt(true);
    let before = group.high_watermark(A);
    drop(group.shell(A).produce(batch(-1, 0, 1, 10), Acks::Quorum));
    group.run(ELECTIONS);
    assert_eq!((group.high_watermark(A), group.leader()), (before, None));
}

#[test]
fn suspect_replica_follows_a_working_leader_at_its_first_heartbeat() {
    let mut group = Group::new();
    group.kill(&[C]);
    group.start(&[C]);
    group.shell(C).replica.set_directory_in_doubt(true);
    group.run(3);
    assert!(group.shell(C).replica.is_confirmed());
}

/// As if the third voter had been replaced by one that the suspect replica does not know.
#[test]
fn suspect_replica_follows_a_leader_that_keeps_its_majority_without_it() {
    let mut group = Group::new();
    group.kill(&[C]);
    group.start(&[C]);
    group.shell(C).replica.set_directory_in_doubt(true);
    let confirmed_at = (0..ELECTIONS).find(|_| {
        group.running.iter_mut().flatten().for_each(|shell| shell.step([Event::Tick]));
        group.deliver_if(|message| [message.from, message.to].iter().any(|it| it.get() == VOTERS[A]));
        group.shell(C).replica.is_confirmed()
    });
    assert!(matches!(confirmed_at, Some(35..50)), "{confirmed_at:?}");
}

/// The returning replica's term is lower than the leader's, the same, or higher.
#[test]
fn returning_replica_names_committed_records_that_leader_lacks() {
    for (elections, later_records) in [(0, 0), (0, 9), (1, 0), (1, 9), (3, 1), (3, 9)] {
        let mut group = Group::new();
        let lost = group.commit_and_restore(elections);
        group.start(&[B, C]);
        group.elect(B);
        group.write(B, later_records);
        group.start(&[A]);
        group.run(ELECTIONS);
        // The entry that begins a term may be the same in both logs.
        let covers = |from: Offset, end: Offset| lost.0 <= from && from.plus(5) <= end && end == lost.1;
        let is_named = matches!(group.ended[A], Some(Ended::Diverged { from, end }) if covers(from, end));
        assert!(is_named, "{elections} elections, {later_records} records: {:?}, not {lost:?}", group.ended);
        assert_eq!(group.leader(), Some(B));
    }
}

#[test]
fn returning_replica_whose_log_contains_the_leaders_brings_records_back() {
    let mut group = Group::new();
    let (_, end) = group.commit_and_restore(3);
    group.start(&[B, C]);
    group.elect(B);
    group.start(&[A]);
    group.run(ELECTIONS);
    assert!(group.ended.iter().all(Option::is_none), "{:?}", group.ended);
    assert!(group.high_watermark(B) > end);
}

#[test]
fn snapshot_of_another_history_ends_replica_as_diverged() {
    let mut group = Group::new();
    let committed = group.shell(A).replica.committed();
    let term = group.shell(A).replica.status().term;
    group.kill(&[A]);
    group.start(&[A]);
    let shell = group.shell(A);
    let later = Term::new(term.get() + 1);
    for (index, term) in [(committed, term), (committed.next(), later)] {
        shell.step([Event::CommittedElsewhere { index, term }]);
        assert!(shell.ended.is_none(), "{:?}", shell.ended);
    }
    shell.step([Event::CommittedElsewhere { index: committed, term: later }]);
    assert!(matches!(shell.ended, Some(Ended::Diverged { .. })), "{:?}", shell.ended);
}

#[test]
fn uncommitted_entry_of_other_leader_replaces_no_committed_one() {
    let mut group = Group::new();
    let shell = group.shell(C);
    let (before, index) = (shell.replica.status(), shell.replica.committed());
    let term = Term::new(before.term.get() + 1);
    let body = PeerBody::Append {
        previous_index: index,
        previous_term: term,
        commit: RaftIndex::new(1),
        flush_first: true,
        entries: Vec::new(),
    };
    let (from, to) = (ReplicaId::new(VOTERS[B]), ReplicaId::new(VOTERS[C]));
    shell.step([Event::Peer(PeerMessage { from, to, term, body })]);
    assert!(shell.ended.is_none() && shell.sent.is_empty(), "{:?}", shell.ended);
    assert_eq!(shell.replica.status(), before);
}
