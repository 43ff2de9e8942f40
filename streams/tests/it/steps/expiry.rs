//! Keys that expire.

use flowstone_streams::{App, Table, Test, Timestamp, Window};

use super::{IN, OTHER, OUT, Texts, app, check, moved, ms, read, results, send};

fn joined(stream: &Texts) -> Table<String, String> {
    stream.fold("all", |all: &mut String, value| *all += &value).expire_after(ms(50))
}

fn value(test: &mut Test, key: &str) -> Option<String> {
    test.get("all", &key.to_owned())
}

#[test]
fn key_without_changes_is_deleted_and_starts_afresh() {
    let input = "0 a x, 49 a y, 98 b x, 99 b y, 100 a z, 150 a w";
    check(&|_, stream| joined(&stream).to(OUT), input, "a x, a xy, b x, a -, b xy, a z, a w, b -");
    let counts = |_: &App, stream: Texts| stream.count("n").expire_after(ms(50)).map(|n| n.to_string()).to(OUT);
    check(&counts, input, "a 1, a 2, b 1, a -, b 2, a 1, a 1, b -");
}

#[test]
fn deletion_reaches_filters_joins_and_groups() {
    let app = app();
    let rows = app.table(IN).expire_after(ms(50));
    rows.filter(|value| value != "hidden").join(&app.table(OTHER), |row, other| format!("{row}{other}")).to(OUT);
    rows.group_by(Clone::clone).count("groups");
    let mut test = app.test();
    assert_eq!(results(&mut test, ">0 a 1, >0 b 2, 0 a x, 0 b hidden, 20 c x"), "a x1");
    assert_eq!(test.get("groups", &"x".to_owned()), Some(2_u64));
    assert_eq!(results(&mut test, "50 d y"), "a -");
    assert_eq!(test.get("groups", &"x".to_owned()), Some(1_u64));
}

#[test]
fn value_is_the_same_in_each_order_of_two_partitions() {
    let orders: [&[(i32, i64)]; 3] =
        [&[(1, 10), (1, 55), (0, 100)], &[(1, 10), (0, 100), (1, 55)], &[(0, 100), (1, 10), (1, 55)]];
    for (order, bridge) in orders.into_iter().flat_map(|order| [(order, 55), (order, 50)]) {
        let app = app();
        moved(&app.stream(IN)).sum("sums", |time| time.parse::<i64>().unwrap()).expire_after(ms(50));
        let mut test = app.test_with(2);
        for &(partition, time) in order {
            let time = if time == 55 { bridge } else { time };
            test.send_to(IN, partition, Timestamp(time), "a".to_owned(), time.to_string());
            test.crash();
        }
        assert_eq!(test.get("sums", &"a".to_owned()), Some(if bridge == 55 { 165_i64 } else { 100 }), "{order:?}");
    }
}

#[test]
fn clock_deletes_a_key_and_a_record_from_before_brings_it_back() {
    let app = App::new("app").quiet_after(Some(ms(10)));
    joined(&moved(&app.stream(IN))).to(OUT);
    let mut test = app.test_with(2);
    assert_eq!(results(&mut test, "0 a x"), "a x");
    test.advance(ms(1000));
    assert_eq!((read(&mut test, OUT), value(&mut test, "a")), ("a -".to_owned(), None));
    test.crash();
    assert_eq!(results(&mut test, "49 a y"), "a xy");
    test.advance(ms(1000));
    assert_eq!(results(&mut test, "99 a z"), "a -, a z");
}

#[test]
fn withdrawn_result_keeps_no_key_alive() {
    for has_pause in [false, true] {
        let app = App::new("app").quiet_after(Some(ms(1000)));
        let windows = app.stream(IN).window(Window::tumbling(ms(10)).grace(ms(100))).count("windows");
        windows.filter(|it| it.value == 1).key_by(|_| "all".to_owned()).count("n").expire_after(ms(100_000));
        let mut test = app.test();
        // Only the window in the middle joins the other two, and its second record takes it away again.
        send(&mut test, "0 a x, 60000 a x");
        test.advance(ms(if has_pause { 2000 } else { 0 }));
        assert_eq!(test.get("n", &"all".to_owned()), Some(1 + u64::from(has_pause)));
        send(&mut test, "60001 a x, 120000 a x, 121000 b x");
        assert_eq!(test.get("n", &"all".to_owned()), Some(1_u64), "{has_pause}");
    }
}

#[test]
fn lookup_finds_a_value_until_it_expires_whenever_that_is_deleted() {
    for input in [">0 a t, 49 a x, 50 a y", ">0 a t, >500 b t, 49 a x, 50 a y", ">0 a t, >500 a u, 49 a x, 50 a y"] {
        let steps = |app: &App, stream: Texts| {
            let table = app.table(OTHER).expire_after(ms(50));
            stream.lookup(&table, |value, found| format!("{value}{}", found.map_or("?", String::as_str))).to(OUT);
        };
        let app = app();
        steps(&app, app.stream(IN));
        let mut test = app.test();
        send(&mut test, input);
        test.advance(ms(1));
        assert_eq!(read(&mut test, OUT), "a xt, a y?", "{input}");
    }
}

#[test]
fn lookup_in_a_table_of_the_same_topic_ignores_the_clock() {
    let app = App::new("app").quiet_after(Some(ms(10)));
    let stream = app.stream(IN);
    let table = joined(&stream.filter(|value| value != "?"));
    stream.filter(|value| value == "?").lookup(&table, |_, found| format!("{found:?}")).to(OUT);
    let mut test = app.test();
    send(&mut test, "0 a x");
    test.advance(ms(1000));
    assert_eq!(results(&mut test, "49 a ?, 50 a ?"), "a Some(\"x\"), a None");
}

#[test]
#[should_panic(expected = "needs the table of a topic or a stream, a sum or a fold")]
fn expiry_of_a_view_is_refused() {
    let app = app();
    app.table(IN).map(|value| value).expire_after(ms(50));
    app.test();
}

#[test]
fn refused_record_keeps_no_key_alive() {
    let app = app().dead_letters("dead").guard_steps();
    let add = |all: &mut String, value: String| *all += Some(&value).filter(|value| *value != "!").unwrap();
    app.stream(IN).fold("all", add).expire_after(ms(50)).to(OUT);
    let mut test = app.test();
    assert_eq!(results(&mut test, "0 a x, 40 a !, 50 b y"), "a x, a -, b y");
    assert_eq!(test.dead_letters().len(), 1);
}
