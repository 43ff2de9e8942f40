//! Queries of ranges and of windows.

use flowstone_streams::{App, Keys, Test, Timestamp, Topic, Window, Windowed, text};

use super::{IN, Joined, app, moved, ms, send, write_windows};

fn shown(windows: Vec<Windowed<Joined>>) -> String {
    let shown = |it: &Windowed<Joined>| {
        format!("{}..{} {}{}", it.start.0, it.end.0, it.value.0, if it.is_final { "" } else { "?" })
    };
    windows.iter().map(shown).collect::<Vec<_>>().join(", ")
}

fn open(test: &mut Test, key: &str) -> String {
    shown(test.windows("windows", &key.to_owned()))
}

fn since(test: &mut Test, key: &str, time: i64) -> String {
    shown(test.windows_since("windows", &key.to_owned(), Timestamp(time)))
}

#[test]
fn range_has_the_keys_of_all_tasks_in_their_order_and_in_pages() {
    const NUMBERS: Topic<i64, String> = Topic::new("numbers", text());
    let app = app();
    app.table(NUMBERS);
    app.table(IN);
    let mut test = app.test_with(3);
    (-4..4).for_each(|number| test.send(NUMBERS, Timestamp(0), number, String::new()));
    test.delete(NUMBERS, Timestamp(0), -1);
    let mut page = |keys: Keys<i64>| {
        let page = test.range::<_, String>("numbers", &keys);
        (page.rows.into_iter().map(|(key, _)| key).collect::<Vec<_>>(), page.next)
    };
    assert_eq!(page(Keys::range(-3..=2).limit(3)), (vec![-3, -2, 0], Some(0)));
    assert_eq!(page(Keys::range(-3..=2).limit(2).after(0)), (vec![1, 2], None));
    send(&mut test, "0 a 1, 0 abc 2, 0 ab 3, 0 ac 4");
    let rows = test.range::<_, String>("in", &Keys::prefix("ab".to_owned())).rows;
    assert_eq!(rows, [("ab", "3"), ("abc", "2")].map(|(key, value)| (key.to_owned(), value.to_owned())));
}

#[test]
#[should_panic(expected = "must be 1 to 10000")]
fn range_with_too_many_rows_is_refused() {
    let app = app();
    app.table(IN);
    app.test().range::<String, String>("in", &Keys::range(..).limit(10_001));
}

#[test]
fn open_windows_of_each_kind_are_found() {
    let cases = [
        (Window::tumbling(ms(10)).grace(ms(10)), "1 a w, 12 a x, 13 b z, 21 a y", "10..20 x?, 20..30 y?"),
        (Window::sliding(ms(20), ms(10)).grace(ms(0)), "1 a w, 12 a x, 21 b z, 15 a y", "10..30 xy?"),
        (Window::sliding(ms(20), ms(10)).grace(ms(0)), "1 a w, 12 a x", "0..20 wx?, 10..30 x?"),
        (Window::day("Europe/Berlin"), "90000000 a x", "82800000..169200000 x?"),
        (Window::session(ms(10)).grace(ms(20)), "1 a w, 20 a x, 25 a y, 40 a z", "20..35 xy?, 40..50 z?"),
        (Window::records(2), "1 a x, 2 a y, 3 a z", "3..4 z?"),
    ];
    for (window, input, expected) in cases {
        let app = app();
        write_windows(&moved(&app.stream(IN)).window(window));
        let mut test = app.test();
        send(&mut test, input);
        assert_eq!([open(&mut test, "a"), open(&mut test, "aa")], [expected, ""], "{window:?}");
    }
}

#[test]
fn window_that_the_clock_has_closed_is_final_until_a_record_opens_it_again() {
    let cases = [
        (Window::tumbling(ms(10)).grace(ms(0)), "0..10 x", "0..10 xy?"),
        (Window::session(ms(10)).grace(ms(0)), "1..11 x", "1..12 xy?"),
    ];
    for (window, told, reopened) in cases {
        let app = App::new("app").quiet_after(Some(ms(10)));
        write_windows(&app.stream(IN).window(window));
        let mut test = app.test();
        send(&mut test, "1 a x, 1 b x");
        test.advance(ms(1000));
        assert_eq!([open(&mut test, "a"), since(&mut test, "a", 9), since(&mut test, "a", 11)], ["", told, ""]);
        send(&mut test, "2 a y");
        assert_eq!([open(&mut test, "a"), since(&mut test, "a", 0)], [reopened, reopened]);
        assert_eq!([open(&mut test, "b"), since(&mut test, "b", 0)], ["", told]);
        send(&mut test, "100 c x");
        assert_eq!(since(&mut test, "a", 0), "");
    }
}
