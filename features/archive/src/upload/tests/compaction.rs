//! Compaction of objects.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use flowstone_protocol::control::encode_marker;
use flowstone_protocol::record::cleaning::empty_batch;
use flowstone_protocol::{Compression, Marker, Offset, Record, RecordBatchBuilder, Timestamp};
use flowstone_storage::{AbortedTransaction, CatalogChange, Cleanness, CompactionConfig};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::SECOND;
use super::world::{Log, World, small, visible};
use crate::testing::{Mood, batch, batch_with, stamped};
use crate::upload::{Repair, Ways};
use crate::{UploadSettings, names};

/// Returns one compacted partition whose records are uploaded and compacted at once.
fn compacted(settings: UploadSettings) -> World {
    let world = World::new(1, UploadSettings { wait_max: Duration::ZERO, ..settings });
    let config = CompactionConfig { tombstones_kept: 5 * SECOND, dirty_per_mille_min: 0, ..Default::default() };
    world.replicas[0].log.lock().config.compaction = Some(config);
    world
}

fn latest(records: Vec<Record>) -> BTreeMap<Option<Bytes>, Bytes> {
    let all: BTreeMap<_, _> = records.into_iter().map(|record| (record.key, record.value)).collect();
    all.into_iter().filter_map(|(key, value)| Some((key, value?))).collect()
}

fn end_transaction(log: &mut Log, commit: bool, now: Timestamp) {
    let Some(first) = log.open_from.take() else { return };
    let (producer_id, producer_epoch, coordinator_epoch) = (1.into(), 0.into(), 0.into());
    if !commit {
        log.aborted.push(AbortedTransaction { producer: producer_id, first, marker: log.end() });
    }
    let marker = Marker { producer_id, producer_epoch, number: None, commit, coordinator_epoch };
    log.batches.push(stamped(&encode_marker(&marker, now), log.end()));
}

fn write_randomly(log: &mut Log, random: &mut StdRng, now: Timestamp) {
    let mut builder = RecordBatchBuilder::new(Compression::None);
    match random.random_range(0..6) {
        0 => return end_transaction(log, random.random(), now),
        1 => {
            log.open_from = log.open_from.or(Some(log.end()));
            builder = builder.producer(1.into(), 0.into(), 0.into()).transactional();
        }
        _ => {}
    }
    let (keys, value) = ([(); 3].map(|()| random.random_range(0..25).to_string()), log.end().to_string());
    let records = keys.each_ref().map(|key| (key.as_str(), random.random_bool(0.7).then_some(value.as_str())));
    log.batches.push(batch_with(builder, log.end(), now, &records));
}

#[test]
fn objects_keep_latest_value_of_each_key_under_faults() {
    for seed in 0..30 {
        let mut random = StdRng::seed_from_u64(seed);
        let keys_bytes_max = if seed % 2 == 0 { 200 } else { 1 << 20 };
        let world = compacted(UploadSettings { keys_bytes_max, backoff_max: SECOND, ..small() });
        let replica = &world.replicas[0];
        world.run(async {
            for _ in 0..100 {
                *world.store.mood.lock() = if random.random_bool(0.1) { Mood::Fails } else { Mood::Takes(SECOND / 30) };
                for _ in 0..random.random_range(0..4) {
                    write_randomly(&mut replica.log.lock(), &mut random, world.now());
                }
                replica.log.lock().term += u64::from(random.random_bool(0.1));
                world.wait(300).await;

                // A reader gets the start from the archive and the rest from the log, and knows no abort that is gone.
                let log = replica.log.lock();
                let (end, gone_to) = (log.catalog.end().unwrap_or_default(), log.catalog.clean_to());
                let known: Vec<_> = log.aborted.iter().copied().filter(|abort| abort.marker >= gone_to).collect();
                let mut read = visible(&world.batches(&log.catalog), &known);
                let mut written = visible(&log.batches, &log.aborted);
                read.extend(written.iter().filter(|record| record.offset >= end).cloned());
                for records in [&mut read, &mut written] {
                    records.retain(|record| log.open_from.is_none_or(|open| record.offset < open));
                }
                assert_eq!(latest(read), latest(written), "seed {seed}");
            }
            end_transaction(&mut replica.log.lock(), false, world.now());
            *world.store.mood.lock() = Mood::Takes(Duration::ZERO);
            let end = replica.log.lock().end();
            world.until(|| replica.catalog().clean_to() == end).await;
            world.wait(7_000).await;
        });
        let log = replica.log.lock();
        let (read, expected) =
            (visible(&world.batches(&log.catalog), &[]), latest(visible(&log.batches, &log.aborted)));
        assert_eq!((read.len(), latest(read)), (expected.len(), expected), "seed {seed}");
        assert!(log.catalog.cleanness().dropped_to > Offset::ZERO, "seed {seed}");
    }
}

