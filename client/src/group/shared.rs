//! State shared by a group consumer and the background task that talks to the group coordinator. It holds the
//! membership, each partition's processed and committed offsets, and the messages between consumer and task.
//!
//! The consumer returns records to the application and marks them as processed. The task sends heartbeats and offset
//! commits to the coordinator. Both work on one `MemberState`, which is locked only briefly. That state holds the
//! assignment changes that the consumer must apply, and the requests that the task must send.
//!
//! A revoked partition goes through these steps:
//!
//! 1. The consumer stops returning the partition's records.
//! 2. The application finishes the records that it has received, and drops every `Revocation` for the partition.
//! 3. The member waits until the coordinator has answered the partition's last offset commits.
//! 4. The member tells the coordinator that it has released the partition.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Waker;
use std::time::Instant;

use flowstone_protocol::pb;
use tokio::sync::{Notify, mpsc};

use crate::cluster::failed_transactions::FailedTransactions;
use crate::error::{Error, ErrorCode};
use crate::group::commits::{Answer, Commits, Offsets, ReplySender};
use crate::group::life::{Closing, Life};
use crate::group::membership::{Membership, Part, SessionStatus, Step};
use crate::group::unfinished::{Unfinished, skips_batch};
use crate::locked;
use crate::offsets::LogPosition;

/// An assignment change that the consumer must apply before it returns more records.
#[derive(Debug)]
pub(crate) enum Change {
    /// The consumer must start reading a partition of `topic`. The field `place` holds the offset to start at, and its
    /// leader epoch.
    Begin { topic: Arc<crate::cluster::metadata::TopicInfo>, place: LogPosition },
    /// Stop reading this partition.
    End,
}

/// Origin of a partition's start offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StartOrigin {
    /// The start offset is the group's committed offset.
    Committed,
    /// The group has no committed offset, so the start offset was looked up at the partition's leader.
    Found,
    /// The application chose the start offset with `StartAt::Offset`. The offset may be beyond the end of the log.
    Asked,
}

/// State of a partition that this member owns and whose position is known.
#[derive(Debug)]
pub(crate) struct OwnedPartition {
    pub(crate) topic: Arc<str>,
    /// Number that identifies the current assignment of the partition to this member; each new assignment gets another
    /// number. Offsets of records that the application received under an earlier assignment cannot be committed.
    pub(crate) serial: u64,
    /// Position up to which the program has processed all records.
    pub(crate) processed: LogPosition,
    /// Last offset that was submitted for commit. The member uses it to skip redundant commits.
    ///
    /// The initial value is the offset at which reading starts. It is -1 instead if the group had no committed offset
    /// and the partition's leader supplied the start offset. A seek resets the value to -1, so that the next commit is
    /// not skipped.
    committed: i64,
    /// Last committed offset that the coordinator confirmed. The initial value is the offset at which reading starts.
    /// It is -1 instead if the group had no committed offset and the partition's leader supplied the start offset.
    acknowledged: i64,
    /// Position after the last record returned to the program.
    pub(crate) returned: LogPosition,
    /// Offset of the application's last seek, while it is unknown whether the log reaches that offset.
    ///
    /// The member commits the offset only after a fetched record or the leader has confirmed that the log reaches it.
    /// Committing an offset beyond the log's end would make the group skip the records later written below it.
    unseen: Option<i64>,
    /// Whether the partition is being revoked. Its records are then no longer returned. The partition is released once
    /// the application has processed the records it received, and has dropped every `Revocation` for the partition.
    pub(crate) revoking: bool,
    /// Number of `Revocation` guards that the application still holds for this partition. The member does not give a
    /// revoked partition back to the group coordinator until this number is 0.
    guards: usize,
    unfinished: Unfinished,
    /// Whether the application has received records whose offsets have not been submitted for commit yet.
    is_owed: bool,
}

impl OwnedPartition {
    /// Creates the state of a newly assigned partition. `place` is the log position at which reading starts.
    pub(crate) fn new(topic: Arc<str>, serial: u64, place: LogPosition, beginning: StartOrigin) -> Self {
        // A configured start gives the same position again after a restart. It is not committed, because it may be
        // after the end of the log.
        let known = if beginning == StartOrigin::Found { -1 } else { place.offset };
        Self {
            topic,
            serial,
            processed: place,
            committed: known,
            acknowledged: known,
            returned: place,
            unseen: None,
            revoking: false,
            guards: 0,
            unfinished: Unfinished::default(),
            is_owed: false,
        }
    }

