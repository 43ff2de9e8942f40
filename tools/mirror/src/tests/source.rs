//! A model of a source that behaves as Kafka does.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use flowstone_coordination::metadata::lineage::Lineage;
use flowstone_protocol::batch::stamped_prefix;
use flowstone_protocol::control::encode_marker;
use flowstone_protocol::record::cleaning::{Cleaned, Horizon, clean};
use flowstone_protocol::record::records;
use flowstone_protocol::{
    BatchHeader, BrokerId, Compression, LeaderEpoch, Marker, Offset, PartitionId, ProducerEpoch, ProducerId,
    RecordBatchBuilder, Sequence, Timestamp, TopicId,
};

use crate::differences::Differences;
use crate::requests::{Checked, Listing};
use crate::source::{
    Broker, Cluster, EpochEnd, ErrorKind, Fetched, Group, GroupOffset, Partition, Result, Setting, SourceError, Topic,
};

#[derive(Clone, Debug, Default)]
pub(super) struct Log {
    /// Each with its first offset and the one after its last.
    pub(super) batches: Vec<(i64, i64, Bytes)>,
    pub(super) start: i64,
    pub(super) end: i64,
    pub(super) epoch: i32,
    /// Where each epoch after the first begins.
    epochs: Vec<(i32, i64)>,
    /// The first offset of each producer's open transaction.
    open: BTreeMap<i64, i64>,
    /// Producer, first offset and the marker's offset.
    aborted: Vec<(i64, i64, i64)>,
}

impl Log {
    pub(super) fn push(&mut self, batch: &[u8]) {
        let prefix = stamped_prefix(batch, Offset::new(self.end), LeaderEpoch::new(self.epoch));
        let next = self.end + BatchHeader::parse(batch).unwrap().offsets();
        self.batches.push((self.end, next, [&prefix[..], &batch[16..]].concat().into()));
        self.end = next;
    }

    fn push_records(&mut self, mut batch: RecordBatchBuilder, records: usize, bytes: usize) {
        for _ in 0..records {
            let mut value = format!("{} of epoch {}", self.end, self.epoch).into_bytes();
            value.resize(value.len().max(bytes), b' ');
            batch.append(Timestamp::new(1), Some(b"key"), Some(&value), []).unwrap();
        }
        self.push(&batch.build());
    }

    /// Appends one batch of records with at least `bytes` each.
    pub(super) fn write_sized(&mut self, records: usize, bytes: usize) {
        self.push_records(RecordBatchBuilder::new(Compression::None), records, bytes);
    }

    pub(super) fn write(&mut self, records: usize) {
        self.write_sized(records, 0);
    }

    /// Appends one batch of these keys and values.
    pub(super) fn put(&mut self, records: &[(&str, Option<&str>)]) {
        let mut batch = RecordBatchBuilder::new(Compression::None);
        for (key, value) in records {
            batch.append(Timestamp::new(1), Some(key.as_bytes()), value.map(str::as_bytes), []).unwrap();
        }
        self.push(&batch.build());
    }

    /// Keeps only the last record of each key, and no tombstone.
    pub(super) fn compact_keys(&mut self) {
        let all = self.batches.iter().flat_map(|(.., batch)| records(batch.clone(), 1 << 20).unwrap().flatten());
        let last: BTreeMap<_, _> = all.map(|record| (record.key, record.value.map(|_| record.offset))).collect();
        self.batches.retain_mut(|(.., batch)| {
            let cleaned =
                clean(batch, 1 << 20, Horizon::Untouched, |it| last.values().any(|at| *at == Some(it.offset)));
            if let Ok(Cleaned::Changed(thinned)) = &cleaned {
                *batch = thinned.clone();
            }
            cleaned != Ok(Cleaned::Nothing)
        });
    }

