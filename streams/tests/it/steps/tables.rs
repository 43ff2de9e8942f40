//! Tables, their changes and joins, and lookups in them.

use flowstone_streams::{App, Table, Test, Timestamp, Window};

use super::{IN, Joined, OTHER, OUT, Texts, app, check, check_quiet, ms, results};

type MakeTable = fn(&App) -> Table<String, String>;

pub(super) fn with_found(value: String, found: Option<&String>) -> String {
    format!("{value}{}", found.map_or("!", String::as_str))
}

/// Returns a stream with a record for each letter of a value. So one commit has several changes of a key.
fn letters(stream: &Texts) -> Texts {
    stream.flat_map(|value| value.chars().map(String::from).collect::<Vec<_>>())
}

fn folded(stream: &Texts) -> Table<String, String> {
    letters(stream).fold("sums", |sum: &mut String, letter| sum.push_str(&letter))
}

pub(super) fn test_of(steps: fn(&App)) -> Test {
    let app = app();
    steps(&app);
    app.test_with(3)
}

#[test]
fn table_writes_only_the_newest_value_of_a_commit() {
    check(&|_, stream| folded(&stream).to(OUT), "0 a xy, 1 a z", "a xy, a xyz");
}

#[test]
fn changes_gives_each_value_in_order() {
    check(&|_, stream| folded(&stream).changes().to(OUT), "0 a xy, 1 a z", "a x, a xy, a xyz");
    let merged = |_: &App, stream: Texts| letters(&stream).aggregate::<Joined>("sums").changes().map(|it| it.0).to(OUT);
    check(&merged, "0 a xy, 1 a z", "a x, a xy, a xyz");
}

#[test]
fn deletion_is_written_as_a_tombstone_but_is_no_change() {
    let input = "0 a x, 1 a -, 2 a y";
    assert_eq!(results(&mut test_of(|app| app.table(IN).to(OUT)), input), "a x, a -, a y");
    assert_eq!(results(&mut test_of(|app| app.table(IN).changes().to(OUT)), input), "a x, a y");
}

#[test]
fn join_of_tables_has_the_keys_of_both() {
    let mut test = test_of(|app| app.table(IN).join(&app.table(OTHER), |left, right| format!("{left}{right}")).to(OUT));
    assert_eq!(results(&mut test, "0 a x, >1 b q, 2 c z, 3 c -"), "");
    assert_eq!(results(&mut test, ">4 a p, 5 a y"), "a xp, a yp");
    test.crash();
    assert_eq!(results(&mut test, ">6 a -, 7 a -, 8 b w"), "a -, b wq");
}

#[test]
fn lookup_finds_the_value_of_its_moment() {
    let lookup = |app: &App, stream: Texts| stream.lookup(&app.table(OTHER), with_found).to(OUT);
    check(&lookup, "0 a x, >1 a p, 2 a y, 3 b y, >4 a q, 5 a z, >6 a -, 7 a w", "a x!, a yp, b y!, a zq, a w!");
}

#[test]
fn lookup_by_finds_keys_of_any_partition() {
    let mut test = test_of(|app| app.stream(IN).lookup_by(&app.everywhere(OTHER), String::clone, with_found).to(OUT));
    assert_eq!(results(&mut test, ">0 x 1, >0 y 2, >0 z 3, 1 a x, 1 a y, 1 a z, 1 a w"), "a x1, a y2, a z3, a w!");
    assert_eq!(results(&mut test, ">2 x -, >2 y 4, 3 a x, 3 a y"), "a x!, a y4");
}

#[test]
fn filter_deletes_a_row_that_stops_passing_and_is_silent_on_others() {
    let input = "0 a no, 1 a no, 2 a yes, 3 a no, 4 a no, 5 a -, 6 b yes, 7 b -, 8 b -";
    let of_source = |app: &App| app.table(IN).filter(|value| value == "yes").to(OUT);
    assert_eq!(results(&mut test_of(of_source), input), "a yes, a -, b yes, b -");
    let of_sum = |_: &App, stream: Texts| folded(&stream).filter(|sum| sum.len() == 2).to(OUT);
    check(&of_sum, "0 a x, 1 a y, 2 a z, 3 a w", "a xy, a -");
}

