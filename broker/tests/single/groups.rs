//! Tests of consumer groups. Members join, share partitions, commit offsets, time out and return. Invalid requests are
//! refused.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use flowstone_api::coordinators_client::CoordinatorsClient;
use flowstone_api::groups_client::GroupsClient;
use flowstone_protocol::pb::session_request::Request as Ask;
use flowstone_protocol::pb::session_response::Response as Told;
use flowstone_protocol::{Error, ErrorCode, pb};
use flowstone_test_support::within;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic::transport::{Channel, Endpoint};

use crate::single::http::get;
use crate::single::world::*;

const GROUP: &str = "readers";
/// Broker settings that allow short session timeouts, for tests of members that send no heartbeats.
const SHORT: &[(&str, &str)] = &[("cluster.internal_partitions", "2"), ("group.session_timeout_min", "100ms")];

async fn groups(world: &World) -> GroupsClient<Channel> {
    GroupsClient::new(channel(&world.broker).await)
}

/// Waits until the test's consumer group has a coordinator.
async fn found(world: &World) {
    let mut coordinators = CoordinatorsClient::new(channel(&world.broker).await);
    until("a coordinator", async || {
        let request =
            pb::FindCoordinatorsRequest { kind: pb::CoordinatorKind::Group.into(), keys: vec![GROUP.to_owned()] };
        let found = coordinators.find_coordinators(request).await.expect("answered").into_inner();
        found.coordinators[0].broker.is_some().then_some(())
    })
    .await;
}

fn join(id: &str, topics: &[&str]) -> pb::JoinGroup {
    pb::JoinGroup {
        group: GROUP.to_owned(),
        member_id: id.to_owned(),
        topics: topics.iter().map(|topic| (*topic).to_owned()).collect(),
        ..Default::default()
    }
}

fn ask(request: Ask) -> pb::SessionRequest {
    pb::SessionRequest { request: Some(request) }
}

struct Member {
    asked: pb::JoinGroup,
    requests: mpsc::Sender<pb::SessionRequest>,
    answers: Streaming<pb::SessionResponse>,
    joined: pb::Joined,
    epoch: i32,
    /// Partitions that the member owns, each as topic id and partition number.
    owned: BTreeSet<(Bytes, i32)>,
    next: u64,
}

fn flat(partitions: &[pb::TopicPartitions]) -> BTreeSet<(Bytes, i32)> {
    partitions
        .iter()
        .flat_map(|topic| topic.partitions.iter().map(|number| (topic.topic_id.clone(), *number)))
        .collect()
}

fn shown(partitions: &BTreeSet<(Bytes, i32)>) -> Vec<pb::TopicPartitions> {
    let shown = partitions.iter().map(|(topic_id, number)| pb::TopicPartitions {
        topic_id: topic_id.clone(),
        partitions: vec![*number],
        topic: String::new(),
    });
    shown.collect()
}

impl Member {
    /// Adds a member to the group. Tries again while the coordinator is not ready.
    async fn join(world: &World, asked: pb::JoinGroup) -> Member {
        until("a membership", async || match Member::try_join(world, asked.clone()).await {
            Ok(member) => Some(member),
            Err(error) if error.is_retriable() => None,
            Err(error) => panic!("{error:?}"),
        })
        .await
    }

    async fn try_join(world: &World, asked: pb::JoinGroup) -> Result<Member, Error> {
        Member::join_over(channel(&world.broker).await, asked).await
    }

    async fn join_over(channel: Channel, asked: pb::JoinGroup) -> Result<Member, Error> {
        let (requests, receiver) = mpsc::channel(64);
        requests.send(ask(Ask::Join(asked.clone()))).await.expect("room");
        let mut groups = GroupsClient::new(channel);
        let answers = soon("a session", groups.session(ReceiverStream::new(receiver))).await;
        let mut answers = answers.map_err(|status| error_of(&status))?.into_inner();
        let first = soon("an answer", answers.message()).await.map_err(|status| error_of(&status))?;
        let Some(pb::SessionResponse { response: Some(Told::Joined(joined)) }) = first else { panic!("{first:?}") };
        let owned = flat(&asked.owned);
        Ok(Member { asked, requests, answers, epoch: joined.member_epoch, joined, owned, next: 0 })
    }

    async fn send(&self, request: Ask) {
        soon("room", self.requests.send(ask(request))).await.expect("the session goes on");
    }

    async fn told(&mut self) -> Told {
        let told = soon("an answer", self.answers.message()).await.expect("the stream goes on");
        told.expect("the stream goes on").response.expect("something")
    }

    /// Applies an assignment: gives up revoked partitions immediately, and reports the assigned partitions to the
    /// coordinator as owned.
    async fn apply_assignment(&mut self, assignment: &pb::Assignment) {
        self.epoch = assignment.member_epoch;
        self.owned = flat(&assignment.partitions);
        self.report().await;
    }

