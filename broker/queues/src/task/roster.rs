//! The workers of one queue at this broker, and the notices for them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use flowstone_coordination::metadata::queues::Queue;
use flowstone_protocol::{Error, TopicPartition};
use flowstone_queues::{Delivery, LockedRange, Outcome, Reach, Settlement, WorkerId, WorkerKind};

use crate::messages::{Erased, Join, LocalWorker, Notice, Sink};

#[derive(Default)]
pub(super) struct Roster {
    members: BTreeMap<WorkerId, Member>,
    /// Number of members that only settle.
    settlers: usize,
}

struct Member {
    name: String,
    host: String,
    kind: WorkerKind,
    reach: Reach,
    sink: Sink,
    /// A stream's deliveries that have not left the broker, oldest first.
    unsent: VecDeque<Unsent>,
}

struct Unsent {
    tp: TopicPartition,
    ranges: Vec<LockedRange>,
    bytes: usize,
}

impl Roster {
    /// Returns the number of members that may get records.
    pub(super) fn workers(&self) -> usize {
        self.members.len() - self.settlers
    }

    pub(super) fn add(&mut self, id: WorkerId, Join { name, kind, reach, .. }: Join, host: String, sink: Sink) {
        self.settlers += usize::from(kind == WorkerKind::Settler);
        self.members.insert(id, Member { name, host, kind, reach, sink, unsent: VecDeque::new() });
    }

    /// Removes a member. Returns the settlements that give back what it has not sent.
    pub(super) fn remove(&mut self, id: WorkerId) -> Vec<(TopicPartition, Vec<Settlement>)> {
        let Some(member) = self.members.remove(&id) else { return Vec::new() };
        self.settlers -= usize::from(member.kind == WorkerKind::Settler);
        let give_back = |LockedRange { first, count, lock, .. }| Settlement {
            first,
            count: count.into(),
            lock: Some(lock),
            outcome: Outcome::GiveBack,
        };
        member.unsent.into_iter().map(|it| (it.tp, it.ranges.into_iter().map(give_back).collect())).collect()
    }

    pub(super) fn set_reach(&mut self, id: WorkerId, reach: Reach) {
        self.members.entry(id).and_modify(|member| member.reach = reach);
    }

    pub(super) fn deliver(&mut self, id: WorkerId, delivery: Delivery) {
        let Some(member) = self.members.get_mut(&id) else { return };
        if member.kind == WorkerKind::Stream {
            member.unsent.push_back(Unsent { tp: delivery.tp, ranges: delivery.ranges(), bytes: delivery.bytes() });
        }
        (member.sink)(Notice::Deliver(delivery));
    }

    /// Notes that a member's oldest deliveries of this size have left the broker.
    pub(super) fn sent(&mut self, id: WorkerId, mut bytes: usize) {
        let Some(member) = self.members.get_mut(&id) else { return };
        while let Some(sent) = member.unsent.pop_front_if(|oldest| oldest.bytes <= bytes) {
            bytes -= sent.bytes;
        }
    }

    /// Sends a notice, unless the member has left.
    pub(super) fn tell(&mut self, id: WorkerId, notice: Notice) {
        if let Some(member) = self.members.get_mut(&id) {
            (member.sink)(notice);
        }
    }

    pub(super) fn trouble(&mut self, tp: TopicPartition, error: &Error) {
        for member in self.members.values_mut().filter(|member| member.kind != WorkerKind::Settler) {
            let reaches = match &member.reach {
                Reach::Topics(topics) => topics.contains(&tp.topic),
                Reach::Partitions(partitions) => partitions.contains(&tp),
            };
            if reaches {
                (member.sink)(Notice::Trouble { tp, error: error.clone() });
            }
        }
    }

    pub(super) fn erased(&mut self, erased: &Erased) {
        self.members.values_mut().for_each(|member| (member.sink)(Notice::Erased(erased.clone())));
    }

    pub(super) fn changed(&mut self, queue: &Arc<Queue>) {
        self.members.values_mut().for_each(|member| (member.sink)(Notice::Changed(Arc::clone(queue))));
    }

    /// Removes all members, and tells them why.
    pub(super) fn end(&mut self, error: &Error) {
        self.settlers = 0;
        std::mem::take(&mut self.members).into_values().for_each(|mut it| (it.sink)(Notice::Ended(error.clone())));
    }

    pub(super) fn describe(&self, locks_of: impl Fn(WorkerId) -> u32) -> Vec<LocalWorker> {
        let workers = self.members.iter().filter(|(_, member)| member.kind != WorkerKind::Settler);
        let describe = |(&id, Member { name, host, kind, .. }): (&WorkerId, &Member)| LocalWorker {
            id,
            name: name.clone(),
            host: host.clone(),
            kind: *kind,
            locks: locks_of(id),
        };
        workers.map(describe).collect()
    }
}

impl Drop for Roster {
    fn drop(&mut self) {
        self.end(&Error::shutting_down());
    }
}
