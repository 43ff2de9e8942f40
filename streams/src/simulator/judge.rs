//! Computes what an app must have written, plainly, from its committed input and the rules in the API's documentation.

use std::collections::BTreeMap;

use flowstone_random::mix;

use super::Fault;
use super::cluster::Cluster;
use super::program::{
    Program, Reminder, SERIAL_BITS, SOURCES, Step, accepts, key_of, late_topic, pair, results_topic, words,
};
use crate::engine::OwnedRecord;

#[derive(Clone, Copy)]
struct Event {
    key: u32,
    time: i64,
    value: u64,
    /// The newest time that the event's source partition had shown.
    seen: i64,
}

/// A record's key, time and value.
type Row = (u32, i64, u64);

struct Judge<'a> {
    program: &'a Program,
    cluster: &'a Cluster,
    /// How many events have been late so far.
    late: u64,
}

/// Compares all results, and the app's count of late records.
pub(super) fn judge(program: &Program, cluster: &Cluster, late: u64) -> Result<(), Fault> {
    let mut judge = Judge { program, cluster, late: 0 };
    if let [Step::Tables] = program.steps[..] {
        let [left, right] = SOURCES.map(|topic| table(judge.records(topic)));
        let both = left.into_iter().filter_map(|(key, left)| Some((key, pair(left, *right.get(&key)?))));
        return judge.compare_table(0, both.collect());
    }
    let mut events = judge.source(0);
    for index in 0..program.steps.len() {
        events = judge.step(index, events)?;
    }
    match judge.late {
        expected if expected == late => Ok(()),
        expected => Err(format!("the app has counted {late} late records instead of {expected}").into()),
    }
}

/// Returns a result of a step that holds records back. It is never late.
fn result(key: u32, time: i64, value: u64) -> Event {
    Event { key, time, value, seen: time }
}

fn decode(record: &OwnedRecord) -> (u32, Option<u64>) {
    let key = u32::from_be_bytes(record.key.as_deref().unwrap().try_into().unwrap());
    (key, record.value.as_deref().map(|value| u64::from_be_bytes(value.try_into().unwrap())))
}

fn table<'a>(records: impl Iterator<Item = &'a OwnedRecord>) -> BTreeMap<u32, u64> {
    let mut newest = BTreeMap::new();
    newest.extend(records.map(decode));
    newest.into_iter().filter_map(|(key, value)| Some((key, value?))).collect()
}

fn by_key(events: Vec<Event>) -> impl Iterator<Item = Vec<Event>> {
    let mut keys: BTreeMap<u32, Vec<Event>> = BTreeMap::new();
    events.into_iter().for_each(|event| keys.entry(event.key).or_default().push(event));
    keys.into_values()
}

fn compare(topic: &str, expected: impl Iterator<Item = Row>, found: impl Iterator<Item = Row>) -> Result<(), Fault> {
    let mut surplus: BTreeMap<Row, i64> = BTreeMap::new();
    expected.for_each(|row| *surplus.entry(row).or_default() -= 1);
    found.for_each(|row| *surplus.entry(row).or_default() += 1);
    let rows = |sign| surplus.iter().filter(|it| it.1.signum() == sign).map(|it| *it.0).take(5).collect::<Vec<_>>();
    match (rows(-1), rows(1)) {
        (missing, extra) if missing.is_empty() && extra.is_empty() => Ok(()),
        (missing, extra) => Err(format!("`{topic}` lacks (key, time, value) {missing:?}, and has {extra:?}").into()),
    }
}

