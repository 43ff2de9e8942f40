//! When batches are released, and which links may send references.

use super::*;

#[test]
fn batch_is_released_by_its_last_loader_and_each_gets_one_reference() {
    let mut scene = Scene::busy(settings());
    let (batch, ticket) = scene.begin_parcel(&[A, B]);
    assert!(scene.loads.is_empty());
    scene.end_puts(true);
    scene.load(A);
    assert!(scene.waits(ticket) && scene.bucket.len() == 1);
    scene.load(B);
    assert_eq!((scene.released[&ticket], scene.bucket.len()), (None, 0));
    assert_eq!(scene.send(C, &batch), None);
    for loader in [A, B] {
        assert!(scene.sender.has_places());
        assert_eq!(scene.send(loader, &batch).as_ref(), Some(&batch));
        assert_eq!(scene.send(loader, &batch), None);
        assert_eq!(scene.loaders[&loader].due(), None);
    }
    assert!(!scene.sender.has_places());
    assert_eq!((scene.sender.status(), scene.sender.due()), (crate::Status::default(), None));
}

#[test]
fn batch_is_found_by_its_address_and_length_and_not_by_its_content() {
    let mut scene = Scene::busy(settings());
    let (batch, _) = scene.begin_parcel(&[A]);
    scene.deliver();
    assert_eq!(scene.send(A, &Bytes::copy_from_slice(&batch)), None);
    assert_eq!(scene.send(A, &batch.slice(..LARGE - 1)), None);
    assert!(scene.send(A, &batch).is_some());
}

#[test]
fn late_loader_gets_the_bytes_and_delays_only_its_own_partitions() {
    let mut scene = Scene::busy(settings());
    let other = scene.offer(10, &[A]).expect("gathered");
    let (batch, ticket) = scene.begin_parcel(&[A, B]);
    scene.end_puts(true);
    scene.load(A);
    assert_eq!(scene.released[&other], None);
    scene.pass(749);
    assert!(scene.waits(ticket));
    let late = scene.bucket.clone();
    scene.pass(1);
    assert_eq!((scene.released[&ticket], scene.bucket.len()), (Some(Reason::Deadline), 0));
    scene.bucket = late;
    scene.load(B);
    assert_eq!((scene.send(A, &batch), scene.send(B, &batch)), (Some(batch), None));
}

#[test]
fn refusal_releases_at_once_with_its_reason() {
    for (answer, reason) in
        [(Answer::Full, Reason::Memory), (Answer::Failed, Reason::LoadFailed), (Answer::Unable, Reason::LoaderAway)]
    {
        let mut scene = Scene::busy(settings());
        let (batch, ticket) = scene.begin_parcel(&[A, B]);
        scene.end_puts(true);
        scene.refuse(B, Answer::from_code(answer.code()));
        scene.load(A);
        assert_eq!(scene.released[&ticket], Some(reason));
        assert_eq!((scene.send(A, &batch), scene.send(B, &batch)), (Some(batch), None));
    }
}

#[test]
fn failed_or_late_put_asks_no_loader_and_is_deleted() {
    for (after, is_stored, reason) in [(0, false, Reason::PutFailed), (750, true, Reason::Deadline)] {
        let mut scene = Scene::busy(settings());
        let (_, ticket) = scene.begin_parcel(&[A, B]);
        scene.pass(after);
        scene.end_puts(is_stored);
        assert_eq!(scene.released[&ticket], Some(reason));
        assert!(scene.loads.is_empty() && scene.bucket.is_empty() && !scene.sender.has_places());
    }
}

#[test]
fn broker_that_stalls_past_the_deadline_puts_nothing() {
    let mut scene = Scene::busy(settings());
    let ticket = scene.offer(LARGE, &[A]).expect("gathered");
    scene.now += ms(1_000);
    scene.pass(0);
    assert_eq!((scene.released[&ticket], scene.puts.len()), (Some(Reason::Deadline), 0));
}

