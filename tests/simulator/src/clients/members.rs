//! Simulated members of a consumer group. They join, leave, pause, restart, and replace each other. The members commit
//! offsets either directly, or in a transaction that also writes an output record (consume-transform-produce).

use std::collections::BTreeMap;
use std::time::Duration;

use crate::coordination::{Answered, Joining, MemberView};
use flowstone_checker::{
    Asked, GroupId, Kind as Anomaly, Mark, SenderId, SenderKind, TransactionEnd, TransactionId, ValueId, View,
};
use flowstone_coordination::transactions::state::TransactionVersion;
use flowstone_protocol::batch::split_batches;
use flowstone_protocol::{
    BatchHeader, Compression, Error, ErrorCode, Offset, ProducerEpoch, ProducerId, RecordBatchBuilder, Sequence, Term,
};
use flowstone_replication::ReadRequest;

use crate::World;
use crate::broker::outbox::Answer;
use crate::clients::{Client, Operation, READ_BYTES};
use crate::errors::{ends_epoch, may_pass};
use crate::messages::{Ask, Committing, Request};
use crate::names::Kind;

/// Name of the consumer group that all simulated members join. No other group in the simulation has members.
pub(crate) const GROUP: &str = "group";
/// Interval at which a member sends heartbeats.
const HEARTBEAT: Duration = Duration::from_millis(400);
/// Time without a heartbeat after which the coordinator removes a member. It serves as the rebalance timeout too.
const SESSION_TIMEOUT: Duration = Duration::from_millis(2_500);

/// A member of the consumer group.
#[derive(Debug)]
pub(crate) struct Member {
    number: usize,
    /// Instance id of a static member. Empty for a dynamic member.
    instance: String,
    /// Number that distinguishes the simulated consumer's current process from its earlier ones. Each process joins the
    /// group with a different member id.
    process: u64,
    in_transactions: bool,
    /// Indexes of the brokers that the member believes to be the group coordinator and the transaction coordinator.
    believes: [usize; 2],
    /// Member epoch. 0 if the member has not joined the group.
    epoch: i32,
    told_at: Option<ToldAt>,
    /// Partitions that the member owns, with its position in each. The position is `None` if it is not known yet.
    owned: BTreeMap<usize, Option<Offset>>,
    reports_at: Duration,
    wakes_at: Duration,
    waits_for: Option<Wait>,
    owner: Option<(ProducerId, ProducerEpoch, SenderId)>,
    version: TransactionVersion,
    /// Producer sequence number of the member's next write to each partition.
    sequences: BTreeMap<usize, i32>,
    /// Whether an offset commit has timed out in the member's current producer epoch. Such a commit may still reach the
    /// coordinator.
    has_unanswered_commit: bool,
    work: Option<Work>,
    is_finished: bool,
}

/// Logical time at which the group coordinator made a partition assignment: the coordinator's term, and the offset of
/// the log record with the assignment.
///
/// Times are compared by term first, because offsets from different coordinators are not comparable. A checkpoint does
/// not store the offsets of its records, so a coordinator that starts from a checkpoint renumbers these records.
pub(crate) type ToldAt = (Term, Offset);

/// The answer that a member waits for. A member sends only one request at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Wait {
    Join,
    Report,
    Leave,
    Fetch(usize),
    Read(usize),
    LogStart(usize),
    Init,
    Add,
    Write,
    Commit,
    End,
}

/// Records that a member has read, and whose offset it has not committed yet.
#[derive(Debug)]
struct Work {
    group: usize,
    /// Offset that the consumer group member will commit: the offset after the last record that the member read.
    to: Offset,
    step: Step,
    /// Whether this is a deliberately invalid offset commit, for a partition that another member owns.
    is_forged: bool,
    /// Whether another member owned the partition when the offset commit was sent. If so, the coordinator must refuse
    /// the commit. See [`World::is_anothers`].
    is_anothers: bool,
    /// Output record that the member writes in the same transaction as its offset commit. `None` without transactions.
    made: Option<Made>,
}

#[derive(Debug)]
struct Made {
    transaction: TransactionId,
    value: ValueId,
    sink: usize,
    request: Request,
    is_written: bool,
    may_be_committed: bool,
    /// Token with which the anomaly checker verifies that the member's transaction does not lower the group's committed
    /// offset. The member gets the token from the checker when it first tries to commit the transaction, because the
    /// committed offset may change at any time from then on.
    asked: Option<Asked>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Add,
    Write,
    Commit,
    End(bool),
}

