//! Loads and unloads a queue's partitions, and passes the results of their jobs to the dispatcher.
//!
//! After any error of a write, the entry may or may not be in the log. So the partition is loaded again.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use flowstone_basics::backoff::Backoff;
use flowstone_broker_node::partitions::open::OpenPartition;
use flowstone_broker_node::transactions::accepts::markers;
use flowstone_protocol::{Error, ErrorCode, Offset, TopicPartition};
use flowstone_queues::{Block, Now, Slot};
use flowstone_replication::Role;
use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::assignment::Wanted;
use super::erasures::Kept;
use super::{Done, Task};
use crate::letters::Written;
use crate::messages::LocalPartition;
use crate::stored::{self, Opened, Trim};

/// Waits before a partition is loaded again after an error.
const RETRIES: RangeInclusive<Duration> = Duration::from_millis(20)..=Duration::from_secs(1);
/// Time for which the description shows an error although the partition was loaded again. With a full disk, each load
/// succeeds, and the write after it fails.
const FAILURE_SHOWN: Duration = Duration::from_secs(3);
/// Longest time for which a trimmed partition holds the others up. It is then loaded again.
const TRIM_WAIT_MAX: Duration = Duration::from_millis(500);

/// A partition that this broker leads.
pub(super) struct Led {
    wanted: Wanted,
    /// Dropping it cancels the jobs of the present load.
    load: watch::Sender<()>,
    /// The log start that the dispatcher knows.
    log_start: Offset,
    backoff: Backoff,
    /// The last error of a load or a write, and its time. `None` after a write has succeeded.
    failure: Option<(Error, Instant)>,
    /// Records whose dead letters were stored by a write that failed later. Its repeats leave them out.
    pub(super) copied: BTreeSet<Offset>,
    /// `None` while the partition is not loaded, and so has no records.
    pub(super) kept: Option<Kept>,
}

/// Which of the partitions that a task already serves it must load again.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reload {
    /// Those whose [`Wanted`] has changed.
    Changed,
    All,
}

impl Led {
    fn new(wanted: Wanted) -> Self {
        Self {
            wanted,
            load: watch::Sender::new(()),
            log_start: Offset::ZERO,
            backoff: Backoff::default(),
            failure: None,
            copied: BTreeSet::new(),
            kept: None,
        }
    }

    /// Cancels the jobs of the present load, and notes the error that has ended it, if any.
    fn end_load(&mut self, error: Option<Error>) {
        self.load = watch::Sender::new(());
        self.failure = error.map(|error| (error, Instant::now()));
        self.kept = None;
    }
    pub(super) fn partition(&self) -> &Arc<OpenPartition> {
        &self.wanted.partition
    }
}

impl Task {
    /// Serves exactly the partitions in `wanted`.
    pub(super) fn assign(&mut self, mut wanted: BTreeMap<TopicPartition, Wanted>, reload: Reload) {
        let stays = |tp: &TopicPartition, led: &Led| reload == Reload::Changed && wanted.get(tp) == Some(&led.wanted);
        let outdated: Vec<_> = self.partitions.extract_if(.., |tp, led| !stays(tp, led)).map(|(tp, _)| tp).collect();
        for tp in outdated {
            let error = self.why_unserved(tp);
            self.dispatcher.unload(tp, &error);
            if error.code == ErrorCode::NotLeader {
                // The workers must look for the new leader.
                self.roster.trouble(tp, &error);
            } else if !wanted.contains_key(&tp) {
                self.queues.sweeper.left(tp);
            }
        }
        wanted.retain(|tp, _| !self.partitions.contains_key(tp));
        for (tp, wanted) in wanted {
            self.partitions.insert(tp, Led::new(wanted));
            self.open(tp, Duration::ZERO);
        }
    }

    /// Loads a partition again, if this broker leads it.
    pub(super) fn reload(&mut self, tp: TopicPartition) {
        let Some(led) = self.partitions.get_mut(&tp) else { return };
        led.end_load(None);
        self.dispatcher.unload(tp, &loading());
        self.open(tp, Duration::ZERO);
    }

    /// Runs a job until its partition is unloaded.
    pub(super) fn begin(&mut self, tp: TopicPartition, job: BoxFuture<'static, Done>) {
        let mut load = self.partitions[&tp].load.subscribe();
        self.jobs.push(Box::pin(async move {
            tokio::select! {
                biased;
                _ = load.changed() => None,
                done = job => Some(done),
            }
        }));
    }

