//! The rules by which a catalog accepts changes, and its encoding.

use bytes::Bytes;
use flowstone_protocol::{Offset, Timestamp};
use flowstone_storage::fuzz_targets::read_checkpoint;
use flowstone_storage::{ArchivedObject, Catalog, CatalogChange, CatalogCleaning, Checkpoint, Cleanness, small_file};

use crate::arbitrary_bytes;
use crate::archived_log::object;

fn clean_to(offset: i64) -> CatalogCleaning {
    let cleanness = Cleanness { clean_to: Offset::new(offset), dropped_to: Offset::new(3) };
    CatalogCleaning { cleanness, horizon: Timestamp::new(99) }
}

fn append(first: i64, end: i64) -> CatalogChange {
    CatalogChange::Append { object: object(first, end, 2), cleaning: clean_to(20) }
}

/// Returns a change that replaces the objects that begin at `old`, whose random bits are 1.
fn replace(old: &[i64], new: &[(i64, i64)]) -> CatalogChange {
    let old = old.iter().map(|first| object(*first, first + 1, 1).name).collect();
    CatalogChange::Replace { old, new: objects(new, 2), cleaning: clean_to(20) }
}

fn replace_all(new: &[(i64, i64)], clean: i64) -> CatalogChange {
    CatalogChange::ReplaceAll { objects: objects(new, 2), cleaning: clean_to(clean) }
}

fn objects(ranges: &[(i64, i64)], random: u128) -> Vec<ArchivedObject> {
    ranges.iter().map(|(first, end)| object(*first, *end, random)).collect()
}

/// Returns a catalog of the objects 0..10, 10..20 and 20..30, compacted up to 20, after the log start has moved.
fn three(log_start: i64) -> Catalog {
    let mut catalog = Catalog::default();
    let objects = objects(&[(0, 10), (10, 20), (20, 30)], 1);
    assert!(catalog.apply(&CatalogChange::ReplaceAll { objects, cleaning: clean_to(20) }, Offset::ZERO));
    catalog.trim(Offset::new(log_start));
    catalog
}

/// Applies `change` to [`three`]. `expected` lists the offsets between the resulting objects; `None` means ignored.
#[track_caller]
fn check(log_start: i64, change: CatalogChange, expected: Option<&[i64]>) {
    assert_eq!(CatalogChange::decode(&change.encode()).as_ref(), Ok(&change));
    let mut catalog = three(log_start);
    let is_accepted = catalog.apply(&change, Offset::new(log_start));
    let bounds: Vec<_> = catalog.start().into_iter().chain(catalog.objects().iter().map(|it| it.end)).collect();
    let bounds: Vec<_> = bounds.into_iter().map(Offset::get).collect();
    assert_eq!(is_accepted.then_some(&bounds[..]), expected);
    assert!(is_accepted || catalog == three(log_start), "an ignored change has changed the catalog");
    assert_eq!(catalog.bytes(), catalog.objects().iter().map(|object| object.bytes).sum::<u64>());
}

#[test]
fn appended_object_must_continue_the_catalog_or_contain_the_log_start() {
    check(0, append(30, 40), Some(&[0, 10, 20, 30, 40]));
    check(10, append(30, 40), Some(&[10, 20, 30, 40]));
    check(0, append(31, 40), None);
    check(0, append(29, 40), None);
    check(0, append(20, 30), None);
    check(0, append(30, 30), None);
    // Retention has emptied the catalog during the upload.
    check(30, append(30, 40), Some(&[30, 40]));
    check(39, append(30, 40), Some(&[30, 40]));
    check(40, append(30, 40), None);
    check(30, append(31, 40), None);
}

#[test]
fn replacement_must_name_existing_objects_and_keep_their_offsets() {
    check(0, replace(&[10], &[(10, 20)]), Some(&[0, 10, 20, 30]));
    check(0, replace(&[0, 10], &[(0, 20)]), Some(&[0, 20, 30]));
    check(0, replace(&[20], &[(20, 25), (25, 30)]), Some(&[0, 10, 20, 25, 30]));
    check(0, replace(&[], &[]), Some(&[0, 10, 20, 30]));
    check(0, replace(&[0, 20], &[(0, 30)]), None);
    check(0, replace(&[20, 30], &[(20, 40)]), None);
    check(0, replace(&[20], &[(20, 31)]), None);
    check(0, replace(&[20], &[(20, 29)]), None);
    check(5, replace(&[0], &[(5, 10)]), None);
    check(0, replace(&[20], &[]), None);
    check(0, replace(&[], &[(30, 40)]), None);
    let other = vec![object(10, 20, 9).name];
    check(0, CatalogChange::Replace { old: other, new: objects(&[(10, 20)], 2), cleaning: clean_to(20) }, None);
    // Retention has removed objects during the compaction.
    check(15, replace(&[0, 10], &[(0, 20)]), Some(&[0, 20, 30]));
    check(20, replace(&[0, 10], &[(0, 20)]), None);
    check(30, replace(&[], &[]), None);
}

