//! The service `flowstone.v1.Groups`: commits, reads and resets offsets; lists, describes and deletes consumer groups.
//! [`session`] has the sessions of group members.

mod session;

use std::collections::HashMap;
use std::sync::Arc;

use flowstone_broker_net::sockets::receiving::CallReservations;
use flowstone_broker_node::access::Caller;
use flowstone_broker_node::groups::calls;
use flowstone_broker_node::groups::calls::describe::{
    GroupActivity, describe, list, offsets_in_deleted_topics, standby_tasks,
};
use flowstone_broker_node::groups::calls::earliest::positions;
use flowstone_broker_node::groups::calls::offsets::{
    self, Fetched, IfPending, OffsetCommit, OffsetFetch, OffsetReset, Refused,
};
use flowstone_broker_node::groups::calls::progress::{coverage, progress};
use flowstone_broker_node::groups::classic_members::readable_members;
use flowstone_broker_node::metrics::Api;
use flowstone_broker_node::named_partitions::{NamedPartitions, by_topic};
use flowstone_broker_node::node::Node;
use flowstone_broker_node::routing::parse_tp;
use flowstone_broker_node::transactions::calls::OpenTransaction;
use flowstone_coordination::groups::commands::NewOffset;
use flowstone_coordination::groups::state::{CommittedOffset, Member};
use flowstone_coordination::transactions::state::TransactionVersion;
use flowstone_protocol::{Error, ErrorCode, LeaderEpoch, Offset, ProducerEpoch, ProducerId, TopicPartition, pb};
use futures::future::BoxFuture;
use http::{Request, Response};
use tonic::body::Body;

use crate::bodies::{Sizes, serve_many};
use crate::calls::{Call, Parts, Serve, caller, unary_calls};

pub(crate) const CALLS: &[Call] = unary_calls! {
    Api::Groups, node:
    CommitOffsetsRequest => commit_offsets,
    FetchOffsetsRequest => fetch_offsets,
    ListGroupsRequest => list_groups,
    DescribeGroupRequest => describe_group,
    DeleteGroupRequest => delete_group,
    ResetOffsetsRequest => reset_offsets,
    RemoveMembersRequest => remove_members,
    DeleteOffsetsRequest => delete_offsets,
};

pub(crate) const STREAMS: &[Call] = &[Call { path: "/flowstone.v1.Groups/Session", serve: Serve::Streams(session) }];

fn session(parts: &Parts, call: Request<Body>, sizes: Sizes) -> BoxFuture<'_, Response<Body>> {
    Box::pin(serve_many(call, sizes, |extensions, requests| {
        let held = extensions.get::<CallReservations>().cloned().unwrap_or_default();
        Ok(session::begin(Arc::clone(&parts.node), caller(&extensions), requests, held))
    }))
}

async fn commit_offsets(
    node: &Arc<Node>,
    caller: &Caller,
    request: pb::CommitOffsetsRequest,
) -> Result<pb::CommitOffsetsResponse, Error> {
    let (offsets, mut errors) = parse_offsets(request.offsets);
    let commit = OffsetCommit {
        group: request.group,
        member: (!request.member_id.is_empty()).then(|| (request.member_id.into(), request.member_epoch)),
        offsets,
        transaction: request.transaction.map(parse_transaction).transpose()?,
    };
    errors.extend(to_errors(offsets::commit(node, caller, commit).await?));
    Ok(pb::CommitOffsetsResponse { errors })
}

/// Parses the offsets of a commit. Also returns an error for each offset whose topic id is malformed.
fn parse_offsets(offsets: Vec<pb::CommitOffset>) -> (Vec<(TopicPartition, NewOffset)>, Vec<pb::OffsetError>) {
    let (mut parsed, mut errors) = (Vec::with_capacity(offsets.len()), Vec::new());
    for offset in offsets {
        match parse_tp(&offset.topic_id, offset.partition) {
            Ok(tp) => {
                let new = NewOffset {
                    offset: Offset::new(offset.offset),
                    leader_epoch: LeaderEpoch::new(offset.leader_epoch),
                    metadata: offset.metadata,
                };
                parsed.push((tp, new));
            }
            Err(error) => errors.push(pb::OffsetError {
                topic_id: offset.topic_id,
                partition: offset.partition,
                error: Some(error.to_detail()),
            }),
        }
    }
    (parsed, errors)
}

fn to_errors(refused: Refused) -> impl Iterator<Item = pb::OffsetError> {
    refused.into_iter().map(|(tp, error)| pb::OffsetError {
        topic_id: tp.topic.to_bytes().to_vec().into(),
        partition: tp.partition.get(),
        error: Some(error.to_detail()),
    })
}

