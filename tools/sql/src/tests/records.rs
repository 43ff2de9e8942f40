//! How records become rows, and rows become JSON.

use super::{Sent, answer, declared, once_within, sent};
use crate::json::infer::Inference;
use crate::{Limits, Mode, Type};

#[track_caller]
fn assert_has(found: &str, part: &str) {
    assert!(found.contains(part), "`{part}` is not in: {found}");
}

fn read_as(kind: &str, json: &str) -> String {
    answer(&format!("CREATE TABLE s (v {kind}); SELECT v FROM s"), &[sent("s", "", &format!(r#"{{"v": {json}}}"#))])
}

#[test]
fn json_values_are_read_and_written_exactly() {
    let rows = [
        ("BIGINT", "-9223372036854775808", "-9223372036854775808"),
        ("BIGINT", "1.50e1", "15"),
        ("BIGINT[]", "[ -12 , 0,999999999999999999\n]", "[-12,0,999999999999999999]"),
        ("STRUCT(a INT, b INT)", r#"{"b": 1, "\u0061": 2, "b": 3}"#, r#"{"a":2,"b":3}"#),
        ("DECIMAL(38,2)", "123456789012345678901234567890.1", "123456789012345678901234567890.10"),
        ("DECIMAL(2,2)", r#""-0.125""#, "-0.13"),
        ("DOUBLE", "1", "1.0"),
        ("DOUBLE", r#""-Infinity""#, r#""-Infinity""#),
        ("TEXT", r#""\u00e9\ud83d\ude00\"\n""#, r#""é😀\"\n""#),
        ("TIMESTAMP", "1500", r#""1970-01-01T00:00:01.5Z""#),
        ("TIMESTAMP", r#""2024-03-01t01:30:00.1234567+02:00""#, r#""2024-02-29T23:30:00.123456Z""#),
        ("JSON", "{ \"a b\" :\n[1, null] }", r#"{"a b":[1,null]}"#),
        ("STRUCT(a BOOLEAN, b TEXT)[]", r#"[{"c": [{}], "a": true}, null]"#, r#"[{"a":true,"b":null},null]"#),
    ];
    for (kind, json, written) in rows {
        assert_eq!(read_as(kind, json), format!(r#"{{"v":{written}}}"#));
    }
}

#[test]
fn value_that_does_not_fit_is_a_bad_record() {
    let rows = [
        ("BIGINT", r#""1""#),
        ("BIGINT", "1.5"),
        ("BIGINT", "9223372036854775808"),
        ("INTEGER", "2147483648"),
        ("DECIMAL(3,1)", "100"),
        ("DOUBLE", "1e999"),
        ("TEXT", "1"),
        ("BOOLEAN", "0"),
        ("TIMESTAMP", "1709251200000000"),
        ("TIMESTAMP", r#""2023-02-29T00:00:00Z""#),
        ("STRUCT(a INT)", "[]"),
    ];
    for (kind, json) in rows {
        let error = read_as(kind, json);
        assert_has(&error, "offset 0 of partition 0 of topic `s`");
        assert_has(&error, &format!("field `v`: `{json}` does not fit"));
    }
    for malformed in ["1, ", "1} {", "nul", r#"1, "w": [1 2]"#, r#"1, "w": "a"#, "-", "01", r#"1, "w": "\x""#] {
        assert_has(&read_as("BIGINT", malformed), "not valid JSON");
    }
    assert_has(&read_as("BIGINT", "\n1 2"), "not valid JSON at byte 10");
    let deep = "[".repeat(100_000) + &"]".repeat(100_000);
    assert_has(&read_as("JSON", &deep), "levels");
    assert_eq!(read_as("BIGINT", &format!(r#"1, "w": {deep}"#)), r#"{"v":1}"#);
}

#[test]
fn name_in_other_case_counts_unless_the_exact_one_is_there() {
    let records =
        ["\u{feff}{\"userId\": 1}\r\n", r#"{"USERID": "x", "userid": 2}"#, r#"{"userid": null, "UserId": 3}"#];
    let found = answer("CREATE TABLE s (userid INT); SELECT USERID FROM s", &records.map(|json| sent("s", "", json)));
    assert_eq!(found, "{\"userid\":1}\n{\"userid\":2}\n{\"userid\":null}");

    let records = [r#"{"t": 1, "T": 2}"#, r#"{"t": 3}"#].map(|json| sent("s", "", json));
    assert_eq!(answer(r#"CREATE TABLE s (t INT, "T" INT); SELECT count("T") AS n FROM s"#, &records), r#"{"n":1}"#);
}

#[test]
fn fixed_columns_describe_the_record_and_are_not_in_the_star() {
    let text = r#"CREATE TABLE s (v INT) WITH (topic = 'a-b'); SELECT *, _key, _time, _partition_id, _offset FROM s"#;
    assert_eq!(
        answer(text, &[sent("a-b", "gone", ""), sent("a-b", "k", "{}")]),
        r#"{"v":null,"_key":"k","_time":"2024-03-01T00:00:00.001Z","_partition_id":0,"_offset":1}"#
    );
}

#[test]
fn tombstone_deletes_the_row_that_its_key_names_or_is_a_bad_record() {
    let text = "CREATE TABLE c (id TEXT PRIMARY KEY, v INT); SELECT * FROM c";
    let rows = [sent("c", "a", r#"{"v": 1}"#), sent("c", "", r#"{"id": "b"}"#), sent("c", r#"{"id": "b"}"#, "")];
    assert_eq!(answer(text, &rows), r#"{"id":"a","v":1}"#);
    assert_has(&answer(text, &[sent("c", "user-1", r#"{"id": "1"}"#)]), "its key differs from the primary key");
    assert_has(&answer(text, &[sent("c", "", "{}")]), "primary key is null");
    assert_has(&answer(text, &[sent("c", r#"{"other": 1}"#, "")]), "does not name the primary key");

    let pair = "CREATE TABLE c (a INT, b INT, PRIMARY KEY (a, b)); SELECT * FROM c";
    assert_eq!(answer(pair, &[sent("c", r#"{"a": 1, "b": 2}"#, r#"{"b": 2}"#)]), r#"{"a":1,"b":2}"#);

    let by_key = "CREATE TABLE c (id TEXT, PRIMARY KEY (_key)); SELECT * FROM c";
    let rows = [sent("c", "x", "{}"), sent("c", "user-1", r#"{"id": "1"}"#), sent("c", "x", "")];
    assert_eq!(answer(by_key, &rows), r#"{"id":"1","_key":"user-1"}"#);
}

#[test]
fn envelopes_are_a_table_or_a_stream_of_changes() {
    let changes = [
        sent("c", r#"{"id":1}"#, r#"{"before":null,"after":{"id":1,"v":"a"},"op":"r"}"#),
        sent("c", r#"{"id":2}"#, r#"{"before":null,"after":{"id":2,"v":"b"},"op":"c"}"#),
        sent("c", r#"{"id":1}"#, r#"{"before":null,"after":{"id":1,"v":"c"},"op":"u"}"#),
        sent("c", r#"{"id":2}"#, r#"{"before":{"id":2},"after":null,"op":"d"}"#),
    ];
    let table = "CREATE TABLE c (id INT PRIMARY KEY, v TEXT) WITH (format = 'debezium'); SELECT v FROM c";
    assert_eq!(answer(table, &changes), r#"{"v":"c"}"#);
    let stream = "CREATE TABLE c (v TEXT) WITH (format = 'debezium'); SELECT v FROM c WHERE _op <> 'r'";
    assert_eq!(answer(stream, &changes), "{\"v\":\"b\"}\n{\"v\":\"c\"}");

    assert_has(&answer("CREATE TABLE c (v TEXT); SELECT v FROM c", &changes), "format = 'debezium'");
    assert_has(&answer(table, &[sent("c", "1", r#"{"id": 1}"#)]), "no envelope");
    let unchanged = r#"{"after":{"id":1,"v":"__debezium_unavailable_value"},"op":"u"}"#;
    assert_has(&answer(table, &[sent("c", "1", unchanged)]), "placeholder");

    let updated = |kind: &str, json: &str| {
        let table = format!("CREATE TABLE c (v {kind}) WITH (format = 'debezium'); SELECT v FROM c");
        answer(&table, &[sent("c", "1", &format!(r#"{{"after":{{"v":{json}}},"op":"u"}}"#))])
    };
    let numbers = format!("{:?}", b"__debezium_unavailable_value");
    for kind in ["INT[]", "DOUBLE[]", "DECIMAL(5,2)[]", "JSON"] {
        assert_has(&updated(kind, &numbers), "placeholder");
    }
    assert_has(&updated("TIMESTAMP[]", &numbers), "no schema names its unit");
    let texts = [
        ("TEXT", r#""X19kZWJleml1bV91bmF2YWlsYWJsZV92YWx1ZQ==""#),
        ("TEXT[]", r#"["__debezium_unavailable_value"]"#),
        ("TEXT[]", r#"["b68a35a7-17ad-35b3-af2a-ae46edb4545a"]"#),
        ("JSON", r#""__debezium_unavailable_value""#),
    ];
    for (kind, json) in texts {
        assert_has(&updated(kind, json), "placeholder");
    }
    assert_eq!(updated("INT[]", "[95,95,100]"), r#"{"v":[95,95,100]}"#);
    assert_eq!(updated("INT[]", "[]"), r#"{"v":[]}"#);
}

#[test]
fn envelope_without_a_schema_has_no_value_that_needs_one() {
    let read = |kind: &str, json: &str| {
        let table = format!("CREATE TABLE c (v {kind}) WITH (format = 'debezium'); SELECT v FROM c");
        answer(&table, &[sent("c", "", &format!(r#"{{"after":{{"v":{json}}},"op":"c"}}"#))])
    };
    assert_has(&read("TIMESTAMP", "20000"), "no schema names its unit");
    assert_has(&read("DECIMAL(9,2)", r#""1234""#), "base64");
    assert_eq!(read("DECIMAL(9,2)", r#""12.5""#), r#"{"v":12.50}"#);
    assert_eq!(read("TIMESTAMP", r#""2024-03-01T00:00:00Z""#), r#"{"v":"2024-03-01T00:00:00Z"}"#);
}

#[test]
fn lists_of_a_record_stay_within_its_limit() {
    let query = declared("CREATE TABLE s (v INT[]); SELECT length(v) FROM s", Mode::Once).expect("a query");
    let limits = Limits { record_bytes: Some(64 << 10), ..Limits::default() };
    let read =
        |count: usize| once_within(&query, &[sent("s", "", &format!(r#"{{"v":{:?}}}"#, vec![0; count]))], limits);
    assert!(read(500).is_ok());
    assert!(read(5000).is_err_and(|error| error.to_string().contains("lists and structs have more than")));
}

#[test]
fn truncation_removes_the_earlier_rows_of_its_partition() {
    let row = |id: i32| format!(r#"{{"after":{{"id":{id},"v":{}}},"op":"c"}}"#, id % 2);
    let (rows, truncation) = ([0, 1, 2, 3].map(row), sent("c", "{}", r#"{"op":"t"}"#));
    let [a, b, c, d] = [0, 1, 2, 3].map(|id| sent("c", "", &rows[id]));
    let second = |record| Sent { partition: 1, ..record };
    let changes = [a, b, truncation, b, second(c), second(truncation), second(d)];
    let run = |query: &str| {
        let debezium = "WITH (topic = 'c', format = 'debezium')";
        let tables =
            format!("CREATE TABLE c (id INT PRIMARY KEY, v INT) {debezium}; CREATE TABLE s (id INT) {debezium};");
        answer(&format!("{tables} {query}"), &changes)
    };
    assert_eq!(run("SELECT id FROM c ORDER BY id"), "{\"id\":1}\n{\"id\":3}");
    assert_eq!(run("SELECT v, count(*) AS n FROM c GROUP BY v"), r#"{"v":1,"n":2}"#);
    assert_eq!(run("SELECT count(*) AS n FROM c x JOIN c y ON x.v = y.id"), r#"{"n":2}"#);
    assert_eq!(
        run("SELECT count(*) AS n, count(v) AS found FROM s LEFT JOIN c ON s.id = c.id"),
        r#"{"n":5,"found":3}"#
    );
}

#[test]
fn failed_expression_is_named_with_its_record() {
    let found = answer("CREATE TABLE s (v INT); SELECT 1 + (7 // v) FROM s", &[sent("s", "", r#"{"v": 0}"#)]);
    assert_has(&found, "offset 0 of partition 0 of topic `s`: `7 // v` fails: division by zero");
    let windows = "CREATE TABLE s (t TIMESTAMP); SELECT count(*) AS n FROM tumble(s, t, INTERVAL 1 DAY)";
    let records = [sent("s", "", "{}"), sent("s", "", r#"{"t": 1}"#)];
    assert_has(&answer(&format!("{windows} GROUP BY window_end"), &records), "`t` is null");
    assert_eq!(answer(&format!("{windows} WHERE t IS NOT NULL GROUP BY window_end"), &records), r#"{"n":1}"#);
}

#[test]
fn one_record_cannot_fill_the_memory() {
    let record = format!(r#"{{"x": "{}"}}"#, "a,".repeat(10_000));
    let run = |query: &str| answer(&format!("CREATE TABLE s (x TEXT); {query}"), &[sent("s", "", &record)]);
    assert_has(&run("SELECT replace(x, 'a', x) FROM s"), "more than 16 MiB");
    assert_has(&run("SELECT x FROM s, unnest(string_split(x, ',')) AS z(y)"), "more than 64 MiB");
    let large = format!("SELECT concat({}x) AS x FROM s", "x, ".repeat(50));
    assert_has(&run(&format!("SELECT {}x FROM ({large})", "x, ".repeat(200))), "more than 128 MiB");
    assert_eq!(run("SELECT x FROM s").lines().count(), 1);
    let sorted = "SELECT y, substring(x, 1, 200) AS x FROM s, unnest(string_split(x, ',')) AS z(y) ORDER BY y";
    assert_has(&run(sorted), "`ORDER BY` needs more than 1 MiB");
    assert_has(&run(&format!("{sorted} LIMIT 1")), r#"{"y":"","x":"a,"#);
}

#[test]
fn row_of_a_table_beyond_the_limit_is_a_bad_record() {
    let copies = String::from_iter((0..9).map(|number| format!(", coalesce(x, '') AS x{number}")));
    let text = format!(
        "CREATE TABLE s (id INT); CREATE TABLE c (id INT PRIMARY KEY, x TEXT);
        SELECT r.* FROM s JOIN (SELECT id{copies} FROM c) r ON s.id = r.id"
    );
    let row = format!(r#"{{"x": "{}"}}"#, "a".repeat(10_000));
    let limits = Limits { record_bytes: Some(64 << 10), ..Limits::default() };
    let query = declared(&text, Mode::Once).expect("a query");
    let rows = once_within(&query, &[sent("c", "1", &row), sent("s", "", r#"{"id": 1}"#)], limits);
    assert!(rows.is_err_and(|error| error.to_string().contains("texts and lists")));
}

#[test]
fn small_record_cannot_stand_for_millions_of_nulls() {
    let fields: Vec<_> = (0..500).map(|number| format!("f{number} INT")).collect();
    let json = format!("[{}{{}}]", "{},".repeat(3000));
    assert_has(&read_as(&format!("STRUCT({})[]", fields.join(", ")), &json), "more than 1048576 values");
}

#[test]
fn names_beyond_the_memory_for_columns_stay_json() {
    let (mut inference, long) = (Inference::new(), "n".repeat(100_000));
    for number in 0..5 {
        inference.add(format!(r#"{{"c{number}": {{"{long}": 1}}, "{long}{number}": 1}}"#).as_bytes());
    }
    let (short, long): (Vec<_>, Vec<_>) = inference.columns().into_iter().partition(|it| it.name.len() == 2);
    let are_json: Vec<_> = short.iter().map(|it| it.kind == Type::Json).collect();
    assert_eq!((are_json, long.len()), (vec![false, false, true, true, true], 2));
}
