//! Sums the periods of all brokers, in as much detail as a question needs.

use std::collections::{BTreeMap, HashMap, HashSet};

use bytes::Bytes;
use prost::{Enumeration, Message};

use crate::period::{Activity, DAY_MS, EndedRun, Ending, OTHER, Period, Row, Span};

/// Number of sums from which a new one loses its client id. From twice as many, it loses its user too.
const SUMS_MAX: usize = 20_000;

/// Which fields of the rows an answer tells apart. The others are empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
pub enum Detail {
    /// All but the topic's name, and only for the question's topics. A copier is called a reader.
    Clients = 0,
    /// The topic's id, the queue, and whether the topic has appeared or was used. Every use is called a write. The reads
    /// of copiers are left out.
    Topics = 1,
    /// The topic's name, the user and the activity, of the rows that have bytes.
    Users = 2,
    /// The topic's id, the activity, the side and the reason, of the rows that have bytes. Only this detail has the
    /// traffic between brokers. A period counts as a whole or not at all.
    Racks = 3,
}

/// What is to be summed. It travels between brokers.
#[derive(Clone, PartialEq, Message)]
pub struct Question {
    /// Rows whose latest use is earlier are left out.
    #[prost(int64, tag = "1")]
    pub from_ms: i64,
    /// The present time of the broker that asks.
    #[prost(int64, tag = "2")]
    pub now_ms: i64,
    /// A [`Detail`].
    #[prost(enumeration = "Detail", tag = "3")]
    pub detail: i32,
    /// The topics, for [`Detail::Clients`].
    #[prost(bytes = "bytes", repeated, tag = "4")]
    pub topic_ids: Vec<Bytes>,
    /// For some runs, the first period that the asking broker has from the run's own broker. That one and all later
    /// ones are left out, in case they were stored meanwhile.
    #[prost(message, repeated, tag = "5")]
    pub summed_from: Vec<Span>,
    /// For [`Detail::Users`]: a later `from_ms` for the topics with each prefix. The longest prefix decides.
    #[prost(btree_map = "string, int64", tag = "6")]
    pub prefixes_from_ms: BTreeMap<String, i64>,
}

impl Question {
    fn is_before_its_prefix(&self, row: &Row) -> bool {
        // Of the prefixes of one name, the longest is the last.
        let longest = self.prefixes_from_ms.iter().rfind(|(prefix, _)| row.topic.starts_with(prefix.as_str()));
        longest.is_some_and(|(_, from_ms)| row.last_ms < *from_ms)
    }

    /// Returns whether the period counts for [`Detail::Racks`].
    pub fn includes(&self, span: &Span) -> bool {
        span.to_ms > self.from_ms || span.ending() == Ending::Open
    }
}

/// The sums of some periods. They travel between brokers.
#[derive(Clone, PartialEq, Message)]
pub struct Figures {
    /// In no order.
    #[prost(message, repeated, tag = "1")]
    pub rows: Vec<Row>,
    /// The periods that were summed, sorted by broker, run and sequence.
    #[prost(message, repeated, tag = "2")]
    pub spans: Vec<Span>,
    /// The runs whose end those periods note.
    #[prost(message, repeated, tag = "3")]
    pub ended_runs: Vec<EndedRun>,
}

/// Sums that are being built.
#[derive(Debug)]
pub struct Summary {
    question: Question,
    topics: HashSet<Bytes>,
    sums: HashMap<Key, Sum>,
    spans: BTreeMap<(i32, u64, u64), Span>,
    ended_runs: Vec<EndedRun>,
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Key {
    topic_id: Bytes,
    topic: String,
    activity: i32,
    user: String,
    client_id: String,
    queue: String,
    side: i32,
    reason: String,
}

#[derive(Debug, Default)]
struct Sum {
    bytes: u64,
    day_bytes: u64,
    last_ms: i64,
}

impl Summary {
    /// Begins with no period.
    pub fn new(question: Question) -> Self {
        let topics = question.topic_ids.iter().cloned().collect();
        Self { question, topics, sums: HashMap::new(), spans: BTreeMap::new(), ended_runs: Vec::new() }
    }

    /// Adds a period, unless it was added before. A broker stores one twice if a confirmation is lost.
    pub fn add(&mut self, Period { span, rows, ended_runs }: Period) {
        let includes =
            |first: &Span| (first.broker, first.run) == (span.broker, span.run) && first.sequence <= span.sequence;
        if self.question.summed_from.iter().any(includes) || !self.note(span) {
            return;
        }
        self.ended_runs.extend(ended_runs);
        let day_from_ms = self.question.now_ms.saturating_sub(DAY_MS);
        for row in rows {
            if let Some(row) = self.reduced(row, &span) {
                self.sum(Row { day_bytes: if row.last_ms >= day_from_ms { row.bytes } else { 0 }, ..row });
            }
        }
    }

