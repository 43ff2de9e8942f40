//! Metrics by queue and topic, for the partitions that this broker leads. They go when the queue stops reading the topic.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Weak;

use flowstone_broker_node::clock::now;
use flowstone_coordination::metadata::queues::Queue;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::{TopicId, TopicPartition, pb};
use flowstone_queues::{Counts, QueueId};
use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Unit;

use crate::Queues;

/// Maximum number of pairs of a queue and a topic that a broker shows. Each has up to 19 series.
const PAIRS_MAX: usize = 2_000;

/// The values of all queues. The lock is taken after that of the metadata, and never held across an `await`.
#[derive(Debug, Default)]
pub(crate) struct Metrics(Mutex<BTreeMap<(QueueId, TopicId), Values>>);

/// The values of one queue in one topic.
#[derive(Clone, Debug, Default)]
struct Values {
    delivered: u64,
    /// In the order of [`OUTCOMES`].
    finished: [u64; OUTCOMES.len()],
    retried: u64,
    /// The last measurement; `None` if this broker leads none of the topic's partitions.
    measured: Option<Measured>,
    /// Settings of the queue at that measurement.
    is_paused: bool,
    hold_bytes: Option<u64>,
}

/// A measurement of one queue in the led partitions of one topic.
#[derive(Clone, Debug)]
pub(crate) struct Measured {
    pub(crate) figures: pb::QueueFigures,
    /// The most that the queue holds of one partition; `None` if it has no hold, or if that is unknown.
    pub(crate) held_bytes: Option<u64>,
}

/// The values of one queue at this broker, over all its topics.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct QueueMeasure {
    pub name: String,
    pub id: u64,
    /// Number of unfinished records; `None` if it is unknown, or if this broker leads none of the queue's partitions.
    pub lag: Option<u64>,
    /// Age of the oldest of them in seconds; `None` like `lag`.
    pub oldest_age_s: Option<u64>,
    /// Numbers of the records that were accepted, have become dead letters, were dropped or discarded, and were removed.
    pub finished: [u64; 4],
}

const OUTCOMES: [&str; 6] = ["accepted", "dead_letter", "dropped", "removed", "discarded", "erased"];
const STATES: [&str; 5] = ["available", "locked", "waiting", "blocked", "dying"];

impl Metrics {
    /// Adds committed changes to the counters.
    pub(crate) fn count(&self, queue: &Queue, tp: TopicPartition, counts: Counts) {
        let mut all = self.0.lock();
        let values = all.entry((queue.id, tp.topic)).or_default();
        values.delivered += counts.delivered;
        values.retried += counts.sent_back;
        let finished =
            [counts.accepted, counts.dead_letters, counts.dropped, counts.removed, counts.discarded, counts.erased];
        values.finished.iter_mut().zip(finished).for_each(|(total, count)| *total += count);
    }

    /// Returns the last measurement of each queue in each of its topics, with the queue's name.
    pub(crate) fn figures(&self, table: &MetadataTable) -> Vec<(String, pb::QueueFigures)> {
        let named = |(pair, values): (&(QueueId, TopicId), &Values)| {
            let (queue, _) = names(table, *pair)?;
            Some((queue.to_owned(), values.measured.as_ref()?.figures))
        };
        self.0.lock().iter().filter_map(named).collect()
    }

    /// Replaces the gauges by `figures`, which name their queue and topic. Forgets the pairs that no longer exist.
    pub(crate) fn show(&self, table: &MetadataTable, figures: Vec<(QueueId, String, Measured)>) {
        let mut all = self.0.lock();
        all.retain(|pair, values| {
            values.measured = None;
            names(table, *pair).is_some()
        });
        for (queue, topic, measured) in figures {
            if let Some((queue, topic)) = table.queue_table().with_id(queue).zip(table.topic_named(&topic)) {
                let values = all.entry((queue.id, topic.id)).or_default();
                values.measured = Some(measured);
                values.is_paused = queue.settings.is_paused;
                values.hold_bytes = queue.bound_in(table, topic).map(|(bytes, _)| bytes);
            }
        }
    }
}

