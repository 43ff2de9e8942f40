//! Reads one partition on both sides, and hands equal ranges of offsets to the [`Merge`].

use std::collections::BTreeSet;
use std::ops::Range;

use super::checksum::Sums;
use super::feed::Feed;
use super::merge::{Merge, Which};
use super::meter::Meter;
use crate::calls::Known;
use crate::facts::{Item, Log};
use crate::report::Found;

/// Number of keys that a partition's merge keeps, in about 13 MiB. With more, the logs are read again for the others.
const KEYS_MAX: usize = 450_000;
/// Number of offsets that [`read_both_ends`] reads at each end of a log.
const OFFSETS_AT_AN_END: i64 = 100;

/// One partition of both sides, and what its comparison has found.
pub(super) struct Pair {
    pub(super) item: Item,
    pub(super) logs: [Log; 2],
    pub(super) records: u64,
    pub(super) found: Vec<Found>,
}

impl Pair {
    /// Returns the offsets that both sides can read.
    pub(super) fn shared(&self) -> Range<i64> {
        let [a, b] = self.logs;
        let start = a.start.max(b.start);
        start..a.stable.min(b.stable).max(start)
    }

    /// Cuts the offsets without records off the log that begins earlier, and off the one that ends later.
    pub(super) async fn level(&mut self, feeds: &mut [Feed<'_>; 2]) {
        for (side, feed) in feeds.iter_mut().enumerate() {
            let other = self.logs[1 - side];
            let log = &mut self.logs[side];

            let begins_earlier = log.start < other.start && other.start <= log.stable;
            if begins_earlier && is_empty(feed, log.start..other.start).await {
                log.start = other.start;
            }

            let is_longer = log.stable == log.end && (log.start..log.end).contains(&other.end);
            if is_longer && is_empty(feed, other.end..log.end).await {
                log.stable = other.end;
                log.end = other.end;
            }
        }
    }

    /// Compares the shared offsets. `erased` are the erasures that both sides have.
    pub(super) async fn compare(
        &mut self,
        feeds: &mut [Feed<'_>; 2],
        erased: &BTreeSet<(u32, i64)>,
        meter: &Meter<'_>,
    ) -> Known<()> {
        let mut merge = Merge::new(self.logs.map(|log| log.is_compacted), erased, KEYS_MAX);
        let passes = async {
            loop {
                walk(feeds, self.shared(), &mut merge, meter).await?;
                for (side, feed) in Which::BOTH.into_iter().zip(feeds.iter_mut()) {
                    search(feed, side, self.shared().end, &mut merge).await?;
                }
                if !merge.end_pass() {
                    return Known::Ok(());
                }
            }
        };
        let ended = passes.await;

        // What was found before a failure still counts.
        self.records = merge.records;
        self.found = merge.found();
        ended
    }
}

/// Returns those `erasures` that would remove no record of `log`, not even a tombstone.
pub(super) async fn without_records(
    feed: &mut Feed<'_>,
    log: Log,
    mut erasures: BTreeSet<(u32, i64)>,
) -> Known<BTreeSet<(u32, i64)>> {
    erasures.retain(|(_, end)| *end <= log.stable);
    let mut offsets = log.start..erasures.iter().map(|(_, end)| *end).max().unwrap_or(0);
    while !offsets.is_empty() && !erasures.is_empty() {
        let sums = feed.read(offsets.clone(), true).await?;
        for record in &sums.records {
            let Some(key) = record.key else { continue };
            let mark = key as u32;
            while let Some(&covering) = erasures.range((mark, record.offset + 1)..=(mark, i64::MAX)).next() {
                erasures.remove(&covering);
            }
        }
        offsets.start = sums.next;
    }
    Ok(erasures)
}

/// Reads the first and the last offsets of `log`, so that the feed learns which schemas their records name.
pub(super) async fn read_both_ends(feed: &mut Feed<'_>, log: Log) -> Known<()> {
    let first = log.start..log.stable.min(log.start.saturating_add(OFFSETS_AT_AN_END));
    let last = first.end.max(log.stable.saturating_sub(OFFSETS_AT_AN_END))..log.stable;
    for mut offsets in [first, last] {
        while !offsets.is_empty() {
            offsets.start = match feed.read(offsets.clone(), false).await {
                Ok(sums) => sums.next,
                Err(why) => later_start(feed, offsets.start, why).await?,
            };
        }
    }
    Ok(())
}

/// Returns whether `offsets` are known to have no committed record.
async fn is_empty(feed: &mut Feed<'_>, mut offsets: Range<i64>) -> bool {
    while !offsets.is_empty() {
        match feed.read(offsets.clone(), false).await {
            Ok(sums) if sums.records.is_empty() => offsets.start = sums.next,
            _ => return false,
        }
    }
    true
}

/// Reads `offsets` on both sides, always on the side that has come less far, and merges what both have read.
async fn walk(feeds: &mut [Feed<'_>; 2], offsets: Range<i64>, merge: &mut Merge<'_>, meter: &Meter<'_>) -> Known<()> {
    let mut at = offsets.start;
    let mut read = [Sums::default(), Sums::default()];
    while at < offsets.end {
        if let Some(side) = read.iter().position(|sums| sums.next <= at) {
            match feeds[side].read(at..offsets.end, merge.needs_keys()).await {
                Ok(sums) => read[side] = sums,
                Err(why) => {
                    let start = later_start(&feeds[side], at, why).await?.min(offsets.end);
                    // The copy must not lose what the original still has.
                    let kept_from = feeds[0].readable().await?.start.max(at);
                    merge.skip(kept_from..start);
                    at = start;
                }
            }
            continue;
        }
        let to = read[0].next.min(read[1].next);
        merge.range(read.each_ref().map(|sums| sums.between(at..to)));
        meter.compared(if merge.is_first_pass() { to.abs_diff(at) } else { 0 });
        at = to;
    }
    Ok(())
}

/// Shows the merge those records of `side` that may explain why it lacks others. The walk has ended at `walked_to`.
async fn search(feed: &mut Feed<'_>, side: Which, walked_to: i64, merge: &mut Merge<'_>) -> Known<()> {
    let Some(from) = merge.search_from(side, walked_to) else { return Ok(()) };
    let readable = feed.readable().await?;
    let mut at = from.max(readable.start);
    while at < readable.end {
        at = match feed.read(at..readable.end, true).await {
            Ok(sums) => {
                merge.searched(side, &sums.records);
                sums.next
            }
            Err(why) => later_start(feed, at, why).await?,
        };
    }
    Ok(())
}

/// Returns the log start if retention has passed the offset `at`, whose read has failed. Otherwise fails with `why`.
async fn later_start(feed: &Feed<'_>, at: i64, why: String) -> Known<i64> {
    feed.readable().await.ok().map(|offsets| offsets.start).filter(|start| *start > at).ok_or(why)
}
