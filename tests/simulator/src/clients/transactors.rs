//! Simulated transactional producers. Two producers use the same transactional id and fence each other. A producer may
//! pause in the middle of a transaction, disappear, or later continue without noticing that it was fenced. This module
//! also determines which batches readers with `ReadCommitted` must skip.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::coordination::Answered;
use bytes::Bytes;
use flowstone_checker::{Kind as Anomaly, SenderId, SenderKind, TransactionEnd, TransactionId, ValueId};
use flowstone_coordination::transactions::state::TransactionVersion;
use flowstone_protocol::control::decode_marker;
use flowstone_protocol::{
    BatchHeader, Compression, Error, ErrorCode, Offset, ProducerEpoch, ProducerId, RecordBatchBuilder, Sequence,
};
use flowstone_replication::ReadAnswer;

use crate::World;
use crate::broker::outbox::Answer;
use crate::clients::{Client, Operation};
use crate::errors::{ends_epoch, may_pass};
use crate::messages::{Ask, Request};
use crate::names::Kind;
use crate::world::queue::Event;

/// Special value of the field `Operation::sequence`. It marks the operation as a request to the transaction
/// coordinator. For a write, the field instead holds the write's index within its transaction.
const OF_COORDINATOR: i32 = -1;
/// Special value of the field `Operation::sequence`. It marks a simulated request whose response the producer ignores.
const OF_NOBODY: i32 = -2;

/// A simulated transactional producer.
#[derive(Debug)]
pub(crate) struct Transactor {
    id: usize,
    /// Whether this producer is the one that cleans up at the end of a run. It initializes its transactional id once
    /// more, so that no transaction of that id stays open.
    keeper: bool,
    believes: usize,
    owner: Option<Owner>,
    /// Sequence number of the producer's next write to each partition.
    sequences: BTreeMap<usize, i32>,
    open: Option<Open>,
    is_asking: bool,
    wakes_at: Duration,
    is_finished: bool,
}

#[derive(Debug, Clone, Copy)]
struct Owner {
    producer: ProducerId,
    epoch: ProducerEpoch,
    sender: SenderId,
    version: TransactionVersion,
}

/// An open transaction, as far as its producer knows.
#[derive(Debug)]
struct Open {
    transaction: TransactionId,
    writes: Vec<Write>,
    /// Whether the producer has yet to add its partitions to the transaction, as transaction protocol version 1
    /// requires.
    must_add: bool,
    /// Whether the producer aborts without waiting for its last write, so that the write races with the abort marker.
    is_hasty: bool,
    /// Index of the write in this transaction before which the simulated producer pauses. `None` if the producer does
    /// not pause.
    naps_before: Option<usize>,
    vanishes: bool,
    /// Whether the producer intends to commit the transaction. Otherwise it will abort it.
    commits: bool,
    /// Set once the producer has requested the end of the transaction: true for a commit, false for an abort.
    ends: Option<bool>,
    /// Whether the producer had already been fenced when it sent its latest commit or abort request.
    ended_when_fenced: bool,
    /// Whether the producer sent at least one commit or abort request before it was fenced. That request may have
    /// succeeded even if its response was lost.
    ended_in_time: bool,
    /// Whether the producer has requested a commit and does not know the outcome.
    may_be_committed: bool,
}

#[derive(Debug)]
struct Write {
    group: usize,
    values: Vec<ValueId>,
    batch: Bytes,
    header: BatchHeader,
    believes: usize,
    is_asked: bool,
    is_done: bool,
    retry_at: Duration,
}

/// Tracks, based on coordinator responses, which producer of each transactional id is the newest, and which producers
/// have been fenced.
#[derive(Debug, Default)]
pub(crate) struct Fences {
    newest: BTreeMap<usize, (ProducerId, ProducerEpoch)>,
    senders: BTreeMap<usize, Vec<SenderId>>,
    fenced: Vec<SenderId>,
}

