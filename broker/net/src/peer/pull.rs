//! Network side of snapshot transfers: fetches checkpoints and log ranges from other brokers, and serves them.
//! `limits` has the limits, and `pace` lowers the rate while clients suffer.

pub(super) mod limits;
pub(super) mod pace;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_protocol::peer as pb;
use flowstone_protocol::{
    BrokerId, Error, ErrorCode, ErrorKind, Offset, PartitionId, RaftIndex, ReplicaId, Term, TopicId, TopicPartition,
};
use flowstone_replication::{Cleanness, PullAnswer, PullRequest, PullWhat, Reply};
use flowstone_usage::{Activity, Use};
use pb::pull_request::What;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::client::PeerClient;
use super::shared::NetworkState;

/// Maximum size of one snapshot transfer response. A single batch may exceed it.
const PULL_BYTES_MAX: u32 = 16 << 20;
/// Estimated size of a checkpoint, in bytes. The rate limit of snapshot transfers uses it until the checkpoint has been
/// fetched and its real size is known.
const CHECKPOINT_BYTES_GUESS: u32 = 64 << 10;
/// Maximum time for which another broker's snapshot transfer request is queued before it is refused.
const TURN_MAX: Duration = Duration::from_secs(5);
/// Fetches a checkpoint or a log range from the broker with the id `from`. Sends the result or the error through the
/// reply handle `asked`.
pub(crate) async fn run(shared: Arc<NetworkState>, from: BrokerId, request: PullRequest, asked: PendingReply) {
    let answer = pull(&shared, from, request).await;
    asked.answer(answer);
}

async fn pull(shared: &Arc<NetworkState>, from: BrokerId, mut request: PullRequest) -> Result<PullAnswer, Error> {
    let receive_limits = &shared.receive_limits;
    let Ok(_admitted) = receive_limits.admitted.try_acquire() else {
        return Err(Error::new(
            ErrorCode::Overloaded,
            "too many snapshot transfer requests are queued on this broker; try again later",
        ));
    };
    if request.what.is_comparison() {
        // Each shard has one such request at a time, at a rate of its own.
        let response = PeerClient::new(Arc::clone(shared)).pull(from, to_pb(request), receive_limits.timeout).await;
        return from_pb(from, request, response?);
    }
    let limit = &receive_limits.rate;
    let is_exempt = limit.is_exempt(request.tp);
    let turns = if is_exempt { &receive_limits.exempt_turns } else { &receive_limits.turns };
    // This cannot fail, because the semaphore is never closed.
    let _turn = turns.acquire().await.ok();
    let charged = match &mut request.what {
        _ if is_exempt => None,
        PullWhat::Fingerprints { .. } | PullWhat::Recheck { .. } => None,
        PullWhat::Checkpoint => Some(limit.take(CHECKPOINT_BYTES_GUESS).await),
        PullWhat::Batches { max_bytes, .. } | PullWhat::Offsets { max_bytes, .. } => {
            *max_bytes = limit.take((*max_bytes).min(PULL_BYTES_MAX)).await;
            Some(*max_bytes)
        }
    };
    let client = PeerClient::new(Arc::clone(shared));
    let response = client.pull(from, to_pb(request), receive_limits.timeout).await;
    let bytes = response.as_ref().map_or(0, |response| response.batches.len() + response.checkpoint.len());
    if let Some(charged) = charged {
        limit.received(charged, bytes, response.as_ref().ok().map(pb::PullResponse::writes));
    }
    shared.counters.pulled(bytes);
    if let Some(meter) = shared.meter.get() {
        meter.tally(Use::between_brokers(request.tp.topic, Activity::Moves, shared.book.side_of(from)), "").add(bytes);
    }
    from_pb(from, request, response?)
}

