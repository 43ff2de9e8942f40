//! State and timers of a processor, and what its errors leave behind.

use flowstone_streams::{App, BoxError, Context, ErrorKind, Processor, Test, Timestamp, Window};

use super::{IN, LATE, OTHER, OUT, Texts, app, check, check_quiet, ms, read, results, send, write_windows};

/// Does what a value says, in steps between `+`. A timer emits the key's state and its own time.
struct Obedient;

impl Processor for Obedient {
    type Key = String;
    type In = String;
    type Out = String;
    type State = String;

    fn record(&self, at: &mut Context<'_, Self>, value: String) -> Result<(), BoxError> {
        for order in value.split('+') {
            match order.split_once(':').unwrap_or((order, "")) {
                ("at", time) => at.wake_at(Timestamp(time.parse()?)),
                ("after", time) => at.wake_after(ms(time.parse()?)),
                ("sleep", _) => at.sleep(),
                ("keep", state) => *at.state = Some(state.to_owned()),
                ("emit", value) => at.emit(value.to_owned()),
                ("fail", _) => return Err("as ordered".into()),
                _ => {}
            }
        }
        Ok(())
    }

    fn timer(&self, at: &mut Context<'_, Self>) -> Result<(), BoxError> {
        let state = at.state.take().unwrap_or_default();
        at.emit(format!("{state}@{}", at.time.0));
        Ok(())
    }
}

fn obey(_: &App, stream: Texts) {
    stream.process("orders", Obedient).to(OUT);
}

fn test_of(app: App) -> Test {
    obey(&app, app.stream(IN));
    app.test()
}

#[test]
fn timer_fires_once_when_the_records_reach_its_time() {
    check(&obey, "0 a keep:x+at:10, 9 b pass", "");
    check(&obey, "0 a keep:x+at:10, 10 b pass, 50 b pass", "a x@10");
    check(&obey, "0 a keep:x+at:10, 10 a emit:y", "a x@10, a y");
}

#[test]
fn new_timer_replaces_the_old_one_and_sleep_cancels_it() {
    check(&obey, "0 a at:10, 1 a at:20, 19 b emit:y, 50 b pass", "b y, a @20");
    check(&obey, "0 a at:20, 1 a at:10, 10 b pass, 11 b emit:y, 50 b pass", "a @10, b y");
    check(&obey, "0 a at:10+after:10, 1 a sleep, 50 b pass", "");
}

#[test]
fn timer_that_is_set_in_the_past_is_late_for_a_window() {
    let chain = |_: &App, stream: Texts| {
        write_windows(&stream.process("orders", Obedient).window(Window::tumbling(ms(10)).grace(ms(0))));
    };
    for mut test in check(&chain, "0 a emit:x, 15 b pass, 2 a at:5, 30 b pass", "a 0..10 x") {
        assert_eq!(read(&mut test, LATE), "a @5");
    }
}

#[test]
fn clock_timer_fires_without_records_and_survives_a_crash() {
    let mut test = test_of(app());
    send(&mut test, "5 a keep:x+after:100");
    test.advance(ms(99));
    test.crash();
    assert_eq!(read(&mut test, OUT), "");
    assert_eq!(test.get("orders", &"a".to_owned()), Some("x".to_owned()));
    test.advance(ms(1));
    assert_eq!(read(&mut test, OUT), "a x@105");
    assert_eq!(test.get::<_, String>("orders", &"a".to_owned()), None);
}

#[test]
fn refused_record_leaves_state_timers_and_results_as_they_were() {
    let mut test = test_of(app().dead_letters("dead"));
    let input = "0 a keep:x+at:10, 1 a keep:y+at:5+emit:y+fail, 2 b keep:z+at:5+fail, 10 c pass";
    assert_eq!(results(&mut test, input), "a x@10");
    assert_eq!(test.get::<_, String>("orders", &"b".to_owned()), None);
    let errors: Vec<_> = test.dead_letters().iter().map(|letter| letter.headers["flowstone.error"].clone()).collect();
    assert_eq!(errors, ["as ordered"; 2]);
}

#[test]
fn error_without_dead_letters_stops_the_app_and_commits_nothing_of_the_record() {
    let mut test = test_of(app());
    send(&mut test, "0 a emit:x, 1 a emit:y+fail");
    let error = test.failure().unwrap();
    assert!(error.kind() == ErrorKind::BadRecord && error.to_string().contains("`orders` at"), "{error}");
    assert_eq!(read(&mut test, OUT), "a x");
}

#[test]
fn timer_that_the_clock_has_fired_is_undone_by_an_earlier_record() {
    check_quiet(&obey, "0 a keep:x+at:10, +200, 9 a sleep, +200", "a x@10, a - (x@10)");
    check_quiet(&obey, "0 a keep:x+at:10, +200, 9 a at:20, +200", "a x@10, a - (x@10), a x@20");
    check_quiet(&obey, "0 a keep:x+at:10, +200, 9 b pass, 10 a at:20, +200", "a x@10, a @20");
}

#[test]
fn correction_stops_a_processor_that_has_no_method_for_it() {
    let of_window = |_: &App, stream: Texts| {
        stream.window(Window::tumbling(ms(10))).count("counts").map(|counted| format!("emit:{}", counted.value))
    };
    let of_lookup = |app: &App, stream: Texts| stream.lookup(&app.table(OTHER), |_, found| format!("emit:{found:?}"));
    let check_stop = |steps: &dyn Fn(&App, Texts) -> Texts, input: &str, first: &str| {
        let app = app();
        steps(&app, app.stream(IN)).process("orders", Obedient).to(OUT);
        let mut test = app.test();
        send(&mut test, input);
        let error = test.failure().unwrap();
        assert!(error.to_string().contains("implement `Processor::correct`"), "{error}");
        assert_eq!(read(&mut test, OUT), first);
    };
    check_stop(&of_window, "0 a x, 10 b x, 1 a x", "a 1");
    check_stop(&of_lookup, "5 a x, >4 a p", "a None");
}
