//! Reads the log into the table, up to the last stable offset, and notices when the index no longer fits the log.

use std::ops::RangeInclusive;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use flowstone_archive::env::timeout;
use flowstone_basics::backoff::Backoff;
use flowstone_protocol::{Error, ErrorCode, LeaderEpoch, Offset, Term};
use flowstone_replication::{ReadAnswer, ReadRequest, ReplicaStatus, Role};
use flowstone_storage::Cleanness;
use flowstone_storage::injected_bugs::{Bug, is_injected};
use futures::FutureExt;
use futures::future::select;

use crate::batches::{Digest, batches};
use crate::purge::is_erased;
use crate::shared::Shared;
use crate::span::Span;
use crate::state::State;

/// Time for which new batches gather while no call comes. Plain writes then cost one read for many batches.
const GATHERING: Duration = Duration::from_millis(10);
/// First and longest pause after a failed read.
const PAUSES: RangeInclusive<Duration> = Duration::from_millis(10)..=Duration::from_secs(1);
/// Size of a read that needs no turn.
const SMALL_READ_BYTES: usize = 64 << 10;
/// Time between two attempts to copy another replica's runs.
const COPY_EVERY: Duration = Duration::from_secs(10);
/// Number of tables that the unread part of the log must fill for a copy, if it has few offsets.
const COPY_TABLES_MIN: u64 = 8;

/// The reader of one log.
pub(crate) struct Follower<'a> {
    shared: &'a Arc<Shared>,
    /// Whether the last read ended before the last stable offset.
    is_behind: bool,
    copy_at: Duration,
    /// The generation of the index that is known to fit the log, and the term in which that was seen.
    fitted: Option<(u64, Term)>,
    /// The log start at the last step.
    log_start: Offset,
}

/// What the reader does next.
enum Next {
    Continue,
    WaitForLog,
}

impl<'a> Follower<'a> {
    pub(crate) fn new(shared: &'a Arc<Shared>) -> Self {
        Self { shared, is_behind: false, copy_at: Duration::ZERO, fitted: None, log_start: Offset::ZERO }
    }

    /// Follows the log. Never ends.
    pub(crate) async fn run(mut self) {
        let shared = self.shared;
        let (env, replica) = (&*shared.parts.env, &*shared.parts.replica);
        let mut backoff = Backoff::default();
        loop {
            let status = replica.status();
            let result = self.step(&status).await;
            // A follower can publish offsets that it has yet to read again after it was reopened.
            let is_problem = |error: &&Error| !matches!(error.code, ErrorCode::NotLeader | ErrorCode::OffsetOutOfRange);
            let problem = result.as_ref().err().filter(is_problem).map(|error| error.message.clone());
            let has_problem = problem.is_some();
            let known = std::mem::replace(&mut shared.state.lock().read_problem, problem.clone());
            if let (None, Some(problem)) = (known, problem) {
                tracing::warn!(dir = %shared.parts.replica_dir.display(), "the key index cannot advance: {problem}");
            }
            match result {
                Ok(Next::Continue) => backoff.succeeded(),
                Ok(Next::WaitForLog) => {
                    backoff.succeeded();
                    select(replica.progressed(status), pin!(shared.log_work.notified())).await;
                    if shared.asked.notified().now_or_never().is_none() {
                        timeout(env, GATHERING, shared.asked.notified()).await;
                    }
                }
                Err(_) => {
                    let pause = backoff.failed(PAUSES);
                    if has_problem {
                        env.sleep(pause).await;
                    } else {
                        timeout(env, pause, replica.progressed(status)).await;
                    }
                }
            }
        }
    }

