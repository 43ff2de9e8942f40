//! One read in progress: its records, its cursor and how far it has come. It merges up to the end of the range if an
//! order is wanted, and then follows if that is wanted.

use flowstone_client::Isolation;
use serde::Serialize;
use tokio::time::Instant;

use super::cursor::Cursor;
use super::feed::{CHECK_INTERVAL, Feed};
use super::flow::{self, Flow};
use super::indexed::Indexed;
use super::lane::Course;
use super::memory::{Memory, READ_BYTES_MIN};
use super::merge::{Merge, with_margin};
use super::range::{Covered, LeftOut, Span};
use super::request::{Order, Output, ReadRequest};
use super::scan::{Scanned, Scanner, Tally};
use super::shelf::{PageStart, Version};
use super::slots::Slot;
use super::topic::Topic;
use super::versions::{ErasureWatch, versions};
use super::windows;
use crate::failure::Failure;

/// Memory for the records that wait in a merge.
const MERGED_BYTES_MAX: usize = 16 << 20;
/// Largest number of offsets in the first window of a partition.
const FIRST_WIDTH_MAX: u64 = 256;

pub(super) struct Reading {
    source: Source,
    feed: Feed,
    scanner: Scanner,
    isolation: Isolation,
    limit: u64,
    follows: bool,
    is_whole: bool,
    /// The version of each partition, if this is a page that shares batches with the pages around it.
    versions: Option<Vec<Version>>,
    erasures: ErasureWatch,
    progress: Progress,
    /// Held until the range is read. Following with a filter does not count as a search.
    search: Option<Slot>,
    pub(super) memory: Memory,
}

enum Source {
    Merge(Merge),
    Flow(Flow),
    Indexed(Box<Indexed>),
}

/// `ReadProgress` of the contract.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(super) struct Progress {
    #[serde(flatten)]
    tally: Tally,
    total: u64,
    matches: u64,
    skipped: u64,
    time: Option<i64>,
    caught_up: bool,
    indexed: bool,
    pub(super) left_out: LeftOut,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) start: Option<String>,
}

/// Why an answer has no more records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Reason {
    End,
    Limit,
    Size,
    Time,
}

/// The texts of taken records, one after the other.
#[derive(Default)]
pub(super) struct Taken {
    pub(super) text: Vec<u8>,
    pub(super) records: u64,
}

impl Reading {
    pub(super) async fn start(
        mut feed: Feed,
        Covered { spans, left_out, stable_ends, erasures }: Covered,
        request: ReadRequest,
        search: Option<Slot>,
        mut memory: Memory,
    ) -> Result<Self, Failure> {
        let (follows, indexed) = (request.follows(), Indexed::start(&feed.topic, &spans, &request).await);
        let ReadRequest { partitions, order, cursor, isolation, limit, scanner, output, .. } = request;
        let is_whole = partitions.is_empty() && cursor.is_none_or(|cursor| cursor.is_whole);
        let total = spans.iter().map(|span| span.offsets.end.abs_diff(span.offsets.start)).sum();
        let filled = spans.iter().filter(|span| !span.offsets.is_empty()).count() as u64;
        if filled > 0 {
            memory.admit().await?;
        }
        if scanner.has_marks {
            feed.mark_aborted(stable_ends)?;
        }
        // A mark of a transaction that was undecided may be outdated by the next page.
        let shares = matches!(output, Output::Page { .. }) && !scanner.has_marks && indexed.is_none() && filled > 0;
        let versions = match &erasures {
            Some(erasures) if shares => versions(&feed.topic, &spans, erasures.clone()).await,
            _ => None,
        };
        let erasures = ErasureWatch::new(&spans, erasures);
        let is_backwards = order == Order::Newest;
        let is_merged = is_backwards || order == Order::Oldest && filled > 1;
        // Without a filter, a partition's share of the limit is mostly enough.
        let share = with_margin(limit / filled.max(1));
        let keeps_passed = versions.is_some() && is_merged && !scanner.is_search();
        let first_fetch = (!is_merged && limit < u64::MAX).then_some(share);
        feed.cover(&spans, Course { is_backwards, keeps_passed, first_fetch });
        let progress = Progress { total, indexed: indexed.is_some(), left_out, ..Progress::default() };
        let source = if let Some(indexed) = indexed.filter(|_| filled > 0) {
            Source::Indexed(Box::new(indexed))
        } else if is_merged {
            let width = if scanner.is_search() { FIRST_WIDTH_MAX } else { share.min(FIRST_WIDTH_MAX) };
            Source::Merge(Merge::new(spans, is_backwards, width, MERGED_BYTES_MAX).limited_to(limit))
        } else {
            Source::Flow(Flow::start(&mut feed, spans, follows, is_whole))
        };
        let mut reading = Self {
            source,
            feed,
            scanner,
            isolation,
            limit,
            follows,
            is_whole,
            versions,
            erasures,
            progress,
            search,
            memory,
        };
        if let Some(start) = reading.page_start() {
            reading.feed.continue_from(&start).await?;
        }
        reading.note_progress();
        Ok(reading)
    }