    async fn report(&self) {
        let heartbeat = pb::MemberHeartbeat {
            owned: shown(&self.owned),
            owned_set: true,
            member_epoch: self.epoch,
            ..Default::default()
        };
        self.send(Ask::Heartbeat(heartbeat)).await;
    }

    /// Applies assignments until the member owns `count` partitions.
    async fn until_owned(&mut self, count: usize) {
        while self.owned.len() != count {
            match self.told().await {
                Told::Assignment(assignment) => self.apply_assignment(&assignment).await,
                Told::Heartbeat(_) => {}
                other => panic!("{other:?}"),
            }
        }
    }

    /// Commits offsets over this group member's gRPC stream, and returns the error codes in the response.
    async fn commit(&mut self, offsets: Vec<pb::CommitOffset>) -> Vec<ErrorCode> {
        self.next += 1;
        let commit = pb::SessionCommit { request_id: self.next, member_epoch: self.epoch, offsets };
        self.send(Ask::Commit(commit)).await;
        loop {
            match self.told().await {
                Told::Committed(committed) => {
                    assert_eq!(committed.request_id, self.next);
                    let codes = committed.errors.iter().map(|error| error.error.as_ref().expect("an error").code());
                    return codes.collect();
                }
                Told::Assignment(assignment) => self.apply_assignment(&assignment).await,
                Told::Heartbeat(_) => {}
                other => panic!("{other:?}"),
            }
        }
    }

    /// Waits until the member's session ends, and returns the reason.
    async fn ended(&mut self) -> Error {
        loop {
            match self.told().await {
                Told::Ended(error) => return Error::from_detail(&error),
                Told::Assignment(_) | Told::Heartbeat(_) => {}
                other => panic!("{other:?}"),
            }
        }
    }

    fn again(&self) -> pb::JoinGroup {
        pb::JoinGroup { member_epoch: self.epoch, owned: shown(&self.owned), ..self.asked.clone() }
    }
}

fn at(topic: &Topic, partition: i32, offset: i64) -> pb::CommitOffset {
    pb::CommitOffset { topic_id: topic.id.clone(), partition, offset, leader_epoch: -1, metadata: String::new() }
}

async fn committed(world: &World, topic: &Topic, partition: i32) -> i64 {
    let wanted = pb::TopicPartitions { topic_id: topic.id.clone(), partitions: vec![partition], topic: String::new() };
    let request = pb::FetchOffsetsRequest { group: GROUP.to_owned(), partitions: vec![wanted], ..Default::default() };
    let answer = soon("offsets", groups(world).await.fetch_offsets(request)).await.expect("answered").into_inner();
    answer.offsets[0].offset
}

async fn described(world: &World) -> Result<pb::DescribeGroupResponse, Error> {
    let request = pb::DescribeGroupRequest { group: GROUP.to_owned() };
    let answer = soon("a description", groups(world).await.describe_group(request)).await;
    answer.map(tonic::Response::into_inner).map_err(|status| error_of(&status))
}

#[tokio::test]
async fn first_coordinator_lookup_creates_offsets_topic() {
    let mut world = World::with(SHORT).await;
    let mut coordinators = CoordinatorsClient::new(channel(&world.broker).await);
    let code = |status: tonic::Status| error_of(&status).code;
    let nameless = pb::FindCoordinatorsRequest { kind: 0, keys: Vec::new() };
    let refused = coordinators.find_coordinators(nameless).await.map(drop).map_err(code);
    assert_eq!(refused, Err(ErrorCode::InvalidRequest));
    let many =
        pb::FindCoordinatorsRequest { kind: pb::CoordinatorKind::Group.into(), keys: vec![String::new(); 1_001] };
    assert_eq!(coordinators.find_coordinators(many).await.map(drop).map_err(code), Err(ErrorCode::InvalidRequest));
    // No client has looked for a coordinator yet, so `__consumer_offsets` does not exist. The error tells the client to
    // look for the coordinator first.
    assert_eq!(described(&world).await.expect_err("nobody coordinates").code, ErrorCode::NotCoordinator);
    found(&world).await;
    let topic = world.describe("__consumer_offsets").await;
    assert_eq!(topic.partitions.len(), 2);
    let keys = (0..20).map(|number| format!("group-{number}")).collect();
    let request = pb::FindCoordinatorsRequest { kind: pb::CoordinatorKind::Group.into(), keys };
    let found = coordinators.find_coordinators(request).await.expect("answered").into_inner().coordinators;
    assert_eq!(found.len(), 20);
    assert_eq!(found.iter().map(|found| found.partition).collect::<BTreeSet<_>>().len(), 2, "both are used");
    let delete = pb::DeleteTopicRequest { name: "__consumer_offsets".to_owned(), now: false };
    assert_eq!(world.admin.delete_topic(delete).await.map(drop).map_err(code), Err(ErrorCode::InternalTopic));
    assert_eq!(described(&world).await.expect_err("no such group").code, ErrorCode::UnknownGroup);
    world.stop().await;
}

