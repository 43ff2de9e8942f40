//! The sizes and loads that brokers have reported, and their means over the window.

use std::collections::{BTreeMap, HashMap};
use std::time::Instant;

use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::{BrokerId, ReplicaId, TopicId, TopicPartition};

use crate::LOAD_FLOOR;
use crate::times::Times;

/// Inverse weight of a new sample. Such an exponential mean is as calm as the plain mean of a window's 30 samples.
const SAMPLES_MAX: u32 = 15;
/// Factor by which a partition's highest load fades with each sample. It halves in 48 windows, a day by default.
const PEAK_FADING: f64 = 0.9995;

/// What one broker has measured. It sends one each [`report_interval`](crate::report_interval), or more often.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Number of cores that the broker may use.
    pub cores: u32,
    /// Whether `partitions` has every partition that the broker leads. If not, it has those that have changed, or whose
    /// leader the broker has become, since the last report that the controller accepted.
    pub is_complete: bool,
    /// Partitions that the broker leads.
    pub partitions: Vec<PartitionReport>,
    /// Every replica that a move under way adds to this broker, with the bytes that it has so far.
    pub copies: Vec<(TopicPartition, u64)>,
}

/// The figures of one partition. Loads are estimates of processor time in microseconds per second, over the last report
/// interval.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionReport {
    /// The partition.
    pub tp: TopicPartition,
    /// Size of the leader's replica on its disk, without what is only in the archive.
    pub bytes: u64,
    /// Load of the partition on its leader.
    pub leader_load: u32,
    /// Load of the partition on each follower.
    pub follower_load: u32,
}

/// What is known of one partition. It belongs to no broker, so it stays valid when the partition moves.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Measure {
    pub(crate) bytes: u64,
    /// Mean growth in bytes per second; negative if the partition shrinks.
    pub(crate) growth: f64,
    pub(crate) leader_load: f64,
    pub(crate) follower_load: f64,
    /// The two means as of the last sample at which the cluster's load was above the floor. Plans use these, so a
    /// cluster that falls idle keeps the balance of its busy hours.
    pub(crate) weighed: (f64, f64),
    /// The highest mean load of the leader in the last days.
    pub(crate) peak_load: f64,
    /// The last reported loads of the leader and of a follower. They hold until the next report of the partition.
    reported: (u32, u32),
    sampled_bytes: u64,
    samples: u32,
}

impl Measure {
    fn sample(&mut self, seconds: f64) {
        // Means of idle partitions become exactly 0, because arithmetic on the smallest numbers is slow.
        let approach = |mean: &mut f64, sample: f64, samples: u32| {
            *mean += (sample - *mean) / f64::from(samples);
            if mean.abs() < 1e-3 {
                *mean = 0.0;
            }
        };
        self.samples = SAMPLES_MAX.min(self.samples + 1);
        approach(&mut self.leader_load, f64::from(self.reported.0), self.samples);
        approach(&mut self.follower_load, f64::from(self.reported.1), self.samples);
        self.peak_load = self.leader_load.max(self.peak_load * PEAK_FADING);
        // Growth begins at 0, so that one burst of writes is no forecast.
        approach(&mut self.growth, (self.bytes as f64 - self.sampled_bytes as f64) / seconds, SAMPLES_MAX);
        self.sampled_bytes = self.bytes;
    }
}

/// A broker's last report.
#[derive(Clone, Debug)]
pub(crate) struct Heard {
    pub(crate) at: Instant,
    pub(crate) cores: u32,
    /// When any copy on this broker last grew.
    pub(crate) copied_at: Option<Instant>,
    /// The new replicas on this broker, with their bytes.
    copies: BTreeMap<TopicPartition, (ReplicaId, u64)>,
    incarnation: u64,
}

#[derive(Clone, Debug)]
pub(crate) struct Loads {
    /// For each topic, its partitions in order. Nothing depends on the order of the topics.
    topics: HashMap<TopicId, Vec<Option<Measure>>>,
    brokers: BTreeMap<BrokerId, Heard>,
    sampled_at: Instant,
    /// Whether the load has ever been above the floor, so that [`Measure::weighed`] is set.
    pub(crate) has_weighed: bool,
}

impl Loads {
    pub(crate) fn new(now: Instant) -> Self {
        Self { topics: HashMap::new(), brokers: BTreeMap::new(), sampled_at: now, has_weighed: false }
    }