/// The simulator's record of the consumer group: the partition assignments that members have received, and the group's
/// progress.
#[derive(Debug, Default)]
pub(crate) struct Ownership {
    pub(crate) group: Option<GroupId>,
    /// For each partition: the group member to which it was last assigned, and the time of that assignment.
    owners: BTreeMap<usize, (usize, ToldAt)>,
    /// Whether the consumer group's members commit their offsets in transactions. If so, they must process every record
    /// exactly once.
    pub(crate) in_transactions: bool,
    /// High watermark of each partition, sampled once after all faults have ended. The group must read up to it.
    ends: BTreeMap<usize, Offset>,
    /// Whether the consumer group has caught up, which allows the simulated members to finish. Every partition must
    /// have an owner. The group must also have read each partition up to the high watermark that was sampled after the
    /// last injected fault.
    has_caught_up: bool,
}

impl Member {
    pub(crate) fn describe(&self) -> String {
        format!("member {}: {:?}, work {:?}, owns {:?}", self.id(), self.waits_for, self.work, self.owned)
    }

    pub(crate) fn is_done(&self) -> bool {
        self.is_finished && self.waits_for.is_none()
    }

    fn id(&self) -> String {
        format!("m{}-{}", self.number, self.process)
    }

    fn transactional_id(&self) -> String {
        format!("w{}", self.number)
    }

    /// Forgets the member's epoch and partitions, because the member was removed from the group or has restarted.
    fn is_out(&mut self) {
        self.epoch = 0;
        self.told_at = None;
        self.owned.clear();
    }
}

impl World {
    pub(crate) fn make_members(&mut self) {
        if self.plan.members == 0 {
            return;
        }
        self.ownership.group = Some(self.history.group());
        let in_transactions = self.plan.transactional_ids > 0 && self.random.one_in(2);
        self.ownership.in_transactions = in_transactions;
        for number in 0..self.plan.members {
            // Two members may have the same instance id, so that they replace each other.
            let instance = if self.random.one_in(2) { format!("i{}", number % 2) } else { String::new() };
            let believes = [self.random.index(self.plan.brokers), self.random.index(self.plan.brokers)];
            let wakes_at = self.random.millis(0, 4_000);
            self.add_client(Client::Member(Box::new(Member {
                number,
                instance,
                process: 0,
                in_transactions,
                believes,
                epoch: 0,
                told_at: None,
                owned: BTreeMap::new(),
                reports_at: Duration::ZERO,
                wakes_at,
                waits_for: None,
                owner: None,
                version: TransactionVersion::V2,
                sequences: BTreeMap::new(),
                has_unanswered_commit: false,
                work: None,
                is_finished: false,
            })));
        }
    }

    pub(crate) fn on_member(&mut self, client: usize, it: &mut Member) -> Option<Duration> {
        if it.waits_for.is_some() {
            return None;
        }
        if self.stops_sending {
            if self.has_group_caught_up() {
                return self.finish_member(client, it);
            }
            // Paused members resume now, because the group must make progress.
            it.wakes_at = Duration::ZERO;
        }
        if it.wakes_at > self.now {
            return Some(it.wakes_at - self.now);
        }
        if it.work.is_none()
            && it.epoch > 0
            && !self.stops_sending
            && let Some(again) = self.live(client, it)
        {
            return Some(again);
        }
        if it.waits_for.is_some() {
            return None;
        }
        if it.epoch == 0 && it.work.is_none() {
            let joining = Joining {
                group: GROUP.to_owned(),
                member: it.id(),
                epoch: 0,
                instance: it.instance.clone(),
                topics: self.plan.subscription(),
                session_timeout: SESSION_TIMEOUT,
                rebalance_timeout: SESSION_TIMEOUT,
                owned: Vec::new(),
            };
            self.ask_group(client, it, Wait::Join, Ask::Join(joining));
            return None;
        }
        if self.now >= it.reports_at && it.epoch > 0 {
            it.reports_at = self.now + HEARTBEAT;
            let owned = it.owned.keys().map(|&group| self.groups[group].tp).collect();
            let ask = Ask::Report { member: it.id(), epoch: it.epoch, owned };
            self.ask_group(client, it, Wait::Report, ask);
            return None;
        }
        if it.work.is_some() {
            return self.work_on(client, it);
        }
        if self.mirroring.stops_clients {
            return Some(HEARTBEAT / 2);
        }
        if it.in_transactions && it.owner.is_none() {
            self.ask_transactions(client, it, Wait::Init, Ask::Init { id: it.transactional_id() });
            return None;
        }
        // After healing, members read only up to the end offsets that were recorded then. Otherwise they would read
        // their own output values forever.
        let ends = &self.ownership.ends;
        let is_left = |group: &usize, position: &Option<Offset>| {
            position.zip(ends.get(group)).is_none_or(|(position, &end)| position < end)
        };
        let left = it.owned.iter().filter(|(group, position)| is_left(group, position));
        let groups: Vec<usize> = left.map(|(&group, _)| group).collect();
        let Some(&group) = self.random.pick(&groups) else {
            return Some(it.reports_at.saturating_sub(self.now).max(Duration::from_millis(20)));
        };
        match it.owned[&group] {
            None => {
                let tp = self.groups[group].tp;
                let asked = self.ask_committed(group);
                let coordinator = self.group_with(Kind::Groups)?;
                it.waits_for = Some(Wait::Fetch(group));
                self.ask(client, coordinator, it.believes[0], Request::Ask(Ask::Fetch { tp }), 0, asked);
            }
            Some(position) => {
                let request =
                    ReadRequest { committed: true, any_replica: true, ..ReadRequest::new(position, READ_BYTES) };
                let broker = self.leader_of(group).filter(|_| !self.random.one_in(8));
                let broker = broker.unwrap_or_else(|| self.other_broker(group, it.believes[0]));
                it.waits_for = Some(Wait::Read(group));
                self.ask(client, group, broker, Request::Read(request), 0, None);
            }
        }
        None
    }

