//! Single cases of commits, expiry and upkeep.

use std::sync::Arc;

use bytes::Bytes;
use flowstone_basics::random::Random;

use super::lake::{Lake, MINUTE_MS};
use super::memory::{LOCATION, Memory, finish, point, schema};
use crate::metadata::{MAIN, Metadata, Snapshot};
use crate::names::Kind;
use crate::partition::Spec;
use crate::update::Update;
use crate::version::{IN_LIST, PROGRESS};
use crate::{
    Bounds, Catalog, Change, DataFile, Edit, Expiry, Files, Folder, NewSchema, Period, Refusal, Schema, manifest,
    names, upkeep,
};

#[test]
fn repeated_commit_adds_nothing() {
    let mut lake = Lake::new();
    let (change, rival) = (lake.append(0), lake.append(0));
    lake.commit(&change).unwrap();
    assert_eq!(lake.commit(&change).unwrap().current().unwrap().summary["total-records"], "1");
    assert_eq!(lake.commit(&rival).unwrap_err(), Refusal::Moved(0));
}

#[test]
fn one_id_for_two_columns_is_refused_and_the_same_schema_is_shared() {
    let mut lake = Lake::new();
    let [first, other, same] = [(0, "a"), (1, "b"), (1, "a")].map(|(partition, column)| Change {
        schema: Some(NewSchema {
            before: lake.version().schema(),
            after: Schema { fields: schema(&[column])["fields"].take(), last_id: 4, origins: Some(column.into()) },
        }),
        ..lake.append(partition)
    });
    lake.commit(&first).unwrap();
    assert_eq!(lake.commit(&other).unwrap_err(), Refusal::SchemaChanged);
    let table = lake.commit(&same).unwrap();
    assert_eq!((table.schemas.len(), table.current_schema_id, table.last_column_id), (2, 1, 4));
}

#[test]
fn expiry_keeps_tagged_and_recent_snapshots_and_times_never_go_back() {
    let mut lake = Lake::new();
    let first = lake.fill(1).snapshots[0].snapshot_id;
    lake.alter(&[point("audit", "tag", first)]);
    let sequences = |table: &Metadata| Vec::from_iter(table.snapshots.iter().map(|snapshot| snapshot.sequence_number));
    let table = lake.fill(11);
    assert_eq!((sequences(&table), table.snapshot_log.len()), (vec![1, 7, 8, 9, 10, 11, 12], 6));
    lake.now_ms += 60 * MINUTE_MS;
    let table = lake.fill(1);
    assert_eq!(sequences(&table), [1, 11, 12, 13]);
    lake.now_ms = 0;
    assert!(lake.fill(1).last_updated_ms > table.last_updated_ms);
}

#[test]
fn expiry_by_number_keeps_the_newest_snapshots_and_the_tagged_ones() {
    let mut lake = Lake::new();
    let first = lake.fill(1).snapshots[0].snapshot_id;
    lake.alter(&[point("audit", "tag", first)]);
    for _ in 0..9 {
        let mut change = lake.append(0);
        change.expiry = crate::Expiry::Beyond(4);
        lake.commit(&change).unwrap();
    }
    let sequences = lake.version().metadata.snapshots.into_iter().map(|snapshot| snapshot.sequence_number);
    assert_eq!(Vec::from_iter(sequences), [1, 7, 8, 9, 10]);
}

#[test]
fn sweep_deletes_only_own_unused_files_and_corrects_the_hint() {
    let mut lake = Lake::new();
    let abandoned = lake.append(1);
    for key in ["data/00000-0-spark.parquet", "metadata/version-hint.text"] {
        finish(lake.memory.put(key, "1".into())).unwrap();
    }
    lake.fill(40);
    for (is_enabled, files) in [("false", 42), ("true", 41)] {
        lake.alter(&[Update::SetProperties { updates: [("gc.enabled".into(), is_enabled.into())].into() }]);
        finish(lake.table.sweep()).unwrap();
        assert_eq!(lake.count("data/"), files);
    }
    assert!(finish(lake.table.sweep()).unwrap().contains(&format!("{LOCATION}/data/00000-0-spark.parquet")));
    assert_eq!(finish(lake.memory.get("metadata/version-hint.text")).unwrap(), "43");
    assert!(lake.count("metadata/") < 30, "{}", lake.count("metadata/"));
    assert_eq!(lake.commit(&abandoned).unwrap_err(), Refusal::BelowLimit);
}

#[test]
fn merge_is_refused_once_the_table_has_delete_files() {
    let mut lake = Lake::new();
    let table = lake.fill(2);
    let key = names::key(&table, &table.current().unwrap().manifest_list).unwrap();
    let mut manifests = manifest::read_list(&finish(lake.memory.get(key)).unwrap()).unwrap();
    manifests[0].has_deletes = true;
    finish(lake.memory.put(key, Bytes::from(manifest::write_list(&table, 1, &manifests, None)))).unwrap();
    let removed = finish(lake.table.contents(&lake.version())).unwrap().files;
    let merge = Change { edit: Edit::Merge, removed, ..lake.append(0) };
    assert_eq!(lake.commit(&merge).unwrap_err(), Refusal::DeleteFiles);
    lake.fill(1);
    assert!(finish(lake.table.contents(&lake.version())).unwrap().has_deletes);
}