    /// Returns whether the coordinator has confirmed an offset for this partition.
    pub(crate) fn has_commit(&self) -> bool {
        self.acknowledged >= 0
    }

    fn is_unseen(&self, place: LogPosition) -> bool {
        self.unseen == Some(place.offset)
    }

    /// Counts all returned records as processed, unless an automatic commit would then pass an unfinished batch.
    fn process_returned(&mut self, auto_commit: bool) {
        if self.unfinished.is_empty() || self.unfinished.in_transactions || !auto_commit {
            self.processed = self.returned;
        }
        self.unseen = None;
    }
}

/// Maximum number of rebalance events that the application has not read yet. If the application falls further behind,
/// the event stream ends.
const EVENTS_MAX: usize = 1024;

/// A request to look up the offset at which to start reading a newly assigned partition. Holds the partition, its
/// topic's name, and a number that identifies the lookup.
pub(crate) type StartLookup = (Part, String, u64);

/// A rebalance event for the application: partitions were assigned, are being revoked, or were lost. Each partition is
/// given as topic name and partition number.
#[derive(Debug)]
pub(crate) enum Notice {
    /// The member reads these partitions from now on.
    Assigned(Vec<(String, i32)>),
    /// These partitions are being revoked from the member. The member hands them back to the group coordinator only
    /// after the enclosed `Guard` is dropped.
    Revoking(Guard, Vec<(String, i32)>),
    /// The member has lost these partitions, which may already belong to another member.
    Lost(Vec<(String, i32)>),
}

/// Guard that delays the release of revoked partitions. The group member does not release the guarded partitions to the
/// coordinator until the guard is dropped.
#[derive(Debug)]
pub(crate) struct Guard {
    shared: Arc<SharedMember>,
    /// Revoked partitions that the member keeps while this guard exists, each with the serial number of its assignment.
    /// A partition gets a new serial number each time it is assigned to the member.
    parts: Vec<(Part, u64)>,
}

impl Guard {
    /// Returns a guard that keeps an owned partition. `state` is the locked state of `shared`, and must be unlocked
    /// before the guard is dropped.
    pub(crate) fn of(shared: &Arc<SharedMember>, state: &mut MemberState, part: &Part) -> Option<Self> {
        let held = state.held.get_mut(part)?;
        held.guards += 1;
        Some(Self { shared: Arc::clone(shared), parts: vec![(part.clone(), held.serial)] })
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        self.shared.unguard(&self.parts, Instant::now());
    }
}

/// A rebalance event, to be sent to the application once the member's state is unlocked.
#[derive(Debug)]
enum PendingEvent {
    Assigned(Vec<(String, i32)>),
    Revoking(Vec<(Part, u64)>, Vec<(String, i32)>),
    Lost(Vec<(String, i32)>),
}

#[derive(Debug)]
pub(crate) struct MemberState {
    pub(crate) membership: Membership,
    pub(crate) held: HashMap<Part, OwnedPartition>,
    /// Partition of the records that the program is processing, if there are any.
    processing: Option<Part>,
    failures: Arc<FailedTransactions>,
    /// Revoked partitions whose final offset commits are in progress. The member releases each partition to the
    /// coordinator once its commits are answered.
    leaving: BTreeSet<Part>,
    /// Owned partitions whose start position is still being looked up. Maps each partition to the id of its lookup.
    beginning: HashMap<Part, u64>,
    last_serial: u64,
    /// Last error from looking up the start positions of newly assigned partitions, and the time at which these lookups
    /// began to fail.
    delay: Option<(Error, Instant)>,
    /// Whether offsets are committed automatically.
    pub(crate) auto_commit: bool,
    /// Assignments and revocations that the consumer must still apply. There is at most one per partition: a later one
    /// replaces an earlier one.
    changes: HashMap<Part, Change>,
    /// Requests waiting to be sent to the coordinator. The queue stays short while connected: it holds only heartbeats
    /// and a limited number of offset commits.
    pub(crate) outgoing: VecDeque<pb::SessionRequest>,
    /// Queue of newly assigned partitions for which the offset to start reading at must be looked up.
    pub(crate) to_begin: Vec<StartLookup>,
    pub(super) commits: Commits,
    /// Error that is stored when this member loses a partition before committing all records that the application
    /// received from it. The next explicit commit returns the error.
    forfeited: Option<Error>,
    pub(crate) life: Life,
    /// Waker of the task that polls the consumer.
    waker: Option<Waker>,
    events: Option<mpsc::Sender<Notice>>,
    told: Vec<PendingEvent>,
}

