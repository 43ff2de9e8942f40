//! [`Copier`]: joins the parts into one state machine, and hands each answer to the part that has asked.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use flowstone_protocol::TopicPartition;

use crate::appends::Appends;
use crate::beginning::Beginnings;
use crate::context::{Context, HistoryStep, Purpose};
use crate::follow::Follow;
use crate::history::History;
use crate::links::Links;
use crate::mirror_reads;
use crate::promotion::Promotion;
use crate::repair::Repair;
use crate::report::Reports;
use crate::requests::{Answer, Effect, Note, Outcome, RequestId};
use crate::round::SyncRound;
use crate::settings::{Job, Mode, Settings};
use crate::snapshot::Snapshots;
use crate::topics::{Standing, Topics};

/// All decisions of a copier. It does no I/O and reads no clock.
pub struct Copier {
    cx: Context,
    topics: Topics,
    follow: Follow,
    history: History,
    links: Links,
    appends: Appends,
    snapshots: Snapshots,
    round: SyncRound,
    reports: Reports,
    beginnings: Beginnings,
    promotion: Option<Promotion>,
    repair: Option<Repair>,
    /// When all partitions are looked at again. That takes too long to be done for each answer.
    scan_at: Duration,
    is_source_connected: bool,
    is_destination_connected: bool,
}

/// How far a copier has come.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// Offsets that the source is known to have and the mirror lacks.
    pub lag_offsets: u64,
    /// Whether `lag_offsets` covers all partitions, with recent ends.
    pub is_lag_known: bool,
    /// Bytes of this copier's batches that the destination has committed.
    pub bytes: u64,
    /// Offsets that this copier has skipped, because the source had deleted them.
    pub skipped_offsets: u64,
    /// Whether the last listing of the source has succeeded.
    pub is_source_connected: bool,
    /// Whether the last listing or report at the destination has succeeded.
    pub is_destination_connected: bool,
    /// Whether the destination has been asked to promote the topics.
    pub is_promoting: bool,
    /// Whether users, ACLs and quotas were in step at the last look; `None` if they are not copied. The task sets it.
    pub is_access_in_step: Option<bool>,
}

impl Copier {
    /// Creates a copier, which begins with the first [`Self::poll`].
    pub fn new(job: Job, settings: Settings, mode: Mode) -> Self {
        Self {
            promotion: if let Mode::Promote(selection) = &mode {
                Some(Promotion::new(selection.clone()))
            } else {
                None
            },
            repair: mode.repaired().cloned().map(Repair::new),
            beginnings: Beginnings::default(),
            cx: Context::new(job, settings, mode),
            topics: Topics::default(),
            follow: Follow::default(),
            history: History::default(),
            links: Links::default(),
            appends: Appends::default(),
            snapshots: Snapshots::default(),
            round: SyncRound::default(),
            reports: Reports::default(),
            scan_at: Duration::ZERO,
            is_source_connected: false,
            is_destination_connected: false,
        }
    }

    /// Returns what has to be done, in order. Call it after answers, and every [`Settings::tick`] unless the copier
    /// [rests](Self::rests_until). `now` counts from any fixed moment, and never decreases.
    pub fn poll(&mut self, now: Duration) -> Vec<Effect> {
        self.cx.now = now;
        if self.cx.outcome.is_none() {
            self.follow.poll(&mut self.cx);
            if now >= self.scan_at {
                self.scan();
            }
        }
        if self.follow.has_begun && self.cx.outcome.is_none() {
            self.links.poll(&mut self.cx, &mut self.topics, &self.appends);
        }
        std::mem::take(&mut self.cx.effects)
    }

