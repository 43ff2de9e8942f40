//! Records that cannot be decoded, or that a step refuses.

use flowstone_streams::{App, ErrorKind, Test, Timestamp};

use super::{IN, OUT, app, read, results, send};

/// Returns a test that passes on each digit of a value, and refuses other letters.
fn digits(app: App) -> Test {
    let letters = app.stream(IN).flat_map(|value| value.chars().map(String::from).collect::<Vec<_>>());
    letters.try_map(|letter| letter.parse::<u8>().map(|_| letter)).to(OUT);
    app.test_with(2)
}

#[test]
fn bad_record_goes_to_dead_letters_as_it_was_with_its_place_and_reason() {
    type Bytes = Option<&'static [u8]>;
    let rows: [(Bytes, Bytes, &str, &str); 4] = [
        (Some(b"a"), Some(b"x"), "`try_map` at ", "invalid digit"),
        (Some(b"a"), Some(b"\xff"), "`stream` at ", "its value is no `String`"),
        (Some(b"\xff"), Some(b"1"), "`stream` at ", "its key is no `String`"),
        (None, Some(b"1"), "`stream` at ", "it has no key"),
    ];
    let mut test = digits(app().dead_letters("dead"));
    for (offset, (key, value, step, reason)) in rows.into_iter().enumerate() {
        test.send_bytes("in", 1, Timestamp(77), key, value);
        test.crash();
        let [letter] = &test.dead_letters()[..] else { panic!("not one letter for: {reason}") };
        let header = |name: &str| &letter.headers[&format!("flowstone.{name}")];
        assert_eq!((letter.key.as_deref(), letter.value.as_deref()), (key, value));
        assert_eq!(["topic", "partition", "offset", "timestamp"].map(header), ["in", "1", &offset.to_string(), "77"]);
        assert!(header("step").starts_with(step) && header("step").contains("dead_letters.rs:"), "{letter:?}");
        assert!(header("error").starts_with(reason), "{letter:?}");
    }
    assert_eq!(results(&mut test, "78 a 1"), "a 1");
}

#[test]
fn record_with_two_bad_parts_is_one_letter_and_its_good_parts_go_on() {
    let mut test = digits(app().dead_letters("dead"));
    assert_eq!(results(&mut test, "0 a 1x2y"), "a 1, a 2");
    assert_eq!(test.dead_letters().len(), 1);
}

#[test]
fn bad_record_without_dead_letters_stops_the_app_and_is_named() {
    let mut test = digits(app());
    for value in ["1", "2x"] {
        test.send_to(IN, 1, Timestamp(0), "a".to_owned(), value.to_owned());
    }
    let error = test.failure().unwrap();
    assert_eq!(error.kind(), ErrorKind::BadRecord);
    assert!(error.to_string().contains("offset 1 of partition 1 of topic `in`: invalid digit"), "{error}");
    assert_eq!(read(&mut test, OUT), "a 1");
}

#[test]
fn panic_stops_the_app_despite_dead_letters() {
    let app = app().dead_letters("dead");
    app.stream(IN).map(|value| -> String { panic!("no {value}") }).to(OUT);
    let mut test = app.test();
    send(&mut test, "0 a x");
    let error = test.failure().unwrap();
    assert_eq!(error.kind(), ErrorKind::Step);
    assert!(error.to_string().starts_with("`map` at ") && error.to_string().ends_with("topic `in`: no x"), "{error}");
    assert_eq!(test.dead_letters(), []);
}