/// Aborted transactions listed in a read response. A `ReadCommitted` reader must skip their batches.
#[derive(Debug)]
pub(crate) struct Aborted {
    /// First offset and producer id of each aborted transaction that the reader has not reached yet, highest offset
    /// first.
    ahead: Vec<(Offset, ProducerId)>,
    within: Vec<ProducerId>,
}

impl Aborted {
    pub(crate) fn of(answer: &ReadAnswer) -> Self {
        Self::listed(&answer.aborted)
    }

    pub(crate) fn listed(aborted: &[(ProducerId, Offset)]) -> Self {
        let mut ahead: Vec<_> = aborted.iter().map(|&(producer, first)| (first, producer)).collect();
        ahead.sort_unstable_by(|a, b| b.cmp(a));
        Self { ahead, within: Vec::new() }
    }

    /// Returns whether the reader must skip a batch, because its transaction was aborted. Call this for every batch, in
    /// the order of the log.
    pub(crate) fn has(&mut self, header: &BatchHeader, bytes: &Bytes) -> bool {
        while let Some((_, producer)) = self.ahead.pop_if(|(first, _)| *first < header.next_offset()) {
            if !self.within.contains(&producer) {
                self.within.push(producer);
            }
        }
        let is_within = header.attributes.is_transactional() && self.within.contains(&header.producer_id);
        if is_within && header.attributes.is_control() && decode_marker(bytes).is_ok_and(|marker| !marker.commit) {
            self.within.retain(|within| *within != header.producer_id);
        }
        is_within
    }
}

impl Transactor {
    pub(crate) fn describe(&self) -> String {
        format!("transactor of t{}: {:?}, owner {:?}, asking {}", self.id, self.open, self.owner, self.is_asking)
    }

    pub(crate) fn is_done(&self) -> bool {
        self.open.is_none() && !self.is_asking && (self.is_finished || !self.keeper)
    }

    fn keeps_epoch(&self) -> bool {
        self.owner.is_some_and(|owner| owner.version == TransactionVersion::V1)
    }

    fn id(&self) -> String {
        format!("t{}", self.id)
    }
}

impl World {
    pub(crate) fn make_transactors(&mut self) {
        for id in 0..self.plan.transactional_ids {
            for keeper in [true, false] {
                let wakes_at = if keeper { Duration::ZERO } else { self.random.millis(2_000, 8_000) };
                let believes = self.random.index(self.plan.brokers);
                self.add_client(Client::Transactor(Transactor {
                    id,
                    keeper,
                    believes,
                    owner: None,
                    sequences: BTreeMap::new(),
                    open: None,
                    is_asking: false,
                    wakes_at,
                    is_finished: false,
                }));
            }
        }
    }

