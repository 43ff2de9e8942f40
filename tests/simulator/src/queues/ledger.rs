//! Follows the queue's committed entries, and demands a reason for each record that they finish.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use flowstone_coordination::partition_machine::{QueueCommand, QueueReply};
use flowstone_deliveries::{DeliveryState, OpenRecord, Phase, QueueStates};
use flowstone_protocol::control::{decode_marker, is_marker};
use flowstone_protocol::{BatchHeader, ControlType, Marker, Offset, Record, Term, Timestamp, TopicPartition};
use flowstone_queues::{Action, Counts, Generation, Outcome, QueueId};
use flowstone_replication::Machine;

use crate::World;
use crate::coordination::{Command, LogMachine};
use crate::invariants::Held;
use crate::machine::{CommittedBody, CommittedEntry};
use crate::names::Kind;
use crate::transcript::Fate;

/// A record of the queue's topic.
#[derive(Clone, Copy, Debug)]
pub(super) struct Job {
    /// No other record has it.
    pub(super) value: u64,
    pub(super) key: Option<u64>,
    /// True time at which its delay ends.
    pub(super) due: Option<Duration>,
}

/// Returns the value of a job's record. No job has that of a malformed one.
pub(crate) fn value_of(record: &Record) -> u64 {
    record.value.as_deref().and_then(|value| value.try_into().ok()).map_or(u64::MAX, u64::from_be_bytes)
}

/// Returns the queue's state in the checkpoint of a partition's state machine.
pub(crate) fn state_in(checkpoint: &[u8]) -> Option<DeliveryState> {
    let mut machine = LogMachine::records();
    machine.restore(checkpoint).expect("the state of a partition");
    machine.lead(Term::new(1));
    match machine.command(Command::queues(QueueCommand::Load(QUEUE)), Timestamp::NONE).reply.map(|it| it.of_queues()) {
        Ok(QueueReply::Loaded(loaded)) => loaded.state,
        other => unreachable!("a leader answers a load with {other:?}"),
    }
}

/// The timestamp and the checksum of a batch, by which it is found in a transcript.
type BatchId = (Timestamp, u32);

#[derive(Default)]
pub(super) struct Ledger {
    values: u64,
    batches: BTreeMap<BatchId, Vec<Job>>,
    partitions: BTreeMap<TopicPartition, Entries>,
    /// The values for which such a settlement has reached a server.
    accepted: BTreeSet<(Generation, u64)>,
    rejected: BTreeSet<(Generation, u64)>,
    released: BTreeSet<(Generation, u64)>,
    /// What the operator has asked for.
    pub(super) actions: Vec<(TopicPartition, Offset, Action)>,
    /// The records that entries have opened again, and that have not died since.
    sent_back: BTreeSet<(TopicPartition, Offset)>,
    /// The origins of the dead letters in each batch that is not known to be committed.
    letters_sent: BTreeMap<BatchId, Vec<(TopicPartition, Offset)>>,
    letters_stored: BTreeSet<(TopicPartition, Offset)>,
    finished: BTreeSet<(Generation, TopicPartition, Offset)>,
}

/// The committed entries of one partition.
#[derive(Default)]
struct Entries {
    /// Each with its Raft index.
    payloads: Vec<(u64, Bytes)>,
    /// Raft index of the last marker.
    marked_to: u64,
    states: QueueStates,
    /// Number of records that the metrics must count for each entry, by the entry's number.
    to_count: BTreeMap<u64, u64>,
}

impl Entries {
    fn state(&self) -> DeliveryState {
        self.states.queues().next().map(|(_, state)| state.clone()).unwrap_or_default()
    }
}

impl Ledger {
    pub(super) fn new_value(&mut self) -> u64 {
        self.values += 1;
        self.values
    }

    pub(super) fn add_batch(&mut self, header: &BatchHeader, jobs: Vec<Job>) {
        self.batches.insert((header.max_timestamp, header.crc), jobs);
    }

    pub(super) fn note_outcome(&mut self, generation: Generation, value: u64, outcome: &Outcome) {
        match outcome {
            Outcome::Accept => _ = self.accepted.insert((generation, value)),
            Outcome::Reject(_) => _ = self.rejected.insert((generation, value)),
            Outcome::Release(_) => _ = self.released.insert((generation, value)),
            Outcome::AcceptIn(_) | Outcome::Interrupt | Outcome::Renew | Outcome::GiveBack => {}
        }
    }

