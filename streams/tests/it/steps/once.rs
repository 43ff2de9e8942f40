//! Apps that read up to an end, and the steps for programs that are made at run time.

use std::collections::BTreeMap;

use flowstone_streams::{
    App, BoxError, Error, ErrorKind, Key, Record, Results, Stop, Stream, Table, Timestamp, Topic, Value, Window, Within,
};

use super::{IN, OTHER, OUT, app, moved, ms, results, send};

/// Returns the sorted results. Records go to three partitions in turn.
fn once<K: Key, V: Value + Ord>(app: App, wanted: Results<K, V>, input: &str) -> Result<Vec<(K, V)>, Error> {
    let mut test = app.test_once(3, wanted);
    for (partition, record) in (0..3).cycle().zip(input.split(", ")) {
        let (topic, record) = record.strip_prefix('>').map_or(("in", record), |record| ("other", record));
        let [time, key, value] = record.split(' ').collect::<Vec<_>>()[..] else { panic!("`{record}` is no record") };
        let value = (value != "-").then_some(value.as_bytes());
        test.send(topic, partition, Timestamp(time.parse().unwrap()), Some(key.as_bytes()), value);
    }
    let mut found = test.end()?;
    found.sort();
    Ok(found)
}

fn shown(app: App, wanted: Results<String, String>, input: &str) -> String {
    let found = once(app, wanted, input).unwrap();
    found.iter().map(|(key, value)| format!("{key} {value}")).collect::<Vec<_>>().join(", ")
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn table(app: &App, topic: &str) -> Table<String, String> {
    let row = |record: Record<'_>| Ok::<_, BoxError>(record.key.map(|key| (text(key), record.value.map(text))));
    app.table_of(topic, Topic::raw(topic), row)
}

fn numbers(app: &App) -> Stream<String, u8> {
    moved(&app.stream(IN)).map(|value| value.parse().unwrap())
}

fn add(sum: &mut u8, later: u8) -> Result<(), &'static str> {
    sum.checked_add(later).map(|new| *sum = new).ok_or("too large")
}

#[test]
fn nothing_is_late_and_chained_windows_close_at_the_end() {
    let app = app();
    let counts = moved(&app.stream(IN)).window(Window::tumbling(ms(10)).grace(ms(0))).count("counts");
    let sums = counts.key_by(|_| "all".to_owned()).window(Window::session(ms(15))).sum("sums", |it| it.value);
    let sums = sums.map(|it| format!("{}..{} {}", it.start.0, it.end.0, it.value));
    let far = 9_000_000_000_000_i64;
    let input = format!("{far} a x, {far} b x, 50 a x, 1 a x, 2 b x, 11 a x, 3 a x");
    let expected = format!("all 59..74 1, all 9..34 4, all {}..{} 2", far + 9, far + 24);
    assert_eq!(shown(app, sums.results(), &input), expected);
}

#[test]
fn left_join_gives_only_final_results() {
    let app = app();
    let pair = |left: &String, right: Option<&String>| match right.map(String::as_str) {
        Some("no") => None,
        right => Some(format!("{left}{}", right.unwrap_or("!"))),
    };
    let within = Within::between(-5, -1).grace(ms(0));
    let pairs = moved(&app.stream(IN)).left_join_if("pairs", &moved(&app.stream(OTHER)), within, pair);
    let input = ">900 z p, 900 z w, 10 a x, 10 b y, >4 a p, >5 a q, >9 a r, >10 a s, >8 b no";
    assert_eq!(shown(app, pairs.results(), input), "a xq, a xr, b y!, z w!");
}

#[test]
fn lookup_finds_the_complete_table_even_if_that_comes_from_its_own_stream() {
    let app = app();
    let stream = moved(&app.stream(IN));
    let totals = stream.count("counts").at_end().key_by(|count| *count).count("totals").at_end();
    let totals = totals.with_key().key_by(|(count, _)| count.to_string()).map(|(_, keys)| keys).to_table("by-count");
    let found = stream.lookup_newest(&totals, |value, keys| format!("{value}{keys:?}"));
    let found = moved(&found).lookup_newest(&table(&app, "other"), |value, row| format!("{value} {row:?}"));
    let input = "1 1 x, 2 2 y, 3 2 z, 4 3 w, >9 1 p, >8 1 q, >5 2 r, >6 2 -";
    assert_eq!(
        shown(app, found.results(), input),
        r#"1 xSome(2) Some("p"), 2 ySome(1) None, 2 zSome(1) None, 3 wNone None"#
    );
}