    pub(crate) fn on_transactor(&mut self, client: usize, it: &mut Transactor) -> Option<Duration> {
        if it.is_asking {
            return None;
        }
        if self.stops_sending {
            it.wakes_at = Duration::ZERO;
            if it.open.as_ref().is_some_and(|open| !open.may_be_committed) {
                // The producer has not requested a commit, and will not do so.
                self.give_up(client, it, TransactionEnd::Aborted);
            }
            if it.open.is_none() {
                if it.keeper && !it.is_finished {
                    self.ask_coordinator(client, it, Ask::Init { id: it.id() });
                }
                return None;
            }
        }
        if it.wakes_at > self.now {
            return Some(it.wakes_at - self.now);
        }
        let Some(owner) = it.owner else {
            self.ask_coordinator(client, it, Ask::Init { id: it.id() });
            return None;
        };
        if it.open.is_none() && self.mirroring.stops_clients {
            return Some(self.sleep(it, 100, 200));
        }
        if !self.stops_sending && self.random.one_in(150) {
            self.interfere(client, it);
        }
        if it.open.is_none() {
            it.open = Some(self.new_transaction(&owner, &mut it.sequences));
        }
        let open = it.open.as_mut()?;
        if let Some(commit) = open.ends {
            open.may_be_committed |= commit;
            open.ended_when_fenced = self.fences.fenced.contains(&owner.sender);
            open.ended_in_time |= !open.ended_when_fenced;
            if commit {
                self.history.committing(open.transaction);
            }
            let (version, begins_next) = (owner.version, self.begins_next(owner.epoch, owner.version));
            let ask = Ask::End { id: it.id(), owner: (owner.producer, owner.epoch), commit, begins_next, version };
            self.ask_coordinator(client, it, ask);
            return None;
        }
        if open.must_add {
            let tps = open.writes.iter().map(|write| self.groups[write.group].tp).collect();
            let ask = Ask::Add { id: it.id(), owner: (owner.producer, owner.epoch), tps, group: None };
            self.ask_coordinator(client, it, ask);
            return None;
        }
        if open.writes.iter().all(|write| write.is_done) {
            if open.vanishes {
                // Another process of the producer takes over, or the transaction times out.
                self.give_up(client, it, TransactionEnd::Aborted);
                it.owner = None;
                return Some(self.sleep(it, 50, 4_000));
            }
            open.ends = Some(open.commits);
            return Some(self.random.micros(100, 20_000));
        }
        self.write_on(client, it)
    }

    /// Sends the next batches of the producer's open transaction. At most one batch per partition is in flight.
    fn write_on(&mut self, client: usize, it: &mut Transactor) -> Option<Duration> {
        let (id, version) = (it.id(), it.owner?.version);
        let mut again = None;
        let open = it.open.as_mut()?;
        let mut busy: Vec<usize> = Vec::new();
        for at in 0..open.writes.len() {
            if open.naps_before == Some(at) {
                if open.writes[..at].iter().all(|write| write.is_done) {
                    open.naps_before = None;
                    return Some(self.sleep(it, 300, 6_000));
                }
                break;
            }
            let write = &mut open.writes[at];
            if write.is_done || busy.contains(&write.group) {
                continue;
            }
            busy.push(write.group);
            if write.is_asked {
                continue;
            }
            if write.retry_at > self.now {
                let left = write.retry_at - self.now;
                again = Some(again.map_or(left, |again: Duration| again.min(left)));
                continue;
            }
            write.is_asked = true;
            let (group, broker) = (write.group, write.believes);
            let request =
                Request::Transact { group, id: id.clone(), version, batch: write.batch.clone(), header: write.header };
            if open.is_hasty && at + 1 == open.writes.len() {
                let (operation, late) = (self.new_number(), self.random.millis(0, 200));
                self.schedule(late, Event::Request { broker, operation, request });
                return self.require_abort(it);
            }
            self.ask(client, group, broker, request, at as i32, None);
        }
        again
    }

    fn sleep(&mut self, it: &mut Transactor, from: u64, to: u64) -> Duration {
        let time = self.random.millis(from, to);
        it.wakes_at = self.now + time;
        time
    }

    fn ask_coordinator(&mut self, client: usize, it: &mut Transactor, ask: Ask) {
        let Some(group) = self.group_with(Kind::Transactions) else { return };
        it.is_asking = true;
        self.ask(client, group, it.believes, Request::Ask(ask), OF_COORDINATOR, None);
    }

    /// Sends an operator's request to abort this producer's open transaction.
    fn interfere(&mut self, client: usize, it: &Transactor) {
        let Some(group) = self.group_with(Kind::Transactions) else { return };
        self.ask(client, group, it.believes, Request::Ask(Ask::Abort { id: it.id() }), OF_NOBODY, None);
    }