/// State that a group consumer shares with its background task, and the signals with which they wake each other.
pub(crate) struct SharedMember {
    /// The group member's state. Locked only briefly, never across an await.
    state: Mutex<MemberState>,
    /// Wakes the background task that talks to the group coordinator when there is new work for it.
    pub(crate) work: Notify,
    /// Wakes tasks that wait for an offset commit to finish. It is notified after each change of the member's state.
    answered: Notify,
}

impl std::fmt::Debug for SharedMember {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let state = self.state();
        f.debug_struct("Member")
            .field("group", &state.membership.group())
            .field("member_id", &state.membership.member_id())
            .finish_non_exhaustive()
    }
}

impl SharedMember {
    pub(crate) fn new(membership: Membership, auto_commit: bool, failures: Arc<FailedTransactions>) -> Arc<Self> {
        let state = MemberState {
            membership,
            held: HashMap::new(),
            processing: None,
            failures,
            leaving: BTreeSet::new(),
            beginning: HashMap::new(),
            last_serial: 0,
            delay: None,
            auto_commit,
            changes: HashMap::new(),
            outgoing: VecDeque::new(),
            to_begin: Vec::new(),
            commits: Commits::default(),
            forfeited: None,
            life: Life::new(),
            waker: None,
            events: None,
            told: Vec::new(),
        };
        Arc::new(Self { state: Mutex::new(state), work: Notify::new(), answered: Notify::new() })
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, MemberState> {
        locked(&self.state)
    }

    /// Tells the background task that talks to the group coordinator to leave the group.
    pub(crate) fn begin_close(&self, how: Closing) {
        self.state().life.leave(how);
        self.work.notify_one();
    }

    /// Runs `change` on the locked member state. Then wakes the consumer and the session task, and sends any resulting
    /// rebalance events to the application after unlocking.
    pub(crate) fn update<T>(self: &Arc<Self>, change: impl FnOnce(&mut MemberState) -> T) -> T {
        let (result, told, events) = {
            let mut state = self.state();
            let result = change(&mut state);
            state.wake();
            let told = std::mem::take(&mut state.told);
            let events = if told.is_empty() { None } else { state.events.clone() };
            (result, told, events)
        };
        self.work.notify_one();
        self.answered.notify_waiters();
        // An event that is not received is dropped here. Dropping a revocation needs the lock, which is free now.
        if let Some(events) = events
            && !told.into_iter().all(|told| events.try_send(self.notice(told)).is_ok())
        {
            self.end_events();
        }
        result
    }

    fn notice(self: &Arc<Self>, told: PendingEvent) -> Notice {
        match told {
            PendingEvent::Assigned(partitions) => Notice::Assigned(partitions),
            PendingEvent::Lost(partitions) => Notice::Lost(partitions),
            PendingEvent::Revoking(parts, partitions) => {
                Notice::Revoking(Guard { shared: Arc::clone(self), parts }, partitions)
            }
        }
    }

    /// Returns a receiver of all later events about the member's partitions.
    pub(crate) fn subscribe(&self) -> mpsc::Receiver<Notice> {
        let (sender, receiver) = mpsc::channel(EVENTS_MAX);
        let earlier = {
            let mut state = self.state();
            if state.life.is_ended() { Some(sender) } else { state.events.replace(sender) }
        };
        // Drop the old sender without holding the lock. Its queue may contain a revocation, and dropping that needs the
        // lock.
        drop(earlier);
        receiver
    }

    /// Closes the application's stream of rebalance events.
    pub(crate) fn end_events(&self) {
        let events = self.state().events.take();
        // Drop the sender without holding the lock. Its queue may contain a revocation, and dropping that needs the
        // lock.
        drop(events);
    }

    /// Carries out the `steps` that the group membership state machine has returned. A step may send a request to the
    /// coordinator, start reading partitions, revoke partitions, or drop partitions.
    pub(crate) fn perform(self: &Arc<Self>, steps: Vec<Step>, now: Instant) {
        self.update(|state| state.perform(steps, now));
    }

    /// Handles a response from the group coordinator, such as a new assignment or the result of an offset commit.
    pub(crate) fn heard(self: &Arc<Self>, response: pb::SessionResponse, now: Instant) -> SessionStatus {
        use pb::session_response::Response;
        self.update(|state| {
            let (joined, assigned) = match &response.response {
                Some(Response::Committed(answer)) => {
                    state.committed(answer, now);
                    (false, false)
                }
                Some(Response::Joined(_)) => (true, false),
                Some(Response::Assignment(_)) => (false, true),
                Some(Response::Heartbeat(_)) => {
                    state.send_commits();
                    (false, false)
                }
                _ => (false, false),
            };
            let (steps, standing) = state.membership.heard(response, now);
            // Queue commits before the report of owned partitions. After a report without a partition, the partition's
            // offsets cannot be committed.
            if joined {
                state.commits.stream_began();
                state.send_commits();
            } else if assigned {
                state.resend_stale_commits();
            }
            state.perform(steps, now);
            standing
        })
    }

    /// Handles the drop of a `Revocation` guard, with which the application delayed the release of revoked partitions.
    /// Starts releasing each partition in `parts` that nothing else holds back. `parts` pairs each partition with the
    /// serial number of its assignment; a partition that was reassigned since then is skipped.
    fn unguard(self: &Arc<Self>, parts: &[(Part, u64)], now: Instant) {
        self.update(|state| {
            let mut free = Vec::new();
            for (part, serial) in parts {
                // The partition may have been lost and assigned to this member again since.
                if let Some(held) = state.held.get_mut(part).filter(|held| held.serial == *serial) {
                    held.guards = held.guards.saturating_sub(1);
                    free.push(part.clone());
                }
            }
            state.release(&free, now);
        });
    }

    /// Waits until this group member has no pending offset commit for the partition.
    ///
    /// The wait also covers commits that are queued after the call. If transactions commit the partition's offsets, the
    /// member starts no further commits of its own, so the wait is not prolonged.
    pub(crate) async fn commits_answered(&self, part: &Part) {
        loop {
            let answered = self.answered.notified();
            let mut answered = std::pin::pin!(answered);
            // Register before the check, so that a notification after the check is not lost.
            answered.as_mut().enable();
            if !self.state().commits.has(part) {
                return;
            }
            answered.await;
        }
    }

    /// Ends the membership. `failure` is the reason; `None` if the member left on its own.
    pub(crate) fn ended(self: &Arc<Self>, failure: Option<Error>) {
        self.update(|state| {
            let steps = state.membership.lose_all();
            state.perform(steps, Instant::now());
            let unasked = state.commits.fail(&failure.clone().unwrap_or_else(|| Error::closed("group's consumer")));
            state.note_failed_commits(unasked);
            state.life.end(failure);
        });
        self.end_events();
    }
}

impl MemberState {
    fn perform(&mut self, steps: Vec<Step>, now: Instant) {
        let mut revoking = Vec::new();
        let mut lost = Vec::new();
        for step in steps {
            match step {
                Step::Send(request) => self.outgoing.push_back(*request),
                Step::Begin(part, topic) => {
                    self.last_serial += 1;
                    self.beginning.insert(part.clone(), self.last_serial);
                    self.to_begin.push((part, topic, self.last_serial));
                }
                Step::Revoke(part) => {
                    self.stop(&part);
                    if let Some(held) = self.held.get_mut(&part) {
                        held.revoking = true;
                    }
                    revoking.push(part);
                }
                Step::Lost(part) => {
                    self.stop(&part);
                    self.processing.take_if(|known| *known == part);
                    self.leaving.remove(&part);
                    if let Some(held) = self.remove_partition(&part) {
                        lost.push((part.clone(), (held.topic.to_string(), part.1)));
                    }
                }
            }
        }
        if !lost.is_empty() {
            // Another member may own these partitions. So nothing may be committed for them, even if this member gets
            // them back.
            let failed =
                |(part, (topic, partition)): &(Part, (String, i32))| (part.clone(), not_assigned(topic, *partition));
            let unasked = self.commits.lose(&lost.iter().map(failed).collect());
            self.note_failed_commits(unasked);
            self.tell(PendingEvent::Lost(lost.into_iter().map(|(_, named)| named).collect()));
        }
        if self.events.is_some() {
            let (mut guarded, mut named) = (Vec::new(), Vec::new());
            for part in &revoking {
                if let Some(held) = self.held.get_mut(part) {
                    held.guards += 1;
                    guarded.push((part.clone(), held.serial));
                    named.push((held.topic.to_string(), part.1));
                }
            }
            if !guarded.is_empty() {
                self.tell(PendingEvent::Revoking(guarded, named));
            }
        }
        self.release(&revoking, now);
    }

