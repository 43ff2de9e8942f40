//! The histories of all items of one kind, such as topics, within a budget of memory.
//!
//! Every item has a small entry with its latest sample. Only busy items have rings. If the budget does not suffice for
//! all of them, the busiest have.

use std::collections::HashMap;
use std::sync::Arc;

use super::layout::{DAY_TICKS, Layout, Resolution, Tick, Values};
use super::ring::Ring;

/// Memory of an entry without its name and rings. A hash table may have twice as many places as entries.
const ENTRY_BYTES: usize = 2 * size_of::<(Arc<str>, Entry)>() + 16;
/// Factor by which an item's weight shrinks in each tick. The weight is halved in about an hour.
const WEIGHT_DECAY: f32 = 0.999;
/// How many times heavier an item must be to take another's rings. Two similar items would otherwise take turns.
const TAKEOVER_FACTOR: f32 = 2.0;
/// Number of ticks without a sample that do not end an item's run of zeros. A late sample must not erase a day of them.
const SKIPPED_TICKS_MAX: Tick = 2;

/// What is known of one item.
#[derive(Debug)]
pub(crate) struct Entry {
    /// Tick of the latest sample.
    pub(crate) seen: Tick,
    latest: Values,
    /// First tick of the run of samples, up to `seen`, whose values are all 0.
    idle_since: Tick,
    /// Tick before which values were measured but not kept; 0 for none.
    pub(crate) dropped_until: Tick,
    /// How busy the item has been recently.
    pub(crate) weight: f32,
    /// Rings of the hour and of the day.
    pub(crate) rings: Option<Box<[Ring; 2]>>,
}

impl Entry {
    /// Creates an entry that has no values up to the tick `seen`.
    pub(crate) fn new(seen: Tick) -> Self {
        Self { seen, latest: [f32::NAN; 6], idle_since: seen + 1, dropped_until: 0, weight: 0.0, rings: None }
    }

    /// Gives the entry rings whose newest points contain the tick `newest`.
    pub(crate) fn add_rings(&mut self, layout: &Layout, newest: Tick) -> &mut [Ring; 2] {
        let mut rings = layout.spans.map(|resolution| Ring::new(layout.series, resolution, newest));
        if self.idle_since <= newest {
            rings.iter_mut().for_each(|ring| ring.fill_idle(self.idle_since));
        }
        self.rings.insert(Box::new(rings))
    }

    fn drop_rings(&mut self) {
        self.rings = None;
        self.dropped_until = self.idle_since;
    }
}

/// The values of one item in a span of time.
#[derive(Debug)]
pub(crate) struct Points {
    /// All points of one series after the other.
    pub(crate) values: Vec<f32>,
    pub(crate) dropped_until: Tick,
}

/// The entries of all items of one [`Layout`], by name.
#[derive(Debug)]
pub(crate) struct Shelf {
    pub(crate) layout: &'static Layout,
    pub(crate) entries: HashMap<Arc<str>, Entry>,
    bytes_max: usize,
}

impl Shelf {
    pub(crate) fn new(layout: &'static Layout, bytes_max: usize) -> Self {
        Self { layout, entries: HashMap::new(), bytes_max }
    }

    /// Returns the budget with which a shelf keeps everything of one item without a name.
    pub(crate) const fn bytes_for_one(layout: &Layout) -> usize {
        ENTRY_BYTES + size_of::<[Ring; 2]>() + layout.ring_bytes()
    }

    /// Records the samples of `tick`, which must be later than all earlier ones. Items without a sample get a gap.
    pub(crate) fn record(&mut self, tick: Tick, samples: &[(Arc<str>, Values)]) {
        self.entries.retain(|_, entry| tick - entry.seen < DAY_TICKS);
        self.add_entries(tick, samples);
        self.entries.values_mut().for_each(|entry| entry.weight *= WEIGHT_DECAY);
        let layout = self.layout;
        for (name, values) in samples {
            let Some(entry) = self.entries.get_mut(name) else { continue };
            if tick - entry.seen - 1 > SKIPPED_TICKS_MAX {
                entry.idle_since = tick;
            }
            (entry.seen, entry.latest) = (tick, *values);
            if is_busy(layout, values) {
                let rates = layout.series.iter().zip(values).filter(|(series, _)| series.is_rate);
                entry.weight += rates.map(|(_, value)| value.max(0.0)).sum::<f32>() + 1.0;
            } else if tick - entry.idle_since >= DAY_TICKS {
                entry.rings = None;
            }
        }
        self.assign_rings(tick);
        for entry in self.entries.values_mut().filter(|entry| entry.seen == tick) {
            let is_busy = is_busy(layout, &entry.latest);
            if is_busy || entry.latest.iter().any(|value| value.is_nan()) {
                entry.idle_since = tick + 1;
            }
            match &mut entry.rings {
                Some(rings) => rings.iter_mut().for_each(|ring| ring.record(tick, &entry.latest)),
                None if is_busy => entry.dropped_until = tick + 1,
                None => {}
            }
        }
    }

