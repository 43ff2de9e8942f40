//! Which events match a pattern. An event's kind is the first letter of its value.

use flowstone_streams::{App, Pattern};

use super::{LATE, OUT, Texts, check, check_quiet, ms, read};

fn is(kind: char) -> impl Fn(&String) -> bool {
    move |value| value.starts_with(kind)
}

/// Returns a pattern that begins with an `a`, and waits for no event that is out of order.
fn a() -> Pattern<String> {
    Pattern::first(is('a')).grace(ms(0))
}

fn detect(pattern: fn() -> Pattern<String>) -> impl Fn(&App, Texts) {
    move |_, stream| stream.detect("found", pattern(), |events| events.concat()).to(OUT)
}

#[test]
fn match_that_began_last_wins_and_matches_do_not_overlap() {
    check(&detect(|| a().then(is('b'))), "0 k a1, 1 k a2, 2 k x, 3 j b0, 4 k b1, 5 k b2", "k a2b1");
}

#[test]
fn next_allows_no_event_of_the_key_in_between() {
    check(&detect(|| a().next(is('b'))), "0 k a1, 1 k x, 2 k b1, 3 k a2, 4 j x, 5 k b2", "k a2b2");
}

#[test]
fn times_repeats_the_last_step() {
    check(&detect(|| a().times(2).then(is('b'))), "0 k a1, 1 k b1, 2 k a2, 3 k x, 4 k a3, 5 k b2", "k a2a3b2");
    let input = "0 k a1, 1 k b1, 2 k x, 3 k b2, 4 k a2, 5 k b3, 6 k b4";
    check(&detect(|| a().then(is('b')).times(2)), input, "k a1b1b2, k a2b3b4");
    check(&detect(|| a().next(is('b')).times(2)), input, "k a2b3b4");
}

#[test]
fn within_includes_its_end() {
    check(&detect(|| a().then(is('b')).within(ms(10))), "0 k a1, 10 k b1, 20 k a2, 31 k b2", "k a1b1");
}

#[test]
fn events_within_the_grace_match_in_order_of_time() {
    let pattern = detect(|| a().then(is('b')).grace(ms(5)));
    check(&pattern, "5 k b1, 0 k a1, 9 j x", "");
    check(&pattern, "5 k b1, 0 k a1, 10 j x", "k a1b1");
    for mut test in check(&pattern, "6 k b1, 0 k a1, 20 j x", "") {
        assert_eq!(test.late_records(), 1);
    }
}

#[test]
fn late_has_the_events_that_could_have_matched() {
    let late = |_: &App, stream: Texts| a().then(is('b')).late(&stream).to(LATE);
    let both = |app: &App, stream: Texts| {
        [&late as &dyn Fn(&App, Texts), &detect(|| a().then(is('b')))].iter().for_each(|it| it(app, stream.clone()))
    };
    for mut test in check(&both, "6 k b1, 5 k a1, 5 k x", "") {
        assert_eq!(read(&mut test, LATE), "k a1");
    }
}

#[test]
fn event_after_a_pause_changes_a_match_that_the_clock_has_caused() {
    let (then, next) = (detect(|| a().then(is('b')).grace(ms(5))), detect(|| a().next(is('b')).grace(ms(5))));
    check_quiet(&then, "0 k a1, 4 k b1, +200, 2 k a2, +200", "k a1b1, k a2b1 (a1b1)");
    check_quiet(&next, "0 k a1, 4 k b1, +200, 2 k x, +200", "k a1b1, k - (a1b1)");
    check_quiet(&then, "4 k b1, +200, 2 k a1, +200, 5 k b2, +200", "k a1b1");
}

#[test]
fn event_that_plain_message_pack_would_change_comes_back() {
    let nested = |_: &App, stream: Texts| {
        let (events, any) = (stream.map(|_| Some(None::<u8>)), Pattern::first(|_| true).grace(ms(0)));
        events.detect("found", any, |events| format!("{events:?}")).to(OUT);
    };
    check(&nested, "0 k x", "k [Some(None)]");
}
