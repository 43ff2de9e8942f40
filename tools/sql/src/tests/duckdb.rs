//! Compares generated queries with DuckDB's stored answers. `tests/sql/README.md` says how to get more of them.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use flowstone_basics::random::Random;
use flowstone_streams::App;
use serde::Deserialize;

use super::{PARTITIONS, Pipe, Sent, declared, json_of, once};
use crate::json::read;
use crate::value::datum::Datum;
use crate::value::packing::{Key, Tuple};
use crate::{ErrorKind, GRACE, Mode, Query, Row, Type};

type Cells = Vec<Option<String>>;
type Changes = Vec<(Option<i32>, Option<String>)>;

#[derive(Deserialize)]
struct Batch {
    declarations: String,
    topics: BTreeMap<String, Changes>,
    cases: Vec<Case>,
}

/// `tests/sql/queries.py` describes the flags.
#[derive(Deserialize)]
struct Case {
    text: String,
    answer: Answer,
    #[serde(default)]
    is_once_only: bool,
    #[serde(default)]
    is_ordered: bool,
    #[serde(default)]
    has_changes: bool,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Answer {
    Refused,
    Failed,
    /// The types of the columns, and the rows as text.
    Rows(Vec<String>, Vec<Cells>),
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Verdict {
    Equal,
    /// A refusal is never wrong, but a test of only refusals would show nothing.
    Refused,
    /// A pipe has failed for a row that a later record would have replaced.
    FailedOnTheWay,
    Differs,
}

#[test]
fn queries_that_run_once_agree_with_duckdb() {
    judge_all(Mode::Once, |query, records, _| {
        let rows = once(query, records);
        rows.map(|rows| rows.iter().map(json_of).collect()).map_err(|error| (error.kind(), error.to_string()))
    });
}

#[test]
fn pipes_agree_with_duckdb_under_crashes() {
    judge_all(Mode::Pipe, |query, records, random| {
        let mut pipe = Pipe::new(App::new("pipe"), query, GRACE);
        for record in records {
            pipe.send(*record);
            match random.below(12) {
                0 => pipe.test.crash(),
                // The partitions become quiet, so windows and left joins give results that are corrected later.
                1 => pipe.test.advance(2 * GRACE),
                _ => {}
            }
        }
        pipe.test.advance(Duration::from_hours(25));
        match pipe.test.failure().map(crate::Error::from) {
            Some(error) => Err((error.kind(), error.to_string())),
            None => Ok(pipe.rows()),
        }
    });
}

fn judge_all(mode: Mode, run: impl Fn(&Query, &[Sent<'_>], &mut Random) -> Result<Vec<String>, (ErrorKind, String)>) {
    let stored = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/sql/answers.jsonl.gz");
    let file = std::fs::File::open(std::env::var("SQL_ANSWERS").as_deref().unwrap_or(stored)).expect("the answers");
    let mut counts = BTreeMap::<Verdict, usize>::new();
    for (number, line) in (0..).zip(BufReader::new(flate2::read::GzDecoder::new(file)).lines()) {
        let batch: Batch = serde_json::from_str(&line.expect("a line")).expect("a batch");
        for (index, case) in (0..).zip(&batch.cases).filter(|(_, case)| mode == Mode::Once || !case.is_once_only) {
            let judged = catch_unwind(AssertUnwindSafe(|| {
                let query = match (declared(&(batch.declarations.clone() + &case.text), mode), &case.answer) {
                    (Ok(query), _) => query,
                    (Err(_), Answer::Refused) => return (Verdict::Equal, String::new()),
                    (Err(error), _) => return (Verdict::Refused, error.message().to_owned()),
                };
                let mut random = Random::for_purpose(number, index);
                let records = records(&batch, &query, &mut random);
                judge(case, &query, mode, run(&query, &records, &mut random))
            }));
            let (verdict, found) = judged.unwrap_or((Verdict::Differs, "a panic".to_owned()));
            if verdict != Verdict::Equal {
                eprintln!("{verdict:?} in line {}: {}\n  {found}", number + 1, case.text);
            }
            *counts.entry(verdict).or_default() += 1;
        }
    }
    eprintln!("{mode:?}: {counts:?}");
    assert!(!counts.contains_key(&Verdict::Differs), "{counts:?}");
    assert!(counts[&Verdict::Equal] * 100 >= counts.values().sum::<usize>() * 95, "{counts:?}");
}

/// Returns the changes of the tables, and then the records of the streams in any order.
fn records<'a>(batch: &'a Batch, query: &Query, random: &mut Random) -> Vec<Sent<'a>> {
    const KEYS: [&str; 6] = ["0", r#"{"k":1}"#, "2", r#"{"k":3}"#, "4", "5"];
    let (mut all, mut of_streams) = (Vec::new(), Vec::new());
    for (topic, changes) in batch.topics.iter().filter(|(topic, _)| query.topics().contains(topic)) {
        for (key, value) in changes {
            let partition = key.unwrap_or_else(|| random.below(99) as i32) % PARTITIONS;
            let record = Sent { topic, partition, key: key.map(|key| KEYS[key as usize]), value: value.as_deref() };
            if key.is_some() { &mut all } else { &mut of_streams }.push(record);
        }
    }
    all.extend(std::iter::from_fn(|| random.take(&mut of_streams)));
    all
}

fn judge(case: &Case, query: &Query, mode: Mode, found: Result<Vec<String>, (ErrorKind, String)>) -> (Verdict, String) {
    let verdict = match (&case.answer, &found) {
        (Answer::Failed, Err((ErrorKind::BadRecord, _))) => Verdict::Equal,
        (Answer::Rows(_, _), Err((ErrorKind::BadRecord, _))) if mode == Mode::Pipe && case.has_changes => {
            Verdict::FailedOnTheWay
        }
        (Answer::Rows(types, expected), Ok(rows)) => {
            let own_types: Vec<_> = query.columns().iter().map(|column| column.kind.to_string()).collect();
            if own_types != *types {
                return (Verdict::Differs, format!("{own_types:?}\n  DuckDB has {types:?}"));
            }
            // A pipe has no total while there is no row. The first column of a total is its count.
            let lacks_total =
                query.has_key() && query.key().is_empty() && rows.is_empty() && expected[0][0].as_deref() == Some("0");
            let (mut left, mut unexpected) = (expected.clone(), Vec::new());
            for row in rows.iter().map(|json| cells(query, json)) {
                let mut candidates = left.iter().take(if case.is_ordered { 1 } else { usize::MAX });
                match candidates.position(|it| are_equal(case, query, it, &row)) {
                    Some(at) => drop(left.remove(at)),
                    None => unexpected.push(row),
                }
            }
            if !lacks_total && !(left.is_empty() && unexpected.is_empty()) {
                return (Verdict::Differs, format!("{unexpected:?}\n  DuckDB has {left:?}"));
            }
            Verdict::Equal
        }
        _ => Verdict::Differs,
    };
    (verdict, format!("{found:?}\n  DuckDB has {:?}", case.answer))
}

fn cells(query: &Query, json: &str) -> Cells {
    let mut values = vec![Datum::Null; query.columns().len()];
    read::record(json.as_bytes(), query.columns(), &mut values, read::Reading::default())
        .expect("a result fits its columns");
    let row = Row::new(&query.plan, Key::default(), Some(Tuple(values)));
    (0..query.columns().len()).map(|column| row.text(column)).collect()
}

/// DuckDB rounds each step of a sum of floats, so their last digits may differ.
fn are_equal(case: &Case, query: &Query, expected: &Cells, found: &Cells) -> bool {
    let tolerance = if case.text.contains("sum(") || case.text.contains("avg(") { 1e-11 } else { 0.0 };
    query.columns().iter().zip(expected.iter().zip(found)).all(|(column, cells)| match cells {
        (Some(a), Some(b)) if column.kind == Type::Double => {
            let [a, b] = [a, b].map(|text| text.parse::<f64>().expect("a float"));
            a == b || (a.is_nan() && b.is_nan()) || (a - b).abs() < tolerance * a.abs().min(b.abs()).max(1.0)
        }
        (a, b) => a == b,
    })
}