    /// Stops returning records of this partition to the program.
    fn stop(&mut self, part: &Part) {
        self.to_begin.retain(|(known, ..)| known != part);
        self.beginning.remove(part);
        self.changes.insert(part.clone(), Change::End);
    }

    fn tell(&mut self, told: PendingEvent) {
        if self.events.is_some() {
            self.told.push(told);
        }
    }

    /// Starts reading partitions whose start position was found. Skips partitions that were revoked meanwhile. Each
    /// item of `starts` is (lookup request, topic metadata, start position, origin of that position).
    pub(crate) fn begin(
        &mut self,
        starts: impl IntoIterator<Item = (StartLookup, Arc<crate::cluster::metadata::TopicInfo>, LogPosition, StartOrigin)>,
    ) {
        let mut begun = Vec::new();
        for ((part, _, serial), topic, place, beginning) in starts {
            if self.beginning.get(&part) != Some(&serial) {
                continue;
            }
            self.beginning.remove(&part);
            begun.push((topic.name.to_string(), part.1));
            self.held.insert(part.clone(), OwnedPartition::new(topic.name.clone(), serial, place, beginning));
            self.changes.insert(part, Change::Begin { topic, place });
        }
        if self.beginning.is_empty() {
            self.delay = None;
        }
        if !begun.is_empty() {
            self.tell(PendingEvent::Assigned(begun));
        }
    }