#[tokio::test]
async fn members_share_partitions_commit_and_leave() {
    let mut world = World::with(SHORT).await;
    let topic = world.create("orders", 4).await;
    found(&world).await;
    let mut a = Member::join(&world, join("a", &["orders"])).await;
    assert!(a.joined.heartbeat_interval_ms * 3 <= a.joined.session_timeout_ms);
    a.until_owned(4).await;
    assert_eq!(a.commit(vec![at(&topic, 0, 5), at(&topic, 3, 7)]).await, []);
    assert_eq!((committed(&world, &topic, 0).await, committed(&world, &topic, 1).await), (5, -1));

    let mut b = Member::join(&world, join("b", &["orders"])).await;
    a.until_owned(2).await;
    b.until_owned(2).await;
    assert!(a.owned.is_disjoint(&b.owned));
    let lost = b.owned.first().expect("two").1;
    assert_eq!(a.commit(vec![at(&topic, lost, 9)]).await, [ErrorCode::NotAssigned]);
    let group = until("a stable group", async || {
        let group = described(&world).await.expect("described");
        (group.state() == pb::GroupState::Stable).then_some(group)
    })
    .await;
    assert_eq!((group.members.len(), group.assignor.as_str()), (2, "cooperative"));
    assert_eq!(group.members[0].host, "127.0.0.1");
    assert_eq!(flat(&group.members[0].owned), a.owned);
    assert_eq!(group.members[0].owned[0].topic, "orders");
    assert_eq!(group.offsets.len(), 2);
    let listed =
        groups(&world).await.list_groups(pb::ListGroupsRequest::default()).await.expect("listed").into_inner().groups;
    assert_eq!((listed.len(), listed[0].group.as_str(), listed[0].members), (1, GROUP, 2));
    let (_, metrics) = get(world.broker.admin_addr, "/metrics").await;
    for line in ["flowstone_groups 1", "flowstone_group_members 2", "flowstone_group_commits_total 2"] {
        assert!(metrics.lines().any(|found| found == line), "{line}");
    }

    // Groups with members can neither be deleted nor reset.
    let code = |status: tonic::Status| error_of(&status).code;
    let mut calls = groups(&world).await;
    let delete = || pb::DeleteGroupRequest { group: GROUP.to_owned() };
    assert_eq!(calls.delete_group(delete()).await.map(drop).map_err(code), Err(ErrorCode::GroupNotEmpty));
    let reset = |offset, dry_run| pb::ResetOffsetsRequest {
        group: GROUP.to_owned(),
        offsets: vec![at(&topic, 1, offset)],
        dry_run,
    };
    assert_eq!(calls.reset_offsets(reset(1, true)).await.map(drop).map_err(code), Err(ErrorCode::GroupNotEmpty));
    let alone =
        pb::CommitOffsetsRequest { group: GROUP.to_owned(), offsets: vec![at(&topic, 1, 1)], ..Default::default() };
    assert_eq!(calls.commit_offsets(alone.clone()).await.map(drop).map_err(code), Err(ErrorCode::GroupNotEmpty));

    // One member leaves and the other one gets all partitions. Then that one leaves, too.
    b.send(Ask::Leave(pb::LeaveGroup { keep_place: false })).await;
    a.until_owned(4).await;
    a.send(Ask::Leave(pb::LeaveGroup { keep_place: false })).await;
    until("an empty group", async || {
        let group = described(&world).await.expect("described");
        (group.state() == pb::GroupState::Empty).then_some(())
    })
    .await;
    assert!(calls.commit_offsets(alone).await.expect("taken").into_inner().errors.is_empty());
    assert!(calls.reset_offsets(reset(77, true)).await.expect("checked").into_inner().errors.is_empty());
    assert_eq!(committed(&world, &topic, 1).await, 1, "it was only checked");
    assert!(calls.reset_offsets(reset(77, false)).await.expect("set").into_inner().errors.is_empty());
    assert_eq!(committed(&world, &topic, 1).await, 77);
    assert!(calls.reset_offsets(reset(-1, false)).await.expect("removed").into_inner().errors.is_empty());
    assert_eq!(committed(&world, &topic, 1).await, -1);
    calls.delete_group(delete()).await.expect("deleted");
    assert_eq!(described(&world).await.expect_err("gone").code, ErrorCode::UnknownGroup);
    world.stop().await;
}

