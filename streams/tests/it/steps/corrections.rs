//! Results that the clock has caused, and what the steps behind them do when a record changes them.

use flowstone_streams::{App, Stream, Window, Within};

use super::{Joined, LATE, OTHER, OUT, Texts, check, check_quiet, moved, ms, read, write_windows};

/// Returns the count of each window of 10 ms, as text.
fn counts(stream: &Texts) -> Texts {
    stream.window(Window::tumbling(ms(10))).count("counts").map(|counted| counted.value.to_string())
}

fn under_one_key(stream: &Texts) -> Texts {
    stream.key_by(|_| "all".to_owned())
}

fn as_text<V: Clone + Send + ToString + 'static>(stream: &Stream<String, V>) -> Texts {
    stream.map(|value| value.to_string())
}

#[test]
fn record_after_a_pause_corrects_each_of_its_windows() {
    let sliding = |_: &App, stream: Texts| write_windows(&stream.window(Window::sliding(ms(20), ms(10))));
    let expected = "a -10..10 x, a 0..20 x, a 0..20 xy (0..20 x), a 10..30 y";
    for mut test in check_quiet(&sliding, "5 a x, +200, 15 a y, +200", expected) {
        assert_eq!(test.late_records(), 0);
    }
}

#[test]
fn window_is_corrected_once_when_its_partition_has_passed_it_again() {
    let steps = |_: &App, stream: Texts| counts(&stream).to(OUT);
    check_quiet(&steps, "0 a x, +200, 1 a x, 2 a x, 9 a x", "a 1");
    check_quiet(&steps, "0 a x, +200, 1 a x, 2 a x, 9 a x, 10 b x", "a 1, a 4 (1)");
}

#[test]
fn result_that_no_longer_passes_a_filter_is_withdrawn_and_an_equal_one_is_not_repeated() {
    let input = "0 a x, +200, 1 a x, +200";
    check_quiet(&|_, stream| counts(&stream).filter(|count| count == "1").to(OUT), input, "a 1, a - (1)");
    check_quiet(&|_, stream| counts(&stream).filter(|count| count == "2").to(OUT), input, "a 2");
    check_quiet(&|_, stream| counts(&stream).map(|_| "any".to_owned()).to(OUT), input, "a any");
}

#[test]
fn correction_passes_a_shuffle_and_shows_in_the_record_info() {
    let steps = |_: &App, stream: Texts| {
        let infos = counts(&stream).named("again").shuffle().with_info();
        infos.clone().map(|(_, count)| count).to(OUT);
        infos.filter(|(info, _)| !info.is_correction()).map(|(_, count)| count).to(LATE);
    };
    for mut test in check_quiet(&steps, "0 a x, +200, 1 a x, +200", "a 1, a 2 (1)") {
        assert_eq!(read(&mut test, LATE), "a 1");
    }
}

#[test]
fn later_window_replaces_the_earlier_result() {
    let input = "0 a x, 1 b x, +200, 2 b x, +200";
    for (window, expected) in [
        (Window::tumbling(ms(20)), "all 0..20 11, all 0..20 12 (0..20 11)"),
        (Window::session(ms(20)), "all 9..29 11, all 9..29 12 (9..29 11)"),
    ] {
        check_quiet(&|_, stream| write_windows(&under_one_key(&counts(&stream)).window(window)), input, expected);
    }
    let count = |_: &App, stream: Texts| {
        let by_count = counts(&stream).key_by(String::clone).window(Window::tumbling(ms(20))).count("by-count");
        by_count.map(|counted| counted.value.to_string()).to(OUT);
    };
    check_quiet(&count, "0 a x, +200, 1 a x, +200", "1 1, 1 - (1), 2 1");
}

#[test]
fn tables_replace_the_earlier_result() {
    let steps = |_: &App, stream: Texts| {
        let counts = under_one_key(&counts(&stream));
        let _ = counts.fold("folded", |all: &mut String, count| all.push_str(&count));
        let _ = counts.aggregate::<Joined>("joined");
        let _ = counts.min("least", String::clone);
        as_text(&counts.count("windows").changes()).to(LATE);
    };
    for mut test in check_quiet(&steps, "0 a x, 10 b x, +200, 11 b x, 12 b x, +200", "") {
        let all = "all".to_owned();
        assert_eq!(test.get("folded", &all), Some("13".to_owned()));
        assert_eq!(test.get::<_, Joined>("joined", &all).unwrap().0, "13");
        assert_eq!(test.get("windows", &all), Some(2_u64));
    }
    for mut test in check_quiet(&steps, "0 a x, +200, 1 a x, +200", "") {
        assert_eq!(test.get("least", &"all".to_owned()), Some("2".to_owned()));
    }
}

#[test]
fn record_that_extends_a_closed_session_withdraws_its_result() {
    let sessions = |_: &App, stream: Texts| write_windows(&stream.window(Window::session(ms(10))));
    check_quiet(&sessions, "0 a x, +200, 9 a y, +200", "a 0..10 x, a - (0..10 x), a 0..19 xy");
    check_quiet(&sessions, "0 a x, +200, 10 a y, +200", "a 0..10 x, a 10..20 y");
    check(&sessions, "0 a x, 15 b z, 9 a y, 19 b z", "a 0..10 x, a - (0..10 x), a 0..19 xy");
}

fn left_join(app: &App, left: &Texts) -> Texts {
    let pair = |left: &String, right: Option<&String>| format!("{left}{}", right.map_or("!", String::as_str));
    left.left_join("pairs", &app.stream(OTHER), Within::after(ms(10)).grace(ms(0)), pair)
}

#[test]
fn partner_after_a_pause_corrects_a_record_that_was_alone() {
    let steps = |app: &App, stream: Texts| left_join(app, &stream).to(OUT);
    check_quiet(&steps, "0 a x, +200, >5 a p, >6 a q, +200", "a x!, a xp (x!), a xq");
}

#[test]
fn join_takes_back_the_pairs_of_a_corrected_result() {
    let on_the_left = |app: &App, stream: Texts| left_join(app, &moved(&counts(&stream))).to(OUT);
    check_quiet(&on_the_left, "0 a x, >12 a p, +200, 1 a x, +200", "a 1p, a 2p (1p)");
    let on_the_right = |app: &App, stream: Texts| {
        let (singles, within) = (counts(&stream).filter(|count| count == "1"), Within::after(ms(10)).grace(ms(0)));
        app.stream(OTHER)
            .left_join("pairs", &singles, within, |left, right| format!("{left}{}", right.is_some()))
            .to(OUT);
    };
    check_quiet(&on_the_right, ">0 a p, 0 a x, +200, 1 a x, +200", "a ptrue, a pfalse (ptrue)");
}