    pub(super) fn finish(&mut self, done: Option<Done>) {
        let Some(done) = done else { return };
        let now = self.now();
        match done {
            Done::Opened(tp, Ok(opened)) => self.opened(tp, opened, now),
            Done::Erased(slot) => self.erasures_changed(slot),
            Done::Marked(slot, markers) => {
                self.dispatcher.marked(slot.tp);
                self.wake_at_marker(slot, markers);
            }
            Done::Checked(slot, Ok(fates)) => self.dispatcher.checked(slot, fates, now),
            Done::Aborted(slot, result) => {
                self.losses.overdue(&self.queue, self.partitions[&slot.tp].partition(), result)
            }
            Done::Trimmed(slot, log_start) => self.wake_at_trim(slot, log_start),
            Done::Written(slot, Ok(())) => {
                let led = self.led(slot.tp);
                led.backoff.succeeded();
                led.failure = None;
                self.dispatcher.written(slot, now);
            }
            Done::Opened(tp, Err(error))
            | Done::Written(Slot { tp, .. }, Err(error))
            | Done::Checked(Slot { tp, .. }, Err(error)) => self.fail(tp, error),
            Done::Read(slot, from, result) => self.block_read(slot, from, result, now),
            Done::Letters(slot, written) => self.letters_written(slot, written, now),
        }
    }

    /// Gives a partition's stored state to the dispatcher, and begins to watch its trims, erasures and markers.
    fn opened(&mut self, tp: TopicPartition, Opened { loaded, start, trim }: Opened, now: Now) {
        let slot = self.dispatcher.load(tp, loaded, start, now);
        let wanted = &self.partitions[&tp].wanted;
        if wanted.is_standby {
            self.dispatcher.hold_letters(slot, now);
        } else {
            let end = wanted.duplicated_to.min(wanted.partition.replica.status().high_watermark);
            self.dispatcher.skip_duplicates(slot, end, now);
        }
        self.trimmed(slot, trim);
        self.wake_at_trim(slot, trim.log_start);
        self.follow_erasures(slot);
        let partition = self.partitions[&tp].partition();
        self.dispatcher.offloaded(slot, partition.replica.status().local_start(), now);
        let markers = markers(partition);
        self.wake_at_marker(slot, markers);
    }

    fn block_read(&mut self, slot: Slot, from: Offset, result: Result<Block, Error>, now: Now) {
        match &result {
            Ok(_) => self.has_blocks = true,
            // The trim is reported before the next poll.
            Err(error) if error.code == ErrorCode::OffsetOutOfRange => {}
            Err(error) => self.report(slot.tp, error),
        }
        self.dispatcher.read(slot, from, result, now);
        // Otherwise the dispatcher would count the erased records that the block lacks as removed.
        self.report_erasures(slot);
    }

    fn letters_written(&mut self, slot: Slot, Written { offsets, shortened, error }: Written, now: Now) {
        let partition = self.partitions[&slot.tp].partition();
        self.losses.letters(&self.queue, partition, &shortened, error.as_ref());
        // After an error the dispatcher asks for all letters again, also for those that are stored.
        match error {
            Some(_) => self.led(slot.tp).copied.extend(offsets),
            None => self.led(slot.tp).copied.clear(),
        }
        self.dispatcher.letters_written(slot, error.map_or(Ok(()), Err), now);
        self.set_writes_letters(slot, false);
    }

    /// Tells the dispatcher of all trims, so that its next poll locks no deleted record from a block. After a trim, this
    /// waits for one commit.
    pub(super) async fn report_trims(&mut self) {
        let is_trimmed = |led: &Led| led.partition().replica.status().log_start > led.log_start;
        let trimmed = self.partitions.iter().filter(|(_, led)| is_trimmed(led));
        let ask = |(tp, led): (&TopicPartition, &Led)| {
            let slot = self.dispatcher.slot(*tp)?;
            let partition = Arc::clone(led.partition());
            Some(async move { (slot, timeout(TRIM_WAIT_MAX, stored::trim(&partition)).await) }.boxed())
        };
        let asked: Vec<_> = trimmed.filter_map(ask).collect();
        for (slot, trim) in join_all(asked).await {
            match trim.unwrap_or_else(|_| Err(loading())) {
                Ok(trim) => self.trimmed(slot, trim),
                Err(error) => self.fail(slot.tp, error),
            }
        }
    }

