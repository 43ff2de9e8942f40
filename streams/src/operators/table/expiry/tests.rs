//! What expiry stores, and versions of an app that add, change and remove it. `tests/it` has the rest.

use std::time::Duration;

use crate::engine::tag;
use crate::{App, Keys, Test, Timestamp, Topic, text};

const IN: Topic<String, String> = Topic::new("in", text());

fn version(time_to_live: Option<u64>) -> App {
    let app = App::new("app").quiet_after(None);
    let counts = app.stream(IN).count("counts");
    if let Some(millis) = time_to_live {
        counts.expire_after(Duration::from_millis(millis));
    }
    app
}

/// Sends a record for each letter, and returns all counts.
fn counts_after(test: &mut Test, time: i64, keys: &str) -> String {
    keys.chars().for_each(|key| test.send(IN, Timestamp(time), key.to_string(), String::new()));
    let rows = test.range::<String, u64>("counts", &Keys::range(..)).rows;
    rows.iter().map(|(key, count)| format!("{key}{count}")).collect::<Vec<_>>().join(" ")
}

fn stored(test: &Test, tags: &[u8]) -> usize {
    test.stored_keys("app.counts.changelog").iter().filter(|key| tags.contains(&key[0])).count()
}

#[test]
fn expiry_is_added_changed_removed_and_added_again() {
    let of_expiry = [tag::LIFE, tag::LIFE_DUE, tag::LIFE_KEPT];
    let mut test = version(None).test();
    counts_after(&mut test, 0, "abcde");
    test.advance(Duration::from_millis(1000));
    assert_eq!(stored(&test, &[tag::PROGRESS]) + stored(&test, &of_expiry), 0);
    test.upgrade(version(Some(100)));
    assert_eq!(counts_after(&mut test, 1099, "a"), "a2 b1 c1 d1 e1");
    assert_eq!(counts_after(&mut test, 1100, "f"), "a2 f1");
    assert_eq!((stored(&test, &[tag::VALUE]), stored(&test, &of_expiry)), (2, 4));
    test.upgrade(version(Some(500)));
    assert_eq!(counts_after(&mut test, 1400, "fg"), "a2 f2 g1");
    test.upgrade(version(Some(200)));
    assert_eq!(counts_after(&mut test, 1400, ""), "f2 g1");
    test.upgrade(version(None));
    assert_eq!(counts_after(&mut test, 5000, "f"), "f3 g1");
    assert_eq!(stored(&test, &of_expiry), 0);
    test.upgrade(version(Some(100)));
    assert_eq!(counts_after(&mut test, 5099, "f"), "f4 g1");
    assert_eq!(counts_after(&mut test, 5100, "h"), "f4 h1");
}
