//! One machine with a model of the brokers and of the network. The machine is polled only when a session would poll it.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use flowstone_protocol::{PartitionId, TopicId, TopicPartition, pb};

use crate::consumer::ConsumerRecord;
use crate::error::{Error, ErrorCode};
use crate::queue::machine::{Delivered, Machine, Purpose, Routes, Settings};
use crate::queue::receipt::Receipt;

pub(super) const LOCK: Duration = Duration::from_secs(3);
pub(super) const TICK: Duration = Duration::from_millis(2);
const TOPIC: TopicId = TopicId::new(7);

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Stored {
    /// The lock's id and end.
    pub(super) lock: Option<(u64, Duration)>,
    pub(super) is_finished: bool,
    pub(super) is_suspect: bool,
    pub(super) deliveries: u32,
}

enum Response {
    Joined,
    Jobs(Vec<Delivered>),
    Settled(pb::JobsSettled),
    Revoked,
}

#[derive(Default)]
struct Stream {
    credit: u32,
    requests: VecDeque<(Duration, pb::WorkRequest)>,
    responses: VecDeque<(Duration, Response)>,
}

pub(super) struct World {
    pub(super) machine: Machine,
    pub(super) now: Duration,
    /// Time that each message takes.
    pub(super) delay: Duration,
    /// The records and the leader of each partition.
    pub(super) logs: Vec<Vec<Stored>>,
    leaders: Vec<i32>,
    streams: BTreeMap<i32, Stream>,
    /// A broker that handles no request.
    pub(super) frozen: Option<i32>,
    locks: u64,
    wake_at: Option<Duration>,
    pub(super) is_done: bool,
    pub(super) sent: Vec<pb::WorkRequest>,
    pub(super) given_back: usize,
    pub(super) expired: usize,
}

pub(super) fn settings(purpose: Purpose, jobs_max: usize) -> Settings {
    let (renew_for, patience) = (Duration::from_secs(3600), Duration::from_secs(10));
    Settings { purpose, jobs_max, jobs_total: u64::MAX, bytes_max: usize::MAX, renew_for, patience, seed: 0 }
}

impl World {
    /// Creates partitions with these numbers of records. Each has a leader of its own, whose id is its number.
    pub(super) fn new(settings: Settings, records: &[usize]) -> Self {
        let mut world = Self {
            machine: Machine::new(settings),
            now: Duration::ZERO,
            delay: TICK,
            logs: records.iter().map(|count| vec![Stored::default(); *count]).collect(),
            leaders: (0..records.len() as i32).collect(),
            streams: BTreeMap::new(),
            frozen: None,
            locks: 0,
            wake_at: None,
            is_done: false,
            sent: Vec::new(),
            given_back: 0,
            expired: 0,
        };
        world.machine.set_lock_time(LOCK);
        world.route();
        world
    }

    pub(super) fn stored(&self, receipt: Receipt) -> Stored {
        self.logs[receipt.partition() as usize][receipt.offset as usize]
    }

    pub(super) fn locked(&self) -> usize {
        self.logs.iter().flatten().filter(|record| record.lock.is_some()).count()
    }

    pub(super) fn move_leader(&mut self, partition: usize, broker: i32) {
        self.leaders[partition] = broker;
        self.logs[partition].iter_mut().filter_map(|it| it.lock.as_mut()).for_each(|lock| lock.1 = self.now + LOCK);
        self.route();
    }

    /// Breaks a stream. The messages on it are lost.
    pub(super) fn cut(&mut self, broker: i32) {
        self.streams.remove(&broker);
        self.machine.stream_ended(broker);
        self.poll();
    }

