//! Tests of the Kafka APIs that find coordinators, commit and fetch offsets, and describe and delete groups.

mod mixed;
mod negative_offsets;
mod odd_values;

use flowstone_api::groups_client::GroupsClient;
use flowstone_kafka::ErrorCode as Code;
use flowstone_kafka::messages::*;
use flowstone_protocol::pb;
use uuid::Uuid;

use crate::kafka::client::{Client, prepare_cluster, start, topic_id};
use crate::kafka::membership::{
    GROUP, coordinator, coordinator_in, heartbeat, heartbeat_gets, join, owning, polling, started, subscribing, sync,
    targets_are_set,
};
use crate::kafka::world::{batch, channel, error_of, get, until};

/// Member id and generation that a client sends if it is not a member of the consumer group.
const OUTSIDER: (&str, i32) = ("", -1);

fn commit_request((member, generation): (&str, i32), topic: &str, offsets: &[(i32, i64)]) -> OffsetCommitRequest {
    let partitions = offsets.iter().map(|&(partition_index, committed_offset)| OffsetCommitRequestPartition {
        partition_index,
        committed_offset,
        committed_leader_epoch: 3,
        committed_metadata: Some("note".into()),
        ..Default::default()
    });
    OffsetCommitRequest {
        group_id: GROUP.into(),
        member_id: member.into(),
        generation_id_or_member_epoch: generation,
        topics: vec![OffsetCommitRequestTopic {
            name: topic.into(),
            topic_id: Uuid::nil(),
            partitions: partitions.collect(),
        }],
        ..Default::default()
    }
}

fn codes(response: &OffsetCommitResponse) -> Vec<Code> {
    response.topics[0].partitions.iter().map(|partition| partition.error_code).collect()
}

/// Commits `offset` for partition 0 of `topic`, and returns the error code. `sender` is the member id and generation to
/// send.
async fn commit(client: &mut Client, sender: (&str, i32), topic: &str, offset: i64) -> Code {
    codes(&client.call(9, &commit_request(sender, topic, &[(0, offset)])).await)[0]
}

/// Returns an `OffsetFetch` request with the fields of both old and new versions filled in, so that it is valid in
/// every version.
fn fetch_request(topic: &str, topic_id: Uuid, partitions: &[i32]) -> OffsetFetchRequest {
    let topics =
        Some(vec![OffsetFetchRequestTopics { name: topic.into(), topic_id, partition_indexes: partitions.to_vec() }]);
    OffsetFetchRequest {
        group_id: GROUP.into(),
        topics: Some(vec![OffsetFetchRequestTopic { name: topic.into(), partition_indexes: partitions.to_vec() }]),
        groups: vec![OffsetFetchRequestGroup { group_id: GROUP.into(), topics, ..Default::default() }],
        require_stable: false,
    }
}

/// Sends an `OffsetFetch` request. Returns the committed offset and the error code of each partition in the response.
async fn fetch(client: &mut Client, version: i16, request: &OffsetFetchRequest) -> Vec<(i64, Code)> {
    let response = client.call(version, request).await;
    let old = response.topics.iter().flat_map(|topic| &topic.partitions).map(|it| (it.committed_offset, it.error_code));
    let new = response.groups.iter().flat_map(|group| &group.topics).flat_map(|topic| &topic.partitions);
    old.chain(new.map(|it| (it.committed_offset, it.error_code))).collect()
}

/// Returns the committed offset of partition 0.
async fn committed(client: &mut Client, topic: &str) -> i64 {
    let (offset, code) = fetch(client, 9, &fetch_request(topic, Uuid::nil(), &[0])).await[0];
    assert_eq!(code, Code::NONE);
    offset
}

async fn describe(client: &mut Client, version: i16) -> DescribedGroup {
    let request = DescribeGroupsRequest { groups: vec![GROUP.into(); 3], ..Default::default() };
    let mut groups = client.call(version, &request).await.groups;
    assert_eq!(groups.len(), 1, "a repeated group is answered once");
    groups.remove(0)
}

