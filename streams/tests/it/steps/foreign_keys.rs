//! Joins of tables by a foreign key. A child's value begins with its parent's key, or with `0` if it has none.

use std::collections::BTreeMap;

use flowstone_streams::{App, Table, Test, Timestamp, Topic};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::tables::{test_of, with_found};
use super::{IN, OTHER, OUT, Texts, app, read, results, send};

type Rows = BTreeMap<String, String>;

fn parent_of(child: &str) -> Option<String> {
    Some(child[..1].to_owned()).filter(|key| key != "0")
}

fn inner(name: &str, children: &Table<String, String>, parents: &Table<String, String>) -> Table<String, String> {
    children.join_by(name, parents, |child| parent_of(child), |child, parent| format!("{child}{parent}"))
}

fn left(name: &str, children: &Table<String, String>, parents: &Table<String, String>) -> Table<String, String> {
    children.left_join_by(name, parents, |child| parent_of(child), |child, parent| with_found(child.clone(), parent))
}

/// Returns a table that one record can change many times, before any answer arrives. A record's value is a list such as
/// `+a=p1;+b=`, of which this table takes the changes with its sign.
fn in_bursts(name: &str, bursts: &Texts, sign: char) -> Table<String, String> {
    let changes = bursts.flat_map(move |burst| {
        let changes = burst.split(';').filter_map(|change| change.strip_prefix(sign)?.split_once('='));
        changes.map(|(key, value)| (key.to_owned(), value.to_owned())).collect::<Vec<_>>()
    });
    let rows = changes.key_by(|(key, _)| key.clone()).map(|(_, value)| Some(value).filter(|value| !value.is_empty()));
    rows.to_table_with_tombstones(name)
}

/// Applies the new records of a topic.
fn follow(test: &mut Test, topic: Topic<String, String>, rows: &mut Rows) {
    for (key, value) in test.read_with_tombstones(topic) {
        match value {
            Some(value) => rows.insert(key, value),
            None => rows.remove(&key),
        };
    }
}

#[test]
fn each_change_of_either_side_gives_one_result_and_no_needless_tombstone() {
    let input = "0 a p1, >1 p x, 2 a p2, >3 p y, 4 a q3, >5 p z, 6 a r4, 7 a 05, 8 a p6, 9 a 07, 10 a p8, >11 p -, \
                 12 a -, 13 a -, >14 p x";
    let mut test = test_of(|app| inner("joined", &app.table(IN), &app.table(OTHER)).to(OUT));
    assert_eq!(results(&mut test, input), "a p1x, a p2x, a p2y, a -, a p6z, a -, a p8z, a -");
    let mut test = test_of(|app| left("joined", &app.table(IN), &app.table(OTHER)).to(OUT));
    let expected = "a p1!, a p1x, a p2x, a p2y, a q3!, a r4!, a 05!, a p6z, a 07!, a p8z, a p8!, a -";
    assert_eq!(results(&mut test, input), expected);
}

#[test]
fn answer_of_an_earlier_parent_is_dropped() {
    for (burst, expected) in [("+a=p1;+a=q2", "a q2y"), ("+a=q1;+a=p2", "a p2x"), ("+a=p1;+a=", ""), ("+a=p1;+a=0", "")]
    {
        let mut test = test_of(|app| {
            let children = in_bursts("children", &app.stream(IN), '+');
            inner("joined", &children, &app.table(OTHER)).changes().to(OUT);
        });
        assert_eq!(results(&mut test, &format!(">0 p x, >0 q y, 1 k {burst}")), expected, "{burst}");
    }
}

#[test]
fn parent_tells_more_children_than_one_piece_or_one_commit_takes() {
    let mut test = test_of(|app| {
        let children = in_bursts("children", &app.stream(IN), '+');
        let lengths = children.join_by("lengths", &app.table(OTHER), |it| parent_of(it), |_, parent| parent.len());
        lengths.group_by(usize::to_string).count("counts").map(|count| count.to_string()).to(OUT);
    });
    let burst = (0..600).map(|child| format!("+{child}=p")).collect::<Vec<_>>().join(";");
    send(&mut test, &format!("0 k {burst}"));
    let mut counts = Rows::new();
    for bytes in [1, 30_000] {
        send(&mut test, &format!(">1 p {}", "x".repeat(bytes)));
        follow(&mut test, OUT, &mut counts);
        assert_eq!(counts, Rows::from([(bytes.to_string(), "600".to_owned())]));
    }
}