#[tokio::test]
async fn invalid_offsets_of_a_commit_are_refused_individually() {
    let mut world = World::with(SHORT).await;
    let topic = world.create("orders", 2).await;
    let other = world.create("others", 1).await;
    found(&world).await;
    let mut a = Member::join(&world, join("a", &["orders"])).await;
    a.until_owned(2).await;
    let nowhere = Topic { name: "nowhere".to_owned(), id: vec![7; 16].into() };
    let offsets = vec![
        // The offset is accepted although the partition is empty, because the coordinator does not know the partition's
        // end. A reader that starts at this offset gets an error.
        at(&topic, 0, 5),
        at(&nowhere, 0, 5),
        at(&topic, 2, 5),
        at(&topic, -1, 5),
        at(&Topic { name: String::new(), id: vec![1, 2].into() }, 0, 5),
        at(&other, 0, 5),
        at(&topic, 1, -2),
        pb::CommitOffset { metadata: "x".repeat(4097), ..at(&topic, 1, 5) },
    ];
    let mut refused = a.commit(offsets).await;
    refused.sort_unstable();
    let mut wanted = vec![
        ErrorCode::UnknownTopic,
        ErrorCode::UnknownPartition,
        ErrorCode::UnknownPartition,
        ErrorCode::InvalidRequest,
        ErrorCode::NotAssigned,
        ErrorCode::InvalidRequest,
        ErrorCode::OffsetMetadataTooLarge,
    ];
    wanted.sort_unstable();
    assert_eq!(refused, wanted);
    assert_eq!((committed(&world, &topic, 0).await, committed(&world, &topic, 1).await), (5, -1));
    // With another member epoch than the current one, every offset of a commit is refused.
    let epoch = a.epoch;
    a.epoch = epoch - 1;
    assert_eq!(a.commit(vec![at(&topic, 0, 6), at(&topic, 1, 6)]).await, [ErrorCode::StaleMemberEpoch; 2]);
    let code = |status: tonic::Status| error_of(&status).code;
    let mut calls = groups(&world).await;
    for (member, member_epoch, wanted) in
        [("a", epoch + 1, ErrorCode::StaleMemberEpoch), ("nobody", epoch, ErrorCode::UnknownMember)]
    {
        let commit = pb::CommitOffsetsRequest {
            group: GROUP.to_owned(),
            member_id: member.to_owned(),
            member_epoch,
            offsets: vec![at(&topic, 0, 6)],
            transaction: None,
        };
        assert_eq!(calls.commit_offsets(commit).await.map(drop).map_err(code), Err(wanted), "{member}");
        let fetch = pb::FetchOffsetsRequest {
            group: GROUP.to_owned(),
            member_id: member.to_owned(),
            member_epoch,
            ..Default::default()
        };
        assert_eq!(calls.fetch_offsets(fetch).await.map(drop).map_err(code), Err(wanted), "{member}");
    }
    let transaction = pb::TransactionRef { transactional_id: String::new(), producer_id: 1, producer_epoch: 0 };
    let commit =
        pb::CommitOffsetsRequest { group: GROUP.to_owned(), transaction: Some(transaction), ..Default::default() };
    assert_eq!(calls.commit_offsets(commit).await.map(drop).map_err(code), Err(ErrorCode::InvalidRequest));
    assert_eq!(committed(&world, &topic, 0).await, 5);
    world.stop().await;
}

#[tokio::test]
async fn offsets_of_empty_group_expire_after_retention() {
    // Both groups have the same coordinator, which looks for expired offsets of both at the same time.
    let kept = [("cluster.internal_partitions", "1"), ("group.offsets_retention", "100 ms")];
    let mut world = World::with(&kept).await;
    let topic = world.create("orders", 1).await;
    found(&world).await;
    let mut a = Member::join(&world, join("a", &["orders"])).await;
    a.until_owned(1).await;
    assert_eq!(a.commit(vec![at(&topic, 0, 5)]).await, []);
    let mut calls = groups(&world).await;
    let alone =
        pb::CommitOffsetsRequest { group: "empty".to_owned(), offsets: vec![at(&topic, 0, 7)], ..Default::default() };
    assert_eq!(calls.commit_offsets(alone).await.expect("taken").into_inner().errors, []);
    let mut forgotten = async |group: &str| {
        until("a group that is forgotten", async || {
            let described = calls.describe_group(pb::DescribeGroupRequest { group: group.to_owned() }).await;
            described.is_err_and(|status| error_of(&status).code == ErrorCode::UnknownGroup).then_some(())
        })
        .await;
    };
    forgotten("empty").await;
    assert_eq!(committed(&world, &topic, 0).await, 5, "older, and its group has a member");
    a.send(Ask::Leave(pb::LeaveGroup { keep_place: false })).await;
    forgotten(GROUP).await;
    assert_eq!(committed(&world, &topic, 0).await, -1);
    world.stop().await;
}

