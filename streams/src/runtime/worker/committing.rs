//! Decides when a worker commits, and commits all its tasks in one transaction.

use std::time::Duration;

use futures::future::try_join_all;
use tokio::time::Instant;

use super::{Answer, LOOK_EVERY, Worker};
use crate::engine::{Commit, Task, Urgency};
use crate::error::Result;
use crate::layout::TaskId;
use crate::plan::Delivery;
use crate::runtime::commit::commit_position;
use crate::runtime::part::Part;
use crate::runtime::slot::Slot;
use crate::timestamp::Timestamp;

/// Time after which positions are committed that have only moved past markers.
const SOMETIME: Duration = Duration::from_secs(1);
/// Time between two deletions of the records that a shuffle's reader has committed.
const TRIM_EVERY: Duration = Duration::from_secs(10);
/// Size down to which failures shrink the commits.
const CHANGES_BYTES_MIN: usize = 64 << 10;

impl Worker {
    /// Returns when the next commit is due; `None` if there is nothing to commit.
    pub(super) fn commit_at(&self) -> Option<Instant> {
        let (now, settings) = (Timestamp::now().0, &self.layout.plan.settings);
        let every = settings.commit_every;
        let tasks = || self.slots.values().filter_map(Slot::task);
        let inputs = || tasks().flat_map(Task::inputs);
        let wait = match tasks().map(|task| task.urgency(now)).max()? {
            Urgency::Nothing => return None,
            Urgency::Sometime if tasks().any(Task::has_read_marks) => every / 10,
            Urgency::Sometime => every.max(SOMETIME),
            Urgency::Soon if tasks().map(Task::changed_bytes).sum::<usize>() >= self.changes_max => Duration::ZERO,
            Urgency::Soon if inputs().all(|input| input.lag() == 0) => every / 10,
            // The results are late in any case, and a larger commit writes each key less often.
            Urgency::Soon if inputs().map(|input| input.backlog()).sum::<i64>() > 0 => settings.backlog_commit_every,
            Urgency::Soon => every,
        };
        Some(self.committed_at + wait)
    }

    /// Commits the tasks that have anything to commit. If that fails, they start again from what the cluster holds.
    pub(super) async fn commit(&mut self) -> Result<()> {
        // The positions of a lost task would fail the transaction of all.
        let lost = self.slots.values().filter(|slot| slot.task().is_some() && slot.claims.is_lost());
        for id in lost.map(|slot| slot.id).collect::<Vec<_>>() {
            self.restart(id).await?;
        }
        if self.layout.plan.has_calls {
            // The commit may wait long for the calls, and posts nothing meanwhile.
            self.post();
        }
        let (now, late_before) = (Timestamp::now().0, self.late());
        let tasks = self.slots.iter_mut().filter_map(|(id, slot)| Some((*id, &mut slot.running()?.task)));
        let tasks = tasks.filter(|(_, task)| task.urgency(now) != Urgency::Nothing);
        // Together, because the async calls of one task may wait for those of another, as for a pool's connections.
        let sealed = try_join_all(tasks.map(async |(id, task)| seal(task).await.map(|commit| (id, commit)))).await?;
        let parts = sealed.iter().filter_map(|(id, commit)| {
            let slot = self.slots.get(id)?;
            Some(Part { number: id.number, task: slot.task()?, claims: &slot.claims, commit })
        });
        let parts: Vec<_> = parts.collect();
        let mut written = None;
        if !parts.is_empty() {
            let began = Instant::now();
            let outcome = self.committer.commit(&self.layout.plan, &parts).await;
            self.count(&parts, matches!(outcome, Ok(Some(_))), self.late() - late_before, began.elapsed());
            written = outcome?;
            // The commit may have been too large for its timeout.
            let wanted = if written.is_some() { self.changes_max * 2 } else { self.changes_max / 2 };
            self.changes_max = wanted.clamp(CHANGES_BYTES_MIN, self.equipment.shares.changes);
        }
        for (index, (id, commit)) in sealed.into_iter().enumerate() {
            match written.as_ref().zip(self.slots.get_mut(&id).and_then(Slot::running)) {
                Some((last_offsets, running)) => running.task.committed(commit, &last_offsets[index])?,
                None => self.restart(id).await?,
            }
        }
        self.committed_at = Instant::now();
        Ok(())
    }

    /// Returns how many records have come too late for the running tasks, up to their last seals.
    fn late(&self) -> u64 {
        self.slots.values().filter_map(Slot::task).map(Task::late).sum()
    }

    /// Adds a commit to the metrics. Its records count only if it is done: otherwise they are processed again.
    fn count(&self, parts: &[Part<'_>], is_done: bool, late: u64, duration: Duration) {
        let counters = &self.layout.plan.counters;
        counters.commit_seconds.observe(duration.as_secs_f64());
        if !is_done {
            counters.failed_commits.inc();
            return;
        }
        counters.commits.inc();
        counters.late.inc_by(late);
        for outbox in parts.iter().map(|part| &part.commit.outbox) {
            counters.dead_letters.inc_by(outbox.dead_letters.len() as u64);
            counters.written.inc_by(outbox.outputs() as u64);
            counters.corrections.inc_by(outbox.corrections() as u64);
        }
    }

    /// Drops what a task has not committed, and restores it.
    pub(super) async fn restart(&mut self, id: TaskId) -> Result<()> {
        let Some(slot) = self.remove(id) else { return Ok(()) };
        self.follow(id, slot.claims.clone(), slot.into_changelogs()).await
    }

    /// At most once, the group's positions are ahead of the work. Moves them back for tasks that end in order.
    pub(super) async fn give_back_unprocessed(&self, is_over: &dyn Fn(&Slot) -> bool) {
        if self.layout.plan.settings.delivery != Delivery::AtMostOnce {
            return;
        }
        for slot in self.slots.values().filter(|slot| is_over(slot)) {
            for (claim, input) in slot.claims.0.iter().zip(slot.task().map(Task::inputs).unwrap_or_default()) {
                if let Err(error) = commit_position(claim, input.position()).await {
                    tracing::warn!("records that were fetched but not processed are skipped: {error}");
                }
            }
        }
    }

    /// Deletes the records of shuffles that are committed, now and then.
    pub(super) fn trim_shuffles(&mut self) {
        if self.trimmed_at.elapsed() < TRIM_EVERY {
            return;
        }
        self.trimmed_at = Instant::now();
        for slot in self.slots.values_mut() {
            let id = slot.id;
            let Some(running) = slot.running() else { continue };
            let plans = self.layout.stages[id.stage].inputs.iter().map(|input| &self.layout.plan.inputs[*input]);
            for ((plan, input), trimmed) in plans.zip(running.task.inputs()).zip(&mut running.trimmed) {
                let offset = input.committed().offset;
                if plan.is_shuffle() && std::mem::replace(trimmed, offset) < offset {
                    let (admin, topic) = (self.equipment.client.admin(), plan.topic.clone());
                    let trim = async move { admin.trim(&topic, id.number, offset).await.map(drop).map_err(Into::into) };
                    self.calls.spawn(async { Answer::Trimmed(trim.await) });
                }
            }
        }
    }
}

/// Waits for a task's async calls, and returns its commit. The task checks their timeout whenever it is polled.
pub(in crate::runtime) async fn seal(task: &mut Task) -> Result<Commit> {
    loop {
        let sealing = std::future::poll_fn(|context| task.poll_seal(Timestamp::now().0, context));
        if let Ok(sealed) = tokio::time::timeout(LOOK_EVERY, sealing).await {
            return sealed;
        }
    }
}