    /// Stores a report. Returns false if it lists only changes, and this run of the broker has sent no complete one.
    pub(crate) fn report(&mut self, table: &MetadataTable, broker: BrokerId, report: Report, now: Instant) -> bool {
        let Some(incarnation) = table.broker(broker).map(|known| known.incarnation) else { return false };
        let before = self.brokers.get(&broker).filter(|heard| heard.incarnation == incarnation);
        if before.is_none() && !report.is_complete {
            return false;
        }
        let is_here = |tp| table.partition(tp).is_some_and(|entry| entry.places().any(|place| place.broker == broker));
        let of_replica = |(tp, bytes): (TopicPartition, u64)| {
            let place = table.partition(tp)?.places().find(|place| place.broker == broker)?;
            Some((tp, (place.replica, bytes)))
        };
        let copies: BTreeMap<_, _> = report.copies.into_iter().filter_map(of_replica).collect();
        let has_copied = copies.iter().any(|(tp, (_, bytes))| *bytes > self.copied(broker, *tp));
        let copied_at = if has_copied { Some(now) } else { before.and_then(|heard| heard.copied_at) };
        self.brokers.insert(broker, Heard { at: now, cores: report.cores.max(1), copied_at, copies, incarnation });

        for row in report.partitions.into_iter().filter(|row| is_here(row.tp)) {
            let (partitions, number) = (self.topics.entry(row.tp.topic).or_default(), row.tp.partition.get() as usize);
            if partitions.len() <= number {
                partitions.resize(number + 1, None);
            }
            let measure = partitions[number].get_or_insert_with(|| Measure {
                leader_load: f64::from(row.leader_load),
                follower_load: f64::from(row.follower_load),
                peak_load: f64::from(row.leader_load),
                sampled_bytes: row.bytes,
                ..Measure::default()
            });
            (measure.bytes, measure.reported) = (row.bytes, (row.leader_load, row.follower_load));
        }
        true
    }

    /// Adds the last reported figures to the means, once in each report interval. Forgets deleted topics and brokers.
    pub(crate) fn sample(&mut self, table: &MetadataTable, times: &Times, now: Instant) {
        let elapsed = now.saturating_duration_since(self.sampled_at);
        if elapsed < times.report {
            return;
        }
        self.sampled_at = now;
        self.topics.retain(|topic, _| table.topic(*topic).is_some());
        self.brokers.retain(|broker, _| table.broker(*broker).is_some());
        for measure in self.topics.values_mut().flatten().flatten() {
            measure.sample(elapsed.as_secs_f64());
        }
        let partitions = table.topics().flat_map(|topic| topic.partitions.iter().zip(self.of_topic(topic.id)));
        let loads = partitions.filter_map(|(entry, measure)| {
            measure.map(|it| it.leader_load + it.follower_load * (entry.replicas().len() - 1) as f64)
        });
        let brokers = table.brokers().filter(|broker| broker.takes_replicas()).count().max(1);
        if loads.sum::<f64>() >= LOAD_FLOOR * brokers as f64 {
            self.has_weighed = true;
            for measure in self.topics.values_mut().flatten().flatten() {
                measure.weighed = (measure.leader_load, measure.follower_load);
            }
        }
    }

    /// Forgets the progress of replicas that were removed. A later move to the same broker begins with nothing.
    pub(crate) fn forget_removed_copies(&mut self, table: &MetadataTable) {
        for heard in self.brokers.values_mut() {
            heard.copies.retain(|tp, (replica, _)| table.partition(*tp).is_some_and(|it| it.place(*replica).is_some()));
        }
    }

    /// Returns the partitions of `topic` in order. The list ends after the last one that was reported.
    pub(crate) fn of_topic(&self, topic: TopicId) -> &[Option<Measure>] {
        self.topics.get(&topic).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn bytes(&self, tp: TopicPartition) -> Option<u64> {
        let measure = self.of_topic(tp.topic).get(tp.partition.get() as usize)?;
        measure.map(|measure| measure.bytes)
    }

    pub(crate) fn heard(&self, broker: BrokerId) -> Option<&Heard> {
        self.brokers.get(&broker)
    }

    /// Returns the bytes that the new replica of `tp` on `broker` has reported.
    pub(crate) fn copied(&self, broker: BrokerId, tp: TopicPartition) -> u64 {
        self.heard(broker).and_then(|heard| heard.copies.get(&tp)).map_or(0, |(_, bytes)| *bytes)
    }

    /// Returns a live broker without a recent report, if there is one.
    pub(crate) fn silent(&self, table: &MetadataTable, times: &Times, now: Instant) -> Option<BrokerId> {
        let is_recent = |heard: &Heard| now.saturating_duration_since(heard.at) <= times.stale;
        let mut live = table.brokers().filter(|broker| !broker.fenced).map(|broker| broker.id);
        live.find(|broker| !self.heard(*broker).is_some_and(is_recent))
    }
}