    /// Moves ready records to `taken`, until it has `records_max`. Returns true if it stopped because the next record
    /// would make the text longer than `bytes_max`. The first record is always taken.
    pub(super) fn take(&mut self, taken: &mut Taken, records_max: u64, bytes_max: usize) -> bool {
        let mut is_full = false;
        while taken.records < records_max && self.progress.matches < self.limit {
            let Some(record) = self.peek() else { break };
            is_full = taken.records > 0 && taken.text.len() + record.text.len() > bytes_max;
            if is_full {
                break;
            }
            if taken.records == 0 && !self.scanner.is_search() {
                // A text that grows is copied again and again.
                let left = self.limit.min(self.progress.total).saturating_sub(self.progress.matches).min(records_max);
                let expected = with_margin(left.saturating_mul(record.text.len() as u64));
                taken.text.reserve(expected.min(bytes_max as u64) as usize);
            }
            taken.text.extend_from_slice(&record.text);
            taken.records += 1;
            self.progress.matches += 1;
            match &mut self.source {
                Source::Merge(merge) => merge.pop(),
                Source::Flow(flow) => flow.pop(),
                Source::Indexed(indexed) => indexed.pop(),
            }
        }
        self.note_progress();
        is_full
    }

    /// Reads a little further, unless a record is ready. Waits for the brokers until `deadline` at the latest.
    /// `taken` is what the caller still holds.
    pub(super) async fn advance(&mut self, deadline: Instant, taken: &Taken) -> Result<(), Failure> {
        // A merge holds the records of a partition until their time has come, which may be hours after their fetch.
        if let Source::Merge(merge) = &mut self.source
            && self.erasures.is_due()
            && Box::pin(self.erasures.look(&self.feed.topic, &merge.rest())).await
        {
            self.feed.fetch_anew(&merge.begin_again());
        }
        if self.peek().is_some() {
            return Ok(());
        }
        self.feed.check()?;
        let deadline = deadline.min(Instant::now() + CHECK_INTERVAL);
        match &mut self.source {
            Source::Merge(merge) if merge.is_finished() => self.flow_on(),
            Source::Indexed(indexed) if indexed.is_finished() => self.flow_on(),
            Source::Indexed(indexed) => self.progress.tally += indexed.advance(&mut self.scanner).await?,
            Source::Merge(merge) => {
                self.progress.tally += windows::advance(merge, &mut self.feed, &mut self.scanner, deadline).await?
            }
            Source::Flow(flow) => {
                let matches_left = self.limit - self.progress.matches;
                self.progress.tally += flow.advance(&mut self.feed, &mut self.scanner, matches_left, deadline).await?
            }
        }
        let found = match &self.source {
            Source::Merge(merge) => merge.memory_bytes(),
            Source::Flow(flow) => flow.memory_bytes(),
            Source::Indexed(indexed) => indexed.memory_bytes(),
        };
        let least = if self.progress.caught_up { 0 } else { READ_BYTES_MIN };
        self.memory.resize(least.max(self.feed.memory_bytes() + found + taken.text.len()))
    }

