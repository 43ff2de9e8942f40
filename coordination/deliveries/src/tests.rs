use flowstone_protocol::internal::Deliveries;
use flowstone_protocol::{ErrorCode, LeaderEpoch, Marker, Offset, ProducerEpoch, ProducerId, Term, Timestamp};
use prost::Message;

use crate::*;

const QUEUE: QueueId = QueueId(7);
const TERM: Term = Term::new(3);

fn record(phase: Phase, key: Option<u32>) -> OpenRecord {
    OpenRecord { deliveries: 1, key, phase, ..OpenRecord::default() }
}

fn locked(key: Option<u32>) -> OpenRecord {
    record(Phase::Locked { id: LockId(9), is_kafka: false }, key)
}

fn accepting(epoch: i16) -> OpenRecord {
    record(Phase::Accepting { id: LockId(9), producer: ProducerId::new(4), epoch: ProducerEpoch::new(epoch) }, None)
}

/// Returns the entry `number`, which locks and finishes records.
fn entry(number: u64, lowest: i64, next: i64, changes: &[(i64, bool)]) -> Deliveries {
    let lock = locked(None);
    let mut ranges = RangeWriter::default();
    for &(offset, is_open) in changes {
        ranges.push(Offset::new(offset), is_open.then_some(&lock));
    }
    let (ranges, restarts) = (ranges.finish(), number == 1);
    Deliveries { queue: QUEUE.0, generation: 5, number, next, lowest, ranges, restarts, ..Deliveries::default() }
}

fn leader(entries: &[Deliveries]) -> QueueStates {
    let mut states = QueueStates::default();
    entries.iter().for_each(|entry| states.committed(&entry.encode_to_vec()));
    states.lead(TERM);
    states
}

/// Returns the open offsets and `next`.
fn shape(states: &QueueStates) -> (Vec<i64>, i64) {
    let state = states.load(QUEUE).unwrap().state.unwrap();
    (state.open.keys().map(|it| it.get()).collect(), state.next.get())
}

#[test]
fn checkpoint_keeps_every_phase_and_joins_equal_neighbours() {
    let records = [
        locked(Some(1)),
        locked(Some(2)),
        locked(None),
        record(Phase::Available, Some(1)),
        record(Phase::Waiting { until: Timestamp::new(80), length_ms: 30 }, None),
        record(Phase::Dying { rejection: Some("".into()) }, None),
        record(Phase::Dying { rejection: None }, None),
        OpenRecord { has_expired: true, deliveries: 4, ..record(Phase::Dying { rejection: None }, None) },
        OpenRecord { caution: Caution::Few(4), ..accepting(1) },
        OpenRecord { caution: Caution::Isolated, ..accepting(1) },
        OpenRecord { is_unread: true, ..OpenRecord::default() },
        OpenRecord::default(),
    ];
    let open = (10..).map(Offset::new).zip(records).collect();
    let state = DeliveryState {
        generation: Generation(5),
        number: 8,
        next: Offset::new(30),
        open,
        returned: Returned::from_steps(&[2, 3, 6]).unwrap(),
        commits: 3,
        ..DeliveryState::default()
    };
    let whole = Deliveries::decode(&*state.whole(QUEUE).encode_to_vec()).unwrap();
    assert_eq!(whole.ranges.len(), 11);
    let mut states = leader(&[]);
    states.restore(&[whole]);
    assert_eq!(states.load(QUEUE).unwrap().state, Some(state));
}

#[test]
fn entry_from_an_outdated_state_is_refused() {
    let mut states = leader(&[entry(1, 0, 2, &[(0, true), (1, true)])]);
    let second = entry(2, 1, 2, &[(0, false)]);
    let code = |states: &QueueStates, term, entry: &Deliveries| states.admit(term, entry).map_err(|it| it.code);
    assert_eq!(code(&states, Term::new(2), &second), Err(ErrorCode::NotLeader));
    for wrong in [
        Deliveries { number: 3, ..second.clone() },
        Deliveries { generation: 4, restarts: true, ..second.clone() },
        Deliveries { generation: 6, ..second.clone() },
    ] {
        assert_eq!(code(&states, TERM, &wrong), Err(ErrorCode::LeaderNotReady), "{wrong:?}");
    }
    assert_eq!(code(&states, TERM, &second), Ok(()));
    states.appended(&second.encode_to_vec());
    assert_eq!(code(&states, TERM, &second), Err(ErrorCode::LeaderNotReady));
    assert_eq!(shape(&states), (vec![1], 2));
    states.step_down();
    states.lead(Term::new(4));
    assert_eq!(shape(&states), (vec![0, 1], 2));
}

