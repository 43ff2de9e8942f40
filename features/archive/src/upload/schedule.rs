//! Gives the partitions that a broker leads their turns: several uploads side by side, and one compaction pass.
//!
//! A round reads the status of each replica, which sends it no request. A partition gets a turn if its status says that
//! an object is due. It also gets one now and then to notice new settings or a pass that is due.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use flowstone_basics::backoff::{Backoff, delay_after};
use flowstone_protocol::{Error, ErrorCode, Offset, Timestamp, TopicPartition};
use flowstone_replication::ArchiveStatus;
use flowstone_storage::Catalog;
use futures::StreamExt;
use futures::future::{self, BoxFuture, Either};
use futures::stream::FuturesUnordered;

use super::append::{Turn, Work};
use super::due::{Limits, Pending};
use super::leader::Leader;
use super::{UploadSettings, UploadStatus, Uploader};

/// Number of partitions that have their turn at once.
const TURNS_AT_ONCE: usize = 16;
/// Average number of idle partitions per round that get a turn.
const IDLE_TURNS_PER_ROUND: usize = 128;
/// Number of partitions that the status lists with the same problem.
const LISTED_MAX: usize = 10;

/// Returns the archived partitions that the broker leads, each with its high watermark.
pub(super) type Leaders<'a> = Box<dyn Fn() -> Vec<(ArchiveStatus, Offset, Leader)> + Send + 'a>;

/// Counts a failure at the [`Env::elapsed`](crate::Env::elapsed) time `now`, unless a delay is running. So requests
/// that ran side by side count as one failure.
fn back_off(backoff: &mut Backoff, now: Duration, settings: &UploadSettings) {
    if backoff.is_over(now) {
        backoff.failed_at(now, settings.backoff_min..=settings.backoff_max);
    }
}

/// The uploads or the compaction of a partition.
#[derive(Debug, Default)]
struct Task {
    /// Whether it waits in its queue or runs.
    is_busy: bool,
    backoff: Backoff,
    error: Option<(Timestamp, String)>,
}

impl Task {
    /// Returns true, and counts the task as busy, if it may be queued now.
    fn claim(&mut self, now: Duration) -> bool {
        let is_free = !self.is_busy && self.backoff.is_over(now);
        self.is_busy |= is_free;
        is_free
    }

    fn end(&mut self, tp: TopicPartition, error: Option<&Error>, uploader: &Uploader) {
        let Some(error) = error else {
            if self.error.is_some() {
                tracing::info!(%tp, "a partition is archived again");
            }
            return *self = Self::default();
        };
        self.is_busy = false;
        let settings = &uploader.settings;
        back_off(&mut self.backoff, uploader.env.elapsed(), settings);
        let delay = delay_after(self.backoff.failures(), settings.backoff_min..=settings.backoff_max);
        use ErrorCode::{LeaderNotReady, NoLeader, NotLeader, OffsetOutOfRange, Overloaded, ShuttingDown};
        // An election or retention has come between. That is a problem only if it goes on.
        let is_passing =
            matches!(error.code, NotLeader | NoLeader | LeaderNotReady | Overloaded | OffsetOutOfRange | ShuttingDown);
        if is_passing && delay < settings.backoff_max {
            return;
        }
        if self.error.is_none() {
            tracing::warn!(%tp, %error, "cannot archive a partition; trying again");
        }
        let since = self.error.take().map_or_else(|| uploader.env.now(), |(since, _)| since);
        self.error = Some((since, format!("partition {tp}: {}", error.message)));
    }
}

#[derive(Debug)]
struct Entry {
    work: Work,
    /// The latest round in which the broker led the partition.
    led_in: u64,
    /// When the latest turn ended, and the limits that it found.
    looked: Option<(Duration, Limits)>,
    upload: Task,
    pass: Task,
}

enum Done {
    Turn(TopicPartition, Result<Turn, Error>),
    Pass(TopicPartition, Result<(), Error>),
}

struct Schedule {
    uploader: Arc<Uploader>,
    rounds: u64,
    entries: BTreeMap<TopicPartition, Entry>,
    /// Partitions that wait for a turn or a pass. Each is in a queue at most once.
    turns: VecDeque<TopicPartition>,
    passes: VecDeque<TopicPartition>,
    running: FuturesUnordered<BoxFuture<'static, Done>>,
    is_pass_running: bool,
    /// While the store fails, one partition at a time tries it. Each attempt reads objects from the disk.
    store: Backoff,
}

pub(super) fn run<'a>(uploader: &Arc<Uploader>, leaders: Leaders<'a>) -> BoxFuture<'a, ()> {
    let mut schedule = Schedule {
        uploader: Arc::clone(uploader),
        rounds: 0,
        entries: BTreeMap::new(),
        turns: VecDeque::new(),
        passes: VecDeque::new(),
        running: FuturesUnordered::new(),
        is_pass_running: false,
        store: Backoff::default(),
    };
    Box::pin(async move {
        loop {
            schedule.round(leaders());
            let mut pause = schedule.uploader.env.sleep(schedule.uploader.settings.round);
            loop {
                schedule.start();
                match future::select(&mut pause, schedule.running.next()).await {
                    Either::Left(_) => break,
                    Either::Right((Some(done), _)) => schedule.end(done),
                    Either::Right((None, _)) => break pause.await,
                }
            }
        }
    })
}

