//! The consumer group of `flowstone verify`. Its members keep joining, leaving, and disappearing without notice. This
//! module checks that committed offsets never decrease, and that the group never commits past a record that no member
//! has read.

use super::ending::{stuck, told};
use super::reading::observe;
use super::{Log, Stop, Workbench, stopped};
use crate::commands::space::name_beside;
use crate::connect::connect;
use crate::failure::{Failure, Outcome};
use crate::output::stdio::say;
use flowstone_basics::random::Random;
use flowstone_checker::{GroupId, Isolation, Kind, Mark, Offset, ReaderId, View};
use flowstone_client::{Client, GroupConsumer, GroupEvent, Position, RecordBatch};
use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Number of consumer group members that `flowstone verify` runs at the same time.
const MEMBERS: usize = 3;
/// Maximum time that a consumer of `flowstone verify` stays in the consumer group. The actual time is random.
const LIFE_MAX: Duration = Duration::from_secs(12);
/// Time without heartbeats after which the group removes a member.
const SESSION_TIMEOUT: Duration = Duration::from_secs(6);
/// Time between two commits of a member.
const COMMIT_EVERY: Duration = Duration::from_millis(200);
/// Time between two requests for the committed offsets.
const ASK_INTERVAL: Duration = Duration::from_millis(100);
/// How long a consumer group member of `flowstone verify` pauses after an error.
const PAUSE: Duration = Duration::from_millis(200);

/// The consumer group that `flowstone verify` reads with, and the tasks that run the group's members.
pub(super) struct Members {
    group: Arc<Group>,
    tasks: JoinSet<()>,
    stop: watch::Sender<bool>,
}

/// State that all members of the consumer group share.
pub(super) struct Group {
    pub(super) bench: Arc<Workbench>,
    pub(super) name: String,
    mark: GroupId,
    /// For each partition, the offset ranges that the group's members have consumed, including offsets without a
    /// readable record. The lock is held only briefly.
    passed: Mutex<Vec<Vec<(i64, i64)>>>,
}

/// Starts the consumer group's members. They keep running after the producers stop, to read the remaining records.
pub(super) async fn start(bench: &Arc<Workbench>, client: &Client) -> Outcome<Members> {
    // Open the connections first: if one fails, there is nothing to clean up.
    let asking = connect(&bench.common).await?;
    let mut clients = Vec::new();
    for _ in 0..MEMBERS {
        clients.push(connect(&bench.common).await?);
    }
    let group = Group::begin(bench, client).await?;
    let (stop, stopping) = watch::channel(false);
    let mut tasks = JoinSet::new();
    for (number, client) in clients.into_iter().enumerate() {
        tasks.spawn(be_members(group.clone(), client, number as u64, stopping.clone()));
    }
    tasks.spawn(ask(group.clone(), asking, stopping));
    Ok(Members { group, tasks, stop })
}

impl Members {
    /// Waits until the consumer group has read each partition up to the offset given in `ends`, but no longer than the
    /// duration `heal`. Then stops the group's members and checks that they skipped no record.
    pub(super) async fn finish(&mut self, heal: Duration, ends: &[(Log, i64)]) {
        let committed = self.group.wait(heal, ends).await;
        let _ = self.stop.send(true);
        while self.tasks.join_next().await.is_some() {}
        self.group.judge(&committed);
    }

    pub(super) async fn clean_up(self, client: &Client) {
        drop(self.tasks);
        self.group.clean_up(client).await;
    }
}

impl Group {
    /// Creates a new consumer group, and commits for each partition the offset at which this `flowstone verify` run
    /// began.
    pub(super) async fn begin(bench: &Arc<Workbench>, client: &Client) -> Outcome<Arc<Group>> {
        let name = name_beside(client, &bench.topic, format!("verify-{:016x}", bench.run.0)).await;
        let positions: Vec<_> =
            bench.logs.iter().map(|log| Position::new(&bench.topic, log.partition, log.base)).collect();
        client.admin().reset_offsets(&name, &positions, false).await?;
        let mark = bench.history().group();
        let passed = Mutex::new(vec![Vec::new(); bench.logs.len()]);
        Ok(Arc::new(Group { bench: bench.clone(), name, mark, passed }))
    }

    fn passed(&self) -> MutexGuard<'_, Vec<Vec<(i64, i64)>>> {
        self.passed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that a group member has consumed the offsets `from..to` of `partition`.
    pub(super) fn pass(&self, partition: i32, from: i64, to: i64) {
        let mut passed = self.passed();
        let Some(ranges) = passed.get_mut(partition as usize) else { return };
        match ranges.last_mut() {
            Some(last) if last.1 == from => last.1 = to,
            _ => ranges.push((from, to)),
        }
    }