#[test]
fn filter_deletes_a_row_whose_change_causes_another_one() {
    let steps = |app: &App| {
        let rows = app.table(IN);
        let long = rows.changes().filter(|value| value.len() > 1).count("long");
        rows.left_join(&long, |value, _| value.clone()).filter(|value| value.len() == 1).to(OUT);
    };
    assert_eq!(results(&mut test_of(steps), "0 a x, 1 a xy"), "a x, a -");
}

#[test]
fn map_and_with_key_follow_their_table() {
    let steps = |app: &App| app.table(IN).with_key().map(|(key, value)| format!("{key}{value}")).to(OUT);
    assert_eq!(results(&mut test_of(steps), "0 a x, 1 b y, 2 a -"), "a ax, b by, a -");
}

#[test]
fn left_and_outer_joins_keep_rows_without_partners() {
    let input = ">0 a p, 1 a x, >2 a -, >3 a q, 4 a -, >5 a -";
    let left =
        |app: &App| app.table(IN).left_join(&app.table(OTHER), |it, other| with_found(it.clone(), other)).to(OUT);
    assert_eq!(results(&mut test_of(left), input), "a xp, a x!, a xq, a -");
    let outer = |app: &App| {
        let both = |left: Option<&String>, right: Option<&String>| with_found(with_found(String::new(), left), right);
        app.table(IN).outer_join(&app.table(OTHER), both).to(OUT);
    };
    assert_eq!(results(&mut test_of(outer), input), "a !p, a xp, a x!, a xq, a !q, a -");
}

#[test]
fn shuffled_table_takes_records_from_any_partition() {
    let tables: [MakeTable; 3] = [
        |app| app.table(OTHER).shuffle(),
        |app| app.stream_with_tombstones(OTHER).to_table_with_tombstones("other").shuffle(),
        |app| app.stream_with_tombstones(OTHER).shuffle().to_table_with_tombstones("other"),
    ];
    for table in tables {
        let app = app();
        app.table(IN).join(&table(&app), |left, right| format!("{left}{right}")).to(OUT);
        let mut test = app.test_with(3);
        assert_eq!(results(&mut test, "0 a x"), "");
        for partition in 0..3 {
            test.send_to(OTHER, partition, Timestamp(1), "a".to_owned(), partition.to_string());
            test.crash();
            // The store is behind the shuffle. One on the source would have the key in another partition.
            assert_eq!(test.get("other", &"a".to_owned()), Some(partition.to_string()));
        }
        assert_eq!(results(&mut test, ">2 a -"), "a x0, a x1, a x2, a -");
    }
}

