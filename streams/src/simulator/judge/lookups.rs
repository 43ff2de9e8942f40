//! What a lookup finds: the table of all changes up to the record's time.

use super::steps::{LateForSessions, sessions, sliding, total};
use super::{Event, Judge};
use crate::simulator::numbers::{RIGHT, joined, pair_with};
use crate::simulator::program::{Asked, FEED_WINDOW, Feed, TABLE, Total};

/// All changes of a table with a store. Those from one partition are in their order.
struct History {
    changes: Vec<Event>,
    /// `None` if each change replaces the value.
    total: Option<Total>,
    time_to_live: Option<i64>,
}

/// Returns the first and the last `seen` of a key's changes since their last gap of the time to live.
fn last_span(changes: &[Event], time_to_live: i64) -> Option<(i64, i64)> {
    let mut times: Vec<_> = changes.iter().map(|change| change.seen).collect();
    times.sort_unstable();
    times.chunk_by(|earlier, later| later - earlier < time_to_live).next_back().map(|it| (it[0], it[it.len() - 1]))
}

impl History {
    fn value_at(&self, key: u32, time: i64) -> Option<u64> {
        let mut changes: Vec<_> = self.changes.iter().filter(|it| it.key == key && it.time <= time).copied().collect();
        if let Some(time_to_live) = self.time_to_live {
            let (first, _) = last_span(&changes, time_to_live).filter(|(_, last)| last + time_to_live > time)?;
            changes.retain(|it| it.seen >= first || self.total.is_none());
        }
        let mut values = changes.iter().map(|it| it.value);
        match self.total {
            Some(kind) => total(values, kind),
            None => values.next_back().filter(|value| *value != 0),
        }
    }
}

impl Judge<'_> {
    /// Returns the values that go into a total.
    fn feed(&mut self, feed: Feed) -> Vec<Event> {
        let mut events = self.source(if feed == Feed::Right { RIGHT } else { TABLE });
        match feed {
            Feed::Direct | Feed::Shuffled | Feed::Right => events,
            Feed::Rekeyed => self.rekeyed(events),
            Feed::Windowed => {
                let is_late = |it: &mut Event| (it.time / FEED_WINDOW + 1) * FEED_WINDOW <= it.seen;
                self.late += events.extract_if(.., is_late).count() as u64;
                sliding(&events, (FEED_WINDOW, FEED_WINDOW, 0), false)
            }
            Feed::Sessions => {
                let mut late_for_sessions = LateForSessions::new(FEED_WINDOW, 0, true);
                self.late += events.extract_if(.., |it| late_for_sessions.is_late(it)).count() as u64;
                sessions(events, FEED_WINDOW, false)
            }
        }
    }

    fn history(&mut self, of: Option<(Feed, Total)>) -> History {
        let changes = match of {
            Some((feed, _)) => self.feed(feed),
            None => self.changes(TABLE),
        };
        History { changes, total: of.map(|(_, total)| total), time_to_live: self.program.time_to_live }
    }

    pub(super) fn look_up(&mut self, events: &[Event], asked: Asked) -> Vec<Event> {
        let (table, partner) = match asked {
            Asked::Source => (self.history(None), None),
            Asked::Total(feed, total) => (self.history(Some((feed, total))), None),
            Asked::Joined(feed, total) => (self.history(None), Some(self.history(Some((feed, total))))),
        };
        let value_at = |key, time| match (table.value_at(key, time), &partner) {
            (value, None) => value,
            (left, Some(partner)) => {
                let right = partner.value_at(key, time);
                left.or(right).map(|_| joined(left.as_ref(), right.as_ref()))
            }
        };
        let (history, expires, tally) = (self.program.history, table.time_to_live.is_some(), &mut *self.tally);
        let result = |it: &Event| {
            let found = value_at(it.key, it.time.max(it.seen - history));
            let is_earlier = found.is_some() && !expires && found != value_at(it.key, i64::MAX);
            tally.add("lookup: an earlier value", usize::from(is_earlier));
            tally.add("lookup: values that expire", usize::from(found.is_some() && expires));
            tally.add("lookup: records older than the history", usize::from(it.time < it.seen - history));
            Event { value: pair_with(it.value, found.as_ref()), ..*it }
        };
        events.iter().map(result).collect()
    }
}
