//! Counts the dead letters of a queue, and gives their jobs back to it.
//!
//! The client only selects letters. The queue stores which of them it has retried, so a plan needs no ticket.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::ControlFlow;

use flowstone_protocol::pb;
use futures::future::BoxFuture;
use serde::Serialize;

use super::description::QueueDefinition;
use crate::admin::Admin;
use crate::consumer::{ConsumerRecord, RecordRef};
use crate::error::{Error, ErrorCode, Result};
use crate::offsets::{OffsetInfo, OffsetSpec};
use crate::scan::{Scan, detached};

/// The header of a dead letter that names its queue.
const QUEUE_HEADER: &str = "__dlq.errors.group";
/// The headers that name its job. It has the last one only if several topics have had the same name.
const JOB_HEADERS: [&str; 4] =
    ["__dlq.errors.topic", "__dlq.errors.partition", "__dlq.errors.offset", "__dlq.errors.topic.id"];
/// The header with a checksum of the job's record, in a letter that has no copy of it.
const CHECKSUM_HEADER: &str = "__dlq.errors.record.checksum";
/// Number of letters in one plan, and in one request.
const PLANNED_MAX: usize = 1_000_000;
const REQUESTED_MAX: usize = 1_000;
/// Number of letters that a plan shows.
const SAMPLE_MAX: usize = 5;
/// Number of refused letters that a result names.
const NAMED_MAX: usize = 20;

/// The partition and the offset of a letter.
type Place = (i32, i64);
type Selects<'a> = dyn FnMut(RecordRef<'_>) -> bool + Send + 'a;

/// What retrying dead letters would do; made by [`Admin::plan_retry`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct RetryPlan {
    /// The result, if nothing changes meanwhile.
    pub expected: Retried,
    /// The first five letters that would be retried.
    pub sample: Vec<ConsumerRecord>,
    /// For each partition of the dead-letter topic, the offset up to which it was read.
    pub ends: Vec<i64>,
    queue: String,
    /// The letters that would be retried, in ascending order.
    letters: Vec<Place>,
}

/// What has happened to the selected dead letters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Retried {
    /// The queue's dead-letter topic.
    pub topic: String,
    /// Number of letters whose jobs are open again, with all their attempts.
    pub retried: u64,
    /// Number of letters that were retried before, and not again.
    pub retried_before: u64,
    /// Number of letters that cannot be retried.
    pub refused: u64,
    /// Up to 20 of the refused letters.
    pub refusals: Vec<RefusedLetter>,
    /// Sentences about records that were left out, and about a pause or a hold of the queue.
    pub warnings: Vec<String>,
}

/// A dead letter that cannot be retried.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct RefusedLetter {
    /// Partition of the letter in the dead-letter topic.
    pub partition: i32,
    /// Offset of the letter.
    pub offset: i64,
    /// Why, and what to do.
    pub reason: String,
}

impl Admin {
    /// Returns the number of records in a queue's dead-letter topic; `None` if it has no such topic. The number includes
    /// letters that were retried, those of other queues, and erasures. [`plan_retry`](Self::plan_retry) tells them apart.
    ///
    /// # Errors
    /// As [`list_offsets`](Self::list_offsets).
    pub async fn count_dead_letters(&self, queue: &QueueDefinition) -> Result<Option<u64>> {
        let Some(topic) = &queue.dead_letter_topic else { return Ok(None) };
        let logs = self.list_offsets(&ends(self, topic).await?).await?;
        Ok(Some(logs.iter().map(|log| log.records).sum()))
    }

