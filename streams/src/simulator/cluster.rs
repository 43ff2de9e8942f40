//! A model of the brokers: logs, the coordinator of transactions, and the app's group.

use std::collections::BTreeMap;

use flowstone_basics::random::Random;
use flowstone_client::Cursor;

use super::log::{Log, TransactionId};
use crate::engine::OwnedRecord;
use crate::layout::{Layout, Purpose};

/// Index in [`Cluster::logs`].
pub(super) type LogId = usize;
pub(super) type MemberId = usize;

/// A member's right to the tasks of one number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Lease {
    pub(super) number: i32,
    pub(super) member: MemberId,
    serial: u64,
}

/// What the group knows of the tasks of one number.
#[derive(Default)]
pub(super) struct Assignment {
    pub(super) lease: Option<Lease>,
    /// The member that gets the next lease. An owner that is another one should release its lease.
    pub(super) target: MemberId,
    pub(super) standby: Option<MemberId>,
    /// Transactions with positions of these tasks, whose marker has not reached the group.
    holders: Vec<TransactionId>,
}

#[derive(Default)]
struct Transaction {
    logs: Vec<LogId>,
    positions: Vec<(LogId, Cursor)>,
    /// `None` while the transaction is open.
    is_committed: Option<bool>,
}

#[derive(Default)]
pub(super) struct Cluster {
    pub(super) logs: Vec<Log>,
    /// The log of partition 0 of each topic. The other partitions follow it.
    topics: BTreeMap<String, LogId>,
    changelogs: Vec<LogId>,
    transactions: Vec<Transaction>,
    pub(super) open: Vec<TransactionId>,
    /// Markers on their way to a log, or else to the group.
    markers: Vec<(TransactionId, Option<LogId>)>,
    /// By number.
    pub(super) assignments: Vec<Assignment>,
    positions: BTreeMap<LogId, Cursor>,
    last_serial: u64,
}

impl Cluster {
    /// Creates the internal topics of an app.
    pub(super) fn new(layout: &Layout) -> Self {
        let assignments = (0..layout.numbers()).map(|_| Assignment::default()).collect();
        let mut cluster = Self { assignments, ..Self::default() };
        for (topic, purpose, partitions) in layout.internal_topics() {
            let first = cluster.create(&topic, partitions);
            if purpose == Purpose::Changelog {
                cluster.changelogs.extend(first..cluster.logs.len());
                cluster.logs[first..].iter_mut().for_each(|log| log.truth = Some(BTreeMap::new()));
            }
        }
        cluster
    }

    /// Creates a topic, and returns the log of its partition 0.
    pub(super) fn create(&mut self, topic: &str, partitions: i32) -> LogId {
        let first = self.logs.len();
        self.topics.insert(topic.to_owned(), first);
        self.logs.extend((0..partitions).map(|_| Log::default()));
        first
    }

    pub(super) fn log_of(&self, topic: &str, partition: i32) -> LogId {
        self.topics[topic] + partition as usize
    }

    /// Returns the topic and the partition of a log, for people.
    pub(super) fn name_of(&self, log: LogId) -> String {
        let before = self.topics.iter().filter(|(_, first)| **first <= log);
        let (topic, first) = before.max_by_key(|(_, first)| **first).expect("a log of a topic");
        format!("{topic}/{}", log - first)
    }

    /// Returns the records of a partition that can be read.
    pub(super) fn committed<'a>(
        &'a self,
        topic: &str,
        partition: i32,
    ) -> impl Iterator<Item = &'a OwnedRecord> + use<'a> {
        let log = &self.logs[self.log_of(topic, partition)];
        log.records(0, log.extent().stable_end)
    }

    pub(super) fn begin(&mut self) -> TransactionId {
        self.open.push(self.transactions.len());
        self.transactions.push(Transaction::default());
        self.transactions.len() - 1
    }

    /// Returns the offset of the record; `None` if the transaction has ended.
    pub(super) fn send(&mut self, id: TransactionId, log: LogId, record: OwnedRecord) -> Option<i64> {
        let transaction = Some(&mut self.transactions[id]).filter(|it| it.is_committed.is_none())?;
        if !transaction.logs.contains(&log) {
            transaction.logs.push(log);
        }
        Some(self.logs[log].append(id, record))
    }

    /// Adds a position to a transaction. The transaction is aborted if the lease is lost.
    pub(super) fn send_position(&mut self, id: TransactionId, lease: Lease, log: LogId, position: Cursor) {
        if !self.is_held(lease) {
            self.end(id, false);
        } else if self.transactions[id].is_committed.is_none() {
            self.transactions[id].positions.push((log, position));
            self.assignments[lease.number as usize].holders.push(id);
        }
    }

    /// Commits or aborts a transaction, unless it has ended. Returns whether it is committed.
    pub(super) fn end(&mut self, id: TransactionId, commits: bool) -> bool {
        let transaction = &mut self.transactions[id];
        if transaction.is_committed.is_none() {
            transaction.is_committed = Some(commits);
            self.open.retain(|open| *open != id);
            self.markers.extend(transaction.logs.iter().map(|log| (id, Some(*log))).chain([(id, None)]));
            if commits {
                transaction.logs.iter().for_each(|log| self.logs[*log].note_commit(id));
                self.positions.extend(transaction.positions.drain(..));
            }
        }
        transaction.is_committed == Some(true)
    }

    /// Lets any marker arrive. Returns false if none is on its way.
    pub(super) fn deliver_marker(&mut self, random: &mut Random) -> bool {
        let Some((id, place)) = random.take(&mut self.markers) else { return false };
        match place {
            Some(log) => self.logs[log].append_marker(id, self.transactions[id].is_committed == Some(true)),
            None => self.assignments.iter_mut().for_each(|it| it.holders.retain(|holder| *holder != id)),
        }
        true
    }

    /// Compacts any changelog, or gives it another leader.
    pub(super) fn compact(&mut self, random: &mut Random) {
        if self.changelogs.is_empty() {
            return;
        }
        let log = &mut self.logs[random.one_of(&self.changelogs)];
        if random.one_in(4) {
            return log.change_leader();
        }
        let to = (log.extent().stable_end - random.one_of(&[0, 0, 3, 20])).max(0);
        log.compact(to, to - random.one_of(&[0, 0, 0, 10]));
    }

    pub(super) fn is_held(&self, lease: Lease) -> bool {
        self.assignments[lease.number as usize].lease == Some(lease)
    }

    /// Grants a lease if the member is the target, no other lease exists, and no transaction holds the positions.
    pub(super) fn grant(&mut self, member: MemberId, number: i32) -> Option<Lease> {
        let assignment = &mut self.assignments[number as usize];
        if assignment.target != member || assignment.lease.is_some() || !assignment.holders.is_empty() {
            return None;
        }
        self.last_serial += 1;
        assignment.lease = Some(Lease { number, member, serial: self.last_serial });
        assignment.lease
    }

    pub(super) fn release(&mut self, lease: Lease) {
        self.assignments[lease.number as usize].lease.take_if(|held| *held == lease);
    }

    /// Ends the leases of a member, and gives its tasks to `heir`.
    pub(super) fn expel(&mut self, member: MemberId, heir: MemberId) {
        for assignment in &mut self.assignments {
            assignment.lease.take_if(|lease| lease.member == member);
            if assignment.target == member {
                assignment.target = heir;
            }
        }
    }

    /// Returns the group's position. It is stable at the moment when a lease is granted.
    pub(super) fn position(&self, log: LogId) -> Option<Cursor> {
        self.positions.get(&log).copied()
    }
}