impl Judge<'_> {
    fn records(&self, source: &str) -> impl Iterator<Item = &OwnedRecord> {
        (0..self.program.partitions).flat_map(move |partition| self.cluster.committed(source, partition))
    }

    fn source(&self, index: usize) -> Vec<Event> {
        let mut events = Vec::new();
        for partition in 0..self.program.partitions {
            let mut seen = 0;
            for (key, value) in self.cluster.committed(SOURCES[index], partition).map(decode) {
                let (value, time) = value.map(|value| (value, (value >> SERIAL_BITS) as i64)).unwrap();
                seen = time.max(seen);
                events.push(Event { key, time, value, seen });
            }
        }
        events
    }

    fn rows(&self, topic: &str) -> impl Iterator<Item = Row> {
        let row = |record: &OwnedRecord| (decode(record).0, record.timestamp, decode(record).1.unwrap());
        self.cluster.committed(topic, 0).map(row)
    }

    fn compare_events(&self, topic: &str, events: &[Event]) -> Result<(), Fault> {
        compare(topic, events.iter().map(|event| (event.key, event.time, event.value)), self.rows(topic))
    }

    fn compare_table(&self, index: usize, expected: BTreeMap<u32, u64>) -> Result<(), Fault> {
        let (topic, row) = (results_topic(index), |(key, value)| (key, 0, value));
        compare(&topic, expected.into_iter().map(row), table(self.cluster.committed(&topic, 0)).into_iter().map(row))
    }

    /// Counts the events that are further behind than `grace`, and returns the others.
    fn on_time(&mut self, mut events: Vec<Event>, grace: i64) -> Vec<Event> {
        self.late += events.extract_if(.., |event| event.time + grace < event.seen).count() as u64;
        events
    }

    /// Checks that the late events of a window have gone to `late()`.
    fn set_aside(&mut self, index: usize, late: &[Event]) -> Result<(), Fault> {
        self.late += late.len() as u64;
        self.compare_events(&late_topic(index), late)
    }

    /// Checks the results of a step, and returns them.
    fn step(&mut self, index: usize, events: Vec<Event>) -> Result<Vec<Event>, Fault> {
        let keys = self.program.keys;
        let rekey = |events: Vec<Event>| events.into_iter().map(|it| Event { key: key_of(it.value, keys), ..it });
        let results: Vec<Event> = match self.program.steps[index] {
            Step::Split => {
                events.iter().flat_map(|it| words(it.value).into_iter().map(|value| Event { value, ..*it })).collect()
            }
            Step::Rekey => rekey(events).collect(),
            Step::Shuffle => events,
            Step::Async { .. } => events.iter().map(|it| Event { value: mix(it.value), ..*it }).collect(),
            Step::Merge => [events, self.source(1)].concat(),
            Step::Sliding { length, every, grace } => {
                let is_late = |it: &Event| it.time - it.time % every + every + grace <= it.seen;
                let (late, events): (Vec<_>, _) = events.into_iter().partition(is_late);
                self.set_aside(index, &late)?;
                sliding(&events, length, every)
            }
            Step::Session { gap, grace } => {
                let (late, events): (Vec<_>, _) = events.into_iter().partition(|it| it.time + grace < it.seen);
                self.set_aside(index, &late)?;
                by_key(events).flat_map(|events| sessions(events, gap)).collect()
            }
            Step::Join { is_left, is_around, span, grace, rekeys_right } => {
                let right = if rekeys_right { rekey(self.source(1)).collect() } else { self.source(1) };
                let (left, right) = (self.on_time(events, grace), self.on_time(right, grace));
                let before = if is_around { span } else { 0 };
                left.iter().flat_map(|left| join(left, &right, (before, span), is_left)).collect()
            }
            Step::Detect { is_adjacent, within, grace } => {
                let matters = |it: &Event| is_adjacent.contains(&true) || (0..3).any(|step| accepts(step, it.value));
                let events = self.on_time(events.into_iter().filter(matters).collect(), grace);
                by_key(events).flat_map(|events| detect(events, is_adjacent, within)).collect()
            }
            Step::Process(reminder) => by_key(events).flat_map(|events| process(&events, reminder)).collect(),
            Step::Count { tells_changes } => {
                let (counts, topic) = (by_key(events).map(|it| (it[0].key, it.len() as u64)), results_topic(index));
                if tells_changes {
                    let changes = counts.flat_map(|(key, count)| (1..=count).map(move |count| (key, 0, count)));
                    compare(&topic, changes, self.rows(&topic).map(|(key, _, count)| (key, 0, count)))?;
                } else {
                    self.compare_table(index, counts.collect())?;
                }
                return Ok(Vec::new());
            }
            Step::Tables => unreachable!("tables are no part of a chain"),
        };
        self.compare_events(&results_topic(index), &results)?;
        Ok(results)
    }
}

fn window(events: &[Event], start: i64, end: i64) -> Event {
    let sum = events.iter().fold(0, |sum: u64, event| sum.wrapping_add(mix(event.value)));
    result(events[0].key, end - 1, pair(sum, pair(start as u64, end as u64)))
}

fn sliding(events: &[Event], length: i64, every: i64) -> Vec<Event> {
    let mut windows: BTreeMap<(u32, i64), Vec<Event>> = BTreeMap::new();
    for event in events {
        for earlier in 0..length / every {
            windows.entry((event.key, (event.time / every - earlier) * every)).or_default().push(*event);
        }
    }
    windows.iter().map(|((_, start), events)| window(events, *start, start + length)).collect()
}

fn sessions(mut events: Vec<Event>, gap: i64) -> Vec<Event> {
    events.sort_by_key(|event| event.time);
    let sessions = events.chunk_by(|earlier, later| later.time < earlier.time + gap);
    sessions.map(|events| window(events, events[0].time, events[events.len() - 1].time + gap)).collect()
}

fn join(left: &Event, right: &[Event], (before, after): (i64, i64), is_left: bool) -> Vec<Event> {
    let partners = right.iter().filter(|it| it.key == left.key && (-before..=after).contains(&(it.time - left.time)));
    let mut results: Vec<_> =
        partners.map(|it| result(left.key, left.time.max(it.time), pair(left.value, it.value))).collect();
    if is_left && results.is_empty() {
        results.push(result(left.key, left.time, pair(left.value, 0)));
    }
    results
}

fn detect(mut events: Vec<Event>, is_adjacent: [bool; 3], within: i64) -> Vec<Event> {
    events.sort_by_key(|event| event.time);
    let is_match = |at: [usize; 3]| {
        let fits = |step| accepts(step, events[at[step]].value) && (!is_adjacent[step] || at[step] == at[step - 1] + 1);
        events[at[2]].time - events[at[0]].time <= within && (0..3).all(fits)
    };
    let (mut results, mut afresh) = (Vec::new(), 0);
    for (last, event) in events.iter().enumerate() {
        if let Some(first) = (afresh..last).rfind(|&first| (first + 1..last).any(|it| is_match([first, it, last]))) {
            results.push(result(event.key, event.time, pair(events[first].value, event.value)));
            afresh = last + 1;
        }
    }
    results
}

/// Runs the processor for the events of one key. The result of a timer is late if its time had passed when it was set.
fn process(events: &[Event], reminder: Reminder) -> Vec<Event> {
    let (key, mut results, mut state, mut due, mut seen) = (events[0].key, Vec::new(), None, None, 0);
    for event in events.iter().map(Some).chain([None]) {
        while let Some(time) = due.filter(|due: &i64| event.is_none_or(|event| *due <= event.seen)) {
            let (value, next) = reminder.decide(&mut state, time, None);
            results.push(Event { key, time, value, seen: time.max(seen) });
            due = next;
        }
        if let Some(event) = event {
            let (value, next) = reminder.decide(&mut state, event.time, Some(event.value));
            results.push(Event { value, ..*event });
            (due, seen) = (next, event.seen);
        }
    }
    results
}