    /// Occasionally makes an idle group member pause, leave, restart, or try to commit an offset for another member's
    /// partition. Returns the time until the member continues if it has paused or restarted, otherwise `None`.
    fn live(&mut self, client: usize, it: &mut Member) -> Option<Duration> {
        match self.random.below(240) {
            0 | 1 => {
                // The member pauses, and then continues as if nothing had happened.
                let time = self.random.millis(500, 5_000);
                it.wakes_at = self.now + time;
                Some(time)
            }
            2 | 3 => {
                let ask = Ask::Leave { member: it.id(), keep_place: self.random.one_in(2) };
                self.ask_group(client, it, Wait::Leave, ask);
                None
            }
            4 | 5 => {
                // A new process of the same member starts later.
                it.is_out();
                it.process += 1;
                it.owner = None;
                let time = self.random.millis(50, 4_000);
                it.wakes_at = self.now + time;
                Some(time)
            }
            6 => {
                // The member tries to commit an offset of a partition that it may not own.
                let group = self.random.index(self.plan.groups);
                if it.in_transactions || !self.is_anothers(client, it, group) {
                    return None;
                }
                let to = Offset::ZERO;
                it.work = Some(Work { group, to, step: Step::Commit, is_forged: true, is_anothers: true, made: None });
                None
            }
            _ => None,
        }
    }

    /// Returns whether the coordinator must refuse this member's offset commit because another member owns the
    /// partition.
    ///
    /// It is not enough that another member was the last to receive the partition. The coordinator may since have given
    /// the partition back to this member, without this member learning of it, and may even have taken it away again.
    /// So, in addition, one of the following must be true:
    ///
    /// - This member's last received assignment is older than the other member's assignment.
    /// - According to some broker's coordinator state, this member does not have the partition in its current member
    ///   epoch.
    fn is_anothers(&self, client: usize, it: &Member, group: usize) -> bool {
        let Some(&(owner, told_at)) = self.ownership.owners.get(&group) else { return false };
        if owner == client {
            return false;
        }
        let is_older = it.told_at.is_some_and(|at| at < told_at);
        let tp = self.groups[group].tp;
        let views = (0..self.brokers.len()).filter_map(|broker| self.groups_view(broker)?.member(GROUP, &it.id()));
        let mut known = views.filter(|view| view.epoch == it.epoch);
        is_older || known.any(|view| !view.owned.contains(&tp) && !view.revoking.contains(&tp))
    }

    fn ask_group(&mut self, client: usize, it: &mut Member, wait: Wait, ask: Ask) {
        let Some(group) = self.group_with(Kind::Groups) else { return };
        it.waits_for = Some(wait);
        self.ask(client, group, it.believes[0], Request::Ask(ask), 0, None);
    }

