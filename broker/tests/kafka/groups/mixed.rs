//! Tests of groups that change between the classic protocol and that of KIP-848 while they have members.

use flowstone_api::groups_client::GroupsClient;
use flowstone_kafka::ErrorCode as Code;
use flowstone_kafka::messages::*;
use flowstone_protocol::pb;

use super::{commit, consumer, list, sender};
use crate::kafka::client::{Client, prepare_cluster};
use crate::kafka::membership::{
    GROUP, coordinator_in, heartbeat, heartbeat_gets, join, owning, polling, started, subscribing, sync,
    targets_are_set,
};
use crate::kafka::world::{channel, until};

const ALL: [i32; 4] = [0, 1, 2, 3];

fn of_orders(partitions: &[i32]) -> Vec<ConsumerProtocolTopicPartitions> {
    vec![ConsumerProtocolTopicPartitions { topic: "orders".into(), partitions: partitions.to_vec() }]
}

/// Returns the `JoinGroup` request of a member that still reads the partitions `claimed`.
fn claiming(member: &str, claimed: &[i32]) -> JoinGroupRequest {
    let (topics, owned_partitions) = (vec!["orders".into()], of_orders(claimed));
    let subscription = ConsumerProtocolSubscription { topics, owned_partitions, ..Default::default() };
    let mut request = join(member);
    request.protocols[0].metadata = subscription.encode(1).expect("valid");
    request
}

fn assigning(leader: &JoinGroupResponse, partitions: &[i32], user_data: &'static [u8]) -> SyncGroupRequest {
    let assignment =
        ConsumerProtocolAssignment { assigned_partitions: of_orders(partitions), user_data: Some(user_data.into()) };
    let mut request = sync(leader, &[(&leader.member_id, b"")]);
    request.assignments[0].assignment = assignment.encode(1).expect("valid");
    request
}

/// Forms a classic group whose only member has all partitions.
async fn alone(client: &mut Client, request: &JoinGroupRequest) -> JoinGroupResponse {
    let member = client.call(3, request).await;
    assert_eq!(client.call(5, &assigning(&member, &ALL, b"")).await.error_code, Code::NONE);
    member
}

/// Joins a mixed group, and returns the response with the partitions that the member gets.
async fn rejoined(client: &mut Client, request: &JoinGroupRequest) -> (JoinGroupResponse, Vec<i32>) {
    let member = client.call(9, request).await;
    assert_eq!((member.error_code, &*member.leader, member.members.len()), (Code::NONE, "", 0));
    let synced = client.call(5, &sync(&member, &[])).await;
    assert_eq!(synced.error_code, Code::NONE);
    let assignment = ConsumerProtocolAssignment::decode(synced.assignment).expect("an assignment");
    (member, assignment.assigned_partitions.into_iter().flat_map(|topic| topic.partitions).collect())
}

/// Returns how many partitions the member `new` of KIP-848 has.
async fn count_of_new(client: &mut Client) -> usize {
    let request = ConsumerGroupDescribeRequest { group_ids: vec![GROUP.into()], include_authorized_operations: false };
    let members = client.call(1, &request).await.groups.remove(0).members;
    assert!(members.iter().all(|member| (member.member_type == 1) == (member.member_id == "new")), "{members:?}");
    let new = members.iter().find(|member| member.member_id == "new").expect("a member");
    new.assignment.topic_partitions.iter().map(|topic| topic.partitions.len()).sum()
}

async fn becomes_classic(client: &mut Client) {
    until("a classic group", async || (list(client, &[], &["classic"]).await.len() == 1).then_some(())).await;
}

