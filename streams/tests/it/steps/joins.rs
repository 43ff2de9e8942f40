//! The boundaries of joins of two streams.

use flowstone_streams::{App, Within};

use super::{LATE, OTHER, OUT, Texts, check, ms, read};

fn inner(within: Within) -> impl Fn(&App, Texts) {
    move |app, left| left.join("pairs", &app.stream(OTHER), within, |left, right| format!("{left}{right}")).to(OUT)
}

#[test]
fn join_includes_both_ends_of_its_span() {
    let (after, around) = (inner(Within::after(ms(10))), inner(Within::around(ms(10))));
    check(&after, "10 a x, >9 a p, >10 a q, >20 a r, >21 a s, >15 b t", "a xq, a xr");
    check(&after, ">20 a p, 9 a x, 10 a y, 20 a z, 21 a w", "a yp, a zp");
    check(&around, ">9 a p, >10 a q, 20 a x, >30 a r, >31 a s", "a xq, a xr");
}

#[test]
fn record_counts_until_its_window_and_the_grace_have_passed() {
    let within = Within::after(ms(10)).grace(ms(5));
    let join = |app: &App, left: Texts| {
        within.late(&left).merge(&within.late(&app.stream(OTHER))).to(LATE);
        inner(within)(app, left);
    };
    for mut test in check(&join, ">10 a p, >25 b q, 20 b x, 5 a y, 4 a l, >10 a r, >9 a m", "b xq, a yp, a yr") {
        assert_eq!((test.late_records(), read(&mut test, LATE).as_str()), (2, "a l, a m"));
    }
}

#[test]
fn left_record_is_alone_once_both_sides_have_passed_span_and_grace() {
    let join = |app: &App, left: Texts| {
        let pair = |left: &String, right: Option<&String>| format!("{left}{}", right.map_or("!", String::as_str));
        left.left_join("pairs", &app.stream(OTHER), Within::after(ms(10)).grace(ms(5)), pair).to(OUT);
    };
    check(&join, "0 a x, 15 b y, >15 c p", "");
    check(&join, "0 a x, 16 b y, >16 c p", "a x!");
    check(&join, "0 a x, 99 b y", "");
    check(&join, "0 a x, 15 b y, >15 c p, >10 a q, 16 b z, >16 c r", "a xq");
}

#[test]
fn span_may_lie_wholly_before_or_after_its_record() {
    let (later, earlier) = (Within::between(2, 5).grace(ms(0)), Within::between(-5, -2).grace(ms(0)));
    check(&inner(later), "10 a x, >11 a p, >12 a q, 15 b y, >15 a r, >16 a s", "a xq, a xr");
    check(&inner(earlier), ">4 a p, >5 a q, >8 a r, >9 a s, >10 b t, 10 b y, 10 a x", "a xq, a xr");
}

#[test]
fn record_that_fails_the_condition_is_no_partner() {
    let join = |app: &App, left: Texts| {
        let pair = |left: &String, right: Option<&String>| {
            (right != Some(left)).then(|| format!("{left}{}", right.map_or("!", String::as_str)))
        };
        left.left_join_if("pairs", &app.stream(OTHER), Within::after(ms(10)), pair).to(OUT);
    };
    check(&join, ">1 a x, 0 a x, >2 a x, 99000 b y, >99000 c p, >3 a x, >4 a q", "a x!, a xq (x!)");
}
