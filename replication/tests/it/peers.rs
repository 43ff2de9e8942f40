//! Tests how `Replica::step` handles messages from other replicas, and entries copied from other replicas.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use flowstone_protocol::{ControlType, ErrorCode, RaftIndex, ReplicaId, Term};
use flowstone_replication::effects::Pulled;
use flowstone_replication::{Acks, Event, LogConfig, MembershipChange, PeerBody, PeerMessage, Role};
use flowstone_storage::{EntryBody, LogEntry, SimDisk};

use crate::ledger::{Ledger, batch};
use crate::shell::{Shell, answered, config, create, reply};

const US: u64 = 11;
const LEADER: u64 = 22;
const CANDIDATE: u64 = 33;

struct Place {
    disk: SimDisk,
    shell: Shell<Ledger>,
}

const DIR: &str = "/data/replica";

fn one_of(voters: &[u64], log: LogConfig) -> Place {
    let disk = SimDisk::new(1);
    let dir = PathBuf::from(DIR);
    create(&disk.shared(), &dir, US, voters);
    let shell = Shell::open(&disk.shared(), &dir, log, None, Ledger::default(), config(US)).unwrap();
    Place { disk, shell }
}

fn one_of_three() -> Place {
    one_of(&[US, LEADER, CANDIDATE], LogConfig::default())
}

fn message(from: u64, term: u64, body: PeerBody) -> Event<Ledger> {
    let (from, to) = (ReplicaId::new(from), ReplicaId::new(US));
    Event::Peer(PeerMessage { from, to, term: Term::new(term), body })
}

fn no_op() -> EntryBody {
    EntryBody::Control { ctype: ControlType::NoOp, payload: Bytes::new() }
}

fn records(index: u64, records: i32, bytes: usize) -> EntryBody {
    EntryBody::Batch(batch(1, index as i32, records, bytes).0)
}

/// Returns an append message from the leader of term 2, with one entry at `index`. Term 2 begins at index 2. `commit`
/// is the leader's commit index.
fn append(index: u64, body: EntryBody, commit: u64) -> Event<Ledger> {
    message(
        LEADER,
        2,
        PeerBody::Append {
            previous_index: RaftIndex::new(index - 1),
            previous_term: Term::new(if index == 2 { 1 } else { 2 }),
            commit: RaftIndex::new(commit),
            flush_first: false,
            entries: vec![LogEntry { index: RaftIndex::new(index), term: Term::new(2), body }],
        },
    )
}

/// Creates a replica whose committed log holds a no-op of term 2, followed by data batches. `counts` has the number of
/// records in each batch.
fn with_entries(counts: &[i32]) -> Place {
    let mut place = one_of_three();
    place.shell.step([append(2, no_op(), 1)]);
    for (at, &count) in counts.iter().enumerate() {
        let index = at as u64 + 3;
        place.shell.step([append(index, records(index, count, 50), index)]);
    }
    place
}

/// Reads the replica's entries from index `first` to the end of its log, in the form in which a snapshot transfer would
/// deliver them to another replica.
fn range(place: &Place, first: u64) -> Pulled {
    let log = place.shell.replica.log();
    let (first, last) = (RaftIndex::new(first), log.last_index());
    let range = log.range(first, last, 1 << 20).unwrap().run().unwrap();
    Pulled { first, next: range.next, compared: None, bytes: range.bytes }
}

#[test]
fn copied_entries_do_not_reset_election_timeout() {
    let source = with_entries(&[1; 8]);
    let mut place = with_entries(&[1; 2]);
    place.shell.step([Event::LeaderGone]);
    place.shell.step([Event::Pulled(range(&source, 5))]);
    assert_eq!(place.shell.replica.log().last_index(), RaftIndex::new(10), "the entries are appended");
    place.shell.sent.clear();
    let vote = PeerBody::Vote {
        pre: true,
        last_index: RaftIndex::new(12),
        last_term: Term::new(2),
        commit: RaftIndex::new(10),
        commit_term: Term::new(2),
        transfer: false,
    };
    place.shell.step([message(CANDIDATE, 3, vote)]);
    let granted = place.shell.sent.iter().any(|it| matches!(it.body, PeerBody::VoteResponse { reject: false, .. }));
    assert!(granted, "{:?}", place.shell.sent);
}