#[tokio::test]
async fn eager_member_shares_its_partitions_and_leads_again_after_a_rollback() {
    let (world, _, mut client) = started(&[]).await;
    let old = alone(&mut client, &claiming("", &[])).await;
    let new = client.call(1, &subscribing("new")).await;
    assert_eq!(new.error_code, Code::NONE);
    heartbeat_gets(&mut client, &old, Code::REBALANCE_IN_PROGRESS).await;
    assert_eq!(count_of_new(&mut client).await, 0);
    assert_eq!(commit(&mut client, sender(&old), "orders", 1).await, Code::NONE, "before it gives up its partitions");

    let (mixed, kept) = rejoined(&mut client, &claiming(&old.member_id, &[])).await;
    assert_eq!(kept.len(), 2);
    let gained = owning(&mut client, polling("new", new.member_epoch), 2).await.assignment.expect("partitions");
    assert!(gained.topic_partitions[0].partitions.iter().all(|partition| !kept.contains(partition)));
    assert_eq!(client.call(4, &heartbeat(&mixed)).await.error_code, Code::NONE);
    assert_eq!(commit(&mut client, sender(&old), "orders", 2).await, Code::ILLEGAL_GENERATION);
    let mut groups = GroupsClient::new(channel(&world.broker).await);
    let described = groups.describe_group(pb::DescribeGroupRequest { group: GROUP.into() }).await.expect("known");
    let mut protocols: Vec<String> = described.into_inner().members.into_iter().map(|it| it.protocol).collect();
    protocols.sort();
    assert_eq!(protocols, ["classic", "consumer"]);

    assert_eq!(client.call(1, &polling("new", -1)).await.error_code, Code::NONE);
    becomes_classic(&mut client).await;
    assert_eq!(client.call(4, &heartbeat(&mixed)).await.error_code, Code::REBALANCE_IN_PROGRESS);
    assert_eq!(commit(&mut client, sender(&mixed), "orders", 3).await, Code::NONE, "in the generation that it knows");
    let leader = client.call(9, &claiming(&old.member_id, &[])).await;
    assert_eq!((&leader.leader, leader.members.len()), (&old.member_id, 1));
    assert!(leader.generation_id > mixed.generation_id);
    assert_eq!(client.call(5, &assigning(&leader, &ALL, b"")).await.error_code, Code::NONE);
    assert_eq!(client.call(4, &heartbeat(&mixed)).await.error_code, Code::ILLEGAL_GENERATION);
}

#[tokio::test]
async fn cooperative_member_keeps_what_it_claims_even_if_the_coordinator_dies() {
    let mut world = prepare_cluster(3).await;
    world.set_all(&[("group.initial_delay", "0"), ("cluster.preferred_leaders", "false")]);
    world.start_all(&[1, 2, 3]).await;
    world.any().create("orders", 4, 3).await.expect("created");
    coordinator_in(&world).await;
    world.healthy().await;
    let (id, mut client) = coordinator_in(&world).await;
    // The leader has just taken three partitions from itself, and still reads them.
    let old = client.call(3, &claiming("", &ALL)).await;
    assert_eq!(client.call(5, &assigning(&old, &[0], b"")).await.error_code, Code::NONE);
    assert_eq!(client.call(1, &subscribing("new")).await.error_code, Code::NONE);
    targets_are_set(&mut client).await;
    world.kill(id).await;

    let (_, mut client) = coordinator_in(&world).await;
    assert_eq!(client.call(4, &heartbeat(&old)).await.error_code, Code::REBALANCE_IN_PROGRESS);
    let (_, kept) = rejoined(&mut client, &claiming(&old.member_id, &ALL)).await;
    assert_eq!((&kept[..], count_of_new(&mut client).await), (&[0][..], 0));
    let (_, kept) = rejoined(&mut client, &claiming(&old.member_id, &kept)).await;
    assert_eq!((kept.len(), count_of_new(&mut client).await), (2, 2));
}

#[tokio::test]
async fn classic_member_joins_a_group_of_kip_848_and_is_removed_if_it_does_not_finish_a_rebalance() {
    let (_world, _, mut client) = started(&[]).await;
    let new = owning(&mut client, subscribing("new"), 4).await;
    let connect = JoinGroupRequest { protocol_type: "connect".into(), ..claiming("", &[]) };
    assert_eq!(client.call(9, &connect).await.error_code, Code::INCONSISTENT_GROUP_PROTOCOL);
    assert_eq!(client.call(9, &claiming("new", &[])).await.error_code, Code::UNKNOWN_MEMBER_ID);
    let given = client.call(9, &claiming("", &[])).await;
    assert_eq!(given.error_code, Code::MEMBER_ID_REQUIRED);
    let (_, owned) = rejoined(&mut client, &claiming(&given.member_id, &[])).await;
    assert_eq!(owned, [0; 0], "the other member has not given anything up yet");
    let mut other_assignor = claiming("", &[]);
    other_assignor.protocols[0].name = "mine".into();
    assert_eq!(client.call(9, &other_assignor).await.error_code, Code::INCONSISTENT_GROUP_PROTOCOL);
    assert_eq!(client.call(1, &subscribing(&given.member_id)).await.error_code, Code::INVALID_REQUEST);

    let kept = owning(&mut client, polling("new", new.member_epoch), 2).await.assignment.expect("partitions");
    let topic_partitions = Some(kept.topic_partitions);
    client.call(1, &ConsumerGroupHeartbeatRequest { topic_partitions, ..polling("new", new.member_epoch) }).await;
    assert_eq!(rejoined(&mut client, &claiming(&given.member_id, &[])).await.1.len(), 2);

    // Its heartbeats keep its session alive, but it never sends `SyncGroup`.
    let hasty = JoinGroupRequest { rebalance_timeout_ms: 200, ..claiming(&given.member_id, &[]) };
    let old = client.call(9, &hasty).await;
    assert_eq!(old.error_code, Code::NONE);
    heartbeat_gets(&mut client, &old, Code::UNKNOWN_MEMBER_ID).await;
}

