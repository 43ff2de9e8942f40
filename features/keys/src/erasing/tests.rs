//! Tests of searches and plans.

use std::time::Duration;

use bytes::Bytes;
use flowstone_protocol::{Compression, ErrorCode, Offset, RaftIndex, RecordBatchBuilder, Timestamp, pb};
use flowstone_replication::Erased;
use flowstone_storage::{ErasureChange, Erasures, KeyHash};

use super::{Partition, Plan, Search, tombstones};

const NOW: Timestamp = Timestamp::new(1_000);

/// A partition with the offsets below 100, in which the key `old` is erased by a tombstone at offset 1.
fn partition(removed_to: i64, clean_to: i64) -> Partition {
    let mut erasures = Erasures::default();
    let old = ErasureChange::Begin { key: KeyHash::of(b"old"), end: Offset::new(2), tombstone_until: Some(NOW) };
    erasures.apply(old, RaftIndex::new(5), Offset::ZERO);
    let (disk_to, clean_to) = (RaftIndex::default(), Offset::new(clean_to));
    Partition {
        erased: Erased { erasures, disk_to, is_archived: false, clean_to, dropped_to: Offset::ZERO },
        removed_to: Offset::new(removed_to),
        high_watermark: Offset::new(100),
        is_mirror: false,
        is_stopped: false,
        tombstones_kept: Duration::from_secs(1),
    }
}

fn request(keys: &[(&'static str, u64, Option<u32>)]) -> pb::EraseKeysRequest {
    let keys = keys.iter().map(|&(key, records, form_of)| pb::KeyToErase {
        key: key.into(),
        records,
        form_of,
        last_tombstone: None,
    });
    pb::EraseKeysRequest { keys: keys.collect(), ..Default::default() }
}

/// Returns the end and the number of records of each erasure.
fn planned(request: &pb::EraseKeysRequest, partition: Partition) -> Vec<Option<(i64, Option<u32>)>> {
    let erasures = Plan::new(request, partition).unwrap().erasures((100..).map(Offset::new), NOW);
    erasures.into_iter().map(|it| it.map(|it| (it.end.get(), it.finding.records))).collect()
}

#[test]
fn key_without_records_is_erased_only_where_the_search_could_not_look() {
    let mut request = request(&[("new", 0, None), ("old", 0, None)]);
    assert_eq!(planned(&request, partition(0, 0)), [None, None]);
    assert_eq!(planned(&request, partition(0, 40)), [Some((40, Some(0))), None]);
    assert_eq!(planned(&request, partition(30, 0)), [Some((30, Some(0))), Some((30, None))]);
    let again = Plan::new(&request, partition(30, 0)).unwrap().erasures([], NOW);
    assert_eq!(again[1].unwrap().finding.at, None, "the receipt keeps the time of the first erasure");
    request.is_search_incomplete = true;
    assert_eq!(planned(&request, partition(0, 0)), [Some((100, None)), None]);
}

#[test]
fn key_stands_for_its_forms_and_a_mirror_needs_a_tombstone_of_each() {
    let mut request = request(&[("ada", 0, None), ("v1", 2, Some(0)), ("v2", 3, Some(0)), ("bob", 1, None)]);
    assert_eq!(Plan::new(&request, partition(0, 0)).unwrap().tombstones(), ["v1", "v2", "bob"].map(str::as_bytes));
    let wanted = [(102, 5), (101, 2), (102, 3), (103, 1)].map(|(end, records)| Some((end, Some(records))));
    assert_eq!(planned(&request, partition(0, 0)), wanted);
    (request.keys[1].last_tombstone, request.keys[3].last_tombstone) = (Some(7), Some(8));
    let mirror = Partition { is_mirror: true, ..partition(0, 0) };
    assert_eq!(planned(&request, mirror), [None, None, None, Some((9, Some(1)))]);
}

#[test]
fn inconsistent_request_is_refused() {
    let mut beyond = request(&[("a", 1, None)]);
    beyond.keys[0].last_tombstone = Some(100);
    for bad in [request(&[("a", 0, None); 2]), request(&[("a", 0, Some(0))]), request(&[("a", 0, Some(1))]), beyond] {
        assert_eq!(Plan::new(&bad, partition(0, 0)).unwrap_err().code, ErrorCode::InvalidRequest);
    }
}

#[test]
fn search_counts_sought_and_encoded_keys_but_not_erased_records() {
    let mut batch = RecordBatchBuilder::new(Compression::Lz4);
    for key in ["old", "old", "old", "bob", " {}", "\0id", "header", "old"] {
        let header = (key == "header").then_some((&b"__key_schema_id"[..], Some(&b"id"[..])));
        batch.append(NOW, Some(key.as_bytes()), None, header).unwrap();
    }
    let chunks = [batch.build()];
    for (lists_encoded, wanted) in [(false, &["old"][..]), (true, &["\0id", " {}", "header", "old"][..])] {
        let mut search = Search::new(vec!["old".into(), "eve".into()], lists_encoded);
        search.count(&chunks, Offset::ZERO..Offset::new(7), &partition(0, 0).erased.erasures).unwrap();
        let found = search.found();
        assert_eq!(found.iter().map(|it| it.key.clone()).collect::<Vec<Bytes>>(), wanted);
        assert_eq!(found.last().map(|it| (it.records, it.last_tombstone)), Some((1, Some(2))));
    }
}

#[test]
fn large_keys_fill_a_batch_of_tombstones_and_an_answer() {
    let keys: Vec<Vec<u8>> = (0..4).map(|more| vec![0; 600_000 + more]).collect();
    let (batch, count) = tombstones(&Vec::from_iter(keys.iter().map(Vec::as_slice)), NOW, 2_000_000).unwrap();
    let mut search = Search::new(Vec::new(), true);
    let next = search.count(&[batch], Offset::ZERO..Offset::new(3), &Erasures::default());
    assert_eq!((count, next, search.found().len()), (3, Ok(Offset::new(2)), 2));
}

#[test]
fn stopped_mirror_erases_every_key_up_to_its_end_without_a_tombstone() {
    let stopped = Partition { is_mirror: true, is_stopped: true, ..partition(0, 0) };
    let request = request(&[("ada", 2, None), ("\"ada\"", 1, Some(0)), ("bob", 0, None)]);

    assert!(Plan::new(&request, stopped.clone()).unwrap().tombstones().is_empty());
    assert_eq!(planned(&request, stopped), [Some((100, Some(3))), Some((100, Some(1))), Some((100, Some(0)))]);
}