impl Queues {
    /// Returns the values of the queues that this broker has served. They may be a few seconds old.
    pub fn measures(&self) -> Vec<QueueMeasure> {
        self.node.table.with(|table| {
            let all = self.metrics.0.lock();
            let rows: Vec<_> = all.iter().map(|((queue, _), values)| (*queue, values)).collect();
            let measure = |rows: &[(QueueId, &Values)]| {
                let queue = table.queue_table().with_id(rows[0].0)?;
                let led = || rows.iter().map(|row| row.1).filter(|values| values.measured.is_some());
                let [accepted, dead_letters, dropped, removed, discarded, _erased]: [u64; OUTCOMES.len()] =
                    std::array::from_fn(|outcome| rows.iter().map(|row| row.1.finished[outcome]).sum());
                Some(QueueMeasure {
                    name: queue.name.clone(),
                    id: queue.id.0,
                    lag: led().map(|values| Some(values.whole()?.lag)).reduce(|a, b| Some(a? + b?)).flatten(),
                    oldest_age_s: led().map(Values::oldest_age_s).reduce(|a, b| Some(a?.max(b?))).flatten(),
                    finished: [accepted, dead_letters, dropped + discarded, removed],
                })
            };
            rows.chunk_by(|a, b| a.0 == b.0).filter_map(measure).collect()
        })
    }
}

/// Returns the names of a queue and a topic, if the queue reads that topic.
fn names(table: &MetadataTable, (queue, topic): (QueueId, TopicId)) -> Option<(&str, &str)> {
    let queue = table.queue_table().with_id(queue)?;
    let topic = table.topic(topic)?;
    queue.reads(&topic.name).then_some((&queue.name, &topic.name))
}

impl Values {
    /// Returns the figures if they cover every led partition. A sum without one of them would be too low.
    fn whole(&self) -> Option<&pb::QueueFigures> {
        Some(&self.measured.as_ref()?.figures).filter(|figures| figures.unknown_partitions == 0)
    }

    fn oldest_age_s(&self) -> Option<u64> {
        match self.whole()? {
            pb::QueueFigures { lag: 0, .. } => Some(0),
            figures => Some(now().get().saturating_sub(figures.oldest_timestamp?).max(0).unsigned_abs() / 1_000),
        }
    }
}