async fn list(client: &mut Client, states: &[&str], types: &[&str]) -> Vec<String> {
    let names = |names: &[&str]| names.iter().map(|name| (*name).into()).collect();
    let request = ListGroupsRequest { states_filter: names(states), types_filter: names(types) };
    let listed =
        until("all groups", async || Some(client.call(5, &request).await).filter(|it| it.error_code == Code::NONE))
            .await;
    listed
        .groups
        .iter()
        .map(|it| format!("{}/{}/{}/{}", it.group_id, it.group_type, it.protocol_type, it.group_state))
        .collect()
}

async fn delete(client: &mut Client) -> Code {
    client.call(2, &DeleteGroupsRequest { groups_names: vec![GROUP.into()] }).await.results[0].error_code
}

async fn delete_offset(client: &mut Client, topic: &str) -> Code {
    let partitions = vec![OffsetDeleteRequestPartition { partition_index: 0 }];
    let topics = vec![OffsetDeleteRequestTopic { name: topic.into(), partitions }];
    let response = client.call(0, &OffsetDeleteRequest { group_id: GROUP.into(), topics }).await;
    response.topics.first().map_or(response.error_code, |topic| topic.partitions[0].error_code)
}

/// Forms a classic consumer group with one static member, which is assigned partitions 0 and 1 of `orders`. Returns the
/// member's `JoinGroup` response.
async fn consumer(client: &mut Client) -> JoinGroupResponse {
    let mut request = JoinGroupRequest { group_instance_id: Some("one".into()), ..join("") };
    let subscription = ConsumerProtocolSubscription { topics: vec!["orders".into()], ..Default::default() };
    let mut metadata = subscription.encode(0).expect("valid").to_vec();
    // Like some real clients, this one names version 1 and sends the fields of version 0.
    metadata[1] = 1;
    request.protocols[0].metadata = metadata.into();
    let member = client.call(9, &request).await;
    let assigned_partitions = vec![ConsumerProtocolTopicPartitions { topic: "orders".into(), partitions: vec![0, 1] }];
    let mut request = sync(&member, &[(&member.member_id, b"")]);
    request.assignments[0].assignment =
        ConsumerProtocolAssignment { assigned_partitions, user_data: None }.encode(3).expect("valid");
    assert_eq!(client.call(5, &request).await.error_code, Code::NONE);
    member
}

fn sender(member: &JoinGroupResponse) -> (&str, i32) {
    (&member.member_id, member.generation_id)
}

fn find_request(key_type: i8) -> FindCoordinatorRequest {
    FindCoordinatorRequest { key: "a".into(), key_type, coordinator_keys: vec!["a".into(), "b".into()] }
}

/// Returns the id and epoch of a producer with the transactional id `a`.
async fn producer(client: &mut Client) -> InitProducerIdResponse {
    let init = InitProducerIdRequest {
        transactional_id: Some("a".into()),
        transaction_timeout_ms: 60_000,
        ..Default::default()
    };
    until("a producer id", async || {
        client.call(3, &find_request(1)).await;
        Some(client.call(4, &init).await).filter(|it| it.error_code == Code::NONE)
    })
    .await
}

#[tokio::test]
async fn first_search_for_a_coordinator_is_refused_and_creates_its_topic() {
    let world = start(&[]).await;
    let mut client = Client::of(&world).await;
    let broker = client.call(12, &MetadataRequest::default()).await.brokers.remove(0);
    for request in [find_request(0), find_request(1)] {
        assert_eq!(client.call(3, &request).await.error_code, Code::COORDINATOR_NOT_AVAILABLE);
        until("coordinators", async || {
            let found = client.call(6, &request).await.coordinators;
            (found.iter().filter(|it| it.port == broker.port).count() == 2).then_some(())
        })
        .await;
        let found = client.call(1, &request).await;
        assert_eq!((found.node_id, &found.host, found.port), (broker.node_id, &broker.host, broker.port));
    }
    assert_eq!(client.call(3, &find_request(2)).await.error_code, Code::INVALID_REQUEST);
}