    fn ask_transactions(&mut self, client: usize, it: &mut Member, wait: Wait, ask: Ask) {
        let Some(group) = self.group_with(Kind::Transactions) else { return };
        it.waits_for = Some(wait);
        self.ask(client, group, it.believes[1], Request::Ask(ask), 0, None);
    }

    /// Returns whether the consumer group has caught up. Every partition must have an owner, and must be consumed up to
    /// a target offset. The target is the partition's high watermark, read once after all faults have ended. The
    /// simulation cannot finish until the group has caught up.
    fn has_group_caught_up(&mut self) -> bool {
        if !self.ownership.has_caught_up {
            let left = (0..self.plan.groups).filter(|&group| !self.is_read_to_its_end(group)).count();
            self.ownership.has_caught_up = left == 0;
        }
        self.ownership.has_caught_up
    }

    fn is_read_to_its_end(&mut self, group: usize) -> bool {
        let tp = self.groups[group].tp;
        let leader = self.leader_of(group).and_then(|leader| self.brokers[leader].handle(tp));
        let Some(status) = leader.map(|handle| handle.status()) else { return false };
        let end = *self.ownership.ends.entry(group).or_insert(status.high_watermark);
        let coordinator = self.group_with(Kind::Groups).and_then(|group| self.leader_of(group));
        let Some(view) = coordinator.and_then(|coordinator| self.groups_view(coordinator)) else { return false };
        // Records below the log start were deleted by retention, so the group need not read them.
        let committed = view.offset(GROUP, tp).0.unwrap_or(Offset::ZERO).max(status.log_start);
        view.has_owner(GROUP, tp) && committed >= end
    }

    /// Winds down a consumer group member at the end of a run. The member reads no more records. If the member has
    /// requested the commit of its transaction, it repeats the request until it knows the outcome. Otherwise the member
    /// aborts the transaction.
    fn finish_member(&mut self, client: usize, it: &mut Member) -> Option<Duration> {
        let may_be_committed =
            it.work.as_ref().and_then(|work| work.made.as_ref()).is_some_and(|made| made.may_be_committed);
        if may_be_committed {
            return self.work_on(client, it);
        }
        self.drop_work(it);
        if it.in_transactions && !it.is_finished {
            self.ask_transactions(client, it, Wait::Init, Ask::Init { id: it.transactional_id() });
        } else {
            it.is_finished = true;
        }
        None
    }

    /// Sends a group member's next request in processing the records that the member has read. The request adds
    /// partitions to the member's transaction, writes the output record, commits the offset, or ends the transaction.
    fn work_on(&mut self, client: usize, it: &mut Member) -> Option<Duration> {
        let owner = it.owner;
        let (id, member) = (it.transactional_id(), (it.id(), it.epoch));
        let is_anothers = it.work.as_ref().is_some_and(|work| self.is_anothers(client, it, work.group));
        let work = it.work.as_mut()?;
        match work.step {
            Step::Add => {
                let (producer, epoch, _) = owner?;
                let tps = [work.made.as_ref()?.sink, self.group_with(Kind::Groups)?].map(|group| self.groups[group].tp);
                let ask = Ask::Add { id, owner: (producer, epoch), tps: tps.into(), group: Some(GROUP.to_owned()) };
                self.ask_transactions(client, it, Wait::Add, ask);
            }
            Step::Write => {
                let made = work.made.as_ref()?;
                let (sink, request) = (made.sink, made.request.clone());
                it.waits_for = Some(Wait::Write);
                let broker = self.leader_of(sink).filter(|_| !self.random.one_in(8));
                let broker = broker.unwrap_or_else(|| self.random.index(self.brokers.len()));
                self.ask(client, sink, broker, request, 0, None);
            }
            Step::Commit => {
                work.is_anothers = is_anothers;
                if work.is_forged && !work.is_anothers {
                    // The partition may belong to this member by now.
                    it.work = None;
                    return Some(Duration::from_millis(1));
                }
                let transaction = match (&work.made, owner) {
                    (Some(_), Some((producer, epoch, _))) => Some((id, (producer, epoch), it.version)),
                    _ => None,
                };
                let asked = transaction.is_none().then(|| self.ask_committed(work.group)).flatten();
                let tp = self.groups[work.group].tp;
                let ask = Ask::Commit(Committing {
                    group: GROUP.to_owned(),
                    member: Some(member),
                    tp,
                    offset: work.to,
                    transaction,
                });
                let group = self.group_with(Kind::Groups)?;
                let (of, to, is_forged) = (work.group, work.to, work.is_forged);
                it.waits_for = Some(Wait::Commit);
                self.note("commits", &[it.number as u64, of as u64, to.get() as u64], || {
                    let how = if is_forged { "forged" } else { "earned" };
                    format!("member {} in epoch {}: {to} of {of}, {how}, another's: {is_anothers}", it.id(), it.epoch)
                });
                self.ask(client, group, it.believes[0], Request::Ask(ask), 0, asked);
            }
            Step::End(commit) => {
                let (producer, epoch, _) = owner?;
                let group = work.group;
                if let Some(made) = work.made.as_mut().filter(|_| commit) {
                    made.may_be_committed = true;
                    self.history.committing(made.transaction);
                    if made.asked.is_none() {
                        made.asked = self.ask_committed(group);
                    }
                }
                let transactions = self.group_with(Kind::Transactions)?;
                it.waits_for = Some(Wait::End);
                let begins_next = self.begins_next(epoch, it.version);
                let ask = Ask::End { id, owner: (producer, epoch), commit, begins_next, version: it.version };
                self.ask(client, transactions, it.believes[1], Request::Ask(ask), 0, None);
            }
        }
        None
    }

