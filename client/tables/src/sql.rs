//! Queries of a table, in DuckDB's SQL.

use flowstone_tables::Version;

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
pub fn present_state(lake: &Lake, name: &str, version: &Version) -> (String, Vec<&'static str>) {
    let progress = &version.progress;
    let has = |name: &str| version.metadata.columns().iter().any(|column| column["name"] == name);
    let has_grown = progress.positions.len() > progress.first_partitions;
    let went_back = progress.jumps.iter().any(|jump| jump.to < jump.from);
    let order = if has_grown || went_back { "_time DESC, _offset DESC" } else { "_offset DESC" };
    let deletes = if ["op", "before", "after"].into_iter().all(has) {
        "\n  AND op IS DISTINCT FROM 'd'"
    } else if version.metadata.columns().iter().any(|it| it["name"] == "value" && it["type"] == "string") {
        // Debezium's JSON, with or without Kafka Connect's envelope.
        "\n  AND CASE WHEN json_valid(value) THEN\
         \n    coalesce(value->>'$.payload.op', value->>'$.op') = 'd'\
         \n    AND coalesce(json_type(value, '$.payload.after'), json_type(value, '$.after')) = 'NULL'\
         \n  END IS NOT TRUE"
    } else {
        ""
    };
    let (view, source) = (identifier(&format!("{name}_now")), source(lake, name, version));
    let sql = format!(
        "CREATE OR REPLACE TEMPORARY VIEW {view} AS\nSELECT * FROM (\n  SELECT * FROM {source} WHERE _key IS NOT NULL\n  \
         QUALIFY row_number() OVER (PARTITION BY _key ORDER BY {order}) = 1\n) WHERE NOT _tombstone{deletes};"
    );
    let warnings = [
        (has_grown, "the topic has gained partitions, so keys have moved, and the view relies on the records' times"),
        (went_back, "`resume` has gone back, so the view relies on the records' times, and may show lost records"),
        (progress.jumps.iter().any(|it| it.to > it.from), "the table has gaps, so the view may lack changes"),
        (progress.dropped_before_ms.is_some(), "`--keep` has dropped rows, so the view lacks keys without newer ones"),
        (progress.bad_records > 0, "a key whose newest record is bad has only `_raw` and `_error` in the view"),
    ];
    (sql, warnings.into_iter().filter_map(|(applies, warning)| applies.then_some(warning)).collect())
}

fn identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}
