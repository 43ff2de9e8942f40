//! What the log says of records that have had no effect.

use std::io::{Read, Seek};

use flowstone_streams::{App, Pattern, Window, Within};

use super::{IN, OTHER, OUT, Texts, app, ms, send, write_windows};

/// Returns the lines that an app logs for an input, up to its end.
fn lines(steps: fn(&App, Texts), input: &str) -> Vec<String> {
    let mut file = tempfile::tempfile().unwrap();
    let log = tracing_subscriber::fmt().with_ansi(false).with_writer(file.try_clone().unwrap()).finish();
    // With only one subscriber, a line that another test reaches first would stay switched off.
    let _second = tracing::Dispatch::new(tracing_subscriber::registry());
    tracing::subscriber::with_default(log, || {
        let app = app().dead_letters("dead").lookup_history(ms(10));
        steps(&app, app.stream(IN));
        send(&mut app.test(), input);
    });
    let mut text = String::new();
    file.rewind().and_then(|()| file.read_to_string(&mut text)).unwrap();
    text.lines().map(str::to_owned).collect()
}

#[track_caller]
fn assert_lines(steps: fn(&App, Texts), input: &str, expected: &[&str]) {
    let lines = lines(steps, input);
    let fits = lines.len() == expected.len() && lines.iter().zip(expected).all(|(line, part)| line.contains(part));
    assert!(fits, "{lines:#?}");
}

#[test]
fn first_late_record_is_named_and_the_others_are_counted_once_a_minute() {
    let window = |_: &App, stream: Texts| drop(stream.window(Window::tumbling(ms(10)).grace(ms(0))).count("counts"));
    let first = "offset 1 of partition 0 of topic `in` is late, and is dropped: its time is 3, at least 17 ms behind";
    let input = "20 a x, 3 a x, 4 a x, 5 a x, +60000, 6 a x";
    assert_lines(window, input, &[first, ": 2 more late records", ": 1 more late records"]);
    assert_lines(|_, stream| write_windows(&stream.window(Window::tumbling(ms(10)).grace(ms(0)))), input, &[]);
}

#[test]
fn each_kind_of_record_without_effect_has_a_line() {
    let join = |app: &App, left: Texts| {
        drop(left.join("pairs", &app.stream(OTHER), Within::after(ms(1)).grace(ms(0)), |_, _| ()))
    };
    assert_lines(join, ">9 a x, >1 a x", &["topic `other` is late"]);
    let pattern = |_: &App, stream: Texts| drop(stream.detect("found", Pattern::first(|_| true).grace(ms(0)), drop));
    assert_lines(pattern, "9 a x, 1 a x", &["topic `in` is late"]);
    assert_lines(|_, stream| stream.to(OUT), "0 a -", &["is a tombstone, and is skipped"]);
    assert_lines(|_, stream| drop(stream.try_map(|_| Err::<(), _>("no"))), "0 a x", &["goes to `dead`: no"]);
    let lookup = |app: &App, stream: Texts| drop(stream.lookup(&app.table(OTHER), |_, _| ()));
    assert_lines(lookup, "5 a x, 50 a x, >1 a p", &["raise `lookup_history`"]);
    assert_lines(lookup, ">50 a p, 5 a x", &["use `lookup_newest`"]);
}
