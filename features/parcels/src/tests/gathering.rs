//! When a batch waits for a parcel, and when that parcel is put.

use super::*;
use crate::load::BATCHES_MAX;
use crate::loaders;

#[test]
fn loaders_are_the_replicas_in_other_racks() {
    let replicas = [(A, Some("a")), (B, Some("b")), (C, None), (BrokerId::new(5), Some(""))];
    assert_eq!(loaders(Some("a"), replicas), [B]);
    assert_eq!(loaders(Some("c"), replicas), [A, B]);
    assert_eq!((loaders(None, replicas), loaders(Some(""), replicas)), (vec![], vec![]));
    assert_eq!(Scene::busy(settings()).offer(LARGE, &[]), Err(Reason::NoLoader));
}

#[test]
fn broker_with_100_kb_a_second_never_waits_and_sets_no_timer() {
    for (bytes, every) in [(1_000, 10), (100_000, 1_000), (1_000_000, 10_000)] {
        let mut scene = Scene::quiet(Settings::default());
        let batch = scene.batch(bytes);
        for _ in 0..200 {
            assert_eq!(scene.offer_batch(&batch, &[A, B]), Err(Reason::Quiet));
            assert_eq!(scene.sender.due(), None);
            scene.pass(every);
        }
    }
}

#[test]
fn bursts_with_empty_intervals_between_them_are_gathered() {
    let mut scene = Scene::busy(settings());
    for _ in 0..5 {
        let (_, ticket) = scene.begin_parcel(&[A, B]);
        scene.deliver();
        assert_eq!(scene.released[&ticket], None);
        scene.pass(750);
    }
    scene.pass(10_000);
    assert_eq!(scene.offer(LARGE, &[A, B]), Err(Reason::Quiet));
}

#[test]
fn stall_of_a_busy_producer_sends_no_later_batch_directly() {
    for (stall, batches) in [300, 1_000].into_iter().flat_map(|stall| (100..125).map(move |batches| (stall, batches))) {
        let mut scene = Scene::busy(settings());
        for number in 0..batches + 60 {
            // Three times the price in each interval.
            assert_eq!(scene.offer(32, &[A, B]).err(), None, "batch {number}; {stall} ms after {batches} batches");
            scene.pass(if number == batches { stall } else { 10 });
            scene.deliver();
        }
    }
}

#[test]
fn broker_that_has_become_quiet_stops_gathering_within_ten_intervals() {
    let mut scene = Scene::busy(settings());
    for _ in 0..100 {
        scene.begin_parcel(&[A, B]);
        scene.deliver();
    }
    for interval in 0..50 {
        let offered = scene.offer(25, &[A, B]);
        assert!(interval < 10 || offered == Err(Reason::Quiet), "{offered:?} in interval {interval}");
        scene.pass(250);
    }
}

#[test]
fn parcel_closes_after_its_time_or_at_its_size() {
    let mut scene = Scene::busy(settings());
    scene.offer(LARGE, &[A]).expect("gathered");
    scene.pass(249);
    scene.offer(LARGE, &[A]).expect("gathered");
    assert!(scene.puts.is_empty());
    scene.pass(1);
    assert_eq!(scene.puts.len(), 1);
    scene.offer(8_191, &[A]).expect("gathered");
    assert_eq!(scene.puts.len(), 1);
    scene.offer(1, &[A]).expect("gathered");
    assert_eq!(scene.puts.iter().map(|(_, file)| file.len()).collect::<Vec<_>>(), [2 * LARGE + 16, 8_192 + 16]);
}

#[test]
fn parcel_closes_at_its_number_of_batches() {
    let mut scene = Scene::busy(Settings { parcel_bytes_max: 8 << 20, ..settings() });
    for _ in 0..BATCHES_MAX {
        assert!(scene.puts.is_empty());
        scene.offer(1, &[A]).expect("gathered");
    }
    assert_eq!(scene.puts.len(), 1);
}

#[test]
fn parcel_is_put_only_if_it_pays_for_its_put_and_each_get() {
    let rows: [(&[&[BrokerId]], usize); 4] = [
        (&[&[A]], 1),
        (&[&[A, B], &[B, A, A]], 2),
        (&[&[A, B], &[A, C]], 3),
        // The section of A and C lies between the two of B.
        (&[&[B, C], &[A, B], &[A, C]], 4),
    ];
    for ((sets, gets), lacking) in rows.into_iter().flat_map(|row| [(row, 0), (row, 1)]) {
        let mut scene = Scene::busy(settings());
        let ticket = scene.offer(224 + 16 * gets - sets.len() - lacking, sets[0]).expect("gathered");
        for set in sets {
            scene.offer(1, set).expect("gathered");
        }
        scene.pass(250);
        assert_eq!(scene.puts.len(), 1 - lacking, "{sets:?}");
        scene.deliver();
        assert_eq!(scene.released[&ticket], (lacking == 1).then_some(Reason::TooSmall));
    }
}

#[test]
fn producer_that_cannot_fill_a_parcel_rarely_waits_and_large_batches_end_the_pause() {
    let (mut scene, mut waits) = (Scene::quiet(settings()), 0);
    let end = scene.now + ms(60_000);
    while scene.now < end {
        let is_gathered = scene.offer(80, &[A, B]).is_ok();
        waits += usize::from(is_gathered);
        scene.pass(if is_gathered { 250 } else { 10 });
    }
    assert!((5..=12).contains(&waits) && scene.puts.is_empty(), "{waits} of 240 intervals");
    for _ in 0..34 {
        scene.offer(LARGE, &[A, B]).ok();
        scene.pass(250);
        scene.deliver();
    }
    assert!(scene.offer(LARGE, &[A, B]).is_ok());
}

#[test]
fn new_times_apply_from_the_next_parcel() {
    let mut scene = Scene::busy(settings());
    let old = scene.offer(LARGE, &[A]).expect("gathered");
    scene.sender.configure(Settings { gather: ms(100), deadline: ms(200), ..settings() });
    scene.pass(250);
    let new = scene.offer(LARGE, &[A]).expect("gathered");
    scene.pass(100);
    assert_eq!(scene.puts.len(), 2);
    scene.pass(100);
    assert!(scene.waits(old) && !scene.waits(new));
}
