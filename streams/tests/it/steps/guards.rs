//! With `guard_steps`, a panic or too large a state gives a dead letter, and all else goes on. Steps panic on a `!`.

use flowstone_streams::{
    Aggregate, App, BoxError, Codec, Context, ErrorKind, Pattern, Processor, Test, Timestamp, Topic, Window, Within,
};
use serde::{Deserialize, Serialize};

use super::{IN, OTHER, OUT, Texts, app, check_in, ms, results, send};

const PANIC: &str = "the step panicked: poison";
const TOO_LARGE: &str = "1000000 is the limit";

fn guarded() -> App {
    app().dead_letters("dead").guard_steps()
}

fn sound<T: AsRef<str>>(value: T) -> T {
    assert!(!value.as_ref().contains('!'), "poison");
    value
}

/// Appends a value, and only then looks at the result. `L` stands for 600 kB, and `<>` is poison too.
fn append(sum: &mut String, value: &str) {
    sum.push_str(&value.replace('L', &" ".repeat(600_000)));
    assert!(!sum.contains("<>"), "poison");
    sound(sum);
}

fn short(sum: &str) -> String {
    format!("{}{}", sum.trim(), if sum.len() > 100 { "L" } else { "" })
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Appended(String);

impl Aggregate<String> for Appended {
    fn add(&mut self, value: String) {
        append(&mut self.0, &value);
    }

    fn merge(&mut self, later: Self) {
        append(&mut self.0, &later.0);
    }
}

/// Returns key and value of each dead letter, with `-` for no value. Each must have the reason.
#[track_caller]
fn letters(test: &mut Test, reason: &str) -> Vec<String> {
    let text = |bytes: Option<Vec<u8>>| bytes.map_or("-".to_owned(), |it| String::from_utf8_lossy(&it).into_owned());
    let letters = test.dead_letters();
    for headers in letters.iter().map(|letter| &letter.headers) {
        assert!(headers["flowstone.error"].contains(reason), "{headers:?}");
        assert!(headers["flowstone.step"].contains("guards.rs:"), "{headers:?}");
    }
    letters.into_iter().map(|letter| format!("{} {}", text(letter.key), text(letter.value))).collect()
}

/// Checks results and dead letters. Behind a shuffle a letter may be the shuffle's record, so only their number counts.
#[track_caller]
fn check(steps: &dyn Fn(&App, Texts), input: &str, expected: &str, (dead, reason): (&str, &str)) {
    let [mut plain, mut rough] = check_in(guarded, steps, input, expected);
    assert_eq!(letters(&mut plain, reason).join(", "), dead, "for `{input}`");
    assert_eq!(letters(&mut rough, reason).len(), dead.split(", ").count(), "for `{input}`");
}

#[test]
fn panic_in_a_step_without_state_passes_nothing_of_its_record_on() {
    let steps: [fn(&App, Texts); 6] = [
        |_, stream| stream.map(sound).to(OUT),
        |_, stream| stream.filter(|value| !sound(value).is_empty()).to(OUT),
        |_, stream| {
            stream.flat_map(|value| value.into_bytes().into_iter().map(|it| sound(char::from(it).to_string()))).to(OUT)
        },
        |_, stream| stream.map_async(2, |value| async { Ok::<_, BoxError>(sound(value)) }).to(OUT),
        |_, stream| stream.map_async(2, |value| std::future::ready(Ok::<_, BoxError>(sound(value)))).to(OUT),
        |_, stream| stream.set_header("name", |value| sound(value).clone().into()).to(OUT),
    ];
    for steps in steps {
        check(&steps, "0 a x, 1 a y!, 2 a z", "a x, a z", ("a y!", PANIC));
    }
}

#[test]
fn panic_in_a_codec_or_in_event_time_gives_a_dead_letter() {
    let reading = Codec::new(|_, _| Ok(()), |bytes| Ok(sound(String::from_utf8(bytes.to_vec())?)));
    let writing = Codec::new(
        |value: &String, into| Ok(std::io::Write::write_all(into, sound(value).as_bytes())?),
        |_| Ok(String::new()),
    );
    let steps: [&dyn Fn(&App); 4] = [
        &|app| app.stream(Topic::new("in", reading)).to(OUT),
        &|app| app.table(Topic::new("in", reading)).to(OUT),
        &|app| app.stream(IN).to(Topic::new("out", writing)),
        &|app| app.stream(IN).event_time(|value| Timestamp(sound(value).len() as i64)).to(OUT),
    ];
    for steps in steps {
        let app = guarded();
        steps(&app);
        let mut test = app.test();
        assert_eq!(results(&mut test, "0 a x, 1 a y!, 2 a z"), "a x, a z");
        assert_eq!(letters(&mut test, PANIC), ["a y!"]);
    }
    // Each process reads such a table, so its record is only skipped.
    let app = guarded();
    let table = app.everywhere(Topic::<String, _>::new("other", reading));
    app.stream(IN).lookup_by(&table, String::clone, |_, found| found.cloned().unwrap_or_default()).to(OUT);
    assert_eq!(results(&mut app.test(), ">0 k x, >1 k y!, 2 a k"), "a x");
}

#[test]
fn refused_record_leaves_a_table_as_it_was() {
    let steps: [fn(&App, Texts); 3] = [
        |_, stream| stream.aggregate::<Appended>("sums").expire_after(ms(99)).map(|sum| short(&sum.0)).to(OUT),
        |_, stream| stream.fold("sums", |sum: &mut String, it| append(sum, &it)).changes().map(|it| short(&it)).to(OUT),
        |_, stream| stream.aggregate::<Appended>("sums").changes().map(|sum| short(&sum.0)).to(OUT),
    ];
    for steps in steps {
        check(&steps, "0 a <, 1 a >, 2 b !, 3 b y, 4 a z", "a <, b y, a <z", ("a >, b !", PANIC));
        check(&steps, "0 a L, 1 a yL, 2 a z", "a L, a zL", ("a yL", TOO_LARGE));
    }
    let bytes =
        |_: &App, it: Texts| it.sum("sums", |it| it.parse::<u32>().unwrap()).changes().map(|it| it.to_string()).to(OUT);
    check(&bytes, "0 a 4294967290, 1 a 6, 2 a 5", "a 4294967290, a 4294967295", ("a 6", "too large for its type"));
}

#[test]
fn refused_record_is_no_part_of_the_history_of_a_table() {
    let steps = |app: &App, stream: Texts| {
        let table = app.stream(OTHER).fold("sums", |sum: &mut String, value| append(sum, &value));
        stream.lookup(&table, |value, found| sound(value) + found.map_or("", String::as_str)).to(OUT);
    };
    check(&steps, ">1 a p, >2 a q!, >3 a r, >9 a s, 4 a x, 5 a y!", "a xpr", ("a q!, a y!", PANIC));
}

#[test]
fn row_that_is_too_large_leaves_a_source_table_as_it_was() {
    let app = guarded();
    let _ = app.table(IN);
    let mut test = app.test();
    send(&mut test, &format!("0 a x, 1 a {}", "y".repeat(1_000_000)));
    assert_eq!(test.get("in", &"a".to_owned()), Some("x".to_owned()));
    assert_eq!(letters(&mut test, TOO_LARGE).len(), 1);
}

fn in_windows(window: Window) -> impl Fn(&App, Texts) {
    move |_, stream| stream.window(window).aggregate::<Appended>("sums").map(|it| short(&it.value.0)).to(OUT)
}

#[test]
fn refused_record_leaves_its_windows_as_they_were() {
    for window in [Window::tumbling(ms(10)), Window::session(ms(10)), Window::records(2)] {
        check(&in_windows(window), "0 a <, 1 a >, 2 b !, 3 a z, 50 c x", "a <z", ("a >, b !", PANIC));
    }
    for window in [Window::tumbling(ms(10)), Window::session(ms(10)), Window::records(3)] {
        check(&in_windows(window), "0 a L, 1 a yL, 2 a z, 3 a z, 50 c x", "a zzL", ("a yL", TOO_LARGE));
    }
    // The record would extend a session that has been told.
    check(
        &in_windows(Window::session(ms(10))),
        "0 a <, 11 b x, 9 a >, 8 a z, 50 c x",
        "a <, a - (<), a <z, b x",
        ("a >", PANIC),
    );
}

#[test]
fn window_whose_merge_or_later_step_panics_gives_a_dead_letter_with_its_key() {
    let sliding = in_windows(Window::sliding(ms(20), ms(10)));
    let reason = "poison (key \"a\", time 19)";
    check(&sliding, "0 a <, 1 b x, 10 a >, 50 c x", "a <, b x, b x, a >", ("a -", reason));
    let later = |_: &App, stream: Texts| {
        stream.window(Window::tumbling(ms(20))).reduce("last", |_, last| last).map(|it| sound(it.value)).to(OUT);
    };
    check(&later, "0 a !, 1 b x, 50 c x", "b x", ("a -", reason));
}

#[test]
fn join_refuses_the_record_that_arrives_second_with_all_its_results() {
    let within = Within::after(ms(10)).grace(ms(0));
    let inner = |app: &App, stream: Texts| {
        let pair = |left: &String, right: &String| {
            let mut pair = left.clone();
            append(&mut pair, right);
            pair
        };
        stream.join("pairs", &app.stream(OTHER), within, pair).to(OUT);
    };
    check(&inner, "0 a x, 1 a <, >3 a >, >4 a y, 2 a z", "a xy, a <y, a zy", ("a >", PANIC));
    let left = |app: &App, stream: Texts| {
        let pair = |left: &String, right: Option<&String>| right.map_or_else(|| sound(left).clone(), String::clone);
        stream.left_join("pairs", &app.stream(OTHER), within, pair).to(OUT);
    };
    check(&left, "0 a !, 1 b x, 15 c x, >15 d x, >9 a y", "b x, a y", ("a -", "poison (key \"a\", time 0)"));
}

#[test]
fn refused_event_leaves_partial_matches_as_they_were() {
    let steps = |_: &App, stream: Texts| {
        let pattern = Pattern::first(|it: &String| it.starts_with('x')).then(|it| sound(it).starts_with('y'));
        stream.detect("found", pattern.grace(ms(0)), |events| events.concat()).to(OUT);
    };
    check(&steps, "0 a x1, 1 a x!, 2 a y, 9 b z", "a x1y", ("a x!", PANIC));
    let large = |_: &App, stream: Texts| {
        let pattern = Pattern::first(|it: &String| it.starts_with('x')).then(|it| it.starts_with('y'));
        // The first event is in two partial matches.
        let events = stream.map(|value| value.replace('L', &" ".repeat(400_000)));
        events.detect("found", pattern.then(|it| it == "z").grace(ms(0)), |it| it[1].clone()).to(OUT);
    };
    check(&large, "0 a xL, 1 a yL, 2 a y2, 3 a z, 9 b z", "a y2", ("a -", TOO_LARGE));
}

/// Appends and emits each value. `@` sets a timer, which appends the rest of that value.
struct Appender;

impl Processor for Appender {
    type Key = String;
    type In = String;
    type Out = String;
    type State = (String, String);

    fn record(&self, at: &mut Context<'_, Self>, value: String) -> Result<(), BoxError> {
        if let Some(later) = value.strip_prefix('@') {
            at.state.get_or_insert_default().1 = later.to_owned();
            at.wake_at(Timestamp(10));
            return Ok(());
        }
        let before = short(&at.state.get_or_insert_default().0);
        at.emit(before + &value);
        append(&mut at.state.get_or_insert_default().0, &value);
        Ok(())
    }

    fn timer(&self, at: &mut Context<'_, Self>) -> Result<(), BoxError> {
        let later = at.state.get_or_insert_default().1.clone();
        self.record(at, later)
    }
}

#[test]
fn refused_record_or_timer_leaves_a_processor_as_it_was() {
    let steps = |_: &App, stream: Texts| stream.process("sums", Appender).to(OUT);
    check(&steps, "0 a x, 1 a !, 2 a z", "a x, a xz", ("a !", PANIC));
    check(&steps, "0 a L, 1 a yL, 2 a z", "a L, a Lz", ("a yL", TOO_LARGE));
    // The timer fires in a tick, or along with a record that is not to blame.
    check(&steps, "0 a x, 1 a @!, 10 b y, 11 a z", "a x, b y, a xz", ("a -", PANIC));
    check(&steps, "0 a x, 1 a @!, 11 a z", "a x, a xz", ("a -", PANIC));
    check(&steps, "0 a L, 1 a @yL, 10 b y, 11 a z", "a L, b y, a Lz", ("a -", TOO_LARGE));
}

#[test]
fn row_on_which_a_step_of_a_table_panics_leaves_its_results_as_they_were() {
    let steps: [fn(&App); 5] = [
        |app| app.table(IN).map(sound).to(OUT),
        |app| app.table(IN).filter(|row| !sound(row).is_empty()).to(OUT),
        |app| app.table(IN).left_join(&app.table(OTHER), |row, _| sound(row).clone()).to(OUT),
        |app| {
            app.table(IN)
                .left_join_by("j", &app.table(OTHER), |row| Some(sound(row).clone()), |row, _| row.clone())
                .to(OUT)
        },
        |app| app.table(IN).group_by(|row| sound(row).clone()).count("n").with_key().map(|(row, _)| row).to(OUT),
    ];
    for (index, steps) in steps.into_iter().enumerate() {
        let app = guarded();
        steps(&app);
        let mut test = app.test();
        let expected = if index == 4 { "x x, x -, z z" } else { "a x, a z" };
        assert_eq!(results(&mut test, "0 a x, 1 a y!, 2 a z"), expected, "step {index}");
        assert_eq!(letters(&mut test, PANIC), ["a y!"], "step {index}");
    }
}

#[test]
fn group_never_subtracts_a_row_that_it_has_refused() {
    let app = guarded();
    let groups = app.table(IN).group_by(|_| "all".to_owned());
    groups.sum("sums", |row| row.parse::<u32>().unwrap()).map(|sum| sum.to_string()).to(OUT);
    let mut test = app.test();
    assert_eq!(results(&mut test, "0 a 1, 0 b 20, 1 b 4294967295, 1 c 4294967294"), "all 1, all 21");
    assert_eq!(letters(&mut test, "too large for its type").len(), 2);
    test.crash();
    assert_eq!(results(&mut test, "2 c -, 2 b 300, 3 b -, 4 a -"), "all 301, all 1, all -");
}

#[test]
fn panic_while_a_correction_is_folded_again_stops_the_app() {
    let app = guarded();
    let found = app.stream(IN).lookup(&app.table(OTHER), |value, found| found.cloned().unwrap_or(value));
    let _ = found.fold("sums", |sum: &mut String, value| append(sum, &value));
    let mut test = app.test();
    // The table's change reaches back to the record of time 2 only. Without that record, the others are poison.
    send(&mut test, "1 a <, 2 a x, 1 a >, >2 a y");
    let error = test.failure().unwrap();
    assert_eq!(error.kind(), ErrorKind::Step);
    assert!(error.to_string().contains("store `sums`: cannot compute it again after a correction"), "{error}");
}

#[test]
#[should_panic(expected = "`guard_steps` needs a topic")]
fn guard_without_dead_letters_is_a_mistake() {
    let app = app().guard_steps();
    app.stream(IN).to(OUT);
    app.test();
}
