//! A writer's loop: it reads for an interval, commits, and compares the table with the topic.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::pin::pin;
use std::time::{Duration, Instant};

use flowstone_client::{Client, Reader};
use flowstone_registry::Registry;
use flowstone_tables::{Change, Error, ErrorKind, Refusal, Result, Table, Version};
use tokio::sync::watch;

use super::connections::Connections;
use super::erasures::Erasures;
use super::group::Group;
use super::pending::Pending;
use super::settings::Settings;
use super::status::{Event, Monitor};
use crate::data::{self, of_columns};
use crate::patience::Patience;
use crate::topic::{self, Topic, cursor, of_cluster};

/// Bytes that each broker may send ahead. Nothing is read during a commit, so an outage takes no more memory.
const PREFETCH_BYTES: usize = 1 << 20;
/// Interval at which a writer with `is_once` looks whether other writers have finished.
pub(super) const FINISH_INTERVAL: Duration = Duration::from_secs(1);
/// Time in which the group gives a new member its partitions, if it has any for it.
pub(super) const ASSIGNMENT_MAX: Duration = Duration::from_secs(10);
/// Time without a record after which a writer that has some to read counts as stalled.
const STALL_MIN: Duration = Duration::from_secs(10);

pub(super) struct Writer<'a> {
    pub(super) client: Client,
    pub(super) connections: Connections,
    pub(super) registry: Registry,
    pub(super) table: Table,
    pub(super) group: Group,
    pub(super) settings: &'a Settings,
    pub(super) monitor: &'a Monitor,
    pub(super) patience: Patience,
    /// The end of each partition at the start. Reaching them is worth an early commit; only `is_once` keeps them after.
    pub(super) goals: BTreeMap<i32, i64>,
    /// The first offset of each partition at the start.
    pub(super) starts: BTreeMap<i32, i64>,
    /// Whether the topic was compacted at the last look, or its settings were hidden.
    pub(super) is_compacted: bool,
    /// Gives upkeep a turn, with the table's sequence number.
    pub(super) upkeep: watch::Sender<i64>,
    /// The partitions whose erasures this writer repeats.
    pub(super) erasing: watch::Sender<Vec<i32>>,
    /// Changes after each attempt to repeat erasures, whose result the group must show.
    pub(super) erased: watch::Receiver<bool>,
    /// The warnings about columns and losses that were given.
    pub(super) warned: BTreeSet<String>,
    pub(super) stop: watch::Receiver<bool>,
}

/// Why an interval has ended. What was read is committed in each case.
pub(super) enum Pause {
    Due,
    Stop,
    /// The partitions have changed, or reading has failed.
    Restart(Result<()>),
}

/// Rows whose files are stored, and not yet committed.
pub(super) struct Stored {
    change: Change,
    began: Instant,
    rows: u64,
    bad_records: u64,
    first_bad: Option<String>,
    warnings: Vec<String>,
}