    /// Returns the error for a settlement in a partition that is not loaded.
    pub(super) fn why_unserved(&self, tp: TopicPartition) -> Error {
        let node = &self.queues.node;
        if self.is_deleted {
            return self.queues.why_ended(&self.queue);
        }
        let reads = node.table.with(|table| {
            let queue = table.queue_table().with_id(self.queue.id)?;
            let topic = table.topic(tp.topic)?;
            Some(queue.topics.contains_key(&topic.name))
        });
        if reads == Some(false) {
            let message = format!("queue `{}` does not read this topic, so it has no locks there", self.queue.name);
            return Error::new(ErrorCode::LockLost, message);
        }
        let partition = match stored::replica(node, tp) {
            Ok(partition) => partition,
            Err(error) => return error,
        };
        let leads = matches!(partition.replica.status().role, Role::Leader | Role::Elected);
        let error = match self.partitions.get(&tp).and_then(|led| led.failure.as_ref()) {
            _ if !leads => Error::new(ErrorCode::NotLeader, "this broker does not lead the partition; ask its leader"),
            Some((error, _)) => error.clone(),
            None => loading(),
        };
        node.explain(error, &partition)
    }

    pub(super) fn describe_partitions(&self, jobs_max: usize) -> Vec<LocalPartition> {
        let now = self.now();
        let describe = |(tp, led): (&TopicPartition, &Led)| {
            let status = match &led.failure {
                Some((error, at)) if is_lasting(error) && at.elapsed() < FAILURE_SHOWN => Err(error.clone()),
                _ => self.dispatcher.status(*tp, jobs_max, now).ok_or_else(|| self.why_unserved(*tp)),
            };
            LocalPartition { partition: Arc::clone(led.partition()), status }
        };
        self.partitions.iter().map(describe).collect()
    }

    /// Returns whether a partition is being loaded, and has had no error.
    pub(super) fn is_loading(&self) -> bool {
        self.partitions.iter().any(|(tp, led)| led.failure.is_none() && self.dispatcher.slot(*tp).is_none())
    }

    fn open(&mut self, tp: TopicPartition, pause: Duration) {
        let led = &self.partitions[&tp];
        let node = Arc::clone(&self.queues.node);
        let partition = Arc::clone(led.partition());
        let queue = self.queue.id;
        let start = led.wanted.start;
        let open = async move {
            if !pause.is_zero() {
                sleep(pause).await;
            }
            stored::replica(&node, tp)?;
            stored::open(&partition, queue, start).await
        };
        self.begin(tp, open.map(move |opened| Done::Opened(tp, opened)).boxed());
    }

    fn trimmed(&mut self, slot: Slot, Trim { log_start, records_end }: Trim) {
        self.led(slot.tp).log_start = log_start;
        self.dispatcher.trimmed(slot, log_start, records_end, self.now());
    }

    /// Makes the task run after the next trim, even if it has no workers.
    fn wake_at_trim(&mut self, slot: Slot, log_start: Offset) {
        let partition = Arc::clone(self.partitions[&slot.tp].partition());
        self.begin(slot.tp, Box::pin(async move { Done::Trimmed(slot, stored::trimmed(&partition, log_start).await) }));
    }

    /// Unloads a partition, and loads it again after a pause.
    fn fail(&mut self, tp: TopicPartition, error: Error) {
        let error = self.queues.node.explain(error, self.partitions[&tp].partition());
        self.dispatcher.unload(tp, &error);
        self.report(tp, &error);
        let led = self.led(tp);
        led.end_load(Some(error));
        let pause = led.backoff.failed(RETRIES);
        self.open(tp, pause);
    }

    /// Tells the workers and the log why a partition delivers nothing.
    fn report(&mut self, tp: TopicPartition, error: &Error) {
        if is_lasting(error) {
            self.roster.trouble(tp, error);
            self.losses.trouble(&self.queue, self.partitions[&tp].partition(), error);
        }
    }

    pub(super) fn led(&mut self, tp: TopicPartition) -> &mut Led {
        self.partitions.get_mut(&tp).expect("the jobs of a partition end with it")
    }
}

fn loading() -> Error {
    Error::new(ErrorCode::LeaderNotReady, "the queue's state is being loaded; try again in a moment")
}

/// Returns whether an error is more than a change of leader, a stop, or the deletion of the topic.
fn is_lasting(error: &Error) -> bool {
    use ErrorCode::{LeaderNotReady, NotLeader, ShuttingDown, UnknownTopic};
    !matches!(error.code, NotLeader | LeaderNotReady | ShuttingDown | UnknownTopic)
}
