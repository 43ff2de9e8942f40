//! Sums over the groups of a table's rows. A row's value is its group's letter, and then a number.

use flowstone_streams::{App, Groups, Table};

use super::tables::{test_of, with_found};
use super::{IN, OTHER, OUT, Texts, app, check, results};

fn groups(table: &Table<String, String>) -> Groups<String, String, String> {
    table.group_by(|value| value[..1].to_owned())
}

fn number(value: &str) -> u64 {
    value[1..].parse().unwrap()
}

/// Writes each single change.
fn write(table: &Table<String, u64>) {
    table.map(|sum| sum.to_string()).changes_with_tombstones().to_with_tombstones(OUT);
}

#[test]
fn count_follows_rows_that_move_or_are_deleted() {
    let mut test = test_of(|app| write(&groups(&app.table(IN)).count("counts")));
    assert_eq!(results(&mut test, "0 a x1, 1 b x1, 2 b x2, 3 c -"), "x 1, x 2");
    test.crash();
    let mut moved: Vec<_> = results(&mut test, "4 a y1").split(", ").map(str::to_owned).collect();
    moved.sort();
    assert_eq!(moved, ["x 1", "y 1"]);
    assert_eq!(results(&mut test, "5 b -, 6 b -"), "x -");
    assert_eq!(["x", "y"].map(|group| test.get("counts", &group.to_owned())), [None, Some(1_u64)]);
}

#[test]
fn change_within_a_group_gives_one_result_and_a_sum_of_zero_stays() {
    let mut test = test_of(|app| write(&groups(&app.table(IN)).sum("sums", |value| number(value))));
    assert_eq!(results(&mut test, "0 a x5, 1 a x7, 2 b x1, 3 a x2, 4 b x0, 5 a -"), "x 5, x 7, x 8, x 3, x 2, x 0");
    assert_eq!(test.get("sums", &"x".to_owned()), Some(0_u64));
    assert_eq!(results(&mut test, "6 b -"), "x -");
}

#[test]
fn sums_can_be_grouped_again() {
    let steps = |_: &App, stream: Texts| write(&stream.count("counts").group_by(u64::to_string).count("keys"));
    check(&steps, "0 a x, 1 b x, 2 a x, 3 b x", "1 1, 1 2, 1 1, 2 1, 1 -, 2 2");
}

#[test]
fn lookup_never_gets_a_subtraction_before_its_addition() {
    let steps = |app: &App, stream: Texts| {
        let sums = groups(&app.table(OTHER)).sum("sums", |value| number(value));
        stream.lookup(&sums.map(|sum| sum.to_string()), with_found).to(OUT);
    };
    check(&steps, ">1 a x1, >1 b x1, >9 c x5, >3 c -, 5 x v, +10", "x v2");
}

#[test]
fn row_that_is_too_large_for_its_group_is_refused_and_never_subtracted() {
    let app = app().dead_letters("dead");
    let add = |bytes: &mut u64, value: &String| *bytes += value.len() as u64;
    write(&groups(&app.table(IN)).aggregate("bytes", add, |bytes, value| *bytes -= value.len() as u64));
    let mut test = app.test();
    let input = format!("0 a x, 1 b xx, 2 b {}, 3 b xxx", "x".repeat(500_000));
    assert_eq!(results(&mut test, &input), "x 1, x 3, x 1, x 4");
    assert_eq!(test.dead_letters().len(), 1);
}