    fn ask_committed(&mut self, group: usize) -> Option<Asked> {
        let of = self.ownership.group?;
        Some(self.history.ask(self.logs[group], Mark::Committed(of), View::Fresh))
    }

    /// Drops records that the member has read but not committed. The owner of the partition will read them again.
    fn drop_work(&mut self, it: &mut Member) {
        let Some(work) = it.work.take() else { return };
        if let Some(position) = it.owned.get_mut(&work.group) {
            *position = None;
        }
        if let Some(made) = work.made {
            let end = if made.may_be_committed { TransactionEnd::Unknown } else { TransactionEnd::Aborted };
            self.end_made(&made, end);
            // The member does not know how its transaction ended, so it must request a new producer id and epoch.
            it.owner = None;
        }
    }

    fn end_made(&mut self, made: &Made, end: TransactionEnd) {
        if !made.is_written {
            self.history.unknown(made.value);
        }
        self.transaction_ended(made.transaction, end);
    }

    pub(crate) fn on_membered(
        &mut self,
        client: usize,
        it: &mut Member,
        operation: &Operation,
        answer: Answer,
    ) -> Option<Duration> {
        let wait = it.waits_for.take()?;
        let error = match (wait, answer) {
            (Wait::Join, Answer::Asked(Ok(Answered::Joined(epoch)))) => {
                it.is_out();
                it.epoch = epoch;
                it.reports_at = self.now;
                self.note("joined", &[it.number as u64, epoch as u64], || {
                    format!("member {} in epoch {epoch}", it.id())
                });
                return Some(Duration::from_millis(1));
            }
            (Wait::Report, Answer::Member(Ok(Some((term, view))))) => {
                self.take_assignment(client, it, term, view);
                return Some(Duration::from_millis(1));
            }
            (Wait::Report, Answer::Member(Ok(None))) => Error::new(ErrorCode::UnknownMember, "it is none any more"),
            (Wait::Leave, Answer::Asked(Ok(_))) => {
                it.is_out();
                it.process += 1;
                let time = self.random.millis(100, 3_000);
                it.wakes_at = self.now + time;
                return Some(time);
            }
            (Wait::Fetch(group), Answer::Offset(Ok((offset, is_stable)))) => {
                if !is_stable {
                    return Some(self.random.millis(5, 100));
                }
                if let (Some(asked), Some(offset)) = (operation.asked, offset) {
                    self.history.told(asked, offset);
                }
                if let Some(position) = it.owned.get_mut(&group) {
                    *position = Some(offset.unwrap_or(Offset::ZERO));
                }
                return Some(Duration::from_micros(100));
            }
            (Wait::LogStart(group), Answer::HighWatermark(Ok(start))) => {
                if let Some(Some(position)) = it.owned.get_mut(&group) {
                    *position = start.max(*position);
                }
                return Some(Duration::from_micros(100));
            }
            (Wait::Read(group), Answer::Read(Ok(mut answer))) => {
                let position = it.owned.get(&group).copied().flatten()?;
                let mut to = position;
                if self.is_undamaged(operation.group, operation.broker, &mut answer) {
                    for chunk in &answer.bytes.chunks {
                        for batch in split_batches(chunk.clone()).flatten() {
                            to = to.max(batch.0.next_offset());
                        }
                    }
                }
                if to <= position {
                    return Some(self.random.millis(20, 200));
                }
                if let Some(&end) = self.ownership.ends.get(&group) {
                    // The member has made some progress. To save time, the remaining records count as read. Other
                    // readers read the whole log at the end of the run.
                    to = to.max(end.min(answer.last_stable_offset));
                }
                self.begin_work(it, group, position, to);
                return Some(self.random.micros(100, 20_000));
            }
            (Wait::Init, Answer::Asked(Ok(Answered::Producer { producer, epoch }))) => {
                if self.ownership.has_caught_up {
                    it.is_finished = true;
                    return None;
                }
                it.owner = Some((producer, epoch, self.history.sender(SenderKind::IDEMPOTENT)));
                it.version = self.transaction_version();
                it.sequences.clear();
                it.has_unanswered_commit = false;
                return Some(Duration::from_micros(100));
            }
            (Wait::Add, Answer::Asked(Ok(Answered::Added(Ok(_))))) => {
                it.work.as_mut()?.step = Step::Write;
                return Some(Duration::from_micros(100));
            }
            (Wait::Write, Answer::Produced(Ok(produced))) => {
                let work = it.work.as_mut()?;
                let made = work.made.as_mut()?;
                made.is_written = true;
                self.history.acknowledged(made.value, produced.base_offset, self.now);
                work.step = Step::Commit;
                return Some(self.random.micros(100, 5_000));
            }
            (Wait::Commit, Answer::Asked(Ok(Answered::Offsets(refused)))) => match refused.into_iter().next() {
                None => return self.on_offset_taken(it, operation),
                Some((_, error)) => error,
            },
            (Wait::End, Answer::Asked(Ok(Answered::Producer { producer, epoch }))) => {
                return self.on_work_ended(it, (producer, epoch));
            }
            (_, Answer::Asked(Err(error) | Ok(Answered::Added(Err(error))))) => error,
            (_, Answer::Member(Err(error)) | Answer::Offset(Err(error))) => error,
            (_, Answer::Read(Err(error))) if error.code == ErrorCode::CorruptLog && self.counts.objects_lost > 0 => {
                Error::new(ErrorCode::StorageFailed, "the member waits until the lost object is back")
            }
            (_, Answer::Produced(Err(error)) | Answer::Read(Err(error)) | Answer::HighWatermark(Err(error))) => error,
            (_, Answer::Asked(Ok(Answered::Busy))) => return Some(self.random.millis(10, 200)),
            (_, Answer::NotTaken | Answer::Lost) => Error::new(ErrorCode::TimedOut, "no answer; try again"),
            (wait, answer) => {
                self.fail(&format!("a member waits for {wait:?} and is answered {answer:?}"));
                return None;
            }
        };
        self.on_member_refused(client, it, operation, wait, &error)
    }