    pub(super) fn write_in_transaction(&mut self, producer: i64, records: usize) {
        self.open.entry(producer).or_insert(self.end);
        let batch = RecordBatchBuilder::new(Compression::None);
        let batch = batch.producer(ProducerId::new(producer), ProducerEpoch::new(0), Sequence::new(0));
        self.push_records(batch.transactional(), records, 0);
    }

    pub(super) fn end_transaction(&mut self, producer: i64, commit: bool) {
        if let Some(first) = self.open.remove(&producer).filter(|_| !commit) {
            self.aborted.push((producer, first, self.end));
        }
        let (producer_id, producer_epoch) = (ProducerId::new(producer), ProducerEpoch::new(0));
        let marker =
            Marker { producer_id, producer_epoch, number: None, commit, coordinator_epoch: LeaderEpoch::new(0) };
        self.push(&encode_marker(&marker, Timestamp::new(1)));
    }

    pub(super) fn elect(&mut self) {
        self.epoch += 1;
        self.epochs.push((self.epoch, self.end));
    }

    /// Elects a leader that has only the records before `offset`.
    pub(super) fn lose_from(&mut self, offset: i64) {
        self.batches.retain(|(base, ..)| *base < offset);
        self.epochs.retain(|(_, begins)| *begins < offset);
        self.end = offset;
        self.elect();
    }

    pub(super) fn trim(&mut self, offset: i64) {
        self.batches.retain(|(_, next, _)| *next > offset);
        self.start = offset;
    }

    /// Removes the batch that begins at `offset`, as compaction does.
    pub(super) fn compact(&mut self, offset: i64) {
        self.batches.retain(|(base, ..)| *base != offset);
    }

    pub(super) fn stable(&self) -> i64 {
        self.open.values().copied().min().unwrap_or(self.end)
    }

    /// Returns the batches that a mirror must have.
    pub(super) fn committed(&self) -> Vec<Bytes> {
        let is_aborted = |base: i64, batch: &Bytes| {
            let producer = BatchHeader::parse(batch).unwrap().producer_id.get();
            self.aborted.iter().any(|(id, first, marker)| *id == producer && (*first..*marker).contains(&base))
        };
        let kept = self.batches.iter().filter(|(base, _, batch)| *base < self.stable() && !is_aborted(*base, batch));
        kept.map(|(.., batch)| batch.clone()).collect()
    }

    pub(super) fn check(&self, epoch: LeaderEpoch) -> Checked {
        let epoch_end = (0..=self.epoch).contains(&epoch.get()).then(|| {
            let later = self.epochs.partition_point(|(known, _)| *known <= epoch.get());
            let known = later.checked_sub(1).map_or(0, |at| self.epochs[at].0);
            let end = self.epochs.get(later).map_or(self.end, |(_, begins)| *begins);
            EpochEnd { epoch: LeaderEpoch::new(known), end: Offset::new(end.max(self.start)) }
        });
        Checked { epoch_end, log_start: Offset::new(self.start), high_watermark: Offset::new(self.end) }
    }

    /// Cuts the last batch off at `bytes_max`, unless it is the first of the whole answer.
    pub(super) fn fetch(&self, offset: i64, bytes_max: usize, is_first: bool) -> Result<Fetched> {
        if !(self.start..=self.end).contains(&offset) {
            return Err(error(ErrorKind::OutOfRange));
        }
        let mut records = Vec::new();
        let from = self.batches.partition_point(|(_, next, _)| *next <= offset);
        for (.., batch) in self.batches[from..].iter().take_while(|(base, ..)| *base < self.stable()) {
            let space =
                if records.is_empty() && is_first { batch.len() } else { bytes_max.saturating_sub(records.len()) };
            records.extend_from_slice(&batch[..batch.len().min(space)]);
            if space < batch.len() {
                break;
            }
        }
        let aborted = self.aborted.iter().filter(|(.., marker)| *marker >= offset);
        let mut aborted: Vec<_> = aborted.map(|(id, first, _)| (ProducerId::new(*id), Offset::new(*first))).collect();
        aborted.sort_by_key(|(_, first)| *first);
        let [log_start, last_stable, high_watermark] = [self.start, self.stable(), self.end].map(Offset::new);
        Ok(Fetched { log_start, last_stable, high_watermark, aborted, records: records.into() })
    }
}

