//! A member's commit, as a series of calls between which anything can happen.

use std::task::{Context, Poll, Waker};

use flowstone_client::Cursor;

use super::{Around, Member};
use crate::engine::{Commit, Destination, Outgoing, OwnedRecord, Urgency};
use crate::layout::TaskId;
use crate::plan::tasks_topic;
use crate::simulator::Fault;
use crate::simulator::cluster::{Lease, LogId};
use crate::simulator::log::TransactionId;
use crate::store::Entries;

pub(super) struct Committing {
    unsealed: Vec<TaskId>,
    /// Each commit, with the offset of its last record in each changelog.
    sealed: Vec<(TaskId, Commit, Vec<Option<i64>>)>,
    /// `None` until all tasks are sealed.
    transaction: Option<TransactionId>,
    /// They are sent in any order.
    unsent: Vec<Request>,
    /// `None` until the transaction has ended.
    is_committed: Option<bool>,
}

enum Request {
    /// Records for one log. For a changelog, also the indexes of the commit and of the changelog in it.
    Records(LogId, Vec<OwnedRecord>, Option<(usize, usize)>),
    Position(Lease, LogId, Cursor),
}

fn record(timestamp: i64, key: &[u8], value: Option<&[u8]>) -> OwnedRecord {
    OwnedRecord { offset: 0, timestamp, key: Some(key.to_vec()), value: value.map(Vec::from), headers: Vec::new() }
}

impl Member {
    pub(super) fn begin_commit(&mut self) {
        let (unsealed, sealed, unsent) = (self.slots.keys().copied().collect(), Vec::new(), Vec::new());
        self.committing = Some(Committing { unsealed, sealed, transaction: None, unsent, is_committed: None });
    }

    /// Takes some steps of the commit, if there is one.
    pub(super) fn go_on_committing(&mut self, around: &mut Around) -> Result<(), Fault> {
        let Some(mut it) = self.committing.take() else { return Ok(()) };
        if self.seal(around, &mut it)? && Self::write(around, &mut it) && !around.fails(8) {
            return self.finish(around, it);
        }
        self.committing = Some(it);
        Ok(())
    }

    /// Seals the tasks, and begins the transaction. Returns false while an async call holds that up.
    fn seal(&mut self, around: &mut Around, it: &mut Committing) -> Result<bool, Fault> {
        let now = self.now(around);
        while let Some(&id) = it.unsealed.last() {
            let task = self.slots.get_mut(&id).and_then(|slot| slot.task());
            if let Some(task) = task.filter(|task| task.urgency(now) != Urgency::Nothing) {
                let Poll::Ready(commit) = task.poll_seal(now, &mut Context::from_waker(Waker::noop())) else {
                    return Ok(false);
                };
                it.sealed.push((id, commit?, vec![None; task.changelogs().len()]));
            }
            it.unsealed.pop();
        }
        if it.transaction.is_none() {
            it.transaction = Some(around.cluster.begin());
            for (index, (id, commit, _)) in it.sealed.iter().enumerate() {
                self.add_requests(around, (index, *id), commit, &mut it.unsent);
            }
        }
        Ok(true)
    }

    fn add_requests(&mut self, around: &Around, (index, id): (usize, TaskId), commit: &Commit, to: &mut Vec<Request>) {
        let (slot, plan, cluster, now) = (&self.slots[&id], &around.layout.plan, &around.cluster, self.now(around));
        let mut add = |log: LogId, record: OwnedRecord, place| {
            match to.iter_mut().find(|request| matches!(request, Request::Records(known, ..) if *known == log)) {
                Some(Request::Records(_, records, _)) => records.push(record),
                _ => to.push(Request::Records(log, vec![record], place)),
            };
        };
        for Outgoing { to: destination, key, value, headers } in commit.outbox.iter() {
            let (log, time) = match destination {
                Destination::Output { topic, time, .. } => (cluster.log_of(&plan.outputs[topic], 0), time),
                Destination::Shuffle { topic, partition } => {
                    (cluster.log_of(&plan.inputs[topic].topic, partition), now)
                }
            };
            let record = OwnedRecord { headers: headers.to_vec(), ..record(time, key, value) };
            around.trace_record(log, &record);
            add(log, record, None);
        }
        for (changelog, (log, changes)) in slot.changelogs.iter().zip(&commit.changes).enumerate() {
            changes.iter().for_each(|(key, value)| add(*log, record(now, key, value), Some((index, changelog))));
        }
        let ledger = cluster.log_of(&tasks_topic(&plan.name), id.number);
        commit.ledger.iter().for_each(|(key, value)| add(ledger, record(now, key, Some(value)), None));
        for (log, position) in slot.inputs.iter().zip(&commit.positions) {
            self.positions.entry(*log).and_modify(|known| known.is_current = false);
            to.push(Request::Position(slot.lease.expect("a running task has a lease"), *log, *position));
        }
    }

    /// Sends some requests. Returns whether the transaction has ended.
    fn write(around: &mut Around, it: &mut Committing) -> bool {
        let transaction = it.transaction.expect("a transaction that has begun");
        while it.is_committed.is_none() && !around.fails(24) {
            match around.random.take(&mut it.unsent) {
                Some(Request::Records(log, records, place)) => {
                    let last = records.into_iter().fold(None, |_, it| around.cluster.send(transaction, log, it));
                    if let Some((commit, changelog)) = place {
                        // The answer to a request that was sent twice may lack the offset.
                        it.sealed[commit].2[changelog] = last.filter(|_| !around.fails(10));
                    }
                }
                Some(Request::Position(lease, log, to)) => around.cluster.send_position(transaction, lease, log, to),
                None => it.is_committed = Some(around.cluster.end(transaction, true)),
            }
        }
        it.is_committed.is_some()
    }

    /// Takes the answer to the commit, which may be lost.
    fn finish(&mut self, around: &mut Around, it: Committing) -> Result<(), Fault> {
        let (outcome, is_lost) =
            (if it.is_committed == Some(true) { "committed" } else { "aborted" }, around.fails(16));
        for (id, commit, last_offsets) in it.sealed {
            let (member, positions) = (self.id, &commit.positions);
            around.trace(format_args!("member {member}: {id:?} {outcome} {positions:?}; answer lost: {is_lost}"));
            if around.is_traced {
                let changes = commit.changes.iter().flat_map(Entries::iter);
                changes.for_each(|(key, value)| around.trace(format_args!("  {key:x?} = {value:x?}")));
            }
            match self.slots.get_mut(&id).and_then(|slot| slot.task()) {
                Some(task) if it.is_committed == Some(true) && !is_lost => {
                    task.committed(commit, &last_offsets)?;
                    self.slots[&id].check_stores(&around.cluster, "after a commit")?;
                }
                _ => self.restart(around, id)?,
            }
        }
        Ok(())
    }
}