#[test]
fn table_gives_each_final_row_once() {
    let app = app();
    let (left, right) = (table(&app, "in"), table(&app, "other"));
    let both = left.outer_join(&right, |left, right| usize::from(left.is_some()) + 2 * usize::from(right.is_some()));
    let (mut input, mut expected) = (Vec::new(), BTreeMap::new());
    for (prefix, every, bit) in [("", 2, 1), (">", 3, 2)] {
        for key in (0..3000).step_by(every) {
            input.extend([format!("{prefix}1 {key} old"), format!("{prefix}2 {key} new")]);
            *expected.entry(key.to_string()).or_default() += bit;
        }
    }
    assert_eq!(once(app, both.results(), &input.join(", ")).unwrap(), Vec::from_iter(expected));
}

#[test]
fn join_by_a_foreign_key_and_its_groups_come_to_an_end() {
    let app = app();
    let (children, parents) = (table(&app, "in"), table(&app, "other"));
    let joined = children.join_by("joined", &parents, |parent| Some(parent.clone()), |_, name| name.clone());
    let counts = joined.group_by(String::clone).count("counts").map(|count| count.to_string());
    let input = "1 a p, 1 b p, 1 c q, 2 a q, 1 d r, 1 e p, 2 e -, >1 p old, >2 p P, >1 q Q, >1 r R, >2 r -";
    assert_eq!(shown(app, counts.results(), input), "P 1, Q 2");
}

#[test]
fn records_without_a_time_pass() {
    let app = app();
    let read = |it: Record<'_>| Ok::<_, BoxError>(it.value.map(|value| (text(value), it.partition, it.time)));
    let records = app.records(Topic::raw("in"), read).optional_event_time(|it| it.0.parse().ok().map(Timestamp));
    let records = records.with_info().map(|(info, (_, partition, time))| (partition, time.0, info.time.0));
    let found = once(app, records.results(), "-5 a 7, 6 a x, 7 a -").unwrap();
    assert_eq!(found, [((), (0, -5, 7)), ((), (1, 6, 0))]);
}

#[test]
fn error_of_a_sum_names_the_text_of_the_program() {
    for is_windowed in [false, true] {
        let app = app();
        let numbers = numbers(&app);
        app.call_steps("`sum(x)` at line 3");
        let sums = match is_windowed {
            true => numbers.window(Window::tumbling(ms(10))).try_reduce("sums", add).map(|it| it.value).results(),
            false => numbers.try_reduce("sums", add).results(),
        };
        let error = once(app, sums, "1 a 200, 2 b 200, 3 a 100").unwrap_err();
        assert_eq!(error.kind(), ErrorKind::BadRecord);
        assert_eq!(error.to_string(), "`sum(x)` at line 3 cannot take a value from an earlier step: too large");
    }
}

#[test]
fn guarded_sum_leaves_out_the_record_that_fails() {
    let app = app().dead_letters("dead").guard_steps();
    numbers(&app).try_reduce("sums", add).map(|sum| sum.to_string()).to(OUT);
    let mut test = app.test();
    assert_eq!(results(&mut test, "1 a 200, 2 a 100, 3 a 5"), "a 200, a 205");
    assert_eq!(test.dead_letters().iter().map(|it| &*it.headers["flowstone.error"]).collect::<Vec<_>>(), ["too large"]);
}

#[test]
fn table_is_written_with_other_keys_and_a_stop_is_no_dead_letter() {
    let app = app().dead_letters("dead");
    let value = |value: String| match value.as_str() {
        "bad" => Err(BoxError::from("bad")),
        "stop" => Err(Stop("all is lost".to_owned()).into()),
        _ => Ok((value != "hidden").then_some(value)),
    };
    app.table(IN).to_with(OUT, |key| key.to_uppercase(), value);
    let mut test = app.test();
    assert_eq!(results(&mut test, "1 a x, 2 a bad, 3 b hidden, 4 c -"), "A x, A -, B -, C -");
    assert_eq!(test.dead_letters().len(), 1);
    send(&mut test, "5 a stop");
    assert!(test.failure().unwrap().to_string().ends_with("all is lost"));
}

#[test]
#[should_panic = "waits for an end"]
fn rows_at_the_end_need_an_end() {
    let app = app();
    app.table(IN).at_end().to(OUT);
    app.test();
}

#[test]
#[should_panic = "cannot use `to`"]
fn app_that_only_reads_has_no_output() {
    let app = app();
    let stream = app.stream(IN);
    stream.to(OUT);
    app.test_once(1, stream.results());
}
