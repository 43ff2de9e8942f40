//! Programs that are wrong by themselves, and are refused before they start.

use std::panic::{AssertUnwindSafe, catch_unwind};

use flowstone_streams::{App, BoxError, Pattern, Row, Sink, Timestamp, Topic, Window, text};

use super::{IN, OTHER, OUT, Texts, app, ms};

/// Checks that an app is refused with these words, or accepted if there are none.
#[track_caller]
fn check(app: App, words: &str) {
    match catch_unwind(AssertUnwindSafe(|| drop(app.test()))).map_err(|panic| *panic.downcast::<String>().unwrap()) {
        Ok(()) => assert_eq!(words, "", "the app is accepted"),
        Err(message) => assert!(!words.is_empty() && message.contains(words), "`{words}` is not in: {message}"),
    }
}

#[track_caller]
fn check_steps(steps: &dyn Fn(&App, Texts), words: &str) {
    let app = app();
    steps(&app, app.stream(IN));
    check(app, words);
}

fn timed(stream: &Texts) -> Texts {
    stream.event_time(|_| Timestamp(0))
}

fn count_windows(stream: &Texts, window: Window) {
    drop(stream.window(window).count("counts"));
}

#[test]
fn setting_or_app_name_out_of_range_is_refused() {
    let rows = [
        (App::new("a..b"), "its name may have only"),
        (App::new(""), "its name may have only"),
        (App::new("__a"), "its name may have only"),
        (app().commit_every(ms(0)), "`commit_every` must be longer than zero"),
        (app().workers(0), "`workers` must be 1 to 1024"),
        (app().workers(1025), "`workers` must be 1 to 1024"),
        (app().standbys(17), "`standbys` must be at most 16"),
        (app().memory((16 << 20) - 1), "`memory` must be at least 16 MiB"),
        (app().dead_letters("in"), "it reads its own dead letters"),
        (App::new("_A-1").commit_every(ms(1)).workers(1024).standbys(16).memory(16 << 20), ""),
    ];
    for (app, words) in rows {
        app.stream(IN).to(OUT);
        check(app, words);
    }
    check(app(), "it reads no topic");
}

#[test]
fn name_that_fits_no_topic_is_refused() {
    let (longest, words) = (249 - "app..changelog".len(), "cannot be a part of a topic's name");
    for (name, words) in [("a b", words), ("", words), (&*"a".repeat(longest + 1), words), (&*"a".repeat(longest), "")]
    {
        check_steps(&|_, stream| drop(stream.count(name)), words);
    }
}

#[test]
fn name_that_is_used_twice_is_refused() {
    struct Nowhere;

    impl Sink<String, String> for Nowhere {
        async fn write(&mut self, _: &[Row<String, String>]) -> Result<(), BoxError> {
            Ok(())
        }
    }

    check_steps(&|_, stream| drop([stream.count("n"), stream.count("n")]), "two steps are named `n`; rename one");
    check_steps(&|app, _| [IN, OUT].into_iter().for_each(|it| app.sink("n", it, Nowhere)), "two sinks are named `n`");
    check_steps(&|_, stream| drop(stream.shuffle().shuffle()), "two shuffles are named `app.in.shuffle`; call `named`");
    check_steps(&|_, stream| drop(stream.shuffle().named("again").shuffle()), "");
}

#[test]
fn source_with_two_times_is_refused() {
    let (once, window) = ("must be called once for a source", Window::tumbling(ms(1)));
    check_steps(&|_, stream| drop(timed(&stream).processing_time()), once);
    check_steps(&|_, stream| drop(timed(&stream.shuffle())), once);
    check_steps(&|app, stream| drop(timed(&stream.merge(&app.stream(OTHER)))), once);
    check_steps(&|_, stream| count_windows(&timed(&stream).merge(&stream), window), "one branch of `in` sets its time");
    check_steps(&|_, stream| count_windows(&timed(&stream), window), "");
}

#[test]
fn window_that_is_empty_or_uneven_is_refused() {
    let rows = [
        (Window::tumbling(ms(0)), "needs times of at least 1 ms"),
        (Window::sliding(ms(10), ms(0)), "needs times of at least 1 ms"),
        (Window::session(ms(0)), "needs times of at least 1 ms"),
        (Window::sliding(ms(10), ms(3)), "must be 1 to 1440 times its step of 3 ms"),
        (Window::sliding(ms(10), ms(20)), "must be 1 to 1440 times its step of 20 ms"),
        (Window::sliding(ms(1441), ms(1)), "must be 1 to 1440 times its step of 1 ms"),
        (Window::sliding(ms(1440), ms(1)), ""),
        (Window::records(0), "needs at least one record"),
    ];
    for (window, words) in rows {
        check_steps(&|_, stream| count_windows(&stream, window), words);
    }
}

#[test]
fn pattern_without_events_or_with_too_many_is_refused() {
    for (times, words) in [(0, "must have 1 to 64 events"), (65, "must have 1 to 64 events"), (64, "")] {
        let pattern = || Pattern::first(|_: &String| true).times(times);
        check_steps(&|_, stream| drop(stream.detect("found", pattern(), |events| events.concat())), words);
    }
}

#[test]
fn table_without_keys_and_calls_without_a_limit_are_refused() {
    check_steps(&|app, _| drop(app.table(Topic::<(), String>::new("t", text()))), "needs a key other than `()`");
    let call = |value| std::future::ready(Ok::<String, BoxError>(value));
    check_steps(&|_, stream| drop(stream.map_async(0, call)), "the limit of `map_async` must be at least 1");
}
