//! Repeats the topic's erasures in the table, beside the writer that has their partitions.
//!
//! It follows each partition's list of erasures, as a mirror does. Tombstones would not do: a key gets none if retention
//! has deleted its records, and a writer that was down may find them gone.

use std::collections::BTreeMap;
use std::time::Duration;

use flowstone_client::{Client, OffsetSpec};
use flowstone_protocol::{TopicId, pb};
use flowstone_storage::KeyHash;
use flowstone_tables::{Change, Edit, ErasedTo, ErrorKind, Result, Table};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::settings::Settings;
use super::status::{Event, Monitor};
use crate::erase::{Eraser, Listed};
use crate::patience::Patience;
use crate::topic::{check_id, of_cluster};

/// Longest time between two looks at the lists.
const LOOK_EVERY: Duration = Duration::from_secs(15);
/// Time until an erasure that needs a person's help is tried again. Each attempt reads the whole table.
const STUCK_FOR: Duration = Duration::from_secs(600);
/// Time for which a step is repeated. After that, the next look begins again.
const PATIENCE: Duration = Duration::from_secs(30);
/// Memory for a merged file and its rewritten form, in units of a commit.
const COMMITS_IN_MEMORY: usize = 5;

pub(super) struct Erasures {
    client: Client,
    table: Table,
    settings: Settings,
    monitor: Monitor,
    topic_id: String,
    /// What the table is known to have done. A look that finds nothing newer does not load the table.
    done: BTreeMap<i32, ErasedTo>,
}

impl Erasures {
    pub(super) fn new(client: Client, table: Table, settings: Settings, monitor: Monitor, topic_id: String) -> Self {
        Self { client, table, settings, monitor, topic_id, done: BTreeMap::new() }
    }

    /// Repeats the erasures of the writer's `partitions`, until their sender is dropped. Sets `is_stuck` after each attempt.
    pub(super) async fn run(mut self, mut partitions: watch::Receiver<Vec<i32>>, is_stuck: watch::Sender<bool>) {
        loop {
            let own = partitions.borrow_and_update().clone();
            match self.catch_up(&own).await {
                Ok(has_erased) if has_erased || *is_stuck.borrow() => _ = is_stuck.send_replace(false),
                Ok(_) => {}
                // The writer itself reports an outage.
                Err(error) if error.is_passing() => {}
                Err(error) => {
                    self.monitor.tell(Event::Warning(&format!("{error}; the erasure is tried again later")));
                    is_stuck.send_replace(true);
                    sleep(STUCK_FOR).await;
                }
            }
            let interval = self.settings.commit_interval.min(LOOK_EVERY);
            if matches!(timeout(interval, partitions.changed()).await, Ok(Err(_))) {
                return;
            }
        }
    }

    /// Repeats the erasures of `partitions` that the table lacks. Returns whether there were any.
    pub(super) async fn catch_up(&mut self, partitions: &[i32]) -> Result<bool> {
        if self.unrepeated(partitions).await?.1.is_empty() {
            return Ok(false);
        }
        // An earlier run or another writer may have done them.
        let progress = self.table.load().await?.progress;
        check_id(&self.client.admin().describe_topic(&self.settings.topic).await.map_err(of_cluster)?, &progress)?;
        self.done = progress.erased_to;
        let (listed, erased_to) = self.unrepeated(partitions).await?;
        if erased_to.is_empty() {
            return Ok(false);
        }

        let patience = Patience::new(Some(PATIENCE), |_| {});
        let share = self.settings.memory.take(COMMITS_IN_MEMORY * self.settings.commit_bytes).await;
        let erased = Eraser::repeat(self.table.clone(), listed, patience.clone()).await;
        drop(share);
        let cannot = "the table may keep rows of keys that the topic has erased";
        let erased = erased.map_err(|error| error.kind().because(format!("{cannot}: {error}")))?;
        if !erased.unreached.is_empty() {
            return Err(ErrorKind::Stopped.because(format!("{cannot}: {}", erased.unreached.join("; "))));
        }

        // Only now are the older files gone too.
        let version = self.table.load().await?;
        let edit = Edit::Append { generation: version.generation, advances: Vec::new(), bad_records: 0 };
        let mut change = Change::new(edit, self.settings.expiry(), rand::random());
        change.erased_to = erased_to;
        let committed = patience.commit(&self.table, &change).await?;
        self.done = committed.map_err(|refusal| ErrorKind::Unavailable.because(refusal))?.progress.erased_to;
        self.monitor.tell(Event::Note(&format!("rows erased as in the topic: {}", erased.rows.iter().sum::<u64>())));
        Ok(true)
    }

    /// Returns the erasures after [`Self::done`], and the last one of each partition that has any.
    async fn unrepeated(&self, partitions: &[i32]) -> Result<(Listed, BTreeMap<i32, ErasedTo>)> {
        let (mut listed, mut erased_to) = (Listed::default(), BTreeMap::new());
        // One call clears all partitions without erasures, while each list takes a call of its own.
        let topic = self.settings.topic.as_str();
        let queries = Vec::from_iter(partitions.iter().map(|partition| (topic, *partition, OffsetSpec::End)));
        let ends = self.client.admin().list_offsets_linearizable(&queries).await;
        for end in ends.map_err(|error| ErrorKind::Unavailable.because(error))? {
            if !end.may_have_erasures() {
                continue;
            }
            let partition = end.partition;
            let mut done = self.done.get(&partition).copied().unwrap_or_default();
            let (mut erasures, mut history) = self.read(partition, done.index + 1).await?;
            if history != done.history && done.index > 0 {
                done.index = 0;
                (erasures, history) = self.read(partition, 1).await?;
            }

            for erasure in &erasures {
                let malformed = |_| ErrorKind::Stopped.because("the topic's list of erasures is malformed");
                let hash = KeyHash(erasure.hash[..].try_into().map_err(malformed)?);
                listed.0.insert((partition, hash), erasure.end);
                done = ErasedTo { history, index: erasure.index, at_ms: done.at_ms.max(erasure.begun_at.unwrap_or(0)) };
                erased_to.insert(partition, done);
            }
        }
        Ok((listed, erased_to))
    }

    /// Returns a partition's erasures from `from_index` on, in order, and the history in which their indexes count.
    async fn read(&self, partition: i32, from_index: u64) -> Result<(Vec<pb::ErasedHash>, u64)> {
        let id: TopicId =
            self.topic_id.parse().map_err(|_| ErrorKind::Stopped.because("the topic's id is malformed"))?;
        let topic_id = id.to_bytes().to_vec().into();
        let mut request = pb::ReadErasuresRequest { topic_id, partition, from_index, ..Default::default() };
        let (admin, mut erasures, mut first_history) = (self.client.admin(), Vec::new(), None);
        loop {
            let page = admin.call_leader(&self.settings.topic, partition, &request).await;
            // The writer itself stops if the topic is gone for good.
            let page = page.map_err(|error| ErrorKind::Unavailable.because(error))?;
            let history = *first_history.get_or_insert(page.latest.map_or(0, |latest| latest.history));
            let next = page.erasures.last().filter(|_| page.has_more).map(|last| (last.index, last.hash.clone()));
            erasures.extend(page.erasures);

            let Some(next) = next else { return Ok((erasures, history)) };
            (request.from_index, request.after_hash) = next;
        }
    }
}