#[test]
fn copied_entries_with_other_offsets_are_dropped() {
    // Entry 3 of the source has more records than entry 3 here. So the entries after it have other offsets, although
    // the terms match.
    let source = with_entries(&[5, 1, 1, 1]);
    let mut place = with_entries(&[1]);
    place.shell.step([append(4, records(4, 1, 50), 3)]);
    let end = place.shell.replica.log().end_offset();
    place.shell.step([Event::Pulled(range(&source, 4))]);
    assert_eq!(place.shell.replica.log().end_offset(), end, "no entry is appended");
    assert!(place.shell.ended.is_none());
}

#[test]
fn refused_entries_reserve_no_disk_space() {
    let log = LogConfig { segment_bytes: 64 << 10, zero_ahead_bytes: 0, ..LogConfig::default() };
    let mut place = one_of(&[US, LEADER, CANDIDATE], log);
    place.shell.step([append(2, no_op(), 1)]);
    for index in 50..60 {
        place.shell.step([append(index, records(index, 1, 20_000), 1)]);
    }
    let names = place.disk.shared().read_dir(Path::new(DIR)).unwrap();
    assert_eq!(names.iter().filter(|name| name.ends_with(".log")).count(), 1, "{names:?}");
    assert_eq!(place.shell.replica.log().last_index(), RaftIndex::new(2));
}

/// Makes the replica under test the leader of `term`. The event `begin` starts the election, and another voter grants
/// its vote. Then commits the new leader's no-op, which is the entry at `index`.
fn elected(place: &mut Place, term: u64, index: u64, begin: Event<Ledger>) {
    place.shell.step([begin]);
    for pre in [true, false] {
        let body = PeerBody::VoteResponse { pre, reject: false, commit: RaftIndex::new(1), commit_term: Term::new(1) };
        place.shell.step([message(LEADER, term, body)]);
    }
    place.shell.step([message(LEADER, term, has_up_to(index))]);
}

fn has_up_to(index: u64) -> PeerBody {
    PeerBody::AppendResponse {
        index: RaftIndex::new(index),
        commit: RaftIndex::new(1),
        reject: false,
        reject_hint: RaftIndex::new(0),
        hint_term: Term::new(0),
        request_snapshot: RaftIndex::new(0),
    }
}

#[test]
fn acknowledgement_needs_no_step_if_it_commits_nothing_and_its_sender_was_sent_all() {
    let mut place = one_of_three();
    elected(&mut place, 2, 2, Event::Campaign);
    let is_quick = |place: &mut Place, from: u64, index: u64| {
        let Event::Peer(message) = message(from, 2, has_up_to(index)) else { unreachable!() };
        match place.shell.replica.quick_message(message) {
            Ok(answer) => answer.is_none(),
            Err(message) => {
                place.shell.step([Event::Peer(message)]);
                false
            }
        }
    };
    assert!(!is_quick(&mut place, CANDIDATE, 2), "the leader is still probing this follower");
    // More appends than may be unanswered: each quick acknowledgement must free its place.
    for index in 3..200 {
        let written = place.shell.produce(batch(1, index as i32, 1, 10), Acks::Quorum);
        assert!(!is_quick(&mut place, LEADER, index), "this one commits");
        answered(written).unwrap();
        assert!(is_quick(&mut place, CANDIDATE, index), "index {index}");
        assert!(is_quick(&mut place, LEADER, index), "the answer to the commit");
    }
    let (reply, group) = reply();
    place.shell.step([Event::Group { reply }]);
    let members = answered(group).unwrap().members;
    assert!(members.iter().all(|member| member.in_sync && member.matched.get() == 199), "{members:?}");
}

