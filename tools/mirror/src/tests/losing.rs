//! Sources and mirrors that know which records they have lost.

use std::sync::Arc;

use flowstone_protocol::lost::LostRanges;
use flowstone_protocol::{LeaderEpoch, PartitionId, pb};

use super::world::{SECOND, World};
use crate::partition::PartitionCopy;
use crate::{Mode, Outcome, Settings};

/// Returns a world whose compacted topic has one batch for each of the keys. The first `copied` are mirrored.
fn with_keys(keys: &[&str], copied: usize) -> World {
    let mut world = World::new(1);
    let settings = [("cleanup.policy", "compact"), ("delete.retention.ms", "1000")];
    world.source.topic("t").settings.extend(settings.map(|(key, value)| (key, value.to_owned())));
    keys[..copied].iter().for_each(|key| world.log().put(&[(key, Some("1"))]));
    world.start(Mode::Run);
    world.sync();
    world.copiers.clear();
    world.pass(SECOND * 2);
    keys[copied..].iter().for_each(|key| world.log().put(&[(key, Some("1"))]));
    world
}

/// Gives the source these ranges, and removes their records.
fn lose(world: &mut World, ranges: &str) {
    let lost = LostRanges::from_setting(ranges).unwrap();
    world.log().batches.retain(|(base, ..)| !lost.contains((*base).into()));
    world.source.topic("t").settings.insert("flowstone.lost.offsets.0", ranges.to_owned());
}

fn stored(world: &World) -> String {
    world.copy().lost.setting(PartitionId::new(0)).1
}

#[test]
fn mirror_stores_only_what_it_lacks_and_follows_an_acknowledgement() {
    let mut world = with_keys(&["a", "b", "c", "d", "e"], 3);
    lose(&mut world, "0/1/restore/7/false;2/4/restore/7/false");
    world.restart();
    world.until("the hole", |world| world.copy().end > 3);
    assert_eq!(stored(&world), "3/4/source/7/false");
    world.sync();
    // No record follows the lost end.
    lose(&mut world, "0/1/restore/7/true;2/4/restore/7/true;5//recovery/8/false");
    world.restart();
    world.sync();
    assert_eq!(stored(&world), "3/4/source/7/true;5//source/8/false");
}

#[test]
fn mirror_gets_no_ranges_of_a_source_that_is_not_checked_yet() {
    let (mut copy, settings) = (PartitionCopy::new(1, true), Settings::default());
    copy.learn_losses(LostRanges::from_setting("3//recovery/7/false").unwrap(), LeaderEpoch::new(1));
    let question = copy.ask_for_end(SECOND, &settings).unwrap();
    copy.answered(SECOND, question.sent, &pb::AppendCopiedResult { end_offset: 5, ..Default::default() }, &settings);
    copy.forget_end();
    let question = copy.ask_for_end(SECOND, &settings).unwrap();
    assert_eq!((question.sent.expected.get(), question.lost), (5, LostRanges::default()));
}

#[test]
fn repair_removes_a_deleted_key_and_none_that_may_be_lost() {
    for is_acknowledged in [false, true] {
        let mut world = with_keys(&["deleted", "lost", "c"], 3);
        lose(&mut world, &format!("1/2/restore/7/{is_acknowledged}"));
        [("deleted", None), ("d", Some("1"))].into_iter().for_each(|record| world.log().put(&[record]));
        world.log().compact_keys();
        let removed = vec![("t/0".to_owned(), vec!["deleted".into()])];
        assert_eq!(world.finish(Mode::Repair(Arc::new(|_| true))), Outcome::Repaired { removed, stops: Vec::new() });
        assert!(world.has_noted("keeps 1 key(s)"));
    }
}

#[test]
fn key_whose_newer_record_is_lost_is_kept() {
    // Compaction has removed the source's older record, or the mirror has both.
    for (copied, is_compacted) in [(2, true), (3, false)] {
        let mut world = with_keys(&["a", "b", "a", "c"], copied);
        if is_compacted {
            world.log().compact_keys();
        }
        lose(&mut world, "2/3/recovery/7/false");
        world.restart();
        world.sync();
        assert!(world.has_noted("keeps 1 key(s)"), "{copied}");
    }
}

#[test]
fn hole_of_the_mirror_is_neither_a_deletion_nor_another_log() {
    let mut world = with_keys(&["a", "b", "a", "c", "c"], 3);
    let copy = &mut world.destination.topics.get_mut("t").unwrap().partitions[0];
    copy.batches.pop();
    copy.lost = LostRanges::from_setting("2/3/recovery/7/false").unwrap();
    world.log().compact_keys();
    world.restart();
    world.sync();
    assert!(world.has_noted("comparing the keys"));
}

#[test]
fn recovered_source_is_not_read_until_its_ranges_are() {
    let mut world = with_keys(&["a", "b", "c"], 1);
    world.log().epoch += 1 << 20;
    world.log().elect();
    world.source.topic("t").settings.insert("flowstone.lost.offsets.0", "unreadable".to_owned());
    world.restart();
    world.pass(SECOND * 20);
    assert!(world.has_noted("tells what it has lost") && world.copy().end == 1);
    lose(&mut world, "1/2/recovery/7/false");
    world.sync();
    assert_eq!((world.copy().end, stored(&world).as_str()), (3, "1/2/source/7/false"));
}