/// Serves another broker's request for a checkpoint or a log range. That broker's identity must already be verified.
pub(crate) async fn serve(shared: &NetworkState, request: &pb::PullRequest) -> Result<pb::PullResponse, Error> {
    let request = request_of(request)?;
    let Ok(Ok(_turn)) = timeout(TURN_MAX, shared.serve_limits.turns.acquire()).await else {
        return Err(Error::new(
            ErrorCode::Overloaded,
            "this broker is serving too many snapshot transfers; try another broker, or try again later",
        ));
    };
    let not_ready = || Error::new(ErrorCode::LeaderNotReady, "the broker is starting or stopping; try again");
    let events = shared.events().ok_or_else(not_ready)?;
    let (reply, answer) = oneshot::channel();
    events.serve_pull(request, Reply::from(reply));
    let answer = answer.await.map_err(|_| not_ready())??;
    let mut response = match answer {
        PullAnswer::Fingerprints { bytes, is_disputed } => {
            let checksum = checksum(&bytes);
            return Ok(pb::PullResponse { checksum, fingerprints: bytes, is_disputed, ..Default::default() });
        }
        PullAnswer::Checkpoint { bytes, first_index, first_offset, local_start, aborts_forgotten_to } => {
            pb::PullResponse {
                checksum: checksum(&bytes),
                checkpoint: bytes,
                first_index: first_index.get(),
                first_offset: first_offset.get(),
                local_offset: local_start.0.get(),
                local_index: local_start.1.get(),
                dropped_to: aborts_forgotten_to.get(),
                ..Default::default()
            }
        }
        PullAnswer::Offsets { bytes, next, cleanness } => pb::PullResponse {
            checksum: checksum(&bytes),
            batches: bytes,
            next_offset: next.get(),
            clean_to: cleanness.clean_to.get(),
            dropped_to: cleanness.dropped_to.get(),
            ..Default::default()
        },
        PullAnswer::Batches { bytes, next, commit } => pb::PullResponse {
            checksum: checksum(&bytes),
            batches: bytes,
            next_index: next.get(),
            commit: commit.get(),
            ..Default::default()
        },
    };
    let bytes = response.batches.len() + response.checkpoint.len();
    shared.counters.served(bytes);
    response.set_writes(shared.receive_limits.rate.served(bytes));
    Ok(response)
}

/// Reply channel for a local replica's snapshot transfer request. Dropping the channel without an answer sends an
/// error. The replica thus gets a result even if the task that handles the request never completes.
pub(crate) struct PendingReply {
    reply: Option<Reply<Result<PullAnswer, Error>>>,
}

impl PendingReply {
    pub(crate) fn new(reply: Reply<Result<PullAnswer, Error>>) -> Self {
        Self { reply: Some(reply) }
    }

    fn answer(mut self, answer: Result<PullAnswer, Error>) {
        if let Some(reply) = self.reply.take() {
            reply.send(answer);
        }
    }
}

impl Drop for PendingReply {
    fn drop(&mut self) {
        if let Some(reply) = self.reply.take() {
            reply.send(Err(Error::shutting_down()));
        }
    }
}

fn to_pb(request: PullRequest) -> pb::PullRequest {
    let PullRequest { tp, of, what } = request;
    pb::PullRequest {
        caller: None,
        topic_id: Bytes::copy_from_slice(&tp.topic.to_bytes()),
        partition: tp.partition.get(),
        replica_id: of.get(),
        what: Some(match what {
            PullWhat::Checkpoint => What::Checkpoint(pb::PullCheckpoint {}),
            PullWhat::Batches { first, last, max_bytes, committed } => What::Batches(pb::PullBatches {
                first_index: first.get(),
                last_index: last.get(),
                max_bytes: max_bytes.min(PULL_BYTES_MAX),
                committed_index: committed.map_or(0, |(index, _)| index.get()),
                committed_term: committed.map_or(0, |(_, term)| term.get()),
            }),
            PullWhat::Offsets { from, to, max_bytes, held } => What::Offsets(pb::PullOffsets {
                from_offset: from.get(),
                to_offset: to.get(),
                max_bytes: max_bytes.min(PULL_BYTES_MAX),
                held_clean_to: held.clean_to.get(),
                held_dropped_to: held.dropped_to.get(),
            }),
            PullWhat::Fingerprints { from, to, max_bytes, sum } => What::Fingerprints(pb::PullFingerprints {
                from_offset: from.get(),
                to_offset: to.get(),
                max_bytes,
                sum,
            }),
            PullWhat::Recheck { from } => What::Recheck(pb::PullRecheck { from_offset: from.get() }),
        }),
    }
}

