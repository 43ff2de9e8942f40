//! Computes what an app must have written, plainly, from its committed input and the rules in the API's documentation.
//! It knows no clock, and no order but that within each partition of a source.

mod lookups;
mod steps;

use flowstone_basics::random::mix;

use super::Fault;
use super::cluster::Cluster;
use super::numbers::{LEFT, RIGHT, accepts, key_of, time_of, words};
use super::outputs::{self, Results, Row, decode, table, table_rows};
use super::program::{Program, Step, Total, late_topic, results_topic};
use super::tables::Rows;
use super::tally::Tally;
use crate::engine::OwnedRecord;
use crate::timestamp::NO_TIME;

use steps::{LateForSessions, by_key, detect, join, process, sessions, sliding, totals};

#[derive(Clone, Copy)]
struct Event {
    key: u32,
    time: i64,
    /// 0 for a tombstone.
    value: u64,
    /// The newest time that the event's source partition had shown.
    seen: i64,
    label: Option<u64>,
}

struct Judge<'a> {
    program: &'a Program,
    cluster: &'a Cluster,
    expected: Results,
    /// How many events have been late so far.
    late: u64,
    /// The part of `late` that the app counts whatever its lookups have found at first.
    surely_late: Option<u64>,
    tally: &'a mut Tally,
}

/// Compares the app's results, and its count of late records.
pub(super) fn judge(
    program: &Program,
    cluster: &Cluster,
    (results, late): (&Results, u64),
    tally: &mut Tally,
) -> Result<(), Fault> {
    let mut judge = Judge { program, cluster, expected: Results::new(), late: 0, surely_late: None, tally };
    let mut events = judge.source(LEFT);
    for index in 0..program.steps.len() {
        judge.note_doubt(index);
        events = judge.step(index, events);
    }
    outputs::compare(program, results, &judge.expected, "the judge's")?;
    match judge.surely_late.map_or(late == judge.late, |least| late >= least) {
        true => Ok(()),
        false => Err(format!("the app has miscounted late records: {late} instead of {}", judge.late).into()),
    }
}

fn rows(events: &[Event]) -> Vec<Row> {
    events.iter().map(|it| (it.key, it.time, it.value, it.label)).collect()
}

impl<'a> Judge<'a> {
    fn records(&self, source: &'a str) -> impl Iterator<Item = &'a OwnedRecord> + use<'a> {
        let cluster = self.cluster;
        (0..self.program.partitions).flat_map(move |partition| cluster.committed(source, partition))
    }

    /// Returns the records of a source with its tombstones, each partition's in their order.
    fn changes(&mut self, source: &str) -> Vec<Event> {
        let (mut events, cluster, jump_max) = (Vec::new(), self.cluster, self.program.jump_max);
        for partition in 0..self.program.partitions {
            let (mut shown, mut jump) = (NO_TIME, None::<i64>);
            for record in cluster.committed(source, partition) {
                let (key, value, label) = decode(record);
                let time = value.map_or(record.timestamp, time_of);
                if let Some(jump) = jump.take() {
                    let is_confirmed = time > shown + jump_max && time >= jump - jump_max;
                    self.tally.add(if is_confirmed { "jumps that count" } else { "jumps that do not count" }, 1);
                    shown = if is_confirmed { jump } else { shown };
                }
                match time > shown + jump_max {
                    true => jump = Some(time),
                    false => shown = shown.max(time),
                }
                events.push(Event { key, time, value: value.unwrap_or(0), seen: shown.max(time), label });
            }
            self.tally.add("empty partitions", usize::from(shown == NO_TIME && jump.is_none()));
        }
        events
    }

    fn source(&mut self, source: &str) -> Vec<Event> {
        self.changes(source).into_iter().filter(|event| event.value != 0).collect()
    }

    fn rekeyed(&self, events: Vec<Event>) -> Vec<Event> {
        events.into_iter().map(|it| Event { key: key_of(it.value, self.program.keys), ..it }).collect()
    }

    /// The app counts a late result of a lookup when it is first given. If the steps in between depend on the value, that
    /// may be more or fewer records than in the end.
    fn note_doubt(&mut self, index: usize) {
        let steps = &self.program.steps[..=index];
        let mut since_results = steps.iter().rev().skip(1).take_while(|it| !it.is_timed());
        let depends_on_value = matches!(steps[index], Step::Split | Step::Filter | Step::Rekey | Step::Detect { .. });
        if depends_on_value && since_results.any(|step| matches!(step, Step::Lookup(_))) {
            self.surely_late.get_or_insert(self.late);
        }
    }

