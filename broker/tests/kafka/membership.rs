//! Tests of group membership, in both the classic protocol and the consumer protocol of KIP-848.

use bytes::Bytes;
use bytestring::ByteString;
use flowstone_coordination::internal_topics::InternalTopic;
use flowstone_kafka::ErrorCode;
use flowstone_kafka::messages::{
    ConsumerGroupDescribeRequest, ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse,
    FindCoordinatorRequest, HeartbeatRequest, JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse,
    LeaveGroupMember, LeaveGroupRequest, SyncGroupRequest, SyncGroupRequestAssignment, TopicIdPartitions,
};

use crate::kafka::client::{Client, keys_of_all_coordinators, prepare_cluster, start, topic_id};
use crate::kafka::cluster;
use crate::kafka::world::{Topic, World, until};

pub(crate) const GROUP: &str = "readers";

/// Returns the broker that coordinates the group, if there is one.
async fn found(client: &mut Client, group: &str) -> Option<i32> {
    let request = FindCoordinatorRequest { coordinator_keys: vec![group.into()], ..FindCoordinatorRequest::default() };
    let found = client.call(6, &request).await.coordinators.remove(0);
    (found.error_code == ErrorCode::NONE).then_some(found.node_id)
}

/// Returns whether the broker that `client` is connected to is ready to coordinate the group.
async fn serves(client: &mut Client, group: &str) -> bool {
    let request = HeartbeatRequest { group_id: group.into(), ..HeartbeatRequest::default() };
    client.call(4, &request).await.error_code == ErrorCode::UNKNOWN_MEMBER_ID
}

/// Waits until the broker of a single-broker cluster is ready to coordinate `group`, and any other group.
pub(crate) async fn coordinator(client: &mut Client, group: &str) {
    until("a coordinator", async || {
        (found(client, group).await.is_some() && serves(client, group).await).then_some(())
    })
    .await;
    for other in keys_of_all_coordinators() {
        until("the other coordinators", async || serves(client, &other).await).await;
    }
}

/// Waits until a running broker coordinates the tests' consumer group. Returns that broker's id and a connection to it.
pub(crate) async fn coordinator_in(world: &cluster::World) -> (i32, Client) {
    let mut any = Client::of_broker(world, world.ids()[0]).await;
    until("a coordinator", async || {
        let id = found(&mut any, GROUP).await.filter(|id| world.running.contains_key(id))?;
        let mut client = Client::of_broker(world, id).await;
        serves(&mut client, GROUP).await.then_some((id, client))
    })
    .await
}

/// Starts a broker, creates the topic `orders` with four partitions, and waits until the broker coordinates the tests'
/// consumer group.
pub(crate) async fn started(sets: &[(&str, &str)]) -> (World, Topic, Client) {
    let mut world = start(&[&[("group.initial_delay", "0")], sets].concat()).await;
    let topic = world.create("orders", 4).await;
    let mut client = Client::of(&world).await;
    coordinator(&mut client, GROUP).await;
    (world, topic, client)
}

/// Sends heartbeats for a member until the broker answers one with the error code `code`.
pub(crate) async fn heartbeat_gets(client: &mut Client, member: &JoinGroupResponse, code: ErrorCode) {
    until("another answer to heartbeats", async || {
        (client.call(4, &heartbeat(member)).await.error_code == code).then_some(())
    })
    .await;
}

pub(crate) fn join(member: &str) -> JoinGroupRequest {
    JoinGroupRequest {
        group_id: GROUP.into(),
        session_timeout_ms: 120_000,
        rebalance_timeout_ms: 60_000,
        member_id: member.into(),
        protocol_type: "consumer".into(),
        protocols: vec![JoinGroupRequestProtocol { name: "range".into(), metadata: Bytes::from_static(b"\x00\xff") }],
        ..JoinGroupRequest::default()
    }
}

/// Joins the group as a new member, and returns the `JoinGroup` response once all members have joined.
async fn joined(client: &mut Client) -> JoinGroupResponse {
    let given = client.call(9, &join("")).await;
    assert_eq!(given.error_code, ErrorCode::MEMBER_ID_REQUIRED);
    let joined = client.call(9, &join(&given.member_id)).await;
    assert_eq!(joined.error_code, ErrorCode::NONE);
    assert_eq!(joined.member_id, given.member_id);
    joined
}

