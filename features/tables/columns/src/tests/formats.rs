//! What the types of each format become.

use super::*;

#[test]
fn records_without_a_schema_keep_all_their_parts() {
    let mut all = Rows::new(Columns::new());
    let headers: [(&[u8], Option<&[u8]>); 2] = [(b"a", Some(b"1")), (b"a", None)];
    all.push(&Record { key: Some(b"k"), headers: &headers, ..record(5, Some(b"text"), Reading::Plain) }).unwrap();
    all.push(&record(6, Some(b"\xff"), Reading::Plain)).unwrap();
    all.push(&record(7, Some(b"x"), Reading::Bad { id: Some(4), cause: "why" })).unwrap();
    all.push(&Record { time_ms: i64::MAX, ..record(8, None, Reading::Plain) }).unwrap();
    let [file] = &all.finish().unwrap()[..] else { panic!("one file") };
    assert_eq!(
        fields(file),
        json!([{"_key": "k", "value": "text"}, {"_raw": "\\xff"}, {"_raw": "x", "_error": "why"}, {}])
    );
    let rows = rows(file);
    assert_eq!(rows[0]["_headers"], json!([{"key": "a", "value": "1"}, {"key": "a"}]));
    assert_eq!(json!([rows[1]["_headers"], rows[2]["_schema_id"], rows[3]["_tombstone"]]), json!([[], 4, true]));
    assert_eq!((file.rows, file.partitions, file.offsets, file.times_micros.0), (4, (3, 3), (5, 8), 1_005_000));
    let warnings = all.take_warnings();
    assert!(warnings[0].contains("`_raw`") && warnings[1].contains("9999") && all.finish().unwrap().is_empty());
}

#[test]
fn types_of_avro_become_columns() {
    let logical = |of: &str, name: &str| json!({"type": of, "logicalType": name});
    let decimal =
        |precision: u8| json!({"type": "bytes", "logicalType": "decimal", "precision": precision, "scale": 2});
    let at = (json!("2020-01-02T03:04:05.678Z"), json!("2020-01-02 03:04:05.678000 +00:00"));
    for (of, column, (given, stored)) in [
        (json!("boolean"), "boolean", (json!(true), json!(true))),
        (json!(["null", "float"]), "float", (json!(1.5), json!(1.5))),
        (json!({"type": "enum", "name": "E", "symbols": ["A", "B"]}), "string", (json!("B"), json!("B"))),
        (json!({"type": "fixed", "name": "F", "size": 2}), "binary", (json!("YWI="), json!("ab"))),
        (logical("int", "date"), "date", (json!("1969-12-31"), json!("1969-12-31"))),
        (logical("int", "time-millis"), "time", (json!("01:02:03.004"), json!("01:02:03.004000"))),
        (logical("long", "timestamp-millis"), "timestamptz", at.clone()),
        (logical("long", "timestamp-nanos"), "long", (at.0, json!(1_577_934_245_678_000_000_i64))),
        (decimal(9), "decimal(9, 2)", (json!(-12.5), json!("-12.50"))),
        (decimal(19), "decimal(19, 2)", (json!(-99_999_999_999_999_999_i64), json!("-99999999999999999.00"))),
        (decimal(39), "string", (json!(1), json!("1.00"))),
        (json!(["int", "string"]), "string", (json!("a"), json!("\"a\""))),
        (json!(["null", "R"]), "string", (json!({"f": null}), json!(r#"{"f":null}"#))),
    ] {
        let mut table = Table::new();
        table.put(1, &avro(json!([{"name": "f", "type": of}])), &json!({"f": given}));
        assert_eq!((table.types(), table.merged()), (vec![format!("f: {column}")], json!([{"f": stored}])));
    }
}

#[test]
fn protobuf_has_defaults_and_keeps_unknown_fields() {
    let schema = protobuf(
        "import 'google/protobuf/timestamp.proto'; import 'google/protobuf/wrappers.proto';
        message M { uint64 big = 1; optional sint32 n = 2; map<int32, M> more = 3; google.protobuf.Timestamp at = 4;
            repeated google.protobuf.StringValue notes = 5; }",
    );
    let mut table = Table::new();
    let at = "1970-01-01T00:00:01.000002003Z";
    table.put(1, &schema, &json!({"big": u64::MAX, "n": -1, "more": {"7": {}}, "at": at, "notes": ["a", ""]}));
    table.put_bytes(1, &schema, b"\0HA").unwrap();
    let expected = json!([
        {"big": u64::MAX.to_string(), "n": -1, "more": {"7": r#"{"big":"0","more":{},"notes":[]}"#},
            "at": "1970-01-01 00:00:01.000002 +00:00", "notes": ["a", ""]},
        {"big": "0", "more": {}, "notes": [], "_raw": "\\x00HA"},
    ]);
    let mut found = table.merged();
    assert!(found[0].as_object_mut().unwrap().remove("_raw").is_some(), "the nanoseconds are lost");
    assert_eq!(found, expected);
    assert!(table.rows.take_warnings()[0].contains("nanoseconds"));
}

#[test]
fn json_keeps_undeclared_properties_and_refuses_other_types() {
    let text = r##"{"properties": {"n": {"type": "integer"}, "any": {"type": "object"}, "next": {"$ref": "#"},
        "to": {"oneOf": [{"type": "null"}, {"type": "object", "properties": {"zip": {"type": "string"}}}]},
        "sums": {"type": "object", "additionalProperties": {"type": "array", "items": {"type": "number"}}}}}"##;
    let (schema, mut table) = (schema(Format::Json, text), Table::new());
    let refusal = table.put_bytes(1, &schema, br#"{"n":1,"to":{"zip":5}}"#);
    assert_eq!((refusal, table.types()), (Err(Error::BadRecord("`to.zip`: expected a string".into())), vec![]));
    table.put_bytes(1, &schema, br#"{"sums":{"a":[1,2.5]},"n":2e1,"any":{"x":1}}"#).unwrap();
    assert!(table.put_bytes(1, &schema, br#"{"n":9223372036854775808}"#).is_err());
    table.put_bytes(1, &schema, br#"{"other":1}"#).unwrap();
    let types =
        ["n: long", "any: string", "next: string", "to: struct<zip: string>", "sums: map<string, list<double>>"];
    assert_eq!(table.types(), types);
    let rows = json!([{"n": 20, "any": r#"{"x":1}"#, "sums": {"a": [1.0, 2.5]}}, {"_raw": r#"{\"other\":1}"#}]);
    assert_eq!(table.merged(), rows);
}

#[test]
fn schema_that_doubles_at_each_level_stays_small() {
    let level = |depth: usize| format!("message M{depth} {{ M{0} a = 1; M{0} b = 2; }}", depth + 1);
    let mut table = Table::new();
    table.put(1, &protobuf(&((0..40).map(level).collect::<String>() + "message M40 {}")), &json!({}));
    assert!((1_000..=2_012).contains(&(table.rows.columns().last_id() - 1)), "without `_type`");
}

#[test]
fn half_a_surrogate_pair_stays_in_raw() {
    let text = json!({"type": "string"});
    let schema = json_schema(json!({"s": text, "m": {"type": "object", "additionalProperties": text}}));
    for (record, has_raw) in
        [(r#"{"s":"a\ud83d"}"#, true), (r#"{"m":{"\ud83d":""}}"#, true), (r#"{"s":"\ufffd"}"#, false)]
    {
        let mut table = Table::new();
        table.put_bytes(1, &schema, record.as_bytes()).unwrap();
        assert_eq!(table.merged()[0]["_raw"].is_string(), has_raw, "{record}");
    }
}