    /// Reads the dead letters of `queue`, and plans to retry those for which `selects` returns true. Changes nothing.
    /// Needs `read` on the queue, its topics and its dead-letter topic.
    ///
    /// # Errors
    /// `UNKNOWN_QUEUE`, `UNKNOWN_TOPIC`; `INVALID_REQUEST` if the queue has no dead-letter topic, if reading that takes
    /// more than a minute, or if more than a million letters are selected.
    pub async fn plan_retry(
        &self,
        queue: &str,
        mut selects: impl FnMut(RecordRef<'_>) -> bool + Send,
    ) -> Result<RetryPlan> {
        plan(self, queue, &mut selects).await
    }

    /// Gives the jobs of the planned letters to their queue again. No record is written, so other readers of the topics
    /// see nothing. However many plans have a job, it is retried once until it becomes a dead letter again.
    ///
    /// # Errors
    /// As [`plan_retry`](Self::plan_retry). Some letters may have been retried then, and the call may be repeated.
    pub async fn retry_dead_letters(&self, plan: &RetryPlan) -> Result<Retried> {
        let mut result = Retried { retried: 0, ..plan.expected.clone() };
        match ask(self, &plan.queue, &plan.letters, false, &mut result).await {
            Ok(_) => Ok(result),
            Err(error) => Err(error.adding("some letters may be retried; repeating this retries none of them twice")),
        }
    }
}

impl Admin {
    /// Reads a partition of a dead-letter topic, and passes each record's key and the topic of its job to `visit`. That
    /// topic is empty if the record is no dead letter. Tombstones of that kind are left out.
    #[doc(hidden)]
    #[inline(never)]
    pub fn visit_dead_letters<'a>(
        &'a self,
        topic: &'a str,
        partition: i32,
        visit: &'a mut VisitLetter<'_>,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let mut note = |record: RecordRef<'_>| {
                let origin = header(record, JOB_HEADERS[0]);
                if let Some(key) = record.key_bytes().filter(|_| !origin.is_empty() || record.value_bytes().is_some()) {
                    visit(key, &String::from_utf8_lossy(origin));
                }
                ControlFlow::Continue(())
            };
            let mut scan = Scan::exhaustive(&self.cluster)?;
            for log in self.list_offsets_linearizable(&[(topic, partition, OffsetSpec::End)]).await? {
                scan.read(topic, partition, log.log_start..log.high_watermark, &mut note).await?;
            }
            Ok(())
        })
    }
}

type VisitLetter<'a> = dyn FnMut(&[u8], &str) + Send + 'a;

/// Returns a query for the end of each partition.
async fn ends<'a>(admin: &Admin, topic: &'a str) -> Result<Vec<(&'a str, i32, OffsetSpec)>> {
    let partitions = admin.cluster.ask_for_topic(topic).await?.partition_count();
    Ok((0..partitions).map(|partition| (topic, partition, OffsetSpec::End)).collect())
}

#[inline(never)]
fn plan<'a>(admin: &'a Admin, queue: &'a str, selects: &'a mut Selects<'_>) -> BoxFuture<'a, Result<RetryPlan>> {
    Box::pin(async move {
        let definition = admin.describe_queue(queue, 0).await?.queue;
        let topic = definition.dead_letter_topic.clone().ok_or_else(|| {
            let message = format!(
                "queue {queue} has no dead-letter topic; give it one with `flowstone queue alter --dead-letters`, which \
                 makes dead letters of its failed jobs, and then retry those"
            );
            Error::new(ErrorCode::InvalidRequest, message)
        })?;
        let logs = admin.list_offsets_linearizable(&ends(admin, &topic).await?).await?;
        let (selected, mut expected) = select(admin, &definition, &topic, &logs, selects).await?;
        let letters = ask(admin, queue, &selected, true, &mut expected).await?;
        if !letters.is_empty() {
            expected.warnings.extend(consequences(&definition));
        }
        let (mut scan, mut sample) = (Scan::new(&admin.cluster)?, Vec::new());
        for &(partition, offset) in &letters[..letters.len().min(SAMPLE_MAX)] {
            let mut keep = |letter: RecordRef<'_>| {
                sample.push(detached(letter));
                ControlFlow::Break(())
            };
            scan.read(&expected.topic, partition, offset..offset + 1, &mut keep).await?;
        }
        let ends = logs.iter().map(|log| log.last_stable_offset).collect();
        Ok(RetryPlan { expected, sample, ends, queue: queue.to_owned(), letters })
    })
}

/// Returns a warning for each setting of `queue` that gives a retry an effect which users may not expect.
fn consequences(queue: &QueueDefinition) -> impl Iterator<Item = String> {
    const PAUSED: &str = "the queue is paused, so retried jobs wait until it is resumed";
    const HOLDS: &str = "the queue holds its jobs, and all records after a retried job count towards its bound again; \
                         an old job can then stop producers until it is finished, unless you raise the bound first";
    [queue.is_paused.then_some(PAUSED), queue.hold_bytes.map(|_| HOLDS)].into_iter().flatten().map(str::to_owned)
}

