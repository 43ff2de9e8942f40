//! Chooses a chain of steps from a seed, and builds its app. All keys and values are numbers, so any step can follow
//! any other. A result is a hash of the values that went into it, so it shows a record that is missing or doubled.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use flowstone_random::{Random, mix};
use futures::channel::oneshot;
use serde::{Deserialize, Serialize};

use crate::{
    Aggregate, App, BoxError, Codec, Context, Pattern, Processor, Stream, Timestamp, Topic, Window, Within, locked,
};

/// The first stream is the start of the chain. The second is the partner of joins and merges.
pub(super) const SOURCES: [&str; 2] = ["left", "right"];
/// Times and durations are multiples of this, so that records often lie exactly on a boundary.
pub(super) const GRID: i64 = 100;
/// Most milliseconds by which a record's time lies behind the clock when it is written. Partitions are quiet after the
/// same time, so no record lies behind the time of a quiet partition, and the judge need not know about that.
pub(super) const DISORDER_MAX: i64 = 2000;
/// A value in a source is its time, shifted by this, and a serial number.
pub(super) const SERIAL_BITS: u32 = 12;

const NUMBER: Codec<u64> = Codec::new(
    |value, into| {
        into.extend_from_slice(&value.to_be_bytes());
        Ok(())
    },
    |bytes| Ok(u64::from_be_bytes(bytes.try_into()?)),
);

/// Durations are milliseconds.
#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    /// Replaces a value by its [`words`].
    Split,
    /// Gives a record the key [`key_of`] its value.
    Rekey,
    Shuffle,
    Async {
        limit: usize,
    },
    Merge,
    Sliding {
        length: i64,
        every: i64,
        grace: i64,
    },
    Session {
        gap: i64,
        grace: i64,
    },
    Join {
        is_left: bool,
        is_around: bool,
        span: i64,
        grace: i64,
        rekeys_right: bool,
    },
    /// Finds three values that [`accepts`] takes.
    Detect {
        is_adjacent: [bool; 3],
        within: i64,
        grace: i64,
    },
    Process(Reminder),
    /// Counts by key, and writes the table or each of its changes. No step follows.
    Count {
        tells_changes: bool,
    },
    /// Joins the sources as tables. It is the only step.
    Tables,
}

#[derive(Debug)]
pub(super) struct Program {
    pub(super) steps: Vec<Step>,
    pub(super) partitions: i32,
    pub(super) keys: u32,
    pub(super) has_event_time: bool,
    /// Whether windows give early results too. Only the final ones are passed on.
    is_early: bool,
}

/// The async calls under way, each with its result.
pub(super) type Calls = Arc<Mutex<Vec<(oneshot::Sender<u64>, u64)>>>;

pub(super) fn words(value: u64) -> Vec<u64> {
    (0..mix(value) % 4).map(|index| pair(value, index)).collect()
}

pub(super) fn key_of(value: u64, keys: u32) -> u32 {
    (mix(value) >> 32) as u32 % keys
}

pub(super) fn pair(first: u64, second: u64) -> u64 {
    mix(mix(first).wrapping_add(second))
}

pub(super) fn accepts(step: usize, value: u64) -> bool {
    !pair(value, step as u64).is_multiple_of(3)
}

/// Returns the topic for the results of the step with this index.
pub(super) fn results_topic(index: usize) -> String {
    format!("results-{index}")
}

pub(super) fn late_topic(index: usize) -> String {
    format!("late-{index}")
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Sum(u64);

impl Aggregate<u64> for Sum {
    fn add(&mut self, value: u64) {
        self.merge(Self(mix(value)));
    }

    fn merge(&mut self, later: Self) {
        self.0 = self.0.wrapping_add(later.0);
    }
}

/// A processor that hashes the values of a key, and tells the hash once more when `delay` has passed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reminder {
    delay: i64,
}

