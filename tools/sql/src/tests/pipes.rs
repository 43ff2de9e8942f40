//! What only a pipe has: keys, tombstones, late and bad records, and a fingerprint.

use std::time::Duration;

use flowstone_streams::App;

use super::{Pipe, START, Sent, declared, sent};
use crate::expr::tree::Expr;
use crate::value::datum::Datum;
use crate::value::packing::key_of;
use crate::{Mode, output};

const TABLES: &str = "CREATE TABLE s (k TEXT, t TIMESTAMP); CREATE TABLE r (k TEXT, t TIMESTAMP); \
                      CREATE TABLE c (id INT PRIMARY KEY, f DOUBLE, n INT);";

fn pipe(query: &str) -> Pipe {
    let query = declared(&format!("{TABLES} {query}"), Mode::Pipe).expect("a query");
    Pipe::new(App::new("pipe").dead_letters("dead"), &query, Duration::from_secs(5))
}

fn at(seconds: i64) -> String {
    format!(r#"{{"k": "a", "t": {}}}"#, START + seconds * 1000)
}

fn change(key: &str, value: &str) -> (String, Option<String>) {
    (key.to_owned(), Some(value.to_owned()).filter(|value| !value.is_empty()))
}

#[test]
fn window_has_its_groups_as_key_and_counts_late_records() {
    let mut pipe =
        pipe("SELECT k AS tag, count(*) AS n FROM tumble(s, t, INTERVAL 10 SECOND) GROUP BY k, window_start");
    for seconds in [1, 12, 2, 16, 3] {
        pipe.send(sent("s", "", &at(seconds)));
    }
    pipe.test.advance(Duration::from_secs(60));
    let key = |second: &str| format!(r#"{{"tag":"a","window_start":"2024-03-01T00:00:{second}Z"}}"#);
    assert_eq!(pipe.changes(), ["00", "10"].map(|second| change(&key(second), r#"{"tag":"a","n":2}"#)));
    assert_eq!(pipe.test.late_records(), 1);
}

#[test]
fn left_join_withdraws_its_row_without_a_partner() {
    let mut pipe = pipe("SELECT r.k FROM s LEFT JOIN r ON s.k = r.k AND r.t BETWEEN s.t AND s.t + INTERVAL 1 SECOND");
    pipe.send(sent("s", "", &at(0)));
    pipe.test.advance(Duration::from_secs(60));
    let key = |right: &str| {
        format!(r#"{{"left_partition_id":0,"left_offset":0,"right_partition_id":{right},"right_offset":{right}}}"#)
    };
    assert_eq!(pipe.changes(), [change(&key("null"), r#"{"k":null}"#)]);
    pipe.send(sent("r", "", &at(1)));
    let mut changes = pipe.changes();
    changes.sort();
    assert_eq!(changes, [change(&key("0"), r#"{"k":"a"}"#), change(&key("null"), "")]);
}

#[test]
fn row_that_fails_or_stops_passing_gets_a_tombstone() {
    let mut pipe = pipe("SELECT id AS number, 6 // n AS share FROM c WHERE n < 5");
    let key = r#"{"number":1}"#;
    let row = Some(r#"{"number":1,"share":3}"#);
    for (n, expected) in [(9, None), (2, row), (9, Some("")), (2, row), (0, Some(""))] {
        pipe.send(sent("c", "1", &format!(r#"{{"n": {n}}}"#)));
        assert_eq!(pipe.changes(), Vec::from_iter(expected.map(|value| change(key, value))), "{n}");
    }
    assert_eq!(pipe.test.dead_letters().len(), 1);
}

#[test]
fn sum_of_floats_keeps_nothing_of_rows_that_have_left() {
    let mut pipe = pipe("SELECT sum(f) AS sum FROM c");
    pipe.send(sent("c", "1", r#"{"f": 0.1}"#));
    for other in ["1e300", r#""NaN""#, "-5e-324", "null"] {
        pipe.send(sent("c", "2", &format!(r#"{{"f": {other}}}"#)));
    }
    assert_eq!(pipe.changes().pop(), Some(change("{}", r#"{"sum":0.1}"#)));
}

#[test]
fn truncation_withdraws_the_earlier_rows_of_its_partition() {
    let table = "CREATE TABLE e (id INT PRIMARY KEY) WITH (format = 'debezium');";
    let (mut pipe, mut last) = (pipe(&format!("{table} SELECT count(*) AS n, sum(id) AS sum FROM e")), Vec::new());
    // Some rows are enough for a pass of several pieces.
    let steps = [(0, 1..1001), (1, 2000..2002), (0, 0..0), (0, 7..8), (1, 0..0)];
    for (partition, ids) in steps {
        if ids.is_empty() {
            pipe.send(Sent { partition, ..sent("e", "{}", r#"{"op":"t"}"#) });
            pipe.test.crash();
        }
        for id in ids {
            pipe.send(Sent { partition, ..sent("e", "", &format!(r#"{{"after":{{"id":{id}}},"op":"c"}}"#)) });
        }
        last.extend(pipe.rows());
    }
    let expected = [(1000, 500_500), (1002, 504_501), (2, 4001), (3, 4008), (1, 7)];
    assert_eq!(last, expected.map(|(n, sum)| format!(r#"{{"n":{n},"sum":{sum}}}"#)));
}

#[test]
fn fingerprint_changes_with_the_query_but_not_with_its_layout() {
    let of = |text: &str| output::fingerprint(&declared(text, Mode::Pipe).expect("a query").plan, "out");
    let first = of("CREATE TABLE s (k TEXT, v INT); SELECT k, sum(v) FROM s GROUP BY k");
    assert_eq!(
        of("create table s (k text, v int, unused int);\nselect k , sum( v ) -- all\nfrom s group by k;"),
        first
    );
    for changed in [
        "CREATE TABLE s (k TEXT, v INT); SELECT k, max(v) FROM s GROUP BY k",
        "CREATE TABLE s (k TEXT, v BIGINT); SELECT k, sum(v) FROM s GROUP BY k",
        "CREATE TABLE s (k TEXT, v INT) WITH (topic = 'other'); SELECT k, sum(v) FROM s GROUP BY k",
    ] {
        assert_ne!(of(changed), first, "{changed}");
    }
    assert_eq!(of("CREATE TABLE s (k TEXT); SELECT k FROM s"), "");
}

/// Running pipes have stored all this. If it must change, `STATE_VERSION` must too.
#[test]
fn stored_forms_stay() {
    let text = format!("{TABLES} SELECT k, avg(f), min(n), sum(n::HUGEINT) FROM s JOIN c ON id = length(k) GROUP BY k");
    let query = declared(&text, Mode::Pipe).expect("a query");
    assert_eq!(output::fingerprint(&query.plan, "out"), "sql-1-80f7763b63d6d74b3f964fb563dc9754");
    let crate::plan::Origin::Group(group) = &query.plan.root.origin else { panic!("a group") };
    let kinds: Vec<_> = group.inputs().map(|Expr { kind, .. }| kind.to_string()).collect();
    assert_eq!(kinds.join(" "), "TEXT BIGINT HUGEINT[] INTEGER BIGINT HUGEINT HUGEINT");

    let values =
        [Datum::Null, Datum::Bool(true), Datum::Int(-65), Datum::Wide(1), Datum::Double(-0.0), Datum::Text("a".into())];
    let mut bytes = Vec::new();
    flowstone_streams::Key::encode(&key_of(&[Datum::List(values.into())]), &mut bytes);
    assert_eq!(bytes, b"\x02\x07\x0c\x00\x02\x03\x81\x01\x04\x02\x05\0\0\0\0\0\0\0\0\x06\x02a");
}

#[test]
fn plan_lists_the_steps_and_the_state_that_grows() {
    let text = format!("{TABLES} SELECT k, sum(n) FROM s LEFT JOIN c ON id = length(k) WHERE k <> '' GROUP BY k");
    let query = declared(&text, Mode::Pipe).expect("a query");
    assert_eq!(
        query.plan(),
        [
            "  read `s` as a stream (k TEXT)",
            "  read `c` as a table (id INTEGER, n INTEGER)",
            "make the left join of a stream with a table on `length(k)`",
            "filter by `k <> ''`",
            "keep the groups by `k`",
        ]
    );
    assert_eq!(query.growing_state().len(), 2);
}

#[test]
fn corrected_window_leaves_the_group_that_its_row_had_then() {
    let windows = "SELECT k, count(*) AS m FROM tumble(s, t, INTERVAL 10 SECOND) GROUP BY k, window_start";
    let mut pipe = pipe(&format!("SELECT n, sum(m) AS m FROM ({windows}) JOIN c ON id = length(k) GROUP BY n"));
    for (n, expected) in [(7, r#"{"n":7,"m":1}"#), (8, r#"{"n":8,"m":2}"#)] {
        pipe.send(sent("c", "1", &format!(r#"{{"n": {n}}}"#)));
        pipe.send(sent("s", "", &at(1)));
        pipe.test.advance(Duration::from_secs(60));
        let changes = pipe.changes();
        assert_eq!(changes.contains(&change(r#"{"n":7}"#, "")), n == 8, "{changes:?}");
        assert_eq!(changes.into_iter().filter_map(|(_, row)| row).collect::<Vec<_>>(), [expected]);
        pipe.test.crash();
    }
}