/// Returns the selected letters of `queue` in ascending order, and a result that tells what was left out. A job that
/// has died several times is selected by its last letter.
async fn select(
    admin: &Admin,
    queue: &QueueDefinition,
    topic: &str,
    logs: &[OffsetInfo],
    selects: &mut Selects<'_>,
) -> Result<(Vec<Place>, Retried)> {
    let (mut scan, mut selected, mut foreign) = (Scan::new(&admin.cluster)?, HashMap::new(), 0_u64);
    let mut retried_before = 0;
    for log in logs {
        let mut note = |record: RecordRef<'_>| {
            if !names_queue(record, queue) {
                foreign += u64::from(!record.is_erasure());
            } else {
                let job = job_of(record);
                let place = (log.partition, record.offset());
                let earlier = if selects(record) { selected.insert(job, place) } else { selected.remove(&job) };
                retried_before += u64::from(earlier.is_some());
            }
            if selected.len() > PLANNED_MAX { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        };
        scan.read(topic, log.partition, log.log_start..log.last_stable_offset, &mut note).await?;
        if selected.len() > PLANNED_MAX {
            let message =
                format!("more than {PLANNED_MAX} dead letters are selected; retry them in parts, with a filter");
            return Err(Error::new(ErrorCode::InvalidRequest, message));
        }
    }
    let mut warnings = Vec::new();
    if foreign > 0 {
        warnings.push(format!("records of {topic} that are not dead letters of this queue are left out: {foreign}"));
    }
    if logs.iter().any(|log| log.last_stable_offset < log.high_watermark) {
        warnings.push(format!("the records of {topic} from an open transaction on are left out"));
    }
    let mut letters: Vec<Place> = selected.into_values().collect();
    letters.sort_unstable();
    Ok((letters, Retried { topic: topic.to_owned(), retried_before, warnings, ..Retried::default() }))
}

/// Returns whether a letter has the present name of `queue`, or the one that it had when the letter was written.
fn names_queue(letter: RecordRef<'_>, queue: &QueueDefinition) -> bool {
    let name = header(letter, QUEUE_HEADER);
    let mut former = queue.former_names.iter().filter(|it| (it.from_ms..=it.until_ms).contains(&letter.timestamp()));
    name == queue.name.as_bytes() || former.any(|it| name == it.name.as_bytes())
}

/// Returns what tells a letter's job from all others. Its offset is not enough, since a topic that was created again or
/// restored has other jobs at the same offsets.
fn job_of(letter: RecordRef<'_>) -> (Vec<u8>, u64) {
    let place = JOB_HEADERS.map(|name| header(letter, name)).join(&b'/');

    let mut content = DefaultHasher::new();
    let is_bare = letter.key_bytes().is_none() && letter.value_bytes().is_none();
    if is_bare {
        header(letter, CHECKSUM_HEADER).hash(&mut content);
    } else {
        (letter.key_bytes(), letter.value_bytes()).hash(&mut content);
    }
    (place, content.finish())
}

/// Returns a header's last value, since a job may have been a dead letter of another queue. No name is longer than 255
/// bytes, so the rest of a longer value is left out.
fn header<'a>(record: RecordRef<'a>, name: &str) -> &'a [u8] {
    let value = record.headers().filter(|(own, _)| *own == name.as_bytes()).last().and_then(|(_, value)| value);
    value.map_or(&[][..], |value| &value[..value.len().min(256)])
}

/// Asks the queue to retry `letters`, and adds its answers to `result`. Returns the letters that were retried.
#[inline(never)]
fn ask<'a>(
    admin: &'a Admin,
    queue: &'a str,
    letters: &'a [Place],
    dry_run: bool,
    result: &'a mut Retried,
) -> BoxFuture<'a, Result<Vec<Place>>> {
    let of_partitions = letters.chunk_by(|a, b| a.0 == b.0);
    let parts: Vec<&[Place]> = of_partitions.flat_map(|letters| letters.chunks(REQUESTED_MAX)).collect();
    Box::pin(async move {
        let mut retried = Vec::new();
        for part in parts {
            let (partition, offsets) = (part[0].0, part.iter().map(|(_, offset)| *offset).collect());
            let request = pb::RetryDeadLettersRequest { name: queue.to_owned(), partition, offsets, dry_run };
            for letter in admin.cluster.call_admin(&request).await?.letters {
                match letter.outcome() {
                    pb::LetterOutcome::Retried => retried.push((partition, letter.offset)),
                    pb::LetterOutcome::RetriedBefore => result.retried_before += 1,
                    pb::LetterOutcome::Refused | pb::LetterOutcome::Unspecified => {
                        result.refused += 1;
                        result.refusals.push(RefusedLetter { partition, offset: letter.offset, reason: letter.reason });
                        result.refusals.truncate(NAMED_MAX);
                    }
                }
            }
        }
        result.retried = retried.len() as u64;
        Ok(retried)
    })
}