    /// Stores the error of a failed attempt to look up where to start reading a newly assigned partition.
    pub(crate) fn delayed(&mut self, by: &Error, now: Instant) {
        let since = self.delay.take().map_or(now, |(_, since)| since);
        self.delay = Some((by.clone(), since));
    }

    /// Returns the error that keeps the member from finding the start offsets of newly assigned partitions, and the
    /// time of the first failure. `None` if no such lookup is failing.
    pub(crate) fn delay(&self) -> Option<(Error, Instant)> {
        self.delay.clone().filter(|_| !self.beginning.is_empty())
    }

    /// Returns whether a lookup of the offset at which to start reading a partition is still needed. Returns false if
    /// the partition was revoked after the lookup began.
    pub(crate) fn is_beginning(&self, (part, _, serial): &StartLookup) -> bool {
        self.beginning.get(part) == Some(serial)
    }

    pub(crate) fn take_changes(&mut self) -> HashMap<Part, Change> {
        std::mem::take(&mut self.changes)
    }

    /// Returns whether the member is reading all its assigned partitions, with no assignment changes left to apply.
    pub(crate) fn is_settled(&self) -> bool {
        self.membership.is_settled(self.held.len()) && self.changes.is_empty()
    }

    /// Starts giving up the revoked partitions `parts`. Their processed offsets are committed before the coordinator is
    /// told. Skips a partition if the application is still processing its records or holds a `Revocation` for that
    /// partition.
    fn release(&mut self, parts: &[Part], now: Instant) {
        let mut done = Vec::new();
        for part in parts {
            match self.held.get(part) {
                Some(held) if !held.revoking || held.guards > 0 || self.processing.as_ref() == Some(part) => {}
                Some(_) => {
                    if self.leaving.insert(part.clone()) {
                        self.commit_processed(Some(part));
                    }
                }
                None => done.push(part.clone()),
            }
        }
        self.give_up(done, now);
    }

    /// Removes a partition from this member. The application may have received records from the partition without
    /// committing their offsets. In that case, stores an error that the next explicit commit returns.
    fn remove_partition(&mut self, part: &Part) -> Option<OwnedPartition> {
        let held = self.held.remove(part)?;
        if held.is_owed && !held.unfinished.in_transactions {
            self.forfeited.get_or_insert_with(|| not_assigned(&held.topic, part.1));
        }
        Some(held)
    }

    /// Returns and clears the pending error about a lost partition, if there is one. The error means that this member
    /// lost a partition while records already delivered to the application were still uncommitted.
    pub(crate) fn take_forfeited(&mut self) -> Option<Error> {
        self.forfeited.take()
    }