pub(crate) fn sync(joined: &JoinGroupResponse, assignments: &[(&ByteString, &'static [u8])]) -> SyncGroupRequest {
    let assignments = assignments.iter().map(|(member, assignment)| SyncGroupRequestAssignment {
        member_id: (*member).clone(),
        assignment: Bytes::from_static(assignment),
    });
    SyncGroupRequest {
        group_id: GROUP.into(),
        generation_id: joined.generation_id,
        member_id: joined.member_id.clone(),
        protocol_type: Some("consumer".into()),
        protocol_name: Some("range".into()),
        assignments: assignments.collect(),
        ..SyncGroupRequest::default()
    }
}

pub(crate) fn heartbeat(joined: &JoinGroupResponse) -> HeartbeatRequest {
    HeartbeatRequest {
        group_id: GROUP.into(),
        generation_id: joined.generation_id,
        member_id: joined.member_id.clone(),
        group_instance_id: None,
    }
}

#[tokio::test]
async fn every_version_forms_a_group() {
    let world = start(&[("group.initial_delay", "0")]).await;
    let mut client = Client::of(&world).await;
    coordinator(&mut client, GROUP).await;
    for version in 0..=9 {
        let mut answer = client.call(version, &join("")).await;
        if answer.error_code == ErrorCode::MEMBER_ID_REQUIRED {
            assert!(version >= 4, "{version}");
            answer = client.call(version, &join(&answer.member_id)).await;
        }
        assert_eq!(answer.error_code, ErrorCode::NONE, "{version}");
        assert_eq!((&answer.leader, answer.members.len()), (&answer.member_id, 1), "{version}");
        assert_eq!(answer.members[0].metadata, &b"\x00\xff"[..]);
        let request = sync(&answer, &[(&answer.member_id, b"\x01\x00any")]);
        let synced = client.call(version.min(5), &request).await;
        assert_eq!((synced.error_code, synced.assignment), (ErrorCode::NONE, Bytes::from_static(b"\x01\x00any")));
        assert_eq!(client.call(version.min(4), &heartbeat(&answer)).await.error_code, ErrorCode::NONE);
        let member = LeaveGroupMember { member_id: answer.member_id.clone(), ..LeaveGroupMember::default() };
        let leave =
            LeaveGroupRequest { group_id: GROUP.into(), member_id: answer.member_id.clone(), members: vec![member] };
        let left = client.call(version.min(5), &leave).await;
        assert_eq!(left.error_code, ErrorCode::NONE, "{version}");
        assert!(left.members.iter().all(|member| member.error_code == ErrorCode::NONE), "{left:?}");
        assert_eq!(client.call(0, &heartbeat(&answer)).await.error_code, ErrorCode::UNKNOWN_MEMBER_ID);
    }
}

#[tokio::test]
async fn members_get_what_their_leader_assigns() {
    let world = start(&[("group.initial_delay", "0")]).await;
    let (mut first, mut second) = (Client::of(&world).await, Client::of(&world).await);
    coordinator(&mut first, GROUP).await;
    let alone = joined(&mut first).await;
    let request = sync(&alone, &[(&alone.member_id, b"all")]);
    assert_eq!(first.call(5, &request).await.assignment, &b"all"[..]);

    let given = second.call(9, &join("")).await;
    second.send(9, &join(&given.member_id)).await;
    until("a new round", async || {
        let code = first.call(4, &heartbeat(&alone)).await.error_code;
        (code == ErrorCode::REBALANCE_IN_PROGRESS).then_some(())
    })
    .await;
    let leader = first.call(9, &join(&alone.member_id)).await;
    let (_, follower) = second.receive::<JoinGroupResponse>(9).await;
    assert_eq!((leader.generation_id, follower.generation_id), (alone.generation_id + 1, alone.generation_id + 1));
    assert_eq!((leader.members.len(), follower.members.len()), (2, 0));

    second.send(5, &sync(&follower, &[])).await;
    let request = sync(&leader, &[(&leader.member_id, b"left"), (&follower.member_id, b"right")]);
    assert_eq!(first.call(5, &request).await.assignment, &b"left"[..]);
    let (_, synced) = second.receive::<flowstone_kafka::messages::SyncGroupResponse>(5).await;
    assert_eq!(synced.assignment, &b"right"[..]);
    let again = second.call(9, &join(&follower.member_id)).await;
    assert_eq!(again.generation_id, follower.generation_id, "only the leader starts a round by joining again");
    let old = first.call(5, &sync(&alone, &[])).await;
    assert_eq!(old.error_code, ErrorCode::ILLEGAL_GENERATION);
}

#[tokio::test]
async fn bad_requests_to_join_are_refused() {
    let world = start(&[("group.initial_delay", "0")]).await;
    let mut client = Client::of(&world).await;
    coordinator(&mut client, GROUP).await;
    let cases = [
        (JoinGroupRequest { group_id: "".into(), ..join("") }, ErrorCode::INVALID_GROUP_ID),
        (JoinGroupRequest { session_timeout_ms: -5, ..join("") }, ErrorCode::INVALID_SESSION_TIMEOUT),
        (JoinGroupRequest { session_timeout_ms: i32::MAX, ..join("") }, ErrorCode::INVALID_SESSION_TIMEOUT),
        (JoinGroupRequest { protocols: Vec::new(), ..join("") }, ErrorCode::INCONSISTENT_GROUP_PROTOCOL),
        (
            JoinGroupRequest { group_instance_id: Some("i".repeat(32_000).into()), ..join("") },
            ErrorCode::INVALID_REQUEST,
        ),
        (
            JoinGroupRequest { protocols: (0..65).map(|n| protocol(&n.to_string(), 0)).collect(), ..join("") },
            ErrorCode::INVALID_REQUEST,
        ),
        (join("nobody"), ErrorCode::UNKNOWN_MEMBER_ID),
    ];
    for (request, code) in cases {
        assert_eq!(client.call(9, &request).await.error_code, code, "{request:?}");
    }
}

#[tokio::test]
async fn waiting_members_are_answered_when_the_coordinator_changes() {
    let mut world = prepare_cluster(3).await;
    let ids = [1, 2, 3];
    ids.iter().for_each(|id| world.set(*id, "group.initial_delay", "60s"));
    world.start_all(&ids).await;
    let (id, mut client) = coordinator_in(&world).await;
    let given = client.call(9, &join("")).await;
    client.send(9, &join(&given.member_id)).await;
    let topic = InternalTopic::Groups.name();
    let partitions = world.described(ids[0], topic).await.partitions.len();
    let partition = InternalTopic::partition_of(GROUP, partitions);
    let to = *ids.iter().find(|other| **other != id).expect("three brokers");
    world.hand_over(topic, partition.get(), to).await;
    let (_, answer) = client.receive::<JoinGroupResponse>(9).await;
    assert_eq!(answer.error_code, ErrorCode::NOT_COORDINATOR);
    for id in ids {
        world.stop(id).await;
    }
}

pub(crate) fn polling(member: &str, epoch: i32) -> ConsumerGroupHeartbeatRequest {
    ConsumerGroupHeartbeatRequest {
        group_id: GROUP.into(),
        member_id: member.into(),
        member_epoch: epoch,
        ..ConsumerGroupHeartbeatRequest::default()
    }
}

pub(crate) fn subscribing(member: &str) -> ConsumerGroupHeartbeatRequest {
    ConsumerGroupHeartbeatRequest {
        rebalance_timeout_ms: 60_000,
        subscribed_topic_names: Some(vec!["orders".into()]),
        topic_partitions: Some(Vec::new()),
        ..polling(member, 0)
    }
}

fn assigned(response: &ConsumerGroupHeartbeatResponse) -> Option<Vec<TopicIdPartitions>> {
    assert_eq!(response.error_code, ErrorCode::NONE, "{response:?}");
    response.assignment.as_ref().map(|assignment| assignment.topic_partitions.clone())
}

#[tokio::test]
async fn broker_assigns_partitions_to_polling_members() {
    let mut world = start(&[("group.initial_delay", "0")]).await;
    let topic = world.create("orders", 4).await;
    let mut client = Client::of(&world).await;
    coordinator(&mut client, GROUP).await;
    let all =
        |numbers: &[i32]| Some(vec![TopicIdPartitions { topic_id: topic_id(&topic), partitions: numbers.to_vec() }]);

    let first = owning(&mut client, subscribing("a"), 4).await;
    assert_eq!(assigned(&first), all(&[0, 1, 2, 3]));
    let owned =
        ConsumerGroupHeartbeatRequest { topic_partitions: all(&[0, 1, 2, 3]), ..polling("a", first.member_epoch) };
    let unchanged = client.call(1, &owned).await;
    assert_eq!((assigned(&unchanged), unchanged.member_epoch), (None, first.member_epoch));

    let second = client.call(1, &subscribing("b")).await;
    assert_eq!(assigned(&second), Some(Vec::new()), "the first member has not given anything up yet");
    let kept =
        until("fewer partitions", async || assigned(&client.call(1, &polling("a", first.member_epoch)).await)).await;
    assert_eq!(kept[0].partitions.len(), 2);
    let owned = ConsumerGroupHeartbeatRequest { topic_partitions: Some(kept), ..polling("a", first.member_epoch) };
    assert_eq!(assigned(&client.call(1, &owned).await), None);
    let gained =
        until("partitions", async || assigned(&client.call(1, &polling("b", second.member_epoch)).await)).await;
    assert_eq!(gained[0].partitions.len(), 2);

    assert_eq!(client.call(1, &polling("b", 1_000)).await.error_code, ErrorCode::FENCED_MEMBER_EPOCH);
    let left = client.call(1, &polling("b", -1)).await;
    assert_eq!((left.error_code, left.member_epoch), (ErrorCode::NONE, -1));
    assert_eq!(client.call(1, &polling("b", 2)).await.error_code, ErrorCode::UNKNOWN_MEMBER_ID);
}

#[tokio::test]
async fn bad_polling_members_are_refused() {
    let world = start(&[]).await;
    let mut client = Client::of(&world).await;
    coordinator(&mut client, GROUP).await;
    let cases = [
        (
            ConsumerGroupHeartbeatRequest { server_assignor: Some("mine".into()), ..subscribing("a") },
            ErrorCode::UNSUPPORTED_ASSIGNOR,
        ),
        (
            ConsumerGroupHeartbeatRequest { subscribed_topic_regex: Some("(".into()), ..subscribing("a") },
            ErrorCode::INVALID_REGULAR_EXPRESSION,
        ),
        (
            ConsumerGroupHeartbeatRequest { subscribed_topic_names: None, ..subscribing("a") },
            ErrorCode::INVALID_REQUEST,
        ),
        (subscribing(""), ErrorCode::INVALID_REQUEST),
        (polling("a", -7), ErrorCode::INVALID_REQUEST),
        (polling("a", 3), ErrorCode::GROUP_ID_NOT_FOUND),
        (polling("a", -1), ErrorCode::GROUP_ID_NOT_FOUND),
        (polling("a", -2), ErrorCode::INVALID_REQUEST),
        (ConsumerGroupHeartbeatRequest { rebalance_timeout_ms: -1, ..subscribing("a") }, ErrorCode::INVALID_REQUEST),
        (ConsumerGroupHeartbeatRequest { topic_partitions: None, ..subscribing("a") }, ErrorCode::INVALID_REQUEST),
        (ConsumerGroupHeartbeatRequest { rack_id: Some(" ".into()), ..subscribing("a") }, ErrorCode::INVALID_REQUEST),
    ];
    for (request, code) in cases {
        assert_eq!(client.call(1, &request).await.error_code, code, "{request:?}");
    }
}

#[tokio::test]
async fn member_with_a_malformed_subscription_shares_no_group() {
    let mut world = start(&[("group.initial_delay", "0")]).await;
    world.create("orders", 1).await;
    let mut client = Client::of(&world).await;
    coordinator(&mut client, GROUP).await;
    let classic = joined(&mut client).await;
    assert_eq!(client.call(1, &subscribing("a")).await.error_code, ErrorCode::GROUP_ID_NOT_FOUND, "not stored yet");
    assert_eq!(client.call(5, &sync(&classic, &[])).await.error_code, ErrorCode::NONE);
    assert_eq!(client.call(1, &subscribing("a")).await.error_code, ErrorCode::GROUP_ID_NOT_FOUND);
    let leave = LeaveGroupRequest { group_id: GROUP.into(), member_id: classic.member_id, members: Vec::new() };
    assert_eq!(client.call(2, &leave).await.error_code, ErrorCode::NONE);
    assert_eq!(client.call(1, &subscribing("a")).await.error_code, ErrorCode::NONE);
    assert_eq!(client.call(9, &join("")).await.error_code, ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
    assert_eq!(client.call(1, &polling("a", -1)).await.error_code, ErrorCode::NONE);
    let classic = joined(&mut client).await;
    assert_eq!(client.call(5, &sync(&classic, &[])).await.error_code, ErrorCode::NONE);
}

fn protocol(name: &str, bytes: usize) -> JoinGroupRequestProtocol {
    JoinGroupRequestProtocol { name: name.into(), metadata: vec![7; bytes].into() }
}

#[tokio::test]
async fn unused_member_id_expires_and_stops_delaying_the_round() {
    let (_world, _, mut client) = started(&[("group.session_timeout_min", "100ms")]).await;
    let leader = joined(&mut client).await;
    client.call(5, &sync(&leader, &[])).await;
    let given = client.call(4, &JoinGroupRequest { session_timeout_ms: 100, ..join("") }).await;
    assert_eq!(given.error_code, ErrorCode::MEMBER_ID_REQUIRED);
    let again = client.call(9, &JoinGroupRequest { rebalance_timeout_ms: i32::MAX, ..join(&leader.member_id) }).await;
    assert_eq!((again.generation_id, again.members.len()), (leader.generation_id + 1, 1));
    assert_eq!(client.call(4, &join(&given.member_id)).await.error_code, ErrorCode::UNKNOWN_MEMBER_ID);
}

#[tokio::test]
async fn member_without_a_common_protocol_is_refused() {
    let (_world, _, mut client) = started(&[]).await;
    let leader = joined(&mut client).await;
    let other_protocol = JoinGroupRequest { protocols: vec![protocol("mine", 0)], ..join("") };
    for request in [other_protocol, JoinGroupRequest { protocol_type: "connect".into(), ..join("") }] {
        assert_eq!(client.call(3, &request).await.error_code, ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
    }
    assert_eq!(client.call(4, &heartbeat(&leader)).await.error_code, ErrorCode::NONE);
}

#[tokio::test]
async fn member_that_never_asks_for_its_assignment_is_removed() {
    let (_world, _, mut client) = started(&[]).await;
    let member = client.call(3, &JoinGroupRequest { rebalance_timeout_ms: 200, ..join("") }).await;
    assert_eq!(member.error_code, ErrorCode::NONE);
    heartbeat_gets(&mut client, &member, ErrorCode::UNKNOWN_MEMBER_ID).await;
}

#[tokio::test]
async fn static_member_returns_without_a_round_and_fences_its_old_id() {
    let (_world, _, mut client) = started(&[]).await;
    let instance = || Some("one".into());
    let request = JoinGroupRequest { group_instance_id: instance(), ..join("") };
    let old = client.call(9, &request).await;
    client.call(5, &sync(&old, &[(&old.member_id, b"all")])).await;
    let new = client.call(9, &request).await;
    assert_eq!((new.generation_id, new.skip_assignment), (old.generation_id, true));
    assert_eq!(client.call(5, &sync(&new, &[])).await.assignment, &b"all"[..]);
    let late = HeartbeatRequest { group_instance_id: instance(), ..heartbeat(&old) };
    assert_eq!(client.call(4, &late).await.error_code, ErrorCode::FENCED_INSTANCE_ID);
    let members = vec![LeaveGroupMember { group_instance_id: instance(), ..LeaveGroupMember::default() }];
    let leave = LeaveGroupRequest { group_id: GROUP.into(), members, ..LeaveGroupRequest::default() };
    assert_eq!(client.call(5, &leave).await.members[0].error_code, ErrorCode::NONE);
    assert_eq!(client.call(4, &heartbeat(&new)).await.error_code, ErrorCode::UNKNOWN_MEMBER_ID);
}

#[tokio::test]
async fn protocol_of_16_mb_is_stored_and_more_is_refused() {
    let (world, _, mut client) = started(&[]).await;
    let large = |member: &str, bytes| JoinGroupRequest { protocols: vec![protocol("range", bytes)], ..join(member) };
    let leader = client.call(3, &large("", 16_000_000)).await;
    assert_eq!(leader.members[0].metadata.len(), 16_000_000);
    assert_eq!(client.call(3, &large("", 1_000_000)).await.error_code, ErrorCode::GROUP_MAX_SIZE_REACHED);
    let mut too_large = sync(&leader, &[(&leader.member_id, b"")]);
    too_large.assignments[0].assignment = vec![0; 1_000_000].into();
    assert_eq!(client.call(5, &too_large).await.error_code, ErrorCode::GROUP_MAX_SIZE_REACHED);

    let leader = client.call(3, &large(&leader.member_id, 16_000_000)).await;
    assert_eq!(client.call(5, &sync(&leader, &[(&leader.member_id, b"all")])).await.error_code, ErrorCode::NONE);
    let world = world.restart().await;
    let mut client = Client::of(&world).await;
    coordinator(&mut client, GROUP).await;
    assert_eq!(client.call(5, &sync(&leader, &[])).await.assignment, &b"all"[..]);
}

/// Sends the heartbeat `request`, then keeps sending heartbeats that report no changes. Returns the first response that
/// assigns the member `count` partitions of one topic.
pub(crate) async fn owning(
    client: &mut Client,
    mut request: ConsumerGroupHeartbeatRequest,
    count: usize,
) -> ConsumerGroupHeartbeatResponse {
    until("an assignment", async || {
        let response = client.call(1, &request).await;
        request = polling(&request.member_id, response.member_epoch);
        (assigned(&response)?.first()?.partitions.len() == count).then_some(response)
    })
    .await
}

#[tokio::test]
async fn partitions_that_a_member_never_received_move_on_without_its_report() {
    let (_world, _, mut client) = started(&[]).await;
    owning(&mut client, subscribing("a"), 4).await;
    let b = client.call(1, &subscribing("b")).await;
    // Between two heartbeats, b is given all partitions and loses two of them.
    client.call(1, &polling("a", -1)).await;
    targets_are_set(&mut client).await;
    let c = client.call(1, &subscribing("c")).await;
    targets_are_set(&mut client).await;
    owning(&mut client, polling("b", b.member_epoch), 2).await;
    let given = assigned(&client.call(1, &polling("c", c.member_epoch)).await).expect("a new assignment");
    assert_eq!(given[0].partitions.len(), 2);
}

#[tokio::test]
async fn partitions_that_a_member_has_received_wait_for_its_report() {
    let (_world, _, mut client) = started(&[]).await;
    let a = owning(&mut client, subscribing("a"), 4).await;
    let b = client.call(1, &subscribing("b")).await;
    targets_are_set(&mut client).await;
    // Member a has not applied its first assignment yet.
    let report = |owned| ConsumerGroupHeartbeatRequest { topic_partitions: owned, ..polling("a", a.member_epoch) };
    let kept = owning(&mut client, report(Some(Vec::new())), 2).await;
    client.call(1, &report(None)).await;
    assert_eq!(assigned(&client.call(1, &polling("b", b.member_epoch)).await), None);
    client.call(1, &report(assigned(&kept))).await;
    owning(&mut client, polling("b", b.member_epoch), 2).await;
}

/// Waits until the coordinator has computed the target assignment for the current members.
pub(crate) async fn targets_are_set(client: &mut Client) {
    let request = ConsumerGroupDescribeRequest { group_ids: vec![GROUP.into()], include_authorized_operations: false };
    until("new targets", async || (client.call(1, &request).await.groups[0].group_state != "Assigning").then_some(()))
        .await;
}

#[tokio::test]
async fn instance_id_of_a_polling_member_is_free_once_it_has_left() {
    let (_world, _, mut client) = started(&[]).await;
    let named = |member| ConsumerGroupHeartbeatRequest { instance_id: Some("one".into()), ..subscribing(member) };
    let first = owning(&mut client, named("a"), 4).await;
    assert_eq!(client.call(1, &named("b")).await.error_code, ErrorCode::UNRELEASED_INSTANCE_ID);
    let static_a = |member_epoch| ConsumerGroupHeartbeatRequest { member_epoch, ..named("a") };
    assert_eq!(client.call(1, &static_a(-2)).await.error_code, ErrorCode::NONE);
    assert_eq!(client.call(1, &static_a(first.member_epoch)).await.error_code, ErrorCode::FENCED_MEMBER_EPOCH);
    assert_eq!(assigned(&client.call(1, &named("b")).await), assigned(&first));
    for epoch in [first.member_epoch, -1, -2] {
        assert_eq!(client.call(1, &static_a(epoch)).await.error_code, ErrorCode::FENCED_INSTANCE_ID);
    }
}