    fn begin_work(&mut self, it: &mut Member, group: usize, from: Offset, to: Offset) {
        let made = it.owner.filter(|_| it.in_transactions).map(|(producer, epoch, sender)| {
            let transaction = self.history.transaction();
            let sink = self.random.index(self.plan.groups);
            let value = self.history.send_in(transaction, sender, self.logs[sink], self.now);
            self.history.derived(value, self.logs[group], from, to);
            let sequence = it.sequences.get(&sink).copied().unwrap_or(0);
            it.sequences.insert(sink, sequence + 1);
            let mut builder = RecordBatchBuilder::new(Compression::None)
                .producer(producer, epoch, Sequence::new(sequence))
                .transactional();
            let wall = self.brokers[0].clock.wall();
            let appended = builder.append(wall, None, Some(&self.run_id().encode(value, 0)), []);
            appended.expect("one record is far below any limit");
            let batch = builder.build();
            let header = BatchHeader::parse(&batch).expect("just built");
            let request =
                Request::Transact { group: sink, id: it.transactional_id(), version: it.version, batch, header };
            Made { transaction, value, sink, request, is_written: false, may_be_committed: false, asked: None }
        });
        let step = match (&made, it.version) {
            (None, _) => Step::Commit,
            (Some(_), TransactionVersion::V1) => Step::Add,
            (Some(_), TransactionVersion::V2) => Step::Write,
        };
        it.work = Some(Work { group, to, step, is_forged: false, is_anothers: false, made });
    }

