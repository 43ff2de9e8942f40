//! Our side of `tests/streams-twin`, which starts this test. It runs the cases of one file, and writes their results.
//!
//! A case's program is a list of words. Each takes its streams or tables from a stack, and puts its result there.
//! `Twin.java` gives the same words their meaning in Kafka Streams.

use std::fmt::Display;
use std::time::Duration;

use flowstone_streams::{App, InWindow, Stream, Table, Test, Timestamp, Topic, Window, Windowed, Within, text};
use serde::Deserialize;
use serde_json::{Value, json};

type Texts = Stream<String, String>;
type Rows = Table<String, String>;

const OUT: Topic<String, String> = Topic::new("out", text());
/// Stands for a tombstone or a missing partner.
const NONE: &str = "-";

#[derive(Deserialize)]
struct Case {
    program: String,
    partitions: i32,
    records: Vec<Record>,
}

#[derive(Deserialize)]
struct Record {
    topic: String,
    time: i64,
    key: Option<String>,
    value: Option<String>,
    header: Option<String>,
    /// Milliseconds for which the clock goes on after the record.
    pause: u64,
}

fn topic(name: &str) -> Topic<String, String> {
    OUT.named(name)
}

fn number(value: &str) -> u64 {
    value.bytes().map(u64::from).sum()
}

fn is_kept(value: &str) -> bool {
    !number(value).is_multiple_of(3)
}

fn new_key(value: &str) -> String {
    format!("k{}", number(value) % 4)
}

fn foreign_key(value: &str) -> Option<String> {
    (!number(value).is_multiple_of(5)).then(|| new_key(value))
}

fn pair(left: Option<&String>, right: Option<&String>) -> String {
    format!("{}&{}", left.map_or(NONE, String::as_str), right.map_or(NONE, String::as_str))
}

fn optional(stream: &Texts) -> Stream<String, Option<String>> {
    stream.map(|value| (value != NONE).then_some(value))
}

fn shown<A: Display>(it: Windowed<A>) -> String {
    format!("{}..{}:{}", it.start.0, it.end.0, it.value)
}

#[derive(Default)]
struct Stacks {
    streams: Vec<Texts>,
    tables: Vec<Rows>,
}

impl Stacks {
    fn stream(&mut self) -> Texts {
        self.streams.pop().expect("a stream")
    }

    fn table(&mut self) -> Rows {
        self.tables.pop().expect("a table")
    }

    fn add(&mut self, app: &App, name: &str, word: &[&str]) {
        if let Some(stream) = self.stream_of(app, name, word) {
            return self.streams.push(stream);
        }
        if let Some(table) = self.table_of(app, name, word) {
            return self.tables.push(table);
        }
        match word {
            ["write"] => self.stream().to(OUT),
            ["write_with_tombstones"] => optional(&self.stream()).to_with_tombstones(OUT),
            ["write_table"] => self.table().to(OUT),
            _ => panic!("unknown word {word:?}"),
        }
    }

    fn stream_of(&mut self, app: &App, name: &str, word: &[&str]) -> Option<Texts> {
        let ms = |text: &str| Duration::from_millis(text.parse().unwrap());
        let found = |value: String, row: Option<&String>| pair(Some(&value), row);
        Some(match *word {
            ["stream" | "plain_stream", source] => app.stream(topic(source)),
            ["stream_with_tombstones", source] => {
                app.stream_with_tombstones(topic(source)).map(|value| value.unwrap_or_else(|| NONE.to_owned()))
            }
            ["map"] => self.stream().map(|value| value + "m"),
            ["filter"] => self.stream().filter(|value| is_kept(value)),
            ["flat_map"] => {
                self.stream().flat_map(|value| (0..number(&value) % 3).map(move |index| format!("{value}f{index}")))
            }
            ["with_key"] => self.stream().with_key().map(|(key, value)| key + &value),
            ["key_by"] => self.stream().key_by(|value| new_key(value)),
            ["shuffle"] => self.stream().named(name).shuffle(),
            ["move"] => self.stream().named(name).with_key().key_by(|(key, _)| key.clone()).map(|(_, value)| value),
            ["set_header"] => self.stream().set_header("h", |value| value.clone().into_bytes()),
            ["with_info"] => self.stream().with_info().map(|(info, value)| {
                let header = String::from_utf8_lossy(info.header("h").unwrap_or(NONE.as_bytes()));
                format!("{value}@{}@{}@{header}", info.topic.as_deref().unwrap_or(NONE), info.time.0)
            }),
            ["twice"] => {
                let stream = self.stream();
                self.streams.push(stream.clone());
                stream
            }
            ["merge"] => self.stream().merge(&self.stream()),
            ["hopping", length, every, grace, results, sum] => {
                let window = Window::sliding(ms(length), ms(every)).grace(ms(grace));
                add_up(self.stream().window(window), name, results, sum)
            }
            ["session", gap, grace, results, sum] => {
                add_up(self.stream().window(Window::session(ms(gap)).grace(ms(grace))), name, results, sum)
            }
            [kind @ ("join" | "left_join"), sides, span, grace] => {
                let (right, left) = (self.stream(), self.stream());
                let within = if sides == "after" { Within::after(ms(span)) } else { Within::around(ms(span)) };
                match kind {
                    "join" => left.join(name, &right, within.grace(ms(grace)), |l, r| pair(Some(l), Some(r))),
                    _ => left.left_join(name, &right, within.grace(ms(grace)), |l, r| pair(Some(l), r)),
                }
            }
            ["lookup"] => self.stream().lookup(&self.table(), found),
            ["lookup_newest"] => self.stream().lookup_newest(&self.table(), found),
            ["lookup_by", source] => {
                self.stream().lookup_by(&app.everywhere(topic(source)), |value| new_key(value), found)
            }
            ["changes"] => self.table().changes_with_tombstones().map(|row| row.unwrap_or_else(|| NONE.to_owned())),
            _ => return None,
        })
    }

