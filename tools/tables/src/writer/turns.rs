//! A writer's loop if its table shares the memory with others.
//!
//! The records wait in the topic. When a commit is due, the writer takes a turn: with a share of the memory, it reads
//! them and stores their file. So an idle table holds no rows and no reader, and its files are as large as any others.
//! Nothing in a turn waits for long, because a table in trouble must not keep the memory from the others.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::Duration;

use flowstone_client::Reader;
use flowstone_tables::{Refusal, Result, Version};
use tokio::time::{Instant, sleep, sleep_until};

use super::pending::Pending;
use super::reading::{ASSIGNMENT_MAX, FINISH_INTERVAL, Pause, Writer, stalled};
use crate::patience::Patience;
use crate::topic::of_cluster;

/// Memory of a turn besides its file: prefetched records, and the rows that await their row group.
const BUFFER_BYTES: usize = 24 << 20;
/// Longest time for which a turn reads.
const READING_MAX: Duration = Duration::from_secs(30);
/// The same if the topic's ends are unknown, as while one of its partitions has no leader.
const BLIND_READING_MAX: Duration = Duration::from_secs(1);
/// Time after which a turn gives up waiting for records, the registry or the lake.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// How a turn has ended.
struct Turn {
    pause: Pause,
    /// Whether records were left for another turn, which is due at once.
    has_more: bool,
    /// The table after the turn's commit.
    committed: Option<Version>,
}