#[test]
fn short_timeout_releases_only_its_own_batch() {
    let mut scene = Scene::busy(settings());
    let batch = scene.batch(10);
    let [hasty, impatient] = [625, 650].map(|millis| {
        scene.offer_as(Offer { topic: TOPIC, batch: &batch, loaders: &[A], latest: Some(scene.now + ms(millis)) })
    });
    assert_eq!(hasty, Err(Reason::ShortTimeout));
    let (_, patient) = scene.begin_parcel(&[A]);
    scene.pass(400);
    assert_eq!(scene.released, [(impatient.expect("gathered"), Some(Reason::ShortTimeout))].into());
    scene.deliver();
    assert_eq!(scene.released[&patient], None);
}

#[test]
fn changed_setting_releases_its_topic_and_a_stop_releases_all() {
    let mut scene = Scene::busy(settings());
    let (_, under_way) = scene.begin_parcel(&[A]);
    let open = scene.offer(LARGE, &[A]).expect("gathered");
    let batch = scene.batch(LARGE);
    let other = scene.offer_as(Offer { topic: TopicId::new(2), batch: &batch, loaders: &[A], latest: None });
    scene.sender.release_topic(TOPIC, scene.now);
    scene.pass(0);
    assert_eq!(scene.released, [under_way, open].map(|ticket| (ticket, Some(Reason::Withdrawn))).into());
    scene.sender.stop(scene.now);
    scene.pass(0);
    assert_eq!(scene.released[&other.expect("gathered")], Some(Reason::Withdrawn));
    assert_eq!(scene.offer(LARGE, &[A]), Err(Reason::Withdrawn));
}

#[test]
fn unused_place_expires_before_its_section() {
    let mut scene = Scene::busy(settings());
    let (batch, _) = scene.begin_parcel(&[A, B]);
    scene.deliver();
    scene.pass(3_999);
    assert!(scene.send(A, &batch).is_some());
    scene.pass(1);
    assert_eq!((scene.send(B, &batch), scene.sender.status().memory_bytes), (None, 0));
    scene.pass(999);
    assert!(scene.loaders[&B].memory_bytes() >= LARGE);
    scene.pass(1);
    assert_eq!(scene.loaders[&B].memory_bytes(), 0);
}

#[test]
fn release_after_a_section_has_expired_gives_no_reference_to_it() {
    let mut scene = Scene::busy(Settings { deadline: ms(10_000), ..settings() });
    let (batch, ticket) = scene.begin_parcel(&[A, B]);
    scene.end_puts(true);
    scene.load(A);
    scene.pass(6_000);
    scene.load(B);
    assert_eq!((scene.released[&ticket], scene.send(A, &batch)), (Some(Reason::Deadline), None));
}

#[test]
fn full_memory_releases_the_oldest_parcel_and_counts_it_until_the_store_drops_it() {
    let mut scene = Scene::busy(Settings { memory_bytes: 2 * 40_000, ..settings() });
    let mut tickets = Vec::new();
    while scene.released.is_empty() {
        tickets.push(scene.offer(5_000, &[A]).expect("gathered"));
    }
    assert_eq!((tickets.len(), &scene.released), (4, &[(tickets[0], Some(Reason::Memory))].into()));
    let refusal = (0..10).find_map(|_| scene.offer(5_000, &[A]).err());
    assert_eq!(refusal, Some(Reason::Memory));
    scene.pass(1_000);
    let sealed: usize = scene.puts.iter().map(|(_, file)| file.len()).sum();
    assert!(sealed > 20_000 && scene.sender.status().memory_bytes == sealed);
    scene.end_puts(false);
    assert_eq!(scene.sender.status().memory_bytes, 0);
}

#[test]
fn places_of_a_lagging_follower_give_way_to_new_batches() {
    let mut scene = Scene::busy(Settings { memory_bytes: 2 * 15_000, ..settings() });
    for _ in 0..20 {
        let (batch, _) = scene.begin_parcel(&[A, B]);
        scene.end_puts(true);
        scene.load(A);
        scene.refuse(B, Answer::Loaded);
        assert_eq!(scene.send(A, &batch), Some(batch));
    }
}
