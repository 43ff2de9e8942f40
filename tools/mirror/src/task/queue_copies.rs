//! Sends the copy of a queue to the destination, in as many requests as its progress needs.

use std::collections::BTreeSet;

use flowstone_client::mirror::Copying;
use flowstone_protocol::pb;

use super::LOG_TARGET;
use crate::requests::REQUEST_BYTES;

/// More than a job needs in a request, apart from its reason.
const JOB_BYTES: usize = 56;
/// The most that a number needs in a request.
const NUMBER_BYTES: usize = 10;
/// What a partition counts. It is far above its size, because each one needs a commit within the call's time.
const PARTITION_BYTES: usize = 1_000;

pub(super) async fn copy(
    copying: &Copying,
    mut request: pb::CopyQueueRequest,
) -> flowstone_client::Result<pb::CopyQueueResponse> {
    let Some(mut exact) = request.exact.take() else { return copying.copy_queue(request).await };
    let mut refused = Vec::new();
    for (number, progress) in split(std::mem::take(&mut exact.progress)).into_iter().enumerate() {
        let mut request = request.clone();
        // The first request has given all partitions their starts.
        if number > 0 {
            let named: BTreeSet<_> = progress.iter().map(|part| (part.topic_id.to_vec(), part.partition)).collect();
            request.offsets.retain(|offset| named.contains(&(offset.topic_id.to_vec(), offset.partition)));
        }
        request.exact = Some(pb::ExactQueue { progress, ..exact.clone() });
        let response = copying.copy_queue(request).await?;
        if response.is_kept {
            return Ok(response);
        }
        // A refused part makes the later ones of its partition fail.
        for error in response.refused {
            let is_same = |other: &pb::ErrorDetail| (&other.topic, other.partition) == (&error.topic, error.partition);
            if !refused.iter().any(is_same) {
                refused.push(error);
            }
        }
    }
    if exact.is_deleted {
        let queue = request.name.escape_debug();
        tracing::info!(target: LOG_TARGET, mirror = exact.mirror, "deleted queue {queue}, which the source does not have");
    }
    Ok(pb::CopyQueueResponse { is_kept: false, refused })
}

/// Returns the parts for each request. There is at least one request.
fn split(partitions: Vec<pb::CopiedProgress>) -> Vec<Vec<pb::CopiedProgress>> {
    let mut requests = Vec::new();
    let mut parts = Vec::new();
    let mut bytes = 0;
    for mut part in partitions {
        if bytes >= REQUEST_BYTES {
            requests.push(std::mem::take(&mut parts));
            bytes = 0;
        }
        bytes += PARTITION_BYTES;
        let returned = std::mem::take(&mut part.returned);
        for job in std::mem::take(&mut part.jobs) {
            if bytes >= REQUEST_BYTES && !part.jobs.is_empty() {
                let jobs = std::mem::take(&mut part.jobs);
                parts.push(pb::CopiedProgress { to: job.offset, jobs, ..part.clone() });
                requests.push(std::mem::take(&mut parts));
                part.from = job.offset;
                bytes = PARTITION_BYTES;
            }
            bytes += JOB_BYTES + job.rejection().len();
            part.jobs.push(job);
        }
        bytes += returned.len() * NUMBER_BYTES;
        parts.push(pb::CopiedProgress { returned, ..part });
    }
    requests.push(parts);
    requests
}