#[test]
fn leadership_transfer_during_membership_change_is_refused() {
    let mut place = one_of_three();
    elected(&mut place, 2, 2, Event::Campaign);
    assert!(place.shell.replica.status().is_ready(), "{:?}", place.shell.replica.status());
    let (removed, _removed) = reply();
    let change = MembershipChange::Remove(ReplicaId::new(CANDIDATE));
    place.shell.step([Event::ChangeMembership { change, reply: removed }]);
    let (handed, answer) = reply();
    place.shell.step([Event::TransferLeader { to: Some(ReplicaId::new(CANDIDATE)), reply: handed }]);
    let error = answered(answer).unwrap_err();
    assert_eq!(error.code, ErrorCode::Overloaded, "{error}");
    // Once the membership change is applied, one of the remaining voters may become leader.
    place.shell.step([message(LEADER, 2, has_up_to(3))]);
    let (handed, _answer) = reply();
    place.shell.step([Event::TransferLeader { to: Some(ReplicaId::new(LEADER)), reply: handed }]);
    let told = place.shell.sent.iter().any(|it| matches!(it.body, PeerBody::TimeoutNow));
    assert!(told, "{:?}", place.shell.sent);
}

#[test]
fn order_to_take_over_waits_briefly_for_change_of_members() {
    for (ticks, is_followed) in [(0, true), (4, false)] {
        let mut place = one_of_three();
        place.shell.step([append(2, no_op(), 1)]);
        // The change is committed, but is applied only after its flush.
        place.shell.holds_flushes = true;
        let payload = MembershipChange::Remove(ReplicaId::new(CANDIDATE)).encode();
        place.shell.step([append(3, EntryBody::Control { ctype: ControlType::Membership, payload }, 3)]);
        place.shell.step([message(LEADER, 2, PeerBody::TimeoutNow)]);
        for _ in 0..ticks {
            place.shell.step([Event::Tick]);
        }
        assert_eq!(place.shell.replica.status().term, Term::new(2));
        place.shell.holds_flushes = false;
        place.shell.step([Event::FlushNow]);
        let asks = place.shell.sent.iter().any(|it| matches!(it.body, PeerBody::Vote { transfer: true, .. }));
        assert_eq!(asks, is_followed, "after {ticks} ticks: {:?}", place.shell.sent);
    }
}

/// Makes the replica a follower, and appends an uncommitted membership change at index 3 that removes this replica from
/// its Raft group.
fn about_to_go(place: &mut Place) {
    let removed = MembershipChange::Remove(ReplicaId::new(US));
    place.shell.step([append(2, no_op(), 1)]);
    place.shell.step([append(3, EntryBody::Control { ctype: ControlType::Membership, payload: removed.encode() }, 2)]);
}

#[test]
fn removed_leader_does_not_act_as_only_member() {
    let mut place = one_of(&[US, LEADER], LogConfig::default());
    about_to_go(&mut place);
    elected(&mut place, 3, 4, message(LEADER, 2, PeerBody::TimeoutNow));
    let members = place.shell.replica.membership().voters.clone();
    assert_eq!(members, [ReplicaId::new(LEADER)], "it leads, and applies its own removal");
    assert!(place.shell.replica.wakes_in().is_some(), "it still needs ticks");
}

#[test]
fn removed_leader_beside_one_voter_confirms_no_read() {
    let mut place = one_of(&[US, LEADER], LogConfig::default());
    about_to_go(&mut place);
    elected(&mut place, 3, 4, message(LEADER, 2, PeerBody::TimeoutNow));
    assert_eq!(place.shell.replica.status().role, Role::Leader);
    let (reply, answer) = reply();
    place.shell.step([Event::ReadIndex { reply }]);
    assert_eq!(answered(answer).unwrap_err().code, ErrorCode::NotLeader);
}

#[test]
fn leader_removed_during_flush_leads_until_successor_does() {
    let mut place = one_of_three();
    about_to_go(&mut place);
    place.shell.holds_flushes = true;
    elected(&mut place, 3, 4, message(LEADER, 2, PeerBody::TimeoutNow));
    // The other replicas have flushed the leader's no-op, which is enough to commit it. The leader has not flushed it
    // itself.
    place.shell.step([message(CANDIDATE, 3, has_up_to(4))]);
    let members = place.shell.replica.membership().voters.clone();
    assert_eq!(members, [ReplicaId::new(LEADER), ReplicaId::new(CANDIDATE)]);
    place.shell.holds_flushes = false;
    place.shell.step([Event::Tick]);
    assert!(place.shell.ended.is_none(), "{:?}", place.shell.ended);
    let status = place.shell.replica.status();
    assert_eq!((status.role, place.shell.replica.persisted()), (Role::Leader, RaftIndex::new(4)));
}