impl Schedule {
    /// Queues the partitions whose turn has come, and publishes the status.
    fn round(&mut self, leaders: Vec<(ArchiveStatus, Offset, Leader)>) {
        let Self { uploader, entries, .. } = self;
        let (elapsed, now) = (uploader.env.elapsed(), uploader.env.now());
        let idle_turn_after = uploader.settings.round * leaders.len().div_ceil(IDLE_TURNS_PER_ROUND) as u32;
        let mut status = UploadStatus::default();
        self.rounds += 1;
        for (archive, high_watermark, leader) in leaders {
            let tp = leader.0.tp();
            let entry = entries.entry(tp).or_insert_with(|| {
                let work =
                    Work { uploader: Arc::clone(uploader), leader: leader.clone(), partition: uploader.partition(tp) };
                Entry { work, led_in: 0, looked: None, upload: Task::default(), pass: Task::default() }
            });
            (entry.work.leader, entry.led_in) = (leader, self.rounds);
            let (tails, tail_bytes) = entry.work.partition.tails_size();
            let is_full = archive.objects as usize >= Catalog::OBJECTS_MAX;
            let pending = Pending { bytes: archive.pending_bytes, since: archive.pending_since, tails };
            let is_due = entry.looked.is_none_or(|(at, limits)| {
                at + idle_turn_after <= elapsed || (!is_full && limits.objects_due(pending, now) > 0)
            });
            if is_due && entry.upload.claim(elapsed) {
                self.turns.push_back(tp);
            }
            // The pending bytes include control batches without an offset, which no object needs.
            let archived_to = entry.work.partition.tails_end().max(archive.catalog_end).unwrap_or(archive.local_start);
            if archived_to < high_watermark {
                status.pending_bytes += archive.pending_bytes.saturating_sub(tail_bytes);
            }
            status.stored_bytes += archive.stored_bytes;
            status.objects += u64::from(archive.objects);
            let errors = [status.error.take(), entry.upload.error.clone(), entry.pass.error.clone()];
            status.error = errors.into_iter().flatten().min();
            for (list, has) in
                [(&mut status.full_catalogs, is_full), (&mut status.many_aborts, archive.has_many_aborts)]
            {
                if has && list.len() < LISTED_MAX {
                    list.push(tp);
                }
            }
        }
        // A partition that is no longer led leaves the queues at once, and `entries` once its work has ended.
        let mut leaves = |tp: &TopicPartition, task: fn(&mut Entry) -> &mut Task| {
            entries.get_mut(tp).filter(|entry| entry.led_in < self.rounds).map(|entry| task(entry).is_busy = false)
        };
        self.turns.retain(|tp| leaves(tp, |entry| &mut entry.upload).is_none());
        self.passes.retain(|tp| leaves(tp, |entry| &mut entry.pass).is_none());
        entries.retain(|_, entry| entry.led_in == self.rounds || entry.upload.is_busy || entry.pass.is_busy);
        uploader.partitions.lock().retain(|_, partition| Arc::strong_count(partition) > 1);
        *uploader.status.lock() = status;
    }

    /// Starts as much of the queued work as may run.
    fn start(&mut self) {
        if self.uploader.is_paused.load(Ordering::Relaxed) || !self.store.is_over(self.uploader.env.elapsed()) {
            return;
        }
        let at_once = if self.store.failures() == 0 { TURNS_AT_ONCE } else { 1 };
        while self.running.len() < at_once + usize::from(self.is_pass_running)
            && let Some(tp) = self.turns.pop_front()
        {
            let work = self.entries[&tp].work.clone();
            self.running.push(Box::pin(async move { Done::Turn(tp, work.turn().await) }));
        }
        if !self.is_pass_running
            && let Some(tp) = self.passes.pop_front()
        {
            let work = self.entries[&tp].work.clone();
            self.running.push(Box::pin(async move { Done::Pass(tp, work.compact().await) }));
            self.is_pass_running = true;
        }
    }

    fn end(&mut self, done: Done) {
        let (Done::Turn(tp, _) | Done::Pass(tp, _)) = done;
        let entry = self.entries.get_mut(&tp).expect("a partition keeps its entry while it is busy");
        let now = self.uploader.env.elapsed();
        match done {
            Done::Pass(_, result) => {
                entry.pass.end(tp, result.as_ref().err(), &self.uploader);
                self.is_pass_running = false;
            }
            Done::Turn(_, Err(error)) => {
                entry.upload.end(tp, Some(&error), &self.uploader);
                entry.looked = None;
                if error.code == ErrorCode::StorageFailed {
                    back_off(&mut self.store, now, &self.uploader.settings);
                }
            }
            Done::Turn(_, Ok(turn)) if turn.was_held_back => entry.upload.is_busy = false,
            Done::Turn(_, Ok(turn)) => {
                entry.upload.end(tp, None, &self.uploader);
                entry.looked = Some((now, turn.limits));
                let is_led = entry.led_in == self.rounds;
                if turn.has_uploaded {
                    self.store = Backoff::default();
                    // More may be due by now.
                    if is_led && entry.upload.claim(now) {
                        self.turns.push_back(tp);
                    }
                }
                if !turn.is_pass_due && !entry.pass.is_busy {
                    entry.pass = Task::default();
                } else if is_led && entry.pass.claim(now) {
                    self.passes.push_back(tp);
                }
            }
        }
    }
}