impl Writer<'_> {
    /// Gives the group some time for its first assignment. A look at the table and the topic before it would be in vain.
    pub(super) async fn await_first_partitions(&mut self) {
        tokio::select! {
            Ok(_) = self.stop.wait_for(|is_asked| *is_asked) => {}
            // After a failure the writer joins again.
            _ = self.group.changed() => {}
            () = sleep(ASSIGNMENT_MAX / 2) => {}
        }
    }

    /// Copies this writer's partitions in turns, for as long as they stay the same.
    pub(super) async fn read_in_turns(&mut self) -> Result<ControlFlow<()>> {
        let partitions = self.group.join().await?;
        // A writer that has just joined has no partitions yet, and knows nothing of its work.
        let mut is_settled = !partitions.is_empty();
        let mut is_due = true;
        let mut committed = None;
        loop {
            let version = match committed.take() {
                Some(version) => version,
                None => self.table.load().await?,
            };
            let mut ends = BTreeMap::new();
            let is_known = self.look(&version, &partitions, &mut ends).await?;
            if is_settled && self.is_done(&version) {
                return Ok(ControlFlow::Break(()));
            }
            if self.settings.is_once {
                ends.clone_from(&self.goals);
            }

            let ends = is_known.then_some(&ends);
            let pause = if is_due && may_be_behind(&version, &partitions, ends) {
                let turn = match self.take_turn(version, &partitions, ends).await? {
                    Ok(turn) => turn,
                    Err(refusal) => return self.start_again(refusal).await,
                };
                is_due = turn.has_more;
                committed = turn.committed;
                if is_known && matches!(turn.pause, Pause::Due) {
                    self.monitor.confirm();
                }
                turn.pause
            } else {
                self.table.publish().await?;
                drop(version);
                if is_known && is_settled {
                    self.monitor.confirm();
                }
                is_settled = true;
                is_due = true;
                self.rest(!partitions.is_empty()).await
            };

            match pause {
                Pause::Due => {}
                Pause::Stop => return Ok(ControlFlow::Break(())),
                Pause::Restart(cause) => return cause.map(ControlFlow::Continue),
            }
        }
    }

    /// Waits until the next commit is due.
    async fn rest(&mut self, has_partitions: bool) -> Pause {
        let interval = match self.settings.commit_interval {
            _ if self.settings.is_once => FINISH_INTERVAL,
            interval if has_partitions => interval,
            interval => interval.max(ASSIGNMENT_MAX),
        };
        tokio::select! {
            Ok(_) = self.stop.wait_for(|is_asked| *is_asked) => Pause::Stop,
            changed = self.group.changed() => Pause::Restart(changed),
            () = sleep(interval) => Pause::Due,
            Ok(()) = self.erased.changed() => Pause::Due,
        }
    }

    /// Waits for a share of the memory, reads towards `ends`, and commits.
    async fn take_turn(
        &mut self,
        version: Version,
        partitions: &[i32],
        ends: Option<&BTreeMap<i32, i64>>,
    ) -> Result<Result<Turn, Refusal>> {
        let settings = self.settings;
        // A file with rows of several periods is split before it is stored.
        let copies = if version.period()?.is_some() { 2 } else { 1 };
        let share = tokio::select! {
            Ok(_) = self.stop.wait_for(|is_asked| *is_asked) => {
                return Ok(Ok(Turn { pause: Pause::Stop, has_more: false, committed: None }));
            }
            share = settings.memory.take(copies * settings.commit_bytes + BUFFER_BYTES) => share,
        };

        let monitor = self.monitor.clone();
        let patience = Patience::new(Some(WAIT_MAX), move |error| monitor.fail(error));
        let mut pending = Pending::new(&version, partitions, &self.starts, &self.registry, settings)?;
        let mut reader = self.reader(&version, partitions).await?;
        let pause = self.read(&mut reader, &mut pending, ends, &patience).await?;
        let has_more = ends.is_some_and(|ends| pending.unread(ends) > 0);
        self.put_away(reader, partitions, ends.is_some() && !has_more);
        if !pending.has_moved() {
            return Ok(Ok(Turn { pause, has_more, committed: None }));
        }
        let stored = match self.store(&mut pending, &patience).await? {
            Ok(stored) => stored,
            Err(refusal) => return Ok(Err(refusal)),
        };

        // The commit is repeated through an outage, so that no further file is stored meanwhile.
        drop(pending);
        drop(share);
        match self.commit_stored(stored).await? {
            Ok(version) => {
                // Otherwise a look follows, which does that.
                if !matches!(pause, Pause::Due) {
                    self.group.show(&version.progress).await;
                }
                Ok(Ok(Turn { pause, has_more, committed: Some(version) }))
            }
            Err(refusal) => Ok(Err(refusal)),
        }
    }

    /// Leaves a reader to the next turn if it `has_caught_up`. Any other may be in trouble, or full of prefetched records.
    fn put_away(&self, mut reader: Reader, partitions: &[i32], has_caught_up: bool) {
        if has_caught_up {
            partitions.iter().for_each(|partition| reader.remove(&self.settings.topic, *partition));
            self.connections.leave_reader(reader);
        }
    }

    /// Reads until `ends` are reached, the file is full, or the turn's time is over.
    async fn read(
        &mut self,
        reader: &mut Reader,
        pending: &mut Pending<'_>,
        ends: Option<&BTreeMap<i32, i64>>,
        patience: &Patience,
    ) -> Result<Pause> {
        let over_at = Instant::now() + if ends.is_some() { READING_MAX } else { BLIND_READING_MAX };
        loop {
            let fetched = tokio::select! {
                biased;
                Ok(_) = self.stop.wait_for(|is_asked| *is_asked) => return Ok(Pause::Stop),
                changed = self.group.changed() => return Ok(Pause::Restart(changed)),
                () = sleep_until(over_at) => return Ok(Pause::Due),
                fetched = reader.next() => Some(fetched),
                () = sleep(WAIT_MAX) => None,
            };
            let added = match fetched {
                Some(Ok(fetched)) => pending.add(&fetched, self.is_compacted, patience).await?,
                Some(Err(error)) => Err(of_cluster(error)),
                None => Err(stalled(reader)),
            };
            if added.is_err() {
                return Ok(Pause::Restart(added));
            }

            let has_caught_up = ends.is_some_and(|ends| pending.unread(ends) == 0);
            if has_caught_up || pending.rows.size() >= self.settings.commit_bytes {
                return Ok(Pause::Due);
            }
            tokio::task::yield_now().await;
        }
    }
}

/// Returns whether the table lacks records of these partitions, or whether that is unknown.
fn may_be_behind(version: &Version, partitions: &[i32], ends: Option<&BTreeMap<i32, i64>>) -> bool {
    let Some(ends) = ends else { return !partitions.is_empty() };
    let is_behind = |partition: &i32| ends.get(partition) > Some(&version.progress.position(*partition).offset);
    partitions.iter().any(is_behind)
}
