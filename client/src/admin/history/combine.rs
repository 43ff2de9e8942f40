//! Puts the histories of several brokers on one time axis, and adds them up.

use std::collections::{BTreeMap, BTreeSet};

use flowstone_protocol::pb;

use super::{BrokerStart, History, HistoryItem, HistoryOf};

/// An item while the brokers' values are added to it.
#[derive(Default)]
struct Sum<'a> {
    series: BTreeMap<&'a str, Vec<Option<f32>>>,
    /// Time before which one of the brokers has dropped its share.
    dropped_until_ms: i64,
    /// The points at which a broker was down, or did not know the lag of its groups.
    lacks_lag: BTreeSet<i64>,
}

impl Sum<'_> {
    /// Makes gaps where the lag seems to fall, or to be 0, while a broker's share is unknown. A rise is true without it.
    fn hide_unproved_lag(&mut self, lacks_broker: bool) {
        for (_, totals) in self.series.iter_mut().filter(|(name, _)| matches!(**name, "lag" | "lag_seconds")) {
            let mut last_complete = 0.0_f32;
            for (point, total) in (0_i64..).zip(totals) {
                if lacks_broker || self.lacks_lag.contains(&point) {
                    *total = total.filter(|total| *total > last_complete);
                } else {
                    last_complete = total.unwrap_or(last_complete);
                }
            }
        }
    }
}

/// Combines the answers of the brokers, which `answers` has by their ids. `missing` names the other brokers.
pub(super) fn combine(
    of: &HistoryOf,
    answers: &BTreeMap<i32, pb::ReadHistoryResponse>,
    missing: Vec<String>,
) -> History {
    let Some(axis) = axis(answers) else { return History { missing, ..History::default() } };
    let (step, points) = (i64::from(axis.step_ms), axis.points as usize);
    // The number in the key sorts brokers by id.
    let mut sums: BTreeMap<(i32, &str), Sum<'_>> = BTreeMap::new();
    let mut starts = Vec::new();
    for (&broker, answer) in answers.iter().filter(|(_, it)| (it.step_ms, it.points) == (axis.step_ms, axis.points)) {
        // The latest samples belong together even if the brokers' clocks differ.
        let shift = if points == 1 { 0 } else { answer.first_ms.saturating_sub(axis.first_ms) / step };
        for item in &answer.items {
            let sum = sums.entry((if *of == HistoryOf::Brokers { broker } else { 0 }, &item.name)).or_default();
            sum.dropped_until_ms = sum.dropped_until_ms.max(item.dropped_until_ms);
            for (series, values) in answer.series.iter().zip(item.values.chunks(points)) {
                let totals = sum.series.entry(&series.name).or_insert_with(|| vec![None; points]);
                add(totals, values, shift, series.is_rate);
                if *of == HistoryOf::Cluster && series.name == "lag_seconds" {
                    // Before its first value, the broker may not have existed.
                    let since_first = (0..).zip(values).skip_while(|(_, value)| value.is_nan());
                    let gaps = since_first.filter(|(_, value)| value.is_nan());
                    sum.lacks_lag.extend(gaps.map(|(point, _)| shift.saturating_add(point)));
                }
            }
        }
        starts.extend(answer.starts_ms.iter().map(|&at| BrokerStart { broker, at }));
    }
    if matches!(of, HistoryOf::Cluster | HistoryOf::Queues(_)) {
        sums.values_mut().for_each(|sum| sum.hide_unproved_lag(!missing.is_empty()));
    }
    starts.sort_unstable_by_key(|start| (start.at, start.broker));
    let item = |((broker, name), sum): ((i32, &str), Sum<'_>)| {
        let name = match of {
            HistoryOf::Cluster => "cluster".to_owned(),
            HistoryOf::Brokers => broker.to_string(),
            HistoryOf::Topics(_) | HistoryOf::Groups(_) | HistoryOf::Queues(_) => name.to_owned(),
        };
        let is_kept = |point: i64| axis.first_ms.saturating_add(point * step) >= sum.dropped_until_ms;
        let series = sum.series.iter().map(|(name, totals)| {
            let kept = (0..).zip(totals).map(|(point, total)| total.filter(|_| is_kept(point)).map(widened));
            ((*name).to_owned(), kept.collect())
        });
        HistoryItem { name, series: series.collect() }
    };
    let items = sums.into_iter().map(item).collect();
    History { first_ms: axis.first_ms, step_ms: axis.step_ms, points: axis.points, items, starts, missing }
}

