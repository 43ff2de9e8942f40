//! `ShareAcknowledge`: settles records of a share session, or renews their locks. It responds after the commit.

use flowstone_coordination::metadata::queues::Queue;
use flowstone_kafka::ErrorCode as Code;
use flowstone_kafka::messages::{
    ShareAcknowledgePartitionResponse, ShareAcknowledgeRequest, ShareAcknowledgeResponse, ShareAcknowledgeTopicResponse,
};

use super::acknowledgements::Acknowledgements;
use super::coordinator::known_queue;
use super::partitions::{by_topic, leader_hint};
use super::refusals::{Refused, session_key};
use crate::call::Call;
use crate::share::sessions::{CLOSES, OPENS};

/// Lock time in the responses for a share group that does not exist: the default of queues.
const DEFAULT_LOCK_MS: i32 = 30_000;

pub(super) async fn share_acknowledge(call: &Call, request: ShareAcknowledgeRequest) -> ShareAcknowledgeResponse {
    handled(call, &request).await.unwrap_or_else(|Refused { code, message }| ShareAcknowledgeResponse {
        error_code: code,
        error_message: message,
        ..ShareAcknowledgeResponse::default()
    })
}

/// Returns the `acquisition_lock_timeout_ms` of a response.
pub(super) fn lock_ms(queue: Option<&Queue>) -> i32 {
    queue.map_or(DEFAULT_LOCK_MS, |queue| i32::try_from(queue.settings.lock.as_millis()).unwrap_or(i32::MAX))
}

async fn handled(call: &Call, request: &ShareAcknowledgeRequest) -> Result<ShareAcknowledgeResponse, Refused> {
    let key = session_key(call, request.group_id.as_ref(), request.member_id.as_ref())?;
    let epoch = request.share_session_epoch;
    if epoch == OPENS {
        return Err(Refused::new(Code::INVALID_SHARE_SESSION_EPOCH, "only `ShareFetch` opens a share session"));
    }
    let resuming = call.shares().sessions.resume(&key, epoch);
    let mut resumed = resuming.await.map_err(|refusal| Refused::of_session(call, refusal))?;
    resumed.session.worker.take_if(|worker| worker.has_ended());
    let queue = known_queue(&call.node, &key.group);
    let acknowledgements =
        Acknowledgements::parse(call, queue.as_deref(), &request.topics, request.is_renew_ack).closing(epoch == CLOSES);
    let (results, _) = acknowledgements.exchange(resumed.session.worker.as_mut(), None).await;
    resumed.finish(epoch);

    let mut node_endpoints = Vec::new();
    let rows = results.into_iter().map(|(tp, Refused { code: error_code, message: error_message })| {
        let (partition_index, current_leader) =
            (tp.partition.get(), leader_hint(call, tp, &[error_code], &mut node_endpoints));
        (tp, ShareAcknowledgePartitionResponse { partition_index, error_code, error_message, current_leader })
    });
    let responses = by_topic(rows).map(|(topic_id, partitions)| ShareAcknowledgeTopicResponse { topic_id, partitions });
    Ok(ShareAcknowledgeResponse {
        responses: responses.collect(),
        node_endpoints,
        acquisition_lock_timeout_ms: lock_ms(queue.as_deref()),
        ..ShareAcknowledgeResponse::default()
    })
}
