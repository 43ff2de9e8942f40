//! Sums, minima, maxima and `reduce`, in tables and in windows.

use flowstone_streams::{App, ErrorKind, Window};

use super::{IN, OUT, Texts, app, check, ms, send};

fn number(value: &str) -> f64 {
    value.parse().unwrap()
}

#[test]
fn tables_and_windows_give_the_same_sums() {
    let steps = |_: &App, stream: Texts| {
        let windows = stream.window(Window::tumbling(ms(10)));
        let _ = stream.sum("sum", |it| it.len());
        let _ = stream.min("min", |it| number(it));
        let _ = stream.max("max", |it| number(it));
        let _ = stream.reduce("all", |all, later| format!("{all}{later}"));
        windows.sum("sums", |it| it.len()).map(|it| it.value.to_string()).to(OUT);
        for numbers in [windows.min("minima", |it| number(it)), windows.max("maxima", |it| number(it))] {
            numbers.map(|it| it.value.to_string()).to(OUT);
        }
        windows.reduce("alls", |all, later| format!("{all}{later}")).map(|it| it.value).to(OUT);
    };
    for mut test in check(&steps, "0 a NaN, 1 a -2, 2 a 7, 3 a NaN, 4 a 3, 10 b 0", "a 10, a -2, a 7, a NaN-27NaN3") {
        let a = "a".to_owned();
        assert_eq!(
            (test.get("sum", &a), test.get("min", &a), test.get("max", &a)),
            (Some(10_usize), Some(-2.0), Some(7.0))
        );
        assert_eq!(test.get("all", &a), Some("NaN-27NaN3".to_owned()));
    }
}

#[test]
fn sum_that_overflows_stops_the_app() {
    let app = app();
    let _ = app.stream(IN).sum("sum", |_| i32::MAX);
    let mut test = app.test();
    send(&mut test, "0 a x, 1 a x");
    let error = test.failure().unwrap();
    assert!(error.kind() == ErrorKind::Step && error.to_string().contains("too large for its type"), "{error}");
}