    /// Adds entries for new items, while all entries take at most three quarters of the budget. Busy items come first.
    fn add_entries(&mut self, tick: Tick, samples: &[(Arc<str>, Values)]) {
        let (layout, bytes_max) = (self.layout, self.bytes_max / 4 * 3);
        let new = samples.iter().filter(|(name, _)| !self.entries.contains_key(name));
        let (busy, idle): (Vec<_>, Vec<_>) = new.partition(|(_, values)| is_busy(layout, values));
        if self.entry_bytes() + busy.iter().map(|(name, _)| ENTRY_BYTES + name.len()).sum::<usize>() > bytes_max {
            self.entries.retain(|_, entry| entry.rings.is_some() || entry.weight >= 1.0);
        }
        let mut bytes = self.entry_bytes();
        for (name, _) in busy.into_iter().chain(idle) {
            bytes += ENTRY_BYTES + name.len();
            if bytes > bytes_max {
                break;
            }
            self.entries.insert(Arc::clone(name), Entry::new(tick - 1));
        }
        if self.entries.capacity() > 2 * self.entries.len() {
            self.entries.shrink_to_fit();
        }
    }

    /// Gives rings to the heaviest items that have some or are busy at `tick`, and takes them from the others.
    fn assign_rings(&mut self, tick: Tick) {
        let layout = self.layout;
        let rings_max = self.bytes_max.saturating_sub(self.entry_bytes()) / (Self::bytes_for_one(layout) - ENTRY_BYTES);
        let wants = |entry: &&mut Entry| entry.rings.is_some() || entry.seen == tick && is_busy(layout, &entry.latest);
        let mut claims: Vec<&mut Entry> = self.entries.values_mut().filter(wants).collect();
        if claims.len() > rings_max {
            let claim = |entry: &Entry| entry.weight * if entry.rings.is_some() { TAKEOVER_FACTOR } else { 1.0 };
            claims.select_nth_unstable_by(rings_max, |a, b| claim(b).total_cmp(&claim(a)));
            claims.drain(rings_max..).filter(|entry| entry.rings.is_some()).for_each(Entry::drop_rings);
        }
        for entry in claims.into_iter().filter(|entry| entry.rings.is_none()) {
            entry.add_rings(layout, tick - 1);
        }
    }

    fn entry_bytes(&self) -> usize {
        self.entries.keys().map(|name| ENTRY_BYTES + name.len()).sum()
    }

    /// Returns an item's sample of the tick `now`; `None` if it has none.
    pub(crate) fn latest(&self, name: &str, now: Tick) -> Option<Points> {
        let entry = self.entries.get(name).filter(|entry| entry.seen == now)?;
        Some(Points { values: entry.latest[..self.layout.series.len()].to_vec(), dropped_until: 0 })
    }

    /// Returns an item's points in the span number `span` of the layout, up to the tick `now`.
    pub(crate) fn span(&self, name: &str, span: usize, now: Tick) -> Option<Points> {
        let entry = self.entries.get(name)?;
        let values = match &entry.rings {
            Some(rings) => rings[span].read(now),
            None => idle_points(entry, self.layout.spans[span], now).repeat(self.layout.series.len()),
        };
        Some(Points { values, dropped_until: entry.dropped_until })
    }
}

fn is_busy(layout: &Layout, values: &Values) -> bool {
    !layout.may_idle || values.iter().any(|value| *value > 0.0)
}

