//! Lets a table go on after compaction has removed tombstones that it had not read.
//!
//! No position moves, so the records that compaction has kept still become rows.

use std::collections::BTreeMap;
use std::time::Duration;

use flowstone_client::{Client, OffsetInfo};
use flowstone_tables::{Change, Edit, ErrorKind, Expiry, Progress, Result, Table};

use crate::patience::Patience;
use crate::topic::{Topic, cursor, is_unread, of_cluster};

/// Time after which a partition that has further records counts as unreachable.
const ANSWER_MAX: Duration = Duration::from_secs(30);

/// Returns, for each partition at which a writer would stop, the offset below which tombstones may be gone.
pub async fn removed_tombstones(client: &Client, progress: &Progress, topic: &Topic) -> Result<BTreeMap<i32, i64>> {
    let mut removed = BTreeMap::new();
    if !topic.may_be_compacted() {
        return Ok(removed);
    }
    for OffsetInfo { partition, log_start, last_stable_offset, .. } in &topic.offsets {
        let position = progress.position(*partition);
        if is_unread(position, *log_start) || !(*log_start..*last_stable_offset).contains(&position.offset) {
            continue;
        }

        let mut reader = client.consumer().reader().map_err(of_cluster)?;
        reader.add(&topic.description.name, *partition, cursor(position)).await.map_err(of_cluster)?;
        let silent = |_| {
            ErrorKind::Unavailable.because(format!("partition {partition} sends nothing at offset {}", position.offset))
        };
        let fetched = tokio::time::timeout(ANSWER_MAX, reader.next()).await.map_err(silent)?.map_err(of_cluster)?;
        let clean_to = progress.clean_to.get(partition).copied().unwrap_or(0);
        if fetched.tombstones_removed_to > position.offset.max(clean_to) {
            removed.insert(*partition, fetched.tombstones_removed_to);
        }
    }
    Ok(removed)
}

/// Notes the result of [`removed_tombstones`] in the table, whose writers then pass those offsets.
pub async fn accept_removed_tombstones(table: &Table, removed: &BTreeMap<i32, i64>, patience: &Patience) -> Result<()> {
    let mut change = Change::new(Edit::Fence, Expiry::Nothing, rand::random());
    change.missed_deletions.clone_from(removed);
    change.clean_to.clone_from(removed);
    patience.commit(table, &change).await?.map(drop).map_err(super::refused)
}