#[tokio::test]
async fn every_version_commits_and_fetches_offsets() {
    let (_world, topic, mut client) = started(&[]).await;
    assert_eq!(committed(&mut client, "orders").await, -1);
    for version in 1..=10 {
        let mut request = commit_request(OUTSIDER, "orders", &[(0, version.into())]);
        request.topics[0].topic_id = topic_id(&topic);
        assert_eq!(codes(&client.call(version.max(2), &request).await), [Code::NONE], "{version}");
        let fetched = fetch(&mut client, version, &fetch_request("orders", topic_id(&topic), &[1, 0, 0, 99])).await;
        assert_eq!(fetched, [-1, version.into(), -1].map(|offset| (offset, Code::NONE)));
    }
    let nothing = fetch_request("orders", Uuid::nil(), &[]);
    assert_eq!(fetch(&mut client, 7, &nothing).await, []);
    let all = client.call(7, &OffsetFetchRequest { topics: None, ..nothing }).await.topics.remove(0);
    let offset = &all.partitions[0];
    assert_eq!((&*all.name, offset.committed_leader_epoch, offset.metadata.as_deref()), ("orders", 3, Some("note")));
}

#[tokio::test]
async fn bad_offsets_are_refused_one_by_one() {
    let (_world, _, mut client) = started(&[("group.offsets", "1")]).await;
    let mut request = commit_request(OUTSIDER, "orders", &[(0, 5), (1, 5), (2, 5), (-1, 5)]);
    request.topics[0].partitions[1].committed_metadata = Some("x".repeat(4097).into());
    let wanted = [
        Code::NONE,
        Code::OFFSET_METADATA_TOO_LARGE,
        Code::INVALID_COMMIT_OFFSET_SIZE,
        Code::UNKNOWN_TOPIC_OR_PARTITION,
    ];
    assert_eq!(codes(&client.call(9, &request).await), wanted);
    assert_eq!(commit(&mut client, OUTSIDER, "missing", 1).await, Code::UNKNOWN_TOPIC_OR_PARTITION);
    assert_eq!(committed(&mut client, "missing").await, -1);
    assert_eq!(
        fetch(&mut client, 10, &fetch_request("", Uuid::from_u128(77), &[0])).await,
        [(-1, Code::UNKNOWN_TOPIC_ID)]
    );
    let too_long =
        OffsetFetchRequest { group_id: "g".repeat(250).into(), ..fetch_request("orders", Uuid::nil(), &[0]) };
    assert_eq!(fetch(&mut client, 1, &too_long).await, [(-1, Code::INVALID_GROUP_ID)]);
    assert_eq!(client.call(2, &too_long).await.error_code, Code::INVALID_GROUP_ID);
}

#[tokio::test]
async fn classic_member_commits_in_its_generation_except_while_it_awaits_its_assignment() {
    let (world, _, mut client) = started(&[]).await;
    let first = client.call(3, &join("")).await;
    assert_eq!(commit(&mut client, sender(&first), "orders", 9).await, Code::REBALANCE_IN_PROGRESS);
    assert_eq!(commit(&mut client, OUTSIDER, "orders", 9).await, Code::UNKNOWN_MEMBER_ID);
    client.call(5, &sync(&first, &[])).await;
    assert_eq!(commit(&mut client, sender(&first), "orders", 1).await, Code::NONE);
    let mut other = Client::of(&world).await;
    other.send(3, &join("")).await;
    heartbeat_gets(&mut client, &first, Code::REBALANCE_IN_PROGRESS).await;
    let described = describe(&mut client, 5).await;
    assert_eq!((&*described.group_state, described.members.len()), ("PreparingRebalance", 2));
    assert_eq!(commit(&mut client, sender(&first), "orders", 2).await, Code::NONE);
    let next = client.call(3, &join(&first.member_id)).await;
    client.call(5, &sync(&next, &[])).await;
    assert_eq!(commit(&mut client, sender(&first), "orders", 9).await, Code::ILLEGAL_GENERATION);
    assert_eq!(commit(&mut client, ("nobody", next.generation_id), "orders", 9).await, Code::UNKNOWN_MEMBER_ID);
    assert_eq!(committed(&mut client, "orders").await, 2);
}

