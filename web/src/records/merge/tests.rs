//! Checks the merge against sorting, with random logs, windows that arrive in random pieces, and little memory.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

const HELD_BYTES_MAX: usize = 2_000;
const TEXT_BYTES_MAX: usize = 5_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Stored {
    partition: i32,
    offset: i64,
    timestamp: i64,
    /// 0 if the filter does not want the record.
    text_bytes: usize,
}

struct Logs {
    records: Vec<Stored>,
    spans: Vec<Span>,
}

/// Makes logs with gaps, as compaction leaves them. No two records have the same timestamp.
fn logs(random: &mut StdRng, is_ordered: bool) -> Logs {
    let partitions = random.random_range(1..14);
    let (mut ends, mut records) = (vec![3_i64; partitions], Vec::new());
    for number in 0..random.random_range(0..300) {
        let partition = random.random_range(0..partitions);
        let offset = ends[partition] + [0, 0, 0, 1, 500][random.random_range(0..5)];
        ends[partition] = offset + 1;
        let timestamp = if is_ordered { number } else { random.random_range(-9..9) * 1_000 + number };
        let text_bytes = [0, 0, 0, 1, 1, 40, TEXT_BYTES_MAX][random.random_range(0..7)];
        records.push(Stored { partition: partition as i32 * 2, offset, timestamp, text_bytes });
    }
    let spans = ends.iter().zip(0..).map(|(end, index)| Span { partition: index * 2, offsets: 3..*end }).collect();
    Logs { records, spans }
}

/// Takes up to `limit` records. Returns them with the number of searched records and the positions.
fn run(logs: &Logs, is_backwards: bool, limit: usize, random: &mut StdRng) -> (Vec<Stored>, u64, Vec<(i32, i64)>) {
    let mut merge = Merge::new(logs.spans.clone(), is_backwards, random.random_range(1..20), HELD_BYTES_MAX)
        .limited_to(limit as u64);
    let (mut taken, mut searched, mut fetching) = (Vec::new(), 0, BTreeMap::new());
    while !merge.is_finished() && taken.len() < limit {
        if let Some(next) = merge.peek() {
            taken.extend(logs.records.iter().find(|record| record.timestamp == next.timestamp));
            merge.pop();
            continue;
        }
        fetching.extend(std::iter::from_fn(|| merge.open_window()).map(|(partition, it)| (partition, it.start)));
        let (&partition, &from) = fetching.iter().nth(random.random_range(0..fetching.len())).expect("a window");
        let ahead = logs.records.iter().filter(|record| record.partition == partition && record.offset >= from);
        let slice: Vec<_> = ahead.take(random.random_range(1..9)).collect();
        let next_offset = slice.last().map_or(i64::MAX, |last| last.offset + 1);
        let records = slice.into_iter().map(|&Stored { offset, timestamp, text_bytes, .. }| {
            let tally = Tally { searched: 1, bytes: 10, not_decoded: 0 };
            (offset, move || Scanned { offset, timestamp, tally, text: vec![b'x'; text_bytes] })
        });
        fetching.insert(partition, next_offset);
        if let Some(tally) = merge.add(partition, records, next_offset) {
            searched += tally.searched;
            fetching.remove(&partition);
        }
        let held: usize = merge.lanes.iter().flat_map(|lane| &lane.found).map(Scanned::memory_bytes).sum();
        assert_eq!(held, merge.held_bytes);
        assert!(held <= HELD_BYTES_MAX + OPEN_MAX * (TEXT_BYTES_MAX + size_of::<Scanned>()), "{held}");
    }
    (taken, searched, merge.positions().collect())
}

fn wanted(logs: &Logs, is_backwards: bool) -> Vec<Stored> {
    let mut wanted: Vec<_> = logs.records.iter().filter(|record| record.text_bytes > 0).copied().collect();
    if is_backwards {
        wanted.reverse();
    }
    wanted
}

#[test]
fn records_come_sorted_by_time_and_each_is_counted_once() {
    for seed in 0..200 {
        let (random, is_backwards) = (&mut StdRng::seed_from_u64(seed), seed % 2 == 0);
        let logs = logs(random, true);
        let (taken, searched, _) = run(&logs, is_backwards, usize::MAX, random);
        assert_eq!((taken, searched), (wanted(&logs, is_backwards), logs.records.len() as u64), "seed {seed}");
    }
}

#[test]
fn pages_lose_and_repeat_nothing_even_if_timestamps_are_out_of_order() {
    for seed in 0..200 {
        let (random, is_backwards) = (&mut StdRng::seed_from_u64(seed), seed % 2 == 0);
        let mut logs = logs(random, false);
        let mut taken = Vec::new();
        while logs.spans.iter().any(|span| !span.offsets.is_empty()) {
            let (page, _, positions) = run(&logs, is_backwards, 17, random);
            taken.extend(page);
            for (span, (_, offset)) in logs.spans.iter_mut().zip(positions) {
                *(if is_backwards { &mut span.offsets.end } else { &mut span.offsets.start }) = offset;
            }
        }
        let mut wanted = wanted(&logs, is_backwards);
        for records in [&mut taken, &mut wanted] {
            records.sort_by_key(|record| record.partition);
        }
        assert_eq!(taken, wanted, "seed {seed}");
    }
}

#[test]
fn first_windows_of_many_partitions_are_read_together() {
    let spans = (0..300).map(|partition| Span { partition, offsets: 0..100 }).collect();
    let mut merge = Merge::new(spans, true, 8, HELD_BYTES_MAX);
    assert_eq!(std::iter::from_fn(|| merge.open_window()).count(), FIRST_OPEN_MAX);
}

#[test]
fn page_scans_little_more_than_it_takes() {
    let spans = (0..8).map(|partition| Span { partition, offsets: 0..1_000_000 }).collect();
    let (mut merge, mut searched) = (Merge::new(spans, false, 256, usize::MAX / 8).limited_to(10_000), 0);
    while merge.taken < 10_000 {
        if merge.peek().is_some() {
            merge.pop();
            continue;
        }
        while let Some((partition, offsets)) = merge.open_window() {
            let tally = Tally { searched: 1, bytes: 10, not_decoded: 0 };
            let record = |offset| (offset, move || Scanned { offset, timestamp: offset, tally, text: vec![b'x'] });
            searched += merge.add(partition, offsets.clone().map(record), offsets.end).expect("it is closed").searched;
        }
    }
    assert!(searched < 12_000, "{searched}");
}

#[test]
fn deleted_records_end_a_backward_merge_but_not_a_forward_one() {
    let merge = |is_backwards| Merge::new(vec![Span { partition: 0, offsets: 0..10 }], is_backwards, 8, 1_000);
    let (mut backwards, mut forwards) = (merge(true), merge(false));
    assert_eq!((backwards.open_window(), forwards.open_window()), (Some((0, 2..10)), Some((0, 0..8))));
    assert!(!forwards.forget_below(0, 5) && !backwards.forget_below(0, 2) && backwards.forget_below(0, 5));
    assert_eq!(backwards.open_window(), Some((0, 5..10)));
    assert!(backwards.forget_below(0, 50) && backwards.is_finished());
}