impl Reminder {
    /// Changes a key's state for a record's value, or else for a timer. Returns the result, and the time of the timer.
    pub(super) fn decide(self, state: &mut Option<u64>, time: i64, value: Option<u64>) -> (u64, Option<i64>) {
        let hash = pair(state.unwrap_or(0), value.unwrap_or(1));
        *state = Some(hash).filter(|hash| hash % 8 < if value.is_some() { 7 } else { 2 });
        (hash, state.map(|_| time + self.delay))
    }

    fn call(self, at: &mut Context<'_, Self>, value: Option<u64>) -> Result<(), BoxError> {
        let (result, due) = self.decide(at.state, at.time.0, value);
        at.emit(result);
        match due {
            Some(due) => at.wake_at(Timestamp(due)),
            None => at.sleep(),
        }
        Ok(())
    }
}

impl Processor for Reminder {
    type Key = u32;
    type In = u64;
    type Out = u64;
    type State = u64;

    fn record(&self, at: &mut Context<'_, Self>, value: u64) -> Result<(), BoxError> {
        self.call(at, Some(value))
    }

    fn timer(&self, at: &mut Context<'_, Self>) -> Result<(), BoxError> {
        self.call(at, None)
    }
}

impl Step {
    fn choose(random: &mut Random) -> Self {
        let (span, grace) = (random.one_of(&[1, 3, 5, 10, 20]) * GRID, random.one_of(&[0, 0, 2, 5, 20]) * GRID);
        let [a, b, c] = [2, 2, 2].map(|count| random.one_in(count));
        match random.index(20) {
            0 => Self::Split,
            1..=4 => Self::Rekey,
            5 => Self::Shuffle,
            6 | 7 => Self::Async { limit: random.one_of(&[1, 2, 8]) },
            8 => Self::Merge,
            9..=11 => Self::Sliding { length: span * random.one_of(&[1, 1, 2, 3]), every: span, grace },
            12 | 13 => Self::Session { gap: span, grace },
            14 | 15 => Self::Join { is_left: a, is_around: b, span, grace, rekeys_right: c },
            16 => Self::Detect { is_adjacent: [false, a && b, a && c], within: 3 * span, grace },
            17 | 18 => Self::Process(Reminder { delay: span }),
            _ => Self::Count { tells_changes: a },
        }
    }

    /// Returns whether the results after `before` follow from the input alone, and not from the order of arrival.
    fn can_follow(self, before: &[Self]) -> bool {
        let mut changes = before.iter().filter(|step| !matches!(step, Self::Shuffle | Self::Async { .. }));
        match self {
            _ if matches!(before.last(), Some(Self::Count { .. })) => false,
            // The records of a key must come from one partition.
            Self::Process(_) => changes.next().is_none(),
            // The records of a key must have different times.
            Self::Detect { .. } => {
                matches!(changes.clone().next_back(), Some(Self::Sliding { .. } | Self::Session { .. }))
                    || changes.all(|step| matches!(step, Self::Rekey))
            }
            _ => true,
        }
    }
}

impl Program {
    pub(super) fn choose(random: &mut Random) -> Self {
        let steps = match random.index(16) {
            0 => vec![Step::Tables],
            1 => vec![Step::Split, Step::Rekey, Step::Count { tells_changes: random.one_in(3) }],
            _ => (0..random.within(2, 5)).fold(Vec::new(), |mut steps, _| {
                steps.extend(Some(Step::choose(random)).filter(|step| step.can_follow(&steps)));
                steps
            }),
        };
        let (partitions, keys) = (random.one_of(&[1, 2, 2, 3]), random.one_of(&[1, 3, 6, 12]));
        Self { steps, partitions, keys, has_event_time: random.one_in(3), is_early: random.one_in(4) }
    }