/// Returns one series of an item without rings: 0 during its run of zeros, and gaps otherwise.
fn idle_points(entry: &Entry, resolution: Resolution, now: Tick) -> Vec<f32> {
    let idle = resolution.point_of(entry.idle_since)..=resolution.point_of(entry.seen);
    let value = |point| if entry.idle_since <= entry.seen && idle.contains(&point) { 0.0 } else { f32::NAN };
    (resolution.first_point(now)..=resolution.point_of(now)).map(value).collect()
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;
    use crate::layout::TOPIC;

    /// A tick at which the points of all resolutions begin.
    const START: Tick = 1_000 * DAY_TICKS;

    fn record(shelf: &mut Shelf, ticks: Range<Tick>, rates: &[(&str, f32)]) {
        let samples: Vec<_> =
            rates.iter().map(|(name, rate)| ((*name).into(), [*rate, 0.0, 0.0, 0.0, 0.0, 0.0])).collect();
        ticks.for_each(|tick| shelf.record(START + tick, &samples));
    }

    /// Returns the last four points of the hour's first series, as text.
    fn last_points(shelf: &Shelf, name: &str, now: Tick) -> String {
        format!("{:?}", &shelf.span(name, 0, START + now).expect("an entry").values[116..120])
    }

    fn with_rings(shelf: &Shelf) -> Vec<&str> {
        let mut names: Vec<&str> = shelf.entries.iter().filter(|it| it.1.rings.is_some()).map(|it| &**it.0).collect();
        names.sort_unstable();
        names
    }

    #[test]
    fn idle_item_has_zeros_without_rings_and_keeps_them_once_busy() {
        let mut shelf = Shelf::new(&TOPIC, 1 << 20);
        record(&mut shelf, 0..12, &[("a", 0.0)]);
        assert_eq!((last_points(&shelf, "a", 11).as_str(), with_rings(&shelf)), ("[NaN, NaN, 0.0, 0.0]", vec![]));
        record(&mut shelf, 12..15, &[("a", 6.0)]);
        assert_eq!(last_points(&shelf, "a", 14), "[NaN, 0.0, 0.0, 6.0]");
        record(&mut shelf, 15..16 + DAY_TICKS, &[("a", 0.0)]);
        assert_eq!(
            (last_points(&shelf, "a", 15 + DAY_TICKS).as_str(), with_rings(&shelf)),
            ("[0.0, 0.0, 0.0, 0.0]", vec![])
        );
    }

    #[test]
    fn time_without_samples_is_a_gap() {
        let mut shelf = Shelf::new(&TOPIC, 1 << 20);
        let samples = [("idle", 0.0), ("busy", 6.0)];
        record(&mut shelf, 0..6, &samples);
        record(&mut shelf, 6..18, &[]);
        assert!(shelf.latest("busy", START + 17).is_none());
        record(&mut shelf, 18..24, &samples);
        assert_eq!(last_points(&shelf, "busy", 23), "[6.0, NaN, NaN, 6.0]");
        assert_eq!(last_points(&shelf, "idle", 23), "[NaN, NaN, NaN, 0.0]");
        shelf.record(START + 23 + DAY_TICKS, &[]);
        assert!(shelf.entries.is_empty(), "nothing is kept for more than a day");
    }

    #[test]
    fn busiest_items_get_the_rings_and_the_others_say_what_is_dropped() {
        let mut shelf = Shelf::new(&TOPIC, 2 * Shelf::bytes_for_one(&TOPIC) + 1_000);
        record(&mut shelf, 0..6, &[("a", 60.0), ("b", 600.0), ("c", 6.0)]);
        assert_eq!(with_rings(&shelf), ["a", "b"]);
        record(&mut shelf, 6..12, &[("a", 60.0), ("b", 600.0), ("c", 150.0)]);
        assert_eq!(with_rings(&shelf), ["a", "b"], "c is not much busier than a");
        assert_eq!(shelf.latest("c", START + 11).expect("a sample").values[0], 150.0);
        record(&mut shelf, 12..18, &[("a", 60.0), ("b", 600.0), ("c", 6_000.0)]);
        assert_eq!(with_rings(&shelf), ["b", "c"]);
        let dropped = ["a", "b", "c"].map(|name| shelf.span(name, 0, START + 17).expect("an entry").dropped_until);
        assert_eq!(dropped, [START + 18, 0, START + 12]);
    }

    #[test]
    fn any_number_of_items_stays_within_the_budget_and_busy_ones_displace_idle_ones() {
        let mut shelf = Shelf::new(&TOPIC, 100_000);
        let names: Vec<String> = (0..5_000).map(|number| format!("topic-{number}")).collect();
        for (tick, rate) in [(0, 0.0), (1, 1.0), (2, 1.0)] {
            let samples: Vec<_> = names.iter().rev().skip(1_000 * tick).map(|name| (name.as_str(), rate)).collect();
            record(&mut shelf, tick as Tick..tick as Tick + 1, &samples);
            let rings = with_rings(&shelf).len();
            assert!(shelf.entry_bytes() + rings * TOPIC.ring_bytes() <= 100_000);
            assert_eq!(rings > 0, rate > 0.0);
        }
    }
}
