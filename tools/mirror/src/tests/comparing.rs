//! Comparisons of records and keys, and the repair of missed deletions.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use flowstone_protocol::record::records;

use super::source::Log;
use super::world::{SECOND, World};
use crate::{Mode, Outcome, is_repairable};

/// Returns a world with a compacted topic whose mirror has the keys `a` to `e`, and no copier.
fn with_keys() -> World {
    let mut world = World::new(1);
    let settings = [("cleanup.policy", "compact"), ("delete.retention.ms", "60000")];
    world.source.topic("t").settings.extend(settings.map(|(key, value)| (key, value.to_owned())));
    world.log().put(&[("a", Some("1")), ("b", Some("1")), ("c", Some("1"))]);
    world.log().put(&[("d", Some("1")), ("e", Some("1"))]);
    world.start(Mode::Run);
    world.sync();
    world.copiers.clear();
    world
}

/// Returns the keys that a reader of these batches ends up with, and their values.
fn state(batches: &[Bytes]) -> BTreeMap<Option<Bytes>, Option<Bytes>> {
    let all = batches.iter().flat_map(|batch| records(batch.clone(), 1 << 20).unwrap()).map(Result::unwrap);
    let mut state: BTreeMap<_, _> = all.map(|record| (record.key, record.value)).collect();
    state.retain(|_, value| value.is_some());
    state
}

#[track_caller]
fn assert_same_keys(world: &mut World) {
    assert_eq!(state(&world.log().committed()), state(&world.copy().batches));
    assert_eq!(world.source.topics["t"].logs[0].end, world.copy().end);
}

#[test]
fn source_that_returns_from_a_copy_stops_the_mirror_and_is_never_synced() {
    // The source has as many records as the mirror, or more. The copier is new, or only its fetches stay unanswered.
    for (written, is_restarted) in [(2, true), (3, true), (2, false), (3, false)] {
        let mut world = World::new(1);
        world.log().write(1);
        let image = world.log().clone();
        (0..2).for_each(|_| world.log().write(1));
        world.start(Mode::Run);
        world.sync();
        *world.log() = image;
        (0..written).for_each(|_| world.log().write_sized(1, 50));
        let returned_at = world.clock_ms();
        if is_restarted {
            world.restart();
        } else {
            world.break_links_at = Some(world.now + SECOND * 12);
        }
        assert!(world.stopped().contains("differ at offset 1"));
        world.restart();
        world.pass(SECOND * 20);
        assert!(world.destination.topics["t"].synced_at_ms <= returned_at);
        assert_eq!((world.copy().end, world.copy().reported.lag_offsets), (3, -1));
    }
}

#[test]
fn source_that_has_written_the_same_last_records_again_stops_the_mirror_within_the_bound() {
    // Each record counts 1032 bytes, so the last 32 are compared.
    for (same, is_noticed) in [(1, true), (31, true), (32, false)] {
        let mut world = World::new(1);
        let write = |world: &mut World, first: &str| {
            *world.log() = Log::default();
            world.log().put(&[("k", Some(&first.repeat(999)))]);
            (0..same).for_each(|_| world.log().put(&[("k", Some(&"s".repeat(999)))]));
            world.restart();
        };
        write(&mut world, "a");
        world.sync();
        write(&mut world, "b");
        if is_noticed {
            let why = world.stopped();
            assert!(why.contains("differ at offset 0") && why.contains("only copy"), "{why}");
        } else {
            world.sync();
        }
    }
}

#[test]
fn comparison_shrinks_until_a_link_that_often_breaks_carries_it() {
    let mut world = World::new(1);
    (0..500).for_each(|_| world.log().write(1));
    world.start(Mode::Run);
    world.sync();
    // Each fetch has one batch.
    (world.settings.fetch_bytes, world.settings.partition_bytes_max) = (1, 1);
    (world.settings.backoff_max, world.to_source.failures) = (SECOND / 5, 0.1);
    world.restart();
    world.log().write(1);
    world.until("the new record", |world| world.copy().end == 501);
}

#[test]
fn compacted_records_before_an_equal_one_need_no_comparison_of_keys() {
    let mut world = with_keys();
    world.log().put(&[("a", Some("2"))]);
    world.restart();
    world.sync();
    world.log().compact_keys();
    world.restart();
    world.sync();
    assert!(!world.has_noted("comparing the keys"));
}