    pub(super) fn letters_of(&self, tp: TopicPartition) -> Vec<Offset> {
        self.letters_stored.iter().filter(|it| it.0 == tp).map(|it| it.1).collect()
    }

    pub(super) fn was_asked(&self, tp: TopicPartition, offset: Offset, action: &Action) -> bool {
        self.actions.iter().any(|it| (it.0, it.1, &it.2) == (tp, offset, action))
    }

    /// Returns whether the operator may have dropped a job, or made it a dead letter.
    pub(super) fn is_taken_away(&self, tp: TopicPartition, offset: Offset) -> bool {
        self.actions
            .iter()
            .any(|it| (it.0, it.1) == (tp, offset) && matches!(it.2, Action::Drop | Action::DeadLetter(_)))
    }

    pub(super) fn is_finished(&self, generation: Generation, tp: TopicPartition, offset: Offset) -> bool {
        self.finished.contains(&(generation, tp, offset))
    }
}

pub(crate) const QUEUE: QueueId = QueueId(77);

/// Value of the record that crashes every worker, in a run that has one.
pub(super) const POISON: u64 = 12;

impl World {
    /// Returns the committed records at `offsets`, even if the log no longer has them.
    pub(super) fn stored_jobs(
        &self,
        tp: TopicPartition,
        offsets: Range<Offset>,
    ) -> impl Iterator<Item = (Offset, Job, Fate)> {
        let (batches, Range { start, end }) = (&self.transcripts.of(tp).batches, offsets);
        let batches = batches[batches.partition_point(|batch| batch.header.next_offset() <= start)..].iter();
        let batches = batches.take_while(move |batch| batch.header.base_offset < end);
        let jobs = batches.filter(|batch| batch.header.data_records() > 0).flat_map(|batch| {
            let jobs = &self.queueing.ledger.batches[&(batch.header.max_timestamp, batch.header.crc)];
            (0..).zip(jobs).map(|(place, job)| (batch.header.base_offset.plus(place), *job, batch.fate))
        });
        jobs.filter(move |(offset, ..)| (start..end).contains(offset))
    }

    /// Notes a batch of dead letters: the offset of each, and its value unless the log has lost the record.
    pub(super) fn on_letters_sent(
        &mut self,
        tp: TopicPartition,
        batch: &BatchHeader,
        letters: Vec<(Offset, Option<u64>)>,
    ) {
        let is_judged = !self.queue_plan().may_lose_entries && !self.transcripts.of(tp).has_gap;
        for &(offset, value) in letters.iter().filter(|_| is_judged) {
            let stored = self.stored_jobs(tp, offset..offset.next()).next().map(|(_, job, _)| job);
            if !stored.is_some_and(|job| value.map_or(self.may_be_gone(tp, offset, job), |value| value == job.value)) {
                self.fail(&format!("queue: the dead letter of {tp} at {offset} has {value:?}, but the log {stored:?}"));
            }
        }
        self.effects.add(letters.iter().filter_map(|(_, value)| *value), (Kind::Plain.first(), *batch));
        let origins = letters.into_iter().map(|(offset, _)| (tp, offset)).collect();
        self.queueing.ledger.letters_sent.insert((batch.max_timestamp, batch.crc), origins);
    }

    /// Notes an entry that a replica has applied. Another replica may have done so before.
    pub(crate) fn on_committed_for_queue(&mut self, tp: TopicPartition, entry: &CommittedEntry) {
        let ledger = &mut self.queueing.ledger;
        if tp == Kind::Plain.first() {
            let letters = ledger.letters_sent.remove(&(entry.header.max_timestamp, entry.header.crc));
            ledger.letters_stored.extend(letters.into_iter().flatten());
        }
        if let CommittedBody::Records(batch) = &entry.body
            && is_marker(&entry.header)
        {
            return self.on_marker_for_queue(tp, entry.index.get(), &decode_marker(batch).expect("a marker"));
        }
        let CommittedBody::Control(ControlType::Deliveries, payload) = &entry.body else { return };
        let entries = ledger.partitions.entry(tp).or_default();
        if entries.payloads.last().is_some_and(|(index, _)| *index >= entry.index.get()) {
            return;
        }
        let before = entries.state();
        entries.payloads.push((entry.index.get(), payload.clone()));
        entries.states.committed(payload);
        let after = entries.state();
        self.counts.queue_entries += 1;
        self.note("queue's entry", &[after.number], || format!("{tp}: {after:?}"));
        if !self.transcripts.of(tp).has_gap {
            let held =
                self.judge_entry(tp, before, &after).map_err(|what| format!("entry {} of {tp}: {what}", after.number));
            self.require(held);
        }
    }

