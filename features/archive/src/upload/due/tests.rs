use flowstone_protocol::TopicPartition;
use flowstone_storage::{CatalogChange, ObjectName};

use super::*;

const SECOND: Duration = Duration::from_secs(1);

/// Returns an object of 100 bytes with ten offsets, whose records were written and uploaded at the second `at`.
fn object(first: i64, at: i64) -> ArchivedObject {
    let tp = TopicPartition::new(1.into(), 0.into());
    let (name, end) = (ObjectName { cluster: 1.into(), tp, first: first.into(), random: 0 }, Offset::new(first + 10));
    let (max_timestamp, uploaded_at) = (Timestamp::new(at * 1_000), Timestamp::new(at * 1_000));
    ArchivedObject {
        name,
        end,
        records_end: end,
        bytes: 100,
        index_position: 90,
        records: 10,
        max_timestamp,
        uploaded_at,
    }
}

fn cleaning(clean_to: i64, dropped_to: i64, horizon: i64) -> CatalogCleaning {
    let cleanness = Cleanness { clean_to: clean_to.into(), dropped_to: dropped_to.into() };
    CatalogCleaning { cleanness, horizon: horizon.into() }
}

#[test]
fn objects_are_due_by_size_age_or_tails() {
    let compaction = Some(CompactionConfig { lag_max: Some(20 * SECOND), ..Default::default() });
    let config = LogConfig { segment_bytes: 1_000, segment_age: Some(60 * SECOND), ..Default::default() };
    let compacted = LogConfig { compaction, ..config.clone() };
    let rows = [
        // settings, pending bytes, seconds waited, tails, objects due
        (&config, 999, 59, 255, 0),
        (&config, 3_500, 0, 0, 3),
        (&config, 1, 60, 0, 1),
        (&config, 0, 60, 0, 0),
        (&config, 1, 0, 256, 1),
        (&compacted, 1, 9, 0, 0),
        (&compacted, 1, 10, 0, 1),
        (&LogConfig::default(), (64 << 20) - 1, 86_399, 0, 0),
        (&LogConfig::default(), 64 << 20, 0, 0, 1),
        (&LogConfig::default(), 1, 86_400, 0, 1),
    ];
    for (row, (config, bytes, waited, tails, due)) in rows.into_iter().enumerate() {
        let (limits, since) = (Limits::of(config, &UploadSettings::default()), Some(Timestamp::new(0)));
        assert_eq!(limits.objects_due(Pending { bytes, since, tails }, (waited * 1_000).into()), due, "row {row}");
    }
}

#[test]
fn log_continues_only_objects_that_are_as_clean() {
    let rows = [
        // The objects end at 10. Their state, the log's `clean_to` and `dropped_to`, the log start, the new state.
        (None, (0, 0), 10, Some(cleaning(10, 0, -1))),
        (None, (50, 30), 10, Some(cleaning(50, 20, 0))),
        (Some(cleaning(5, 3, 77)), (5, 4), 0, Some(cleaning(5, 4, 77))),
        (Some(cleaning(50, 10, 0)), (50, 30), 0, Some(cleaning(50, 20, 0))),
        (Some(cleaning(50, 10, 0)), (0, 0), 0, Some(cleaning(10, 10, 0))),
        (Some(cleaning(5, 0, -1)), (6, 0), 0, None),
        (Some(cleaning(5, 0, -1)), (6, 0), 6, Some(cleaning(5, 0, -1))),
    ];
    for (row, (held, (clean_to, dropped_to), log_start, expected)) in rows.into_iter().enumerate() {
        let next = Copied { object: object(10, 0), source: cleaning(clean_to, dropped_to, -1).cleanness };
        assert_eq!(continued(held, &next, log_start.into()), expected, "row {row}");
    }
}

#[test]
fn pass_is_due_by_ratio_lag_tombstones_or_request() {
    let plain = CompactionConfig::default();
    let lag_min = CompactionConfig { lag_min: 75 * SECOND, ..plain };
    let lag_max = |seconds| CompactionConfig { lag_max: Some(seconds * SECOND), ..plain };
    let rows = [
        // Four objects from the seconds 0, 10, 20 and 30; now is second 100.
        // settings, clean to, horizon, last stable offset, wanted, number of inputs
        (plain, 20, -1, 40, None, Some(4)),
        (plain, 30, -1, 40, None, None),
        (plain, 0, -1, 29, None, Some(2)),
        (plain, 0, -1, 9, None, None),
        (plain, 30, -1, 40, Some(31), Some(4)),
        (plain, 40, -1, 40, Some(41), None),
        (plain, 40, 100_000, 40, None, Some(4)),
        (plain, 40, 100_001, 40, None, None),
        (plain, 41, 0, 40, None, None),
        (lag_min, 0, -1, 40, None, Some(3)),
        (lag_max(140), 30, -1, 40, None, Some(4)),
        (lag_max(141), 30, -1, 40, None, None),
    ];
    for (row, (config, clean_to, horizon, last_stable, wanted, expected)) in rows.into_iter().enumerate() {
        let (mut catalog, objects) = (Catalog::default(), [0, 10, 20, 30].map(|at| object(at, at)).to_vec());
        assert!(
            catalog.apply(&CatalogChange::ReplaceAll { objects, cleaning: cleaning(clean_to, 0, horizon) }, 0.into())
        );
        let inputs = pass(&catalog, &config, last_stable.into(), wanted.map(Offset::new), 100_000.into());
        assert_eq!(inputs.map(<[_]>::len), expected, "row {row}");
    }
}
