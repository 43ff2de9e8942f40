//! Turns the broker's counters into the sample of one tick.

use std::collections::HashMap;
use std::sync::Arc;

use flowstone_broker_node::groups::shown_lag::{ShownLag, TopicLag};
use flowstone_broker_node::metrics::latencies::LatencyCounts;
use flowstone_broker_node::metrics::topics::Traffic;
use flowstone_broker_node::node::Node;
use flowstone_broker_queues::QueueMeasure;
use flowstone_protocol::TopicId;

use super::layout::{TICK_MS, Tick, Values};
use super::store::Sample;

/// The counters as they were at the previous sample.
#[derive(Debug)]
pub(crate) struct Sampler {
    pub(crate) tick: Tick,
    /// Set by a sample in which records were written or read. The recorder clears it.
    pub(crate) has_seen_traffic: bool,
    topics: HashMap<TopicId, Traffic>,
    /// Number of offsets that each group had read.
    groups: HashMap<Arc<str>, u64>,
    /// Number of records that each queue had finished with each outcome, by the queue's id.
    queues: HashMap<u64, [u64; 4]>,
    latencies: LatencyCounts,
    largest_lag: LargestLag,
}

/// The largest lag of this broker's groups at the last sample in which all were known, in seconds.
#[derive(Debug, Default)]
struct LargestLag(f32);

impl LargestLag {
    /// Returns the largest of `lags`, in which NaN is unknown. An incomplete sample can prove a rise, but no fall and no
    /// zero; for those the result is NaN.
    fn sample(&mut self, lags: &[f32], lacks_groups: bool) -> f32 {
        let largest = lags.iter().copied().fold(0.0, f32::max);
        if lacks_groups || lags.iter().any(|lag| lag.is_nan()) {
            return if largest > self.0 { largest } else { f32::NAN };
        }
        self.0 = largest;
        largest
    }
}

impl Sampler {
    /// Creates the sampler of a broker that has served nothing up to the end of `tick`.
    pub(crate) fn new(tick: Tick) -> Self {
        let (topics, groups, queues, latencies, largest_lag) = Default::default();
        Self { tick, has_seen_traffic: false, topics, groups, queues, latencies, largest_lag }
    }

    /// Returns the sample of `tick`. Its rates are the means since the previous sample.
    pub(crate) fn sample(&mut self, node: &Node, queues: Vec<QueueMeasure>, tick: Tick) -> Sample {
        let seconds = ((tick - self.tick).max(1) * TICK_MS) as f32 / 1_000.0;
        self.tick = tick;
        let topics = self.topics(node, seconds);
        let lag = node.groups.lag();
        let groups = self.groups(&lag, seconds);
        let queues = self.queues(queues, seconds);
        let total = |series: usize| topics.iter().fold(0.0, |total, (_, values)| total + values[series]);
        let latencies = node.metrics.write_latencies.counts();
        let p99 = latencies.quantile_since(&self.latencies, 0.99).map_or(f32::NAN, |it| it.as_secs_f32());
        self.latencies = latencies;
        // Without a majority, a broker has no groups because it cannot coordinate them.
        let lacks_groups = node.control.controller().is_none() || node.groups.has_groups_beyond(&lag);
        let lags: Vec<f32> = groups.iter().map(|(_, values)| values[1]).collect();
        let lag_seconds = self.largest_lag.sample(&lags, lacks_groups);
        Sample { broker: [total(0), total(1), total(2), total(3), p99, lag_seconds], topics, groups, queues }
    }

    /// Returns the values of the queues in the partitions that this broker leads.
    fn queues(&mut self, measures: Vec<QueueMeasure>, seconds: f32) -> Vec<(Arc<str>, Values)> {
        let before = std::mem::replace(&mut self.queues, measures.iter().map(|it| (it.id, it.finished)).collect());
        let of_queue = |queue: QueueMeasure| {
            let before = before.get(&queue.id).copied().unwrap_or_default();
            // A sum falls if the queue stops reading a topic.
            let rate = |outcome: usize| Some(queue.finished[outcome].checked_sub(before[outcome])? as f32 / seconds);
            let [lag, age] = [queue.lag, queue.oldest_age_s].map(|value| value.map(|it| it as f32));
            let values = [lag, age, rate(0), rate(1), rate(2), rate(3)].map(|value| value.unwrap_or(f32::NAN));
            (Arc::from(queue.name), values)
        };
        measures.into_iter().map(of_queue).collect()
    }

    /// Returns the rates of the topics that this broker has served, and zeros for the other topics that it leads.
    fn topics(&mut self, node: &Node, seconds: f32) -> Vec<(Arc<str>, Values)> {
        let led = node.replicas.open().into_iter().filter(|partition| partition.replica.status().is_ready());
        let mut rates: HashMap<Arc<str>, Values> = led.map(|it| (Arc::clone(&it.topic), Values::default())).collect();
        let before = std::mem::take(&mut self.topics);
        for topic in node.metrics.topics.all(&node.table) {
            let (now, before) = (topic.traffic, before.get(&topic.id).copied().unwrap_or_default());
            if now != before {
                self.has_seen_traffic = true;
                let rate = |of: fn(&Traffic) -> u64| of(&now).saturating_sub(of(&before)) as f32 / seconds;
                let (bytes_in, records_in) = (rate(|it| it.bytes_in), rate(|it| it.records_in));
                let (bytes_out, records_out) = (rate(|it| it.bytes_out), rate(|it| it.records_out));
                rates.insert(topic.name, [bytes_in, records_in, bytes_out, records_out, 0.0, 0.0]);
            }
            self.topics.insert(topic.id, now);
        }
        rates.into_iter().collect()
    }

    /// Returns the values of the groups that this broker coordinates, each for all its topics together.
    fn groups(&mut self, lag: &ShownLag, seconds: f32) -> Vec<(Arc<str>, Values)> {
        let before = std::mem::take(&mut self.groups);
        let of_group = |topics: &[TopicLag]| {
            let name = &topics[0].group;
            let records = topics.iter().map(|topic| topic.records).sum::<Option<u64>>();
            let age = topics.iter().try_fold(0.0, |age: f32, topic| Some(age.max(lag.age(topic)?.as_secs_f32())));
            let read: u64 = topics.iter().map(|topic| topic.offsets_read).sum();
            // The sum falls if the group stops reading a topic.
            let newly_read = read.checked_sub(before.get(name).copied().unwrap_or(read));
            self.groups.insert(Arc::clone(name), read);
            let known = [records.map(|it| it as f32), age, newly_read.map(|it| it as f32 / seconds)];
            let [records, age, rate] = known.map(|value| value.unwrap_or(f32::NAN));
            (Arc::clone(name), [records, age, rate, 0.0, 0.0, 0.0])
        };
        lag.topics.chunk_by(|a, b| a.group == b.group).map(of_group).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn largest_lag_falls_only_if_all_groups_are_known() {
        let mut largest = LargestLag::default();
        let samples: [(&[f32], bool); 6] = [
            (&[], true),
            (&[60.0, 1.0], false),
            (&[f32::NAN, 1.0], false),
            (&[1.0], true),
            (&[70.0, f32::NAN], false),
            (&[], false),
        ];
        let shown = samples.map(|(lags, lacks_groups)| largest.sample(lags, lacks_groups));
        assert_eq!(format!("{shown:?}"), "[NaN, 60.0, NaN, NaN, 70.0, 0.0]");
    }
}