    fn new_transaction(&mut self, owner: &Owner, sequences: &mut BTreeMap<usize, i32>) -> Open {
        let transaction = self.history.transaction();
        let count = 1 + self.random.index(4);
        let keeps_epoch = owner.version == TransactionVersion::V1;
        if !keeps_epoch {
            sequences.clear();
        }
        let mut writes = Vec::new();
        for _ in 0..count {
            let group = self.random.index(self.plan.groups);
            let records = 1 + self.random.below(2) as i32;
            let sequence = Sequence::new(sequences.get(&group).copied().unwrap_or(0));
            sequences.insert(group, sequence.get() + records);
            let mut builder = RecordBatchBuilder::new(Compression::None)
                .producer(owner.producer, owner.epoch, sequence)
                .transactional();
            let mut values = Vec::new();
            for _ in 0..records {
                let value = self.history.send_in(transaction, owner.sender, self.logs[group], self.now);
                let bytes = self.random.index(100);
                let wall = self.brokers[0].clock.wall();
                let appended = builder.append(wall, None, Some(&self.run_id().encode(value, bytes)), []);
                appended.expect("a few records are far below any limit");
                values.push(value);
            }
            let batch = builder.build();
            let header = BatchHeader::parse(&batch).expect("just built");
            let believes = self.leader_of(group).unwrap_or_else(|| self.random.index(self.plan.brokers));
            let retry_at = self.now;
            writes.push(Write { group, values, batch, header, believes, is_asked: false, is_done: false, retry_at });
        }
        let naps_before = self.random.one_in(8).then(|| self.random.index(count + 1)).filter(|at| *at < count);
        Open {
            transaction,
            writes,
            must_add: keeps_epoch,
            is_hasty: keeps_epoch && self.random.one_in(10),
            naps_before,
            vanishes: self.random.one_in(20),
            commits: !self.random.one_in(6),
            ends: None,
            ended_when_fenced: false,
            ended_in_time: false,
            may_be_committed: false,
        }
    }

    /// Records `end` as the outcome of the producer's open transaction, and drops the producer's pending requests.
    fn give_up(&mut self, client: usize, it: &mut Transactor, end: TransactionEnd) {
        let Some(open) = it.open.take() else { return };
        it.is_asking = false;
        self.operations.retain(|_, operation| operation.client != client);
        for write in open.writes.iter().filter(|write| !write.is_done) {
            for &value in &write.values {
                self.history.unknown(value);
            }
        }
        self.transaction_ended(open.transaction, end);
        self.note("transaction", &[it.id as u64, end as u64], || format!("t{}: {:?} {end:?}", it.id, open.transaction));
    }

    /// Records how a transaction has ended, as far as its producer knows.
    pub(crate) fn transaction_ended(&mut self, transaction: TransactionId, end: TransactionEnd) {
        match end {
            TransactionEnd::Committed => {
                self.counts.transactions_committed += 1;
                self.archive.ledger.commits.insert(transaction, self.now);
            }
            TransactionEnd::Aborted => self.counts.transactions_aborted += 1,
            TransactionEnd::Unknown => {}
        }
        self.history.transaction_ended(transaction, end);
    }

    /// Returns the outcome to record for an abandoned transaction: unknown if a commit was requested, otherwise
    /// aborted.
    fn unknown_end(open: &Option<Open>) -> TransactionEnd {
        match open {
            Some(open) if open.may_be_committed => TransactionEnd::Unknown,
            _ => TransactionEnd::Aborted,
        }
    }

    /// Handles the error which says that another producer or an operator has fenced this producer.
    fn on_fenced(&mut self, client: usize, it: &mut Transactor) -> Option<Duration> {
        self.counts.producers_fenced += 1;
        self.give_up(client, it, Self::unknown_end(&it.open));
        it.owner = None;
        Some(self.sleep(it, 500, 5_000))
    }

    pub(crate) fn on_transacted(
        &mut self,
        client: usize,
        it: &mut Transactor,
        operation: &Operation,
        answer: Answer,
    ) -> Option<Duration> {
        match operation.sequence {
            OF_NOBODY => None,
            OF_COORDINATOR => {
                it.is_asking = false;
                self.on_coordinated(client, it, operation, answer)
            }
            at => self.on_wrote(client, it, operation, at as usize, answer),
        }
    }