    /// Releases revoked partitions, and queues a heartbeat that tells the coordinator. This covers the partitions in
    /// `done`, which need no final offset commit, and those in `self.leaving` whose final commits were all answered.
    fn give_up(&mut self, mut done: Vec<Part>, now: Instant) {
        let answered: Vec<Part> = self.leaving.iter().filter(|part| !self.commits.has(part)).cloned().collect();
        for part in answered {
            self.leaving.remove(&part);
            self.remove_partition(&part);
            done.push(part);
        }
        if !done.is_empty()
            && let Some(Step::Send(request)) = self.membership.released(&done, now)
        {
            self.outgoing.push_back(*request);
        }
    }

    /// Commits the offsets up to which the application has processed records. The argument `of` names the partition to
    /// commit; `None` means all partitions. Skips unchanged offsets. Does nothing if automatic commits are off.
    pub(crate) fn commit_processed(&mut self, of: Option<&Part>) {
        if !self.auto_commit {
            return;
        }
        let mut offsets = BTreeMap::new();
        let mut news = |part: &Part, held: &OwnedPartition| {
            let is_news = held.processed.offset != held.committed && !held.is_unseen(held.processed);
            if !held.unfinished.in_transactions && is_news {
                offsets.insert(part.clone(), held.processed);
            }
        };
        match of {
            Some(part) => {
                if let Some(held) = self.held.get(part) {
                    news(part, held);
                }
            }
            None => self.held.iter().for_each(|(part, held)| news(part, held)),
        }
        if !offsets.is_empty() {
            self.commit(offsets, None);
        }
    }

    /// Commits the offsets of all records returned to the application. Skips [seek targets](Self::unseen) that may lie
    /// beyond the end of the log, and [blocked](Self::blocked) partitions.
    pub(crate) fn commit_returned(&mut self, reply: ReplySender) {
        let (mut offsets, failures) = (BTreeMap::new(), self.failures.now());
        for (part, held) in &self.held {
            // A commit in flight may still fail or contain another position, so the position is sent again.
            let is_there = held.returned.offset == held.acknowledged && held.returned.offset == held.committed;
            if !held.unfinished.in_transactions
                && !held.unfinished.blocks_member(failures)
                && !is_there
                && !held.is_unseen(held.returned)
            {
                offsets.insert(part.clone(), held.returned);
            }
        }
        if offsets.is_empty() {
            // The receiver may have been dropped.
            let _ = reply.send(Ok(()));
            return;
        }
        self.commit_asked(offsets, reply);
    }

    /// Commits `offsets` at the application's request. Marks them as processed right away, so that the next automatic
    /// commit does not move the group's offsets backwards.
    pub(crate) fn commit_asked(&mut self, offsets: Offsets, reply: ReplySender) {
        for (part, place) in &offsets {
            if let Some(held) = self.held.get_mut(part) {
                held.processed = *place;
                held.unfinished.committed(place.offset);
            }
        }
        self.commit(offsets, Some(reply));
    }

    /// Returns the positions that were set by a seek and may lie beyond the end of the log. They must be validated
    /// before they are committed.
    ///
    /// The result maps each partition to (topic name, assignment serial number, position). A partition gets a new
    /// serial number each time it is assigned to this member.
    pub(crate) fn unseen(&self) -> BTreeMap<Part, (String, u64, LogPosition)> {
        let unseen =
            self.held.iter().filter(|(_, held)| !held.unfinished.in_transactions && held.is_unseen(held.returned));
        unseen.map(|(part, held)| (part.clone(), (held.topic.to_string(), held.serial, held.returned))).collect()
    }

    /// Queues an offset commit. The commit is resent if the connection to the coordinator breaks. The caller must
    /// ensure that no offset is beyond the log end offset of its partition.
    pub(crate) fn commit(&mut self, offsets: Offsets, reply: Option<ReplySender>) {
        for (part, place) in &offsets {
            if let Some(held) = self.held.get_mut(part) {
                held.committed = place.offset;
                held.is_owed &= place.offset < held.returned.offset;
                held.unseen.take_if(|unseen| *unseen == place.offset);
            }
        }
        self.commits.add(offsets, reply);
        self.send_commits();
    }

    /// Sends queued offset commits, up to the in-flight limit, if the member is connected to its coordinator.
    fn send_commits(&mut self) {
        if self.membership.is_member() {
            self.outgoing.extend(self.commits.requests(self.membership.epoch()));
        }
    }

    /// Resends the offset commits that were rejected for a stale member epoch, once a newer epoch is known.
    fn resend_stale_commits(&mut self) {
        let unasked = self.commits.epoch_began(self.membership.epoch());
        self.note_failed_commits(unasked);
        self.send_commits();
    }

