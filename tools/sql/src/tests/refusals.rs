//! What is refused, where, and what the message suggests.

use super::declared;
use crate::{ErrorKind, Mode};

const TABLES: &str = "CREATE TABLE s (k BIGINT, x TEXT, f DOUBLE, t TIMESTAMP, u TIMESTAMP, l TEXT[]); \
                      CREATE TABLE c (k BIGINT PRIMARY KEY, x TEXT, t TIMESTAMP);\n";

/// Each row has a query, in which `^` comes before the place, and a part of the message.
#[track_caller]
fn check(mode: Mode, rows: &[(&str, &str)]) {
    let difference = |(marked, advice): &(&str, &str)| {
        let Err(error) = declared(&(TABLES.to_owned() + &marked.replace('^', "")), mode) else {
            return Some(format!("{marked} is accepted"));
        };
        let place = error.place().map(|place| (place.line, place.column));
        let is_right = error.kind() == ErrorKind::Refused && place == marked.find('^').map(|at| (2, at + 1));
        (!is_right || !error.message().contains(advice)).then(|| format!("{marked}\n{error}"))
    };
    let differences: Vec<_> = rows.iter().filter_map(difference).collect();
    assert!(differences.is_empty(), "{}", differences.join("\n\n"));
}

#[test]
fn text_outside_the_language_is_refused_at_its_place() {
    check(
        Mode::Once,
        &[
            ("SELECT k FROM s WHERE k = ^)", "syntax error"),
            ("SELECT ^'a FROM s", "syntax error"),
            ("SELECT k FROM s; ^SELECT k FROM s", "one query"),
            ("^DELETE FROM s", "in a pipe"),
            ("CREATE TEMPORARY TABLE ^n (a INT); SELECT a FROM n", "only describes a topic"),
            ("CREATE TABLE ^n AS SELECT 1; SELECT a FROM n", "only describes a topic"),
            ("CREATE TABLE n (^a INT DEFAULT 1); SELECT a FROM n", "leave it out"),
            ("CREATE TABLE n (^a FLOAT); SELECT a FROM n", "DOUBLE"),
            ("CREATE TABLE n (a INT, PRIMARY KEY (^b)); SELECT a FROM n", "cannot be in the key"),
            ("CREATE TABLE n (a INT) WITH (^fromat = 'x'); SELECT a FROM n", "the options are"),
            ("SELECT ^y FROM s", "there are `k`, `x`"),
            ("SELECT ^k FROM s JOIN c ON s.k = c.k", "name its table"),
            ("SELECT ^x, count(*) FROM s", "must be in `GROUP BY`"),
            ("SELECT k FROM s WHERE ^count(*) > 1", "`HAVING`"),
            ("SELECT ^x + 1 FROM s", "`CAST`"),
            ("SELECT k FROM s WHERE ^k = 'one'", "`one` does not fit BIGINT"),
            ("SELECT k FROM s WHERE ^t > '2024-01-01 10:00:00+02:00'", "in UTC"),
            ("SELECT ^t - u FROM s", "epoch_ms"),
            ("SELECT t + INTERVAL ^'1 month' FROM s", "whole weeks"),
            ("SELECT ^k = 1 IN (true) FROM s", "parentheses"),
            ("SELECT ^md5(x) FROM s", "there is no function"),
            ("SELECT ^lower(x, x) FROM s", "`lower(text)`"),
            ("SELECT ^regexp_matches(x, x) FROM s", "constant"),
            ("SELECT ^regexp_matches(x, '(?=a)') FROM s", "pattern is invalid"),
            ("SELECT ^sum(k) OVER () FROM s", "`tumble`"),
            ("SELECT ^count(DISTINCT k) FROM s", "`SELECT DISTINCT` in a subquery"),
            ("SELECT ^unnest(l) FROM s", "belongs in `FROM`"),
            ("SELECT ^* EXCLUDE (k) FROM s", "list the columns"),
            ("SELECT k FROM s WHERE ^k IN (SELECT k FROM c)", "join it"),
            ("^SELECT k FROM s QUALIFY true", "DuckDB"),
            ("SELECT k FROM s GROUP BY ROLLUP (^k)", "DuckDB"),
            ("SELECT k FROM ^s TABLESAMPLE (10 PERCENT)", "without further clauses"),
            ("SELECT k FROM s UNION ^SELECT k FROM s", "`UNION ALL`"),
            ("SELECT * FROM (SELECT k FROM s LIMIT ^1)", "end of the whole query"),
            ("^WITH RECURSIVE r AS (SELECT k FROM s) SELECT k FROM r", "DuckDB"),
            ("SELECT 1 FROM s, ^c", "cross join"),
            ("SELECT 1 FROM s RIGHT JOIN ^c ON s.k = c.k", "`LEFT JOIN`"),
            ("SELECT 1 FROM s FULL JOIN ^c ON s.k = c.k", "`LEFT JOIN`"),
            ("SELECT 1 FROM s JOIN ^c USING (k)", "`ON a.id = b.id`"),
            ("SELECT 1 FROM s JOIN c ON ^s.x = c.x", "by its whole key; compare `k`"),
            ("SELECT 1 FROM s JOIN c ON ^s.f = c.k", "of the same type"),
            ("SELECT 1 FROM c LEFT JOIN s ON ^s.k = c.k", "begin with the stream"),
            ("SELECT 1 FROM s a JOIN s b ON ^a.k < b.k", "an equality"),
            ("SELECT 1 FROM s a JOIN s b ON ^a.k = b.k AND a.t < b.t", "needs bounds"),
            ("SELECT 1 FROM s a JOIN s b ON ^a.k = b.k AND a.t = b.u", "one time for the topic"),
            ("SELECT 1 FROM ^tumble(c, t, INTERVAL '1 hour')", "needs a stream"),
            ("SELECT 1 FROM tumble(s, ^t + INTERVAL '1 hour', INTERVAL '1 hour')", "TIMESTAMP column"),
            (
                "WITH j AS (SELECT a.t FROM s a JOIN s b ON a.t = b.t) SELECT 1 FROM tumble(j, ^t, INTERVAL '1 hour')",
                "no join of two streams",
            ),
            ("SELECT 1 FROM hop(s, t, INTERVAL '1 second', INTERVAL ^'1 day')", "1 to 1440 times"),
            (
                "SELECT max(window_end) FROM ^hop(s, t, INTERVAL 1 DAY, INTERVAL 2 DAY) GROUP BY window_start",
                "only after",
            ),
            ("SELECT k FROM ^session(s, t, k, INTERVAL '1 hour')", "must be grouped"),
            ("SELECT x FROM ^session(s, t, k, INTERVAL '1 hour') GROUP BY k, x, window_start", "nothing else"),
        ],
    );
}