#[tokio::test]
async fn old_offset_stays_while_its_partition_has_records() {
    let kept = [("cluster.internal_partitions", "1"), ("group.offsets_retention", "100 ms")];
    let mut world = World::with(&kept).await;
    let topic = world.create("orders", 2).await;
    world.produce(&topic, 0, batch(&["read", "unread"])).await.expect("written");
    found(&world).await;
    let offsets = vec![at(&topic, 0, 1), at(&topic, 1, 0)];
    let commit = pb::CommitOffsetsRequest { group: GROUP.to_owned(), offsets, ..Default::default() };
    assert_eq!(groups(&world).await.commit_offsets(commit).await.expect("taken").into_inner().errors, []);
    until("expiry in the empty partition", async || (committed(&world, &topic, 1).await == -1).then_some(())).await;
    assert_eq!(committed(&world, &topic, 0).await, 1);
    world.stop().await;
}

#[tokio::test]
async fn invalid_joins_are_refused_with_advice() {
    let world = World::with(&[("cluster.internal_partitions", "1"), ("group.members", "1")]).await;
    found(&world).await;
    let rows: Vec<(&str, pb::JoinGroup, ErrorCode, &str)> = vec![
        ("no group", pb::JoinGroup { group: String::new(), ..join("a", &[]) }, ErrorCode::InvalidGroup, "name"),
        ("long", pb::JoinGroup { group: "g".repeat(250), ..join("a", &[]) }, ErrorCode::InvalidGroup, "249"),
        ("control", pb::JoinGroup { group: "a\nb".into(), ..join("a", &[]) }, ErrorCode::InvalidGroup, "control"),
        ("no id", join("", &[]), ErrorCode::InvalidRequest, "UUID"),
        ("long id", join(&"m".repeat(250), &[]), ErrorCode::InvalidRequest, "member id"),
        ("topic", join("a", &["a/b"]), ErrorCode::InvalidTopicName, "subscription"),
        (
            "pattern",
            pb::JoinGroup { topic_pattern: "(((a{100}){100}){100})".into(), ..join("a", &[]) },
            ErrorCode::InvalidPattern,
            "repetitions",
        ),
        ("assignor", pb::JoinGroup { assignor: "fair".into(), ..join("a", &[]) }, ErrorCode::InvalidRequest, "range"),
        (
            "short session",
            pb::JoinGroup { session_timeout_ms: 10, ..join("a", &[]) },
            ErrorCode::InvalidRequest,
            "group.session_timeout_min",
        ),
        (
            "long session",
            pb::JoinGroup { session_timeout_ms: i32::MAX, ..join("a", &[]) },
            ErrorCode::InvalidRequest,
            "group.session_timeout_max",
        ),
        (
            "rebalance",
            pb::JoinGroup { rebalance_timeout_ms: -1, ..join("a", &[]) },
            ErrorCode::InvalidRequest,
            "rebalance timeout",
        ),
        ("unknown", pb::JoinGroup { member_epoch: 4, ..join("a", &[]) }, ErrorCode::UnknownMember, "join again"),
    ];
    for (what, asked, code, part) in rows {
        let joined = until(what, async || match Member::try_join(&world, asked.clone()).await {
            Err(error) if error.is_retriable() => None,
            joined => Some(joined.map(|_| ())),
        })
        .await;
        assert_refused(joined, code, part);
    }
    // A session must begin with `join`, and allows only one.
    let (requests, receiver) = mpsc::channel(4);
    requests.send(ask(Ask::Heartbeat(pb::MemberHeartbeat::default()))).await.expect("room");
    let mut answers = groups(&world).await.session(ReceiverStream::new(receiver)).await.expect("a stream").into_inner();
    let refused = soon("an answer", answers.message()).await.map_err(|status| error_of(&status));
    assert_refused(refused, ErrorCode::InvalidRequest, "join");
    let mut a = Member::join(&world, join("a", &[])).await;
    a.send(Ask::Join(join("b", &[]))).await;
    assert_eq!(a.ended().await.code, ErrorCode::InvalidRequest);
    // The group already has one member, which is the configured maximum.
    let second = Member::try_join(&world, join("b", &[])).await.map(|_| ());
    assert_refused(second, ErrorCode::GroupFull, "group.members");
    world.stop().await;
}

