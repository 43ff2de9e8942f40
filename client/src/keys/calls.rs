//! Sends a request about a key to the leader of the key's partition, and again until it is answered.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_basics::backoff::Backoff;
use flowstone_protocol::pb;
use flowstone_protocol::pb::key_request::Call;
use tokio::time::{Instant, timeout_at};

use super::version::Version;
use crate::address::ServerAddress;
use crate::cluster::Cluster;
use crate::error::rounding::rounded;
use crate::error::{Error, ErrorCode, Result};
use crate::retry::jittered;
use crate::waiting::{WaitFor, Waiting};

/// Interval at which a call without an answer checks whether its partition has another leader.
const DOUBT_AFTER: Duration = Duration::from_millis(500);
/// Pauses between attempts. The longest one is short, because callers wait for an election with their users.
const DELAYS: RangeInclusive<Duration> = Duration::from_millis(5)..=Duration::from_millis(250);

/// The topic of a [`Keys`](super::Keys), and the time limit of its calls.
#[derive(Clone, Debug)]
pub(super) struct Target {
    pub(super) cluster: Arc<Cluster>,
    pub(super) topic: Arc<str>,
    pub(super) timeout: Duration,
    pub(super) is_own_partition_only: bool,
    pub(super) ignores_losses: bool,
}

/// A successful result, and where it came from.
pub(super) struct Answer {
    pub(super) partition: i32,
    pub(super) version: Version,
    pub(super) result: pb::KeyResult,
}

/// Sends the call that `make` returns until it succeeds, fails with a fatal error, or times out.
///
/// `make` gets the topic's id and `in_doubt`. That flag is set once an attempt may have taken effect.
pub(super) async fn call(
    target: &Target,
    key: &Bytes,
    in_doubt: &mut bool,
    make: &(dyn Fn(&[u8], bool) -> Result<Call> + Sync),
) -> Result<Answer> {
    let Target { cluster, topic: name, timeout, .. } = target;
    let deadline = Instant::now() + *timeout;
    let mut backoff = Backoff::default();
    let mut waiting = cluster.waits().begin();
    let mut topic = cluster.topic(name).await?;
    let mut previous: Option<Error> = None;
    loop {
        let began = Instant::now();
        let partition = topic.partitioner.partition(key, topic.partition_count().max(1));
        let call = Some(make(&topic.id, *in_doubt).map_err(|error| error.at(name, partition))?);
        let request = pb::KeyRequest {
            request_id: 0,
            topic_id: topic.id.clone(),
            partition,
            key: key.clone(),
            call,
            knows_partitioners: true,
            own_partition_only: target.is_own_partition_only,
            ignores_losses: Some(target.ignores_losses),
        };
        let error = match leader(target, partition) {
            Some(address) => match attempt(target, &address, request, deadline, &mut waiting).await {
                Ok(result) => {
                    return Ok(Answer { partition, version: Version::from_pb(&topic.id, result.version)?, result });
                }
                Err(error) => {
                    let is_untouched = error.is_refusal() || error.code() == ErrorCode::IndexNotReady;
                    *in_doubt |= error.may_have_taken_effect() && !is_untouched;
                    error
                }
            },
            None => Error::new(ErrorCode::NoLeader, "the partition has no leader; see `flowstone cluster health`"),
        };
        // The deadline says nothing about the broker, so an earlier error is more useful.
        let error = previous.filter(|_| error.is_unreachable() && Instant::now() >= deadline).unwrap_or(error);
        let error = error.at(name, partition);
        // A broker that does not know the topic may be behind. The controller decides below.
        if !error.is_retriable() && !error.is_not_found() {
            return Err(error);
        }
        cluster.refused(name, partition, &error);
        waiting.failed(WaitFor::Leader { topic: name.to_string(), partition }, &error);
        let pause = jittered(backoff.failed(DELAYS));
        // A broker waits for its index before it refuses. If the deadline cut that wait short, it would be unknown
        // whether an append is stored.
        let answer_takes = if error.code() == ErrorCode::IndexNotReady { began.elapsed() } else { Duration::ZERO };
        if Instant::now() + pause + answer_takes.mul_f64(1.25) >= deadline {
            return Err(error);
        }
        tokio::time::sleep(pause).await;
        topic = if error.is_not_found() { cluster.ask_for_topic(name).await? } else { cluster.topic(name).await? };
        previous = Some(error);
    }
}

fn leader(target: &Target, partition: i32) -> Option<ServerAddress> {
    let snapshot = target.cluster.snapshot();
    snapshot.address(snapshot.leader(&target.topic, partition)?).cloned()
}

/// Sends `request` once. Waits for its answer as long as the broker at `address` counts as the leader.
async fn attempt(
    target: &Target,
    address: &ServerAddress,
    request: pb::KeyRequest,
    deadline: Instant,
    waiting: &mut Waiting,
) -> Result<pb::KeyResult> {
    let (cluster, partition) = (&target.cluster, request.partition);
    let mut answer = cluster.key_links.send(cluster.settings(), cluster.waits(), address, request);
    loop {
        if let Ok(answer) = timeout_at(deadline.min(Instant::now() + DOUBT_AFTER), &mut answer).await {
            return answer.unwrap_or_else(|_| Err(Error::unreachable("the stream to the broker has ended")));
        }
        if Instant::now() >= deadline {
            let message = format!("the broker at {address} did not answer in {:?}", rounded(target.timeout));
            return Err(Error::unreachable(
                message + "; it may wait for an open transaction, or be overloaded or cut off",
            ));
        }
        if leader(target, partition).is_some_and(|leader| leader != *address) {
            return Err(Error::new(ErrorCode::NotLeader, "the partition has got another leader; try again"));
        }
        waiting.asks(address);
        cluster.mark_stale(&target.topic);
    }
}
