//! Records and groups' offsets: what arrives, and how fast.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::source::Log;
use super::world::{SECOND, STEP, World};
use crate::batches::{Rules, convert};
use crate::{Mode, Settings};

#[test]
fn mirror_equals_a_committed_reader_under_faults_and_with_two_copiers() {
    for seed in 0..10 {
        let mut world = World::new(3);
        world.rng = StdRng::seed_from_u64(seed);
        let rival_pause = SECOND / 2;
        world.settings = Settings {
            fetch_bytes: 600,
            append_bytes: 300,
            seam_bytes: 100,
            backoff_max: SECOND / 5,
            rival_pause,
            ..Settings::default()
        };
        (world.to_source.failures, world.to_destination.failures) = (0.03, 0.03);
        (world.to_source.one_way, world.to_destination.one_way) = (STEP * (seed as u32 % 3), STEP * (seed as u32 % 5));
        world.start(Mode::Run);
        for _ in 0..600 {
            let (action, producer, records) =
                (world.rng.random_range(0..100), world.rng.random_range(0..3), world.rng.random_range(1..4));
            let log = &mut world.source.topic("t").logs[world.rng.random_range(0..3)];
            match action {
                0..30 => log.write(records),
                30..60 => log.write_in_transaction(producer, records),
                60..95 => log.end_transaction(producer, action % 2 == 0),
                95..98 => log.elect(),
                _ => {
                    world.start(Mode::Run);
                    if world.copiers.len() > 2 {
                        world.copiers.pop_first();
                    }
                }
            }
            world.pass(STEP * 2);
        }
        for log in &mut world.source.topic("t").logs {
            (0..3).for_each(|producer| log.end_transaction(producer, false));
        }
        world.sync();
        for (log, copy) in world.source.topics["t"].logs.iter().zip(&world.destination.topics["t"].partitions) {
            assert!(copy.batches == log.committed() && copy.end == log.end, "seed {seed}");
        }
    }
}

#[test]
fn second_copier_waits_and_takes_over() {
    let mut world = World::new(1);
    let first = world.start(Mode::Run);
    let second = world.start(Mode::Run);
    world.sync();
    let write_for = |world: &mut World, seconds| {
        for _ in 0..seconds * 10 {
            world.log().write_sized(1, 1000);
            world.pass(SECOND / 10);
        }
    };
    write_for(&mut world, 20);
    world.sync();
    assert!(world.has_noted("another copier writes to t/0"));
    assert!(world.sent_bytes < 203 * 1100, "both have sent the records: {} bytes", world.sent_bytes);
    let writer =
        if world.copiers[&first].status().bytes > world.copiers[&second].status().bytes { first } else { second };
    write_for(&mut world, 1);
    world.copiers.remove(&writer);
    write_for(&mut world, 12);
    assert_eq!(world.log().committed(), world.copy().batches);
}

#[test]
fn deleted_offsets_are_skipped_and_counted() {
    let mut world = World::new(1);
    (0..2).for_each(|_| world.log().write(5));
    world.log().trim(5);
    world.start(Mode::Run);
    world.sync();
    assert_eq!((world.copy().end, world.copy().skipped), (10, 0), "what was gone before the mirror is not counted");

    world.to_source.failures = 1.0;
    (0..3).for_each(|_| world.log().write(5));
    // The log start lies inside the batch of the offsets 20 to 24.
    world.log().trim(22);
    world.pass(SECOND);
    world.to_source.failures = 0.0;
    world.sync();
    assert_eq!((world.copy().end, world.copy().reported.skipped_offsets), (25, 12));
    let copied = flowstone_protocol::record::records(world.copy().batches[1].clone(), 1 << 20).unwrap();
    assert_eq!(Vec::from_iter(copied.map(|record| record.unwrap().offset.get())), [22, 23, 24]);
    assert!(world.has_noted("t/0 skips 12 offsets, from 10 to before 22"), "{:?}", world.notes);
    world.until("a trim", |world| world.copy().start == 22);

    // Now the source has nothing behind its log start, and has had an election in the part that it has deleted.
    world.copiers.clear();
    world.log().elect();
    world.log().write(5);
    world.log().trim(30);
    world.restart();
    world.sync();
    assert_eq!((world.copy().end, world.copy().skipped), (30, 17));
}

#[test]
fn gap_above_one_batch_is_filled_with_several() {
    let mut world = World::new(1);
    world.log().write(1);
    world.log().end += 5 << 31;
    world.log().write(1);
    world.start(Mode::Run);
    world.sync();
    assert_eq!((world.copy().end, world.copy().batches.len()), ((5 << 31) + 2, 2));
}

#[test]
fn offsets_of_groups_pass_a_new_topic_with_an_open_transaction_only_with_a_mark() {
    let mut world = World::new(1);
    world.job.prefix = "p.".to_owned();
    world.log().write(9);
    world.source.offsets.insert(("g", "t"), 2);
    world.start(Mode::Run);
    world.sync();
    let copied = |world: &World| world.destination.offsets[&("p.g".to_owned(), "p.t".to_owned())];
    assert_eq!(copied(&world), 2);

    // The group's output is in a new topic, behind a transaction that is still open.
    let output = &mut world.source.create("out", 1).logs[0];
    output.write_in_transaction(1, 1);
    output.write(1);
    world.source.offsets.insert(("g", "t"), 7);
    let changed_at = world.clock_ms();
    world.until("the offset", |world| copied(world) == 7);
    let output = &world.destination.topics["p.out"];
    assert!(output.passed_at_ms > output.caught_up_at_ms && output.synced_at_ms <= changed_at);
    world.source.topic("out").logs[0].end_transaction(1, true);
    world.sync();
    assert!(copied(&world) == 7 && world.destination.topics["p.out"].synced_at_ms > changed_at);
}

