//! Headers, the place of a record, and tombstones in streams.

use flowstone_streams::{App, Test, Timestamp, Window};

use super::{IN, LATE, OTHER, OUT, Texts, app, moved, ms, read, results, send};

/// Sends one record with the header `trace`, and returns the headers of its results.
fn headers_after(steps: fn(&App, Texts) -> Texts) -> Vec<String> {
    let app = app();
    steps(&app, app.stream(IN)).to(OUT);
    let mut test = app.test_with(2);
    test.send_with_headers(IN, Timestamp(5), "a".to_owned(), "x".to_owned(), &[("trace", b"1")]);
    test.crash();
    let text = |(name, value): (String, Vec<u8>)| format!("{name}={}", String::from_utf8(value).unwrap());
    test.read_records(OUT)
        .into_iter()
        .map(|record| record.headers.into_iter().map(text).collect::<Vec<_>>().join(" "))
        .collect()
}

#[test]
fn headers_pass_steps_shuffles_calls_and_lookups() {
    let steps = |app: &App, stream: Texts| {
        let called = stream
            .set_header("own", |value| value.clone().into_bytes())
            .map_async(1, async |value| Ok::<_, String>(value));
        called.shuffle().lookup(&moved(&app.stream(OTHER)).count("seen"), |value, _| value)
    };
    assert_eq!(headers_after(steps), ["trace=1 own=x"]);
}

#[test]
fn changed_headers_belong_to_their_branch() {
    let steps = |_: &App, stream: Texts| {
        stream.without_headers().merge(&stream.set_header("trace", |_| b"2".to_vec())).merge(&stream)
    };
    assert_eq!(headers_after(steps), ["", "trace=2", "trace=1"]);
}

#[test]
fn step_sees_the_place_and_the_headers_of_its_record() {
    let show = |stream: &Texts| {
        stream.with_info().map(|(it, _)| {
            format!("{:?} {} {:?} {} {:?}", it.topic, it.partition, it.offset, it.time.0, it.header("trace"))
        })
    };
    let app = app();
    let stream = app.stream(IN);
    show(&stream).to(OUT);
    show(&stream.window(Window::tumbling(ms(10))).count("counts").map(|_| String::new())).to(LATE);
    let mut test: Test = app.test();
    send(&mut test, "5 a x");
    test.send_with_headers(IN, Timestamp(10), "a".to_owned(), "y".to_owned(), &[("trace", &[1]), ("trace", &[2])]);
    assert_eq!(read(&mut test, OUT), r#"a Some("in") 0 Some(0) 5 None, a Some("in") 0 Some(1) 10 Some([2])"#);
    assert_eq!(read(&mut test, LATE), "a None 0 None 9 None");
}

#[test]
fn only_the_tombstone_of_an_erasure_has_the_mark() {
    let app = app();
    app.stream_with_tombstones(IN).with_info().map(|(it, _)| it.is_erasure().to_string()).to(OUT);
    let mut test: Test = app.test();
    test.send_with_headers(IN, Timestamp(1), "a".to_owned(), "x".to_owned(), &[("flowstone-erased", b"true")]);
    test.delete(IN, Timestamp(2), "a".to_owned());
    test.erase(IN, Timestamp(3), "a".to_owned());
    assert_eq!(read(&mut test, OUT), "a false, a false, a true");
}

#[test]
fn tombstone_is_skipped_or_passed_on() {
    let app = app().dead_letters("dead");
    app.stream(IN).to(LATE);
    app.stream_with_tombstones(IN).shuffle().to_with_tombstones(OUT);
    let mut test = app.test();
    assert_eq!(results(&mut test, "0 a x, 1 a -, 2 b y"), "a x, a -, b y");
    assert_eq!((read(&mut test, LATE).as_str(), test.dead_letters().len()), ("a x, b y", 0));
}