#[tokio::test]
async fn static_member_keeps_its_partitions_in_both_directions() {
    let (_world, _, mut client) = started(&[]).await;
    let old = consumer(&mut client).await;
    let instance = || Some("one".into());
    owning(&mut client, ConsumerGroupHeartbeatRequest { instance_id: instance(), ..subscribing("new") }, 4).await;
    let late = HeartbeatRequest { group_instance_id: instance(), ..heartbeat(&old) };
    assert_eq!(client.call(4, &late).await.error_code, Code::FENCED_INSTANCE_ID);

    let away = ConsumerGroupHeartbeatRequest { instance_id: instance(), ..polling("new", -2) };
    assert_eq!(client.call(1, &away).await.error_code, Code::NONE);
    let back = client.call(9, &JoinGroupRequest { group_instance_id: instance(), ..claiming("", &[]) }).await;
    assert_eq!(back.error_code, Code::NONE);
    becomes_classic(&mut client).await;
    let described = super::describe(&mut client, 5).await.members.remove(0);
    let assignment = ConsumerProtocolAssignment::decode(described.member_assignment).expect("an assignment");
    assert_eq!((described.member_id, assignment.assigned_partitions), (back.member_id, of_orders(&ALL)));
}

#[tokio::test]
async fn members_that_wait_in_a_round_are_told_to_join_again_and_one_that_has_left_holds_nothing() {
    let (world, _, mut client) = started(&[]).await;
    let first = alone(&mut client, &claiming("", &[])).await;
    let mut waiting = Client::of(&world).await;
    let given = waiting.call(9, &claiming("", &[])).await;
    // This member id is never used, so the round cannot end.
    client.call(9, &claiming("", &[])).await;
    waiting.send(9, &claiming(&given.member_id, &[])).await;
    heartbeat_gets(&mut client, &first, Code::REBALANCE_IN_PROGRESS).await;
    let leave = LeaveGroupRequest { group_id: GROUP.into(), member_id: first.member_id, members: Vec::new() };
    assert_eq!(client.call(2, &leave).await.error_code, Code::NONE);

    owning(&mut client, subscribing("new"), 2).await;
    assert_eq!(waiting.receive::<JoinGroupResponse>(9).await.1.error_code, Code::REBALANCE_IN_PROGRESS);
    assert_eq!(rejoined(&mut waiting, &claiming(&given.member_id, &[])).await.1.len(), 2);
}

#[tokio::test]
async fn group_whose_assignments_carry_data_stays_classic() {
    let (_world, _, mut client) = started(&[]).await;
    let old = client.call(3, &claiming("", &[])).await;
    assert_eq!(client.call(5, &assigning(&old, &ALL, b"tasks")).await.error_code, Code::NONE);
    let refused = client.call(1, &subscribing("new")).await;
    assert_eq!(refused.error_code, Code::GROUP_ID_NOT_FOUND);
    assert!(refused.error_message.is_some_and(|why| why.contains("data of their assignor")));
    assert_eq!(client.call(4, &heartbeat(&old)).await.error_code, Code::NONE);
}

#[tokio::test]
async fn data_of_a_sticky_assignor_does_not_prevent_the_change() {
    let (_world, _, mut client) = started(&[]).await;
    let mut request = claiming("", &[]);
    request.protocols[0].name = "cooperative-sticky".into();
    let old = client.call(3, &request).await;
    assert_eq!(client.call(3, &assigning(&old, &ALL, b"earlier partitions")).await.error_code, Code::NONE);
    assert_eq!(client.call(1, &subscribing("new")).await.error_code, Code::NONE);
    heartbeat_gets(&mut client, &old, Code::REBALANCE_IN_PROGRESS).await;
}