    fn scan(&mut self) {
        let Self { cx, topics, .. } = self;
        self.scan_at = cx.now + cx.settings.tick / 2;
        cx.problems.expire(cx.now);
        if let Some(cluster) = self.follow.cluster.clone().filter(|_| self.follow.has_begun) {
            if self.history.poll(cx, topics) {
                self.reports.hurry();
            }
            if self.repair.as_mut().is_some_and(|repair| repair.poll(cx, topics)) {
                self.reports.hurry();
            }
            self.appends.ask_for_ends(cx, topics);
            self.beginnings.poll(cx, topics);
            mirror_reads::poll(cx, topics);
            if !cx.mode.is_dry() {
                self.follow.continue_restored(cx, topics);
            }
            // The rounds of a repair would take the other topics for left behind.
            if self.repair.is_none() && !cx.clearance.is_parted && !matches!(cx.mode, Mode::Judge) {
                self.snapshots.poll(cx, &cluster, topics.live().next().is_some());
            }
            if self.round.poll(cx, topics) {
                self.reports.hurry();
            }
            if let Some(promotion) = &mut self.promotion {
                promotion.poll(cx, topics);
            }
        }
        if !cx.mode.is_dry() {
            self.reports.poll(cx, topics);
        }
        // The last report of a repair ends the stops, even if no other copier runs.
        if let Some(repair) = self.repair.as_mut().filter(|_| cx.mode.is_dry() || self.reports.is_idle()) {
            repair.conclude(cx);
        }
    }

    /// Returns when the next look, round or report is due, if the copier only waits for new records until then.
    pub fn rests_until(&self) -> Option<Duration> {
        let cx = &self.cx;
        let is_calm =
            matches!(cx.mode, Mode::Run) && !cx.is_outdated && cx.clearance.is_certain && self.round.is_idle();
        let is_waiting = is_calm && self.links.waiting_fetches(cx) == Some(cx.open.len());
        is_waiting.then(|| self.follow.due(cx).min(self.snapshots.due).min(self.reports.due))
    }

    /// Returns the mirror's topics, with the state of each partition.
    #[cfg(feature = "net")]
    pub(crate) fn topics(&self) -> &Topics {
        &self.topics
    }

    /// Notes that a partition of the mirror has begun an erasure.
    pub fn erased(&mut self, tp: TopicPartition) {
        let topic = self.topics.mirrored.get_mut(&tp.topic);
        let index = tp.partition.get().unsigned_abs() as usize;
        if let Some(partition) = topic.and_then(|topic| topic.partitions.get_mut(index)) {
            partition.copy.erased();
        }
    }

    /// Takes the answer to a request.
    ///
    /// # Panics
    /// If the answer is not of the kind that the request gives.
    pub fn answered(&mut self, now: Duration, id: RequestId, answer: Answer) {
        let Self { cx, topics, history, .. } = self;
        cx.now = now;
        let Some((asked, purpose)) = cx.open.remove(&id).filter(|_| cx.outcome.is_none()) else { return };
        match &answer {
            Answer::Topics(result) => connected(cx, &mut self.is_source_connected, result.is_ok(), "source"),
            Answer::Mirror(result) => connected(cx, &mut self.is_destination_connected, result.is_ok(), "destination"),
            Answer::Reported(result) => {
                connected(cx, &mut self.is_destination_connected, result.is_ok(), "destination")
            }
            _ => {}
        }
        if let (Purpose::Snapshot, Answer::Topics(listing)) = (&purpose, &answer) {
            history.listed(cx, asked, listing);
        }
        let mut has_looked = false;
        match (purpose, answer) {
            (Purpose::Append(tp, sent), Answer::Appended(result)) => {
                self.appends.answered(cx, topics, (tp, sent), &result)
            }
            (Purpose::Read(link), Answer::Fetched(answer)) => {
                self.links.fetched(cx, topics, &mut self.appends, (link, asked), answer);
            }
            (Purpose::Read(link), Answer::Checked(answer)) => {
                self.links.checked(cx, topics, (link, asked), answer);
                self.scan_at = now;
            }
            (Purpose::Compare(tp, ticket), Answer::Read(answer)) => {
                mirror_reads::answered(cx, topics, (tp, ticket), &answer)
            }
            (Purpose::Beginning, Answer::Offsets(offsets)) => self.beginnings.answered(cx, topics, offsets),
            (Purpose::Pass, Answer::Reported(answer)) => {
                if self.round.passed(cx, topics, answer.err()) {
                    self.reports.hurry();
                }
            }
            (Purpose::Look, Answer::Topics(listing)) => has_looked = self.follow.listed(cx, topics, history, listing),
            (Purpose::Look, Answer::Mirror(mirror)) => {
                has_looked = self.follow.described(cx, topics, history, asked, mirror)
            }
            (Purpose::History(step), answer) => {
                match (step, answer) {
                    (HistoryStep::List, Answer::Topics(listing)) => history.probed(cx, asked, listing),
                    (HistoryStep::Compare(listing, revision), Answer::Compared(differences)) => {
                        history.compared(cx, topics, (&listing, revision), differences);
                    }
                    (HistoryStep::Store(stored, accepted), Answer::Reported(answer)) => {
                        history.written(cx, topics, (*stored, accepted), answer.err());
                    }
                    (step, answer) => panic!("the request for {step:?} was answered with {answer:?}"),
                }
                self.scan_at = now;
            }
            (Purpose::Change(change), Answer::Done(result)) => self.follow.changed(cx, topics, change, result),
            (Purpose::Snapshot, answer) => {
                let Some(snapshot) = self.snapshots.answered(cx, answer).map(Arc::new) else { return };
                if let Some(promotion) = &mut self.promotion {
                    promotion.observe(cx, topics, &snapshot);
                }
                self.round.take(cx, topics, snapshot);
            }
            (Purpose::CopyOffsets(groups), Answer::OffsetsCopied(answer)) => {
                if self.round.answered(cx, topics, &groups, answer) {
                    self.reports.hurry();
                }
            }
            (Purpose::CopyQueue(name, read), Answer::QueueCopied(answer)) => {
                if self.round.queue_copied(cx, topics, (&name, &read), answer) {
                    self.reports.hurry();
                }
            }
            (Purpose::Report(points), Answer::Reported(answer)) => {
                self.reports.answered(cx, topics, (asked, points), answer)
            }
            (Purpose::End, Answer::Done(result)) => {
                if let Some(promotion) = &mut self.promotion {
                    promotion.ended(cx, result);
                }
            }
            (purpose, answer) => panic!("the request for {purpose:?} was answered with {answer:?}"),
        }
        if has_looked {
            self.links.arrange(cx, topics);
            if !self.follow.has_begun {
                self.reports.hurry();
            }
            self.scan_at = now;
        }
    }

