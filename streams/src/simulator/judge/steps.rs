//! What the steps with state make of all the events that count for them.

use std::collections::BTreeMap;

use super::Event;
use crate::simulator::numbers::{Reminder, accepts, folded, of_window, pair, pair_with};
use crate::simulator::program::Total;
use crate::simulator::tables::Rows;

/// Returns a result of a step that holds records back. It is never late.
fn result(key: u32, time: i64, value: u64) -> Event {
    Event { key, time, value, seen: time, label: None }
}

pub(super) fn by_key(events: Vec<Event>) -> impl Iterator<Item = Vec<Event>> {
    let mut keys: BTreeMap<u32, Vec<Event>> = BTreeMap::new();
    events.into_iter().for_each(|event| keys.entry(event.key).or_default().push(event));
    keys.into_values()
}

/// Returns `None` if there are no values.
pub(super) fn total(values: impl Iterator<Item = u64>, kind: Total) -> Option<u64> {
    values.fold(None, |sum: Option<u64>, value| {
        Some(match (kind, sum.unwrap_or(0)) {
            (Total::Count, count) => count + 1,
            (Total::Sum, sum) => folded(sum, value, false),
            (Total::Fold { is_ordered }, sum) => folded(sum, value, is_ordered),
        })
    })
}

pub(super) fn totals(events: Vec<Event>, kind: Total) -> Rows {
    by_key(events).filter_map(|it| Some((it[0].key, total(it.iter().map(|event| event.value), kind)?))).collect()
}

fn window(events: &[Event], start: i64, end: i64, counts: bool) -> Event {
    let sum = total(events.iter().map(|event| event.value), if counts { Total::Count } else { Total::Sum });
    result(events[0].key, end - 1, of_window(sum.unwrap(), start, end))
}

/// An event counts for each of its windows that its own partition has not closed.
pub(super) fn sliding(events: &[Event], (length, every, grace): (i64, i64, i64), counts: bool) -> Vec<Event> {
    let mut windows: BTreeMap<(u32, i64), Vec<Event>> = BTreeMap::new();
    for event in events {
        let starts = (0..length / every).map(|earlier| (event.time / every - earlier) * every);
        for start in starts.filter(|start| start + length + grace > event.seen) {
            windows.entry((event.key, start)).or_default().push(*event);
        }
    }
    windows.iter().map(|((_, start), events)| window(events, *start, start + length, counts)).collect()
}

/// Sorts the events of a key, and returns those of each session.
fn in_sessions(events: &mut [Event], gap: i64) -> impl Iterator<Item = &[Event]> {
    events.sort_by_key(|event| event.time);
    events.chunk_by(move |earlier, later| later.time < earlier.time + gap)
}

pub(super) fn sessions(events: Vec<Event>, gap: i64, counts: bool) -> Vec<Event> {
    let result = |it: &[Event]| window(it, it[0].time, it[it.len() - 1].time + gap, counts);
    by_key(events).flat_map(|mut events| in_sessions(&mut events, gap).map(result).collect::<Vec<_>>()).collect()
}

/// Decides which events are late for sessions. It must get those of each partition in their order.
pub(super) struct LateForSessions {
    gap: i64,
    grace: i64,
    /// Whether the step is directly on one source. Only then does an old event count within an open session.
    is_on_source: bool,
    counted: BTreeMap<u32, Vec<Event>>,
    /// How many events have counted only for that reason.
    pub(super) saved: usize,
}

impl LateForSessions {
    pub(super) fn new(gap: i64, grace: i64, is_on_source: bool) -> Self {
        Self { gap, grace, is_on_source, counted: BTreeMap::new(), saved: 0 }
    }

    pub(super) fn is_late(&mut self, event: &Event) -> bool {
        let (earlier, open_for) = (self.counted.entry(event.key).or_default(), self.gap + self.grace);
        if event.time + open_for <= event.seen {
            let has_it = |it: &[Event]| it[0].time <= event.time && it[it.len() - 1].time + open_for > event.seen;
            if !self.is_on_source || !in_sessions(earlier, self.gap).any(has_it) {
                return true;
            }
            self.saved += 1;
        }
        earlier.push(*event);
        false
    }
}

pub(super) fn join(left: &Event, right: &[Event], (before, after): (i64, i64), is_left: bool) -> Vec<Event> {
    let partners = right.iter().filter(|it| it.key == left.key && (-before..=after).contains(&(it.time - left.time)));
    let mut results: Vec<_> =
        partners.map(|it| result(left.key, left.time.max(it.time), pair_with(left.value, Some(&it.value)))).collect();
    if is_left && results.is_empty() {
        results.push(result(left.key, left.time, pair_with(left.value, None)));
    }
    results
}

pub(super) fn detect(mut events: Vec<Event>, is_adjacent: [bool; 3], within: i64) -> Vec<Event> {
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
pub(super) fn process(events: &[Event], reminder: Reminder) -> Vec<Event> {
    let (key, mut results, mut state, mut due, mut seen) = (events[0].key, Vec::new(), None, None, 0);
    for event in events.iter().map(Some).chain([None]) {
        while let Some(time) = due.filter(|due: &i64| event.is_none_or(|event| *due <= event.seen) || *due < seen) {
            let (value, next) = reminder.decide(&mut state, time, None);
            results.push(Event { seen: time.max(seen), ..result(key, time, value) });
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