    /// Returns the consumer group's committed offsets by partition, as the cluster reports them. Also adds them to the
    /// history of observations that `flowstone verify` checks.
    async fn committed(&self, client: &Client) -> flowstone_client::Result<HashMap<i32, i64>> {
        let asked: Vec<_> = {
            let history = self.bench.history();
            let ask = |log: &Log| (*log, history.ask(log.id, Mark::Committed(self.mark), View::Fresh));
            self.bench.logs.iter().map(ask).collect()
        };
        let described = client.admin().describe_group(&self.name).await?;
        let offset = |log: &Log| {
            let offsets = described.offsets.iter();
            offsets
                .filter(|offset| offset.topic == self.bench.topic && offset.partition == log.partition)
                .map(|o| o.offset)
                .next()
        };
        let mut history = self.bench.history();
        let mut committed = HashMap::new();
        for (log, asked) in asked {
            // A committed offset must not disappear. So a missing offset counts as -1, which the checker reports.
            let offset = offset(&log).unwrap_or(-1);
            history.told(asked, Offset::new(offset));
            committed.insert(log.partition, offset);
        }
        Ok(committed)
    }

    /// Waits until the consumer group's committed offset in each partition exceeds the offset given in `ends`, but no
    /// longer than the duration `heal`. Returns the last known committed offsets.
    pub(super) async fn wait(&self, heal: Duration, ends: &[(Log, i64)]) -> HashMap<i32, i64> {
        self.bench.progress.show(|| "waiting for the group to read everything".to_owned());
        let deadline = Instant::now() + heal;
        let mut known = HashMap::new();
        loop {
            let asked = async {
                let client = connect(&self.bench.common).await?;
                self.committed(&client).await.map_err(Failure::from)
            };
            let behind = match asked.await {
                Ok(committed) => {
                    known = committed;
                    let at = |log: &Log| known.get(&log.partition).copied().unwrap_or(-1);
                    match ends.iter().find(|(log, end)| at(log) <= *end) {
                        None => return known,
                        Some((log, end)) => (*log, format!("it has committed {} of {end}", at(log))),
                    }
                }
                Err(failure) => match ends.first() {
                    Some((log, _)) => (*log, told(failure)),
                    None => return known,
                },
            };
            if Instant::now() > deadline {
                let (log, why) = behind;
                stuck(
                    &self.bench,
                    &log,
                    &format!("is not fully read by its group {heal:?} after the workload ended: {why}"),
                );
                return known;
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Reports an anomaly if the group committed past a record that no member has read.
    fn judge(&self, committed: &HashMap<i32, i64>) {
        let mut passed = self.passed().clone();
        for log in &self.bench.logs {
            let end = committed.get(&log.partition).copied().unwrap_or(-1);
            let ranges = &mut passed[log.partition as usize];
            ranges.sort_unstable();
            let mut at = log.base;
            let mut skipped = Vec::new();
            for (from, to) in ranges.iter().copied().chain([(end, end)]) {
                if from > at {
                    skipped.push((at, from.min(end)));
                }
                at = at.max(to);
            }
            let mut history = self.bench.history();
            for (from, to) in skipped {
                let first = history.values(log.id, Offset::new(from), Offset::new(to)).next();
                if let Some((offset, value)) = first {
                    let detail = format!(
                        "the group has committed {end}, but no member received value {value}; no member read \
                         {from} to {to}"
                    );
                    history.report(Kind::Skip, log.id, Some(offset), detail);
                }
            }
        }
    }

    pub(super) async fn clean_up(&self, client: &Client) {
        // The group keeps a dropped member until the member's session ends. It cannot be deleted before that.
        let deadline = Instant::now() + SESSION_TIMEOUT * 2;
        while let Err(error) = client.admin().delete_group(&self.name).await {
            if Instant::now() > deadline {
                return say(format_args!("warning: cannot remove group {}: {error}", self.name));
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// Repeatedly joins the consumer group as a new member with a random lifetime, until `stop` is signalled. `number`
/// gives each task that runs this function its own sequence of random numbers.
async fn be_members(group: Arc<Group>, client: Client, number: u64, mut stop: Stop) {
    let mut random = Random::for_purpose(group.bench.run.0, number);
    while !*stop.borrow() {
        let life = Duration::from_millis(1 + random.below(LIFE_MAX.as_millis() as u64));
        let leaves = random.below(3) > 0;
        let joined = client
            .group(&group.name)
            .topic(&group.bench.topic)
            .session_timeout(SESSION_TIMEOUT)
            .commit_every(COMMIT_EVERY)
            .join()
            .await;
        let Ok(mut consumer) = joined else {
            tokio::time::sleep(PAUSE).await;
            continue;
        };
        tokio::select! {
            () = read(&group, &mut consumer) => {}
            () = tokio::time::sleep(life) => {}
            () = stopped(&mut stop) => {}
        }
        if leaves || *stop.borrow() {
            // If leaving fails, the group removes the member after the session timeout.
            let _ = consumer.close(SESSION_TIMEOUT).await;
        }
    }
}

/// Next offset that one group member will read in each of its partitions.
#[derive(Default)]
pub(super) struct Current(HashMap<i32, i64>);

impl Current {
    pub(super) fn take(&mut self, event: GroupEvent) {
        match event {
            GroupEvent::Revoking(revocation) => {
                for (_, partition) in revocation.partitions() {
                    self.0.remove(partition);
                }
            }
            GroupEvent::Lost(partitions) => {
                for (_, partition) in partitions {
                    self.0.remove(&partition);
                }
            }
            _ => {}
        }
    }

    /// Records in the history that a group member received `batch`, and advances the member's position. For the first
    /// batch from a partition, also records that the partition was assigned to the member.
    pub(super) fn note(&mut self, group: &Group, reader: ReaderId, batch: &RecordBatch) {
        let bench = &*group.bench;
        let Some(log) = bench.log(batch.partition()) else { return };
        let observed: Vec<_> =
            batch.iter().map(|record| (record.offset(), observe(bench, record.value_bytes()))).collect();
        let mut history = bench.history();
        let from = *self.0.entry(log.partition).or_insert_with(|| {
            history.assigned(reader, log.id, Offset::new(batch.start_offset()));
            batch.start_offset()
        });
        for (offset, observed) in observed {
            history.read(reader, log.id, Offset::new(offset), observed);
        }
        history.read_past(reader, log.id, Offset::new(batch.next_offset()));
        drop(history);
        group.pass(log.partition, from, batch.next_offset());
        self.0.insert(log.partition, batch.next_offset());
    }
}

/// Reads records as a member of the consumer group, and adds them to the history that `flowstone verify` checks.
/// Returns when the consumer's stream of batches ends; errors only cause a pause.
async fn read(group: &Group, consumer: &mut GroupConsumer) {
    let mut events = consumer.events();
    let reader = group.bench.history().reader(Isolation::ReadCommitted);
    let mut current = Current::default();
    loop {
        tokio::select! {
            biased;
            Some(event) = events.next() => current.take(event),
            batch = consumer.next_batch() => match batch {
                Some(Ok(batch)) => current.note(group, reader, &batch),
                Some(Err(_)) => tokio::time::sleep(PAUSE).await,
                None => return,
            },
        }
    }
}

/// Fetches the consumer group's committed offsets at regular intervals, and records them for the final check.
async fn ask(group: Arc<Group>, client: Client, mut stop: Stop) {
    let asking = async {
        loop {
            // Ignore errors here, because the check at the end reports a group that stays unavailable.
            let _ = group.committed(&client).await;
            tokio::time::sleep(ASK_INTERVAL).await;
        }
    };
    tokio::select! {
        () = asking => {}
        () = stopped(&mut stop) => {}
    }
}

#[cfg(test)]
impl Group {
    /// Creates a fake consumer group for tests that run without a cluster. Each test fills in the offsets that the
    /// members have read.
    pub(super) fn forged(bench: &Arc<Workbench>) -> Arc<Group> {
        let mark = bench.history().group();
        let passed = Mutex::new(vec![Vec::new(); bench.logs.len()]);
        Arc::new(Group { bench: bench.clone(), name: "readers".to_owned(), mark, passed })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the anomalies that `flowstone verify` reports for a made-up consumer group on a partition with ten
    /// records. The group has consumed the offset ranges in `passed`, in that order, and has committed the offset
    /// `committed`.
    fn found(passed: &[(i64, i64)], committed: i64) -> Vec<Kind> {
        let bench = Workbench::forged("in", &Arc::default());
        for offset in 0..10 {
            bench.put(offset);
        }
        let group = Group::forged(&bench);
        for (from, to) in passed {
            group.pass(0, *from, *to);
        }
        group.judge(&HashMap::from([(0, committed)]));
        let verdict = bench.history().judge();
        verdict.counts.into_keys().collect()
    }

    #[test]
    fn committed_record_that_no_member_read_is_skip() {
        assert_eq!(found(&[(0, 10)], 10), []);
        assert_eq!(found(&[(4, 7), (7, 10), (0, 5)], 10), [], "by several, some of it twice");
        assert_eq!(found(&[(0, 4)], 4), [], "the rest is still to be read");
        assert_eq!(found(&[(0, 4), (5, 10)], 10), [Kind::Skip]);
        assert_eq!(found(&[(1, 10)], 10), [Kind::Skip]);
        assert_eq!(found(&[(0, 9)], 10), [Kind::Skip]);
        assert_eq!(found(&[], 1), [Kind::Skip]);
    }
}
