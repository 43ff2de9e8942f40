//! Carries upkeep out, beside the writer that has partition 0: drops old files, merges small ones, and sweeps.
//!
//! Snapshots expire and manifests are merged in each commit, whoever makes it.

use std::time::{Duration, Instant};

use flowstone_notation::moment::now_ms;
use flowstone_table_columns::Rewriter;
use flowstone_tables::{Change, DataFile, Edit, Error, ErrorKind, Refusal, Result, Table, Version, upkeep};
use tokio::sync::watch;

use super::settings::Settings;
use super::status::{Event, Monitor};
use crate::data::{self, columns_of, of_columns};
use crate::patience::Patience;

/// A round reads all manifests. So it waits for this many commits, or for `ROUND_INTERVAL`.
const ROUND_COMMITS: i64 = 8;
const ROUND_INTERVAL: Duration = Duration::from_secs(600);
/// Time for which a commit is repeated. After that, the next round plans anew.
const PATIENCE: Duration = Duration::from_secs(30);
/// Memory that a merge needs beside its files, for the rows that await their row group.
const MERGE_BUFFER_BYTES: usize = 16 << 20;

pub(super) struct Upkeep {
    table: Table,
    settings: Settings,
    monitor: Monitor,
    /// The table's sequence number at the last round, and that round's time.
    last_round: Option<(i64, Instant)>,
    /// The limit of the last sweep.
    swept_to: i64,
}

impl Upkeep {
    pub(super) fn new(table: Table, settings: Settings, monitor: Monitor) -> Self {
        Self { table, settings, monitor, last_round: None, swept_to: 0 }
    }

    /// Does what is due at each turn, until the sender is dropped. A turn has the table's sequence number.
    pub(super) async fn run(mut self, mut turns: watch::Receiver<i64>) {
        while turns.changed().await.is_ok() {
            let sequence = *turns.borrow_and_update();
            if let Err(error) = self.round(sequence).await {
                self.monitor.update(|status| status.upkeep_failures += 1);
                self.monitor.tell(Event::Warning(&format!("upkeep has failed, and is tried again later: {error}")));
            }
        }
    }

    async fn round(&mut self, sequence: i64) -> Result<()> {
        let is_late = self.settings.is_once || self.last_round.is_none_or(|(_, at)| at.elapsed() >= ROUND_INTERVAL);
        if !is_late && self.last_round.is_some_and(|(last, _)| sequence < last + ROUND_COMMITS) {
            return Ok(());
        }
        // Before its first commit, a table has nothing to drop, merge or sweep.
        let version = if sequence == 0 { None } else { Some(self.table.load().await?) };
        self.last_round = Some((sequence, Instant::now()));
        let Some(version) = version else { return Ok(()) };
        let rewritten = self.drop_and_merge(&version).await;
        // A sweep reads all snapshots, so it waits until a quarter of them are new. An erasure leaves only one.
        let Version { metadata, sweep_limit, .. } = self.table.load().await?;
        let unswept_max = if is_late { 0 } else { metadata.snapshots.len() as i64 / 4 };
        if sweep_limit - self.swept_to > unswept_max {
            self.table.sweep().await?;
            self.swept_to = sweep_limit;
        }
        rewritten
    }

    async fn drop_and_merge(&self, version: &Version) -> Result<()> {
        let mut contents = self.table.contents(version).await?;
        if let Some(keep) = self.settings.keep {
            let time_ms = now_ms().saturating_sub(keep.as_millis().try_into().unwrap_or(i64::MAX));
            let old = upkeep::take_older(&mut contents.files, time_ms);
            let rows: i64 = old.iter().map(|file| file.rows).sum();
            if !old.is_empty() && self.commit(Edit::DropBefore(time_ms), old, Vec::new()).await? {
                self.monitor.tell(Event::Note(&format!("rows dropped for being older than `--keep`: {rows}")));
            }
        }

        let bytes_max = 4 * self.settings.commit_bytes as i64;
        let mut outcome = Ok(());
        for inputs in upkeep::merges(&version.metadata, &contents.files, bytes_max, self.settings.keep) {
            if contents.has_deletes {
                return Err(ErrorKind::Stopped.because(Refusal::DeleteFiles));
            }
            match self.merge(version, inputs).await {
                Err(error) if error.kind() == ErrorKind::Unavailable => return Err(error),
                // One damaged file must not keep the other groups from being merged.
                merged => outcome = outcome.and(merged),
            }
        }
        outcome
    }

    async fn merge(&self, version: &Version, inputs: Vec<DataFile>) -> Result<()> {
        let bytes: i64 = inputs.iter().map(|file| file.bytes).sum();
        let largest = inputs.iter().map(|file| file.bytes).max().unwrap_or(0);
        let needed = usize::try_from(bytes + largest).unwrap_or(0) + MERGE_BUFFER_BYTES;
        let _share = self.settings.memory.take(needed).await;

        let mut rewriter = Rewriter::new(&columns_of(version)?).expecting(bytes.try_into().unwrap_or(0));
        for input in &inputs {
            let bytes = self.table.read(version, &input.path).await?;
            let path = input.path.clone();
            let append = move || match rewriter.append(bytes, &mut |_| true) {
                Ok(_) => Ok(rewriter),
                Err(why) => Err(Error::damaged(&path, why)),
            };
            rewriter = crate::blocking(append).await?;
        }
        let merged = crate::blocking(|| rewriter.finish().map_err(of_columns)).await?;
        let rows: i64 = inputs.iter().map(|file| file.rows).sum();
        let Some(merged) = merged.filter(|file| file.rows as i64 == rows) else {
            return Err(Error::unreadable(&inputs[0].path, "it or a neighbour has other rows than its manifest says"));
        };
        // After an erasure, these rows must not be stored again.
        let newest = self.table.load().await?;
        if newest.generation == version.generation {
            let stored = data::store_in(&inputs[0].partition, &self.table, &newest, &merged).await?;
            drop(merged);
            self.commit(Edit::Merge, inputs, vec![stored]).await?;
        }
        Ok(())
    }

    /// Returns false if the change no longer fits the table.
    async fn commit(&self, edit: Edit, removed: Vec<DataFile>, added: Vec<DataFile>) -> Result<bool> {
        let mut change = Change::new(edit, self.settings.expiry(), rand::random());
        change.removed = removed;
        change.added = added;
        Ok(Patience::new(Some(PATIENCE), |_| {}).commit(&self.table, &change).await?.is_ok())
    }
}
