//! The destination's calls, made without a copier: reports, copied offsets, promotion, freezing and restores.

mod offsets;
mod permissions;
mod reports;
mod restores;
mod writers;

use flowstone_client::Client;
use flowstone_protocol::{ErrorCode, pb};

use crate::support::Target;
use crate::world::{present, until};

const MIRROR: &str = "edge";

async fn target(client: &Client, name: &str, partitions: i32) -> Target {
    Target::create(client, Target::creation(MIRROR, name, partitions)).await
}

fn names(topics: &[&str]) -> Vec<String> {
    topics.iter().map(|name| (*name).to_owned()).collect()
}

/// Reports one topic with these partitions and one problem.
async fn report(topic: &Target, synced_at_ms: i64, partitions: Vec<pb::MirrorPartition>) {
    let report = pb::MirrorTopicReport { topic_id: topic.id.clone(), synced_at_ms, partitions, ..Default::default() };
    let problems = vec![format!("slow\x1b[0m{}", "ö".repeat(600))];
    let request =
        pb::ReportMirrorRequest { mirror: MIRROR.into(), topics: vec![report], problems, ..Default::default() };
    topic.client.mirrors().copying().report(request).await.expect("reported");
}

/// Copies one offset of partition 0. Returns the number of kept offsets, or the code of the refusal.
async fn copy_offset(topic: &Target, group: &str, offset: i64) -> Result<u32, ErrorCode> {
    let offsets = vec![pb::CopiedOffset { topic_id: topic.id.clone(), offset, ..Default::default() }];
    let groups = vec![pb::CopiedGroup { group: group.into(), offsets }];
    until("the coordinator's answer", async || {
        let request = pb::CopyOffsetsRequest { groups: groups.clone(), read_at_ms: present().get() };
        let mut result = topic.client.mirrors().copying().copy_offsets(request).await.expect("sent").results.remove(0);
        match result.error.or(result.refused.pop()) {
            Some(error) if error.kind() == pb::ErrorKind::Retriable => Err(error.message),
            error => Ok(error.map_or(Ok(result.kept), |error| Err(error.code()))),
        }
    })
    .await
}

/// Returns the offsets that a group has committed.
async fn committed(client: &Client, group: &str) -> Vec<i64> {
    let described = client.admin().describe_group(group).await.expect("described");
    described.offsets.iter().map(|offset| offset.offset).collect()
}