#[tokio::test]
async fn polling_member_commits_its_old_partitions_before_it_learns_its_new_epoch() {
    let (mut world, _, mut client) = started(&[]).await;
    world.create("bills", 1).await;
    let old = owning(&mut client, subscribing("a"), 4).await.member_epoch;
    let subscribed_topic_names = Some(vec!["orders".into(), "bills".into()]);
    client.call(1, &ConsumerGroupHeartbeatRequest { subscribed_topic_names, ..polling("a", old) }).await;
    targets_are_set(&mut client).await;
    assert_eq!(commit(&mut client, ("a", old), "orders", 1).await, Code::NONE);
    assert_eq!(commit(&mut client, ("a", old), "bills", 1).await, Code::STALE_MEMBER_EPOCH);
    assert_eq!(commit(&mut client, OUTSIDER, "orders", 9).await, Code::UNKNOWN_MEMBER_ID);
    let new = client.call(1, &polling("a", old)).await.member_epoch;
    assert_eq!(commit(&mut client, ("a", new), "bills", 1).await, Code::NONE);
    for (member, epoch, code) in
        [("a", old, Code::NONE), ("a", new + 1, Code::STALE_MEMBER_EPOCH), ("b", new, Code::UNKNOWN_MEMBER_ID)]
    {
        let mut request = fetch_request("orders", Uuid::nil(), &[0]);
        (request.groups[0].member_id, request.groups[0].member_epoch) = (Some(member.into()), epoch);
        assert_eq!(client.call(9, &request).await.groups[0].error_code, code, "{member} {epoch}");
    }
}

#[tokio::test]
async fn offset_in_an_open_transaction_is_unstable() {
    let (world, topic, mut client) = started(&[]).await;
    commit(&mut client, OUTSIDER, "orders", 1).await;
    let producer = producer(&mut client).await;
    let request = pb::CommitOffsetsRequest {
        group: GROUP.into(),
        offsets: vec![pb::CommitOffset { topic_id: topic.id, offset: 2, ..Default::default() }],
        transaction: Some(pb::TransactionRef {
            transactional_id: "a".into(),
            producer_id: producer.producer_id,
            producer_epoch: producer.producer_epoch.into(),
        }),
        ..Default::default()
    };
    GroupsClient::new(channel(&world.broker).await).commit_offsets(request).await.expect("pending");
    assert_eq!(committed(&mut client, "orders").await, 1);
    let stable = OffsetFetchRequest { require_stable: true, ..fetch_request("orders", Uuid::nil(), &[0, 1]) };
    assert_eq!(fetch(&mut client, 7, &stable).await, [(-1, Code::UNSTABLE_OFFSET_COMMIT), (-1, Code::NONE)]);
}

