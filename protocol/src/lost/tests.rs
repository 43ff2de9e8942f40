//! Tests of lost ranges.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;

fn ranges(text: &str) -> LostRanges {
    LostRanges::from_setting(text).expect("valid")
}

#[test]
fn added_range_joins_its_own_loss_and_is_not_acknowledged_by_an_earlier_one() {
    for (known, added, wanted) in [
        ("2/4/source/7/false", "4/6/source/7/false", "2/6/source/7/false"),
        ("2/4/source/7/false", "2/4/source/7/true", "2/4/source/7/true"),
        ("2/4/source/7/true", "2/4/source/7/false", "2/4/source/7/true"),
        ("2/4/recovery/8/false", "2/4/source/7/true", "2/4/recovery/8/false"),
        ("2/4/skip/7/true", "2/4/skip/8/false", "2/4/skip/7/true"),
        ("2/4/skip/7/true", "4/6/skip/8/false", "2/6/skip/8/false"),
        ("5//recovery/7/true", "5//recovery/8/false", "5//recovery/7/true;5//recovery/8/false"),
        ("5//recovery/7/false", "2/5/recovery/7/false", "2/5/recovery/7/false;5//recovery/7/false"),
    ] {
        assert_eq!(ranges(known).with(ranges(added).iter()), ranges(wanted), "{known} and {added}");
    }
}

#[test]
fn range_expires_once_a_deletion_has_passed_it() {
    for (text, from) in [("0/4/recovery/7/false", 5), ("2/4/skip/7/false", 4), ("4//restore/7/false", 5)] {
        let range = LostRange::from_text(text).expect("valid");
        assert_eq!((0..9).find(|start| range.is_expired(Offset::new(*start))), Some(from), "{text}");
    }
}

#[test]
fn append_behind_the_high_watermark_brings_no_range() {
    let (lost, batches) = (ranges("6/8/source/1/false").to_pb(), "x".into());
    let request = pb::AppendCopiedRequest { expected_offset: 3, skipped_to: 5, lost, batches, ..Default::default() };
    let stored = |end| ranges("").with(ranges("").news_in(&request, Offset::new(end), Timestamp::new(2)));
    assert_eq!((stored(3), stored(4)), (ranges("3/5/skip/2/false;6/8/source/1/false"), ranges("")));
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::with_cases(100) })]

    #[test]
    fn no_number_of_ranges_makes_one_forgotten(drawn in prop::collection::vec((0..900_i64, 0..5_i64, 0..3_i64), 0..200)) {
        let added = drawn.iter().map(|&(first, count, at)| LostRange {
            end: (count > 0).then_some(Offset::new(first + count)),
            ..LostRange::end_at(Offset::new(first), LossCause::Recovery, Timestamp::new(at))
        });
        let all = LostRanges::default().with(added.clone());
        prop_assert!(added.clone().all(|range| all.has(range)));
        prop_assert_eq!(LostRanges::from_setting(&all.setting(PartitionId::new(0)).1), Some(all));
    }

    #[test]
    fn parsed_setting_can_be_used(text in "((-1|[0-9]|9223372036854775807)/([0-9]|9223372036854775807|é)?/(skip|x)/-?1/true;?){0,3}") {
        if let Some(parsed) = LostRanges::from_setting(&text) {
            prop_assert!(parsed.iter().all(|range| range.first < range.complete_from() && parsed.has(range)));
        }
    }
}
