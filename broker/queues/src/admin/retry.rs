//! The call `RetryDeadLetters`.
//!
//! The leader of the letters reads which jobs they stand for. The leader of each job then opens the job's own offset
//! again, and stores in the same entry that it has done so. A repeated call therefore changes nothing.

mod origins;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Instant;

use flowstone_broker_node::access::{Caller, Operation, Resource};
use flowstone_broker_node::cluster::broker_calls::{Running, Runs};
use flowstone_broker_node::names::repeated;
use flowstone_broker_node::node::Node;
use flowstone_coordination::metadata::queues::Queue;
use flowstone_protocol::pb::LetterOutcome;
use flowstone_protocol::{Error, Offset, TopicPartition, pb};
use flowstone_queues::{Action, Handling, TARGETS_MAX, Target, Verdict};
use futures::future::BoxFuture;
use futures::{StreamExt, stream};

use self::origins::Origin;
use super::calls::invalid;
use super::controller::{check_holding, check_reads};
use super::jobs::{ANSWER_MAX, changeable, named_partition, partition_of, readable_end};
use super::leader::{address, addressed, ask_leader};
use crate::Queues;
use crate::broker_calls::{DeadJob, LettersRequest, ReopenJobs, ReopenRequest, RetryLetters};
use crate::letters::namesakes::Namesakes;

/// Maximum number of partitions whose jobs are opened at the same time.
const AT_ONCE: usize = 32;

/// The jobs of the letters that one call names.
#[derive(Default)]
struct Sorted {
    /// The jobs to open again, by partition and offset.
    jobs: BTreeMap<TopicPartition, BTreeMap<i64, DeadJob>>,
    repeats: Vec<Repeat>,
    /// The answers for the letters that have no job, by the letter's offset.
    refused: BTreeMap<i64, pb::RetriedLetter>,
}

/// Two letters that name the same offset. A job has several if it has died twice, or a crash has repeated the copy.
struct Repeat {
    older: DeadJob,
    newest: DeadJob,
}

pub fn retry_dead_letters<'a>(
    queues: &'a Arc<Queues>,
    caller: &'a Caller,
    request: pb::RetryDeadLettersRequest,
) -> BoxFuture<'a, Result<pb::RetryDeadLettersResponse, Error>> {
    Box::pin(async move {
        let node = &*queues.node;
        let pb::RetryDeadLettersRequest { name, partition, offsets, dry_run } = request;
        let count = offsets.len();
        let first = offsets.first().copied().unwrap_or_default();
        let audited =
            format!("RetryDeadLetters: {count} from offset {first} of partition {partition}, dry run: {dry_run}");
        caller.check_change(Operation::Read, Resource::Group(repeated(&name)), &audited)?;
        if count > TARGETS_MAX || !offsets.is_sorted_by(|a, b| a < b) {
            return Err(invalid(format!(
                "`offsets` must be at most {TARGETS_MAX} ascending numbers; sort and split them"
            )));
        }
        let queue = changeable(node, &name).await?;
        check_reads(caller, queue.topics.keys().chain(&queue.settings.dead_letter_topic))?;
        check_holding(caller, &queue, queue.topics.keys())?;
        let none =
            || invalid("the queue has no dead-letter topic; set one with `flowstone queue alter --dead-letters`");
        let tp = named_partition(node, queue.settings.dead_letter_topic.as_deref().ok_or_else(none)?, partition)?;
        let request = LettersRequest { at: address(node, &queue, tp), offsets, is_dry_run: dry_run };
        ask_leader(node, tp, RetryLetters(request), Instant::now(), 2 * ANSWER_MAX).await
    })
}

impl Runs<RetryLetters> for Queues {
    fn run<'a>(&'a self, _caller: &'a Caller, RetryLetters(request): RetryLetters) -> Running<'a, RetryLetters> {
        Box::pin(async move {
            let node = &*self.node;
            let (queue, tp) = addressed(node, &request.at).await?;
            let origins = origins::read(node, tp, &request.offsets).await?;
            let Sorted { jobs, repeats, refused: mut letters } = sort_letters(node, &queue, &request.offsets, origins);
            let calls: Vec<_> =
                jobs.into_iter().map(|(tp, jobs)| reopen(node, &queue, tp, jobs, request.is_dry_run)).collect();
            let answers: Vec<_> = stream::iter(calls).buffer_unordered(AT_ONCE).collect().await;
            letters.extend(answers.into_iter().flatten().map(|letter| (letter.offset, letter)));
            for repeat in repeats {
                let letter = judge_repeat(&repeat, letters.get(&repeat.newest.letter));
                letters.insert(repeat.older.letter, letter);
            }
            Ok(pb::RetryDeadLettersResponse { letters: letters.into_values().collect() })
        })
    }
}

