//! Apps that read the corrections which another app has written.

use flowstone_streams::{App, ErrorKind, Test, Timestamp, Window, Within};

use super::{IN, OTHER, OUT, Texts, app, moved, ms, read, send};

/// Sends the value 5, and its correction to 6.
fn corrected(app: App, steps: fn(&App, Texts)) -> Test {
    steps(&app, app.stream(IN));
    let mut test = app.test();
    send(&mut test, "0 a 5");
    test.send_with_headers(IN, Timestamp(0), "a".to_owned(), "6".to_owned(), &[("flowstone.correction", b"5")]);
    test
}

fn sum(stream: &Texts) {
    stream.sum("sums", |value| value.parse::<i64>().unwrap());
}

#[test]
fn correction_is_a_bad_record_for_steps_that_would_count_it() {
    let programs: [fn(&App, Texts); 8] = [
        |_, stream| sum(&stream),
        |_, stream| sum(&moved(&stream).shuffle()),
        |_, stream| sum(&stream.filter(|value| value == "5")),
        |_, stream| sum(&stream.with_info().filter(|_| true).map(|(_, value)| value)),
        |_, stream| drop(stream.fold("all", |all: &mut String, value| all.push_str(&value))),
        |_, stream| drop(stream.window(Window::tumbling(ms(10))).count("counts")),
        |app, stream| drop(app.stream(OTHER).join("pairs", &stream, Within::around(ms(10)), |_, _| 0_u8)),
        |_, stream| stream.shuffle().to(OUT),
    ];
    for steps in programs {
        let error = corrected(app(), steps).failure().expect("a bad record");
        assert_eq!(error.kind(), ErrorKind::BadRecord);
        assert!(error.to_string().contains("it is a correction of an earlier record"), "{error}");
    }
    let mut test = corrected(app().dead_letters("dead"), |_, stream| sum(&stream));
    assert_eq!((test.get("sums", &"a".to_owned()), test.dead_letters().len()), (Some(5_i64), 1));
}

#[test]
fn correction_passes_steps_without_state() {
    let mut test = corrected(app(), |_, stream| stream.map(|value| format!("{value}0")).to(OUT));
    assert_eq!(read(&mut test, OUT), "a 50, a 60 (50)");
    let mut test = corrected(app(), |_, stream| stream.filter(|value| value == "5").to(OUT));
    assert_eq!(read(&mut test, OUT), "a 5, a - (5)");
}

#[test]
fn tables_take_a_correction_and_a_filter_keeps_first_results() {
    let mut test = corrected(app(), |app, stream| {
        app.table(IN);
        moved(&stream).to_table("last");
        sum(&stream.with_info().filter(|(info, _)| !info.is_correction()).map(|(_, value)| value));
    });
    let key = "a".to_owned();
    for store in ["in", "last"] {
        assert_eq!(test.get(store, &key), Some("6".to_owned()));
    }
    assert_eq!(test.get("sums", &key), Some(5_i64));
}