#[tokio::test]
async fn classic_group_is_shown_from_its_first_member_until_it_is_deleted() {
    let (_world, _, mut client) = started(&[]).await;
    let member = client.call(3, &JoinGroupRequest { protocol_type: "connect".into(), ..join("") }).await;
    assert_eq!(list(&mut client, &[], &[]).await, ["readers/classic/connect/CompletingRebalance"]);
    assert_eq!(delete(&mut client).await, Code::NON_EMPTY_GROUP);
    client.call(3, &sync(&member, &[(&member.member_id, b"all")])).await;
    for version in 0..=6 {
        let group = describe(&mut client, version).await;
        assert_eq!([&*group.group_state, &group.protocol_type, &group.protocol_data], ["Stable", "connect", "range"]);
        assert_eq!(group.members[0].member_assignment, &b"all"[..]);
        assert_eq!(group.members[0].client_host, "/127.0.0.1");
    }
    let request = ConsumerGroupDescribeRequest { group_ids: vec![GROUP.into()], ..Default::default() };
    assert_eq!(client.call(1, &request).await.groups[0].error_code, Code::GROUP_ID_NOT_FOUND);
    assert_eq!(delete_offset(&mut client, "orders").await, Code::NON_EMPTY_GROUP);
    client
        .call(2, &LeaveGroupRequest { group_id: GROUP.into(), member_id: member.member_id, members: Vec::new() })
        .await;
    assert_eq!(describe(&mut client, 5).await.group_state, "Empty");
    assert_eq!(commit(&mut client, OUTSIDER, "orders", 1).await, Code::NONE);
    assert_eq!([delete(&mut client).await, delete(&mut client).await], [Code::NONE, Code::GROUP_ID_NOT_FOUND]);
    assert_eq!(committed(&mut client, "orders").await, -1);
    let gone = describe(&mut client, 5).await;
    assert_eq!((gone.error_code, &*gone.group_state), (Code::NONE, "Dead"));
    assert_eq!(describe(&mut client, 6).await.error_code, Code::GROUP_ID_NOT_FOUND);
    assert!(list(&mut client, &[], &[]).await.is_empty());
}

#[tokio::test]
async fn group_that_the_broker_assigns_is_shown_to_old_and_new_tools() {
    let (_world, _, mut client) = started(&[]).await;
    coordinator(&mut client, "plain").await;
    client
        .call(9, &OffsetCommitRequest { group_id: "plain".into(), ..commit_request(OUTSIDER, "orders", &[(0, 1)]) })
        .await;
    owning(&mut client, subscribing("a"), 4).await;
    assert_eq!(list(&mut client, &["STABLE"], &[]).await, ["readers/consumer/consumer/Stable"]);
    assert_eq!(list(&mut client, &[], &["Classic"]).await, ["plain/classic//Empty"]);
    let member = describe(&mut client, 5).await.members.remove(0);
    assert_eq!(ConsumerProtocolSubscription::decode(member.member_metadata).expect("valid").topics, ["orders"]);
    let assignment = ConsumerProtocolAssignment::decode(member.member_assignment).expect("valid");
    assert_eq!(assignment.assigned_partitions[0].partitions, [0, 1, 2, 3]);
    assert_eq!(delete_offset(&mut client, "orders").await, Code::GROUP_SUBSCRIBED_TO_TOPIC);

    client.call(1, &subscribing("b")).await;
    targets_are_set(&mut client).await;
    let request = ConsumerGroupDescribeRequest { group_ids: vec![GROUP.into()], include_authorized_operations: true };
    let group = client.call(1, &request).await.groups.remove(0);
    assert_eq!((&*group.group_state, &*group.assignor_name), ("Reconciling", "uniform"));
    assert_eq!(group.authorized_operations, 1 << 3 | 1 << 6 | 1 << 8 | 1 << 10 | 1 << 11);
    let count = |assignment: &DescribedAssignment| assignment.topic_partitions[0].partitions.len();
    assert_eq!((count(&group.members[0].assignment), count(&group.members[0].target_assignment)), (4, 2));
}

#[tokio::test]
async fn only_offsets_of_topics_without_a_subscriber_can_be_deleted() {
    let (mut world, _, mut client) = started(&[]).await;
    world.create("bills", 1).await;
    assert_eq!(delete_offset(&mut client, "orders").await, Code::GROUP_ID_NOT_FOUND);
    let member = consumer(&mut client).await;
    for (topic, code, left) in [("orders", Code::GROUP_SUBSCRIBED_TO_TOPIC, 1), ("bills", Code::NONE, -1)] {
        assert_eq!(commit(&mut client, sender(&member), topic, 1).await, Code::NONE);
        assert_eq!((delete_offset(&mut client, topic).await, committed(&mut client, topic).await), (code, left));
    }
    assert_eq!(delete_offset(&mut client, "missing").await, Code::UNKNOWN_TOPIC_OR_PARTITION);
}