/// Finds the jobs of the letters at the ascending `offsets`. Of several letters for one job, the newest one counts.
fn sort_letters(node: &Node, queue: &Queue, offsets: &[i64], origins: Vec<Result<Origin, String>>) -> Sorted {
    let namesakes = node.table.with(Namesakes::of);
    let renamed: Vec<_> =
        node.table.with(|table| table.queues().filter(|it| !it.former_names.is_empty()).cloned().collect());
    let mut sorted = Sorted::default();
    for (&letter, origin) in offsets.iter().zip(origins).rev() {
        match origin.and_then(|origin| job_of(node, queue, &namesakes, &renamed, origin)) {
            Ok((tp, job)) => match sorted.jobs.entry(tp).or_default().entry(job.offset) {
                Entry::Vacant(first) => {
                    first.insert(job);
                }
                Entry::Occupied(newest) => sorted.repeats.push(Repeat { older: job, newest: *newest.get() }),
            },
            Err(why) => {
                sorted.refused.insert(letter, refused(letter, &why));
            }
        }
    }
    sorted
}

/// Returns the answer for the older letter of a repeat, given the `answer` for the newest one.
fn judge_repeat(Repeat { older, newest }: &Repeat, answer: Option<&pb::RetriedLetter>) -> pb::RetriedLetter {
    // The offset may have been used again, as after a restore.
    let is_other_job = older.fingerprint().contradicts(&newest.fingerprint());
    match answer.filter(|answer| answer.outcome() == LetterOutcome::Refused) {
        Some(refusal) => refused(older.letter, &refusal.reason),
        None if is_other_job => judged(older.letter, &Verdict::Differs),
        None => judged(older.letter, &Verdict::AlreadySent),
    }
}

/// Returns the job of a letter, or why `queue` does not have it.
fn job_of(
    node: &Node,
    queue: &Queue,
    namesakes: &Namesakes,
    renamed: &[Arc<Queue>],
    origin: Origin,
) -> Result<(TopicPartition, DeadJob), String> {
    // The name in a letter may since have passed to another queue.
    let owner =
        renamed.iter().find(|it| it.was_named(&origin.queue, origin.died_at)).map_or(&origin.queue, |it| &it.name);
    if *owner != queue.name {
        return Err(format!("it is a dead letter of queue `{}`; retry it there", owner.escape_debug()));
    }
    let topic = node.table.with(|table| namesakes.present_name(table, &origin.topic, origin.topic_id))?;
    let tp = partition_of(node, queue, &topic, origin.partition).map_err(|error| error.message)?;
    let start = node.table.with(|table| queue.start_in(table.topic(tp.topic)?, tp.partition)?.offset);
    // A standby's copy is younger than its letters too. The start keeps a wrong clock from refusing the queue's own.
    let is_older_than_queue = origin.died_at < queue.created_at && queue.mirror.is_none();
    if is_older_than_queue && start > Some(Offset::new(origin.job.offset)) {
        let why = "it is from an earlier queue with this name, which may have retried it; `flowstone topic resend` can \
                   append its copy, for all readers";
        return Err(why.to_owned());
    }
    Ok((tp, origin.job))
}

/// Has the leader of `tp` open its jobs again. If it fails, the jobs of other partitions are still retried.
async fn reopen(
    node: &Node,
    queue: &Queue,
    tp: TopicPartition,
    jobs: BTreeMap<i64, DeadJob>,
    is_dry_run: bool,
) -> Vec<pb::RetriedLetter> {
    let request = ReopenRequest { at: address(node, queue, tp), jobs: jobs.values().copied().collect(), is_dry_run };
    match ask_leader(node, tp, ReopenJobs(request), Instant::now(), ANSWER_MAX).await {
        Ok(response) => response.letters,
        Err(error) => {
            let why = format!("partition {} has not confirmed it, so repeat the call: {}", tp.partition, error.message);
            jobs.values().map(|job| refused(job.letter, &why)).collect()
        }
    }
}

impl Runs<ReopenJobs> for Queues {
    fn run<'a>(&'a self, _caller: &'a Caller, ReopenJobs(request): ReopenJobs) -> Running<'a, ReopenJobs> {
        Box::pin(async move {
            let ReopenRequest { at, jobs, is_dry_run } = request;
            let (queue, tp) = addressed(&self.node, &at).await?;
            let end = readable_end(&self.node, tp, queue.settings.reads_committed).await?;
            let target =
                |job: &DeadJob| Target { offset: Offset::new(job.offset), fingerprint: Some(job.fingerprint()) };
            let targets = jobs.iter().take_while(|job| job.offset < end).map(target).collect();
            let mut verdicts =
                self.handle(&queue, tp, Handling { action: Action::SendBack, targets, is_dry_run }).await?;
            // The jobs at or after the end of the log were not passed on.
            verdicts.resize_with(jobs.len(), || Verdict::Gone);
            let letters = jobs.iter().zip(&verdicts).map(|(job, verdict)| judged(job.letter, verdict)).collect();
            Ok(pb::RetryDeadLettersResponse { letters })
        })
    }
}

fn judged(offset: i64, verdict: &Verdict) -> pb::RetriedLetter {
    let outcome = match verdict {
        Verdict::Done(_) => LetterOutcome::Retried,
        Verdict::AlreadySent => LetterOutcome::RetriedBefore,
        refusal => return refused(offset, &refusal.to_string()),
    };
    pb::RetriedLetter { offset, outcome: outcome.into(), reason: String::new() }
}

fn refused(offset: i64, why: &str) -> pb::RetriedLetter {
    pb::RetriedLetter { offset, outcome: LetterOutcome::Refused.into(), reason: why.to_owned() }
}
