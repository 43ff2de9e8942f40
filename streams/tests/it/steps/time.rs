//! Where a record's time comes from, and how the time of partitions moves.

use flowstone_streams::{App, ErrorKind, Test, Timestamp, Window};

use super::{IN, LATE, OUT, Texts, app, check, check_in, moved, ms, read, results, send, write_windows};

/// Returns a test of windows of 10 ms behind a shuffle.
fn tumbling(app: App, partitions: i32, timed: fn(Texts) -> Texts) -> Test {
    write_windows(&moved(&timed(app.stream(IN))).window(Window::tumbling(ms(10))));
    app.test_with(partitions)
}

fn by_value(stream: Texts) -> Texts {
    stream.event_time(|value| Timestamp(value.parse().unwrap()))
}

#[test]
fn event_time_replaces_the_timestamp() {
    let mut test = tumbling(app(), 1, by_value);
    assert_eq!(results(&mut test, "500 a 1, 900 a 2"), "");
    assert_eq!(results(&mut test, "0 a 10"), "a 0..10 12");
}

#[test]
fn time_before_1970_or_over_a_day_ahead_is_refused() {
    for (input, reason) in [("0 a -1", "before 1970"), ("0 a 86400001", "more than a day ahead")] {
        let mut test = tumbling(app(), 1, by_value);
        assert_eq!(results(&mut test, "0 a 0, 0 a 86400000, 0 a 86400000"), "a 0..10 0");
        send(&mut test, input);
        let error = test.failure().unwrap();
        assert!(error.kind() == ErrorKind::BadRecord && error.to_string().contains(reason), "{error}");
    }
}

#[test]
fn processing_time_follows_the_clock_without_records() {
    let mut test = tumbling(app(), 2, |stream| stream.processing_time());
    test.advance(ms(100));
    send(&mut test, "3 a x, 50 a y");
    test.advance(ms(9));
    assert_eq!(read(&mut test, OUT), "");
    test.advance(ms(1));
    assert_eq!(read(&mut test, OUT), "a 100..110 xy");
}

#[test]
fn lagging_partition_delays_a_window_and_loses_no_record() {
    let mut test = tumbling(app(), 2, |stream| stream);
    let rows = [(0, 0, "x", ""), (0, 50, "y", ""), (0, 5, "l", ""), (1, 5, "z", ""), (1, 10, "w", "a 0..10 xz")];
    for (partition, time, value, expected) in rows {
        test.send_to(IN, partition, Timestamp(time), "a".to_owned(), value.to_owned());
        assert_eq!(read(&mut test, OUT), expected, "after {value}");
    }
    assert_eq!(read(&mut test, LATE), "a l");
}

#[test]
fn quiet_partitions_follow_the_clock_and_close_windows() {
    let mut test = tumbling(app().quiet_after(Some(ms(100))), 2, |stream| stream);
    send(&mut test, "0 a x");
    test.advance(ms(109));
    assert_eq!(read(&mut test, OUT), "");
    test.advance(ms(1));
    assert_eq!(read(&mut test, OUT), "a 0..10 x");
    test.crash();
    assert_eq!(results(&mut test, "9 a y, +100"), "a 0..10 xy (0..10 x)");
    assert_eq!(read(&mut test, LATE), "");
}

#[test]
fn partition_that_is_silent_for_longer_than_correct_for_makes_records_late() {
    let app = || app().quiet_after(Some(ms(100))).correct_for(ms(1000));
    let windows = |_: &App, stream: Texts| write_windows(&stream.window(Window::tumbling(ms(10))));
    check_in(app, &windows, "0 a x, +500, +499, 9 a y, +100", "a 0..10 x, a 0..10 xy (0..10 x)");
    for mut test in check_in(app, &windows, "0 a x, +500, +510, 9 a l, +100", "a 0..10 x") {
        assert_eq!(read(&mut test, LATE), "a l");
    }
}

#[test]
fn jump_counts_once_the_next_record_confirms_it() {
    // The times are in the values, so that the clock stays at 0.
    let rows = [
        ("1 500 2 10", "a 0..10 12", ""),
        ("500 1 2 10", "a 0..10 12", ""),
        ("1 500 2 501 3 10", "a 0..10 123", ""),
        ("1 100 2", "a 0..10 1", "a 2"),
        ("1 500 450 2", "a 0..10 1", "a 450, a 2"),
        ("1 500 900 2", "a 0..10 1", "a 2"),
        // Two wrong clocks that disagree.
        ("1 900 500 2 10", "a 0..10 12", ""),
    ];
    for (times, expected, late) in rows {
        let mut test = tumbling(app().jump_max(ms(100)), 1, by_value);
        for time in times.split(' ') {
            send(&mut test, &format!("0 a {time}"));
            test.crash();
        }
        assert_eq!([read(&mut test, OUT), read(&mut test, LATE)], [expected, late], "for {times}");
    }
}

#[test]
fn jump_that_the_clock_has_made_too_gives_results_and_no_late_record() {
    let mut test = tumbling(app().jump_max(ms(100)), 1, |stream| stream);
    assert_eq!(results(&mut test, "1 a x, 500 b z"), "a 0..10 x");
    assert_eq!(results(&mut test, "2 a y, 10 b z"), "a 0..10 xy (0..10 x)");
}

#[test]
fn without_quiet_after_a_window_stays_open() {
    let mut test = tumbling(app(), 1, |stream| stream);
    send(&mut test, "0 a x");
    test.advance(ms(1_000_000));
    assert_eq!(results(&mut test, "9 a y, 10 a z"), "a 0..10 xy");
}

#[test]
fn second_window_waits_for_the_grace_of_the_first() {
    let chain = |_: &App, stream: Texts| {
        let counts = stream.window(Window::tumbling(ms(10)).grace(ms(5))).count("counts");
        write_windows(&moved(&counts.map(|counted| counted.value.to_string())).window(Window::tumbling(ms(20))));
    };
    check(&chain, "0 a x, 10 a x, 24 b x, 19 a x", "");
    check(&chain, "0 a x, 10 a x, 24 b x, 19 a x, 25 b x", "a 0..20 12");
}