#[test]
fn keys_that_are_too_long_together_are_refused() {
    let app = app().dead_letters("dead");
    let whole = |child: &String| Some(child.clone());
    app.table(IN).left_join_by("joined", &app.table(OTHER), whole, |_, _| "row".to_owned()).to(OUT);
    let mut test = app.test();
    send(&mut test, &format!("0 a p, 1 a {}", "p".repeat(60_000)));
    assert_eq!((read(&mut test, OUT), test.dead_letters().len()), ("a row, a -".to_owned(), 1));
}

const RESULTS: [&str; 5] = ["inner", "left", "self", "counts", "sums"];

fn all_results(app: &App) {
    let bursts = app.stream(IN);
    let (children, parents) = (in_bursts("children", &bursts, '+'), in_bursts("parents", &bursts, '>'));
    let (joined, all) = (inner("inner", &children, &parents), left("left", &children, &parents));
    let counts = joined.group_by(|row| row[2..].to_owned()).count("counts");
    let sums = all.filter(|row| !row.ends_with('!')).group_by(|row| row[2..].to_owned()).sum("sums", |row| digit(row));
    let text = |sum: u64| sum.to_string();
    let tables = [joined, all, left("self", &children, &children), counts.map(text), sums.map(text)];
    RESULTS.iter().zip(tables).for_each(|(name, table)| table.to(OUT.named(*name)));
}

fn digit(row: &str) -> u64 {
    row[1..2].parse().unwrap()
}

fn computed(children: &Rows, parents: &Rows) -> [Rows; 5] {
    let left = |parents: &Rows| -> Rows {
        let joined = |child: &String| with_found(child.clone(), parents.get(&child[..1]));
        children.iter().map(|(key, child)| (key.clone(), joined(child))).collect()
    };
    let inner: Rows = left(parents).into_iter().filter(|(_, row)| !row.ends_with('!')).collect();
    let sums = |of: fn(&str) -> u64| -> Rows {
        let mut sums = BTreeMap::<_, u64>::new();
        inner.values().for_each(|row| *sums.entry(row[2..].to_owned()).or_default() += of(row));
        sums.into_iter().map(|(group, sum)| (group, sum.to_string())).collect()
    };
    [inner.clone(), left(parents), left(children), sums(|_| 1), sums(digit)]
}

#[test]
fn random_changes_and_crashes_give_what_a_plain_computation_does() {
    for seed in 0..12 {
        let mut random = SmallRng::seed_from_u64(seed);
        let app = app();
        all_results(&app);
        let mut test = app.test_with(random.random_range(1..5));
        let (mut children, mut parents, mut found) = (Rows::new(), Rows::new(), <[Rows; 5]>::default());
        for turn in 0..15 {
            let mut burst = Vec::new();
            for _ in 0..random.random_range(1..12) {
                let mut one_of = |letters: &str| letters.as_bytes()[random.random_range(0..letters.len())] as char;
                let (key, sign, is_deleted) = (one_of("abcde").to_string(), one_of("++>"), one_of("ynnn") == 'y');
                let (rows, mut value) = match sign {
                    '+' => (&mut children, format!("{}{}", one_of("abcd0"), one_of("0123"))),
                    _ => (&mut parents, one_of("xyz").to_string()),
                };
                if is_deleted {
                    rows.remove(&key);
                    value.clear();
                } else {
                    rows.insert(key.clone(), value.clone());
                }
                burst.push(format!("{sign}{key}={value}"));
            }
            test.send(IN, Timestamp(turn), "k".to_owned(), burst.join(";"));
            if random.random_bool(0.3) {
                test.crash();
            }
            RESULTS.iter().zip(&mut found).for_each(|(name, rows)| follow(&mut test, OUT.named(*name), rows));
            assert_eq!(found, computed(&children, &parents), "seed {seed}, turn {turn}");
        }
    }
}
