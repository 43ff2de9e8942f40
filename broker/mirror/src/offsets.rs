//! Passes the offsets that a copier has read at its source to the coordinators of their groups.

use std::collections::BTreeMap;
use std::time::Duration;

use flowstone_broker_node::access::{Caller, Operation, Resource};
use flowstone_broker_node::cluster::broker_calls::{Running, Runs};
use flowstone_broker_node::cluster::feature_calls::call;
use flowstone_broker_node::coordinator_routing::{Known, locate};
use flowstone_broker_node::coordinator_topics::ensured;
use flowstone_broker_node::groups::calls::{copied_offsets, well_named};
use flowstone_broker_node::node::Node;
use flowstone_broker_node::routing::parse_tp;
use flowstone_coordination::groups::commands::NewOffset;
use flowstone_coordination::internal_topics::InternalTopic;
use flowstone_coordination::metadata::commands::unknown_topic_id;
use flowstone_coordination::metadata::mirror::if_ever;
use flowstone_protocol::{BrokerId, Error, LeaderEpoch, Offset, PartitionId, Timestamp, pb};
use futures::future::{BoxFuture, join_all};

use crate::broker_calls::CopyOffsets;
use crate::{Mirrors, check_copier, invalid, look_up, parse_id};

const GROUPS_MAX: usize = 1_000;
const OFFSETS_MAX: usize = 20_000;
/// Maximum time that the coordinators on one broker may take.
const ANSWER_MAX: Duration = Duration::from_secs(5);

pub fn copy<'a>(
    mirrors: &'a Mirrors,
    caller: &'a Caller,
    request: pb::CopyOffsetsRequest,
) -> BoxFuture<'a, Result<pb::CopyOffsetsResponse, Error>> {
    Box::pin(async move {
        let node = &mirrors.node;
        let pb::CopyOffsetsRequest { groups, read_at_ms } = request;
        let offsets: usize = groups.iter().map(|group| group.offsets.len()).sum();
        if groups.len() > GROUPS_MAX || offsets > OFFSETS_MAX {
            return Err(invalid(format!(
                "a request has at most {GROUPS_MAX} groups and {OFFSETS_MAX} offsets; split it"
            )));
        }
        if read_at_ms <= 0 {
            return Err(invalid("`read_at_ms` is not set; send a time before the offsets were read"));
        }
        let ids: Vec<_> = groups.iter().flat_map(|group| &group.offsets).map(|offset| &offset.topic_id).collect();
        look_up(node, &mut ids.into_iter()).await;

        let mut results = vec![pb::CopiedGroupResult::default(); groups.len()];
        let mut allowed = Vec::new();
        for (number, (mut group, result)) in groups.into_iter().zip(&mut results).enumerate() {
            match keep_allowed(node, caller, &mut group) {
                Ok(refused) => {
                    result.refused = refused;
                    allowed.extend((!group.offsets.is_empty()).then_some((number, group)));
                }
                Err(error) => result.error = Some(error.to_detail()),
            }
        }
        if !allowed.is_empty() {
            let topic = ensured(node, InternalTopic::Groups).await?;
            pass_on(node, topic, allowed, read_at_ms, &mut results).await;
        }
        Ok(pb::CopyOffsetsResponse { results })
    })
}

/// Removes the offsets from `group` that the caller may not copy, and returns the reasons.
fn keep_allowed(node: &Node, caller: &Caller, group: &mut pb::CopiedGroup) -> Result<Vec<pb::ErrorDetail>, Error> {
    well_named(&group.group)?;
    caller.check(Operation::Read, Resource::Group(&group.group))?;
    let check = |offset: &pb::CopiedOffset| {
        let id = parse_id(&offset.topic_id)?;
        let topic = node.table.with(|table| table.topic(id).cloned()).ok_or_else(|| unknown_topic_id(id))?;
        let read = caller.check(Operation::Read, Resource::Topic(&topic.name));
        read.and_then(|()| check_copier(caller, &topic.name)).map_err(|error| error.with_topic(topic.name.as_str()))
    };
    let mut refused = Vec::new();
    group.offsets.retain(|offset| {
        let Err(error) = check(offset) else { return true };
        refused.push(error.with_partition(PartitionId::new(offset.partition)).to_detail());
        false
    });
    Ok(refused)
}

/// Sends each of `groups` to its coordinator, and adds the answer to the result that has the group's number.
async fn pass_on(
    node: &Node,
    topic: Known,
    groups: Vec<(usize, pb::CopiedGroup)>,
    read_at_ms: i64,
    results: &mut [pb::CopiedGroupResult],
) {
    let mut by_broker = BTreeMap::<BrokerId, (Vec<usize>, Vec<pb::CopiedGroup>)>::new();
    for (number, group) in groups {
        match locate(node, &Caller::broker(node.id), InternalTopic::Groups, topic, &group.group).1 {
            Ok((broker, _)) => {
                let (numbers, groups) = by_broker.entry(broker).or_default();
                numbers.push(number);
                groups.push(group);
            }
            Err(error) => results[number].error = Some(error.to_detail()),
        }
    }
    let calls = by_broker.into_iter().map(|(broker, (numbers, groups))| async move {
        let request = pb::CopyOffsetsRequest { groups, read_at_ms };
        (numbers, call(node, broker, &CopyOffsets(request), ANSWER_MAX).await)
    });
    for (numbers, answer) in join_all(calls).await {
        let answers = answer.map_or_else(|error| vec![failed(&error); numbers.len()], |response| response.results);
        for (number, answer) in numbers.into_iter().zip(answers) {
            let result = &mut results[number];
            result.error = answer.error;
            result.kept = answer.kept;
            result.refused.extend(answer.refused);
        }
    }
}

fn failed(error: &Error) -> pb::CopiedGroupResult {
    pb::CopiedGroupResult { error: Some(error.to_detail()), ..Default::default() }
}

impl Runs<CopyOffsets> for Mirrors {
    fn run<'a>(&'a self, _caller: &'a Caller, CopyOffsets(request): CopyOffsets) -> Running<'a, CopyOffsets> {
        Box::pin(async move {
            // A promotion that was answered before this call must be known.
            self.node.control.caught_up().await?;
            let read_at = Timestamp::new(request.read_at_ms);
            let copies = request.groups.into_iter().map(|group| copy_group(&self.node, group, read_at));
            let results =
                join_all(copies).await.into_iter().map(|result| result.unwrap_or_else(|error| failed(&error)));
            Ok(pb::CopyOffsetsResponse { results: results.collect() })
        })
    }
}

async fn copy_group(node: &Node, group: pb::CopiedGroup, read_at: Timestamp) -> Result<pb::CopiedGroupResult, Error> {
    let (mut offsets, mut outdated) = (Vec::new(), Vec::new());
    for pb::CopiedOffset { topic_id, partition, offset, metadata, active_after_ms } in group.offsets {
        let tp = parse_tp(&topic_id, partition)?;
        // A leader epoch of the source would look like a future one here.
        let offset = NewOffset { offset: Offset::new(offset), leader_epoch: LeaderEpoch::NONE, metadata };
        offsets.push((tp, offset));
        outdated.extend(if_ever(active_after_ms).map(|at| (tp.topic, at.min(read_at))));
    }
    let (refused, kept) = copied_offsets::copy(node, &group.group, offsets, read_at, outdated).await?;
    let refused = refused.into_iter().map(|(_, error)| error.to_detail()).collect();
    Ok(pb::CopiedGroupResult { error: None, refused, kept: kept as u32 })
}