fn request_of(request: &pb::PullRequest) -> Result<PullRequest, Error> {
    let invalid = |what: &str| {
        Error::new(
            ErrorCode::InvalidRequest,
            format!("a snapshot transfer request {what}; this is a bug in the sender"),
        )
    };
    let topic = TopicId::from_slice(&request.topic_id).ok_or_else(|| invalid("names no topic"))?;
    let what = match &request.what {
        Some(What::Checkpoint(pb::PullCheckpoint {})) => PullWhat::Checkpoint,
        Some(What::Batches(batches)) => PullWhat::Batches {
            first: RaftIndex::new(batches.first_index),
            last: RaftIndex::new(batches.last_index),
            max_bytes: batches.max_bytes.min(PULL_BYTES_MAX),
            committed: (batches.committed_index > 0)
                .then(|| (RaftIndex::new(batches.committed_index), Term::new(batches.committed_term))),
        },
        Some(What::Offsets(offsets)) => PullWhat::Offsets {
            from: Offset::new(offsets.from_offset),
            to: Offset::new(offsets.to_offset),
            max_bytes: offsets.max_bytes.min(PULL_BYTES_MAX),
            held: Cleanness {
                clean_to: Offset::new(offsets.held_clean_to),
                dropped_to: Offset::new(offsets.held_dropped_to),
            },
        },
        Some(What::Fingerprints(wanted)) => PullWhat::Fingerprints {
            from: Offset::new(wanted.from_offset),
            to: Offset::new(wanted.to_offset),
            max_bytes: wanted.max_bytes.min(PULL_BYTES_MAX),
            sum: wanted.sum,
        },
        Some(What::Recheck(recheck)) => PullWhat::Recheck { from: Offset::new(recheck.from_offset) },
        None => return Err(invalid("names neither a checkpoint nor a range")),
    };
    let tp = TopicPartition::new(topic, PartitionId::new(request.partition));
    Ok(PullRequest { tp, of: ReplicaId::new(request.replica_id), what })
}

fn from_pb(from: BrokerId, request: PullRequest, response: pb::PullResponse) -> Result<PullAnswer, Error> {
    if let Some(error) = &response.error {
        return Err(Error::from_detail(error));
    }
    let bytes = match request.what {
        PullWhat::Checkpoint => response.checkpoint,
        PullWhat::Batches { .. } | PullWhat::Offsets { .. } => response.batches,
        PullWhat::Fingerprints { .. } | PullWhat::Recheck { .. } => response.fingerprints,
    };
    if checksum(&bytes) != response.checksum {
        let why = format!("a log range of {} from broker {from} has a wrong checksum; request it again", request.tp);
        let mut error = Error::new(ErrorCode::CorruptBatch, why);
        error.kind = ErrorKind::Retriable;
        return Err(error);
    }
    Ok(match request.what {
        PullWhat::Checkpoint => PullAnswer::Checkpoint {
            bytes,
            first_index: RaftIndex::new(response.first_index),
            first_offset: Offset::new(response.first_offset),
            local_start: (Offset::new(response.local_offset), RaftIndex::new(response.local_index)),
            aborts_forgotten_to: Offset::new(response.dropped_to),
        },
        PullWhat::Offsets { .. } => PullAnswer::Offsets {
            bytes,
            next: Offset::new(response.next_offset),
            cleanness: Cleanness {
                clean_to: Offset::new(response.clean_to),
                dropped_to: Offset::new(response.dropped_to),
            },
        },
        PullWhat::Fingerprints { .. } | PullWhat::Recheck { .. } => {
            PullAnswer::Fingerprints { bytes, is_disputed: response.is_disputed }
        }
        PullWhat::Batches { .. } => PullAnswer::Batches {
            bytes,
            next: RaftIndex::new(response.next_index),
            commit: RaftIndex::new(response.commit),
        },
    })
}

/// Returns the CRC-32C of `bytes`.
fn checksum(bytes: &[u8]) -> u32 {
    // The cast keeps the low 32 bits, which contain the checksum.
    crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, bytes) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_range_gives_retriable_error() {
        let tp = TopicPartition::new(TopicId::new(1), PartitionId::new(2));
        let request = PullRequest { tp, of: ReplicaId::new(3), what: PullWhat::Checkpoint };
        let bytes = Bytes::from_static(b"checkpoint");
        let good = pb::PullResponse { checksum: checksum(&bytes), checkpoint: bytes, ..Default::default() };
        let cut = pb::PullResponse { checkpoint: good.checkpoint.slice(1..), ..good.clone() };
        assert!(from_pb(BrokerId::new(2), request, good).is_ok());
        let error = from_pb(BrokerId::new(2), request, cut).expect_err("cut");
        assert!(error.is_retriable() && error.message.contains("broker 2"), "{error}");
    }
}