#[derive(Clone, Debug)]
pub(super) struct SourceTopic {
    pub(super) id: TopicId,
    pub(super) settings: BTreeMap<&'static str, String>,
    pub(super) logs: Vec<Log>,
}

#[derive(Debug, Default)]
pub(super) struct Source {
    pub(super) cluster: String,
    pub(super) lineage: Option<Lineage>,
    pub(super) lacks_controller: bool,
    pub(super) is_too_old: bool,
    /// The answer to a comparison of the two clusters.
    pub(super) differences: Differences,
    pub(super) topics: BTreeMap<String, SourceTopic>,
    /// By group and topic, for partition 0.
    pub(super) offsets: BTreeMap<(&'static str, &'static str), i64>,
    created: u128,
}

pub(super) fn error(kind: ErrorKind) -> SourceError {
    SourceError { kind, message: format!("the source says {kind:?}") }
}

impl Source {
    pub(super) fn create(&mut self, name: &str, partitions: usize) -> &mut SourceTopic {
        self.created += 1;
        let (id, logs) = (TopicId::new(self.created), vec![Log::default(); partitions]);
        self.topics.insert(name.to_owned(), SourceTopic { id, settings: BTreeMap::new(), logs });
        self.topic(name)
    }

    pub(super) fn topic(&mut self, name: &str) -> &mut SourceTopic {
        self.topics.get_mut(name).unwrap()
    }

    pub(super) fn list(&self) -> Listing {
        let id: Arc<str> = self.cluster.as_str().into();
        let broker = Broker { id: BrokerId::new(1), address: "source".into(), cluster: id.clone() };
        let topics = self.topics.iter().map(|(name, topic)| {
            let name: Arc<str> = name.as_str().into();
            let partitions = (0..).zip(&topic.logs).map(|(index, log)| Partition {
                topic: name.clone(),
                topic_id: topic.id,
                index: PartitionId::new(index),
                leader: Some(broker.clone()),
                leader_epoch: LeaderEpoch::new(log.epoch),
            });
            Topic { partitions: partitions.collect(), name, id: topic.id }
        });
        let setting =
            |(name, value): (&&str, &String)| Setting { name: (*name).into(), value: value.clone(), is_own: true };
        let settings = self.topics.values().map(|topic| Ok(topic.settings.iter().map(setting).collect())).collect();
        Listing {
            cluster: Cluster { topics: topics.collect(), id, brokers: vec![broker] },
            settings,
            hidden: Vec::new(),
            lineage: if self.lacks_controller { Err(error(ErrorKind::Outdated)) } else { Ok(self.lineage.clone()) },
        }
    }

    pub(super) fn groups(&self) -> Vec<Group> {
        let group = |((group, topic), offset): (&(&str, &str), &i64)| {
            let (topic, partition, offset) = ((*topic).to_owned(), PartitionId::new(0), Offset::new(*offset));
            Group {
                name: (*group).to_owned(),
                offsets: vec![GroupOffset { topic, partition, offset, metadata: String::new() }],
                queue: None,
            }
        };
        self.offsets.iter().map(group).collect()
    }

    pub(super) fn log(&self, partition: &Partition) -> Result<&Log> {
        let topic = self.topics.get(&*partition.topic).filter(|topic| topic.id == partition.topic_id);
        let logs = &topic.ok_or(error(ErrorKind::TopicGone))?.logs;
        let log = logs.get(partition.index.get() as usize).ok_or(error(ErrorKind::Outdated))?;
        if log.epoch == partition.leader_epoch.get() { Ok(log) } else { Err(error(ErrorKind::Outdated)) }
    }
}