    /// Notes the jobs that a marker finishes. Their outputs are judged at the end.
    fn on_marker_for_queue(&mut self, tp: TopicPartition, index: u64, marker: &Marker) {
        let Some(entries) = self.queueing.ledger.partitions.get_mut(&tp).filter(|it| it.marked_to < index) else {
            return;
        };
        let before = entries.state();
        entries.marked_to = index;
        entries.states.marked(marker);
        let DeliveryState { generation, open, .. } = entries.state();
        for offset in before.open.into_keys().filter(|offset| !open.contains_key(offset)) {
            let Some((_, job, _)) = self.stored_jobs(tp, offset..offset.next()).next() else { continue };
            self.counts.queue_accepts_committed += 1;
            self.queueing.ledger.finished.insert((generation, tp, offset));
            self.queueing.outputs.committed.insert((generation, job.value));
            self.effects.finished_at.insert(job.value, self.now);
        }
    }

    /// Notes that a partition has lost its entries after `index`. `restored` is its state if it continues a backup, whose
    /// queue is older than its records.
    pub(crate) fn on_recovered_for_queue(&mut self, tp: TopicPartition, index: u64, restored: Option<Bytes>) {
        let Some(entries) = self.queueing.ledger.partitions.get_mut(&tp) else { return };
        self.counts.queue_entries_lost += entries.payloads.extract_if(.., |(at, _)| *at > index).count() as u64;
        entries.states = QueueStates::default();
        match restored {
            Some(restored) => entries.states.restore(state_in(&restored).map(|state| state.whole(QUEUE)).as_slice()),
            None => entries.payloads.iter().for_each(|(_, payload)| entries.states.committed(payload)),
        }
    }

    fn judge_entry(&mut self, tp: TopicPartition, mut before: DeliveryState, after: &DeliveryState) -> Held {
        let generation = after.generation;
        if generation > before.generation {
            before =
                DeliveryState { next: self.queueing.start(generation, self.group_of(tp)), ..DeliveryState::default() };
        }
        if after.has_gap || generation < before.generation || after.next < before.next {
            return Err(format!("{after:?} does not continue {before:?}"));
        }
        let was_open = |offset: &Offset| *offset >= before.next || before.open.contains_key(offset);
        let is_dying = |state: &DeliveryState, offset: &Offset| {
            state.open.get(offset).is_some_and(|it| matches!(it.phase, Phase::Dying { .. }))
        };
        let ledger = &mut self.queueing.ledger;
        // One entry can finish a dying record and open it again.
        let has_died = |offset: &Offset| is_dying(&before, offset) && !is_dying(after, offset);
        before
            .open
            .keys()
            .filter(|offset| has_died(offset))
            .for_each(|offset| _ = ledger.sent_back.remove(&(tp, *offset)));
        for offset in after.open.keys().filter(|offset| !was_open(offset) || has_died(offset)) {
            if !ledger.was_asked(tp, *offset, &Action::SendBack) {
                return Err(format!("the finished offset {offset} is open again"));
            }
            if !ledger.sent_back.insert((tp, *offset)) {
                return Err(format!("offset {offset} is sent back twice"));
            }
            ledger.finished.insert((generation, tp, *offset));
        }
        let jobs = self.stored_jobs(tp, before.lowest()..after.next).filter(|(.., fate)| *fate != Fate::Aborted);
        let finished: Vec<_> =
            jobs.filter(|(offset, ..)| was_open(offset) && !after.open.contains_key(offset)).collect();
        let mut to_count = 0;
        for (offset, job, _) in finished {
            let open = before.open.get(&offset);
            self.explain(tp, generation, offset, job, open)
                .map_err(|what| format!("{what}: offset {offset}, {job:?}, {open:?}"))?;
            self.queueing.ledger.finished.insert((generation, tp, offset));
            self.effects.finished_at.insert(job.value, self.now);
            // A queue cannot know of a record that compaction removed before it was read.
            to_count += u64::from(open.is_some() || !self.is_superseded(tp, offset, job));
        }
        self.queueing.ledger.partitions.entry(tp).or_default().to_count.insert(after.number, to_count);
        Ok(())
    }

