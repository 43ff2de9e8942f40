//! A new replica copies the runs of another one.

use std::sync::atomic::Ordering::Relaxed;

use flowstone_storage::SimDisk;
use flowstone_storage::sim_disk::Crash;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::world::{DIR, World, files, new_disk};
use crate::remove_files;

/// Returns a world whose index is about to start empty, and the disk of its peer, which has indexed 300 batches.
fn new_replica(seed: u64) -> (World, SimDisk) {
    let (mut world, disk) = (World::new(seed), new_disk(seed));
    world.start_other(&disk);
    world.fill(300, 100);
    world.crash(Crash::Process, |world| {
        remove_files(&world.disk, DIR.as_ref()).unwrap();
        *world.peer.0.lock() = Some(world.start_other(&disk));
        world.pass(1000);
    });
    (world, disk)
}

#[test]
fn new_replica_copies_runs_and_reads_only_the_rest_of_the_log() {
    let (mut world, _) = new_replica(1);
    world.check_keys(100);
    assert_eq!(world.index.status().copies, 1);
    assert!(world.partition.offsets_read.load(Relaxed) < 15);
    world.crash(Crash::Power, |world| *world.peer.0.lock() = None);
    world.check_keys(100);
    assert!(world.partition.offsets_read.load(Relaxed) < 15);
}

#[test]
fn copy_succeeds_while_its_source_merges() {
    for seed in 0..5 {
        let (world, _) = new_replica(seed);
        for _ in 0..100 {
            world.partition.change(|log| log.put("k0"));
            world.pass(2);
        }
        world.check_keys(100);
        world.pass(1000);
        assert_eq!((world.index.status().copies, world.verify().problems.len()), (1, 0));
        assert_eq!(files(&world.disk).len(), world.index.status().runs);
    }
}

#[test]
fn damaged_run_of_the_source_is_not_taken() {
    let (world, disk) = new_replica(1);
    disk.flip_bit(&files(&disk)[0], 500, 0);
    world.pass(1000);
    world.check_keys(100);
    let status = world.index.status();
    assert_eq!((status.copies, status.rebuilds, status.runs), (0, 0, files(&world.disk).len()));
}

#[test]
fn mutated_requests_of_a_peer_get_an_error_or_a_bounded_answer() {
    let world = World::new(1);
    world.fill(50, 50);
    let id = world.index.0.state.lock().runs[0].id().to_le_bytes();
    let valid = [&[0x0a, 13, 0x09][..], &id, &[0x10, 5, 0x18, 100]].concat();
    assert_eq!(world.wait(world.index.serve(valid.clone().into())).unwrap().len(), 100);
    let mut random = StdRng::seed_from_u64(1);
    for _ in 0..2000 {
        let mut request = valid.clone();
        let at = random.random_range(0..request.len());
        let bytes: Vec<u8> = (0..random.random_range(0..10)).map(|_| random.random::<u8>() | 0x80).collect();
        request[1] += bytes.len() as u8;
        request.splice(at..at, bytes);
        assert!(world.wait(world.index.serve(request.into())).map_or(true, |answer| answer.len() < 10_000));
    }
    assert_eq!(world.index.status().rebuilds, 0);
}
