//! Order, limit and failures of `map_async`.

use std::sync::{Arc, Mutex};

use flowstone_streams::{App, ErrorKind, Test};

use super::{IN, OUT, app, ms, results, send};

/// What the calls have done: `(x` when one has begun, `x)` when it has ended.
type Story = Arc<Mutex<Vec<String>>>;

/// Returns a test that makes a call for each part of a value between `+`. The call `x/y` ends after the call `y`,
/// and the call `bad` fails.
fn calling(app: App, limit: usize) -> (Test, Story) {
    let story = Story::default();
    let told = story.clone();
    let call = move |value: String| {
        let (name, awaited) =
            value.split_once('/').map_or((&*value, None), |(name, it)| (name, Some(format!("{it})"))));
        let (name, story) = (name.to_owned(), told.clone());
        story.lock().unwrap().push(format!("({name}"));
        async move {
            while awaited.as_ref().is_some_and(|awaited| !story.lock().unwrap().contains(awaited)) {
                tokio::time::sleep(ms(1)).await;
            }
            story.lock().unwrap().push(format!("{name})"));
            if name == "bad" { Err("refused") } else { Ok(name) }
        }
    };
    let parts = app.stream(IN).flat_map(|value| value.split('+').map(String::from).collect::<Vec<_>>());
    parts.map_async(limit, call).to(OUT);
    (app.test(), story)
}

#[test]
fn results_keep_their_order_when_calls_end_in_reverse() {
    let (mut test, story) = calling(app(), 3);
    assert_eq!(results(&mut test, "0 a x/y+y/z+z"), "a x, a y, a z");
    assert_eq!(story.lock().unwrap().join(" "), "(x (y (z z) y) x)");
}

#[test]
fn call_beyond_the_limit_waits_for_the_oldest_one() {
    let (mut test, story) = calling(app(), 2);
    assert_eq!(results(&mut test, "0 a x/y+y+z"), "a x, a y, a z");
    assert_eq!(story.lock().unwrap().join(" "), "(x (y y) x) (z z)");
}

#[test]
fn call_is_repeated_after_a_crash_but_its_result_is_not() {
    let (mut test, story) = calling(app(), 1);
    send(&mut test, "0 a x");
    test.crash();
    assert_eq!(results(&mut test, "1 a y"), "a x, a y");
    assert_eq!(story.lock().unwrap().join(" "), "(x x) (x x) (y y)");
}

#[test]
fn failed_call_sends_its_record_to_dead_letters() {
    let (mut test, _) = calling(app().dead_letters("dead"), 2);
    assert_eq!(results(&mut test, "0 a x, 1 a bad, 2 a y"), "a x, a y");
    let [letter] = &test.dead_letters()[..] else { panic!("not one letter") };
    assert_eq!([&letter.headers["flowstone.offset"], &letter.headers["flowstone.error"]], ["1", "refused"]);
}

#[test]
fn call_that_never_ends_stops_the_app_and_is_named() {
    let (mut test, _) = calling(app().call_timeout(ms(20)), 2);
    send(&mut test, "0 a x/never");
    let error = test.failure().unwrap();
    assert_eq!(error.kind(), ErrorKind::Step);
    assert!(error.to_string().contains("has not answered for the record at offset 0"), "{error}");
}
