//! A writer's loop: it reads for an interval, commits, and compares the table with the topic.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::pin::pin;
use std::time::{Duration, Instant};

use flowstone_client::{Client, Reader};
use flowstone_registry::Registry;
use flowstone_tables::{ErrorKind, Refusal, Result, Table, Version};
use tokio::sync::watch;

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
const FINISH_INTERVAL: Duration = Duration::from_secs(1);
/// Time without a record after which a writer that has some to read counts as stalled.
const STALL_MIN: Duration = Duration::from_secs(10);

pub(super) struct Writer<'a> {
    pub(super) client: Client,
    pub(super) registry: Registry,
    pub(super) table: Table,
    pub(super) group: Group,
    pub(super) settings: &'a Settings,
    pub(super) monitor: &'a Monitor,
    pub(super) patience: Patience,
    /// The end of each partition at the start. Reaching them is worth an early commit; only `is_once` keeps them after.
    pub(super) goals: BTreeMap<i32, i64>,
    /// Starts a round of upkeep.
    pub(super) upkeep: watch::Sender<()>,
    /// The warnings about columns and losses that were given.
    pub(super) warned: BTreeSet<String>,
    pub(super) stop: watch::Receiver<bool>,
}

/// Why an interval has ended. What was read is committed in each case.
enum Pause {
    Due,
    Stop,
    /// The partitions have changed, or reading has failed.
    Restart(Result<()>),
}

impl Writer<'_> {
    pub(super) async fn run(&mut self) -> Result<()> {
        let (mut outage, mut commits) = (self.patience.clone(), 0);
        while !*self.stop.borrow() {
            let ended = self.read_from_table().await;
            if std::mem::replace(&mut commits, self.monitor.status().commits) != commits {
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
        let (partitions, mut version) = (self.group.join().await?, self.table.load().await?);
        let mut reader = self.reader(&version, &partitions).await?;
        let (mut ends, mut has_committed, mut moved_at) = (BTreeMap::new(), false, Instant::now());
        // A writer that has just joined has no partitions yet, and knows nothing of its work.
        let mut is_settled = !partitions.is_empty();
        loop {
            let mut pending = Pending::new(&version, &partitions, &self.registry, self.settings).await?;
            let is_stalled = pending.unread(&ends) > 0 && moved_at.elapsed() >= STALL_MIN;
            let is_known = self.look(&version, &partitions, &mut ends).await?;
            match reader.obstacle() {
                why if is_stalled => {
                    let why = why.map_or("the topic has new records, but none arrives".to_owned(), |it| it.to_string());
                    return Err(ErrorKind::Unavailable.because(why));
                }
                Some(why) if has_committed => self.monitor.fail(&why),
                _ if is_known && is_settled && (has_committed || pending.unread(&ends) == 0) => self.monitor.confirm(),
                _ => {}
            }
            if is_settled && self.is_done(&version) {
                return Ok(ControlFlow::Break(()));
            }

            let was_idle = pending.unread(if self.settings.is_once { &self.goals } else { &ends }) == 0;
            let pause = self.fill(&mut reader, &mut pending, &ends).await?;
            (has_committed, is_settled) = (pending.has_moved(), true);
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

    fn is_done(&self, version: &Version) -> bool {
        let is_reached = |(partition, goal): (&i32, &i64)| version.progress.position(*partition).offset >= *goal;
        self.settings.is_once && self.goals.iter().all(is_reached)
    }

    async fn reader(&self, version: &Version, partitions: &[i32]) -> Result<Reader> {
        let (name, progress) = (&self.settings.topic, &version.progress);
        let mut reader = self.client.consumer().prefetch_bytes(PREFETCH_BYTES).reader().map_err(of_cluster)?;
        for &partition in partitions {
            reader.add(name, partition, cursor(progress.position(partition))).await.map_err(of_cluster)?;
        }
        // The reader stays with the topic that had the name just now.
        topic::check_id(&self.client.admin().describe_topic(name).await.map_err(of_cluster)?, progress)?;
        Ok(reader)
    }

    /// Compares the table with the topic, and shows the lag. Returns whether `ends` are now the topic's.
    async fn look(&mut self, version: &Version, partitions: &[i32], ends: &mut BTreeMap<i32, i64>) -> Result<bool> {
        self.group.show(&version.progress).await;
        // A writer that is done may end before the group has given it any partition.
        let is_done = self.is_done(version);
        let is_own = |partition| is_done || partitions.contains(&partition);
        if self.settings.has_upkeep && is_own(0) {
            self.upkeep.send_replace(());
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
        for loss in topic.losses_ahead(&version.progress, partitions) {
            self.warn_once(loss);
        }
        *ends = topic.offsets.iter().map(|it| (it.partition, it.last_stable_offset)).collect();
        let own = topic.offsets.iter().filter(|it| partitions.contains(&it.partition));
        let lag = own.map(|it| it.high_watermark - version.progress.position(it.partition).offset).sum();
        self.monitor.update(|status| (status.lag_offsets, status.partitions) = (Some(lag), partitions.len()));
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
            self.monitor.update(|it| (it.pending_rows, it.unread_offsets) = (pending.count, pending.unread(ends)));
            let fetched = tokio::select! {
                Ok(_) = self.stop.wait_for(|is_asked| *is_asked) => return Ok(Pause::Stop),
                changed = self.group.changed() => return Ok(Pause::Restart(changed)),
                () = &mut due => return Ok(Pause::Due),
                fetched = reader.next(), if !is_finished => fetched,
            };
            let added = match fetched {
                Ok(fetched) => pending.add(&fetched, &self.patience).await?,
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
        let (files, mut change, began) = (pending.rows.finish().map_err(of_columns)?, pending.change(), Instant::now());
        for file in files {
            // The check comes first, so that rows from before an erasure are not even stored.
            let store = || async {
                let version = self.table.load().await?;
                match change.check(&version) {
                    Ok(()) => data::store(&self.table, &version, &file).await.map(Ok),
                    Err(refusal) => Ok(Err(refusal)),
                }
            };
            match self.patience.repeat(store).await? {
                Ok(stored) => change.added.push(stored),
                Err(refusal) => return Ok(Err(refusal)),
            }
        }
        let committed = self.patience.commit(&self.table, &change).await?;
        Ok(committed.inspect(|version| self.report(pending, version, began.elapsed())))
    }

    fn report(&mut self, pending: &mut Pending<'_>, version: &Version, took: Duration) {
        self.monitor.update(|status| {
            status.rows += pending.count;
            status.bad_records += pending.bad_records;
            status.commits += 1;
            status.commit_time += took;
            status.pending_rows = 0;
        });
        let bad = pending.first_bad.as_ref().map(|place| {
            format!("bad records: {}, the first at {place}; their rows have `_raw` and `_error`", pending.bad_records)
        });
        pending.rows.take_warnings().into_iter().for_each(|warning| self.warn_once(warning));
        if let Some(warning) = bad {
            self.monitor.tell(Event::Warning(&warning));
        }
        self.monitor.tell(Event::Committed(pending.count, version));
    }

    fn warn_once(&mut self, warning: String) {
        if self.warned.insert(warning.clone()) {
            self.monitor.tell(Event::Warning(&warning));
        }
    }

    async fn start_again(&self, refusal: Refusal) -> Result<ControlFlow<()>> {
        self.monitor.tell(Event::Note(&format!("reading again from the table's positions, because {refusal}")));
        // A file with an erased key may have arrived after the erasure's own sweep.
        if refusal == Refusal::Fenced {
            self.patience.repeat(|| self.table.sweep()).await?;
        }
        Ok(ControlFlow::Continue(()))
    }
}
