//! The call `ChangeJob`, and the checks that it shares with `RetryDeadLetters`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use flowstone_broker_node::access::{Caller, Operation, Resource};
use flowstone_broker_node::cluster::broker_calls::{Running, Runs};
use flowstone_broker_node::names::repeated;
use flowstone_broker_node::node::Node;
use flowstone_coordination::metadata::commands::{unknown_partition, unknown_topic};
use flowstone_coordination::metadata::queues::Queue;
use flowstone_protocol::{Error, ErrorCode, Offset, PartitionId, TopicPartition, pb};
use flowstone_queues::{Action, Handling, JobState, REASON_BYTES_MAX, Target, Verdict};
use flowstone_replication::OffsetQuery;
use futures::future::BoxFuture;

use super::calls::{invalid, no_leader};
use super::controller::{check_reads, find};
use super::leader::{address, addressed, ask_leader};
use super::measure::show_state;
use super::offsets::at_leader;
use crate::Queues;
use crate::broker_calls::{ChangeJob, JobRequest};

/// Maximum time for the answer of a leader, which may have to read the jobs from the archive.
pub(super) const ANSWER_MAX: Duration = Duration::from_secs(12);
/// The reason in a dead letter whose operator has given none.
const BY_OPERATOR: &str = "Given up by an operator.";

pub fn change_job<'a>(
    queues: &'a Arc<Queues>,
    caller: &'a Caller,
    mut change: pb::ChangeJobRequest,
) -> BoxFuture<'a, Result<pb::ChangeJobResponse, Error>> {
    Box::pin(async move {
        let node = &*queues.node;
        change.reason.truncate(change.reason.floor_char_boundary(REASON_BYTES_MAX));
        // The reason may name a person, and no erasure reaches the audit log.
        let audited = pb::ChangeJobRequest { reason: String::new(), ..change.clone() };
        caller.check_change(Operation::Read, Resource::Group(repeated(&change.name)), &audited)?;
        let queue = changeable(node, &change.name).await?;
        if change.topic.is_empty() {
            let only = queue.topics.keys().next().filter(|_| queue.topics.len() == 1);
            change.topic.clone_from(
                only.ok_or_else(|| invalid("the queue does not have exactly one topic; name the job's topic"))?,
            );
        }
        check_reads(caller, [&change.topic])?;
        let tp = partition_of(node, &queue, &change.topic, change.partition)?;
        let request = JobRequest { at: address(node, &queue, tp), change };
        ask_leader(node, tp, ChangeJob(request), Instant::now(), ANSWER_MAX).await
    })
}

/// Returns the queue, if operators may change its jobs. That needs no controller, since it is done in incidents.
pub(super) async fn changeable(node: &Node, name: &str) -> Result<Arc<Queue>, Error> {
    node.control.caught_up_soon().await;
    let queue = find(node, name)?;
    if let Some(mirror) = node.table.with(|table| queue.live_mirror(table)) {
        return Err(invalid(format!(
            "queue `{}` follows mirror `{mirror}`, whose copier would undo the change; make it at the source, or promote \
             the mirror first",
            name.escape_debug()
        )));
    }
    Ok(queue)
}

/// Returns a partition that `queue` reads.
pub(super) fn partition_of(node: &Node, queue: &Queue, topic: &str, number: i32) -> Result<TopicPartition, Error> {
    if !queue.reads(topic) {
        let topic = repeated(topic).escape_debug();
        return Err(invalid(format!(
            "the queue does not read topic `{topic}`; `flowstone queue describe` shows its topics"
        )));
    }
    named_partition(node, topic, number)
}

pub(super) fn named_partition(node: &Node, topic: &str, number: i32) -> Result<TopicPartition, Error> {
    let topic = node.table.with(|table| table.topic_named(topic).cloned()).ok_or_else(|| unknown_topic(topic))?;
    topic.partition(PartitionId::new(number)).ok_or_else(|| unknown_partition(&topic, number))?;
    Ok(TopicPartition::new(topic.id, PartitionId::new(number)))
}

/// Returns the offset at which a read of a partition that this broker leads would wait.
pub(super) async fn readable_end(node: &Node, tp: TopicPartition, reads_committed: bool) -> Result<i64, Error> {
    Ok(at_leader(node, tp, OffsetQuery::End, reads_committed).await?.ok_or_else(no_leader)?.offset.get())
}

impl Runs<ChangeJob> for Queues {
    fn run<'a>(&'a self, _caller: &'a Caller, ChangeJob(request): ChangeJob) -> Running<'a, ChangeJob> {
        Box::pin(async move {
            let action = action(&request.change)?;
            let offset = request.change.offset;
            let (queue, tp) = addressed(&self.node, &request.at).await?;
            let end = readable_end(&self.node, tp, queue.settings.reads_committed).await?;
            if !(0..end).contains(&offset) {
                let text = format!(
                    "there is no job at offset {offset}, since the partition's jobs end before {end}; `flowstone queue \
                     describe --open` shows the open ones"
                );
                return Err(Error::new(ErrorCode::OffsetOutOfRange, text));
            }
            let targets = vec![Target { offset: Offset::new(offset), fingerprint: None }];
            let mut verdicts = self.handle(&queue, tp, Handling { action, targets, is_dry_run: false }).await?;
            let before = match verdicts.pop().expect("each target has a verdict") {
                Verdict::Done(before) => show_state(before.unwrap_or(JobState::Available)),
                Verdict::Unchanged(state @ (JobState::Available | JobState::Locked)) => show_state(state),
                Verdict::Unchanged(state) if request.change.change() == pb::JobChange::DeadLetter => show_state(state),
                Verdict::Finished | Verdict::Gone => pb::OpenJobState::Unspecified,
                Verdict::Unreadable(error) => return Err(error),
                refusal => return Err(invalid(format!("cannot change the job at offset {offset}: {refusal}"))),
            };
            Ok(pb::ChangeJobResponse { topic: request.change.topic, before: before.into() })
        })
    }
}

fn action(change: &pb::ChangeJobRequest) -> Result<Action, Error> {
    match change.change() {
        pb::JobChange::Drop => Ok(Action::Drop),
        pb::JobChange::DeadLetter if change.reason.is_empty() => Ok(Action::DeadLetter(BY_OPERATOR.to_owned())),
        pb::JobChange::DeadLetter => Ok(Action::DeadLetter(change.reason.clone())),
        pb::JobChange::RunNow => Ok(Action::RunNow),
        pb::JobChange::Unspecified => {
            Err(invalid(format!("the change {} is not known; use a value of `JobChange`", change.change)))
        }
    }
}