#[test]
fn new_catalog_must_cover_the_old_one_and_be_as_clean() {
    check(0, replace_all(&[(0, 30)], 20), Some(&[0, 30]));
    check(15, replace_all(&[(0, 12), (12, 50)], 90), Some(&[12, 50]));
    check(0, replace_all(&[(0, 29)], 20), None);
    check(0, replace_all(&[(1, 30)], 20), None);
    check(0, replace_all(&[(0, 10), (11, 30)], 20), None);
    check(0, replace_all(&[], 20), None);
    check(0, replace_all(&[(0, 30)], 19), None);
}

#[test]
fn needed_catalog_is_not_dropped_even_after_it_was_empty() {
    check(0, CatalogChange::Drop, Some(&[]));
    check(0, CatalogChange::Needed, Some(&[0, 10, 20, 30]));
    let (mut catalog, log_start) = (three(0), Offset::new(30));
    assert!(catalog.apply(&CatalogChange::Needed, Offset::ZERO));
    catalog.trim(log_start);
    assert!(catalog.is_empty() && catalog.apply(&append(30, 40), log_start));
    assert!(!catalog.apply(&CatalogChange::Drop, log_start));
    assert_eq!(catalog.objects().len(), 1);
}

#[test]
fn records_of_partly_covered_objects_count_in_proportion() {
    let count = |from, to| three(0).records_between(Offset::new(from), Offset::new(to));
    assert_eq!([count(0, 30), count(5, 25), count(12, 14), count(25, 99), count(30, 40)], [30, 20, 2, 5, 0]);
}

fn checkpoint(catalog: Catalog) -> Checkpoint {
    Checkpoint {
        end_offset_at_applied: Offset::new(30),
        catalog,
        ..Checkpoint::creation(Bytes::from_static(b"members"))
    }
}

#[test]
fn only_checkpoints_with_a_catalog_have_version_2() {
    let mut only_needed = Catalog::default();
    only_needed.apply(&CatalogChange::Needed, Offset::ZERO);
    for (catalog, version) in [(Catalog::default(), 1), (three(30), 1), (three(0), 2), (only_needed, 2)] {
        let checkpoint = checkpoint(catalog);
        let file = checkpoint.encode();
        assert_eq!((file[8], Checkpoint::decode(&file)), (version, Ok(checkpoint)));
    }
}

#[test]
fn checkpoint_whose_catalog_does_not_fit_its_offsets_is_refused() {
    let unfit = [
        checkpoint(three(10)),
        Checkpoint { log_start: Offset::new(10), ..checkpoint(three(0)) },
        Checkpoint { end_offset_at_applied: Offset::new(29), ..checkpoint(three(0)) },
    ];
    for checkpoint in unfit {
        assert!(Checkpoint::decode(&checkpoint.encode()).is_err_and(|detail| detail.contains("catalog")));
    }
}

#[test]
fn arbitrary_change_is_refused_or_leaves_a_catalog_that_can_be_stored() {
    fn target(payload: &[u8]) {
        let Ok(change) = CatalogChange::decode(payload) else { return };
        assert_eq!(change.encode(), payload);
        let mut catalog = three(0);
        catalog.apply(&change, Offset::ZERO);
        catalog.records_between(Offset::new(5), Offset::new(i64::MAX));
        let stored = Checkpoint { end_offset_at_applied: Offset::new(i64::MAX), ..checkpoint(catalog) };
        assert_eq!(Checkpoint::decode(&stored.encode()), Ok(stored));
    }
    for change in [append(30, 40), replace(&[0, 10], &[(0, 20)]), replace_all(&[(0, 12), (12, 50)], 90)] {
        arbitrary_bytes::check(target, &change.encode(), 2_000);
    }
}

#[test]
fn arbitrary_catalog_behind_a_valid_checksum_is_refused_or_has_one_encoding() {
    const MAGIC: [u8; 8] = *b"FLOWSTAT";
    let mut only_needed = Catalog::default();
    only_needed.apply(&CatalogChange::Needed, Offset::ZERO);
    for catalog in [three(0), only_needed] {
        let file = checkpoint(catalog).encode();
        let body = small_file::unframe(MAGIC, 2, &file).expect("a checkpoint");
        arbitrary_bytes::check(|body| read_checkpoint(&small_file::frame(MAGIC, 2, body)), body, 4_000);
    }
}