#[tokio::test]
async fn silent_member_is_removed_and_fenced() {
    let mut world = World::with(SHORT).await;
    let topic = world.create("orders", 2).await;
    found(&world).await;
    let quick = pb::JoinGroup { session_timeout_ms: 3_000, ..join("quick", &["orders"]) };
    let mut silent = Member::join(&world, quick).await;
    silent.until_owned(2).await;
    let mut other = Member::join(&world, join("other", &["orders"])).await;
    // The stream of the silent member stays open, but carries no heartbeats, as if its process were suspended.
    other.until_owned(2).await;
    assert_eq!(silent.ended().await.code, ErrorCode::UnknownMember);
    // The removed member does not know of its removal and commits. The commit is refused.
    let commit = pb::CommitOffsetsRequest {
        group: GROUP.to_owned(),
        member_id: "quick".to_owned(),
        member_epoch: silent.epoch,
        offsets: vec![at(&topic, 0, 3)],
        transaction: None,
    };
    let refused = groups(&world).await.commit_offsets(commit).await.map_err(|status| error_of(&status).code);
    assert_eq!(refused.map(drop), Err(ErrorCode::UnknownMember));
    let back = Member::try_join(&world, silent.again()).await.map(|_| ());
    assert_refused(back, ErrorCode::UnknownMember, "epoch 0");
    assert_eq!(other.commit(vec![at(&topic, 0, 4)]).await, []);
    assert_eq!(committed(&world, &topic, 0).await, 4);
    world.stop().await;
}

#[tokio::test]
async fn member_that_keeps_revoked_partitions_is_removed() {
    check_slow_member_is_removed(World::with(SHORT).await, 300).await;
}

#[tokio::test]
async fn member_without_rebalance_timeout_gets_that_of_the_broker() {
    let world = World::with(&[SHORT, &[("group.rebalance_timeout", "300ms")]].concat()).await;
    check_slow_member_is_removed(world, 0).await;
}

