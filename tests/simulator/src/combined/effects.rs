//! Checks that a complete backup has the effects of all progress in it, and all progress from before its recovery point.

use flowstone_archive::backup::Loaded;
use flowstone_protocol::BatchHeader;

use super::ledger::{CONSUMER, Written};
use crate::World;
use crate::archive::judge::Restored;
use crate::invariants::Held;
use crate::names::Kind;
use crate::queues::{state_in, value_of};

impl World {
    /// Judges the queue and the consumer in a backup, whose records are `restored`.
    pub(crate) fn judge_effects(&mut self, loaded: &Loaded, restored: &Restored) -> Held {
        if !loaded.manifest.summary.is_complete() {
            return Ok(());
        }
        let point = self.recovery_point(loaded);
        for (&tp, records) in restored.partitions.iter().filter(|(tp, _)| Kind::of(tp.topic) == Kind::Records) {
            let state = loaded.cuts[&tp].checkpoint.as_ref().and_then(|cut| state_in(&cut.machine)).unwrap_or_default();
            for record in records.visible() {
                let (offset, job) = (record.offset, value_of(&record));
                let is_finished = offset < state.next && !state.open.contains_key(&offset);
                let has_effect = self.has_effect(job, restored);
                if is_finished && !has_effect {
                    return Err(format!(
                        "missing effect: job {job} at offset {offset} of {tp} has no result or letter"
                    ));
                }
                let mut results = restored.partitions.get(&Kind::Plain.first()).into_iter().flat_map(|it| &it.batches);
                if !is_finished && results.any(|it| it.is_visible && self.queueing.outputs.is_output(&it.header, job)) {
                    return Err(format!(
                        "not exactly once: job {job} at offset {offset} of {tp} is open, with its output"
                    ));
                }
                let was_finished = self.effects.finished_at.get(&job).is_some_and(|at| *at < point);
                if was_finished && !is_finished && !self.may_have_lost(tp) {
                    return Err(format!("recovery point: job {job} at offset {offset} of {tp} was finished before it"));
                }
                self.counts.combined_jobs_finished += u64::from(is_finished);
                self.counts.combined_jobs_repeated += u64::from(!is_finished && has_effect);
            }
        }
        for (_, committed) in loaded.groups.iter().filter(|it| it.group == CONSUMER).flat_map(|it| &it.offsets) {
            self.counts.combined_offsets += 1;
            let mut results = self.effects.of_consumer[..committed.offset.get() as usize].iter();
            if let Some(place) = results.position(|written| !self.is_restored(written, restored)) {
                return Err(format!("missing effect: the consumer is at {}, without result {place}", committed.offset));
            }
        }
        Ok(())
    }

    fn has_effect(&self, job: u64, restored: &Restored) -> bool {
        self.effects.of_jobs.get(&job).into_iter().flatten().any(|written| self.is_restored(written, restored))
    }

    /// Returns whether a reader gets the batch after the restore, or it was deleted before the backup.
    fn is_restored(&self, (tp, sent): &Written, restored: &Restored) -> bool {
        let (Some(records), log) = (restored.partitions.get(tp), self.transcripts.of(*tp)) else { return false };
        let is_it = |header: &BatchHeader| (header.max_timestamp, header.crc) == (sent.max_timestamp, sent.crc);
        records.batches.iter().any(|batch| batch.is_visible && is_it(&batch.header))
            || log.batches.iter().take_while(|it| it.header.base_offset < records.start).any(|it| is_it(&it.header))
            || log.has_gap
    }
}