#[test]
fn key_in_several_partitions_has_one_value_in_any_order_of_arrival() {
    let tables: [MakeTable; 2] = [
        |app| app.table(OTHER).shuffle(),
        |app| app.stream_with_tombstones(OTHER).to_table_with_tombstones("other").shuffle(),
    ];
    // The changes of two partitions, and the last value.
    type Change = (i64, Option<&'static str>);
    let rows: [([[Change; 2]; 2], Option<&str>); 4] = [
        ([[(1, Some("a")), (2, Some("b"))], [(3, Some("c")), (4, None)]], None),
        ([[(3, None), (4, Some("b"))], [(1, Some("c")), (2, None)]], Some("b")),
        ([[(9, Some("a")), (1, Some("b"))], [(4, Some("c")), (5, Some("d"))]], Some("b")),
        ([[(1, Some("a")), (1, Some("b"))], [(1, Some("c")), (1, Some("d"))]], Some("d")),
    ];
    for (table, (changes, wanted)) in tables.into_iter().flat_map(|table| rows.map(|row| (table, row))) {
        for order in [[0, 0, 1, 1], [0, 1, 0, 1], [0, 1, 1, 0], [1, 0, 0, 1], [1, 0, 1, 0], [1, 1, 0, 0]] {
            let app = app();
            table(&app).to(OUT);
            let (mut test, mut left) = (app.test_with(2), changes.map(IntoIterator::into_iter));
            for partition in order {
                let (time, value) = left[partition].next().unwrap();
                test.send_bytes("other", partition as i32, Timestamp(time), Some(b"k"), value.map(str::as_bytes));
                test.crash();
            }
            let found: Option<String> = test.get("other", &"k".to_owned());
            assert_eq!(found.as_deref(), wanted, "{changes:?} in the order {order:?}");
        }
    }
}

#[test]
fn deleted_key_is_forgotten_an_hour_after_all_partitions_have_passed_it() {
    for (passed, wanted) in [([3_600_000, 3_600_000], None), ([3_600_009, 9], None), ([3_600_009; 2], Some("old"))] {
        let app = app();
        app.table(OTHER).shuffle().to(OUT);
        let mut test = app.test_with(2);
        test.send_bytes("other", 1, Timestamp(5), Some(b"k"), None);
        for (partition, time) in (0..).zip(passed).flat_map(|it| [it; 2]) {
            test.send_to(OTHER, partition, Timestamp(time), "z".to_owned(), String::new());
        }
        test.send_to(OTHER, 0, Timestamp(1), "k".to_owned(), "old".to_owned());
        assert_eq!(test.get::<_, String>("other", &"k".to_owned()).as_deref(), wanted, "{passed:?}");
    }
}

#[test]
fn shuffle_copies_a_table_that_is_derived_or_read() {
    let derived = |app: &App| app.table(IN).filter(|value| value != "no").shuffle().to(OUT);
    assert_eq!(results(&mut test_of(derived), "0 a no, 1 a x, 2 a y, 3 a no"), "a x, a y, a -");
    let mut test = test_of(|app| {
        let table = app.table(IN);
        table.to(OUT);
        drop(table.named("copy").shuffle());
    });
    assert_eq!(results(&mut test, "0 a x"), "a x");
    assert_eq!(test.get("copy.shuffled", &"a".to_owned()), Some("x".to_owned()));
}

#[test]
fn bad_record_of_a_shuffled_table_is_refused_at_its_source() {
    let mut test = test_of(|app| app.table(IN).shuffle().to(OUT));
    test.send_bytes("in", 1, Timestamp(0), Some(b"a"), Some(&[0xff]));
    let failure = test.failure().unwrap().to_string();
    assert!(failure.contains("partition 1 of topic `in`: its value is no `String`"), "{failure}");
}

#[test]
fn table_of_a_stream_tells_a_deletion_from_a_value_without_content() {
    let steps = |_: &App, stream: Texts| {
        let rows = stream.map(|value| (value == "x").then_some(())).to_table_with_tombstones("rows");
        rows.map(|()| "present".to_owned()).to(OUT);
    };
    check(&steps, "0 a x, 1 a y", "a present, a -");
}

#[test]
fn table_of_results_takes_withdrawals_back_and_keeps_the_latest() {
    let counts = |stream: Texts| stream.window(Window::tumbling(ms(10))).count("counts");
    let ones = |_: &App, stream: Texts| {
        let ones = counts(stream).filter(|it| it.value == 1).map(|it| it.start.0.to_string());
        ones.to_table("ones").to(OUT);
    };
    check_quiet(&ones, "0 a x, 10 a x, +200, 11 a x, +200", "a 0, a 10, a 0");
    check_quiet(&ones, "0 a x, +200, 1 a x, +200", "a 0, a -");
    let of_lookup = |app: &App, stream: Texts| stream.lookup(&app.table(OTHER), with_found).to_table("found").to(OUT);
    // The last change corrects only the first record.
    for mut test in check_quiet(&of_lookup, "5 a x, >7 a p, 9 a y", "a x!, a yp") {
        results(&mut test, ">3 a q, >6 a p");
        assert_eq!(test.get("found", &"a".to_owned()), Some("yp".to_owned()));
    }
}

#[test]
fn lookup_goes_by_time_in_all_tables() {
    let tables: [MakeTable; 6] = [
        |app| app.table(OTHER).filter(|_| true).map(|value| value),
        |app| app.table(OTHER).shuffle(),
        |app| app.table(OTHER).map(|value| value).shuffle(),
        |app| app.stream_with_tombstones(OTHER).to_table_with_tombstones("rows").shuffle(),
        |app| {
            let groups = app.table(OTHER).with_key().group_by(|(key, _)| key.clone());
            groups.aggregate("rows", |all: &mut String, (_, value)| all.push_str(value), |all, _| all.clear())
        },
        |app| {
            let rows = app.table(OTHER).with_key();
            rows.join_by("rows", &rows, |(key, _)| Some(key.clone()), |_, (_, value)| value.clone())
        },
    ];
    for table in tables {
        let lookup = |app: &App, stream: Texts| stream.lookup(&table(app), with_found).to(OUT);
        let input = ">2 a p, >4 a q, >6 a -, 1 a w, 3 a x, 5 a y, 7 a z, +10";
        check(&lookup, input, "a w!, a xp, a yq, a z!");
    }
}