    /// Finds the reason for which a record may be finished. `open` is its state before.
    fn explain(
        &self,
        tp: TopicPartition,
        generation: Generation,
        offset: Offset,
        job: Job,
        open: Option<&OpenRecord>,
    ) -> Held {
        let (plan, ledger) = (self.queue_plan(), &self.queueing.ledger);
        let is_rejected = ledger.rejected.contains(&(generation, job.value)) || ledger.is_taken_away(tp, offset);
        let is_exhausted = open.is_some_and(|open| open.deliveries >= plan.rules.deliveries_max);
        let is_dying = open.is_some_and(|open| matches!(open.phase, Phase::Dying { .. }));
        if !is_dying && (ledger.accepted.contains(&(generation, job.value)) || self.may_be_gone(tp, offset, job)) {
            return Ok(());
        }
        if ledger.was_asked(tp, offset, &Action::Drop) {
            return Ok(());
        }
        let is_healthy = !is_rejected && !ledger.released.contains(&(generation, job.value));
        let has_letter =
            ledger.letters_stored.contains(&(tp, offset)) || self.transcripts.of(Kind::Plain.first()).has_gap;
        if !is_rejected && !is_exhausted {
            Err("a record is skipped".to_owned())
        } else if plan.rules.has_dead_letters && !has_letter {
            Err("a record is skipped, since it has no dead letter".to_owned())
        } else if plan.rules.is_at_most_once() {
            // Any interruption ends a job's only attempt.
            Ok(())
        } else if plan.is_calm && !is_rejected && job.value != POISON {
            Err("the record that crashes workers has taken another with it".to_owned())
        } else if is_healthy && !plan.may_lose_entries && !self.queueing.judge.was_alone_at_last(generation, job.value)
        {
            Err("a healthy job is given up without an attempt in which it was alone".to_owned())
        } else {
            Ok(())
        }
    }

    /// Returns whether retention, a trim or compaction may have removed a record.
    fn may_be_gone(&self, tp: TopicPartition, offset: Offset, job: Job) -> bool {
        offset < self.transcripts.of(tp).start_at(self.now) || self.is_superseded(tp, offset, job)
    }

    fn is_superseded(&self, tp: TopicPartition, offset: Offset, job: Job) -> bool {
        let mut later = self.stored_jobs(tp, offset.next()..Offset::new(i64::MAX));
        self.queue_plan().is_compacted
            && job.key.is_some()
            && later.any(|(_, other, fate)| other.key == job.key && fate == Fate::Visible)
    }

    /// Checks that the metrics have counted all records that the entry `number` has finished.
    pub(super) fn on_counted(&mut self, tp: TopicPartition, number: u64, counts: Counts) {
        let Counts { accepted, dead_letters, dropped, removed, discarded, sent_back, .. } = counts;
        self.counts.queue_records_discarded += discarded;
        self.counts.queue_letters_sent_back += sent_back;
        self.counts.queue_accepts += accepted;
        self.counts.queue_dead_letters += dead_letters;
        self.counts.queue_records_dropped += dropped;
        self.counts.queue_records_removed += removed;
        let finished =
            self.queueing.ledger.partitions.get(&tp).and_then(|entries| entries.to_count.get(&number)).copied();
        if !self.queue_plan().may_lose_entries
            && finished > Some(accepted + dead_letters + dropped + removed + discarded)
        {
            self.fail(&format!("queue: entry {number} of {tp} finishes {finished:?} records, but counts {counts:?}"));
        }
    }

    /// Describes a partition that has unfinished records in the newest generation.
    pub(super) fn unfinished_jobs(&self) -> Option<String> {
        let partitions = (0..self.plan.groups).map(|number| self.groups[number].tp);
        partitions.filter(|tp| !self.transcripts.of(*tp).has_gap).find_map(|tp| {
            let state = self.queueing.ledger.partitions.get(&tp).map(Entries::state).unwrap_or_default();
            let mut unread = self.stored_jobs(tp, state.next..Offset::new(i64::MAX));
            let unread =
                unread.find(|(offset, job, fate)| *fate == Fate::Visible && !self.is_superseded(tp, *offset, *job));
            (state.generation < self.queueing.generation() || !state.open.is_empty() || unread.is_some())
                .then(|| format!("{tp} has {state:?}, and its first unread record is {unread:?}"))
        })
    }
}