    fn on_wrote(
        &mut self,
        client: usize,
        it: &mut Transactor,
        operation: &Operation,
        at: usize,
        answer: Answer,
    ) -> Option<Duration> {
        let now = self.now;
        let write = it.open.as_mut()?.writes.get_mut(at)?;
        write.is_asked = false;
        let error = match answer {
            Answer::Produced(Ok(produced)) => {
                write.is_done = true;
                for (number, &value) in write.values.iter().enumerate() {
                    self.history.acknowledged(value, produced.base_offset.plus(number as i64), now);
                }
                let (group, sequence, offset) = (write.group, write.header.base_sequence, produced.base_offset);
                self.note("wrote", &[it.id as u64, at as u64, offset.get() as u64], || {
                    format!("t{}: write {at}, sequence {sequence} of group {group}, at {offset}", it.id)
                });
                return Some(Duration::from_micros(100));
            }
            Answer::Produced(Err(error)) => Some(error),
            _ => None,
        };
        write.believes = self.leader_of(write.group).unwrap_or(operation.broker);
        if self.random.one_in(4) {
            write.believes = self.other_broker(write.group, operation.broker);
        }
        let Some(error) = error.filter(|error| !may_pass(error)) else {
            let wait = self.random.millis(5, 150);
            write.retry_at = now + wait;
            return Some(wait);
        };
        self.note("write refused", &[it.id as u64, at as u64], || format!("t{}: {error}", it.id));
        match error.code {
            ErrorCode::ProducerFenced => self.on_fenced(client, it),
            ErrorCode::TransactionAborted => {
                self.counts.transactions_timed_out += 1;
                self.require_abort(it)
            }
            ErrorCode::UnknownTransaction => self.require_abort(it),
            // The transaction has ended, or a replaced coordinator does not know it.
            ErrorCode::InvalidTransactionState if it.keeps_epoch() => self.require_abort(it),
            _ => {
                self.fail(&format!("t{}: a write in a transaction is refused: {error:?}", it.id));
                None
            }
        }
    }

    /// Makes the producer abort its transaction, because the transaction can no longer be committed.
    fn require_abort(&mut self, it: &mut Transactor) -> Option<Duration> {
        it.open.as_mut()?.ends = Some(false);
        Some(Duration::from_millis(1))
    }