    /// Follows from where the range has ended.
    fn flow_on(&mut self) {
        let spans = self.positions().into_iter().map(|(partition, offset)| Span { partition, offsets: offset..offset });
        self.source = Source::Flow(Flow::start(&mut self.feed, spans.collect(), self.follows, self.is_whole));
    }

    /// Leaves fetched batches to the page that begins at the cursor. No further record may be read.
    pub(super) async fn leave_to_next_page(&mut self) {
        if let Some(next) = self.page_start() {
            self.feed.leave_to(next).await;
        }
    }

    /// Describes a page that begins at the cursor; `None` if it has no use for batches of an earlier one.
    fn page_start(&self) -> Option<PageStart> {
        let versions = self.versions.clone().filter(|_| !self.progress.caught_up)?;
        Some(PageStart { topic_id: self.feed.topic.id.clone(), positions: self.positions(), versions })
    }

    /// Passes over all but the newest `kept` records, and follows from there.
    pub(super) async fn skip_ahead(&mut self, kept: u64) -> Result<(), Failure> {
        let positions = self.positions();
        let (spans, skipped) = flow::skip_ahead(&mut self.feed, &positions, self.isolation, kept).await?;
        self.source = Source::Flow(Flow::start(&mut self.feed, spans, self.follows, self.is_whole));
        self.progress.skipped += skipped;
        Ok(())
    }

    /// Returns why no further record will come; `None` if one may.
    pub(super) fn ending(&self) -> Option<Reason> {
        if self.progress.caught_up && !self.follows {
            return Some(Reason::End);
        }
        (self.progress.matches == self.limit).then_some(Reason::Limit)
    }

    /// Returns whether the range is read, as it was at the start.
    pub(super) fn is_caught_up(&self) -> bool {
        self.progress.caught_up
    }

    pub(super) fn has_marks(&self) -> bool {
        self.scanner.has_marks
    }

    /// Returns the progress as of the last [`Self::take`].
    pub(super) fn progress(&self) -> Progress {
        self.progress.clone()
    }

    /// Returns the cursor behind the records that were taken.
    pub(super) fn cursor(&self) -> String {
        let Topic { name, id, .. } = &self.feed.topic;
        Cursor { topic: name.clone(), topic_id: id.clone(), is_whole: self.is_whole, positions: self.positions() }
            .to_string()
    }

    fn positions(&self) -> Vec<(i32, i64)> {
        match &self.source {
            Source::Merge(merge) => merge.positions().collect(),
            Source::Flow(flow) => flow.positions().collect(),
            Source::Indexed(indexed) => indexed.positions().collect(),
        }
    }

    fn peek(&self) -> Option<&Scanned> {
        match &self.source {
            Source::Merge(merge) => merge.peek(),
            Source::Flow(flow) => flow.peek(),
            Source::Indexed(indexed) => indexed.peek(),
        }
    }

    fn note_progress(&mut self) {
        let (time, caught_up) = match &self.source {
            Source::Merge(merge) => (merge.time(), merge.is_finished()),
            Source::Flow(flow) => (flow.time(), self.progress.caught_up || flow.is_caught_up()),
            Source::Indexed(indexed) => (indexed.time(), indexed.is_finished()),
        };
        (self.progress.time, self.progress.caught_up) = (time.or(self.progress.time), caught_up);
        self.search.take_if(|_| caught_up);
    }
}

impl Taken {
    /// Starts a text in which a JSON array of records follows `before`.
    pub(super) fn after(before: &str) -> Self {
        Self { text: before.into(), records: 0 }
    }

    /// Ends the array that follows `before`, and returns the text.
    pub(super) fn into_array_after(mut self, before: &str) -> Vec<u8> {
        match self.text.get_mut(before.len()) {
            Some(comma) => *comma = b'[',
            None => self.text.push(b'['),
        }
        self.text.push(b']');
        self.text
    }
}
