//! Builds the app of a program. Each step writes its results to a topic of its own, so a failure names its step.

use std::cell::OnceCell;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use flowstone_basics::random::mix;
use futures::channel::oneshot;

use super::numbers::{
    Balance, LABEL, LEFT, RIGHT, Sum, accepts, folded, joined, key_of, ms, of_window, pair, pair_with, time_of, topic,
    words,
};
use super::program::{Asked, FEED_WINDOW, Feed, HOUR, Program, Step, TABLE, Total, late_topic, results_topic};
use crate::{App, InWindow, Pattern, Stream, Table, Timestamp, Window, Within, locked};

/// The silence after which the clock moves the firm time. Only the last pause of a run is that long.
pub(super) const CORRECT_FOR: i64 = 48 * HOUR;

/// The async calls under way, each with its result.
pub(super) type Calls = Arc<Mutex<Vec<(oneshot::Sender<u64>, u64)>>>;

type Numbers = Stream<u32, u64>;

struct Builder<'a> {
    program: &'a Program,
    app: &'a App,
    calls: &'a Calls,
    right: OnceCell<Numbers>,
    table: OnceCell<Table<u32, u64>>,
}

pub(super) fn build(program: &Program, calls: &Calls) -> App {
    let app = App::new("app")
        .quiet_after(Some(ms(program.quiet_after)))
        .correct_for(ms(CORRECT_FOR))
        .jump_max(ms(program.jump_max))
        .lookup_history(ms(program.history))
        .call_timeout(Duration::MAX);
    let app = if program.is_guarded { app.dead_letters("dead").guard_steps() } else { app };
    if let [Step::Tables(tables)] = program.steps[..] {
        tables.build(&app, program.keys).to(topic(&results_topic(0)));
        return app;
    }
    let builder = Builder { program, app: &app, calls, right: OnceCell::new(), table: OnceCell::new() };
    let mut stream = builder.source(LEFT);
    for index in 0..program.steps.len() {
        let Some(next) = builder.add(index, &stream) else { break };
        next.to(topic(&results_topic(index)));
        stream = next;
    }
    app
}

fn total(stream: &Numbers, name: &str, total: Total) -> Table<u32, u64> {
    match total {
        Total::Count => stream.count(name),
        Total::Sum => stream.map(mix).reduce(name, |sum, later| sum.wrapping_add(later)),
        Total::Fold { is_ordered } => stream.fold(name, move |sum: &mut u64, it| *sum = folded(*sum, it, is_ordered)),
    }
}

/// Returns the final results of windows.
fn sums(windows: &InWindow<u32, u64>, name: &str, counts: bool) -> Numbers {
    if counts {
        return windows.count(name).filter(|it| it.is_final).map(|it| of_window(it.value, it.start.0, it.end.0));
    }
    windows.aggregate::<Sum>(name).filter(|it| it.is_final).map(|it| of_window(it.value.0, it.start.0, it.end.0))
}