#[tokio::test]
async fn only_offsets_of_topics_without_a_subscriber_expire() {
    let (mut world, _, mut client) = started(&[("group.offsets_retention", "1s")]).await;
    world.create("bills", 1).await;
    let member = consumer(&mut client).await;
    for topic in ["orders", "bills"] {
        assert_eq!(commit(&mut client, sender(&member), topic, 1).await, Code::NONE);
    }
    until("expiry", async || (committed(&mut client, "bills").await == -1).then_some(())).await;
    assert_eq!(committed(&mut client, "orders").await, 1);
}

#[tokio::test]
async fn grpc_and_metrics_show_a_classic_group() {
    let (mut world, topic, mut client) = started(&[]).await;
    for partition in 0..2 {
        world.produce(&topic, partition, batch(&["a", "b", "c"])).await.expect("written");
    }
    let last = world.produce(&topic, 0, batch(&["d"])).await.expect("written");
    let member = consumer(&mut client).await;
    commit(&mut client, sender(&member), "orders", last).await;
    let mut groups = GroupsClient::new(channel(&world.broker).await);
    let group =
        groups.describe_group(pb::DescribeGroupRequest { group: GROUP.into() }).await.expect("known").into_inner();
    assert_eq!((group.state(), &*group.assignor, group.offsets[0].offset), (pb::GroupState::Stable, "range", last));
    assert_eq!(group.members[0].owned[0].partitions, [0, 1]);

    let join = pb::JoinGroup {
        group: GROUP.into(),
        member_id: "a".into(),
        topics: vec!["orders".into()],
        assignor: "tasks".into(),
        ..Default::default()
    };
    let join = pb::SessionRequest { request: Some(pb::session_request::Request::Join(join)) };
    let mut session = groups.session(tokio_stream::once(join)).await.expect("a stream").into_inner();
    let answer = session.message().await.map_err(|status| error_of(&status));
    assert!(format!("{answer:?}").contains("assign the partitions themselves"), "{answer:?}");

    // One record of partition 0 is unread. Partition 1 is assigned and has no commit, so all its records count.
    until("the lag", async || {
        let (_, metrics) = get(world.broker.admin_addr, "/metrics").await;
        metrics.lines().any(|line| line.contains("group=\"readers\"") && line.ends_with(" 4")).then_some(())
    })
    .await;
}

#[tokio::test]
async fn kafka_clients_and_assignor_tasks_exclude_each_other() {
    let (world, _topic, mut client) = started(&[]).await;
    let mut groups = GroupsClient::new(channel(&world.broker).await);
    let mut join_for_tasks = async || {
        let (group, member_id, assignor) = (GROUP.into(), "stateful".into(), "tasks".into());
        let join = pb::JoinGroup { group, member_id, assignor, session_timeout_ms: 120_000, ..Default::default() };
        let join = pb::SessionRequest { request: Some(pb::session_request::Request::Join(join)) };
        let mut session = groups.session(tokio_stream::once(join)).await.expect("a stream").into_inner();
        session.message().await.map_err(|status| error_of(&status))
    };
    let choosing = ConsumerGroupHeartbeatRequest { server_assignor: Some("tasks".into()), ..subscribing("a") };
    assert_eq!(client.call(1, &choosing).await.error_code, Code::UNSUPPORTED_ASSIGNOR);
    assert_eq!(client.call(1, &subscribing("a")).await.error_code, Code::NONE);
    let refused = join_for_tasks().await.expect_err("a Kafka client is a member");
    assert_eq!(refused.code, flowstone_protocol::ErrorCode::InvalidGroup);

    assert_eq!(client.call(1, &polling("a", -1)).await.error_code, Code::NONE);
    join_for_tasks().await.expect("joined");
    assert_eq!(client.call(1, &subscribing("a")).await.error_code, Code::INCONSISTENT_GROUP_PROTOCOL);
}

