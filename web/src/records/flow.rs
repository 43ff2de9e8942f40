//! Reads all partitions at once, and passes records on as they arrive. It can follow a topic without an end.

use std::collections::VecDeque;
use std::time::Duration;

use flowstone_client::{Isolation, OffsetSpec};
use tokio::time::Instant;

use super::feed::Feed;
use super::range::{Span, readable_end};
use super::scan::{Scanned, Scanner, Tally};
use crate::failure::Failure;

/// Time between two looks for new partitions.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Flow {
    /// What is left to scan, in ascending order of partitions. When following, a start moves beyond its end.
    spans: Vec<Span>,
    follows: bool,
    /// When to look for new partitions; `None` if the reader does not want them.
    look_at: Option<Instant>,
    /// Wanted records of the last slice, whose partition has the index `current` in `spans`.
    found: VecDeque<Scanned>,
    current: usize,
    /// Timestamp of the last scanned record.
    time: Option<i64>,
}

impl Flow {
    pub(super) fn start(feed: &mut Feed, spans: Vec<Span>, follows: bool, is_whole: bool) -> Self {
        for Span { partition, offsets } in &spans {
            feed.start(*partition, offsets.start..if follows { i64::MAX } else { offsets.end });
        }
        let look_at = (follows && is_whole).then(|| Instant::now() + LOOK_INTERVAL);
        Self { spans, follows, look_at, found: VecDeque::new(), current: 0, time: None }
    }

    pub(super) fn peek(&self) -> Option<&Scanned> {
        self.found.front()
    }

    pub(super) fn pop(&mut self) {
        self.found.pop_front();
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.found.iter().map(Scanned::memory_bytes).sum()
    }

    pub(super) fn time(&self) -> Option<i64> {
        self.time
    }

    /// Returns whether all records that the spans had at the start were taken.
    pub(super) fn is_caught_up(&self) -> bool {
        self.positions().zip(&self.spans).all(|((_, offset), span)| offset >= span.offsets.end)
    }

    /// Returns each partition with the offset of its first record that was not taken.
    pub(super) fn positions(&self) -> impl Iterator<Item = (i32, i64)> {
        self.spans.iter().enumerate().map(|(index, span)| match self.peek() {
            Some(record) if index == self.current => (span.partition, record.offset),
            _ => (span.partition, span.offsets.start),
        })
    }

    /// Scans the next slice, or waits for one until `deadline` at the latest. All found records must have been taken.
    /// The read ends after `matches_left` further ones.
    pub(super) async fn advance(
        &mut self,
        feed: &mut Feed,
        scanner: &mut Scanner,
        matches_left: u64,
        deadline: Instant,
    ) -> Result<Tally, Failure> {
        if self.look_at.is_some_and(|at| at <= Instant::now()) {
            self.look_at = Some(Instant::now() + LOOK_INTERVAL);
            for partition in feed.topic.partitions().await?.into_iter().skip(self.spans.len()) {
                feed.start(partition, 0..i64::MAX);
                self.spans.push(Span { partition, offsets: 0..0 });
            }
        }
        let mut tally = Tally::default();
        let Some(slice) = feed.next(deadline).await? else { return Ok(tally) };
        scanner.load_schemas(|decoder, parts| slice.note(decoder, parts)).await?;
        self.current = self.spans.partition_point(|span| span.partition < slice.partition());
        let span = &mut self.spans[self.current];
        let end = if self.follows { i64::MAX } else { span.offsets.end };
        for record in slice.records() {
            // The one record beyond the limit is never taken. It gives the position.
            if self.found.len() as u64 > matches_left {
                break;
            }
            let scanned = scanner.scan(record.into(), slice.mark_of(record));
            tally += scanned.tally;
            self.time = Some(scanned.timestamp);
            if !scanned.text.is_empty() {
                self.found.push_back(scanned);
            }
        }
        span.offsets.start = slice.next_offset().min(end);
        Ok(tally)
    }
}

/// Moves each position forward, so that the partitions together have about `kept` records left, and each at least its
/// last one. Returns the spans that are left, and the number of offsets that were passed over.
pub(super) async fn skip_ahead(
    feed: &mut Feed,
    positions: &[(i32, i64)],
    isolation: Isolation,
    kept: u64,
) -> Result<(Vec<Span>, u64), Failure> {
    let partitions: Vec<_> = positions.iter().map(|(partition, _)| *partition).collect();
    let share = (kept / positions.len() as u64).max(1);
    let logs = feed.topic.look_up(&partitions, OffsetSpec::FromEnd(share)).await?;
    let (mut spans, mut skipped) = (Vec::new(), 0);
    for (&(partition, offset), log) in positions.iter().zip(logs) {
        let start = log.offset.min(readable_end(&log, isolation)).max(offset);
        skipped += start.abs_diff(offset);
        // What the feed has kept would otherwise stay for as long as the stream does.
        feed.stop(partition, start..start);
        spans.push(Span { partition, offsets: start..start });
    }
    Ok((spans, skipped))
}
