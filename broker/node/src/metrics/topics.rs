//! Counts the records and bytes that clients write to and read from each topic on this broker.
//!
//! A partition looks its topic's counters up once, at its first batch. After that a batch costs two atomic additions
//! here, and two in the counters of its partition.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use flowstone_coordination::coordinator::Published;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::{BatchHeader, TopicId};
use flowstone_replication::ReadBytes;
use parking_lot::Mutex;

/// Maximum number of topics with series of their own in `/metrics`. The first that clients use get them.
const OWN_SERIES_MAX: usize = 1_000;

/// Numbers of records, and sizes of their batches as stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    pub bytes_in: u64,
    pub records_in: u64,
    pub bytes_out: u64,
    pub records_out: u64,
}

impl Traffic {
    fn add(&mut self, other: Self) {
        self.bytes_in += other.bytes_in;
        self.records_in += other.records_in;
        self.bytes_out += other.bytes_out;
        self.records_out += other.records_out;
    }
}

/// The counters of one topic, which its partitions on this broker share.
#[derive(Debug, Default)]
pub(crate) struct TopicCounters {
    bytes_in: AtomicU64,
    records_in: AtomicU64,
    bytes_out: AtomicU64,
    records_out: AtomicU64,
}

impl TopicCounters {
    pub(crate) fn count_written(&self, bytes: usize, records: u64) {
        self.bytes_in.fetch_add(bytes as u64, Ordering::Relaxed);
        self.records_in.fetch_add(records, Ordering::Relaxed);
    }

    /// Counts verified batches that a client gets.
    pub(crate) fn count_read(&self, batches: &ReadBytes) {
        let mut records = 0;
        for chunk in &batches.chunks {
            let mut rest = &chunk[..];
            while let Ok(header) = BatchHeader::parse(rest) {
                records += header.data_records();
                rest = rest.get(header.total_bytes()..).unwrap_or_default();
            }
        }
        self.count_sent(batches.len(), records);
    }

    pub(crate) fn count_sent(&self, bytes: usize, records: u64) {
        self.bytes_out.fetch_add(bytes as u64, Ordering::Relaxed);
        self.records_out.fetch_add(records, Ordering::Relaxed);
    }

    fn get(&self) -> Traffic {
        Traffic {
            bytes_in: self.bytes_in.load(Ordering::Relaxed),
            records_in: self.records_in.load(Ordering::Relaxed),
            bytes_out: self.bytes_out.load(Ordering::Relaxed),
            records_out: self.records_out.load(Ordering::Relaxed),
        }
    }
}

/// What clients have written to and read from one topic since the broker started.
#[derive(Debug)]
pub struct TopicTraffic {
    pub id: TopicId,
    pub name: Arc<str>,
    pub traffic: Traffic,
}

#[derive(Debug)]
struct Counted {
    name: Arc<str>,
    counters: Arc<TopicCounters>,
    /// Whether the topic has series of its own. This never changes, because the sum of the others must not fall.
    is_shown: bool,
}

#[derive(Debug, Default)]
struct Registry {
    topics: HashMap<TopicId, Counted>,
    /// Number of `topics` with series of their own.
    shown: usize,
    /// Traffic of the deleted topics that had no series of their own.
    deleted: Traffic,
    /// Number of `topics` at which the next new one removes the deleted ones, in case nothing else does.
    prune_at: usize,
}

impl Registry {
    fn counters(&mut self, id: TopicId, name: &Arc<str>, exists: impl Fn(TopicId) -> bool) -> Arc<TopicCounters> {
        if self.topics.len() >= self.prune_at {
            self.prune(exists);
        }
        let counted = self.topics.entry(id).or_insert_with(|| {
            let is_shown = self.shown < OWN_SERIES_MAX;
            self.shown += usize::from(is_shown);
            Counted { name: Arc::clone(name), counters: Arc::default(), is_shown }
        });
        Arc::clone(&counted.counters)
    }

    fn prune(&mut self, exists: impl Fn(TopicId) -> bool) {
        for (_, counted) in self.topics.extract_if(|id, _| !exists(*id)) {
            match counted.is_shown {
                true => self.shown -= 1,
                false => self.deleted.add(counted.counters.get()),
            }
        }
        self.prune_at = 2 * self.topics.len();
    }

    fn series(&self) -> (Vec<(Arc<str>, Traffic)>, Traffic) {
        let (mut shown, mut others) = (Vec::new(), self.deleted);
        for counted in self.topics.values() {
            match counted.is_shown {
                true => shown.push((Arc::clone(&counted.name), counted.counters.get())),
                false => others.add(counted.counters.get()),
            }
        }
        shown.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        (shown, others)
    }
}

/// The counters of all topics that clients have used on this broker. Its lock is taken before that of the metadata.
#[derive(Debug, Default)]
pub struct TopicMetrics(Mutex<Registry>);

impl TopicMetrics {
    pub(crate) fn counters(
        &self,
        id: TopicId,
        name: &Arc<str>,
        table: &Published<MetadataTable>,
    ) -> Arc<TopicCounters> {
        self.0.lock().counters(id, name, exists_in(table))
    }

    /// Returns the traffic of each topic that still exists in `table`.
    pub fn all(&self, table: &Published<MetadataTable>) -> Vec<TopicTraffic> {
        let mut registry = self.0.lock();
        registry.prune(exists_in(table));
        let topics = registry.topics.iter();
        topics
            .map(|(id, it)| TopicTraffic { id: *id, name: Arc::clone(&it.name), traffic: it.counters.get() })
            .collect()
    }

    /// Returns the topics with series of their own, sorted by name, and the sum of all others.
    pub(super) fn series(&self, table: &Published<MetadataTable>) -> (Vec<(Arc<str>, Traffic)>, Traffic) {
        let mut registry = self.0.lock();
        registry.prune(exists_in(table));
        registry.series()
    }
}

fn exists_in(table: &Published<MetadataTable>) -> impl Fn(TopicId) -> bool {
    |id| table.with(|table| table.topic(id).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topics_beyond_the_limit_are_summed_and_their_sum_never_falls() {
        let mut registry = Registry::default();
        let write = |registry: &mut Registry, id: usize| {
            registry.counters(TopicId::new(id as u128), &id.to_string().into(), |_| true).count_written(10, 1);
        };
        let series = |registry: &Registry| (registry.series().0.len(), registry.series().1.records_in);
        (1..=OWN_SERIES_MAX + 2).for_each(|id| write(&mut registry, id));
        assert_eq!(series(&registry), (OWN_SERIES_MAX, 2));
        registry.prune(|id| ![1, OWN_SERIES_MAX as u128 + 1].map(TopicId::new).contains(&id));
        assert_eq!(series(&registry), (OWN_SERIES_MAX - 1, 2));
        write(&mut registry, OWN_SERIES_MAX + 2);
        write(&mut registry, OWN_SERIES_MAX + 3);
        assert_eq!(series(&registry), (OWN_SERIES_MAX, 3), "the new topic takes the free place");
    }
}
