//! Random nested records, in files that are merged and filtered.

use flowstone_basics::random::Random;

use super::*;

/// Returns a JSON Schema. `seed` decides the types, and `version` which members each object has.
fn random_type(seed: u64, version: &mut Random, depth: u64) -> Value {
    let mut random = Random::from_seed(seed);
    match if depth == 0 { 4 } else { random.below(if depth < 5 { 6 } else { 2 }) } {
        0 => json!({"type": "integer"}),
        1 => json!({"type": "string"}),
        2 => json!({"type": "array", "items": random_type(random.bits(), version, depth + 1)}),
        3 => json!({"type": "object", "additionalProperties": random_type(random.bits(), version, depth + 1)}),
        _ => {
            let mut members =
                ["a", "b", "c"].map(|name| (name, random_type(random.bits(), version, depth + 1))).to_vec();
            version.take(&mut members);
            json!({"type": "object", "properties": Value::from_iter(members)})
        }
    }
}

fn random_value(of: &Value, random: &mut Random) -> Value {
    let (count, number) = (random.below(3), random.below(1000));
    let mut or_null = |of| if random.one_in(4) { Value::Null } else { random_value(of, random) };
    match (of["type"].as_str().unwrap(), of["properties"].as_object()) {
        ("integer", _) => json!(number),
        ("string", _) => json!(number.to_string()),
        ("array", _) => (0..count).map(|_| or_null(&of["items"])).collect(),
        (_, None) => (0..count).map(|key| (key.to_string(), or_null(&of["additionalProperties"]))).collect(),
        (_, Some(members)) => {
            members.iter().map(|(name, of)| (name, or_null(of))).filter(|(_, value)| !value.is_null()).collect()
        }
    }
}

#[test]
fn rows_of_alternating_versions_survive_a_rewrite() {
    for seed in 0..40 {
        let (mut random, mut table) = (Random::from_seed(seed), Table::new());
        let types = [(); 3].map(|()| random_type(seed, &mut random, 0));
        let schemas = types.each_ref().map(|of| schema(Format::Json, &of.to_string()));
        // One seed has more rows than are read at once.
        let mut written = Vec::new();
        for row in 0..if seed == 0 { 1100 } else { 30 } {
            let version = random.index(3.min(1 + row / 8));
            written.push(random_value(&types[version], &mut random));
            table.put_bytes(version as i32, &schemas[version], written[row].to_string().as_bytes()).unwrap();
        }
        let files = table.rows.finish().unwrap();
        assert_eq!(files.iter().flat_map(|file| fields(file).as_array().unwrap().clone()).collect::<Vec<_>>(), written);

        let mut rewriter = Rewriter::new(table.rows.columns());
        let mut append = |file: DataFile| rewriter.append(file.bytes, &mut |row| row.offset % 2 == 0).unwrap();
        assert_eq!(files.into_iter().map(&mut append).sum::<u64>(), written.len() as u64 / 2);
        let (merged, mut offsets) = (rewriter.finish().unwrap().unwrap(), Vec::new());
        assert_eq!(fields(&merged), written.iter().step_by(2).cloned().collect::<Value>(), "seed {seed}");

        // Each record is a millisecond after the one before it.
        let halves = crate::split(table.rows.columns(), merged.bytes.clone(), &|time| time / 1000 % 4).unwrap();
        let expected = [0, 2].map(|first| written.iter().skip(first).step_by(4).cloned().collect::<Value>());
        assert_eq!(halves.iter().map(fields).collect::<Vec<_>>(), expected, "seed {seed}");
        crate::scan(table.rows.columns(), merged.bytes, &mut |row| offsets.push(row.offset)).unwrap();
        assert!(offsets.into_iter().eq((0..table.offset).step_by(2)));
    }
}

