//! A bucket or a loader that goes away, and comes back.

use super::*;

impl Scene {
    /// Offers large batches, which must all go directly, until the next probe is put.
    fn await_probe(&mut self, loaders: &[BrokerId], reason: Reason) {
        let (probes, end) = (self.probes, self.now + ms(5_000));
        while self.probes == probes {
            assert!(self.now < end, "no probe");
            assert_eq!(self.offer(LARGE, loaders), Err(reason));
            self.pass(50);
        }
    }

    /// Lets a parcel miss its deadline for want of an answer from `B`.
    fn miss_b(&mut self, loaders: &[BrokerId]) {
        self.begin_parcel(loaders);
        self.end_puts(true);
        self.load(A);
        self.pass(750);
        self.loads.clear();
    }

    fn without_bucket() -> Self {
        let mut scene = Self::busy(settings());
        for _ in 0..3 {
            assert!(!scene.sender.status().is_bucket_away);
            scene.begin_parcel(&[A, B]);
            scene.pass(750);
            scene.end_puts(false);
        }
        assert!(scene.sender.status().is_bucket_away);
        scene
    }
}

#[test]
fn three_missed_parcels_stop_gathering_until_three_probes_in_a_row_succeed() {
    let mut scene = Scene::without_bucket();
    for is_good in [false, true, true, false, true, true, true] {
        scene.await_probe(&[A, B], Reason::BucketAway);
        if is_good { scene.deliver() } else { scene.end_puts(false) }
    }
    assert_eq!((scene.sender.status(), scene.sender.due()), (crate::Status::default(), None));
    let (_, ticket) = scene.begin_parcel(&[A, B]);
    scene.deliver();
    assert_eq!(scene.released[&ticket], None);
}

#[test]
fn each_quick_relapse_doubles_the_probes_that_end_an_outage() {
    for (reason, first) in [(Reason::BucketAway, 3), (Reason::LoaderAway, 1)] {
        let mut scene = Scene::busy(settings());
        for (good_parcels, factor) in [(0, 1), (0, 2), (200, 4), (0, 8), (0, 16), (0, 16), (240, 1)] {
            for _ in 0..good_parcels {
                scene.begin_parcel(&[B]);
                scene.deliver();
            }
            for _ in 0..3 {
                scene.begin_parcel(&[B]);
                scene.end_puts(reason == Reason::LoaderAway);
                scene.refuse(B, Answer::Failed);
            }
            for _ in 0..first * factor {
                scene.await_probe(&[B], reason);
                scene.deliver();
            }
            assert_eq!(scene.sender.status().absent_loaders, []);
            assert!(!scene.sender.status().is_bucket_away);
        }
    }
}

#[test]
fn misses_that_are_not_in_a_row_change_nothing() {
    let mut scene = Scene::busy(settings());
    for _ in 0..3 {
        for _ in 0..2 {
            scene.begin_parcel(&[A, B]);
            scene.end_puts(false);
        }
        scene.miss_b(&[A, B]);
        scene.miss_b(&[A, B]);
        scene.begin_parcel(&[A, B]);
        scene.deliver();
    }
    assert_eq!(scene.probes, 0);
}

#[test]
fn parcel_that_is_open_when_the_outage_begins_is_not_put() {
    let mut scene = Scene::busy(settings());
    (0..3).for_each(|_| drop(scene.begin_parcel(&[A])));
    let ticket = scene.offer(LARGE, &[A]).expect("gathered");
    scene.end_puts(false);
    scene.pass(250);
    assert_eq!((scene.released[&ticket], scene.puts.len()), (Some(Reason::BucketAway), 0));
}

#[test]
fn slow_puts_count_against_the_bucket_and_slow_gets_against_the_loaders() {
    for (put, is_bucket_away, absent) in [(700, true, 0), (100, false, 2)] {
        let mut scene = Scene::busy(settings());
        for _ in 0..3 {
            scene.begin_parcel(&[A, B]);
            scene.pass(put);
            scene.end_puts(true);
            scene.pass(750 - put);
        }
        let status = scene.sender.status();
        assert_eq!((status.is_bucket_away, status.absent_loaders.len()), (is_bucket_away, absent));
        assert!(scene.offer(LARGE, &[A, B]).is_err());
    }
}

#[test]
fn loader_that_misses_three_parcels_is_left_out_until_it_loads_a_probe() {
    let mut scene = Scene::busy(settings());
    (0..3).for_each(|_| scene.miss_b(&[A, B]));
    assert_eq!(scene.sender.status().absent_loaders, [(B, Answer::Failed)]);
    let (batch, ticket) = scene.begin_parcel(&[A, B]);
    scene.end_puts(true);
    scene.load(A);
    assert_eq!((scene.released[&ticket], scene.loads.len()), (Some(Reason::LoaderAway), 0));
    assert_eq!((scene.send(A, &batch), scene.send(B, &batch)), (Some(batch), None));
    scene.await_probe(&[B], Reason::LoaderAway);
    scene.end_puts(true);
    scene.await_probe(&[B], Reason::LoaderAway);
    scene.deliver();
    assert_eq!(scene.sender.status().absent_loaders, []);
    assert!(scene.offer(LARGE, &[B]).is_ok());
}

#[test]
fn loader_without_a_bucket_is_left_out_at_once_and_a_full_one_after_three_parcels() {
    for (answer, times) in [(Answer::Unable, 1), (Answer::Full, 3)] {
        let mut scene = Scene::busy(settings());
        for _ in 0..times {
            scene.begin_parcel(&[B]);
            scene.end_puts(true);
            scene.refuse(B, answer);
        }
        assert_eq!(scene.sender.status().absent_loaders, [(B, answer)]);
    }
}

#[test]
fn outage_is_forgotten_after_a_minute_without_batches() {
    let mut without_loader = Scene::busy(settings());
    (0..3).for_each(|_| without_loader.miss_b(&[B]));
    for mut scene in [Scene::without_bucket(), without_loader] {
        scene.pass(600_000);
        scene.end_puts(false);
        assert_eq!((scene.probes, scene.sender.due()), (11, None));
        assert_eq!(scene.sender.status(), crate::Status::default());
    }
}

#[test]
fn stall_of_the_sender_counts_against_nobody() {
    for (is_stored, has_failed_calls) in [(false, false), (true, false), (true, true)] {
        let mut scene = Scene::busy(settings());
        for _ in 0..3 {
            scene.offer(8_192, &[A]).expect("gathered");
        }
        if is_stored {
            scene.end_puts(true);
        }
        scene.now += ms(2_000);
        if has_failed_calls {
            scene.refuse(A, Answer::Failed)
        } else {
            scene.end_puts(false)
        }
        assert_eq!((scene.released.len(), scene.sender.status()), (3, crate::Status::default()));
    }
}