#[test]
fn keys_that_the_source_may_have_lost_are_not_called_deleted() {
    let mut world = with_keys();
    let image = world.log().clone();
    ["x", "y"].into_iter().for_each(|key| world.log().put(&[(key, Some("lost"))]));
    world.restart();
    world.sync();
    *world.log() = image;
    ["1", "2", "3"].into_iter().for_each(|value| world.log().put(&[("z", Some(value))]));
    world.log().compact_keys();
    world.restart();
    let why = world.stopped();
    assert!(why.contains("lacks 2 key(s)") && why.contains("only copy") && is_repairable(&why), "{why}");
}

#[test]
fn compacted_mirror_that_outlives_its_source_says_that_it_has_skipped_tombstones() {
    for has_own_retention in [true, false] {
        let mut world = with_keys();
        world.job.topic_settings.extend(has_own_retention.then(|| ("retention.ms".to_owned(), "-1".to_owned())));
        world.log().put(&[("a", None)]);
        world.log().put(&[("f", Some("1"))]);
        world.log().trim(6);
        world.restart();
        world.pass(SECOND * 20);
        let is_told =
            world.destination.problems.iter().any(|it| it.contains("may have keys that the source has deleted"));
        assert_eq!(is_told, has_own_retention, "{:?}", world.destination.problems);
    }
}

#[test]
fn seam_is_found_behind_markers_and_where_the_source_has_compacted_it() {
    let mut world = World::new(1);
    world.log().write_sized(1, 50);
    (0..40).for_each(|_| world.log().end_transaction(1, true));
    world.start(Mode::Run);
    world.sync();
    world.restart();
    world.sync();
    *world.log() = Log::default();
    world.log().write(1);
    (0..40).for_each(|_| world.log().end_transaction(1, true));
    world.restart();
    assert!(world.stopped().contains("differ at offset 0"));

    // The source keeps neither `d` nor `e` at their offsets, and has a key there that the mirror lacks.
    let mut world = with_keys();
    *world.log() = Log::default();
    world.log().put(&[("a", Some("1")), ("b", Some("1")), ("c", Some("1"))]);
    world.log().put(&[("x", Some("1")), ("e", Some("1")), ("e", Some("2")), ("d", Some("2"))]);
    world.log().compact_keys();
    world.restart();
    assert!(world.stopped().contains("differ at offset 3"));
}

#[test]
fn key_that_the_source_has_only_at_an_earlier_offset_is_not_taken_for_deleted() {
    let mut world = with_keys();
    let image = world.log().clone();
    world.log().put(&[("a", Some("lost"))]);
    world.log().put(&[("x", Some("lost"))]);
    world.restart();
    world.sync();
    *world.log() = image;
    ["1", "2", "3"].into_iter().for_each(|value| world.log().put(&[("x", Some(value))]));
    world.log().compact_keys();
    world.restart();
    let why = world.stopped();
    assert!(why.contains("differ at offset 0"), "{why}");
}

#[test]
fn record_that_the_mirror_has_compacted_for_one_of_another_copier_is_no_difference() {
    let mut world = with_keys();
    world.log().put(&[("e", Some("2"))]);
    world.log().compact_keys();
    world.log().put(&[("b", Some("2"))]);
    world.to_destination.one_way = SECOND / 10;
    world.restart();
    world.until("the comparison", |world| world.has_noted("comparing the keys"));
    // Another copier appends the rest. Only the source still has the first value of `b`.
    let mut copied = world.log().clone();
    copied.compact_keys();
    let copy = &mut world.destination.topics.get_mut("t").unwrap().partitions[0];
    (copy.batches, copy.end) = (copied.committed(), copied.end);
    world.log().put(&[("f", Some("1"))]);
    world.until("a record or a stop", |world| world.copy().end == 8 || !world.copy().reported.stopped.is_empty());
    assert_eq!(world.copy().reported.stopped, "");
    assert_same_keys(&mut world);
}

#[test]
fn long_outage_without_a_missed_deletion_is_survived() {
    for key_bytes_max in [1 << 20, 400] {
        let mut world = with_keys();
        world.settings.key_bytes_max = key_bytes_max;
        // Key `x` comes and goes unseen.
        for (key, value) in [("a", Some("2")), ("x", Some("1")), ("a", Some("3")), ("x", None), ("e", Some("2"))] {
            world.log().put(&[(key, value)]);
        }
        world.log().compact_keys();
        world.log().put(&[("b", None)]);
        world.pass(SECOND * 100);
        world.restart();
        world.sync();
        assert!(world.has_noted("comparing the keys of t/0"));
        assert_same_keys(&mut world);
    }
}