/// Returns the answer whose time axis is used for all. It is the median one, so one wrong clock does not move the axis.
fn axis(answers: &BTreeMap<i32, pb::ReadHistoryResponse>) -> Option<&pb::ReadHistoryResponse> {
    let mut sorted: Vec<_> = answers.values().filter(|answer| answer.step_ms > 0 && answer.points > 0).collect();
    sorted.sort_unstable_by_key(|answer| answer.first_ms);
    let median = *sorted.get(sorted.len().saturating_sub(1) / 2)?;
    // A broker may be about to take the sample that the others have just taken. Their last point would lack its share.
    let previous = median.first_ms.saturating_sub(median.step_ms.into());
    Some(sorted.into_iter().find(|answer| answer.first_ms == previous).unwrap_or(median))
}

/// Adds a broker's `values` to `totals`. The first value belongs to the total number `shift`.
fn add(totals: &mut [Option<f32>], values: &[f32], shift: i64, is_rate: bool) {
    for (point, &value) in (0..).zip(values).filter(|(_, value)| value.is_finite()) {
        let Some(total) = usize::try_from(shift.saturating_add(point)).ok().and_then(|at| totals.get_mut(at)) else {
            continue;
        };
        *total = Some(total.map_or(value, |total| if is_rate { total + value } else { total.max(value) }));
    }
}

/// Converts `value` without the digits that 32 bits do not have, so that 0.1 does not become 0.10000000149.
fn widened(value: f32) -> f64 {
    (f64::from(value) * 1e6).round() / 1e6
}

#[cfg(test)]
mod tests {
    use super::*;

    const GAP: f32 = f32::NAN;

    /// Builds an answer with the same three points in the rate `bytes` and in the level `lag`.
    fn answer(first_ms: i64, values: [f32; 3], dropped_until_ms: i64) -> pb::ReadHistoryResponse {
        let series =
            [("bytes", true), ("lag", false)].map(|(name, is_rate)| pb::HistorySeries { name: name.into(), is_rate });
        let items = vec![pb::HistoryItem { name: String::new(), values: values.repeat(2), dropped_until_ms }];
        pb::ReadHistoryResponse {
            first_ms,
            step_ms: 10,
            points: 3,
            series: series.into(),
            items,
            starts_ms: Vec::new(),
        }
    }

    fn cluster<const N: usize>(answers: [pb::ReadHistoryResponse; N]) -> (i64, Vec<Option<f64>>, Vec<Option<f64>>) {
        let history = combine(&HistoryOf::Cluster, &(1..).zip(answers).collect(), Vec::new());
        let series = &history.items[0].series;
        (history.first_ms, series["bytes"].clone(), series["lag"].clone())
    }

    #[test]
    fn rates_add_up_and_a_gap_needs_all_brokers() {
        let combined = cluster([answer(100, [1.0, GAP, GAP], 0), answer(100, [2.0, 0.1, GAP], 0)]);
        assert_eq!(combined, (100, vec![Some(3.0), Some(0.1), None], vec![Some(2.0), Some(0.1), None]));
    }

    #[test]
    fn axis_waits_for_a_late_sample_and_ignores_a_wrong_clock() {
        let at = |first_ms| answer(first_ms, [1.0, 2.0, 3.0], 0);
        let (first_ms, bytes, _) = cluster([at(110), at(100), at(110), at(i64::MAX), at(i64::MIN)]);
        assert_eq!((first_ms, bytes), (100, vec![Some(1.0), Some(4.0), Some(7.0)]));
    }

    #[test]
    fn share_that_a_broker_has_dropped_makes_a_gap() {
        let (_, bytes, _) = cluster([answer(100, [1.0; 3], 0), answer(100, [GAP, 1.0, 5.0], 115)]);
        assert_eq!(bytes, [None, None, Some(6.0)]);
    }

    #[test]
    fn lag_has_a_gap_where_it_seems_to_fall_without_a_broker() {
        let lag = |brokers: &[[f32; 3]], missing: &[String]| {
            let mut answers: BTreeMap<i32, _> = (1..).zip(brokers.iter().map(|it| answer(100, *it, 0))).collect();
            answers.values_mut().for_each(|answer| answer.series[1].name = "lag_seconds".into());
            combine(&HistoryOf::Cluster, &answers, missing.to_vec()).items[0].series["lag_seconds"].clone()
        };
        assert_eq!(lag(&[[60.0, GAP, GAP], [0.0, 1.0, 70.0]], &[]), [Some(60.0), None, Some(70.0)]);
        assert_eq!(lag(&[[0.0, 0.0, 70.0]], &["broker 2".to_owned()]), [None, None, Some(70.0)]);
        assert_eq!(lag(&[[9.0, 0.0, 0.0], [GAP, GAP, 0.0]], &[]), [Some(9.0), Some(0.0), Some(0.0)], "a new broker");
    }
}