impl Writer<'_> {
    pub(super) async fn run(&mut self) -> Result<()> {
        let mut outage = self.patience.clone();
        let mut commits_before = 0;
        while !*self.stop.borrow() {
            let ended = if self.settings.memory.is_limited() {
                self.read_in_turns().await
            } else {
                self.read_from_table().await
            };
            // A failure that follows a commit begins a new outage.
            let commits = self.monitor.status().commits;
            if commits != commits_before {
                commits_before = commits;
                outage = self.patience.clone();
            }
            match ended {
                Ok(ControlFlow::Break(())) => break,
                Ok(ControlFlow::Continue(())) => {}
                Err(error) => outage.wait(error).await?,
            }
        }
        Ok(())
    }

    /// Reads this writer's partitions from the table's positions, for as long as both are as expected.
    async fn read_from_table(&mut self) -> Result<ControlFlow<()>> {
        let partitions = self.group.join().await?;
        let mut version = self.table.load().await?;
        let mut reader = self.reader(&version, &partitions).await?;
        // The end of each partition at the last look.
        let mut ends = BTreeMap::new();
        // Whether the last interval had something to commit.
        let mut has_committed = false;
        // When the writer last committed, or had nothing to read.
        let mut moved_at = Instant::now();
        // A writer that has just joined has no partitions yet, and knows nothing of its work.
        let mut is_settled = !partitions.is_empty();
        loop {
            let mut pending = Pending::new(&version, &partitions, &self.starts, &self.registry, self.settings)?;
            let is_stalled = pending.unread(&ends) > 0 && moved_at.elapsed() >= STALL_MIN;
            let is_known = self.look(&version, &partitions, &mut ends).await?;
            if is_stalled {
                return Err(stalled(&reader));
            }
            let keeps_up = has_committed || pending.unread(&ends) == 0;
            match reader.obstacle() {
                // Commits of some partitions must not hide that another one cannot be read.
                Some(why) if has_committed => self.monitor.fail(&why),
                _ if is_known && is_settled && keeps_up => self.monitor.confirm(),
                _ => {}
            }
            if is_settled && self.is_done(&version) {
                return Ok(ControlFlow::Break(()));
            }

            let was_idle = pending.unread(if self.settings.is_once { &self.goals } else { &ends }) == 0;
            let pause = self.fill(&mut reader, &mut pending, &ends).await?;
            has_committed = pending.has_moved();
            is_settled = true;
            version = match self.commit(&mut pending).await? {
                Ok(version) => version,
                Err(refusal) => return self.start_again(refusal).await,
            };
            if has_committed || was_idle {
                moved_at = Instant::now();
            }
            if !matches!(pause, Pause::Due) {
                self.group.show(&version.progress).await;
            }
            match pause {
                Pause::Stop => return Ok(ControlFlow::Break(())),
                Pause::Restart(cause) => return cause.map(ControlFlow::Continue),
                Pause::Due if !pending.ends_at(&version) => return Ok(ControlFlow::Continue(())),
                Pause::Due => {}
            }
        }
    }

    /// Repeats the erasures of all partitions, after a writer with `is_once` has copied the records.
    pub(super) async fn erase_once(&mut self, mut erasures: Erasures) -> Result<()> {
        let partitions = Vec::from_iter(self.goals.keys().copied());
        let mut outage = self.patience.clone();
        let has_erased = loop {
            match erasures.catch_up(&partitions).await {
                Ok(has_erased) => break has_erased,
                Err(error) => outage.wait(error).await?,
            }
        };
        if has_erased {
            // Only a member with partitions can show that. If other writers have them all, those do so.
            if self.group.join().await?.is_empty() {
                tokio::time::timeout(ASSIGNMENT_MAX, self.group.changed()).await.unwrap_or(Ok(()))?;
            }
            let version = self.table.load().await?;
            self.group.show(&version.progress).await;
        }
        Ok(())
    }

    pub(super) fn is_done(&self, version: &Version) -> bool {
        let is_reached = |(partition, goal): (&i32, &i64)| version.progress.position(*partition).offset >= *goal;
        self.settings.is_once && self.goals.iter().all(is_reached)
    }

    pub(super) async fn reader(&self, version: &Version, partitions: &[i32]) -> Result<Reader> {
        let name = &self.settings.topic;
        let progress = &version.progress;
        let mut reader = match self.connections.take_reader() {
            Some(reader) => reader,
            None => self.client.consumer().prefetch_bytes(PREFETCH_BYTES).reader().map_err(of_cluster)?,
        };
        for &partition in partitions {
            reader.add(name, partition, cursor(progress.position(partition))).await.map_err(of_cluster)?;
        }
        // The reader stays with the topic that had the name just now.
        if self.client.topic_id(name).await.map_err(of_cluster)? != progress.topic_id {
            topic::check_id(&self.client.admin().describe_topic(name).await.map_err(of_cluster)?, progress)?;
        }
        Ok(reader)
    }

    /// Compares the table with the topic, and shows the lag. Returns whether `ends` are now the topic's.
    pub(super) async fn look(
        &mut self,
        version: &Version,
        partitions: &[i32],
        ends: &mut BTreeMap<i32, i64>,
    ) -> Result<bool> {
        self.group.show(&version.progress).await;
        if *self.erasing.borrow() != partitions {
            self.erasing.send_replace(partitions.to_vec());
        }
        // A writer that is done may end before the group has given it any partition.
        let is_done = self.is_done(version);
        let is_own = |partition| is_done || partitions.contains(&partition);
        if self.settings.has_upkeep && is_own(0) {
            self.upkeep.send_replace(version.metadata.last_sequence_number);
        }
        let topic = match Topic::look_up(&self.client, &self.settings.topic).await {
            // One partition without a leader must not stop the others.
            Err(error) if error.is_passing() && !self.settings.is_once => {
                self.monitor.fail(&error);
                return Ok(false);
            }
            topic => topic?,
        };
        topic.check(&version.progress, is_own)?;
        self.is_compacted = topic.may_be_compacted();
        for loss in topic.losses_ahead(&version.progress, partitions) {
            self.warn_once(loss);
        }
        *ends = topic.offsets.iter().map(|info| (info.partition, info.last_stable_offset)).collect();
        let own = topic.offsets.iter().filter(|info| partitions.contains(&info.partition));
        let lag = own.map(|info| info.high_watermark - version.progress.position(info.partition).offset).sum();
        self.monitor.update(|status| {
            status.lag_offsets = Some(lag);
            status.partitions = partitions.len();
        });
        Ok(true)
    }

    /// Reads until a commit is due.
    async fn fill(
        &mut self,
        reader: &mut Reader,
        pending: &mut Pending<'_>,
        ends: &BTreeMap<i32, i64>,
    ) -> Result<Pause> {
        let is_finished = self.settings.is_once && pending.unread(&self.goals) == 0;
        let mut due =
            pin!(tokio::time::sleep(if is_finished { FINISH_INTERVAL } else { self.settings.commit_interval }));
        loop {
            self.monitor.update(|status| {
                status.pending_rows = pending.count;
                status.unread_offsets = pending.unread(ends);
            });
            let fetched = tokio::select! {
                Ok(_) = self.stop.wait_for(|is_asked| *is_asked) => return Ok(Pause::Stop),
                changed = self.group.changed() => return Ok(Pause::Restart(changed)),
                () = &mut due => return Ok(Pause::Due),
                Ok(()) = self.erased.changed() => return Ok(Pause::Due),
                fetched = reader.next(), if !is_finished => fetched,
            };
            let added = match fetched {
                Ok(fetched) => pending.add(&fetched, self.is_compacted, &self.patience).await?,
                Err(error) => Err(of_cluster(error)),
            };
            if added.is_err() {
                return Ok(Pause::Restart(added));
            }
            let has_caught_up = !self.goals.is_empty() && pending.has_moved() && pending.unread(&self.goals) == 0;
            if has_caught_up && !self.settings.is_once {
                self.goals.clear();
            }
            if has_caught_up || pending.rows.size() >= self.settings.commit_bytes {
                return Ok(Pause::Due);
            }
            tokio::task::yield_now().await;
        }
    }

    /// Stores and commits the rows, if a position has moved. Returns the table's newest version.
    async fn commit(&mut self, pending: &mut Pending<'_>) -> Result<Result<Version, Refusal>> {
        if !pending.has_moved() {
            let version = self.table.load().await?;
            return self.table.publish().await.map(|()| Ok(version));
        }
        match self.store(pending, &self.patience).await? {
            Ok(stored) => self.commit_stored(stored).await,
            Err(refusal) => Ok(Err(refusal)),
        }
    }

    /// Stores the rows as files. The result no longer needs their memory.
    pub(super) async fn store(
        &self,
        pending: &mut Pending<'_>,
        patience: &Patience,
    ) -> Result<Result<Stored, Refusal>> {
        let files = pending.rows.finish().map_err(of_columns)?;
        let mut change = pending.change();
        let began = Instant::now();
        if !files.is_empty() {
            let columns = pending.rows.columns();
            // The check comes first, so that rows from before an erasure are not even stored.
            let store = || async {
                let version = self.table.load().await?;
                match change.check(&version) {
                    Ok(()) => data::store(&self.table, &version, columns, &files).await.map(Ok),
                    Err(refusal) => Ok(Err(refusal)),
                }
            };
            match patience.repeat(store).await? {
                Ok(stored) => change.added.extend(stored),
                Err(refusal) => return Ok(Err(refusal)),
            }
            self.monitor.update(|status| status.has_uncommitted_file = true);
        }
        Ok(Ok(Stored {
            change,
            began,
            rows: pending.count,
            bad_records: pending.bad_records,
            first_bad: pending.first_bad.take(),
            warnings: pending.take_warnings(),
        }))
    }

    pub(super) async fn commit_stored(&mut self, stored: Stored) -> Result<Result<Version, Refusal>> {
        let committed = self.patience.commit(&self.table, &stored.change).await?;
        self.monitor.update(|status| status.has_uncommitted_file = false);
        if let Ok(version) = &committed {
            self.report(stored, version);
        }
        Ok(committed)
    }

    fn report(&mut self, stored: Stored, version: &Version) {
        self.monitor.update(|status| {
            status.rows += stored.rows;
            status.bad_records += stored.bad_records;
            status.commits += 1;
            status.commit_time += stored.began.elapsed();
            status.pending_rows = 0;
        });
        for warning in stored.warnings {
            self.warn_once(warning);
        }
        if let Some(place) = stored.first_bad {
            let count = stored.bad_records;
            let warning = format!("bad records: {count}, the first at {place}; their rows have `_raw` and `_error`");
            self.monitor.tell(Event::Warning(&warning));
        }
        self.monitor.tell(Event::Committed(stored.rows, version));
    }

    fn warn_once(&mut self, warning: String) {
        if self.warned.insert(warning.clone()) {
            self.monitor.tell(Event::Warning(&warning));
        }
    }

    pub(super) async fn start_again(&self, refusal: Refusal) -> Result<ControlFlow<()>> {
        self.monitor.tell(Event::Note(&format!("reading again from the table's positions, because {refusal}")));
        // A file with an erased key may have arrived after the erasure's own sweep.
        if refusal == Refusal::Fenced {
            self.patience.repeat(|| self.table.sweep()).await?;
        }
        Ok(ControlFlow::Continue(()))
    }
}

/// Returns the error of a reader that has records to read, and gets none.
pub(super) fn stalled(reader: &Reader) -> Error {
    match reader.obstacle() {
        Some(why) => ErrorKind::Unavailable.because(why),
        None => ErrorKind::Unavailable.because("the topic has new records, but none arrives"),
    }
}
