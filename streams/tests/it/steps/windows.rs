//! The boundaries of windows, and their early results.

use flowstone_streams::Window;

use super::{IN, LATE, app, check, ms, read, results, write_windows};

#[track_caller]
fn check_window(window: Window, input: &str, expected: &str, late: &str) {
    for mut test in check(&|_, stream| write_windows(&stream.window(window)), input, expected) {
        assert_eq!(read(&mut test, LATE), late, "for `{input}`");
        assert_eq!(test.late_records(), late.split_terminator(", ").count() as u64, "for `{input}`");
    }
}

#[test]
fn tumbling_window_closes_at_its_end_plus_grace() {
    let window = Window::tumbling(ms(10));
    check_window(window, "0 a x, 9 a y", "", "");
    check_window(window, "0 a x, 9 a y, 3 b z, 10 a w, 9 a l", "a 0..10 xy, b 0..10 z", "a l");
    check_window(window.grace(ms(5)), "9 a x, 14 a y, 9 a z", "", "");
    check_window(window.grace(ms(5)), "9 a x, 14 a y, 9 a z, 15 a w, 9 a l", "a 0..10 xz", "a l");
}

#[test]
fn sliding_windows_share_records_and_skip_empty_spans() {
    let window = Window::sliding(ms(20), ms(10));
    check_window(window, "5 a x, 15 a y, 90 a z", "a -10..10 x, a 0..20 xy, a 10..30 y", "");
    check_window(window.grace(ms(10)), "15 a y, 5 a x, 30 b z", "a -10..10 x, a 0..20 xy", "");
}

#[test]
fn record_counts_for_those_sliding_windows_that_are_open() {
    let window = Window::sliding(ms(20), ms(10));
    check_window(window, "15 a x, 9 a y, 30 b z", "a 0..20 xy, a 10..30 x", "");
    check_window(window, "15 b x, 9 a y, 20 b z, 9 a l", "a 0..20 y, b 0..20 x", "a l");
}

#[test]
fn session_ends_one_gap_after_its_last_record() {
    let window = Window::session(ms(10));
    check_window(window, "0 a x, 9 a y, 18 b z", "", "");
    check_window(window, "0 a x, 9 a y, 19 b z", "a 0..19 xy", "");
    check_window(window, "0 a x, 10 a y, 20 b z", "a 0..10 x, a 10..20 y", "");
    check_window(window.grace(ms(5)), "20 a x, 6 b y, 5 c l, 21 b z", "b 6..16 y", "c l");
    check_window(window.grace(ms(5)), "10 a x, 5 a y, 25 b z", "a 5..20 yx", "");
}

#[test]
fn record_behind_its_partition_joins_its_open_session() {
    check_window(Window::session(ms(10)), "0 a x, 6 b y, 5 a z, 16 c w", "a 0..15 xz, b 6..16 y", "");
}

#[test]
fn record_within_a_long_open_session_counts_however_old_it_is() {
    let app = app();
    write_windows(&app.stream(IN).window(Window::session(ms(10))));
    let mut test = app.test();
    assert_eq!(results(&mut test, "5 a x, 14 a x, 23 a x, 6 a y, 4 a l, 6 b l, 33 c z, 7 a l"), "a 5..33 xxxy");
    assert_eq!(read(&mut test, LATE), "a l, b l, a l");
}

#[test]
fn record_between_two_sessions_joins_them_in_order_of_time() {
    let window = Window::session(ms(10)).grace(ms(20));
    check_window(window, "0 a x, 18 a z, 9 a y, 48 b w", "a 0..28 xyz", "");
    check_window(window, "0 a x, 19 a z, 9 a y, 49 b w", "a 0..19 xy, a 19..29 z", "");
}

#[test]
fn count_window_takes_records_as_they_arrive() {
    check_window(Window::records(2), "5 a x, 6 b y, 1 a z, 7 a w, 900 a v", "a 1..6 xz, a 7..901 wv", "");
    check_window(Window::records(1), "5 a x", "a 5..6 x", "");
}

#[test]
fn early_window_gives_a_result_at_each_commit_that_changes_it() {
    let rows = [
        (Window::tumbling(ms(10)), "0 a x, 1 a y, 10 b z", "a 0..10 x?, a 0..10 xy?, a 0..10 xy, b 10..20 z?"),
        (Window::sliding(ms(20), ms(10)), "5 a x, 6 b y", "a -10..10 x?, a 0..20 x?, b -10..10 y?, b 0..20 y?"),
        (Window::session(ms(10)), "0 a x, 5 a y, 15 b z", "a 0..10 x?, a 0..15 xy?, a 0..15 xy, b 15..25 z?"),
        (Window::records(2), "0 a x, 1 a y, 2 a z", "a 0..1 x?, a 0..2 xy, a 2..3 z?"),
    ];
    for (window, input, expected) in rows {
        check(&|_, stream| write_windows(&stream.window(window).early()), input, expected);
    }
}