#[test]
fn missed_deletion_stops_the_mirror_whatever_the_settings_say_and_repair_removes_only_those_keys() {
    let changes = [("delete.retention.ms", "60000"), ("delete.retention.ms", "9000000"), ("cleanup.policy", "delete")];
    for ((key, value), key_bytes_max) in changes.into_iter().zip([1 << 20, 400, 1 << 20]) {
        let mut world = with_keys();
        world.settings.key_bytes_max = key_bytes_max;
        // One tombstone is a batch, and one is part of a batch.
        world.log().put(&[("a", None)]);
        world.log().put(&[("f", Some("1")), ("c", None), ("g", Some("1"))]);
        world.log().compact_keys();
        world.pass(SECOND * 70);
        world.source.topic("t").settings.insert(key, value.to_owned());
        world.restart();
        let why = world.stopped();
        assert!(why.contains("deleted 2 key(s)") && why.contains("`flowstone mirror repair FILE`"), "{why}");
        assert_eq!(world.copy().end, 5);

        let removed = vec![("t/0".to_owned(), vec![Bytes::from("a"), Bytes::from("c")])];
        let repaired = Outcome::Repaired { removed, stops: Vec::new() };
        assert_eq!(world.finish(Mode::DryRepair(Arc::new(|_| true))), repaired);
        assert_eq!((world.copy().end, &world.copy().reported.stopped), (5, &why));
        assert_eq!(world.finish(Mode::Repair(Arc::new(|_| true))), repaired);
        assert_same_keys(&mut world);
        // The first copier resumes the partition without a restart.
        world.log().put(&[("h", Some("1"))]);
        world.sync();
        assert_same_keys(&mut world);
        assert_eq!(world.copy().reported.stopped, "");
        assert!(!world.has_noted("another copier"), "{:?}", world.notes);
    }
}

#[test]
fn repair_touches_only_its_topics_and_its_dry_run_nothing() {
    let mut world = with_keys();
    world.source.create("other", 1);
    world.restart();
    world.sync();
    world.copiers.clear();
    world.log().put(&[("f", Some("1"))]);
    world.source.topic("other").logs[0].write(1);
    world.source.create("new", 1);
    world.pass(SECOND);
    let (nothing, before) =
        (Outcome::Repaired { removed: Vec::new(), stops: Vec::new() }, format!("{:?}", world.destination));
    assert_eq!(world.finish(Mode::DryRepair(Arc::new(|_| true))), nothing);
    assert_eq!(format!("{:?}", world.destination), before);
    assert_eq!(world.finish(Mode::Repair(Arc::new(|name| name == "t"))), nothing);
    assert_eq!(Vec::from_iter(world.destination.topics.values().map(|topic| topic.partitions[0].end)), [0, 6]);
}

#[test]
fn tombstone_that_expires_after_the_comparison_is_not_missed() {
    let mut world = with_keys();
    // Each fetch has one batch.
    world.settings.fetch_bytes = 1;
    world.settings.partition_bytes_max = 1;
    world.to_source.one_way = SECOND / 10;
    ["x", "x", "y", "z", "v", "w"].into_iter().for_each(|key| world.log().put(&[(key, Some("1"))]));
    world.log().compact_keys();
    world.log().put(&[("a", None)]);
    world.log().put(&[("u", Some("1"))]);
    world.pass(SECOND * 70);
    world.restart();
    world.until("the first new record", |world| world.copy().end > 5);
    world.log().compact_keys();
    assert!(world.stopped().contains("deleted 1 key(s)"));
}

#[test]
fn copier_that_may_not_read_the_mirror_goes_on_and_says_so_but_passes_no_doubtful_gap() {
    let mut world = with_keys();
    world.destination.denies_reads = true;
    world.log().put(&[("f", Some("1"))]);
    world.restart();
    (0..4).for_each(|_| world.sync());
    assert!(matches!(&world.destination.problems[..], [.., last] if last.contains("may not read the mirror")));

    world.copiers.clear();
    world.log().put(&[("a", None), ("g", Some("1"))]);
    world.log().compact_keys();
    world.pass(SECOND * 70);
    world.restart();
    world.pass(SECOND * 20);
    assert_eq!(world.copy().end, 6);
}