#[test]
fn shortened_mirror_is_filled_again_without_a_new_record() {
    let mut world = World::new(1);
    world.log().write(3);
    world.start(Mode::Run);
    world.sync();
    world.destination.topics.get_mut("t").unwrap().partitions[0] = Default::default();
    world.sync();
    assert_eq!(world.copy().end, 3);
}

#[test]
fn new_record_is_forwarded_at_once() {
    let mut world = World::new(5);
    world.start(Mode::Run);
    world.sync();
    for end in 1..20 {
        world.pass(STEP * 7 * end);
        world.log().write(1);
        world.step();
        assert_eq!(world.copy().end, i64::from(end));
    }
}

/// Returns a world whose source has 100 MB in batches of 100 kB, spread over the partitions.
fn with_backlog(partitions: usize) -> World {
    let mut log = Log::default();
    (0..1000 / partitions).for_each(|_| log.write_sized(1, 100_000));
    let mut world = World::new(partitions);
    world.source.topic("t").logs.fill(log);
    world
}

/// Returns the bytes per second at which a copier catches up.
fn rate(world: &mut World) -> f64 {
    let copied =
        |world: &World| world.destination.topics.values().flat_map(|it| &it.partitions).map(|it| it.end).sum::<i64>();
    world.start(Mode::Run);
    world.until("first batch", |world| copied(world) > 0);
    let began = world.now;
    world.until("last batch", |world| copied(world) == 1000);
    100e6 / (world.now - began).as_secs_f64()
}

#[test]
fn far_link_is_kept_full() {
    for (is_source_far, partitions) in [(true, 1), (true, 4), (false, 1)] {
        let mut world = with_backlog(partitions);
        let wire = if is_source_far { &mut world.to_source } else { &mut world.to_destination };
        (wire.one_way, wire.bytes_per_second) = (Duration::from_millis(50), 10_000_000);
        let rate = rate(&mut world);
        assert!(rate > 8.3e6, "{rate} bytes per second with {partitions} partitions, far source: {is_source_far}");
    }
}

#[test]
fn rate_and_memory_stay_within_their_limits() {
    let mut world = with_backlog(10);
    world.job.bytes_per_second = Some(5_000_000);
    let limited = rate(&mut world);
    assert!((4.6e6..5.3e6).contains(&limited), "{limited}");

    let mut world = with_backlog(10);
    world.settings = Settings::inside_broker();
    world.to_destination.bytes_per_second = 5_000_000;
    world.start(Mode::Run);
    world.pass(SECOND * 5);
    assert!(world.queued_bytes_max <= world.settings.total_bytes_max, "{}", world.queued_bytes_max);
    let partitions = &world.destination.topics["t"].partitions;
    assert!(partitions.iter().all(|copy| copy.end > 0), "the partitions take turns");
}

#[test]
fn appends_shrink_until_a_slow_link_carries_them() {
    let mut world = World::new(1);
    (0..1000).for_each(|_| world.log().write_sized(1, 1000));
    world.append_bytes_max = 10_000;
    world.start(Mode::Run);
    world.sync();
    assert_eq!(world.copy().end, 1000);
}

const RULES: Rules = Rules {
    append_bytes: 1 << 10,
    batch_bytes_max: 1 << 20,
    may_miss_tombstones: false,
    proven_to: flowstone_protocol::Offset::ZERO,
};

#[test]
fn batches_without_a_gap_are_not_copied_in_memory() {
    let mut log = Log::default();
    (0..5).for_each(|_| log.write(2));
    let fetched = log.fetch(0, usize::MAX, true).unwrap();
    let (pieces, _) = convert(&fetched, 0.into(), 0.into(), RULES);
    assert_eq!(Vec::from_iter(pieces.iter().map(|it| it.batches.as_ptr_range())), [fetched.records.as_ptr_range()]);
}

#[test]
fn damaged_fetch_gives_only_appends_that_a_destination_accepts() {
    use flowstone_protocol::batch::{CopyLimits, split_copied};
    let (mut log, mut rng) = (Log::default(), StdRng::seed_from_u64(1));
    for commit in [false, true, false] {
        log.write(2);
        log.write_in_transaction(1, 2);
        log.end_transaction(1, commit);
    }
    for _ in 0..5000 {
        let mut fetched = log.fetch(0, usize::MAX, true).unwrap();
        let mut bytes = fetched.records[..rng.random_range(1..=fetched.records.len())].to_vec();
        for _ in 0..rng.random_range(1..4) {
            let at = rng.random_range(0..bytes.len());
            bytes[at] = [0, 1, 0x7f, 0x80, 0xff, rng.random()][rng.random_range(0..6)];
        }
        fetched.records = bytes.into();
        let mut end = 0.into();
        for piece in convert(&fetched, end, end, RULES).0 {
            let limits = CopyLimits { max_bytes: 1 << 20, max_decompressed_bytes: 1 << 20 };
            end = split_copied(piece.batches, end, limits).unwrap().last().unwrap().0.next_offset();
            assert!(end == piece.offsets.end && end.get() <= log.end);
        }
    }
}
