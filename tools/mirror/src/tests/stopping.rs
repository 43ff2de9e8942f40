//! Faults of the source that stop a partition.

use super::destination::Copy;
use super::source::Log;
use super::world::{SECOND, World};
use crate::Mode;

/// Returns a world whose mirror has the offsets 0 to 9, in two batches.
fn synced(settings: &[(&'static str, &str)]) -> World {
    let mut world = World::new(1);
    world.source.topic("t").settings.extend(settings.iter().map(|(key, value)| (*key, (*value).to_owned())));
    (0..2).for_each(|_| world.log().write(5));
    world.start(Mode::Run);
    world.sync();
    world
}

/// Checks that the mirror keeps its end and its recovery point for a while.
#[track_caller]
fn assert_held(world: &mut World, end: i64) {
    let now = world.clock_ms();
    world.pass(SECOND * 25);
    assert_eq!(world.copy().end, end);
    assert!(world.destination.topics["t"].synced_at_ms <= now && !world.copy().reported.stopped.is_empty());
}

#[test]
fn source_that_lost_records_stops_the_mirror_for_good() {
    // The source has nothing new, or so much that only the epochs show the loss.
    for written in [0, 4] {
        let mut world = synced(&[]);
        world.log().lose_from(5);
        (0..written).for_each(|_| world.log().write(5));
        assert!(world.stopped().contains("lost records from offset 5 on"));
        assert_held(&mut world, 10);
        // Retention removes what showed the loss.
        (0..4).for_each(|_| world.log().write(5));
        world.log().trim(15);
        world.restart();
        assert_held(&mut world, 10);
        assert_eq!(world.copy().start, 0);

        world.destination.topics.clear();
        world.sync();
        assert_eq!(world.log().committed(), world.copy().batches);
    }
}

#[test]
fn source_that_lost_a_whole_epoch_stops_the_mirror() {
    let mut world = synced(&[]);
    world.log().elect();
    world.log().write(5);
    world.sync();
    // The new leader never followed that epoch, and has more records of the one before.
    world.copiers.clear();
    let mut other = Log::default();
    (0..4).for_each(|_| other.write(5));
    other.elect();
    other.lose_from(20);
    *world.log() = other;
    world.restart();
    assert!(world.stopped().contains("lost records before offset 15"));
}

#[test]
fn leader_of_an_earlier_epoch_stops_the_mirror_only_if_it_stays() {
    let mut world = synced(&[]);
    let deposed = world.log().clone();
    world.log().elect();
    world.log().write(5);
    world.sync();
    let present = std::mem::replace(world.log(), deposed.clone());
    let now = world.clock_ms();
    world.pass(SECOND * 40);
    assert!(world.has_noted("leader of t/0 is behind the mirror") && world.destination.topics["t"].synced_at_ms <= now);
    *world.log() = present;
    world.log().write(1);
    world.sync();
    assert_eq!(world.copy().end, 16);

    *world.log() = deposed;
    world.pass(SECOND * 40);
    assert_eq!(world.copy().reported.stopped, "");
    assert!(world.stopped().contains("lost records from offset 10 on"));
}

#[test]
fn source_that_lost_only_uncopied_records_is_followed() {
    let mut world = synced(&[]);
    world.log().write_in_transaction(1, 5);
    world.log().end_transaction(2, true);
    world.pass(SECOND * 6);
    let mut other = Log::default();
    (0..2).for_each(|_| other.write(5));
    other.elect();
    other.write(1);
    *world.log() = other;
    world.sync();
    assert_eq!(world.copy().end, 11);
}

#[test]
fn compacted_source_stops_a_mirror_that_was_behind_for_too_long() {
    for (away, is_deleted) in [(70, true), (70, false), (40, false)] {
        let mut world = synced(&[("cleanup.policy", "compact"), ("delete.retention.ms", "60000")]);
        world.pass(SECOND * 30);
        world.copiers.clear();
        write_and_compact(&mut world, is_deleted);
        world.pass(SECOND * away);
        world.restart();
        if is_deleted {
            let why = world.stopped();
            assert!(why.contains("offset 10") && why.contains("tombstones"), "{why}");
            world.source.topic("t").settings.insert("delete.retention.ms", "600000".to_owned());
            world.restart();
            assert_held(&mut world, 11);
        } else {
            world.sync();
            assert_eq!(world.copy().end, 13);
        }
    }
}

/// Writes the offsets 10 to 12, and removes offset 11. If that was a tombstone, the value at 10 goes once it is copied.
fn write_and_compact(world: &mut World, is_deleted: bool) {
    world.log().put(&[("gone", Some("1"))]);
    if is_deleted {
        world.restart();
        world.sync();
        world.copiers.clear();
        world.log().compact(10);
    }
    world.log().put(&[if is_deleted { ("gone", None) } else { ("key", Some("2")) }]);
    world.log().write(1);
    world.log().compact(11);
}

#[test]
fn outdated_answer_that_the_mirror_is_empty_hides_no_missed_tombstone() {
    fn copy(world: &mut World) -> &mut Copy {
        &mut world.destination.topics.get_mut("t").unwrap().partitions[0]
    }
    let mut world = synced(&[("cleanup.policy", "compact"), ("delete.retention.ms", "60000")]);
    world.copiers.clear();
    write_and_compact(&mut world, true);
    world.pass(SECOND * 70);
    // A deposed leader answers until the copier has begun again at offset 0.
    let (real, sent_bytes) = (std::mem::take(copy(&mut world)), world.sent_bytes);
    world.to_destination.one_way = SECOND / 5;
    // Each batch is an append, so that one fits the real end.
    world.settings.append_bytes = 1;
    world.restart();
    world.until("an append", |world| world.sent_bytes > sent_bytes);
    *copy(&mut world) = real;
    let why = world.stopped();
    assert!(why.contains("offset 10") && why.contains("tombstones"), "{why}");
}

#[test]
fn bad_batch_stops_the_mirror_at_its_offset() {
    fn change(log: &mut Log, edit: impl FnOnce(&mut Vec<u8>)) {
        log.write(1);
        let batch = &mut log.batches.last_mut().unwrap().2;
        let mut bytes = batch.to_vec();
        edit(&mut bytes);
        *batch = bytes.into();
    }
    type Fault = fn(&mut Log);
    let faults: [(Fault, &str); 7] = [
        (|log| change(log, |bytes| bytes[70] ^= 1), "wrong CRC"),
        (|log| change(log, |bytes| bytes[16] = 0), "old format 0"),
        (|log| change(log, |bytes| bytes[16] = 1), "old format 1"),
        (|log| change(log, |bytes| bytes[7] = 10), "lower than that of the batch before"),
        (|log| log.write_sized(1, 1 << 20), "`limits.request_bytes`"),
        (|log| log.end += (1 << 44) + 1, "2^44"),
        (
            |log| {
                change(log, |bytes| {
                    // An unknown attribute, with a right CRC.
                    bytes[21] = 1;
                    let crc = flowstone_protocol::batch::crc_of(bytes);
                    bytes[17..21].copy_from_slice(&crc.to_be_bytes());
                });
            },
            "the destination refuses",
        ),
    ];
    for (fault, cause) in faults {
        let mut world = World::new(2);
        world.settings.append_bytes = 1;
        (0..11).for_each(|_| world.log().write(1));
        fault(world.log());
        world.log().write(1);
        world.source.topic("t").logs[1].write(1);
        // The batches before the fault arrive, even if their first appends fail.
        world.start(Mode::Run);
        world.until("a topic", |world| !world.destination.topics.is_empty());
        world.to_destination.failures = 0.2;
        world.pass(SECOND * 3);
        world.to_destination.failures = 0.0;
        world.pass(SECOND * 10);
        let why = world.stopped();
        assert!(why.contains(cause) && why.contains("offset 11"), "{why}");
        assert_held(&mut world, 11);
        assert_eq!(world.destination.topics["t"].partitions[1].end, 1, "other partitions go on");
    }
}

#[test]
fn batch_across_the_mirrors_end_stops_it() {
    let mut world = synced(&[]);
    let mut other = Log::default();
    (0..2).for_each(|_| other.write(8));
    *world.log() = other;
    assert!(world.stopped().contains("ends at offset 10, inside one of the source's batches"));
    assert_held(&mut world, 10);
}

#[test]
fn mirror_that_differs_only_behind_the_sources_log_start_keeps_its_records_for_good() {
    let mut world = synced(&[]);
    let mut other = Log::default();
    (0..3).for_each(|_| other.write(8));
    other.trim(10);
    *world.log() = other;
    // Looks at the topics come between the check and the first fetch.
    world.restart();
    world.break_links_at = Some(world.now + SECOND * 12);
    assert!(world.stopped().contains("only copy"));
    world.log().trim(16);
    world.restart();
    assert_held(&mut world, 10);
    assert_eq!(world.copy().start, 0);
}

#[test]
fn deleted_source_stops_its_mirror_but_not_the_recovery_point() {
    let mut world = synced(&[]);
    world.source.create("other", 1);
    let deleted = world.source.topics.remove("t").unwrap();
    assert!(world.stopped().contains("was deleted at the source"));
    world.sync();
    // The topic was only hidden, as by a missing permission.
    world.source.topics.insert("t".to_owned(), deleted);
    world.log().write(1);
    world.until("the new record", |world| world.copy().end == 11 && world.copy().reported.stopped.is_empty());
}

#[test]
fn source_that_was_created_again_stops_its_mirror() {
    let mut world = synced(&[]);
    (0..3).for_each(|_| world.source.create("t", 1).logs[0].write(15));
    assert!(world.stopped().contains("deleted and created again"));
    assert_held(&mut world, 10);
}

#[test]
fn other_cluster_at_the_address_stops_the_mirror_and_adds_no_topic() {
    let mut world = synced(&[]);
    world.source.cluster = "other".to_owned();
    world.source.create("t", 1).logs[0].write(15);
    world.source.create("new", 1);
    let why = world.stopped();
    assert!(why.contains("mirror of cluster far, but cluster other") && why.contains("`prefix`"), "{why}");
    assert_held(&mut world, 10);
    assert_eq!(world.destination.topics.len(), 1);
}

#[test]
fn restored_source_is_followed_unless_the_mirror_is_ahead() {
    for restored_to in [10, 5] {
        let mut world = synced(&[]);
        let old = world.source.topics["t"].clone();
        world.source.cluster = "new".to_owned();
        let restored = world.source.create("t", 1);
        restored.settings.insert("flowstone.restored.from", format!("x/{0}/99;far/{0}/{restored_to}", old.id));
        // The restored topic uses the old epoch again, so only its end shows a loss.
        (0..4).for_each(|_| restored.logs[0].write(5));
        if restored_to == 10 {
            world.sync();
            world.restart();
            world.log().write(1);
            world.sync();
            assert_eq!(world.copy().end, 21);
        } else {
            assert!(world.stopped().contains("restored up to offset 5"));
            world.restart();
            assert_held(&mut world, 10);
        }
    }
}