    pub(super) fn run(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.tick();
        }
    }

    pub(super) fn tick(&mut self) {
        if self.machine.take_needs_poll() || self.wake_at.is_some_and(|at| at <= self.now) {
            self.poll();
        }
        self.now += TICK;
        let (now, mut has_news) = (self.now, false);
        for record in self.logs.iter_mut().flatten() {
            self.expired += usize::from(record.lock.take_if(|(_, end)| *end <= now).is_some());
        }
        for (broker, mut stream) in std::mem::take(&mut self.streams) {
            if self.frozen != Some(broker) {
                self.serve(broker, &mut stream);
            }
            while let Some((_, response)) = stream.responses.pop_front_if(|(at, _)| *at <= now) {
                has_news = true;
                match response {
                    Response::Joined => self.machine.joined(broker, now),
                    Response::Jobs(jobs) => self.machine.delivered(broker, jobs, &[], now),
                    Response::Settled(answer) => drop(self.machine.answered(&answer, now)),
                    Response::Revoked => self.machine.revoked(broker),
                }
            }
            self.streams.insert(broker, stream);
        }
        if has_news {
            self.poll();
        }
    }

    fn route(&mut self) {
        let leaders = self.leaders.iter().copied().map(Some).collect();
        self.machine.set_routes(Routes { topics: [(TOPIC, ("t".into(), leaders))].into() }, self.now);
        self.poll();
    }

    fn poll(&mut self) {
        let (effects, arrives_at) = (self.machine.poll(self.now), self.now + self.delay);
        (self.wake_at, self.is_done) = (effects.wake_at, effects.is_done);
        assert!(self.wake_at.is_none_or(|at| at >= self.now), "the session would spin");
        for (broker, request) in effects.requests {
            self.sent.push(request.clone());
            self.streams.get_mut(&broker).expect("a joined stream").requests.push_back((arrives_at, request));
        }
        self.streams.retain(|broker, _| effects.brokers.contains(broker));
        for broker in effects.brokers {
            let new = || Stream { responses: [(arrives_at, Response::Joined)].into(), ..Stream::default() };
            self.streams.entry(broker).or_insert_with(new);
        }
    }

    fn serve(&mut self, broker: i32, stream: &mut Stream) {
        let (now, arrives_at) = (self.now, self.now + self.delay);
        while let Some((_, request)) = stream.requests.pop_front_if(|(at, _)| *at <= now) {
            for settle in &request.settles {
                stream.responses.push_back((arrives_at, Response::Settled(self.settle(broker, settle))));
            }
            if request.revoke {
                assert_eq!(request.credit, 0);
                stream.credit = 0;
                stream.responses.push_back((arrives_at, Response::Revoked));
            }
            stream.credit += request.credit;
        }
        for (partition, log) in self.logs.iter_mut().enumerate().filter(|(at, _)| self.leaders[*at] == broker) {
            self.locks += 1;
            let (lock, mut jobs) = (self.locks, Vec::new());
            for (record, offset) in log.iter_mut().zip(0..).filter(|(it, _)| !it.is_finished && it.lock.is_none()) {
                if stream.credit == 0 || (record.is_suspect && !jobs.is_empty()) {
                    break;
                }
                (record.lock, record.deliveries) = (Some((lock, now + LOCK)), record.deliveries + 1);
                stream.credit -= 1;
                jobs.push(delivered(partition as i32, offset, lock, record));
                if record.is_suspect {
                    break;
                }
            }
            if !jobs.is_empty() {
                stream.responses.push_back((arrives_at, Response::Jobs(jobs)));
            }
        }
    }

    fn settle(&mut self, broker: i32, request: &pb::SettleJobs) -> pb::JobsSettled {
        let mut answer = pb::JobsSettled { request_id: request.request_id, ..Default::default() };
        if self.leaders[request.partition as usize] != broker {
            answer.error = Some(Error::new(ErrorCode::NotLeader, "moved").to_detail());
            return answer;
        }
        for (range, settlement) in request.settlements.iter().zip(0..) {
            for first in range.first..range.first + i64::from(range.count) {
                let record = &mut self.logs[request.partition as usize][first as usize];
                if record.lock.take_if(|(lock, _)| *lock == range.lock).is_none() {
                    answer.refused.push(pb::RefusedJobs {
                        settlement,
                        first,
                        count: 1,
                        is_finished: record.is_finished,
                    });
                    continue;
                }
                match range.outcome() {
                    pb::JobOutcome::Accept | pb::JobOutcome::AcceptInTransaction | pb::JobOutcome::Reject => {
                        record.is_finished = true
                    }
                    pb::JobOutcome::Renew => record.lock = Some((range.lock, self.now + LOCK)),
                    pb::JobOutcome::GiveBack => {
                        (record.deliveries, self.given_back) = (record.deliveries - 1, self.given_back + 1);
                    }
                    pb::JobOutcome::Release | pb::JobOutcome::Unspecified => {}
                }
            }
        }
        answer
    }
}

fn delivered(partition: i32, offset: i64, lock: u64, stored: &Stored) -> Delivered {
    let (key, value, headers) = (None, Some("ten bytes.".into()), Vec::new());
    Delivered {
        record: ConsumerRecord { topic: "t".into(), partition, offset, timestamp: 0, key, value, headers },
        receipt: Receipt { tp: TopicPartition::new(TOPIC, PartitionId::new(partition)), lock, offset },
        deliveries: stored.deliveries,
        is_alone: stored.is_suspect,
    }
}
