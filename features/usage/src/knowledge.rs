//! Says since when the periods of all brokers have no gap, and what follows for a topic.

use std::collections::HashSet;

use flowstone_protocol::pb::TopicUseVerdict;

use crate::period::{EndedRun, Ending, HOUR_MS, Span};

/// Returns the time from which `spans` cover all that their brokers have served. They must be sorted by broker, run and
/// sequence. Each of `ended_runs` that has not stored its stop is a gap, even if it has no span at all.
///
/// ```text
///   broker 1   [--][--][-]stop   [--][--][--][--][-open     a clean stop leaves no gap
///   broker 2   [--][--][--] ...crash    [---][--][-open     known since its next start
///   broker 3                                [---][-open     it has joined later
/// ```
pub fn known_since(spans: &[Span], ended_runs: &[EndedRun], now_ms: i64) -> i64 {
    // Once `__usage` exists, each run stores a period as soon as it begins.
    let first_stored = spans.iter().filter(|span| span.is_stored).map(|span| span.to_ms).min().unwrap_or(now_ms);
    let of_broker = |spans: &[Span]| {
        let mut runs: Vec<&[Span]> = spans.chunk_by(|a, b| a.run == b.run).collect();
        runs.sort_by_key(|run| run[0].from_ms);
        let mut since = runs[0][0].from_ms.min(first_stored);
        for (at, run) in runs.iter().enumerate() {
            let mut expected = 0;
            for span in *run {
                if span.sequence != expected {
                    // Not its beginning: the missing period may have had other rows of the same time.
                    since = since.max(span.to_ms);
                }
                expected = span.sequence + 1;
            }
            let last = run[run.len() - 1];
            if last.ending() == Ending::Continued {
                // A broker that never came back would have stored another period if it had run for much longer.
                let gone_at = last.to_ms.saturating_add(2 * HOUR_MS);
                since = since.max(runs.get(at + 1).map_or(gone_at, |next| next[0].from_ms));
            }
        }
        since
    };
    let since = spans.chunk_by(|a, b| a.broker == b.broker).map(of_broker).max().unwrap_or(now_ms);
    let stops = spans.iter().filter(|span| span.ending() == Ending::Stopped);
    let stopped: HashSet<_> = stops.map(|span| (span.broker, span.run)).collect();
    let lost = ended_runs.iter().filter(|ended| !stopped.contains(&(ended.broker, ended.run)));
    lost.map(|ended| ended.at_ms).fold(since, i64::max).min(now_ms)
}

/// Says whether a topic was used since `from_ms`. `known_since_ms` is `None` if the figures of a broker are missing.
pub fn verdict(is_use_known: bool, known_since_ms: Option<i64>, from_ms: i64) -> TopicUseVerdict {
    match known_since_ms {
        _ if is_use_known => TopicUseVerdict::Used,
        Some(since) if since <= from_ms => TopicUseVerdict::Unused,
        _ => TopicUseVerdict::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::period::Ending::{Continued, Open, Stopped};

    /// A broker, its run, a sequence, the hours of the beginning and the end, and the ending.
    type Short = (i32, u64, u64, i64, i64, Ending);

    /// Returns the hour since which all is known at hour 100. All periods that have ended are stored, or none.
    fn since(spans: &[Short], is_stored: bool) -> i64 {
        since_with(spans, is_stored, &[])
    }

    fn since_with(spans: &[Short], is_stored: bool, ended_runs: &[EndedRun]) -> i64 {
        let span = |&(broker, run, sequence, from, to, ending): &Short| Span {
            broker,
            run,
            sequence,
            from_ms: from * HOUR_MS,
            to_ms: to * HOUR_MS,
            ending: ending.into(),
            is_stored: is_stored && ending != Open,
        };
        known_since(&Vec::from_iter(spans.iter().map(span)), ended_runs, 100 * HOUR_MS) / HOUR_MS
    }

    #[test]
    fn time_is_known_from_the_end_of_the_latest_gap() {
        let (first, open) = ((1, 5, 0, 10, 11, Continued), (1, 5, 1, 11, 100, Open));
        let cases: [(&str, &[Short], i64); 9] = [
            ("nothing", &[], 100),
            ("one run", &[first, open], 10),
            ("clean stop", &[(1, 2, 0, 50, 100, Open), first, (1, 5, 1, 11, 12, Stopped)], 10),
            ("crash", &[(1, 2, 0, 50, 100, Open), first], 50),
            ("lost period", &[first, (1, 5, 2, 12, 13, Continued), (1, 5, 3, 13, 100, Open)], 13),
            ("expired periods", &[(1, 5, 8, 18, 19, Continued), (1, 5, 9, 19, 100, Open)], 19),
            ("new broker", &[first, open, (2, 6, 0, 70, 100, Open)], 11),
            ("removed after a stop", &[first, open, (2, 6, 0, 10, 30, Stopped)], 10),
            ("removed after a crash", &[first, open, (2, 6, 0, 10, 30, Continued)], 32),
        ];
        for (name, spans, expected) in cases {
            assert_eq!(since(spans, true), expected, "{name}");
        }
        assert_eq!(since(&[first, open, (2, 6, 0, 70, 100, Open)], false), 70, "broker 2 may have run before");
    }

    #[test]
    fn run_that_only_another_broker_has_noticed_is_a_gap() {
        let ended = |run, hour: i64| EndedRun { broker: 2, run, at_ms: hour * HOUR_MS };
        let (first, open) = ((1, 5, 0, 10, 11, Continued), (1, 5, 1, 11, 100, Open));
        let (stopped, latest) = ((2, 6, 0, 10, 30, Stopped), (2, 8, 0, 70, 100, Open));
        let cases: [(&str, &[Short], &[EndedRun], i64); 4] = [
            ("clean stop", &[first, open, stopped, latest], &[ended(6, 70)], 10),
            ("crash before the first period", &[first, open, stopped, latest], &[ended(6, 31), ended(7, 70)], 70),
            ("upgraded later", &[first, open, latest], &[ended(7, 70)], 70),
            ("removed without an upgrade", &[first, open], &[ended(7, 60)], 60),
        ];
        for (name, spans, ended_runs, expected) in cases {
            assert_eq!(since_with(spans, true, ended_runs), expected, "{name}");
        }
    }

    #[test]
    fn topic_is_unused_only_if_all_of_the_window_is_known() {
        assert_eq!(verdict(false, Some(10), 10), TopicUseVerdict::Unused);
        assert_eq!(verdict(false, Some(11), 10), TopicUseVerdict::Unknown);
        assert_eq!(verdict(false, None, 10), TopicUseVerdict::Unknown);
        assert_eq!(verdict(true, None, 10), TopicUseVerdict::Used);
    }
}
