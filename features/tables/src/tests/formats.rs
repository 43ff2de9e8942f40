//! The parsers, with whole and with damaged files. Other engines' files are read in `tests/kafka-clients/tables`.

use flowstone_basics::random::Random;

use super::memory::{Memory, finish};
use crate::manifest::{self, Entry, Manifest, Status};
use crate::partition::Spec;
use crate::{Bounds, DataFile, Period, Version, is_manifest, names};

#[test]
fn files_are_read_back_and_damaged_ones_never_panic() {
    let table = finish(Memory::with_table_of(&[0], Some(Period::Day)).table().load()).unwrap().metadata;
    let partition = Spec::for_new_rows(&table).unwrap().partition_of([-1, -1]).unwrap();
    let bounds = Bounds { partition: [0, 7], offset: [3, i64::MAX], time_us: [i64::MIN, 9] };
    let entries = [Some(bounds), None].map(|bounds| {
        let partition = partition.clone();
        let file = DataFile { path: "ü".into(), format: "PARQUET".into(), rows: 5, bytes: 1 << 40, bounds, partition };
        Entry { status: Status::Existing, snapshot_id: i64::MAX, sequence: 1, file_sequence: 2, file }
    });
    let (manifest, bytes) = Manifest::write("m".into(), &table, table.schema(), 9, &entries);
    let list = manifest::write_list(&table, 9, std::slice::from_ref(&manifest), Some(("note", "text".into())));
    assert_eq!(manifest::read_list_property(&list, "note").unwrap(), "text");
    assert!(is_manifest(&bytes) && is_manifest(&list) && !is_manifest(b"PAR1"));
    assert_eq!(manifest.read(&table, &bytes).unwrap(), entries);
    assert_eq!(manifest::read_list(&list).unwrap(), std::slice::from_ref(&manifest));
    assert!((0..bytes.len()).all(|end| manifest.read(&table, &bytes[..end]).is_err()));

    let (originals, mut random) = ([bytes, list, serde_json::to_vec(&table).unwrap()], Random::from_seed(3));
    for round in 0..3000 {
        let mut damaged = originals[round % 3].clone();
        for _ in 0..random.within(1, 4) {
            let reach = random.one_of(&[150, damaged.len()]);
            let at = damaged.len() - 1 - random.index(reach);
            damaged[at] = random.bits() as u8;
        }
        match round % 3 {
            0 => drop(manifest.read(&table, &damaged)),
            1 => drop(manifest::read_list(&damaged)),
            _ => drop(
                serde_json::from_slice(&damaged).map(|table| Version::of(table, None).map(|version| version.period())),
            ),
        }
    }
}

#[test]
fn only_paths_inside_the_table_have_a_key() {
    let table = finish(Memory::with_table().table().load()).unwrap().metadata;
    assert_eq!(names::key(&table, "s3a://lake/orders/data/a"), Ok("data/a"));
    for path in ["s3://lake/orders2/data/a", "s3://lake/orders/../a", "s3://lake/orders//a", "s3://other/orders/a"] {
        assert!(names::key(&table, path).is_err(), "{path}");
    }
}

#[test]
fn times_have_the_partition_numbers_of_icebergs_transforms() {
    const SECOND_US: i64 = 1_000_000;
    let numbers =
        |time_us| [Period::Year, Period::Month, Period::Day, Period::Hour].map(|period| period.number_of(time_us));

    assert_eq!(numbers(0), [0, 0, 0, 0]);
    assert_eq!(numbers(-1), [-1, -1, -1, -1]);
    // The last moment of 29 February 2024, and the next.
    assert_eq!(numbers(1_709_251_200 * SECOND_US - 1), [54, 649, 19_782, 474_791]);
    assert_eq!(numbers(1_709_251_200 * SECOND_US), [54, 650, 19_783, 474_792]);
    // 1 January of the year 1.
    assert_eq!(numbers(-62_135_596_800 * SECOND_US), [-1969, -23_628, -719_162, -17_259_888]);
}
