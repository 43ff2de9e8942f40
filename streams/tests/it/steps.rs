//! The steps of the public API, through `App::test`. All keys and values are text.
//!
//! An input such as `5 a x, >7 b y` has each record's time, key and value. `>` sends it to [`OTHER`] instead of [`IN`],
//! and the value `-` is a tombstone. `+20` moves the clock by 20 ms. Results are written the same way, without times. A
//! correction ends with the earlier value, in brackets.

mod calendars;
mod calls;
mod chains;
mod corrections;
mod dead_letters;
mod expiry;
mod foreign_keys;
mod groups;
mod guards;
mod headers;
mod joins;
mod log;
mod lookups;
mod mistakes;
mod once;
mod patience;
mod patterns;
mod processors;
mod queries;
mod schemas;
mod sums;
mod tables;
mod time;
mod windows;

use std::time::Duration;

use flowstone_streams::{Aggregate, App, InWindow, Stream, Test, TestRecord, Timestamp, Topic, text};
use serde::{Deserialize, Serialize};

type Texts = Stream<String, String>;

const IN: Topic<String, String> = Topic::new("in", text());
const OTHER: Topic<String, String> = Topic::new("other", text());
const OUT: Topic<String, String> = Topic::new("out", text());
const LATE: Topic<String, String> = Topic::new("late", text());

fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

/// Returns an app whose time moves only with its records.
fn app() -> App {
    App::new("app").quiet_after(None)
}

/// Returns the same records, but a step with state gets them through a shuffle.
fn moved(stream: &Texts) -> Texts {
    stream.with_key().key_by(|(key, _)| key.clone()).map(|(_, value)| value)
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Joined(String);

impl Aggregate<String> for Joined {
    fn add(&mut self, value: String) {
        self.0 += &value;
    }

    fn merge(&mut self, later: Self) {
        self.0 += &later.0;
    }
}

/// Writes each window as `START..END VALUES` to [`OUT`], with `?` if it is not final, and late records to [`LATE`].
fn write_windows(windows: &InWindow<String, String>) {
    let results = windows.aggregate::<Joined>("windows");
    results
        .map(|it| format!("{}..{} {}{}", it.start.0, it.end.0, it.value.0, if it.is_final { "" } else { "?" }))
        .to(OUT);
    windows.late().to(LATE);
}

#[track_caller]
fn send(test: &mut Test, input: &str) {
    for record in input.split(", ") {
        if let Some(time) = record.strip_prefix('+') {
            test.advance(ms(time.parse().unwrap()));
            continue;
        }
        let (topic, record) = record.strip_prefix('>').map_or((IN, record), |record| (OTHER, record));
        let [time, key, value] = record.split(' ').collect::<Vec<_>>()[..] else { panic!("`{record}` is no record") };
        let time = Timestamp(time.parse().unwrap());
        match value {
            "-" => test.delete(topic, time, key.to_owned()),
            _ => test.send(topic, time, key.to_owned(), value.to_owned()),
        }
    }
}

#[track_caller]
fn read(test: &mut Test, topic: Topic<String, String>) -> String {
    let shown = |record: TestRecord<String, String>| {
        let earlier = record.earlier.map(|earlier| format!(" ({earlier})")).unwrap_or_default();
        format!("{} {}{earlier}", record.key, record.value.as_deref().unwrap_or("-"))
    };
    test.read_records(topic).into_iter().map(shown).collect::<Vec<_>>().join(", ")
}

/// Sends an input, and returns the new records of [`OUT`].
#[track_caller]
fn results(test: &mut Test, input: &str) -> String {
    send(test, input);
    read(test, OUT)
}

/// Checks the results of steps that follow [`IN`]: as they are, and behind a shuffle with a crash after each record.
/// Returns both tests. Guarded steps must give the same results.
#[track_caller]
fn check(steps: &dyn Fn(&App, Texts), input: &str, expected: &str) -> [Test; 2] {
    check_in(|| app().dead_letters("dead").guard_steps(), steps, input, expected);
    check_in(app, steps, input, expected)
}

/// As [`check`], with partitions that are quiet after 100 ms.
#[track_caller]
fn check_quiet(steps: &dyn Fn(&App, Texts), input: &str, expected: &str) -> [Test; 2] {
    check_in(|| app().quiet_after(Some(ms(100))).dead_letters("dead").guard_steps(), steps, input, expected);
    check_in(|| app().quiet_after(Some(ms(100))), steps, input, expected)
}

#[track_caller]
fn check_in(app: fn() -> App, steps: &dyn Fn(&App, Texts), input: &str, expected: &str) -> [Test; 2] {
    [false, true].map(|is_rough| {
        let app = app();
        let stream = app.stream(IN);
        steps(&app, if is_rough { moved(&stream) } else { stream });
        let mut test = app.test();
        for record in input.split(", ") {
            send(&mut test, record);
            if is_rough {
                test.crash();
            }
        }
        assert_eq!(read(&mut test, OUT), expected, "for `{input}`; with shuffle and crashes: {is_rough}");
        test
    })
}