#[test]
fn seek_begins_a_new_generation_with_an_entry_that_replaces_the_state() {
    let mut states = leader(&[entry(1, 0, 2, &[(0, true), (1, true)])]);
    let seek = Deliveries { generation: 6, restarts: true, ..entry(2, 9, 9, &[]) };
    assert_eq!(states.admit(TERM, &seek), Ok(()));
    states.committed(&seek.encode_to_vec());
    assert_eq!(shape(&states), (vec![], 9));
}

#[test]
fn lost_entry_makes_the_queue_continue_at_the_lowest_unfinished_offset() {
    // The second entry has locked offset 1.
    let mut states = leader(&[entry(1, 0, 1, &[(0, true)]), entry(3, 1, 3, &[(0, false), (2, true)])]);
    assert_eq!(shape(&states), (vec![], 1));
    states.restore(&states.checkpoint());
    states.committed(&entry(4, 1, 4, &[(3, true)]).encode_to_vec());
    assert_eq!(shape(&states), (vec![], 1));
    states.committed(&Deliveries { restarts: true, ..entry(5, 1, 2, &[(1, true)]) }.encode_to_vec());
    assert_eq!(shape(&states), (vec![1], 2));
}

#[test]
fn state_is_removed_only_by_metadata_that_knows_its_generation() {
    let mut states = leader(&[entry(1, 0, 1, &[(0, true)])]);
    assert_eq!(states.removal(QUEUE, Generation(4)), None);
    states.committed(&states.removal(QUEUE, Generation(5)).unwrap().encode_to_vec());
    assert_eq!(states.checkpoint(), []);
}

#[test]
fn restored_state_has_no_locks_and_ends_with_its_log() {
    let mut states = leader(&[entry(1, 0, 3, &[(0, true), (2, true)])]);
    states.continue_restored(Offset::new(2));
    assert_eq!(shape(&states), (vec![0], 2));
    let state = states.load(QUEUE).unwrap().state.unwrap();
    assert_eq!(state.open[&Offset::ZERO], OpenRecord { deliveries: 0, ..record(Phase::Available, None) });
}

#[test]
fn marker_decides_only_its_own_transaction_also_after_a_checkpoint() {
    use Fate::{Aborted, Committed, Pending};
    let offsets = [0, 1, 2].map(Offset::new);
    let open = offsets.into_iter().zip([1, 2, 3].map(accepting)).collect();
    let state = DeliveryState { next: Offset::new(3), open, ..DeliveryState::default() };
    for (producer, commit, fates) in
        [(4, true, [Aborted, Committed, Pending]), (4, false, [Aborted, Aborted, Pending]), (5, true, [Pending; 3])]
    {
        let mut states = leader(&[state.whole(QUEUE)]);
        states.restore(&states.checkpoint());
        let (producer_id, producer_epoch) = (ProducerId::new(producer), ProducerEpoch::new(3));
        states.marked(&Marker {
            producer_id,
            producer_epoch,
            number: None,
            commit,
            coordinator_epoch: LeaderEpoch::new(0),
        });
        assert_eq!(states.fates(TERM, QUEUE, &offsets).unwrap(), fates);
        assert_eq!(states.checkpoint()[0].commits, u64::from(fates.contains(&Committed)));
        states.continue_restored(Offset::new(3));
        assert_eq!(states.load(QUEUE).unwrap().state.unwrap().open[&offsets[2]], OpenRecord::default());
    }
}

#[test]
fn returned_offsets_match_a_list_after_any_three_changes() {
    let changes: Vec<_> = (0..5).flat_map(|a| (a..=5).flat_map(move |b| [(a, b, true), (a, b, false)])).collect();
    let count = changes.len();
    for choice in 0..count.pow(3) {
        let (mut returned, mut list) = (Returned::default(), [false; 6]);
        for (first, end, is_returned) in [0, 1, 2].map(|step| changes[choice / count.pow(step) % count]) {
            returned.set(Offset::new(first as i64)..Offset::new(end as i64), is_returned);
            list[first..end].fill(is_returned);
        }
        assert_eq!([0, 1, 2, 3, 4, 5].map(|offset| returned.contains(Offset::new(offset))), list);
        assert_eq!(Returned::from_steps(&returned.steps()), Some(returned));
    }
}

#[test]
fn too_many_returned_runs_forget_the_lowest_and_malformed_ones_are_refused() {
    let returned = Returned::from_steps(&[1; 20_003]).unwrap();
    assert_eq!([1, 2, 3, 4].map(|offset| returned.contains(Offset::new(offset))), [true, true, false, true]);
    assert_eq!((returned.is_forgotten(Offset::new(2)), returned.steps().len()), (true, 20_001));
    for steps in [&[0, 1][..], &[u64::MAX], &[1, u64::MAX / 2, 0], &[0, 1, u64::MAX]] {
        assert_eq!(Returned::from_steps(steps), None);
    }
}