impl Builder<'_> {
    fn source(&self, name: &str) -> Numbers {
        match self.app.stream(topic(name)) {
            stream if self.program.has_event_time => stream.event_time(|value| Timestamp(time_of(*value))),
            stream => stream,
        }
    }

    fn right(&self) -> &Numbers {
        self.right.get_or_init(|| self.source(RIGHT))
    }

    fn rekeyed(&self, stream: &Numbers) -> Numbers {
        let keys = self.program.keys;
        stream.key_by(move |value| key_of(*value, keys))
    }

    fn expiring(&self, table: Table<u32, u64>) -> Table<u32, u64> {
        match self.program.time_to_live {
            Some(time) => table.expire_after(ms(time)),
            None => table,
        }
    }

    fn table(&self) -> &Table<u32, u64> {
        self.table.get_or_init(|| {
            let table = self.app.table(topic(TABLE));
            self.expiring(if self.program.shuffles_table { table.shuffle() } else { table })
        })
    }

    fn feed(&self, name: &str, feed: Feed) -> Numbers {
        let (name, records) = (&format!("{name}-feed"), || self.app.stream(topic(TABLE)));
        match feed {
            Feed::Direct => records(),
            Feed::Shuffled => records().named(name).shuffle(),
            Feed::Rekeyed => self.rekeyed(&records()),
            Feed::Windowed => sums(&records().window(Window::tumbling(ms(FEED_WINDOW)).grace(ms(0))), name, false),
            Feed::Sessions => sums(&records().window(Window::session(ms(FEED_WINDOW)).grace(ms(0))), name, false),
            Feed::Right => self.right().clone(),
        }
    }

    /// Adds the step with this index, and returns its results, unless it has written them as a table.
    fn add(&self, index: usize, stream: &Numbers) -> Option<Numbers> {
        let (name, calls) = (&format!("step-{index}"), self.calls.clone());
        let set_aside = |late: Numbers| late.to(topic(&late_topic(index)));
        let in_windows = |window: Window, grace, counts| {
            let windows = stream.window(window.grace(ms(grace)));
            set_aside(windows.late());
            sums(&if self.program.is_early { windows.early() } else { windows }, name, counts)
        };
        Some(match self.program.steps[index] {
            Step::Split => stream.flat_map(words),
            Step::Filter => stream.filter(move |value| accepts(index, *value)),
            Step::Label => stream.set_header(LABEL, |value| value.to_be_bytes().to_vec()),
            Step::Rekey => self.rekeyed(stream),
            Step::Shuffle => stream.named(name).shuffle(),
            Step::Async { limit } => stream.map_async(limit, move |value| {
                let (answer, answered) = oneshot::channel();
                locked(&calls).push((answer, mix(value)));
                answered
            }),
            Step::Merge => stream.merge(self.right()),
            Step::Sliding { length, every, grace, counts } => {
                in_windows(Window::sliding(ms(length), ms(every)), grace, counts)
            }
            Step::Session { gap, grace, counts } => in_windows(Window::session(ms(gap)), grace, counts),
            Step::Join { is_left, is_around, span, grace, rekeys_right } => {
                let right = if rekeys_right { self.rekeyed(self.right()) } else { self.right().clone() };
                let within = if is_around { Within::around(ms(span)) } else { Within::after(ms(span)) };
                let within = within.grace(ms(grace));
                set_aside(within.late(stream));
                set_aside(within.late(&right));
                match is_left {
                    true => stream.left_join(name, &right, within, |left, right| pair_with(*left, right)),
                    false => stream.join(name, &right, within, |left, right| pair_with(*left, Some(right))),
                }
            }
            Step::Detect { is_adjacent, within, grace } => {
                let pattern = (1..3).fold(Pattern::first(|value: &u64| accepts(0, *value)), |pattern, step| {
                    let accepts = move |value: &u64| accepts(step, *value);
                    if is_adjacent[step] { pattern.next(accepts) } else { pattern.then(accepts) }
                });
                let pattern = pattern.within(ms(within)).grace(ms(grace));
                set_aside(pattern.late(stream));
                stream.detect(name, pattern, |found| pair(found[0], found[2]))
            }
            Step::Process(reminder) => stream.process(name, reminder),
            Step::Lookup(asked) => {
                let total = |feed, kind| self.expiring(total(&self.feed(name, feed), name, kind));
                let look_up = |table: &Table<u32, u64>| stream.named(name).lookup(table, pair_with);
                match asked {
                    Asked::Source => look_up(self.table()),
                    Asked::Total(feed, kind) => look_up(&total(feed, kind)),
                    Asked::Joined(feed, kind) => look_up(&self.table().outer_join(&total(feed, kind), joined)),
                }
            }
            Step::Balance => {
                stream.process(Balance::STORE, Balance).to_with_tombstones(topic(&results_topic(index)));
                return None;
            }
            Step::Total(kind) => {
                self.expiring(total(stream, name, kind)).to(topic(&results_topic(index)));
                return None;
            }
            Step::Latest => {
                stream.to_table(name).to(topic(&results_topic(index)));
                return None;
            }
            Step::Changes => stream.count(name).changes(),
            Step::Tables(_) => unreachable!("tables are no part of a chain"),
        })
    }
}