    /// Handles the coordinator's answer to a commit.
    fn committed(&mut self, answer: &pb::Committed, now: Instant) {
        let Some((answer, unasked)) = self.commits.answered(answer) else { return };
        self.note_failed_commits(unasked);
        match answer {
            // The assignment with the current epoch has already arrived, or follows on this stream.
            Answer::Stale => self.resend_stale_commits(),
            Answer::Later(error) => {
                tracing::warn!(group = self.membership.group(), %error, "offset commit failed; retrying");
            }
            Answer::Ended(mut ended) => {
                for (part, error) in &mut ended.refused {
                    // The offset was not stored, so the next commit must include the partition again.
                    if let Some(held) = self.held.get_mut(part) {
                        held.committed = -1;
                        *error = error.clone().at(&held.topic, part.1);
                    }
                }
                for (part, at) in ended.stored() {
                    if let Some(held) = self.held.get_mut(part) {
                        held.acknowledged = at.offset;
                    }
                }
                let unasked = ended.settle();
                self.note_failed_commits(unasked);
                self.send_commits();
                self.give_up(Vec::new(), now);
            }
        }
    }

    /// Logs and stores the errors of failed offset commits whose result no caller is waiting for.
    fn note_failed_commits(&mut self, unasked: impl IntoIterator<Item = Error>) {
        for error in unasked {
            tracing::warn!(group = self.membership.group(), %error, "a commit was refused");
            self.life.commit_failed(error);
        }
    }

    /// Returns the error that is causing a pending offset commit to be retried, if any.
    pub(crate) fn trouble(&self) -> Option<&Error> {
        self.commits.trouble()
    }

    /// Returns whether any offset commit is queued or in flight.
    pub(crate) fn is_committing_any(&self) -> bool {
        !self.commits.is_empty()
    }

    /// Queues the final offset commits of a group member that is closing. Does nothing when called again.
    pub(crate) fn begin_closing(&mut self) {
        if self.life.begins_last_commits() {
            self.commit_processed(None);
        }
    }

    /// Notes that the application has finished processing the records that it last received. Returns whether their
    /// partition is being revoked.
    pub(crate) fn finish_processing(&mut self, now: Instant) -> bool {
        let Some(part) = self.processing.take() else { return false };
        let Some(held) = self.held.get_mut(&part) else { return false };
        if !held.unfinished.went_on(held.returned.offset, self.failures.now(), self.auto_commit) {
            self.life.fail(skips_batch(&held.topic, part.1));
        }
        held.process_returned(self.auto_commit);
        let revoking = held.revoking;
        if revoking {
            self.release(&[part], now);
        }
        revoking
    }

    /// Notes that the application is about to receive the partition's records up to the position `next` (exclusive).
    ///
    /// Returns the partition's serial number, which changes each time the partition is assigned to this member. For
    /// further records of the same batch, pass this number as `serial`. Returns `None` if the records must be
    /// discarded: the partition was revoked, or its serial number is no longer `serial`.
    pub(crate) fn begin_processing(&mut self, part: &Part, next: LogPosition, serial: Option<u64>) -> Option<u64> {
        if self.changes.contains_key(part) {
            return None;
        }
        let held = self.held.get_mut(part).filter(|held| !held.revoking)?;
        if serial.is_some_and(|serial| serial != held.serial) {
            return None;
        }
        held.returned = next;
        held.is_owed = true;
        held.unfinished.returned(next.offset, self.failures.batch_returned());
        let serial = held.serial;
        if self.auto_commit {
            // With automatic commits the program does not need this error: the next owner reads the uncommitted records
            // again.
            self.forfeited = None;
        }
        self.processing = Some(part.clone());
        Some(serial)
    }

    /// Marks the partition's records from `offset` on as not yet returned to the application. Called with the first
    /// offset of a batch, before the batch's records are returned one by one.
    pub(crate) fn hold_at(&mut self, part: &Part, offset: i64) {
        self.processing.take_if(|known| known == part);
        if let Some(held) = self.held.get_mut(part) {
            held.unfinished.taken_back(held.returned.offset);
            held.returned = LogPosition { offset, ..held.processed };
            held.is_owed &= held.committed != offset;
        }
    }

