//! Queries of a table, in DuckDB's SQL.

mod changes;
mod identity;
mod query;
mod unchanged;

use flowstone_basics::text::printable;
use flowstone_table_columns::Columns;
use flowstone_tables::{Progress, Result, Version};

use self::changes::Changes;
use self::query::{Query, identifier};
use crate::data::columns_of;
use crate::lake::Lake;

/// Returns what follows `FROM` in a query of the table `name`.
pub fn source(lake: &Lake, name: &str, version: &Version) -> String {
    if lake.is_catalog() {
        return format!("{}.{}", identifier(&lake.namespace), identifier(name));
    }
    let location = &version.metadata.location;
    format!("iceberg_scan('{}')", location.strip_prefix("file://").unwrap_or(location).replace('\'', "''"))
}

/// Returns the view that has each key's newest row, unless that deletes the key. Also returns why it may be wrong.
///
/// Where the rows themselves show that the answer is unknown, a query of the view fails.
pub fn present_state(lake: &Lake, name: &str, version: &Version) -> Result<(String, Vec<String>)> {
    let columns = columns_of(version)?;
    let changes = Changes::of(&columns);
    let source = source(lake, name, version);

    let mut query = Query::new(records_with_keys(&source, &changes));
    let doubtful_keys = identity::add(&mut query, &columns.keys(), &changes);
    let all_rows = query.last();

    // Only offsets order the records of one partition, and only times those of two.
    let order = if went_back(&version.progress) { "_time DESC, _offset DESC" } else { "_offset DESC" };
    query.keep(
        "newest_in_partition",
        &format!("row_number() OVER (PARTITION BY _view_key, _partition_id ORDER BY {order}) = 1"),
    );
    query.keep("newest", "rank() OVER (PARTITION BY _view_key ORDER BY _time DESC) = 1");

    // A time that never falls within a partition, so that it keeps the order of the offsets.
    let rising_time = "max(_time) OVER (PARTITION BY _partition_id ORDER BY _offset)";
    let time = if went_back(&version.progress) { "_time" } else { rising_time };
    let is_partial = unchanged::fill(&mut query, &columns, &changes, all_rows, time);

    let mut cases = vec![(changes.is_deletion(), "false".to_owned())];
    if let Some(is_truncate) = changes.is_truncate() {
        let place = "{'time': _time, 'number': _partition_id, 'position': _offset}";
        let newest = format!("(SELECT max({place}) FROM {source} WHERE _key IS NULL AND {is_truncate})");
        query.add("truncated", &[("_view_truncate", newest)]);
        let is_doubtful = "_time = _view_truncate.time AND _partition_id <> _view_truncate.number";
        cases.push((is_doubtful.to_owned(), refusal("a row has the time of a TRUNCATE in another partition")));
        cases.push((format!("{place} < _view_truncate"), "false".to_owned()));
    }
    cases.extend(doubtful_keys.into_iter().map(|(condition, cause)| (condition, refusal(cause))));
    let is_tied = "count(*) OVER (PARTITION BY _view_key) > 1";
    cases.push((
        is_tied.to_owned(),
        refusal("the newest records of a key are in two partitions, and have the same time"),
    ));
    if let Some(is_partial) = is_partial {
        cases.push((is_partial, refusal("a change leaves out a large value, and no earlier row has it")));
    }

    let view = identifier(&format!("{name}_now"));
    let sql = format!("CREATE OR REPLACE TEMPORARY VIEW {view} AS\n{};", query.finish(&cases));
    Ok((sql, doubts(&version.progress, &columns, &changes)))
}

/// Returns a warning for each partition in which the table may lack deletions.
pub fn missed_deletions(progress: &Progress) -> Vec<String> {
    let warning = |(partition, below): (&i32, &i64)| {
        format!(
            "compaction may have removed tombstones below offset {below} of partition {partition} before the table read \
             them, so the view of the present state may show deleted keys; `flowstone table verify` counts those"
        )
    };
    progress.missed_deletions.iter().map(warning).collect()
}

/// Returns the query of the records that have a key. It fails if a database's newest change has none, as without a
/// primary key. Older such changes do no harm if a snapshot with keys has followed.
fn records_with_keys(source: &str, changes: &Changes<'_>) -> String {
    let Some(is_change) = changes.is_change() else { return format!("SELECT * FROM {source} WHERE _key IS NOT NULL") };
    let is_truncate = changes.is_truncate().unwrap_or_else(|| "false".to_owned());
    let newest_with_key = format!("(SELECT max(_time) FROM {source} WHERE _key IS NOT NULL)");
    let cases = [
        "WHEN _key IS NOT NULL THEN true".to_owned(),
        format!("WHEN _time <= {newest_with_key} THEN false"),
        format!("WHEN {is_truncate} THEN false"),
        format!("WHEN {is_change} THEN {}", refusal("a change of a row has no key")),
    ];
    format!("SELECT * FROM {source} WHERE CASE\n    {}\n  END", cases.join("\n    "))
}

fn doubts(progress: &Progress, columns: &Columns, changes: &Changes<'_>) -> Vec<String> {
    let has_grown = progress.positions.len() > progress.first_partitions;
    let has_gaps = progress.jumps.iter().any(|jump| jump.to > jump.from);
    let of_rows = [
        (has_grown, "the topic has gained partitions, so keys have moved, and the view relies on the records' times"),
        (
            went_back(progress),
            "`resume` has gone back, so the view relies on the records' times, and may show lost records",
        ),
        (has_gaps, "the table has gaps, so the view may lack changes"),
        (progress.dropped_before_ms.is_some(), "`--keep` has dropped rows, so the view lacks keys without newer ones"),
        (progress.bad_records > 0, "a key whose newest record is bad has only `_raw` and `_error` in the view"),
        (
            changes.has_dropped_marker(),
            "the column that marks Debezium's deletions was dropped, so the view may show deleted rows",
        ),
    ];

    let mut doubts = missed_deletions(progress);
    doubts.extend(of_rows.into_iter().filter(|(applies, _)| *applies).map(|(_, warning)| warning.to_owned()));
    doubts.extend(identity::doubts(columns).iter().map(|warning| printable(warning)));
    doubts
}

fn went_back(progress: &Progress) -> bool {
    progress.jumps.iter().any(|jump| jump.to < jump.from)
}

/// Returns an expression that fails the query. It names the row by its offset, since a key may be personal data.
fn refusal(cause: &str) -> String {
    format!(
        "error('the present state is unknown: {cause}; see offset ' || _offset || ' of partition ' || _partition_id)"
    )
}
