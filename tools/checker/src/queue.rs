//! Checks whether what the workers of a queue observed could have come from a correct queue.
//!
//! A workload notes each event in a [`History`], in the order in which the events happen. It notes a send or a
//! settlement before the call, and a delivery or an answer once it has arrived.
//!
//! A correct queue causes no anomaly, although a delivery may reach its worker after its lock has expired, and an
//! answer may never arrive. Where the history does not prove that all is well, the [`Verdict`] has a doubt.

mod judge;
mod verdict;

pub use self::verdict::{Anomaly, Kind, Verdict};

use crate::ids::ValueId;

/// The settings of the queue that the checks depend on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rules {
    /// Number of deliveries after which a record becomes a dead letter.
    pub deliveries_max: u32,
    /// Whether records with the same key are delivered one after another.
    pub is_ordered: bool,
}

/// Where a record is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    /// Number of the partition.
    pub partition: i32,
    /// Offset in the partition.
    pub offset: i64,
}

/// How a worker settles a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Settlement {
    /// The job is done.
    Accept,
    /// The job is to be tried again.
    Release,
    /// The job is to become a dead letter.
    Reject,
}

/// The queue's answer to a [`Settlement`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The settlement is stored, or it was sent again and found the record finished.
    Confirmed,
    /// The settlement has changed nothing, because the lock was lost.
    Refused,
    /// The worker has given up waiting. The settlement may or may not be stored, and a later crash does not change that.
    Missing,
}

/// Identifies a worker from its start to its crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WorkerId(usize);

/// Identifies one delivery of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeliveryId {
    record: usize,
    index: usize,
}

/// Position of an event in the history.
type Step = u64;

/// All that was sent to one queue's topic, and all that its workers observed. It needs about 250 bytes per record.
#[derive(Debug)]
pub struct History {
    rules: Rules,
    step: Step,
    /// Indexed by [`ValueId`].
    records: Vec<Record>,
    /// For each worker, the record that has crashed it.
    crashes: Vec<Option<ValueId>>,
    /// The anomalies that a single event shows.
    found: Verdict,
    is_drained: bool,
    /// Whether workers write an output with each accept, and all committed outputs were noted.
    has_all_outputs: bool,
}

#[derive(Debug)]
struct Record {
    key: u32,
    is_poison: bool,
    is_acknowledged: bool,
    /// `None` until an acknowledgement or a delivery names it.
    place: Option<Place>,
    /// In the order of their arrival.
    deliveries: Vec<Delivery>,
    /// The number of deliveries that the record's dead letter states.
    dead_after: Option<u32>,
    /// Number of committed outputs.
    outputs: u32,
}

#[derive(Debug)]
struct Delivery {
    worker: WorkerId,
    /// The queue's count: 1 for the first delivery.
    count: u32,
    at: Step,
    settlement: Option<(Settlement, Step)>,
    answer: Option<(Answer, Step)>,
}

impl History {
    /// Creates an empty history.
    pub fn new(rules: Rules) -> Self {
        Self {
            rules,
            step: 0,
            records: Vec::new(),
            crashes: Vec::new(),
            found: Verdict::default(),
            is_drained: false,
            has_all_outputs: false,
        }
    }

    /// Notes that a record with this key is about to be sent. A *poison* record crashes every worker that runs it.
    pub fn send(&mut self, key: u32, is_poison: bool) -> ValueId {
        let deliveries = Vec::new();
        self.records.push(Record {
            key,
            is_poison,
            is_acknowledged: false,
            place: None,
            deliveries,
            dead_after: None,
            outputs: 0,
        });
        ValueId::new(self.records.len() as u64 - 1)
    }

    /// Notes that the cluster has acknowledged a record. `place` is `None` if the acknowledgement has no offset.
    pub fn acknowledged(&mut self, value: ValueId, place: Option<Place>) {
        if let Some(record) = self.locate(value, place) {
            self.records[record].is_acknowledged = true;
        }
    }

    /// Notes that a worker has started.
    pub fn worker(&mut self) -> WorkerId {
        self.crashes.push(None);
        WorkerId(self.crashes.len() - 1)
    }

    /// Notes that a worker has got a record, as its delivery number `count`. Returns `None`, and notes an anomaly, if no
    /// such record was sent or if it is stored elsewhere.
    pub fn delivered(&mut self, worker: WorkerId, value: ValueId, place: Place, count: u32) -> Option<DeliveryId> {
        let (record, at) = (self.locate(value, Some(place))?, self.next_step());
        let deliveries = &mut self.records[record].deliveries;
        // Most records have one delivery.
        deliveries.reserve_exact(1);
        deliveries.push(Delivery { worker, count, at, settlement: None, answer: None });
        Some(DeliveryId { record, index: deliveries.len() - 1 })
    }

    /// Notes that a worker is about to settle a job.
    pub fn settling(&mut self, delivery: DeliveryId, settlement: Settlement) {
        let at = self.next_step();
        self.records[delivery.record].deliveries[delivery.index].settlement = Some((settlement, at));
    }

    /// Notes the answer to a settlement. One without an answer may or may not be stored.
    pub fn answered(&mut self, delivery: DeliveryId, answer: Answer) {
        let at = self.next_step();
        self.records[delivery.record].deliveries[delivery.index].answer = Some((answer, at));
    }

    /// Notes that a worker has crashed because of the record `cause`.
    pub fn crashed(&mut self, worker: WorkerId, cause: ValueId) {
        self.crashes[worker.0] = Some(cause);
    }

    /// Notes a dead letter, with the number of deliveries that it states. A record may have several.
    pub fn dead_letter(&mut self, value: ValueId, deliveries: u32) {
        if let Some(record) = self.locate(value, None) {
            self.records[record].dead_after = Some(deliveries);
        }
    }

    /// Notes a committed record that a worker has written in the transaction which accepts the job `value`.
    pub fn output(&mut self, value: ValueId) {
        if let Some(record) = self.locate(value, None) {
            self.records[record].outputs += 1;
        }
    }

    /// Notes that all outputs were read and noted, after the queue had finished its records.
    pub fn outputs_read(&mut self) {
        self.has_all_outputs = true;
    }

    /// Notes a job or a dead letter whose content is not what was sent.
    pub fn damaged(&mut self, place: Option<Place>, detail: String) {
        self.found.add(Kind::WrongRecord, place, detail);
    }

    /// Notes that the queue has reported all acknowledged records as finished, and that all its dead letters were read
    /// and noted after that.
    pub fn drained(&mut self) {
        self.is_drained = true;
    }

    fn next_step(&mut self) -> Step {
        self.step += 1;
        self.step
    }

    /// Returns the index of a record, and remembers its place. Notes an anomaly if either contradicts the history.
    fn locate(&mut self, value: ValueId, place: Option<Place>) -> Option<usize> {
        let Some(index) = usize::try_from(value.get()).ok().filter(|index| *index < self.records.len()) else {
            self.damaged(place, format!("value {value} was never sent"));
            return None;
        };
        let known = &mut self.records[index].place;
        *known = known.or(place);
        if let Some(Place { partition, offset }) = known.filter(|known| place.is_some_and(|place| place != *known)) {
            self.damaged(place, format!("value {value} is also at offset {offset} of partition {partition}"));
            return None;
        }
        Some(index)
    }
}