    /// Handles a successful offset commit. The offset takes effect now, or when the member's transaction commits.
    fn on_offset_taken(&mut self, it: &mut Member, operation: &Operation) -> Option<Duration> {
        self.note("committed", &[it.number as u64], || format!("member {}: {:?}", it.id(), it.work));
        let work = it.work.as_mut()?;
        if work.is_anothers {
            let detail = format!("member {} committed offset {} of what another member owned", it.number, work.to);
            self.history.report(Anomaly::ZombieAccepted, self.logs[work.group], Some(work.to), detail);
        }
        self.counts.offset_commits += 1;
        if work.made.is_some() {
            let commits = self.stops_sending || !self.random.one_in(10);
            work.step = Step::End(commits);
            return Some(self.random.micros(100, 20_000));
        }
        if let Some(asked) = operation.asked {
            self.history.told(asked, work.to);
        }
        let (group, to) = (work.group, work.to);
        self.archive.ledger.offsets.push((self.now, self.groups[group].tp, to));
        it.work = None;
        if let Some(position) = it.owned.get_mut(&group) {
            *position = Some(to);
        }
        Some(self.random.millis(1, 60))
    }

    fn on_work_ended(&mut self, it: &mut Member, (producer, epoch): (ProducerId, ProducerEpoch)) -> Option<Duration> {
        let work = it.work.take()?;
        let made = work.made?;
        match it.version {
            TransactionVersion::V2 => {
                it.owner = it.owner.map(|(_, _, sender)| (producer, epoch, sender));
                it.sequences.clear();
            }
            TransactionVersion::V1 if made.is_written && !it.has_unanswered_commit => self.counts.epochs_kept += 1,
            // Only a new epoch keeps a late request out of the next transaction.
            TransactionVersion::V1 => it.owner = None,
        }
        if work.step == Step::End(true) {
            self.end_made(&made, TransactionEnd::Committed);
            self.counts.transactional_offset_commits += 1;
            if let Some(asked) = made.asked {
                self.history.told(asked, work.to);
            }
            if let Some(position) = it.owned.get_mut(&work.group) {
                *position = Some(work.to);
            }
        } else {
            self.end_made(&made, TransactionEnd::Aborted);
            if let Some(position) = it.owned.get_mut(&work.group) {
                *position = None;
            }
        }
        Some(self.random.millis(1, 80))
    }

    /// Handles a new assignment that a member has received from the coordinator.
    fn take_assignment(&mut self, client: usize, it: &mut Member, term: Term, view: MemberView) {
        // Answers that are older than the member's last assignment are ignored.
        let told_at = (term, view.changed_at);
        if it.told_at.is_some_and(|at| told_at < at) || view.epoch < it.epoch {
            return;
        }
        it.told_at = Some(told_at);
        it.epoch = view.epoch;
        let owned: Vec<usize> = view.owned.iter().map(|tp| self.group_of(*tp)).collect();
        let lost: Vec<usize> = it.owned.keys().filter(|group| !owned.contains(group)).copied().collect();
        let is_other = !lost.is_empty() || owned.iter().any(|group| !it.owned.contains_key(group));
        for group in lost {
            it.owned.remove(&group);
            let is_in_work = it.work.as_ref().is_some_and(|work| work.group == group);
            if is_in_work && let Some(work) = &mut it.work {
                match &work.made {
                    // A commit that was already requested must still be completed.
                    Some(made) if made.may_be_committed => {}
                    Some(_) => work.step = Step::End(false),
                    None => it.work = None,
                }
            }
        }
        for group in owned {
            it.owned.entry(group).or_insert(None);
            let known = self.ownership.owners.entry(group).or_insert((client, told_at));
            if known.1 < told_at {
                *known = (client, told_at);
            }
        }
        if is_other {
            self.counts.rebalances += 1;
            self.note("assigned", &[it.number as u64, it.epoch as u64], || {
                format!("member {} in epoch {} owns {:?}", it.id(), it.epoch, it.owned.keys())
            });
            // The next heartbeat is sent at once. It reports which partitions the member has given up.
            it.reports_at = self.now;
        }
    }