    /// Asks whether what the owner has read at the source until `now` may be written at the destination. The answer is
    /// [`Self::clearance`] of the same moment.
    pub fn ask_for_clearance(&mut self, now: Duration) {
        self.history.want(now);
        self.scan_at = now;
    }

    /// Returns whether what was read at the source before the moment `at` is of the history that the mirror follows;
    /// `None` while that is open.
    pub fn clearance(&self, at: Duration) -> Option<bool> {
        self.cx.clearance.of(at)
    }

    /// Makes the next report due at once, because its owner has something to add to it.
    pub fn report_soon(&mut self) {
        self.reports.hurry();
    }

    /// Returns how the copier's work has ended, if it has. It then asks for nothing more.
    pub fn outcome(&self) -> Option<&Outcome> {
        self.cx.outcome.as_ref()
    }

    /// Returns the figures for metrics and progress. It looks at every partition.
    pub fn status(&self) -> Status {
        let Context { now, settings, .. } = &self.cx;
        let lags = self.topics.live().flat_map(|(_, topic)| {
            topic.partitions.iter().map(move |partition| match topic.standing {
                // A partition that the source lacks has nothing to copy.
                Standing::Copied(_) if partition.source.is_none() => Some(0),
                Standing::Copied(_) => partition.copy.lag(*now, settings),
                Standing::Missing { gone: true, .. } => Some(0),
                _ => None,
            })
        });
        let (lag_offsets, is_known) = lags.fold((0, true), |(sum, is_known): (u64, bool), lag| {
            (sum.saturating_add(lag.unwrap_or(0) as u64), is_known && lag.is_some())
        });
        let has_all = self
            .follow
            .cluster
            .as_ref()
            .is_some_and(|cluster| cluster.topics.iter().all(|topic| !self.topics.lacks_mirror(&topic.name)));
        Status {
            lag_offsets,
            is_lag_known: is_known && has_all,
            bytes: self.appends.copied_bytes,
            skipped_offsets: self.appends.skipped_offsets,
            is_source_connected: self.is_source_connected,
            is_destination_connected: self.is_destination_connected,
            is_access_in_step: None,
            is_promoting: self.promotion.as_ref().is_some_and(Promotion::is_ending),
        }
    }
}

fn connected(cx: &mut Context, was: &mut bool, is: bool, side: &str) {
    if is && !*was {
        cx.note(Note::Progress(format!("connected to the {side}")));
    }
    *was = is;
}

impl fmt::Debug for Copier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Copier").field("job", &self.cx.job).field("topics", &self.topics).finish_non_exhaustive()
    }
}