    /// Expects the late events in the step's topic for them, and returns the others.
    fn on_time(&mut self, index: usize, mut events: Vec<Event>, mut is_late: impl FnMut(&Event) -> bool) -> Vec<Event> {
        let late: Vec<_> = events.extract_if(.., |event| is_late(event)).collect();
        self.late += late.len() as u64;
        self.tally.add(&format!("{}: late records", self.program.steps[index].name()), late.len());
        self.expected.entry(late_topic(index)).or_default().extend(rows(&late));
        events
    }

    /// Returns the events that count for sessions.
    fn for_sessions(&mut self, index: usize, events: Vec<Event>, gap: i64, grace: i64) -> Vec<Event> {
        let is_plain = |step: &Step| matches!(step, Step::Split | Step::Filter | Step::Label | Step::Async { .. });
        let is_on_source = self.program.steps[..index].iter().all(is_plain);
        let mut late_for_sessions = LateForSessions::new(gap, grace, is_on_source);
        let events = self.on_time(index, events, |event| late_for_sessions.is_late(event));
        self.tally.add("session: old records within an open session", late_for_sessions.saved);
        events
    }

    /// Expects the last rows of a table. It returns no events, because no step follows.
    fn expect_table(&mut self, topic: String, rows: Rows) -> Vec<Event> {
        self.expected.insert(topic, table_rows(rows));
        Vec::new()
    }

    /// Expects the results of a step, and returns them.
    fn step(&mut self, index: usize, events: Vec<Event>) -> Vec<Event> {
        let topic = results_topic(index);
        let results: Vec<Event> = match self.program.steps[index] {
            Step::Split => {
                events.iter().flat_map(|it| words(it.value).into_iter().map(|value| Event { value, ..*it })).collect()
            }
            Step::Filter => events.into_iter().filter(|it| accepts(index, it.value)).collect(),
            Step::Label => events.iter().map(|it| Event { label: Some(it.value), ..*it }).collect(),
            Step::Rekey => self.rekeyed(events),
            Step::Shuffle => events,
            Step::Async { .. } => events.iter().map(|it| Event { value: mix(it.value), ..*it }).collect(),
            Step::Merge => [events, self.source(RIGHT)].concat(),
            Step::Sliding { length, every, grace, counts } => {
                let deciding_end = |time: i64| time - time % every + length;
                let events = self.on_time(index, events, |it| deciding_end(it.time) + grace <= it.seen);
                let in_some = events.iter().filter(|it| it.time - it.time % every + every + grace <= it.seen);
                self.tally.add("window: records for some of their windows", in_some.count());
                sliding(&events, (length, every, grace), counts)
            }
            Step::Session { gap, grace, counts } => {
                let events = self.for_sessions(index, events, gap, grace);
                sessions(events, gap, counts)
            }
            Step::Join { is_left, is_around, span, grace, rekeys_right } => {
                let right = self.source(RIGHT);
                let right = if rekeys_right { self.rekeyed(right) } else { right };
                let is_late = |it: &Event| it.time + grace + span < it.seen;
                let (left, right) = (self.on_time(index, events, is_late), self.on_time(index, right, is_late));
                let before = if is_around { span } else { 0 };
                left.iter().flat_map(|left| join(left, &right, (before, span), is_left)).collect()
            }
            Step::Detect { is_adjacent, within, grace } => {
                let matters = |it: &Event| is_adjacent.contains(&true) || (0..3).any(|step| accepts(step, it.value));
                let events = events.into_iter().filter(matters).collect();
                let events = self.on_time(index, events, |it| it.time + grace < it.seen);
                by_key(events).flat_map(|events| detect(events, is_adjacent, within)).collect()
            }
            Step::Process(reminder) => by_key(events).flat_map(|events| process(&events, reminder)).collect(),
            Step::Lookup(asked) => self.look_up(&events, asked),
            Step::Balance => return self.expect_table(topic, totals(events, Total::Sum)),
            Step::Total(_) if self.program.time_to_live.is_some() => return self.expect_table(topic, Rows::new()),
            Step::Latest => {
                let row = |it: Vec<Event>| it.iter().max_by_key(|it| it.time).map(|it| (it.key, it.value));
                return self.expect_table(topic, by_key(events).filter_map(row).collect());
            }
            Step::Total(kind) => return self.expect_table(topic, totals(events, kind)),
            Step::Changes => {
                by_key(events).flat_map(|it| it.into_iter().zip(1..).map(|(it, value)| Event { value, ..it })).collect()
            }
            Step::Tables(tables) => {
                let [left, right] = [LEFT, RIGHT].map(|source| table(self.records(source)));
                return self.expect_table(topic, tables.expected(&left, &right, self.program.keys));
            }
        };
        self.expected.insert(topic, rows(&results));
        results
    }
}