    async fn step(&mut self, status: &ReplicaStatus) -> Result<Next, Error> {
        let shared = self.shared;
        if std::mem::replace(&mut self.log_start, status.log_start) != status.log_start {
            shared.cache.forget_below(status.log_start);
        }
        if matches!(status.role, Role::Opening | Role::Pulling) {
            // A snapshot transfer replaces the replica's folder. Calls that wait learn that it no longer leads.
            shared.change(|state| state.is_untidy |= status.role == Role::Pulling);
            shared.has_work.notify_one();
            return Ok(Next::WaitForLog);
        }
        let (generation, span, checked_in, has_caught_up, topic) = {
            let state = shared.state.lock();
            (state.generation, state.span(), state.checked_in, state.has_caught_up, state.topic)
        };
        if span.from < status.log_start && span.to <= status.log_start {
            shared.change(|state| state.reset(Arc::default(), status.log_start));
            return Ok(Next::Continue);
        }
        if span.partitions < topic.partitions {
            shared.change(|state| shared.rebuild(state, 0, "partitions were added, so other keys are misplaced"));
            return Ok(Next::Continue);
        }
        if topic.partitions > 1 && !span.strays.are_by(topic.partitioner) {
            shared.change(|state| shared.rebuild(state, 0, "the partitioner has changed, so other keys are misplaced"));
            return Ok(Next::Continue);
        }
        if checked_in != status.is_ready().then_some(status.term) {
            self.change_role(status, generation, &span).await?;
            return Ok(Next::Continue);
        }
        let lag = status.last_stable_offset.get() - span.to.get();
        // A follower's log may have been replaced by one of the same length. Then no read notices the difference.
        let present = Some((generation, status.term));
        if lag == 0 && checked_in.is_none() && self.fitted != present && self.is_worth_checking(status, span.to) {
            self.fits_log(generation, &span, false).await?;
            self.fitted = present;
            return Ok(Next::Continue);
        }
        // Or by a shorter one. A log that is only behind has no batch of a later epoch than the index's last.
        if lag < 0
            && checked_in.is_none()
            && self.is_worth_checking(status, status.last_stable_offset)
            && self.epoch_before(status.last_stable_offset).await? > span.epoch
            && !self.fits_log(generation, &span, true).await?
        {
            return Ok(Next::Continue);
        }
        if lag <= 0 {
            if !has_caught_up {
                shared.change(|state| state.has_caught_up |= state.generation == generation);
            }
            return Ok(Next::WaitForLog);
        }
        if self.is_far(status, span.to) && shared.parts.env.elapsed() >= self.copy_at {
            Box::pin(shared.copy_runs(span.to, lag as u64)).await;
            self.copy_at = shared.parts.env.elapsed() + COPY_EVERY;
            return Ok(Next::Continue);
        }
        self.read(generation, &span).await?;
        Ok(Next::Continue)
    }

    /// Returns whether a follower reads the batch before `end`, only to compare its epoch with the index. It asks the
    /// archive only if its runs may be of another log. Otherwise each election would cost every follower a download.
    fn is_worth_checking(&self, status: &ReplicaStatus, end: Offset) -> bool {
        let was_copied = || self.shared.state.lock().copies > 0;
        end > status.local_start()
            || (end > status.log_start && (was_copied() || !self.shared.parts.remote.lost().is_empty()))
    }

    /// Returns whether so much of the log follows `end` that another replica's runs may be worth a copy.
    fn is_far(&self, status: &ReplicaStatus, end: Offset) -> bool {
        let settings = &self.shared.parts.settings;
        let offsets_from = |offset: Offset| status.last_stable_offset.get().abs_diff(offset.get());
        let bytes = offsets_from(end).saturating_mul(status.size_bytes / offsets_from(status.local_start()).max(1));
        end < status.local_start()
            || offsets_from(end) >= settings.copy_lag_min
            || bytes / COPY_TABLES_MIN >= settings.table_log_bytes
    }

    /// Lets a new leader's index answer if it fits the log, and stops a former leader's.
    async fn change_role(&self, status: &ReplicaStatus, generation: u64, span: &Span) -> Result<(), Error> {
        let shared = self.shared;
        if !status.is_ready() {
            shared.change(|state| state.checked_in = None);
        } else if span.start > status.log_start || span.sound_from > status.high_watermark {
            let why = "the log has lost entries on whose retention or compaction the index relies";
            shared.change(|state| shared.rebuild(state, 0, why));
        } else if self.fits_log(generation, span, span.to > status.high_watermark).await? {
            shared.change(|state| state.checked_in = (state.generation == generation).then_some(status.term));
        }
        Ok(())
    }

    /// Returns whether the log has the last batch that the index has read. If not, discards the newest part.
    ///
    /// Only committed records are indexed, but a log can lose even those: by a forced recovery, or by a power failure
    /// under relaxed flushes. Records that take their offsets have a later epoch.
    async fn fits_log(&self, generation: u64, span: &Span, is_ahead: bool) -> Result<bool, Error> {
        let shared = self.shared;
        if span.is_empty() || is_injected(Bug::KeepRunsOfOtherLog) {
            return Ok(true);
        }
        if !is_ahead && self.epoch_before(span.to).await? == span.epoch {
            return Ok(true);
        }
        shared.change(|state| {
            if state.generation == generation {
                let ends_with_run = state.tables().all(|table| table.span.is_empty());
                let kept = state.runs.len() - usize::from(ends_with_run);
                shared.rebuild(state, kept, "the log has lost records that the index had read");
                state.checked_in = None;
            }
        });
        Ok(false)
    }

    /// Returns the epoch of the log's batch that holds the offset before `end`.
    async fn epoch_before(&self, end: Offset) -> Result<LeaderEpoch, Error> {
        let shared = self.shared;
        let answer = shared.receive(shared.read_batch(end.plus(-1))).await?;
        let first = |answer: &ReadAnswer| batches(answer).next().transpose().map(|it| it.map(|(header, _)| header));
        Ok(shared.parse(answer, first).await?.ok_or_else(|| behind(shared))?.leader_epoch)
    }