fn parse_transaction(transaction: pb::TransactionRef) -> Result<OpenTransaction, Error> {
    let epoch = i16::try_from(transaction.producer_epoch).ok().filter(|epoch| *epoch >= 0);
    match epoch {
        Some(epoch) if transaction.producer_id >= 0 && !transaction.transactional_id.is_empty() => {
            Ok(OpenTransaction {
                id: transaction.transactional_id.into(),
                producer: ProducerId::new(transaction.producer_id),
                epoch: ProducerEpoch::new(epoch),
                version: TransactionVersion::V2,
            })
        }
        _ => {
            let what = "a transaction needs its transactional id, and the producer id and epoch that InitProducer \
                returned";
            Err(Error::new(ErrorCode::InvalidRequest, what))
        }
    }
}

async fn fetch_offsets(
    node: &Arc<Node>,
    caller: &Caller,
    request: pb::FetchOffsetsRequest,
) -> Result<pb::FetchOffsetsResponse, Error> {
    let fetch = OffsetFetch {
        group: request.group,
        member: (!request.member_id.is_empty()).then(|| (request.member_id.into(), request.member_epoch)),
        partitions: Some(parse_partitions(&request.partitions)?).filter(|partitions| !partitions.is_empty()),
        is_kafka: false,
        if_pending: if request.require_stable { IfPending::Wait } else { IfPending::Ignore },
    };
    let wants_all = fetch.partitions.is_none();
    let mut fetched = offsets::fetch(node, caller, fetch).await?;
    if wants_all {
        fetched.retain(|(_, offset)| !matches!(offset, Ok(Some(offset)) if !offset.is_position()));
    }
    let fetched = positions(node, caller, fetched).await;
    Ok(pb::FetchOffsetsResponse { offsets: fetched.into_iter().map(|fetched| to_offset(node, fetched)).collect() })
}

fn parse_partitions(topics: &[pb::TopicPartitions]) -> Result<Vec<TopicPartition>, Error> {
    let partitions = topics.iter().flat_map(|topic| topic.partitions.iter().map(|number| (&topic.topic_id, *number)));
    partitions.map(|(topic, number)| parse_tp(topic, number)).collect()
}

fn to_offset(node: &Node, (tp, fetched): Fetched) -> pb::CommittedOffset {
    let topic = node.table.with(|table| table.topic(tp.topic).map(|topic| topic.name.clone()));
    let (offset, error): (Option<CommittedOffset>, _) = match fetched {
        Ok(offset) => (offset, None),
        Err(error) => (None, Some(error.to_detail())),
    };
    pb::CommittedOffset {
        topic_id: tp.topic.to_bytes().to_vec().into(),
        partition: tp.partition.get(),
        offset: offset.as_ref().map_or(-1, |offset| offset.offset.get()),
        leader_epoch: offset.as_ref().map_or(-1, |offset| offset.leader_epoch.get()),
        committed_at: offset.as_ref().map_or(-1, |offset| offset.at.get()),
        metadata: offset.map(|offset| offset.metadata.to_string()).unwrap_or_default(),
        topic: topic.unwrap_or_default(),
        error,
    }
}

async fn list_groups(
    node: &Arc<Node>,
    caller: &Caller,
    request: pb::ListGroupsRequest,
) -> Result<pb::ListGroupsResponse, Error> {
    // A partition is covered only if it is loaded both before and after the list is made.
    let before = coverage(node);
    let topic = Some(request.topic.as_str()).filter(|topic| !topic.is_empty());
    let mut progress = if request.with_lag || topic.is_some() { progress(node, caller, topic) } else { HashMap::new() };
    let groups = list(node, caller).into_iter().filter_map(|(name, group)| {
        let (topics, offsets) = progress.remove(&name).map(|it| (it.topics, it.offsets)).unwrap_or_default();
        (topic.is_none() || !topics.is_empty()).then(|| pb::GroupListing {
            group: name.to_string(),
            state: to_state(group.activity).into(),
            members: group.members as i32,
            group_epoch: group.epoch,
            assignor: group.assignor,
            topics,
            offsets: offsets.into_iter().map(|fetched| to_offset(node, fetched)).collect(),
        })
    });
    let mut coverage = coverage(node);
    coverage.listed.retain(|partition| before.listed.contains(partition));
    Ok(pb::ListGroupsResponse { groups: groups.collect(), coverage: Some(coverage) })
}

fn to_state(activity: GroupActivity) -> pb::GroupState {
    match activity {
        GroupActivity::Empty => pb::GroupState::Empty,
        GroupActivity::Preparing | GroupActivity::Completing => pb::GroupState::Rebalancing,
        GroupActivity::Stable => pb::GroupState::Stable,
    }
}