#[tokio::test]
async fn next_coordinator_keeps_members_generation_and_offsets() {
    let mut world = prepare_cluster(3).await;
    (1..=3).for_each(|id| world.set(id, "group.initial_delay", "0"));
    (1..=3).for_each(|id| world.set(id, "cluster.preferred_leaders", "false"));
    world.start_all(&[1, 2, 3]).await;
    world.any().create("orders", 2, 3).await.expect("created");
    coordinator_in(&world).await;
    world.healthy().await;
    let (id, mut client) = coordinator_in(&world).await;
    let old = consumer(&mut client).await;
    assert_eq!(commit(&mut client, sender(&old), "orders", 1).await, Code::NONE);
    let mut other = Client::of_broker(&world, id % 3 + 1).await;
    assert_eq!(commit(&mut other, sender(&old), "orders", 9).await, Code::NOT_COORDINATOR);
    // The static member restarts just before its coordinator fails.
    let member = consumer(&mut client).await;
    world.kill(id).await;

    let (_, mut client) = coordinator_in(&world).await;
    assert_eq!(client.call(4, &heartbeat(&member)).await.error_code, Code::NONE);
    assert_eq!(commit(&mut client, sender(&old), "orders", 9).await, Code::UNKNOWN_MEMBER_ID);
    assert_eq!(committed(&mut client, "orders").await, 1);
    assert_eq!(commit(&mut client, sender(&member), "orders", 2).await, Code::NONE);
    let again = JoinGroupRequest { group_instance_id: Some("one".into()), ..join(&member.member_id) };
    assert!(client.call(9, &again).await.generation_id > member.generation_id);
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_of_groups_and_transactions_fail_while_a_partition_has_no_coordinator() {
    let mut world = prepare_cluster(5).await;
    world.start_all(&[1, 2, 3, 4, 5]).await;
    let mut client = Client::of_broker(&world, 1).await;
    for key_type in [0, 1] {
        let request = FindCoordinatorRequest { key_type, coordinator_keys: vec![GROUP.into()], ..Default::default() };
        until("a coordinator", async || {
            (client.call(6, &request).await.coordinators[0].error_code == Code::NONE).then_some(())
        })
        .await;
    }
    // Broker 1 will lose its majority in the one partition, and has no replica of the other.
    for (topic, brokers) in [("__consumer_offsets", [1, 4, 5]), ("__transaction_state", [4, 5, 2])] {
        let request = pb::MovePartitionRequest { topic: topic.into(), brokers: brokers.into(), ..Default::default() };
        until("the move", async || {
            let is_placed = world.any().describe(topic).await.ok()?.partitions[0].replicas == brokers;
            if is_placed && world.any().moves().await.ok()?.is_empty() {
                return Some(());
            }
            // A move that has begun already is refused.
            drop(world.any().admin.move_partition(request.clone()).await);
            None
        })
        .await;
        world.hand_over(topic, 0, brokers[0]).await;
    }
    // On a busy machine, broker 2 may take the transactions over. Then it is the one that reports them.
    let mut second = Client::of_broker(&world, 2).await;
    let mut lists_get = async |code: Code| {
        until("the lists' error codes", async || {
            let groups = client.call(5, &ListGroupsRequest::default()).await.error_code;
            let mut transactions = client.call(2, &ListTransactionsRequest::default()).await.error_code;
            if transactions == Code::NONE {
                transactions = second.call(2, &ListTransactionsRequest::default()).await.error_code;
            }
            (groups == code && transactions == code).then_some(())
        })
        .await;
    };
    lists_get(Code::NONE).await;
    world.kill(4).await;
    world.kill(5).await;
    lists_get(Code::COORDINATOR_NOT_AVAILABLE).await;
}