    /// Advances the partition's processed position to `place`, past control records or aborted records, which the
    /// application never receives. Does nothing while the application is still processing earlier records of the
    /// partition.
    pub(crate) fn passed_over(&mut self, part: &Part, place: LogPosition) {
        if self.processing.as_ref() == Some(part) || self.changes.contains_key(part) {
            return;
        }
        if let Some(held) = self.held.get_mut(part) {
            held.returned = place;
            held.process_returned(self.auto_commit);
        }
    }

    /// Sets the partition's position to `offset` after a seek. Set `is_seen` only if you know that `offset` is at most
    /// the log end offset. If `is_seen` is false, the offset is not committed until it has been validated.
    pub(crate) fn moved_to(&mut self, part: &Part, offset: i64, is_seen: bool) {
        self.processing.take_if(|known| known == part);
        if let Some(held) = self.held.get_mut(part) {
            let place = LogPosition { offset, epoch: -1 };
            (held.processed, held.returned, held.unseen) = (place, place, (!is_seen).then_some(offset));
            held.committed = -1;
            held.is_owed = false;
            held.unfinished.sought();
        }
    }

    /// Returns whether the partition has had no offset commit since the last seek, either from this member or from a
    /// transaction.
    pub(crate) fn is_uncommitted(&self, part: &Part) -> bool {
        self.held.get(part).is_some_and(|held| held.committed < 0 && !held.unfinished.in_transactions)
    }

    /// Records that transactions commit this partition's offsets from now on. The member's own offset commits then skip
    /// the partition.
    pub(crate) fn in_transactions(&mut self, part: &Part) {
        if let Some(held) = self.held.get_mut(part) {
            held.unfinished.in_transactions = true;
        }
    }

    /// Notes that a transaction has consumed the batch that ends at `end`, of the assignment numbered `serial`.
    pub(crate) fn consumed(&mut self, part: &Part, serial: u64, end: i64) {
        if let Some(held) = self.held.get_mut(part).filter(|held| held.serial == serial) {
            held.unfinished.consumed(end);
        }
    }

    /// Fails if a transaction that commits `offset` would pass an unfinished batch. `batch_ends` has the end offsets of
    /// the batches that this transaction has consumed.
    pub(crate) fn check_none_skipped(&self, part: &Part, offset: i64, batch_ends: &BTreeSet<i64>) -> Result<(), Error> {
        match self.held.get(part) {
            Some(held) if held.unfinished.blocks_transaction(offset, batch_ends, self.failures.now()) => {
                Err(skips_batch(&held.topic, part.1))
            }
            _ => Ok(()),
        }
    }

    /// Notes that a transaction has committed `offset`, for the assignment numbered `serial`.
    pub(crate) fn committed_in_transaction(&mut self, part: &Part, serial: u64, offset: i64) {
        if let Some(held) = self.held.get_mut(part).filter(|held| held.serial == serial) {
            held.unfinished.committed(offset);
        }
    }

    /// Returns an error if the member cannot commit a partition, because a transaction for one of its batches has failed.
    pub(crate) fn blocked(&self) -> Option<Error> {
        let failures = self.failures.now();
        let (part, held) = self.held.iter().find(|(_, held)| held.unfinished.blocks_member(failures))?;
        Some(skips_batch(&held.topic, part.1))
    }

    /// Returns the partition's serial number. The number changes each time the partition is assigned to this member.
    /// Returns `None` if the member does not own the partition, or the consumer has not started reading it yet.
    pub(crate) fn serial(&self, part: &Part) -> Option<u64> {
        if self.changes.contains_key(part) {
            return None;
        }
        self.held.get(part).map(|held| held.serial)
    }

    /// Returns whether this member still owns the partition under the assignment numbered `serial`. Each assignment of
    /// a partition to this member gets a new number. The result is therefore false if the member has lost the partition
    /// and regained it.
    pub(crate) fn owns(&self, part: &Part, serial: u64) -> bool {
        self.held.get(part).is_some_and(|held| held.serial == serial)
    }

    fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    pub(crate) fn wake_me(&mut self, waker: &Waker) {
        self.waker = Some(waker.clone());
    }
}

/// Builds the `NOT_ASSIGNED` error for an offset commit on a partition that this member has lost.
pub(crate) fn not_assigned(topic: &str, partition: i32) -> Error {
    let message = "the partition may belong to another member now, which continues at the last committed offset";
    Error::new(ErrorCode::NotAssigned, message).at(topic, partition)
}

#[cfg(test)]
mod tests;