#[test]
fn pipe_refuses_what_only_a_query_with_an_end_can_do() {
    let rows = [
        ("SELECT k FROM s ORDER BY ^k", "run the query once"),
        ("SELECT k FROM s LIMIT ^1", "run the query once"),
        ("SELECT ^now() FROM s", "`_time`"),
        ("SELECT ^max(x) FROM c", "cannot be subtracted"),
        ("SELECT k FROM c UNION ALL ^SELECT k FROM s", "changes of a table"),
        (
            "^SELECT y FROM (SELECT l FROM tumble(s, t, INTERVAL 1 DAY) GROUP BY l, window_start), unnest(l) AS z(y)",
            "no key says which row",
        ),
    ];
    check(Mode::Pipe, &rows);
    for (marked, _) in rows {
        declared(&(TABLES.to_owned() + &marked.replace('^', "")), Mode::Once).expect(marked);
    }
}

#[test]
fn error_shows_its_line_with_a_mark() {
    let text = "CREATE TABLE s (é TEXT);\r\nSELECT é,\tnope -- \u{1b}\r\nFROM s";
    let error = declared(text, Mode::Once).err().expect("a refusal").to_string();
    assert!(error.ends_with("\nline 2, column 11:\nSELECT é, nope -- \\u{1b}\n          ^^^^"), "{error}");
}

#[test]
fn deep_or_large_text_is_refused() {
    let doubled: String =
        (1..40).map(|n| format!(", w{n} AS (FROM w{0} SELECT k UNION ALL FROM w{0} SELECT k)", n - 1)).collect();
    let rows = [
        (format!("SELECT '{}' FROM s", "a".repeat(70_000)), "is the limit"),
        (format!("SELECT k{} FROM s", "+k".repeat(6000)), "words and signs"),
        (format!("SELECT k{} FROM s", "+k".repeat(4900)), "100 levels"),
        (format!("SELECT k{} FROM s", " NOTNULL".repeat(8000)), "100 levels"),
        (format!("SELECT {}k{} FROM s", "(".repeat(1000), ")".repeat(1000)), "nested too deeply"),
        (format!("SELECT k FROM {}s{}", "(".repeat(40), ")".repeat(40)), "syntax error"),
        (format!("SELECT {} FROM s", "x LIKE 'a', ".repeat(101)), "100 patterns"),
        (format!("SELECT {}k{} FROM s", "nullif(".repeat(22), ",1)".repeat(22)), "too many expressions"),
        (format!("SELECT k FROM s AS {}", "n".repeat(256)), "at most 255 bytes"),
        (
            format!("SELECT {}* FROM (SELECT length('{}') FROM s)", "*, ".repeat(300), "a".repeat(50_000)),
            "too many expressions",
        ),
        (format!("SELECT k FROM s{}", " UNION ALL SELECT k FROM s".repeat(1500)), "more than 64"),
        (format!("WITH w0 AS (SELECT k FROM s){doubled} SELECT k FROM w39"), "more than 64"),
        (format!("SELECT CAST(k AS INT{}) FROM s", "[]".repeat(4000)), "nested too deeply"),
    ];
    for (text, reason) in rows {
        let error = declared(&(TABLES.to_owned() + &text), Mode::Once).err().expect(reason);
        assert!(error.message().contains(reason) && error.to_string().len() < 600, "{reason}: {error}");
    }
}