#[test]
fn missing_object_ends_pass_and_is_named() {
    let world = compacted(small());
    let replica = &world.replicas[0];
    replica.log.lock().fill(1);
    world.run(async {
        world.until(|| replica.catalog().clean_to() == Offset::new(1)).await;
        let lost = names::object(&replica.catalog().objects()[0].name);
        world.store.files.lock().remove(&lost);
        replica.log.lock().fill(1);
        world.wait(5_000).await;
        assert!(world.uploads.status().error.unwrap().1.contains(&lost));
        assert_eq!((replica.catalog().clean_to(), replica.catalog().end()), (Offset::new(1), Some(Offset::new(2))));
    });
}

#[test]
fn open_cut_holds_back_running_pass() {
    let world = compacted(small());
    let replica = &world.replicas[0];
    replica.log.lock().batches = [0, 1].map(|at| batch(at.into(), world.now(), &[("key", Some("value"))])).to_vec();
    *world.store.mood.lock() = Mood::Takes(SECOND);
    world.run(async {
        world.until(|| world.store.count("put") == 2).await;
        let cut = world.uploads.cut(replica.leader()).await.unwrap();
        world.wait(60_000).await;
        assert_eq!(replica.catalog().records(), 2);
        let noted = cut.finish().await.unwrap().noted;
        world.until(|| replica.catalog().records() == 1).await;
        assert_eq!(noted, [names::object(&replica.catalog().objects()[0].name)]);
    });
}

#[test]
fn leader_that_has_dropped_a_tombstone_replaces_the_catalog() {
    let world = World::new(1, UploadSettings { wait_max: Duration::ZERO, ..small() });
    let replica = &world.replicas[0];
    replica.log.lock().batches = vec![batch(0.into(), world.now(), &[("deleted", Some("value"))])];
    world.run(async {
        world.until(|| !replica.catalog().is_empty()).await;
        {
            let mut log = replica.log.lock();
            (log.term, log.cleanness) = (2, Cleanness { clean_to: 2.into(), dropped_to: 2.into() });
            log.batches = vec![empty_batch(0.into(), 1.into(), 1.into()), empty_batch(1.into(), 2.into(), 1.into())];
            log.fill(20);
        }
        assert!(!world.backup(replica).await.unwrap().is_whole);
        world.until(|| replica.catalog().end() == Some(Offset::new(22))).await;
    });
    assert_eq!(world.batches(&replica.catalog()), replica.log.lock().batches);
    assert_eq!(replica.catalog().clean_to(), Offset::new(2));
}

#[test]
fn backup_is_not_as_clean_as_a_pass_that_ends_just_after_its_cut() {
    let world = World::new(1, small());
    let replica = &world.replicas[0];
    world.env.run(async {
        replica.log.lock().fill(8);
        world.backup(replica).await.unwrap();
        replica.log.lock().fill(8);
        let cut = world.uploads.cut(replica.leader()).await.unwrap();
        let mut cleaning = replica.catalog().cleaning();
        cleaning.cleanness.clean_to = 8.into();
        let end_of_pass = CatalogChange::Replace { old: Vec::new(), new: Vec::new(), cleaning };
        assert!(replica.log.lock().catalog.apply(&end_of_pass, Offset::ZERO));
        let catalog = cut.finish().await.unwrap().checkpoint.catalog;
        assert_eq!((catalog.clean_to(), catalog.end()), (Offset::ZERO, Some(Offset::new(16))));
    });
}

#[test]
fn lost_compacted_object_is_replaced_and_no_deleted_key_returns() {
    for keys_bytes_max in [200, 1 << 20] {
        let mut random = StdRng::seed_from_u64(1);
        let world = compacted(UploadSettings { keys_bytes_max, ..small() });
        let replica = &world.replicas[0];
        for _ in 0..80 {
            write_randomly(&mut replica.log.lock(), &mut random, world.now());
        }
        end_transaction(&mut replica.log.lock(), true, world.now());
        world.run(async {
            let end = replica.log.lock().end();
            world
                .until(|| replica.catalog().clean_to() == end && replica.catalog().cleanness().dropped_to.get() > 0)
                .await;
            world.wait(20_000).await;
            world.uploads.set_paused(true);
            let lost = replica.catalog().objects()[0];
            world.store.files.lock().remove(&names::object(&lost.name));
            let repaired =
                world.uploads.repair(replica.leader(), lost, Ways { puts_again: true, replaces: true }).await;
            assert_eq!(repaired, Ok(Repair::Replaced));
        });
        let (catalog, log) = (replica.catalog(), replica.log.lock());
        // Replicas may have forgotten the aborts below the offset up to which the catalog is clean.
        let archived = visible(&world.batches(&catalog), &[]);
        let keys: std::collections::BTreeSet<_> = archived.iter().map(|record| record.key.clone()).collect();
        assert_eq!((keys.len(), catalog.clean_to()), (archived.len(), log.end()));
        assert_eq!(latest(archived), latest(visible(&log.batches, &log.aborted)));
    }
}
