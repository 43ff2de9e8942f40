//! The whole history of a broker: its own series, those of its topics, groups and queues, and its starts.

use std::sync::Arc;

use flowstone_protocol::pb;

use super::layout::{BROKER, GROUP, QUEUE, Resolution, TICK_MS, TOPIC, Tick, Values};
use super::shelf::Shelf;

/// Maximum number of the broker's starts that are kept. The oldest go first.
pub(crate) const STARTS_MAX: usize = 256;
/// Number of ticks by which the clock may go back. Samples are skipped meanwhile. A larger step clears the history.
const CLOCK_BACK_MAX: Tick = 60;

/// What a broker has measured in one tick.
#[derive(Debug, Default)]
pub(crate) struct Sample {
    pub(crate) broker: Values,
    pub(crate) topics: Vec<(Arc<str>, Values)>,
    pub(crate) groups: Vec<(Arc<str>, Values)>,
    pub(crate) queues: Vec<(Arc<str>, Values)>,
}

#[derive(Debug)]
pub(crate) struct Store {
    /// Tick of the latest sample.
    pub(crate) tick: Tick,
    /// Times at which the broker started, in milliseconds since 1970, oldest first.
    pub(crate) starts: Vec<i64>,
    /// The shelves of the broker itself, which has the empty name, of topics, of groups, and of queues.
    pub(crate) shelves: [Shelf; 4],
}

impl Store {
    /// Creates an empty history that takes at most `bytes_max` bytes. Topics and groups get equal shares, and
    /// queues a quarter of such a share.
    pub(crate) fn new(bytes_max: usize) -> Self {
        let own = Shelf::bytes_for_one(&BROKER).min(bytes_max);
        let share = (bytes_max - own) / 9 * 4;
        let shelves = [
            Shelf::new(&BROKER, own),
            Shelf::new(&TOPIC, share),
            Shelf::new(&GROUP, share),
            Shelf::new(&QUEUE, share / 4),
        ];
        Self { tick: 0, starts: Vec::new(), shelves }
    }

    pub(crate) fn note_start(&mut self, at_ms: i64) {
        self.starts.push(at_ms);
        self.starts.drain(..self.starts.len().saturating_sub(STARTS_MAX));
    }

    pub(crate) fn record(&mut self, tick: Tick, sample: &Sample) {
        if tick < self.tick - CLOCK_BACK_MAX {
            self.shelves.iter_mut().for_each(|shelf| shelf.entries.clear());
        } else if tick <= self.tick {
            return;
        }
        self.tick = tick;
        let [broker, topics, groups, queues] = &mut self.shelves;
        broker.record(tick, &[("".into(), sample.broker)]);
        topics.record(tick, &sample.topics);
        groups.record(tick, &sample.groups);
        queues.record(tick, &sample.queues);
    }

    /// Forgets the topics for whose name `exists` returns false.
    pub(crate) fn retain_topics(&mut self, exists: impl Fn(&str) -> bool) {
        self.shelves[1].entries.retain(|name, _| exists(name));
    }

    /// Forgets the queues for whose name `exists` returns false.
    pub(crate) fn retain_queues(&mut self, exists: impl Fn(&str) -> bool) {
        self.shelves[3].entries.retain(|name, _| exists(name));
    }

    /// Returns the items `names`, or all items if that is empty. `now` is the last tick that is over.
    pub(crate) fn read(
        &self,
        scope: pb::HistoryScope,
        span: pb::HistorySpan,
        names: &[String],
        now: Tick,
    ) -> pb::ReadHistoryResponse {
        // The sample of a tick is taken just after its end.
        let now = if self.tick == now - 1 { self.tick } else { now };
        let (shelf, starts) = match scope {
            pb::HistoryScope::Unspecified | pb::HistoryScope::Broker => (&self.shelves[0], &self.starts[..]),
            pb::HistoryScope::Topics => (&self.shelves[1], &[][..]),
            pb::HistoryScope::Groups => (&self.shelves[2], &[][..]),
            pb::HistoryScope::Queues => (&self.shelves[3], &[][..]),
        };
        let span = match span {
            pb::HistorySpan::Unspecified | pb::HistorySpan::Latest => None,
            pb::HistorySpan::Hour => Some(0),
            pb::HistorySpan::Day => Some(1),
        };
        let item = |name: &str| {
            let points = span.map_or_else(|| shelf.latest(name, now), |span| shelf.span(name, span, now))?;
            let dropped_until_ms = points.dropped_until * TICK_MS;
            Some(pb::HistoryItem { name: name.to_owned(), values: points.values, dropped_until_ms })
        };
        let items = match names {
            [] => shelf.entries.keys().filter_map(|name| item(name)).collect(),
            _ => names.iter().filter_map(|name| item(name)).collect(),
        };
        let resolution = span.map_or(Resolution::LATEST, |span| shelf.layout.spans[span]);
        let step_ms = resolution.ticks_per_point * TICK_MS;
        let first_ms = resolution.first_point(now) * step_ms;
        let series = shelf.layout.series.iter();
        pb::ReadHistoryResponse {
            first_ms,
            step_ms: step_ms as u32,
            points: resolution.points as u32,
            series: series.map(|it| pb::HistorySeries { name: it.name.to_owned(), is_rate: it.is_rate }).collect(),
            items,
            starts_ms: starts.iter().copied().filter(|start| *start >= first_ms).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Tick = 10_000_000;

    fn record(store: &mut Store, tick: Tick, value: f32) {
        store.record(START + tick, &Sample { broker: [value; 6], ..Sample::default() });
    }

    /// Returns the last tick of the broker's hour, and the hour's last three points as text.
    fn hour(store: &Store, now: Tick) -> (Tick, String) {
        let read = store.read(pb::HistoryScope::Broker, pb::HistorySpan::Hour, &[], START + now);
        (read.first_ms / TICK_MS + 719 - START, format!("{:?}", &read.items[0].values[717..720]))
    }

    #[test]
    fn span_ends_with_the_latest_sample_unless_samples_have_stopped() {
        let mut store = Store::new(1 << 20);
        record(&mut store, 0, 1.0);
        assert_eq!(hour(&store, 1), (0, "[NaN, NaN, 1.0]".to_owned()));
        assert_eq!(hour(&store, 2), (2, "[1.0, NaN, NaN]".to_owned()));
    }

    #[test]
    fn clock_that_goes_back_is_awaited_briefly_and_otherwise_followed() {
        let mut store = Store::new(1 << 20);
        for (tick, value) in [(0, 1.0), (1, 2.0), (0, 9.0), (1, 9.0), (2, 3.0)] {
            record(&mut store, tick, value);
        }
        assert_eq!(hour(&store, 2).1, "[1.0, 2.0, 3.0]");
        record(&mut store, -100, 4.0);
        assert_eq!(hour(&store, -100).1, "[NaN, NaN, 4.0]");
    }
}