    /// Adds another broker's sums of other periods, for the same question.
    pub fn merge(&mut self, Figures { rows, spans, ended_runs }: Figures) {
        self.ended_runs.extend(ended_runs);
        for span in spans {
            self.note(span);
        }
        rows.into_iter().for_each(|row| self.sum(row));
    }

    /// Returns the sums.
    pub fn finish(self) -> Figures {
        let row = |(key, Sum { bytes, day_bytes, last_ms })| {
            let Key { topic_id, topic, activity, user, client_id, queue, side, reason } = key;
            Row { topic_id, topic, activity, user, client_id, queue, bytes, last_ms, day_bytes, side, reason }
        };
        Figures {
            rows: self.sums.into_iter().map(row).collect(),
            spans: self.spans.into_values().collect(),
            ended_runs: self.ended_runs,
        }
    }

    /// Returns whether the span is new.
    fn note(&mut self, span: Span) -> bool {
        self.spans.insert((span.broker, span.run, span.sequence), span).is_none()
    }

    /// Returns what the question needs of `row`.
    fn reduced(&self, row: Row, span: &Span) -> Option<Row> {
        let (none, last_ms, side) = (Row::default(), row.last_ms, row.side);
        let row = Row { side: none.side, ..row };
        match self.question.detail() {
            Detail::Racks => (row.bytes > 0 && self.question.includes(span)).then(|| {
                let Row { topic_id, activity, reason, bytes, .. } = row;
                Row { topic_id: Bytes::copy_from_slice(&topic_id), activity, side, reason, bytes, ..none }
            }),
            _ if last_ms < self.question.from_ms || row.activity().is_between_brokers() => None,
            // The id is that of the question, because a part of a decoded record would keep all of it in memory.
            Detail::Clients => {
                let activity = if row.activity() == Activity::Copies { Activity::Reads.into() } else { row.activity };
                Some(Row { topic_id: self.topics.get(&row.topic_id)?.clone(), topic: none.topic, activity, ..row })
            }
            Detail::Topics if row.activity() == Activity::Copies => None,
            Detail::Topics => {
                let activity = if row.activity() == Activity::Appears { Activity::Appears } else { Activity::Writes };
                Some(Row {
                    topic_id: Bytes::copy_from_slice(&row.topic_id),
                    activity: activity.into(),
                    queue: row.queue,
                    last_ms,
                    ..none
                })
            }
            Detail::Users if row.bytes == 0 || self.question.is_before_its_prefix(&row) => None,
            Detail::Users => Some(Row { topic_id: none.topic_id, client_id: none.client_id, queue: none.queue, ..row }),
        }
    }

    fn sum(&mut self, row: Row) {
        let Row { topic_id, topic, activity, user, client_id, queue, bytes, last_ms, day_bytes, side, reason } = row;
        let mut key = Key { topic_id, topic, activity, user, client_id, queue, side, reason };
        if self.question.detail() == Detail::Clients && self.lacks_room(&key, SUMS_MAX) {
            key.client_id = OTHER.to_owned();
        }
        if !key.user.is_empty() && self.lacks_room(&key, 2 * SUMS_MAX) {
            (key.user, key.queue) = (OTHER.to_owned(), String::new());
        }
        let sum = self.sums.entry(key).or_default();
        sum.bytes = sum.bytes.saturating_add(bytes);
        sum.day_bytes = sum.day_bytes.saturating_add(day_bytes);
        sum.last_ms = sum.last_ms.max(last_ms);
    }