    /// Returns the sources that the app reads.
    pub(super) fn sources(&self) -> &'static [&'static str] {
        let has_two = self.steps.iter().any(|step| matches!(step, Step::Merge | Step::Join { .. } | Step::Tables));
        &SOURCES[..=usize::from(has_two)]
    }

    pub(super) fn app(&self, calls: &Calls) -> App {
        let app = App::new("app").quiet_after(Some(ms(DISORDER_MAX))).call_timeout(Duration::MAX);
        if let [Step::Tables] = self.steps[..] {
            let [left, right] = SOURCES.map(|name| app.table(topic(name)));
            left.join(&right, |left, right| pair(*left, *right)).to(topic(&results_topic(0)));
            return app;
        }
        let source = |name: &&str| match app.stream(topic(name)) {
            stream if self.has_event_time => stream.event_time(|value| Timestamp((value >> SERIAL_BITS) as i64)),
            stream => stream,
        };
        let sources: Vec<_> = self.sources().iter().map(source).collect();
        let mut stream = sources[0].clone();
        for index in 0..self.steps.len() {
            let Some(next) = self.add(index, &stream, &sources, calls) else { break };
            next.to(topic(&results_topic(index)));
            stream = next;
        }
        app
    }

    /// Adds the step with this index, and returns its results, unless it has written them as a table.
    fn add(&self, index: usize, stream: &Numbers, sources: &[Numbers], calls: &Calls) -> Option<Numbers> {
        let (name, keys, calls) = (&format!("step-{index}"), self.keys, calls.clone());
        let rekey = |stream: &Numbers| stream.key_by(move |value| key_of(*value, keys));
        let in_windows = |window: Window, grace| {
            let windows = stream.window(window.grace(ms(grace)));
            windows.late().to(topic(&late_topic(index)));
            let sums = if self.is_early { windows.early() } else { windows }.aggregate::<Sum>(name);
            sums.filter(|sum| sum.is_final).map(|sum| pair(sum.value.0, pair(sum.start.0 as u64, sum.end.0 as u64)))
        };
        Some(match self.steps[index] {
            Step::Split => stream.flat_map(words),
            Step::Rekey => rekey(stream),
            Step::Shuffle => stream.named(name).shuffle(),
            Step::Async { limit } => stream.map_async(limit, move |value| {
                let (answer, answered) = oneshot::channel();
                locked(&calls).push((answer, mix(value)));
                answered
            }),
            Step::Merge => stream.merge(&sources[1]),
            Step::Sliding { length, every, grace } => in_windows(Window::sliding(ms(length), ms(every)), grace),
            Step::Session { gap, grace } => in_windows(Window::session(ms(gap)), grace),
            Step::Join { is_left, is_around, span, grace, rekeys_right } => {
                let right = if rekeys_right { rekey(&sources[1]) } else { sources[1].clone() };
                let within = if is_around { Within::around(ms(span)) } else { Within::after(ms(span)) };
                let within = within.grace(ms(grace));
                match is_left {
                    true => stream.left_join(name, &right, within, |left, right| pair(*left, *right.unwrap_or(&0))),
                    false => stream.join(name, &right, within, |left, right| pair(*left, *right)),
                }
            }
            Step::Detect { is_adjacent, within, grace } => {
                let pattern = (1..3).fold(Pattern::first(|value: &u64| accepts(0, *value)), |pattern, step| {
                    let accepts = move |value: &u64| accepts(step, *value);
                    if is_adjacent[step] { pattern.next(accepts) } else { pattern.then(accepts) }
                });
                stream.detect(name, pattern.within(ms(within)).grace(ms(grace)), |found| pair(found[0], found[2]))
            }
            Step::Process(reminder) => stream.process(name, reminder),
            Step::Count { tells_changes: true } => stream.count(name).changes(),
            Step::Count { tells_changes: false } => {
                stream.count(name).to(topic(&results_topic(index)));
                return None;
            }
            Step::Tables => unreachable!("tables are no part of a chain"),
        })
    }
}

type Numbers = Stream<u32, u64>;

fn topic(name: &str) -> Topic<u32, u64> {
    Topic::new("", NUMBER).named(name)
}

fn ms(time: i64) -> Duration {
    Duration::from_millis(time as u64)
}
