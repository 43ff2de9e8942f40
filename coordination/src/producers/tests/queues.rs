//! The queues' states in a partition's state machine.

use flowstone_deliveries::{DeliveryState, Fate, Generation, LockId, OpenRecord, Phase, QueueId};
use flowstone_protocol::internal::Deliveries;
use flowstone_protocol::{Writers, WritersState};
use flowstone_replication::Machine;

use super::*;
use crate::partition_machine::{PartitionCommand, PartitionMachine, PartitionReply};

const TERM: Term = Term::new(3);
const QUEUE: QueueId = QueueId(7);

fn leader() -> PartitionMachine {
    let mut machine = PartitionMachine::records();
    machine.lead(TERM);
    machine
}

fn write(number: u64, next: i64) -> QueueCommand {
    let entry = Deliveries { queue: QUEUE.0, generation: 5, number, next, restarts: true, ..Deliveries::default() };
    QueueCommand::Write { term: TERM, entry }
}

/// Runs a command as a replica does. Returns the reply, and the payload that it has appended.
fn run(machine: &mut PartitionMachine, command: QueueCommand) -> (Result<QueueReply, ErrorCode>, Option<Bytes>) {
    let command = PartitionCommand::Queues(command);
    let entry = machine.control_entry(&command);
    let reply = match machine.command(command, Timestamp::new(0)).reply {
        Ok(PartitionReply::Queues(reply)) => Ok(reply),
        other => Err(other.expect_err("a reply about queues").code),
    };
    entry.iter().for_each(|(ctype, payload)| machine.control_appended(*ctype, payload));
    (reply, entry.map(|(_, payload)| payload))
}

fn commit(machine: &mut PartitionMachine, command: QueueCommand) {
    let payload = run(machine, command).1.expect("an entry");
    let body = MachineBody::Control { ctype: ControlType::Deliveries, payload: &payload };
    let (index, header) = (RaftIndex::new(1), &header(1, 0, 0, 1));
    machine.committed(&MachineEntry { index, term: TERM, base_offset: Offset::ZERO, header, body });
}

fn next(machine: &mut PartitionMachine) -> Option<i64> {
    let Ok(QueueReply::Loaded(loaded)) = run(machine, QueueCommand::Load(QUEUE)).0 else { panic!("not loaded") };
    loaded.state.map(|state| state.next.get())
}

#[test]
fn uncommitted_entry_blocks_the_next_one_and_ends_with_the_leadership() {
    let mut machine = leader();
    assert!(run(&mut machine, write(1, 10)).1.is_some());
    assert_eq!(next(&mut machine), Some(10));
    assert!(matches!(run(&mut machine, write(2, 20)), (Err(ErrorCode::LeaderNotReady), None)));
    machine.step_down();
    machine.lead(Term::new(4));
    assert_eq!(next(&mut machine), None);
    assert!(matches!(run(&mut machine, write(1, 10)), (Err(ErrorCode::NotLeader), None)));
}

#[test]
fn state_is_in_the_checkpoint_until_it_is_removed() {
    let mut machine = leader();
    commit(&mut machine, write(1, 10));
    let mut restored = PartitionMachine::records();
    restored.restore(&machine.checkpoint()).unwrap();
    restored.continue_restored(Offset::ZERO, Offset::new(8));
    restored.lead(TERM);
    assert_eq!(next(&mut restored), Some(8));

    assert_eq!(run(&mut machine, QueueCommand::Remove { queue: QUEUE, known: Generation(4) }).1, None);
    let listed = run(&mut machine, QueueCommand::List).0;
    assert!(matches!(listed, Ok(QueueReply::Listed(listed)) if listed == [(QUEUE, Generation(5))]));
    commit(&mut machine, QueueCommand::Remove { queue: QUEUE, known: Generation(5) });
    assert_eq!(machine.checkpoint(), Bytes::new());
}

#[test]
fn frozen_partition_and_mirror_take_entries() {
    for writers in [Writers::Nobody, Writers::Copier] {
        let mut machine = leader();
        machine.set_writers(WritersState { writers, ..WritersState::default() });
        commit(&mut machine, write(1, 10));
        assert_eq!(next(&mut machine), Some(10));
    }
}

#[test]
fn copied_progress_is_refused_after_the_promotion() {
    use flowstone_protocol::{Writers, WritersState};
    for (writers, refusal) in [(Writers::Copier, None), (Writers::Clients, Some(ErrorCode::NotAMirror))] {
        let mut machine = leader();
        machine.set_writers(WritersState { writers, ..WritersState::default() });
        let entry = Deliveries { number: 1, copied: Some(Default::default()), ..Deliveries::default() };
        let (reply, appended) = run(&mut machine, QueueCommand::Write { term: TERM, entry });
        assert_eq!((reply.err(), appended.is_some()), (refusal, refusal.is_none()));
    }
}

/// Returns the entry by which producer 1 accepts offset 0 in its epoch 0.
fn accept() -> QueueCommand {
    let phase = Phase::Accepting { id: LockId(9), producer: ProducerId::new(1), epoch: ProducerEpoch::new(0) };
    let open = [(Offset::ZERO, OpenRecord { phase, ..OpenRecord::default() })].into();
    let state = DeliveryState { number: 1, next: Offset::new(1), open, ..DeliveryState::default() };
    QueueCommand::Write { term: TERM, entry: state.whole(QUEUE) }
}

fn mark(machine: &mut PartitionMachine, commit: bool) {
    let (producer_id, producer_epoch) = (ProducerId::new(1), ProducerEpoch::new(1));
    let marker = Marker { producer_id, producer_epoch, number: None, commit, coordinator_epoch: LeaderEpoch::new(1) };
    let bytes = encode_marker(&marker, Timestamp::new(1));
    let header = BatchHeader::parse(&bytes).unwrap();
    machine
        .committed(&InFlight { header, offset: Offset::new(1), index: RaftIndex::new(2), marker: Some(bytes) }.entry());
}

fn fate(machine: &mut PartitionMachine) -> Fate {
    let asked = run(machine, QueueCommand::Fates { queue: QUEUE, term: TERM, offsets: vec![Offset::ZERO] });
    let Ok(QueueReply::Fates(fates)) = asked.0 else { panic!("no fates") };
    fates[0]
}

#[test]
fn pending_accept_holds_no_reader_back_and_its_marker_decides_it() {
    for (commits, expected) in [(true, Fate::Committed), (false, Fate::Aborted)] {
        let mut machine = leader();
        commit(&mut machine, accept());
        assert_eq!((fate(&mut machine), machine.last_stable_offset(Offset::new(9)).get()), (Fate::Pending, 9));
        mark(&mut machine, commits);
        assert_eq!(fate(&mut machine), expected);
    }
}

#[test]
fn accept_is_void_after_its_abort_marker_and_refused_after_its_commit_marker() {
    let mut machine = leader();
    mark(&mut machine, false);
    commit(&mut machine, accept());
    assert_eq!(fate(&mut machine), Fate::Aborted);
    let mut machine = leader();
    mark(&mut machine, true);
    assert!(matches!(run(&mut machine, accept()), (Err(ErrorCode::LeaderNotReady), None)));
}