/// Checks that a member which joins with this timeout, and keeps revoked partitions, is removed.
async fn check_slow_member_is_removed(mut world: World, rebalance_timeout_ms: i32) {
    world.create("orders", 2).await;
    found(&world).await;
    let slow = pb::JoinGroup { rebalance_timeout_ms, ..join("slow", &["orders"]) };
    let mut slow = Member::join(&world, slow).await;
    slow.until_owned(2).await;
    let mut other = Member::join(&world, join("other", &["orders"])).await;
    // The slow member sends heartbeats, and reports that it still owns all its partitions.
    let keeps = async {
        loop {
            let lives = pb::MemberHeartbeat {
                owned: shown(&slow.owned),
                owned_set: true,
                member_epoch: slow.epoch,
                ..Default::default()
            };
            // Fails once the session has ended. The next response has the reason.
            drop(slow.requests.send(ask(Ask::Heartbeat(lives))).await);
            match slow.told().await {
                Told::Ended(error) => return Error::from_detail(&error),
                _ => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
    };
    let end = within(Duration::from_secs(50), "its end, before the default timeout of a minute", keeps);
    let (ended, ()) = tokio::join!(end, other.until_owned(2));
    assert_eq!(ended.code, ErrorCode::UnknownMember);
    // If a heartbeat finds the member removed before its session has ended, the error message is the same.
    assert!(ended.message.contains("did not release its revoked partitions in time"), "{}", ended.message);
    world.stop().await;
}

#[tokio::test]
async fn member_resumes_after_lost_session() {
    let mut world = World::with(SHORT).await;
    let topic = world.create("orders", 4).await;
    found(&world).await;
    let mut a = Member::join(&world, join("a", &["orders"])).await;
    a.until_owned(4).await;
    let mut b = Member::join(&world, join("b", &["orders"])).await;
    a.until_owned(2).await;
    b.until_owned(2).await;
    let before = until("a stable group", async || {
        let group = described(&world).await.expect("described");
        (group.state() == pb::GroupState::Stable).then_some(group)
    })
    .await;
    let (asked, owned) = (a.again(), a.owned.clone());
    drop(a);
    let mut a = Member::join(&world, asked.clone()).await;
    assert_eq!(a.joined.member_epoch, asked.member_epoch);
    let Told::Assignment(assignment) = a.told().await else { panic!("no assignment") };
    assert_eq!(flat(&assignment.partitions), owned);
    assert_eq!(described(&world).await.expect("described").group_epoch, before.group_epoch, "nobody noticed");
    let mine = owned.first().expect("two").1;
    assert_eq!(a.commit(vec![at(&topic, mine, 3)]).await, []);
    // A second stream of the same member replaces the first one. The first connection may be dead without the member
    // knowing it.
    let mut second = Member::join(&world, a.again()).await;
    assert_eq!(a.ended().await.code, ErrorCode::StaleMemberEpoch);
    assert_eq!(second.commit(vec![at(&topic, mine, 4)]).await, []);
    // The broker restarts. The group still has its members and offsets.
    let asked = second.again();
    drop((a, b, second));
    let world = world.restart().await;
    let mut back = Member::join(&world, asked).await;
    let Told::Assignment(assignment) = back.told().await else { panic!("no assignment") };
    assert_eq!(flat(&assignment.partitions), owned);
    assert_eq!(back.commit(vec![at(&topic, mine, 5)]).await, []);
    assert_eq!(committed(&world, &topic, mine).await, 5);
    world.stop().await;
}

#[tokio::test]
async fn later_member_with_same_instance_id_replaces_earlier() {
    let mut world = World::with(SHORT).await;
    world.create("orders", 4).await;
    found(&world).await;
    let named = |id: &str| pb::JoinGroup { instance_id: "host-1".to_owned(), ..join(id, &["orders"]) };
    let mut first = Member::join(&world, named("first")).await;
    first.until_owned(4).await;
    let epoch = described(&world).await.expect("described").group_epoch;
    let mut second = Member::join(&world, named("second")).await;
    assert_eq!(first.ended().await.code, ErrorCode::FencedInstance);
    second.until_owned(4).await;
    let group = described(&world).await.expect("described");
    assert_eq!((group.group_epoch, group.members.len()), (epoch, 1), "no rebalance");
    // The member leaves but keeps its partitions for the next member with the same instance id.
    second.send(Ask::Leave(pb::LeaveGroup { keep_place: true })).await;
    assert!(soon("the end", second.answers.message()).await.is_ok());
    let mut third = Member::join(&world, named("third")).await;
    third.until_owned(4).await;
    assert_eq!(described(&world).await.expect("described").group_epoch, epoch);
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn busy_member_learns_that_it_was_replaced() {
    let mut world = World::with(&[]).await;
    world.create("orders", 1).await;
    found(&world).await;
    let named = |id: u32| pb::JoinGroup { instance_id: "host-1".to_owned(), ..join(&id.to_string(), &["orders"]) };
    let mut earlier = Member::join(&world, named(0)).await;
    for id in 1..100 {
        let heartbeat = ask(Ask::Heartbeat(pb::MemberHeartbeat { owned_set: id % 2 == 0, ..Default::default() }));
        let ended = async {
            loop {
                // The stream may have ended already.
                drop(earlier.requests.try_send(heartbeat.clone()));
                if let Told::Ended(error) = earlier.told().await {
                    return Error::from_detail(&error);
                }
            }
        };
        let (ended, later) = tokio::join!(ended, Member::join(&world, named(id)));
        assert_eq!(ended.code, ErrorCode::FencedInstance, "replaced by member {id}");
        earlier = later;
    }
    world.stop().await;
}

#[tokio::test]
async fn assignments_follow_created_and_deleted_topics() {
    let mut world = World::with(SHORT).await;
    let first = world.create("events-a", 2).await;
    world.create("others", 3).await;
    found(&world).await;
    let asked = pb::JoinGroup { topic_pattern: "events-.*".to_owned(), ..join("a", &["later"]) };
    let mut a = Member::join(&world, asked).await;
    a.until_owned(2).await;
    assert_eq!(a.commit(vec![at(&first, 0, 9)]).await, []);
    world.create("events-b", 1).await;
    a.until_owned(3).await;
    world.create("later", 1).await;
    a.until_owned(4).await;
    let alter = pb::AlterTopicRequest { name: "events-b".to_owned(), partitions: 4, ..Default::default() };
    world.admin.alter_topic(alter).await.expect("altered");
    a.until_owned(7).await;
    // The member changes its subscription.
    let subscription = pb::Subscription { topics: vec!["events-a".to_owned()], topic_pattern: String::new() };
    let heartbeat = pb::MemberHeartbeat { subscription: Some(subscription), ..Default::default() };
    a.send(Ask::Heartbeat(heartbeat)).await;
    a.until_owned(2).await;
    world
        .admin
        .delete_topic(pb::DeleteTopicRequest { name: "events-a".to_owned(), now: false })
        .await
        .expect("deleted");
    a.until_owned(0).await;
    until("its offsets are forgotten", async || {
        described(&world).await.expect("described").offsets.is_empty().then_some(())
    })
    .await;
    world.stop().await;
}

#[tokio::test]
async fn member_that_reads_no_responses_is_removed() {
    let mut world = World::with(SHORT).await;
    world.create("orders", 1).await;
    found(&world).await;
    // The client has its own runtime. Shutting that down closes the client's connection.
    let client = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime");
    let (address, sent) = (world.broker.client_addr, Arc::new(AtomicUsize::new(0)));
    let taken = Arc::clone(&sent);
    client.spawn(async move {
        // A small HTTP/2 window, so that few responses fill it.
        let endpoint = Endpoint::from_shared(format!("http://{address}")).expect("an address");
        let narrow = endpoint.initial_stream_window_size(1_024).connect().await.expect("connected");
        let (requests, receiver) = mpsc::channel(1);
        let asked = pb::JoinGroup { session_timeout_ms: 1_000, ..join("deaf", &["orders"]) };
        requests.send(ask(Ask::Join(asked))).await.expect("room");
        let mut calls = GroupsClient::new(narrow);
        let _unread = calls.session(ReceiverStream::new(receiver)).await.expect("a session");
        // A large message, so that it quickly fills the windows and buffers between client and broker.
        let padding = pb::TopicPartitions {
            topic_id: vec![0; 16].into(),
            partitions: (0..20_000).map(|number| 1_000_000 + number).collect(),
            topic: String::new(),
        };
        let heartbeat = ask(Ask::Heartbeat(pb::MemberHeartbeat { owned: vec![padding], ..Default::default() }));
        let bytes = prost::Message::encoded_len(&heartbeat);
        while requests.send(heartbeat.clone()).await.is_ok() {
            taken.fetch_add(bytes, Ordering::Relaxed);
        }
    });
    until("its removal", async || {
        let group = described(&world).await.ok()?;
        (group.group_epoch > 1 && group.members.is_empty()).then_some(())
    })
    .await;
    // The broker reads requests only while it can send responses. Some more requests fit into the windows and buffers
    // between client and broker.
    let sent = sent.load(Ordering::Relaxed);
    assert!(sent > 0 && sent < 64 << 20, "{sent} bytes were taken");
    client.shutdown_background();
    world.stop().await;
}

/// Partitions that each group member owns, by member id.
type Owned = BTreeMap<String, BTreeSet<(Bytes, i32)>>;

/// Runs one of many group members: applies its assignments until its stream ends.
async fn follow(mut member: Member, owned: Arc<Mutex<Owned>>) {
    loop {
        let heartbeat = tokio::time::sleep(Duration::from_millis(member.joined.heartbeat_interval_ms as u64));
        tokio::select! {
            told = member.answers.message() => {
                let Ok(Some(pb::SessionResponse { response: Some(told) })) = told else { return };
                if let Told::Assignment(assignment) = told {
                    member.apply_assignment(&assignment).await;
                    owned.lock().expect("no panic").insert(member.joined.member_id.clone(), member.owned.clone());
                }
            }
            () = heartbeat => member.report().await,
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn thousand_members_share_thousand_partitions() {
    const MEMBERS: usize = 1_000;
    const PARTITIONS: i32 = 1_000;
    let mut world = World::with(&[("cluster.internal_partitions", "1"), ("group.session_timeout", "20m")]).await;
    world.create("orders", PARTITIONS).await;
    found(&world).await;
    let owned = Arc::new(Mutex::new(BTreeMap::new()));
    let mut members = tokio::task::JoinSet::new();
    // Members that join before the coordinator is ready have to try again. Once the coordinator has accepted one
    // member, it accepts all.
    let earliest = Member::join(&world, join("m-0000", &["orders"])).await;
    members.spawn(follow(earliest, Arc::clone(&owned)));
    for first in (0..MEMBERS).step_by(200) {
        // A new connection for every 200 members, because the number of streams on a connection is limited.
        let channel = channel(&world.broker).await;
        for number in first.max(1)..first + 200 {
            let (channel, owned) = (channel.clone(), Arc::clone(&owned));
            members.spawn(async move {
                let asked = join(&format!("m-{number:04}"), &["orders"]);
                let member = Member::join_over(channel, asked).await.expect("joined");
                follow(member, owned).await;
            });
        }
    }
    let shared = async |members: usize| {
        until("even shares", async || {
            let owned = owned.lock().expect("no panic");
            let all: BTreeSet<&(Bytes, i32)> = owned.values().flatten().collect();
            let sum: usize = owned.values().map(BTreeSet::len).sum();
            let most = owned.values().map(BTreeSet::len).max();
            let is_even = (owned.len(), all.len(), sum) == (members, PARTITIONS as usize, PARTITIONS as usize);
            (is_even && most <= Some(PARTITIONS as usize / members + 1)).then_some(())
        })
        .await;
    };
    shared(MEMBERS).await;
    let group = described(&world).await.expect("described");
    assert_eq!((group.members.len(), group.state()), (MEMBERS, pb::GroupState::Stable));
    let epochs: BTreeMap<String, i32> =
        group.members.into_iter().map(|member| (member.member_id, member.member_epoch)).collect();
    // One member leaves. Only the member that gets its partition changes its epoch.
    let gone = "m-0500".to_owned();
    let asked = pb::JoinGroup { member_epoch: epochs[&gone], ..join(&gone, &["orders"]) };
    let taken = owned.lock().expect("no panic").remove(&gone).expect("it had one");
    let leaving = Member::join(&world, pb::JoinGroup { owned: shown(&taken), ..asked }).await;
    leaving.send(Ask::Leave(pb::LeaveGroup { keep_place: false })).await;
    shared(MEMBERS - 1).await;
    let group = described(&world).await.expect("described");
    let touched = group.members.iter().filter(|member| epochs[&member.member_id] != member.member_epoch).count();
    assert_eq!(touched, 1);
    members.shutdown().await;
    world.stop().await;
}