#[test]
fn file_of_several_row_groups_is_split_into_many_parts_at_once() {
    let mut rows = Rows::new(Columns::new());
    let value = "x".repeat(5000);
    (0..3000).for_each(|offset| rows.push(&record(offset, Some(value.as_bytes()), Reading::Plain)).unwrap());
    let file = rows.finish().unwrap().remove(0);

    for (periods, parts, periods_in_part) in [(1, 1, 1), (30, 30, 1), (100, 50, 2)] {
        let period_of = |time_micros: i64| (time_micros / 1000 - 1000) % periods;
        let files = crate::split(rows.columns(), file.bytes.clone(), &period_of).unwrap();
        assert_eq!(files.len(), parts);
        for (file, part) in files.into_iter().zip(0..) {
            let mut offsets = Vec::new();
            crate::scan(rows.columns(), file.bytes, &mut |row| offsets.push(row.offset)).unwrap();
            assert_eq!(offsets, Vec::from_iter((0..3000).filter(|offset| offset % periods / periods_in_part == part)));
        }
    }
}

#[test]
fn rows_go_straight_into_the_files_of_their_periods_and_only_the_surplus_needs_a_split() {
    let value = "x".repeat(5000);
    for (periods, files) in [(1, 1), (30, 30), (100, 64)] {
        let period_of = move |time_micros: i64| (time_micros / 1000 - 1000) % periods;
        let mut rows = Rows::new(Columns::new()).by_period(period_of);
        (0..3000).for_each(|offset| rows.push(&record(offset, Some(value.as_bytes()), Reading::Plain)).unwrap());

        let written = rows.finish().unwrap();
        assert_eq!(written.len() as i64, files);
        for (file, part) in written.into_iter().zip(0..) {
            let mut offsets = Vec::new();
            crate::scan(rows.columns(), file.bytes, &mut |row| offsets.push(row.offset)).unwrap();
            assert_eq!(offsets, Vec::from_iter((0..3000).filter(|offset| (offset % periods).min(files - 1) == part)));
        }
    }
}

#[test]
fn only_columns_whose_values_repeat_get_dictionaries() {
    use parquet::file::reader::FileReader;

    let mut rows = Rows::new(Columns::new());
    for offset in 0..8000 {
        let (key, value) = (format!("key-{}", offset % 7000), format!("value-{}", offset % 500));
        rows.push(&Record { key: Some(key.as_bytes()), ..record(offset, Some(value.as_bytes()), Reading::Plain) })
            .unwrap();
    }
    let file = SerializedFileReader::new(rows.finish().unwrap().remove(0).bytes).unwrap();
    let has_dictionary = |name: &str| {
        let mut columns = file.metadata().row_group(0).columns().iter();
        columns.find(|column| column.column_path().string() == name).unwrap().dictionary_page_offset().is_some()
    };
    assert_eq!(["_partition_id", "value", "_offset", "_key"].map(has_dictionary), [true, true, false, false]);
}

#[test]
fn long_lists_survive_batches_and_reused_buffers() {
    let (mut table, lists) = (Table::new(), avro(json!([{"name": "f", "type": {"type": "array", "items": "string"}}])));
    for lengths in [[1, 1500, 0, 1024, 1], [1023, 1, 1, 2, 0], [1; 5]] {
        let written = lengths.map(|length| json!({"f": Vec::from_iter((0..length).map(|item: i32| item.to_string()))}));
        written.iter().for_each(|row| table.put(1, &lists, row));
        assert_eq!(table.merged(), json!(written));
    }
}

#[test]
fn file_with_newer_columns_or_without_its_end_is_refused() {
    let mut rows = Rows::new(Columns::new());
    rows.push(&record(0, Some(b"text"), Reading::Plain)).unwrap();
    let file = rows.finish().unwrap().remove(0).bytes;
    assert!(Rewriter::new(&Columns::new()).append(file.clone(), &mut |_| true).is_err());
    let mut rewriter = Rewriter::new(rows.columns());
    assert!(rewriter.append(file.slice(..file.len() - 1), &mut |_| true).is_err());
    assert_eq!(rewriter.append(file, &mut |_| false), Ok(1));
    assert!(rewriter.finish().unwrap().is_none());
}
