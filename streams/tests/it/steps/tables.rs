//! Tables, their changes and joins, and lookups in them.

use flowstone_streams::{App, Table, Test};

use super::{IN, Joined, OTHER, OUT, Texts, app, check, results};

fn with_found(value: String, found: Option<&String>) -> String {
    format!("{value}{}", found.map_or("!", String::as_str))
}

/// Returns a stream with a record for each letter of a value. So one commit has several changes of a key.
fn letters(stream: &Texts) -> Texts {
    stream.flat_map(|value| value.chars().map(String::from).collect::<Vec<_>>())
}

fn folded(stream: &Texts) -> Table<String, String> {
    letters(stream).fold("sums", |sum: &mut String, letter| sum.push_str(&letter))
}

fn test_of(steps: fn(&App)) -> Test {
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