async fn describe_group(
    node: &Arc<Node>,
    caller: &Caller,
    request: pb::DescribeGroupRequest,
) -> Result<pb::DescribeGroupResponse, Error> {
    let (group, activity) =
        describe(node, caller, &request.group).await.map_err(|error| or_invalid(&request.group, error))?;
    let offsets = group.offsets.iter().map(|(tp, offset)| (*tp, Ok(Some(offset.clone())))).collect();
    let mut offsets = positions(node, caller, offsets).await;
    offsets.retain(|(_, offset)| matches!(offset, Ok(Some(_))));
    offsets.sort_unstable_by_key(|(tp, _)| *tp);
    let members = readable_members(node, &group);
    let is_mixed = members.values().any(|member| member.is_classic());
    let members = members.iter().map(|(id, member)| pb::GroupMember {
        member_id: id.to_string(),
        instance_id: member.instance.clone(),
        client_id: member.client_id.clone(),
        host: member.host.clone(),
        rack: member.rack.clone(),
        member_epoch: member.epoch,
        subscription: Some(pb::Subscription { topics: member.topics.clone(), topic_pattern: member.pattern.clone() }),
        owned: to_partitions(by_topic(node, member.owned.iter().chain(&member.revoking).copied())),
        target: to_partitions(by_topic(node, member.target.iter().copied())),
        standby_tasks: standby_tasks(node, &request.group, &group, id),
        protocol: if is_mixed { protocol_of(member).to_owned() } else { String::new() },
    });
    let in_deleted = offsets_in_deleted_topics(node, caller, &request.group)?.into_iter();
    let in_deleted = in_deleted.map(|(topic, offset)| pb::CommittedOffset { topic, ..to_offset(node, offset) });
    Ok(pb::DescribeGroupResponse {
        offsets_in_deleted_topics: in_deleted.collect(),
        state: to_state(activity).into(),
        group_epoch: group.shown_epoch(),
        assignor: group.shown_assignor().to_owned(),
        leader: group.classic.as_ref().map(|generation| generation.leader.to_string()).unwrap_or_default(),
        coordinator: node
            .client_address(node.id)
            .map(|address| pb::BrokerAddress { broker_id: node.id.get(), address }),
        members: members.collect(),
        offsets: offsets.into_iter().map(|offset| to_offset(node, offset)).collect(),
        group: request.group,
    })
}

fn protocol_of(member: &Member) -> &'static str {
    match (member.is_classic(), member.polls()) {
        (true, _) => "classic",
        (false, true) => "consumer",
        (false, false) => "flowstone",
    }
}

/// Reports the empty name as invalid, unless a Kafka client has created a group with it.
fn or_invalid(group: &str, error: Error) -> Error {
    calls::well_named(group).err().filter(|_| error.code == ErrorCode::UnknownGroup).unwrap_or(error)
}

pub(super) fn to_partitions(topics: Vec<NamedPartitions>) -> Vec<pb::TopicPartitions> {
    let shown = topics.into_iter().map(|topic| pb::TopicPartitions {
        topic_id: topic.topic.to_bytes().to_vec().into(),
        partitions: topic.partitions.into_iter().map(|partition| partition.get()).collect(),
        topic: topic.name,
    });
    shown.collect()
}

async fn delete_group(
    node: &Arc<Node>,
    caller: &Caller,
    request: pb::DeleteGroupRequest,
) -> Result<pb::DeleteGroupResponse, Error> {
    calls::delete(node, caller, &request.group).await.map_err(|error| or_invalid(&request.group, error))?;
    Ok(pb::DeleteGroupResponse {})
}

async fn reset_offsets(
    node: &Arc<Node>,
    caller: &Caller,
    request: pb::ResetOffsetsRequest,
) -> Result<pb::ResetOffsetsResponse, Error> {
    let (removed, set): (Vec<_>, Vec<_>) = request.offsets.into_iter().partition(|offset| offset.offset == -1);
    let removed = removed.iter().map(|offset| parse_tp(&offset.topic_id, offset.partition));
    let removed = removed.collect::<Result<Vec<_>, Error>>()?;
    let (set, mut errors) = parse_offsets(set);
    let reset = OffsetReset { group: request.group, set, removed, dry_run: request.dry_run };
    errors.extend(to_errors(offsets::reset(node, caller, reset).await?));
    Ok(pb::ResetOffsetsResponse { errors })
}

async fn remove_members(
    node: &Arc<Node>,
    caller: &Caller,
    request: pb::RemoveMembersRequest,
) -> Result<pb::RemoveMembersResponse, Error> {
    calls::classic::remove_members(node, caller, &request.group, &request.member_ids).await?;
    Ok(pb::RemoveMembersResponse {})
}

async fn delete_offsets(
    node: &Arc<Node>,
    caller: &Caller,
    request: pb::DeleteOffsetsRequest,
) -> Result<pb::DeleteOffsetsResponse, Error> {
    let partitions = parse_partitions(&request.partitions)?.into_iter().collect();
    let refused = calls::delete_offsets::delete_offsets(node, caller, &request.group, partitions).await?;
    Ok(pb::DeleteOffsetsResponse { errors: to_errors(refused.into_iter().collect()).collect() })
}
