//! [`Transcript`]: every batch that a partition has ever committed, as an ideal `read_committed` reader sees it.
//! Retention and compaction do not change it. Mirrors and key indexes are judged by it.

use std::collections::BTreeMap;
use std::time::Duration;

use flowstone_protocol::control::decode_marker;
use flowstone_protocol::{BatchHeader, ControlType, Offset, ProducerId, TopicPartition, WritersState};
use flowstone_storage::LogStart;
use flowstone_storage::checkpoint::CREATION_INDEX;

use crate::machine::{CommittedBody, CommittedEntry};
use crate::names::Kind;

/// What a batch is to a `read_committed` reader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fate {
    Visible,
    Undecided,
    Aborted,
    Marker,
    Empty,
}

/// A committed batch that takes offsets.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Committed {
    index: u64,
    pub(crate) header: BatchHeader,
    /// When a replica first applied it.
    pub(crate) at: Duration,
    pub(crate) fate: Fate,
    /// The last entry before it that says who may append.
    pub(crate) writers: Option<WritersState>,
}

#[derive(Debug, Default)]
pub(crate) struct Transcript {
    pub(crate) batches: Vec<Committed>,
    /// The batches as they were before each forced recovery.
    pub(crate) before_recoveries: Vec<Vec<Committed>>,
    /// Whether an entry is missing, because every replica crashed right after applying it. Nothing is judged then.
    pub(crate) has_gap: bool,
    /// Number of entries so far.
    entries: u64,
    writers: Vec<(u64, WritersState)>,
    starts: Vec<(Duration, Offset)>,
    /// The places in `batches` of each open transaction.
    open: BTreeMap<ProducerId, Vec<usize>>,
}

impl Transcript {
    fn last_index(&self) -> u64 {
        CREATION_INDEX.get() + self.entries
    }

    fn note(&mut self, entry: &CommittedEntry, at: Duration) {
        let (index, header) = (entry.index.get(), entry.header);
        if index <= self.last_index() {
            return;
        }
        self.has_gap |= index > self.last_index() + 1;
        self.entries = index - CREATION_INDEX.get();
        let fate = match &entry.body {
            CommittedBody::Control(ctype, payload) => {
                match ctype {
                    ControlType::LogStart => self.starts.extend(LogStart::decode(payload).map(|it| (at, it.offset))),
                    ControlType::Writers => self.writers.extend(WritersState::decode(payload).map(|it| (index, it))),
                    _ => {}
                }
                Fate::Empty
            }
            CommittedBody::Records(batch) if let Ok(marker) = decode_marker(batch) => {
                for place in self.open.remove(&header.producer_id).unwrap_or_default() {
                    self.batches[place].fate = if marker.commit { Fate::Visible } else { Fate::Aborted };
                }
                Fate::Marker
            }
            _ if header.data_records() == 0 => Fate::Empty,
            _ if header.attributes.is_transactional() => {
                self.open.entry(header.producer_id).or_default().push(self.batches.len());
                Fate::Undecided
            }
            _ => Fate::Visible,
        };
        let writers = self.writers.last().map(|(_, state)| *state);
        self.batches.extend(header.takes_offsets().then_some(Committed { index, header, at, fate, writers }));
    }

    /// Returns the high watermark.
    pub(crate) fn end(&self) -> Offset {
        self.end_before(Duration::MAX)
    }

    /// Returns the end of the batches that were committed before `time`.
    pub(crate) fn end_before(&self, time: Duration) -> Offset {
        let before = &self.batches[..self.batches.partition_point(|batch| batch.at < time)];
        before.last().map_or(Offset::ZERO, |batch| batch.header.next_offset())
    }

    /// Returns the last stable offset.
    pub(crate) fn stable(&self) -> Offset {
        let firsts = self.open.values().map(|places| self.batches[places[0]].header.base_offset);
        firsts.min().unwrap_or_else(|| self.end())
    }

    /// Returns the highest log start that was committed until `time`.
    pub(crate) fn start_at(&self, time: Duration) -> Offset {
        self.starts.iter().filter(|(at, _)| *at <= time).map(|(_, start)| *start).max().unwrap_or_default()
    }
}

/// The transcripts of the partitions of user topics.
#[derive(Debug, Default)]
pub(crate) struct Transcripts {
    all: BTreeMap<TopicPartition, Transcript>,
    empty: Transcript,
}

impl Transcripts {
    pub(crate) fn of(&self, tp: TopicPartition) -> &Transcript {
        self.all.get(&tp).unwrap_or(&self.empty)
    }

    /// Records that a replica has applied `entry`.
    pub(crate) fn note(&mut self, tp: TopicPartition, entry: &CommittedEntry, now: Duration) {
        if !matches!(Kind::of(tp.topic), Kind::Metadata | Kind::Transactions | Kind::Groups) {
            self.all.entry(tp).or_default().note(entry, now);
        }
    }

    /// Records that a partition without transactions has lost its entries after `index`. A log that continues a backup
    /// skips the next index.
    pub(crate) fn recovered(&mut self, tp: TopicPartition, index: u64, is_from_backup: bool) {
        let Some(it) = self.all.get_mut(&tp) else { return };
        it.before_recoveries.push(it.batches.clone());
        it.batches.retain(|batch| batch.index <= index);
        it.writers.retain(|(at, _)| *at <= index);
        it.has_gap |= it.last_index() < index;
        it.entries = index.saturating_sub(CREATION_INDEX.get()) + u64::from(is_from_backup);
    }
}
