//! The events of a simulation, and the queue that orders them by time.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::Duration;

use flowstone_coordination::transactions::commands::Added;
use flowstone_protocol::{Error, ReplicaId};
use flowstone_replication::{GroupMessage, PullAnswer, PullRequest};

use crate::World;
use crate::broker::outbox::Answer;
use crate::messages::{Call, Errand, LostReplica, Request};
use crate::network::Node;

/// An event in the simulation, which happens at its scheduled time.
pub(crate) enum Event {
    Round { broker: usize, life: u64 },
    Job { broker: usize, life: u64, job: u64 },
    Deliver { from: usize, to: usize, messages: Vec<GroupMessage> },
    PeerGone { broker: usize, gone: usize },
    PullAsked { from: usize, question: u64, request: PullRequest },
    PullAnswered { question: u64, answer: Result<PullAnswer, Error> },
    Request { broker: usize, operation: u64, request: Request },
    Answer { operation: u64, answer: Answer },
    Client { client: usize },
    Start { broker: usize, life: u64 },
    Resume { broker: usize },
    Table { broker: usize },
    Drive,
    Call { to: usize, call: Call },
    Heartbeat { to: usize, from: usize, incarnation: u64, lost: Vec<LostReplica> },
    Lost { replica: ReplicaId },
    MayRemove { version: u64 },
    Removed { removed: Vec<ReplicaId> },
    Fault,
    Undo(Undo),
    Strike { broker: usize, life: u64 },
    MoveBehind,
    ErrandBegins { broker: usize, life: u64, number: u64 },
    Errand { to: usize, from: usize, life: u64, number: u64, errand: Errand },
    ErrandDone { broker: usize, life: u64, number: u64, result: Added },
    Coordinate { broker: usize, life: u64 },
    Upgrade { broker: usize },
    Act(Box<dyn FnOnce(&mut World)>),
}

/// Queue of scheduled events, ordered by time. The events themselves are stored outside the binary heap that orders
/// them, which keeps reordering cheap.
#[derive(Default)]
pub(crate) struct Queue {
    order: BinaryHeap<Reverse<(Duration, u64, usize)>>,
    events: Vec<Option<Event>>,
    free: Vec<usize>,
}

impl Queue {
    fn push(&mut self, at: Duration, number: u64, event: Event) {
        let place = match self.free.pop() {
            Some(place) => {
                self.events[place] = Some(event);
                place
            }
            None => {
                self.events.push(Some(event));
                self.events.len() - 1
            }
        };
        self.order.push(Reverse((at, number, place)));
    }

    /// Removes and returns the next event, if its time is not after `until`.
    pub(super) fn pop_until(&mut self, until: Duration) -> Option<(Duration, Event)> {
        let Reverse((at, _, place)) = *self.order.peek()?;
        if at > until {
            return None;
        }
        self.order.pop();
        self.free.push(place);
        Some((at, self.events[place].take()?))
    }
}

/// A scheduled action that ends an injected fault.
#[derive(Debug)]
pub(crate) enum Undo {
    Mend { cuts: Vec<(Node, Node)> },
    DiskSpace { broker: usize, life: u64 },
    FastDisk { broker: usize },
    NoPlannedCrash { broker: usize, life: u64 },
    NoStrikes,
}

impl World {
    pub(crate) fn schedule(&mut self, after: Duration, event: Event) {
        self.schedule_at(self.now + after, event);
    }

    /// Runs `act` after the time `after`.
    pub(crate) fn later(&mut self, after: Duration, act: impl FnOnce(&mut Self) + 'static) {
        self.schedule(after, Event::Act(Box::new(act)));
    }

    pub(crate) fn schedule_at(&mut self, at: Duration, event: Event) {
        self.numbers += 1;
        self.queue.push(at.max(self.now), self.numbers, event);
    }
}