#[test]
fn replicas_of_groups_of_any_size_open() {
    for voters in 1..=9 {
        let voters: Vec<u64> = (0..voters).map(|number| US + number).collect();
        for seed in 0..40 {
            let disk = SimDisk::new(1);
            let dir = PathBuf::from(DIR);
            create(&disk.shared(), &dir, US, &voters);
            for campaigns_first in [true, false] {
                let config = flowstone_replication::ReplicaConfig { seed, campaigns_first, ..config(US) };
                let log = LogConfig::default();
                drop(Shell::open(&disk.shared(), &dir, log, None, Ledger::default(), config).unwrap());
            }
        }
    }
}

fn change(change: &MembershipChange) -> EntryBody {
    EntryBody::Control { ctype: ControlType::Membership, payload: change.encode() }
}

/// The replica that the tests of joint changes add.
const NEW: u64 = 44;

fn swap(removed: u64) -> MembershipChange {
    MembershipChange::EnterJoint { promoted: vec![ReplicaId::new(NEW)], removed: vec![ReplicaId::new(removed)] }
}

#[test]
fn joint_leader_needs_both_majorities_and_does_not_remove_itself() {
    let mut place = one_of_three();
    elected(&mut place, 2, 2, Event::Campaign);
    for (index, change) in [(3, MembershipChange::AddLearner(ReplicaId::new(NEW))), (4, swap(US))] {
        place.shell.step([Event::ChangeMembership { change, reply: reply().0 }]);
        place.shell.step([message(LEADER, 2, has_up_to(index))]);
    }
    assert!(place.shell.replica.membership().is_joint());
    for (change, code) in
        [(MembershipChange::LeaveJoint, ErrorCode::InvalidRequest), (MembershipChange::EMPTY, ErrorCode::Overloaded)]
    {
        let (reply, answer) = reply();
        place.shell.step([Event::ChangeMembership { change, reply }]);
        assert_eq!(answered(answer).unwrap_err().code, code);
    }
    let (reply, mut answer) = reply();
    place.shell.step([Event::ReadIndex { reply }]);
    let request = place.shell.sent.iter().find_map(|it| match it.body {
        PeerBody::ReadIndex { request } => Some(request),
        _ => None,
    });
    let confirmed =
        || PeerBody::ReadIndexAnswer { request: request.unwrap(), index: RaftIndex::new(4), refused: false };
    place.shell.step([message(LEADER, 2, confirmed())]);
    assert!(answer.try_recv().is_err(), "two of the old voters are only one of the new ones");
    place.shell.step([message(NEW, 2, confirmed())]);
    answered(answer).unwrap();
}

#[test]
fn reopened_joint_replica_tells_the_new_voter_that_it_votes() {
    let mut place = one_of_three();
    let added = MembershipChange::AddLearner(ReplicaId::new(NEW));
    let entries = [no_op(), change(&added), change(&swap(CANDIDATE)), change(&MembershipChange::LeaveJoint)];
    for (index, body) in (2..).zip(entries) {
        // No checkpoint has the changes, as after a power failure.
        place.shell.step([append(index, body, 1)]);
    }
    let Place { disk, shell } = place;
    let state = shell.replica.hard_state();
    drop(shell);
    let mut shell =
        Shell::open(&disk.shared(), Path::new(DIR), LogConfig::default(), Some(state), Ledger::default(), config(US))
            .unwrap();
    assert!(shell.replica.membership().is_joint());
    shell.step([Event::Tick]);
    shell.step([Event::Campaign]);
    let told = shell.sent.iter().find_map(|it| match it.body {
        PeerBody::Vote { commit, .. } if it.to.get() == NEW => Some(commit),
        _ => None,
    });
    assert_eq!(told, Some(RaftIndex::new(4)));
}