    fn table_of(&mut self, app: &App, name: &str, word: &[&str]) -> Option<Rows> {
        let texts = |numbers: Table<String, u64>| numbers.map(|number| number.to_string());
        Some(match *word {
            ["table" | "versioned_table", source] => app.table(topic(source)),
            ["to_table"] => self.stream().to_table(name),
            ["to_table_with_tombstones"] => optional(&self.stream()).to_table_with_tombstones(name),
            ["count"] => texts(self.stream().count(name)),
            ["sum"] => texts(self.stream().sum(name, |value| number(value))),
            ["min"] => texts(self.stream().min(name, |value| number(value))),
            ["max"] => texts(self.stream().max(name, |value| number(value))),
            ["reduce"] => self.stream().reduce(name, |sum, value| format!("{sum}+{value}")),
            ["fold"] => self.stream().fold(name, |sum: &mut String, value| *sum = format!("({sum}{value})")),
            ["filter_rows"] => self.table().filter(|value| is_kept(value)),
            ["map_rows"] => self.table().map(|value| value + "m"),
            ["join_rows", kind] => {
                let (right, left) = (self.table(), self.table());
                match kind {
                    "inner" => left.join(&right, |l, r| pair(Some(l), Some(r))),
                    "left" => left.left_join(&right, |l, r| pair(Some(l), r)),
                    "outer" => left.outer_join(&right, pair),
                    "foreign" => left.join_by(name, &right, |l| foreign_key(l), |l, r| pair(Some(l), Some(r))),
                    "left_foreign" => left.left_join_by(name, &right, |l| foreign_key(l), |l, r| pair(Some(l), r)),
                    _ => panic!("unknown join {kind}"),
                }
            }
            ["regroup", sum] => {
                let groups = self.table().group_by(|value| new_key(value));
                match sum {
                    "count" => texts(groups.count(name)),
                    "sum" => texts(groups.sum(name, |value| number(value))),
                    _ => groups.aggregate(
                        name,
                        |all: &mut String, value| all.extend(["[", value.as_str(), "]"]),
                        |all: &mut String, value| *all = all.replacen(&format!("[{value}]"), "", 1),
                    ),
                }
            }
            _ => return None,
        })
    }
}

fn add_up(windows: InWindow<String, String>, name: &str, results: &str, sum: &str) -> Texts {
    let windows = if results == "early" { windows.early() } else { windows };
    match sum {
        "count" => windows.count(name).map(shown),
        "sum" => windows.sum(name, |value| number(value)).map(shown),
        _ => windows.reduce(name, |sum, value| format!("{sum}+{value}")).map(shown),
    }
}

fn send(test: &mut Test, Record { topic: name, time, key, value, header, pause }: Record) {
    let (to, time) = (topic(&name), Timestamp(time));
    match (key, value, header) {
        (None, value, _) => test.send_bytes(&name, 0, time, None, value.as_ref().map(String::as_bytes)),
        (Some(key), None, _) => test.delete(to, time, key),
        (Some(key), Some(value), None) => test.send(to, time, key, value),
        (Some(key), Some(value), Some(header)) => {
            test.send_with_headers(to, time, key, value, &[("h", header.as_bytes())]);
        }
    }
    if pause > 0 {
        test.advance(Duration::from_millis(pause));
    }
}

/// Returns what each record has caused.
fn run(case: Case) -> Vec<Value> {
    let (app, mut stacks) = (App::new("twin"), Stacks::default());
    for (index, word) in case.program.split(' ').enumerate() {
        stacks.add(&app, &format!("step{index}"), &word.split(':').collect::<Vec<_>>());
    }
    let (mut test, mut effects, mut late) = (app.test_with(case.partitions), Vec::new(), 0);
    for record in case.records {
        send(&mut test, record);
        if let Some(error) = test.failure() {
            effects.push(json!({ "error": format!("{:?}", error.kind()), "message": error.to_string() }));
            break;
        }
        let mut results = Vec::new();
        for it in test.read_records(OUT) {
            let header = |(name, value): &(String, Vec<u8>)| format!("{name}={}", String::from_utf8_lossy(value));
            let headers = it.headers.iter().map(header).collect::<Vec<_>>().join(",");
            results.push(json!([it.key, it.value, it.time.0, headers, it.earlier]));
        }
        let before = std::mem::replace(&mut late, test.late_records());
        effects.push(json!({ "results": results, "dropped": late - before }));
    }
    effects
}

#[test]
#[ignore = "started by tests/streams-twin/run"]
fn run_cases() {
    let (Ok(cases), Ok(results)) = (std::env::var("TWIN_CASES"), std::env::var("TWIN_RESULTS")) else { return };
    let cases = std::fs::read_to_string(cases).unwrap();
    let lines = cases.lines().map(|line| json!(run(serde_json::from_str(line).unwrap())).to_string() + "\n");
    std::fs::write(results, lines.collect::<String>()).unwrap();
}
