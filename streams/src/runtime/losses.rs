//! Checks, before a transaction commits, that no changelog has lost the commit before it.
//!
//! The new commit would make the counts of the changelog and of `APP.tasks` agree again, and so hide the loss.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use flowstone_client::{Client, Isolation};

use super::part::{LastOffsets, Part};
use crate::engine::Changelog;

/// A recovery with loss follows an outage of the partition, and both together take longer than this.
const RECOVERY_MIN: Duration = Duration::from_secs(1);
const PREFETCH_BYTES: usize = 1 << 20;

pub(super) struct LossGuard {
    client: Client,
    /// Longest wait for the changelogs' leaders.
    timeout: Duration,
    /// When the last checked transaction of each changelog's partition began.
    checked: BTreeMap<(String, i32), Instant>,
}

impl LossGuard {
    pub(super) fn new(client: &Client, timeout: Duration) -> Self {
        Self { client: client.clone(), timeout, checked: BTreeMap::new() }
    }

    /// Checks a transaction whose records are stored up to `offsets`. The error says why it must not commit.
    pub(super) async fn check(
        &mut self,
        parts: &[Part<'_>],
        offsets: &LastOffsets,
        began: Instant,
    ) -> Result<(), String> {
        self.checked.retain(|_, at| at.elapsed() < RECOVERY_MIN);
        let (mut written, mut paused) = (Vec::new(), BTreeMap::new());
        for (part, offsets) in parts.iter().zip(offsets) {
            let logs = part.task.changelogs().iter().zip(&part.commit.changes).zip(offsets);
            for ((log, changes), last) in logs.filter(|((_, changes), _)| !changes.is_empty()) {
                if last.is_some_and(|last| log.is_shortened(changes.len(), last)) {
                    return Err(format!("partition {} of `{}` has become shorter", part.number, log.topic));
                }
                // Offsets alone prove nothing: markers and elections may have taken those of the lost records.
                let place = (log.topic.clone(), part.number);
                if !self.checked.contains_key(&place) && log.has_records() {
                    paused.insert(place.clone(), log);
                }
                written.push((place, began));
            }
        }
        if !paused.is_empty() {
            let read = tokio::time::timeout(self.timeout, self.first_without_position(paused)).await;
            let read = read.map_err(|_| "a changelog cannot be read in time")?;
            if let Some((topic, partition)) = read.map_err(|error| error.to_string())? {
                return Err(format!("partition {partition} of `{topic}` does not have the last commit at its place"));
            }
        }
        self.checked.extend(written);
        Ok(())
    }

    /// Reads each changelog at its position. The open transaction's records follow there, so no read waits.
    async fn first_without_position(
        &self,
        mut logs: BTreeMap<(String, i32), &Changelog>,
    ) -> crate::error::Result<Option<(String, i32)>> {
        let settings = self.client.consumer().isolation(Isolation::ReadUncommitted);
        let mut reader = settings.prefetch_bytes(PREFETCH_BYTES).reader()?;
        for ((topic, partition), log) in &logs {
            reader.add(topic, *partition, log.position()).await?;
        }
        while !logs.is_empty() {
            let fetched = reader.next().await?;
            let place = (fetched.batch.topic().to_owned(), fetched.batch.partition());
            let Some(log) = logs.get(&place).filter(|log| fetched.next.offset > log.position().offset) else {
                continue;
            };
            if !log.is_continued_by(&fetched.into())? {
                return Ok(Some(place));
            }
            reader.remove(&place.0, place.1);
            logs.remove(&place);
        }
        Ok(None)
    }
}
