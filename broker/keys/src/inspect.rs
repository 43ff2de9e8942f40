//! The calls `DescribeKeyIndex` and `VerifyKeyIndex`.

use std::sync::Arc;

use flowstone_broker_node::access::{Caller, Operation, Resource};
use flowstone_broker_node::routing::{find, parse_tp};
use flowstone_protocol::{Error, Offset, pb};
use flowstone_replication::Role;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::{Indexed, Keys};

type Message = Result<pb::VerifyKeyIndexResponse, Error>;

/// Returns the state of this broker's indexes of one topic.
#[inline(never)]
pub fn describe<'a>(
    keys: &'a Keys,
    caller: &'a Caller,
    request: pb::DescribeKeyIndexRequest,
) -> BoxFuture<'a, Result<pb::DescribeKeyIndexResponse, Error>> {
    Box::pin(async move {
        let id = parse_tp(&request.topic_id, 0)?.topic;
        let topic = keys.topic(id).await?;
        caller.check(Operation::Describe, Resource::Topic(&topic.name))?;
        keys.check_indexed(id).await.map_err(|error| error.with_topic(topic.name.as_str()))?;
        let replicas = topic.entries().filter_map(|(tp, _)| keys.indexed(tp)).map(|indexed| status(&indexed));
        Ok(pb::DescribeKeyIndexResponse { replicas: replicas.collect() })
    })
}

fn status(Indexed { partition, index, .. }: &Indexed) -> pb::KeyIndexStatus {
    let (index, replica) = (index.status(), partition.replica.status());
    pb::KeyIndexStatus {
        partition: partition.tp.partition.get(),
        is_leader: replica.role == Role::Leader,
        is_ready: index.is_ready,
        log_start: replica.log_start.get(),
        indexed_to: index.end.get(),
        last_stable_offset: replica.last_stable_offset.get(),
        entries: index.entries,
        runs: u32::try_from(index.runs).unwrap_or(u32::MAX),
        disk_bytes: index.disk_bytes,
        memory_bytes: index.memory_bytes,
        misplaced: index.misplaced,
        problem: index.problem.unwrap_or_default(),
    }
}

/// Begins to verify one index. The stream has the latest progress, and at last the result or an error. Dropping it
/// ends the work.
///
/// # Errors
/// The caller may not read the topic, or this broker has no such replica.
#[inline(never)]
pub fn verify(
    keys: &Arc<Keys>,
    caller: &Caller,
    request: &pb::VerifyKeyIndexRequest,
) -> Result<BoxStream<'static, Message>, Error> {
    let partition = find(&keys.node, caller, Operation::Read, parse_tp(&request.topic_id, request.partition)?)?;
    let (keys, caller) = (Arc::clone(keys), caller.clone());
    let (sender, messages) = watch::channel(Ok(pb::VerifyKeyIndexResponse::default()));
    // The work has a task of its own, so that a client that stops reading does not keep its turn.
    let mut task = JoinSet::new();
    task.spawn(async move {
        let result = tokio::select! {
            result = async { compare(&keys, &*keys.index_of(&partition).await?, &sender).await } => result,
            () = keys.node.drained() => Err(Error::shutting_down()),
            error = caller.revoked() => Err(error),
        };
        sender.send_modify(|message| *message = result.map_err(|error| keys.node.explain(error, &partition)));
    });
    Ok(Box::pin(stream::unfold((messages, task), |(mut messages, task)| async move {
        messages.changed().await.ok()?;
        let message = messages.borrow_and_update().clone();
        Some((message, (messages, task)))
    })))
}

async fn compare(keys: &Keys, indexed: &Indexed, messages: &watch::Sender<Message>) -> Message {
    // The semaphore is never closed.
    let _turn = keys.verifications.acquire().await;
    let start = indexed.partition.replica.status().log_start;
    let count = |offset: Offset| u64::try_from(offset.get() - start.get()).unwrap_or(0);
    let progress = |at, end| {
        let progress = pb::VerifyKeyIndexResponse { done: count(at), total: count(end), ..Default::default() };
        messages.send_modify(|message| *message = Ok(progress));
    };
    let verified = indexed.index.verify(&progress).await?;
    let total = count(verified.to);
    Ok(pb::VerifyKeyIndexResponse {
        done: total,
        total,
        is_finished: true,
        entries: verified.entries,
        faults: verified.problems,
    })
}