/// One metric with a series for each queue and topic.
struct Family {
    name: &'static str,
    help: &'static str,
    kind: MetricType,
    unit: Option<Unit>,
    /// The name and the values of a third label, if there is one.
    label: Option<(&'static str, &'static [&'static str])>,
    /// Returns the value for the third label's value with this index; `None` if it is unknown.
    value: fn(&Values, usize) -> Option<u64>,
}

const FAMILIES: [Family; 10] = [
    Family {
        name: "queue_lag",
        help: "Records that a queue has not finished; may be a few seconds old",
        kind: MetricType::Gauge,
        unit: None,
        label: None,
        value: |values, _| Some(values.whole()?.lag),
    },
    Family {
        name: "queue_open",
        help: "Records that a queue has read and not finished, by state",
        kind: MetricType::Gauge,
        unit: None,
        label: Some(("state", &STATES)),
        value: |values, state| {
            let open = values.whole()?.open.as_ref()?;
            Some([open.available, open.locked, open.waiting, open.blocked, open.dying][state].into())
        },
    },
    Family {
        name: "queue_oldest_open",
        help: "Age of the oldest record that a queue has not finished, whether or not it was read",
        kind: MetricType::Gauge,
        unit: Some(Unit::Seconds),
        label: None,
        value: |values, _| values.oldest_age_s(),
    },
    Family {
        name: "queue_stalled_partitions",
        help: "Partitions in which a queue cannot go on",
        kind: MetricType::Gauge,
        unit: None,
        label: None,
        value: |values, _| Some(values.measured.as_ref()?.figures.stalled_partitions.into()),
    },
    Family {
        name: "queue_paused",
        help: "1 if a queue is paused",
        kind: MetricType::Gauge,
        unit: None,
        label: None,
        value: |values, _| values.measured.as_ref().map(|_| values.is_paused.into()),
    },
    Family {
        name: "queue_held",
        help: "Size of the most that a queue keeps from retention in one partition",
        kind: MetricType::Gauge,
        unit: Some(Unit::Bytes),
        label: None,
        value: |values, _| values.measured.as_ref()?.held_bytes,
    },
    Family {
        name: "queue_hold_limit",
        help: "Held size at which a partition refuses producers",
        kind: MetricType::Gauge,
        unit: Some(Unit::Bytes),
        label: None,
        value: |values, _| values.measured.as_ref().and(values.hold_bytes),
    },
    Family {
        name: "queue_retried",
        help: "Dead letters that were sent back to their queue",
        kind: MetricType::Counter,
        unit: None,
        label: None,
        value: |values, _| Some(values.retried),
    },
    Family {
        name: "queue_deliveries",
        help: "Records that a queue has sent to workers, with their repeats",
        kind: MetricType::Counter,
        unit: None,
        label: None,
        value: |values, _| Some(values.delivered),
    },
    Family {
        name: "queue_finished",
        help: "Records that a queue has finished, by outcome",
        kind: MetricType::Counter,
        unit: None,
        label: Some(("outcome", &OUTCOMES)),
        value: |values, outcome| Some(values.finished[outcome]),
    },
];

/// Writes the metrics at each scrape.
#[derive(Debug)]
pub(crate) struct Collected(pub(crate) Weak<Queues>);

impl Collector for Collected {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Some(queues) = self.0.upgrade() else { return Ok(()) };
        let mut rows: Vec<(String, String, Values)> = Vec::new();
        queues.node.table.with(|table| {
            for (pair, values) in queues.metrics.0.lock().iter().take(PAIRS_MAX) {
                rows.extend(names(table, *pair).map(|(queue, topic)| (queue.into(), topic.into(), values.clone())));
            }
        });
        FAMILIES.iter().try_for_each(|family| family.encode(&mut encoder, &rows))?;
        if queues.node.control.leads() { encode_missing(&mut encoder, &queues) } else { Ok(()) }
    }
}

/// Writes for each topic of each queue whether it was deleted. No leader could report that. Deleted ones come first.
fn encode_missing(encoder: &mut DescriptorEncoder<'_>, queues: &Queues) -> fmt::Result {
    let mut rows: Vec<(bool, String, String)> = Vec::new();
    queues.node.table.with(|table| {
        let pairs = || table.queues().flat_map(|queue| queue.topics.keys().map(move |topic| (&queue.name, topic)));
        for is_missing in [true, false] {
            let pairs = pairs().filter(|(_, topic)| table.topic_named(topic).is_none() == is_missing);
            rows.extend(
                pairs.take(PAIRS_MAX - rows.len()).map(|(queue, topic)| (is_missing, queue.clone(), topic.clone())),
            );
        }
    });
    if rows.is_empty() {
        return Ok(());
    }
    let help = "1 if a queue's topic was deleted; only the controller reports it";
    let mut family = encoder.encode_descriptor("queue_topic_missing", help, None, MetricType::Gauge)?;
    rows.iter().try_for_each(|(is_missing, queue, topic)| {
        let labels = [("queue", queue.as_str()), ("topic", topic.as_str())];
        ConstGauge::new(i64::from(*is_missing)).encode(family.encode_family(&labels)?)
    })
}

impl Family {
    fn encode(&self, encoder: &mut DescriptorEncoder<'_>, rows: &[(String, String, Values)]) -> fmt::Result {
        let mut series = Vec::new();
        for (queue, topic, values) in rows {
            for index in 0..self.label.map_or(1, |(_, all)| all.len()) {
                let mut labels = vec![("queue", queue.as_str()), ("topic", topic.as_str())];
                labels.extend(self.label.map(|(name, all)| (name, all[index])));
                series.extend((self.value)(values, index).map(|value| (labels, value)));
            }
        }
        // A metric without values would be written in a form that some readers take for a duplicate name.
        if series.is_empty() {
            return Ok(());
        }
        let mut family = encoder.encode_descriptor(self.name, self.help, self.unit.as_ref(), self.kind)?;
        series.iter().try_for_each(|(labels, value)| match self.kind {
            MetricType::Counter => ConstCounter::new(*value).encode(family.encode_family(labels)?),
            _ => ConstGauge::new(i64::try_from(*value).unwrap_or(i64::MAX)).encode(family.encode_family(labels)?),
        })
    }
}
