//! Lookups by time: which value a record gets, whenever the table's changes arrive.

use flowstone_streams::{App, Table, Timestamp, Window};

use super::{IN, OTHER, OUT, Texts, app, check, check_in, moved, ms, results};

fn with_found(value: String, found: Option<&String>) -> String {
    format!("{value}{}", found.map_or("!", String::as_str))
}

/// Returns the newest value of each key, through a shuffle.
fn folded(app: &App) -> Table<String, String> {
    moved(&app.stream(OTHER)).fold("newest", |newest: &mut String, value| *newest = value)
}

fn in_table(app: &App, stream: Texts) {
    stream.lookup(&app.table(OTHER), with_found).to(OUT);
}

fn in_fold(app: &App, stream: Texts) {
    stream.lookup(&folded(app), with_found).to(OUT);
}

#[test]
fn record_behind_the_table_gets_the_value_of_its_time() {
    let input = ">10 a p, >20 a q, >30 a r, 9 a w, 10 a x, 29 a y, 30 a z, 19 a v";
    for steps in [in_table, in_fold] {
        check(&steps, input, "a w!, a xp, a yq, a zr, a vp");
    }
    check(&in_table, ">10 a p, >20 a -, 19 a x, 20 a y", "a xp, a y!");
    check(
        &|app, stream| stream.lookup_newest(&app.table(OTHER), with_found).to(OUT),
        ">10 a p, >20 a q, 9 a x",
        "a xq",
    );
}

#[test]
fn change_from_before_a_record_corrects_its_result() {
    for steps in [in_table, in_fold] {
        check(
            &steps,
            "5 a x, 5 b y, 9 a z, >7 a p, >3 a q, >10 a r",
            "a x!, b y!, a z!, a zp (z!), a xq (x!), a zq (zp)",
        );
    }
}

#[test]
fn count_has_the_records_up_to_the_time_in_whichever_order_they_came() {
    let steps = |app: &App, stream: Texts| {
        stream.lookup(&moved(&app.stream(OTHER)).count("seen"), |_, count| format!("{count:?}")).to(OUT);
    };
    check(&steps, ">30 a p, >10 a p, >20 a p, 9 a x, 20 a x, 30 a x", "a None, a Some(2), a Some(3)");
}

#[test]
fn table_keeps_old_values_for_the_history_and_a_record_from_before_gets_the_oldest() {
    let app = || app().lookup_history(ms(100));
    check_in(app, &in_table, ">10 a p, >20 a q, >200 a r, 119 b x, 15 a y, 150 b x, 15 a z", "b x!, a yp, b x!, a zq");
    // The first result is firm by then.
    check_in(app, &in_table, "5 a x, 200 a y, >1 a p", "a x!, a y!, a yp (y!)");
}

#[test]
fn count_behind_a_lookup_has_each_record_once() {
    let app = app();
    let names = app.stream(IN).lookup(&app.table(OTHER), |_, name| name.cloned().unwrap_or("none".into()));
    let _ = names.key_by(String::clone).count("by-name");
    let mut test = app.test_with(3);
    assert_eq!(results(&mut test, "5 a x, 6 a x, 7 b x, >6 a p, >1 b p"), "");
    assert_eq!(["none", "p"].map(|name| test.get("by-name", &name.to_owned())), [Some(1_u64), Some(2)]);
    results(&mut test, ">1 a p");
    assert_eq!(["none", "p"].map(|name| test.get("by-name", &name.to_owned())), [None, Some(3_u64)]);
}

#[test]
fn table_of_the_same_partition_goes_by_its_order() {
    let app = app();
    let stream = app.stream(IN);
    stream.lookup(&stream.count("seen"), |_, count| format!("{count:?}")).to(OUT);
    assert_eq!(results(&mut app.test(), "5 a x, 5 a x, 1 a x"), "a Some(1), a Some(2), a Some(3)");
}

#[test]
fn table_of_own_windows_goes_by_time() {
    for input in ["1 a x, 15 a y, 16 a z, 31 a w", "1 a x, +200, 15 a y, +200, 16 a z, 31 a w"] {
        let app = app().quiet_after(Some(ms(100)));
        let stream = app.stream(IN);
        let last = stream.window(Window::tumbling(ms(10))).count("counts").map(|it| it.value.to_string());
        stream.lookup(&last.to_table("last"), with_found).to(OUT);
        assert_eq!(results(&mut app.test(), input), "a x!, a y1, a z1, a w2", "for `{input}`");
    }
}

#[test]
fn old_record_waits_for_the_windows_of_its_table() {
    let app = app().quiet_after(Some(ms(100))).lookup_history(ms(20));
    // The times are in the values, and long before the clock.
    let timed = |topic| app.stream(topic).event_time(|time: &String| Timestamp(time.parse().unwrap()));
    let last = timed(OTHER).window(Window::tumbling(ms(10))).count("counts").map(|it| format!(":{}", it.value));
    timed(IN).lookup(&last.to_table("last"), with_found).to(OUT);
    let mut test = app.test();
    assert_eq!(results(&mut test, ">5000 a 1, >5000 a 11, >5000 a 12, 5000 a 10, 5000 a 25, 5000 a 90"), "a 10:1");
    assert_eq!(results(&mut test, "+100"), "a 25:2, a 90:2");
}

#[test]
fn withdrawal_gets_the_newest_value_that_its_record_got() {
    for (is_shuffled, has_one_topic) in [(false, false), (true, false), (false, true)] {
        let app = app().quiet_after(Some(ms(100)));
        let stream = app.stream(IN);
        let table = if has_one_topic { stream.to_table("last") } else { app.table(OTHER) };
        let counts = stream.window(Window::tumbling(ms(10))).count("counts").map(|it| it.value.to_string());
        let counts = if is_shuffled { moved(&counts) } else { counts };
        counts.lookup_newest(&table.map(|value| value.to_uppercase()), with_found).to(OUT);
        let mut test = app.test();
        let mut with_row = |row: &str, time: u8| {
            let change = if has_one_topic { String::new() } else { format!(">{time} a {row}, ") };
            let found = results(&mut test, &format!("{change}{time} a {row}, +200"));
            test.crash();
            found
        };
        assert_eq!([with_row("p", 1), with_row("q", 2), with_row("r", 3)], ["a 1P", "a 2Q (1P)", "a 3R (2Q)"]);
        // What is kept goes once the window is firm.
        assert_eq!(results(&mut test, "3500000 b x, 7000000 b x, 7000001 b x").matches("a ").count(), 0);
    }
}

#[test]
fn erasure_removes_what_was_found_and_a_plain_deletion_does_not() {
    for is_shuffled in [false, true] {
        let app = app().quiet_after(Some(ms(100)));
        let table = if is_shuffled { app.table(OTHER).shuffle() } else { app.table(OTHER) };
        let counts = app.stream(IN).window(Window::tumbling(ms(10))).count("counts").map(|it| it.value.to_string());
        counts.lookup_newest(&table, with_found).to(OUT);
        let mut test = app.test();
        assert_eq!(results(&mut test, ">1 a p, >1 b q, 1 a x, 1 b x, +200"), "a 1p, b 1q");
        test.erase(OTHER, Timestamp(2), "a".to_owned());
        assert_eq!(results(&mut test, ">2 b -"), "");
        test.crash();
        assert_eq!(results(&mut test, "2 a x, 2 b x, +200"), "b 2! (1q)");
        assert_eq!(test.late_records(), 1);
    }
}