    fn lacks_room(&self, key: &Key, sums_max: usize) -> bool {
        self.sums.len() >= sums_max && !self.sums.contains_key(key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Side;

    const NOW: i64 = 10 * DAY_MS;

    fn summary(detail: Detail, summed_from: &[Span]) -> Summary {
        let (topic_ids, summed_from) = (vec![Bytes::from_static(b"new")], summed_from.to_vec());
        let question = Question { topic_ids, summed_from, ..Question::default() };
        Summary::new(Question { from_ms: NOW - 7 * DAY_MS, now_ms: NOW, detail: detail.into(), ..question })
    }

    /// Returns a row of a topic with the name `orders`.
    fn row(topic_id: &'static str, client_id: &str, bytes: u64, days_ago: i64) -> Row {
        let (topic, user, client_id) = ("orders".to_owned(), "ann".to_owned(), client_id.to_owned());
        let last_ms = NOW - days_ago * DAY_MS;
        Row { topic_id: topic_id.into(), topic, user, client_id, bytes, last_ms, ..Row::default() }
    }

    fn period(sequence: u64, rows: Vec<Row>) -> Period {
        Period { span: Span { sequence, ..Span::default() }, rows, ended_runs: Vec::new() }
    }

    #[test]
    fn clients_are_summed_in_the_window_and_not_inherited_from_a_namesake() {
        let mut summary = summary(Detail::Clients, &[]);
        summary.add(period(0, vec![row("new", "app", 1, 8), row("old", "gone", 2, 3)]));
        summary.add(period(1, vec![row("new", "app", 4, 3)]));
        summary.add(period(2, vec![row("new", "app", 8, 0)]));
        assert_eq!(summary.finish().rows, [Row { topic: String::new(), day_bytes: 8, ..row("new", "app", 12, 0) }]);
    }

    #[test]
    fn period_counts_once_if_it_is_stored_twice_or_during_the_question() {
        let mut recent = summary(Detail::Users, &[]);
        recent.add(period(1, vec![row("new", "app", 2, 0)]));
        let recent = recent.finish();
        let mut stored = summary(Detail::Users, &recent.spans);
        for (sequence, bytes) in [(0, 1), (0, 1), (1, 2), (2, 4)] {
            stored.add(period(sequence, vec![row("old", "other app", bytes, 0)]));
        }
        let mut both = summary(Detail::Users, &[]);
        both.merge(recent);
        both.merge(stored.finish());
        let Figures { rows, spans, .. } = both.finish();
        assert_eq!((rows, spans.len()), (vec![Row { day_bytes: 3, ..row("", "", 3, 0) }], 2));
    }

    #[test]
    fn copier_is_no_use_but_the_rest_of_a_full_table_is() {
        let mut summary = summary(Detail::Topics, &[]);
        let copied = Row { activity: Activity::Copies.into(), ..row("copied", "copier", 9, 0) };
        summary.add(period(0, vec![copied, row("crowded", OTHER, 0, 1)]));
        assert_eq!(Vec::from_iter(summary.finish().rows.into_iter().map(|row| row.topic_id)), ["crowded"]);
    }

    #[test]
    fn only_racks_tell_sides_apart_and_have_the_traffic_between_brokers() {
        let far = Row { side: Side::OtherRack.into(), ..row("new", "app", 2, 0) };
        let copied = Row { activity: Activity::Replicates.into(), ..row("new", "", 4, 0) };
        let bytes = |detail| {
            let (mut summary, mut period) =
                (summary(detail, &[]), period(0, vec![row("new", "app", 1, 0), far.clone(), copied.clone()]));
            period.span.to_ms = NOW;
            summary.add(period);
            let mut bytes = Vec::from_iter(summary.finish().rows.iter().map(|row| row.bytes));
            bytes.sort_unstable();
            bytes
        };
        assert_eq!([Detail::Clients, Detail::Users, Detail::Racks].map(bytes), [vec![3], vec![3], vec![1, 2, 4]]);
        let mut summary = summary(Detail::Topics, &[]);
        summary.add(period(0, vec![copied]));
        assert!(summary.finish().rows.is_empty(), "replication is no use");
    }

    #[test]
    fn racks_count_all_of_the_period_in_which_the_window_begins() {
        let mut summary = summary(Detail::Racks, &[]);
        for (sequence, days_ago, bytes) in [(0, 7, 1), (1, 6, 2), (2, 0, 4)] {
            let mut period = period(sequence, vec![row("new", "app", bytes, 8)]);
            period.span.to_ms = NOW - days_ago * DAY_MS;
            summary.add(period);
        }
        assert_eq!(Vec::from_iter(summary.finish().rows.iter().map(|row| row.bytes)), [6]);
    }

    #[test]
    fn sums_are_bounded_and_lose_no_bytes() {
        let mut summary = summary(Detail::Clients, &[]);
        let of_user = |user: usize| Row { user: user.to_string(), ..row("new", "app", 1, 0) };
        summary.add(period(0, (0..3 * SUMS_MAX).map(of_user).collect()));
        let rows = summary.finish().rows;
        assert_eq!(rows.len(), 2 * SUMS_MAX + 1);
        assert_eq!(rows.iter().map(|row| row.bytes).sum::<u64>(), 3 * SUMS_MAX as u64);
    }
}