    /// Reads the next batches into the table.
    async fn read(&mut self, generation: u64, span: &Span) -> Result<(), Error> {
        let shared = self.shared;
        let (parts, from) = (&shared.parts, span.to);
        if parts.budget.is_full() && timeout(&*parts.env, parts.settings.wait_max, parts.budget.freed()).await.is_none()
        {
            let message = "the tables of this broker take all of `limits.key_index_bytes`, and wait to be written";
            return Err(shared.error(ErrorCode::Overloaded, message));
        }
        let mut turn = if self.is_behind { parts.budget.reads.acquire().await.ok() } else { None };
        let bytes_max = parts.settings.read_bytes_max.min(if self.is_behind { usize::MAX } else { SMALL_READ_BYTES });
        let request = ReadRequest { any_replica: true, committed: true, ..ReadRequest::new(from, bytes_max) };
        let Some(answer) = shared.receive_unless_loading(shared.read(request), || turn = None).await? else {
            return Ok(());
        };
        if answer.log_start > from {
            return Err(behind(shared));
        }
        let (cleanness, stable) = (answer.cleanness(), answer.last_stable_offset);
        let (partition, topic) = (parts.partition, shared.state.lock().topic);
        let mut digest = shared.parse(answer, move |answer| Digest::of(answer, from, partition, topic)).await?;
        if digest.to == from {
            return Err(behind(shared));
        }
        // Within one epoch, one leader has written both the last batch and the next.
        if digest.first_epoch != span.epoch {
            turn = None;
            if !self.fits_log(generation, span, false).await? {
                return Ok(());
            }
        }
        // Thousands of indexes may have begun a read below the limit.
        if parts.budget.is_full() {
            return Ok(());
        }
        self.is_behind = digest.to < stable;
        shared.change(|state| {
            if state.generation == generation {
                // Under the lock: a purge that comes later finds whatever this list does not know of yet.
                let erasures = parts.replica.erasures();
                digest.entries.retain(|entry| !is_erased(*entry, &erasures));
                add(shared, state, &digest, cleanness, stable);
            }
        });
        drop(turn);
        Ok(())
    }
}

/// Adds the entries of one read to the table, and records in its [`Span`] what compaction may have removed.
///
/// ```text
///  indexed.to                digest.holes_to    digest.to          last_stable
///  ----|------ this read, with holes ---|-----------|---- not read yet ----|
/// ```
///
/// A hole is an offset without a record. `log` says how far the log was compacted at the time of the read, and
/// `last_stable` is its last stable offset at that time.
fn add(shared: &Shared, state: &mut State, digest: &Digest, log: Cleanness, last_stable: Offset) {
    let indexed = state.span();
    let Digest { to, last_epoch: epoch, misplaced, partitions, strays, .. } = *digest;
    let mut span = Span { to, epoch, misplaced, partitions, strays, ..indexed.after() };
    if let Some(holes_to) = digest.holes_to {
        // A newer record of the same key may have caused a hole, so the index must read that record before it answers.
        // It can be anywhere below `last_stable`: `log.clean_to` rises only at the end of a pass of compaction.
        span.sound_from = last_stable;
        let may_lack_records = state.topic.is_compacted || log.clean_to > indexed.to;
        if may_lack_records {
            span.thinned_to = holes_to;
        }
        let may_lack_tombstones = log.dropped_to > indexed.to;
        if may_lack_tombstones {
            span.dropped_to = log.dropped_to.min(digest.to);
        }
        // The index may still have an entry that one of the missing tombstones has deleted.
        let may_keep_deleted_key = span.dropped_to > indexed.clean_to;
        if may_keep_deleted_key && !is_injected(Bug::KeepIndexPastTombstones) {
            return shared.rebuild(state, 0, "compaction may have removed tombstones that the index had not read");
        }
    }
    if !digest.entries.is_empty() {
        span.clean_to = log.clean_to.max(log.dropped_to);
    }
    if state.without_ids.end == indexed.to {
        state.without_ids.end = digest.first_with_id.unwrap_or(digest.to);
    }
    let was_empty = state.table.begun_at.is_none();
    state.table.add(&digest.entries, span, digest.log_bytes, shared.parts.env.elapsed());
    state.cleanness = log;
    state.has_caught_up |= digest.to >= last_stable;
    if was_empty || state.table.log_bytes >= shared.parts.settings.table_log_bytes {
        shared.has_work.notify_one();
    }
}

fn behind(shared: &Shared) -> Error {
    shared.error(ErrorCode::NotLeader, "the replica does not have the offsets that its status names")
}