    fn on_member_refused(
        &mut self,
        client: usize,
        it: &mut Member,
        operation: &Operation,
        wait: Wait,
        error: &Error,
    ) -> Option<Duration> {
        self.note("member refused", &[it.number as u64], || format!("member {}: {wait:?}: {error}", it.id()));
        let pause = self.random.millis(5, 150);
        if may_pass(error) && !matches!(error.code, ErrorCode::StaleMemberEpoch | ErrorCode::NotAssigned) {
            it.has_unanswered_commit |= wait == Wait::Commit && error.code == ErrorCode::TimedOut;
            match wait {
                Wait::Init | Wait::Add | Wait::End if error.code != ErrorCode::ConcurrentTransactions => {
                    it.believes[1] = self.other_broker(self.group_with(Kind::Transactions)?, operation.broker);
                }
                Wait::Join | Wait::Report | Wait::Leave | Wait::Fetch(_) | Wait::Commit => {
                    it.believes[0] = self.other_broker(self.group_with(Kind::Groups)?, operation.broker);
                    if wait == Wait::Report {
                        it.reports_at = self.now + pause;
                    }
                    let is_plain = it.work.as_ref().is_some_and(|work| work.made.is_none());
                    if wait == Wait::Commit && is_plain {
                        // The member does not know whether its commit was accepted. So it requests the committed offset
                        // and continues from there.
                        self.drop_work(it);
                    }
                }
                _ => {}
            }
            return Some(pause);
        }
        match (wait, error.code) {
            (Wait::Read(group), ErrorCode::OffsetOutOfRange) => {
                let broker = self.leader_of(group).unwrap_or(operation.broker);
                it.waits_for = Some(Wait::LogStart(group));
                self.ask(client, group, broker, Request::LogStart, 0, None);
                return None;
            }
            (Wait::Init, _) => self.fail(&format!("w{}: no producer is given: {error:?}", it.number)),
            _ if it.version == TransactionVersion::V1 && ends_epoch(error) => self.drop_work(it),
            (_, ErrorCode::UnknownMember | ErrorCode::FencedInstance) => {
                it.is_out();
                self.counts.members_fenced += 1;
                if self.stops_sending {
                    // Without this, two members with the same instance id would replace each other forever.
                    it.instance.clear();
                    it.process += 1;
                }
                self.back_out(it);
            }
            (Wait::Report | Wait::Join, ErrorCode::StaleMemberEpoch) => {
                it.is_out();
                self.back_out(it);
            }
            (Wait::Commit, ErrorCode::StaleMemberEpoch | ErrorCode::NotAssigned) => {
                self.counts.stale_commits_refused += 1;
                it.reports_at = self.now;
                self.back_out(it);
            }
            (Wait::Write | Wait::Commit, ErrorCode::TransactionAborted | ErrorCode::UnknownTransaction) => {
                self.counts.transactions_timed_out += 1;
                self.back_out(it);
            }
            (Wait::End, ErrorCode::TransactionAborted) => {
                self.counts.transactions_timed_out += 1;
                if let Some(made) = it.work.as_mut().and_then(|work| work.made.as_mut()) {
                    made.may_be_committed = false;
                }
                self.back_out(it);
            }
            (Wait::Write | Wait::Commit | Wait::End, ErrorCode::ProducerFenced | ErrorCode::UnknownTransaction) => {
                self.drop_work(it)
            }
            (Wait::Leave, _) => it.is_out(),
            (wait, _) => self.fail(&format!("member {}: {wait:?} is refused: {error:?}", it.number)),
        }
        Some(pause)
    }

    /// Abandons the records that the member is processing. Aborts the member's transaction, unless the member has
    /// already requested the commit.
    fn back_out(&mut self, it: &mut Member) {
        match &mut it.work {
            Some(Work { made: Some(made), step, .. }) if !made.may_be_committed => *step = Step::End(false),
            Some(Work { made: Some(_), .. }) => {}
            _ => self.drop_work(it),
        }
    }

    /// Checks exactly-once processing at the end of a run: the members' output records must account for all input up to
    /// the group's committed offsets.
    pub(crate) fn judge_pipeline(&mut self) {
        if !self.ownership.in_transactions {
            return;
        }
        let Some(coordinator) = self.group_with(Kind::Groups) else { return };
        let Some(view) = self.leader_of(coordinator).and_then(|leader| self.groups_view(leader)) else { return };
        for group in 0..self.plan.groups {
            let (offset, is_stable) = view.offset(GROUP, self.groups[group].tp);
            if !is_stable {
                self.fail(&format!(
                    "group {group}: a transaction has an offset pending, and all transactions have ended"
                ));
            }
            // Retention may have deleted output values together with other records.
            let is_whole = self.groups.iter().all(|group| group.trimmed_to == 0);
            if let Some(offset) = offset.filter(|_| is_whole) {
                self.history.consumed(self.logs[group], Offset::ZERO, offset);
            }
        }
    }
}
