//! Random batches, with a bucket that fails, hangs, loses and damages files, and loaders that hang or refuse.

use std::collections::BTreeSet;

use super::*;

/// A batch that has got a ticket.
struct Tracked {
    batch: Bytes,
    loaders: Vec<BrokerId>,
    release_by: Instant,
}

#[test]
fn each_batch_is_released_in_time_references_resolve_to_it_and_nothing_is_left() {
    let mut outcomes = BTreeSet::new();
    for seed in 0..150 {
        run(seed, &mut outcomes);
    }
    let outside = [Reason::NoBucket, Reason::Exempt];
    let expected = Reason::ALL.into_iter().filter(|reason| !outside.contains(reason)).map(Some).chain([None]);
    assert_eq!(outcomes, expected.collect(), "the runs must reach every outcome");
}

fn run(seed: u64, outcomes: &mut BTreeSet<Option<Reason>>) {
    let mut random = Random::for_purpose(seed, 1);
    let settings = Settings { memory_bytes: random.one_of(&[40_000, 1 << 20]), probe_interval: ms(500), ..settings() };
    let (mut scene, mut tracked) = (Scene::quiet(settings), BTreeMap::new());
    let (batch_bytes_max, faults) = (random.one_of(&[100, 1_000, 4_000]), random.one_of(&[0, 50, 300]));
    for _ in 0..600 {
        match random.below(10) {
            0..3 => {
                let batch = scene.batch(1 + random.index(batch_bytes_max));
                let loaders: Vec<_> = [A, B, C].into_iter().filter(|_| !random.one_in(3)).collect();
                let latest = scene.now + random.millis(0, 5_000);
                let topic = TopicId::new(random.below(2).into());
                match scene.offer_as(Offer { topic, batch: &batch, loaders: &loaders, latest: Some(latest) }) {
                    Ok(ticket) => {
                        let release_by = latest.min(scene.now + settings.deadline);
                        assert!(tracked.insert(ticket, Tracked { batch, loaders, release_by }).is_none());
                    }
                    Err(reason) => _ = outcomes.insert(Some(reason)),
                }
            }
            3..5 => scene.pass(random.below(100)),
            _ if random.permille(faults) => mishap(&mut scene, &mut random),
            5 => scene.end_puts(true),
            _ => scene.load(random.one_of(&[A, B, C])),
        }
        for (ticket, direct) in std::mem::take(&mut scene.released) {
            let Tracked { batch, loaders, .. } = tracked.remove(&ticket).expect("released once");
            outcomes.insert(direct);
            // Some batches are never proposed.
            if !random.one_in(10) {
                let has_it = |to: &BrokerId| scene.send(*to, &batch).inspect(|got| assert_eq!(*got, batch)).is_some();
                let reached: Vec<_> = [A, B, C].into_iter().filter(has_it).collect();
                assert!(reached.iter().all(|to| loaders.contains(to)), "seed {seed}");
                assert_eq!(reached == loaders, direct.is_none(), "seed {seed}: {direct:?}");
                assert!(reached.iter().all(|to| scene.sender.reference(*to, &batch).is_none()), "seed {seed}");
            }
        }
        let status = scene.sender.status();
        assert!(tracked.values().all(|it| scene.now < it.release_by), "seed {seed}: a batch is overdue");
        assert_eq!(status.waiting_batches, tracked.len(), "seed {seed}");
        // Probes are put even if memory is used up.
        let limit = settings.memory_bytes / 2;
        assert!(status.memory_bytes <= limit + 16 * scene.probes, "seed {seed}");
        assert!(scene.loaders.values().all(|loader| loader.memory_bytes() <= limit), "seed {seed}");
    }
    scene.pass(60_000);
    scene.end_puts(true);
    assert!(scene.released.keys().eq(tracked.keys()) && scene.bucket.is_empty(), "seed {seed}");
    assert_eq!((scene.sender.status(), scene.sender.due()), (crate::Status::default(), None), "seed {seed}");
    assert!(scene.loaders.values().all(|loader| loader.memory_bytes() == 0), "seed {seed}");
}

fn mishap(scene: &mut Scene, random: &mut Random) {
    match random.below(12) {
        0..3 => scene.end_puts(false),
        3 => scene.bucket.clear(),
        4 => {
            for file in scene.bucket.values_mut() {
                let at = random.index(file.len());
                file[at] ^= 1;
            }
        }
        5 => scene.sender.release_topic(TOPIC, scene.now),
        6 => scene.pass(random.below(1_000)),
        _ => scene.refuse(random.one_of(&[A, B, C]), random.one_of(&[Answer::Failed, Answer::Full, Answer::Unable])),
    }
    scene.pass(0);
}