    fn on_coordinated(
        &mut self,
        client: usize,
        it: &mut Transactor,
        operation: &Operation,
        answer: Answer,
    ) -> Option<Duration> {
        let ends = it.open.as_ref().and_then(|open| open.ends);
        let answer = match answer {
            Answer::Asked(Ok(Answered::Added(Err(error)))) => Err(error),
            Answer::Asked(answer) => answer,
            _ => Err(Error::new(ErrorCode::TimedOut, "nobody answered; try again")),
        };
        match (answer, ends) {
            (Ok(Answered::Producer { producer, epoch }), None) => {
                if self.stops_sending && it.keeper {
                    it.is_finished = true;
                    return None;
                }
                self.owns(it, producer, epoch);
                Some(self.random.micros(100, 50_000))
            }
            (Ok(Answered::Producer { producer, epoch }), Some(commit)) => {
                let owner = it.owner.as_mut()?;
                let (sender, has_begun_next) = (owner.sender, commit && self.begins_next(owner.epoch, owner.version));
                if owner.version == TransactionVersion::V2 {
                    (owner.producer, owner.epoch) = (producer, epoch);
                } else if it.open.as_ref()?.writes.iter().all(|write| write.is_done) {
                    self.counts.epochs_kept += 1;
                } else {
                    // The next sequences are unknown. Kafka's clients request a new epoch then, too.
                    it.owner = None;
                }
                // The transaction may have ended before the producer was fenced. A repeated request then returns an
                // epoch that is older than the one of the producer that has fenced it.
                let newest = self.fences.newest.get(&it.id).copied();
                let is_older = newest.is_some_and(|(of, newest)| of == producer && epoch < newest);
                if it.open.as_ref().is_some_and(|open| open.ended_when_fenced && !(open.ended_in_time && is_older)) {
                    let detail =
                        format!("a transaction of t{} was ended by sender {sender:?} after it was fenced", it.id);
                    self.history.report(Anomaly::ZombieAccepted, self.logs[0], None, detail);
                }
                self.give_up(client, it, if commit { TransactionEnd::Committed } else { TransactionEnd::Aborted });
                // Without a pause, the next batches race with the markers.
                Some(if has_begun_next { self.random.micros(100, 5_000) } else { self.random.millis(1, 300) })
            }
            (Ok(Answered::Added(_)), _) => {
                it.open.as_mut()?.must_add = false;
                Some(Duration::from_micros(100))
            }
            (Ok(_), _) => Some(self.random.millis(10, 200)),
            (Err(error), _) if may_pass(&error) => {
                if error.code != ErrorCode::ConcurrentTransactions {
                    let group = self.group_with(Kind::Transactions)?;
                    it.believes = self.other_broker(group, operation.broker);
                }
                if ends.is_some() && !self.stops_sending && self.random.one_in(40) {
                    // The producer forgets the transaction and requests a new producer id and epoch.
                    self.give_up(client, it, Self::unknown_end(&it.open));
                    it.owner = None;
                }
                Some(self.random.millis(10, 200))
            }
            // In version 1, the error may concern an empty transaction that a late addition has begun. So it says
            // nothing about the outcome of this one.
            (Err(error), _) if it.keeps_epoch() && it.open.is_some() && ends_epoch(&error) => {
                self.on_fenced(client, it)
            }
            (Err(error), None) => {
                self.fail(&format!("t{}: no producer is given: {error:?}", it.id));
                None
            }
            (Err(error), Some(commit)) => match error.code {
                ErrorCode::ProducerFenced => self.on_fenced(client, it),
                ErrorCode::TransactionAborted if commit => {
                    self.counts.transactions_timed_out += 1;
                    if let Some(open) = &mut it.open {
                        // The transaction was aborted, so it can no longer be committed.
                        open.may_be_committed = false;
                    }
                    self.require_abort(it)
                }
                ErrorCode::UnknownTransaction => {
                    self.give_up(client, it, Self::unknown_end(&it.open));
                    it.owner = None;
                    Some(self.random.millis(10, 200))
                }
                _ => {
                    self.fail(&format!("t{}: a transaction does not end: {error:?}", it.id));
                    None
                }
            },
        }
    }

    /// Records that a producer has received a new epoch for its transactional id. From now on, the cluster must refuse
    /// all earlier producers with this transactional id.
    fn owns(&mut self, it: &mut Transactor, producer: ProducerId, epoch: ProducerEpoch) {
        let sender = self.history.sender(SenderKind::IDEMPOTENT);
        let newest = self.fences.newest.get(&it.id).copied();
        let fenced = match newest {
            // Another producer has got a newer epoch, and has learned this earlier. So this producer is already fenced.
            Some((of, newest)) if of == producer && newest >= epoch => vec![sender],
            // The two producers have different producer ids, so it is unknown which one is newer.
            Some((of, _)) if of != producer => Vec::new(),
            _ => {
                self.fences.newest.insert(it.id, (producer, epoch));
                self.fences.senders.remove(&it.id).unwrap_or_default()
            }
        };
        for fenced in fenced {
            self.history.fenced(fenced);
            self.fences.fenced.push(fenced);
        }
        self.fences.senders.entry(it.id).or_default().push(sender);
        it.owner = Some(Owner { producer, epoch, sender, version: self.transaction_version() });
        it.sequences.clear();
    }
}
