//! Steps without a `grace`: a record that is up to an hour late counts, and corrects the results.

use flowstone_streams::{App, Pattern, Window, Within};

use super::{Joined, OTHER, OUT, Texts, check, moved, ms, write_windows};

fn windows(window: Window) -> impl Fn(&App, Texts) {
    move |_, stream| {
        let results = stream.window(window).aggregate::<Joined>("windows");
        results.map(|it| format!("{}..{} {}", it.start.0, it.end.0, it.value.0)).to(OUT);
    }
}

#[test]
fn window_gives_its_result_at_once_and_takes_records_for_an_hour() {
    let input = "0 a x, 10 a y, 9 a z, 3600009 b w, 8 a v, 3600010 b w, 7 a l";
    let expected = "a 0..10 x, a 0..10 xz (0..10 x), a 10..20 y, a 0..10 xzv (0..10 xz), b 3600000..3600010 w";
    for mut test in check(&windows(Window::tumbling(ms(10))), input, expected) {
        assert_eq!(test.late_records(), 1);
    }
}

#[test]
fn late_record_counts_in_each_sliding_window_and_in_its_session() {
    let sliding = windows(Window::sliding(ms(20), ms(10)));
    check(&sliding, "5 a x, 20 b y, 6 a z", "a -10..10 x, a 0..20 x, a -10..10 xz (-10..10 x), a 0..20 xz (0..20 x)");
    check(&windows(Window::session(ms(10))), "0 a x, 50 b y, 5 a z", "a 0..10 x, a 0..15 xz (0..10 x)");
}

#[test]
fn correction_reaches_a_later_window_that_has_closed() {
    let steps = |_: &App, stream: Texts| {
        let counts = stream.window(Window::tumbling(ms(10))).count("counts").map(|it| it.value.to_string());
        write_windows(&moved(&counts).window(Window::tumbling(ms(20)).grace(ms(0))));
    };
    check(&steps, "0 a x, 500 b y, 1 a z", "a 0..20 1, a 0..20 2 (0..20 1)");
}

#[test]
fn late_partner_corrects_a_left_join() {
    let steps = |app: &App, left: Texts| {
        let pair = |left: &String, right: Option<&String>| format!("{left}{}", right.map_or("!", String::as_str));
        left.left_join("pairs", &app.stream(OTHER), Within::after(ms(10)), pair).to(OUT);
    };
    check(&steps, "0 a x, 100000 b y, >100000 c p, >5 a q", "a x!, a xq (x!)");
}

#[test]
fn late_event_completes_a_pattern() {
    let steps = |_: &App, stream: Texts| {
        let pattern = Pattern::first(|it: &String| it == "x").then(|it| it == "y");
        stream.detect("found", pattern, |events| events.concat()).to(OUT);
    };
    check(&steps, "10 a y, 5000 b z, 5 a x", "a xy");
}