#[test]
fn replaced_content_a_moved_folder_and_a_store_without_conditions_stop() {
    let mut lake = Lake::new();
    let ours = lake.fill(1).snapshots.remove(0);
    let moved = Folder::new(Arc::new(lake.memory.clone()), "s3://lake/copy".to_owned());
    assert!(finish(moved.load()).unwrap_err().to_string().contains("was written in s3://lake/orders"));

    let snapshot = Snapshot { snapshot_id: 7, sequence_number: 2, summary: Default::default(), ..ours };
    lake.alter(&[Update::AddSnapshot { snapshot }, point(MAIN, "branch", 7)]);
    assert!(finish(lake.table.load()).unwrap_err().to_string().contains("was replaced"));

    finish(lake.memory.folder().check_store(1)).unwrap();
    let careless = Memory { ignores_conditions: true, ..Memory::default() };
    assert!(finish(careless.folder().check_store(1)).unwrap_err().to_string().contains("If-None-Match"));
}

#[test]
fn a_day_of_uneven_commits_leaves_few_files_and_rewrites_rows_rarely() {
    let (table, mut random) = (Lake::new().version().metadata, Random::from_seed(2));
    let (mut files, mut added, mut rewritten) = (Vec::<DataFile>::new(), 0, 0);
    for minute in 0..1440 {
        let rows = 1 << random.below(17);
        let mut file = |rows| DataFile {
            path: names::new_path(&table, Kind::Data, &mut random).unwrap(),
            partition: Spec::for_new_rows(&table).unwrap().partition_of([0, 0]).unwrap(),
            format: String::new(),
            rows,
            bytes: 3000 + 20 * rows,
            bounds: Some(Bounds { time_us: [0, minute * MINUTE_MS * 1000], ..Bounds::default() }),
        };
        files.push(file(rows));
        added += rows;
        for group in upkeep::merges(&table, &files, 128 << 20, None) {
            let rows = group.iter().map(|file| file.rows).sum();
            files.retain(|file| !group.contains(file));
            files.push(file(rows));
            rewritten += rows;
        }
    }
    assert!(files.len() < 100 && rewritten < 3 * added, "{} files, {rewritten} of {added} rows", files.len());
    let old = |minute| upkeep::take_older(&mut files.clone(), minute * MINUTE_MS).len();
    assert!(old(0) == 0 && old(1439) < files.len() && old(1440) == files.len());
}

#[test]
fn hours_that_get_no_more_rows_end_as_one_file_each() {
    let mut table = Lake::of(Memory::with_table_of(&[0], Some(Period::Hour))).version().metadata;
    let mut random = Random::from_seed(2);
    let mut files = Vec::<DataFile>::new();
    let mut rewritten = 0;

    for minute in 0..6 * 60 {
        table.last_sequence_number = minute;
        let time_us = [minute * MINUTE_MS * 1000; 2];
        let new = DataFile {
            path: names::new_path(&table, Kind::Data, &mut random).unwrap(),
            partition: Spec::for_new_rows(&table).unwrap().partition_of(time_us).unwrap(),
            format: String::new(),
            rows: 1,
            bytes: 3000,
            bounds: Some(Bounds { time_us, ..Bounds::default() }),
        };
        files.push(new);
        for group in upkeep::merges(&table, &files, 128 << 20, None) {
            assert!(group.iter().all(|file| file.partition == group[0].partition));
            let rows = group.iter().map(|file| file.rows).sum();
            let path = names::new_path(&table, Kind::Data, &mut random).unwrap();
            files.retain(|file| !group.contains(file));
            files.push(DataFile { path, rows, ..group[0].clone() });
            rewritten += rows;
        }
    }

    let rows_of_files = |hour| {
        let of_hour = files.iter().filter(|file| file.partition.number == Some(hour));
        Vec::from_iter(of_hour.map(|file| file.rows))
    };
    assert_eq!([0, 1, 2, 3, 4].map(rows_of_files), [[60]; 5]);
    assert!(rewritten < 2 * 6 * 60, "{rewritten} rows were rewritten");
}

#[test]
fn a_day_of_snapshots_of_256_partitions_takes_less_than_5_mb_and_a_rollback_is_followed() {
    const START: i64 = 1_000_000_000_000;
    let mut lake = Lake::of(Memory::with_table_of(&[START; 256], None));
    let mut size_after = |commits| {
        for _ in 0..commits {
            let change = Change { expiry: Expiry::Nothing, ..lake.append(7) };
            lake.commit(&change).unwrap();
        }
        serde_json::to_vec(&lake.version().metadata).unwrap().len()
    };
    let early = size_after(5);
    let for_each_snapshot = (size_after(10) - early) / 10;
    assert!(early + 1440 * for_each_snapshot < 2_000_000, "{for_each_snapshot} bytes for each snapshot");

    let third = lake.version().metadata.snapshots.remove(2);
    assert_eq!(third.summary[PROGRESS], IN_LIST);
    lake.alter(&[point(MAIN, "branch", third.snapshot_id)]);
    assert_eq!(lake.version().progress.position(7).offset, START + 3);
    let change = lake.append(7);
    lake.commit(&change).unwrap();
    assert_eq!((lake.version().progress.position(7).offset, lake.files().len()), (START + 4, 4));
}

#[test]
fn only_a_small_progress_is_written_into_the_summary_but_a_large_one_is_read_there() {
    let is_in_summary = |table: Metadata| table.current().unwrap().summary[PROGRESS] == table.properties[PROGRESS];
    let mut small = Lake::of(Memory::with_table_of(&[1_000_000; 32], None));
    assert!(is_in_summary(small.fill(1)));

    let mut large = Lake::of(Memory::with_table_of(&[0; 256], None));
    let mut table = large.fill(1);
    assert!(!is_in_summary(table.clone()));

    // The summary decides, and the property is then ignored.
    let progress = table.properties.insert(PROGRESS.to_owned(), "{}".to_owned()).unwrap();
    table.snapshots.last_mut().unwrap().summary.insert(PROGRESS.to_owned(), progress);
    assert_eq!(crate::Version::of(table, None).unwrap().progress.position(0).offset, 1);
}
