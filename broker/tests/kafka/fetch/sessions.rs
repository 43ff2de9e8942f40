//! Tests of fetch sessions (KIP-227).

use flowstone_kafka::ErrorCode as Code;
use flowstone_kafka::messages::{FetchPartition, FetchRequest, FetchResponse, ForgottenTopic};
use flowstone_protocol::pb::{self, AclOperation, ResourceType};
use uuid::Uuid;

use super::{Answer, PROMPTLY, VERSION, at, open_transaction, parked, request, values, waiting};
use crate::kafka::client::{Client, prepare_cluster, produce_request, start, topic_id};
use crate::kafka::cluster;
use crate::kafka::list_offsets::trim;
use crate::kafka::secured::allow;
use crate::kafka::secured_client::{ROOT, create_topic, metric_becomes, start_secured};
use crate::kafka::world::{Topic, World, batch, until};

const SESSIONS: &str = "flowstone_kafka_fetch_sessions";
const PARTITIONS: &str = "flowstone_kafka_fetch_session_partitions";
const VISITED: &str = "flowstone_kafka_fetch_visited_partitions_total";
const NOT_FOUND: Code = Code::FETCH_SESSION_ID_NOT_FOUND;

/// A client with a session on the topic `orders`.
struct Session {
    client: Client,
    version: i16,
    topic_id: Uuid,
    id: i32,
    epoch: i32,
}

impl Session {
    /// Opens a session at offset 0 of the first `partitions` partitions.
    async fn open(client: Client, partitions: i32) -> Self {
        let mut session = Self { client, version: VERSION, topic_id: Uuid::nil(), id: 0, epoch: 0 };
        session.reopen(request((0..partitions).map(|partition| at(partition, 0)))).await;
        session
    }

    /// Replaces the session by one whose partitions are all idle. They must have no records after these positions.
    async fn reopen(&mut self, full: FetchRequest) {
        let (count, isolation_level) = (full.topics[0].partitions.len(), full.isolation_level);
        until("partitions with leaders", async || {
            self.epoch = 0;
            let answers = self.fetch(full.clone()).await;
            assert_eq!(answers.len(), count);
            let has_leaders = answers.iter().all(|answer| answer.error_code == Code::NONE);
            (has_leaders && self.fetch(FetchRequest { isolation_level, ..request([]) }).await.is_empty()).then_some(())
        })
        .await;
    }

    /// Returns `request` as the next one of this session.
    fn next(&self, mut request: FetchRequest) -> FetchRequest {
        request.topics[0].topic_id = self.topic_id;
        FetchRequest { session_id: self.id, session_epoch: self.epoch, ..request }
    }

    fn forget(&self, partitions: &[i32]) -> FetchRequest {
        let topic = ForgottenTopic { topic: "orders".into(), topic_id: self.topic_id, partitions: partitions.into() };
        FetchRequest { forgotten_topics_data: vec![topic], ..request([]) }
    }

    async fn send(&mut self, request: FetchRequest) {
        self.client.send(self.version, &self.next(request)).await;
    }

    async fn response(&mut self) -> FetchResponse {
        tokio::time::timeout(PROMPTLY, self.client.receive(self.version)).await.expect("the broker stops waiting").1
    }

    /// Returns the answers of a response that continues the session.
    async fn receive(&mut self) -> Vec<Answer> {
        let response = self.response().await;
        assert_eq!(response.error_code, Code::NONE);
        assert!(response.session_id > 0 && (self.epoch == 0 || response.session_id == self.id), "{response:?}");
        (self.id, self.epoch) = (response.session_id, self.epoch + 1);
        response.responses.into_iter().flat_map(|topic| topic.partitions).collect()
    }

    async fn fetch(&mut self, request: FetchRequest) -> Vec<Answer> {
        self.send(request).await;
        self.receive().await
    }

    /// Returns the error code of a response that has no session.
    async fn ended_by(&mut self, request: FetchRequest) -> Code {
        self.send(request).await;
        let response = self.response().await;
        assert_eq!(response.session_id, 0);
        response.error_code
    }
}

async fn started(sets: &[(&str, &str)], partitions: i32) -> (World, Topic, Session) {
    let mut world = start(sets).await;
    let topic = world.create("orders", partitions).await;
    let session = Session::open(Client::of(&world).await, partitions).await;
    (world, topic, session)
}

/// Describes each answer by its partition, followed by its values or its error.
fn shown(answers: &[Answer]) -> Vec<String> {
    let content = |answer: &Answer| match answer.error_code {
        Code::NONE => values(answer).concat(),
        code => code.name().expect("a known code").to_owned(),
    };
    answers.iter().map(|answer| format!("{}:{}", answer.partition_index, content(answer))).collect()
}

#[tokio::test]
async fn incremental_fetch_visits_and_returns_only_partitions_with_news() {
    let (mut world, topic, mut session) = started(&[], 100).await;
    let before = world.metric(VISITED).await;
    for partition in [70, 3, 41] {
        world.produce(&topic, partition, batch(&["a"])).await.expect("stored");
    }
    for _unmoved_positions in 0..2 {
        assert_eq!(shown(&session.fetch(waiting([])).await), ["3:a", "41:a", "70:a"]);
    }
    session.send(waiting([at(3, 1), at(41, 1), at(70, 1)])).await;
    parked(&world, 1).await;
    world.produce(&topic, 99, batch(&["b"])).await.expect("stored");
    assert_eq!(shown(&session.receive().await), ["99:b"]);
    assert_eq!(session.fetch(request([at(99, 1)])).await, []);
    assert_eq!(session.fetch(FetchRequest { max_wait_ms: 20, ..request([]) }).await, []);
    assert_eq!(world.metric(VISITED).await - before, 3 + 3 + 4 + 1);
    assert_eq!(shown(&session.fetch(waiting([at(41, 0)])).await), ["41:a"], "a rewind wakes an idle partition");
    world.stop().await;
}

#[tokio::test]
async fn every_version_adds_and_forgets_partitions() {
    let (mut world, topic, mut session) = started(&[], 3).await;
    session.topic_id = topic_id(&topic);
    for (offset, version) in (0..).zip(7..=18) {
        session.version = version;
        session.reopen(request([at(0, offset), at(1, offset)])).await;
        assert_eq!(shown(&session.fetch(request([at(2, offset)])).await), ["2:"], "a new partition gets its offsets");
        assert_eq!(session.fetch(session.forget(&[1, 9])).await, []);
        for partition in 0..3 {
            world.produce(&topic, partition, batch(&["a"])).await.expect("stored");
        }
        assert_eq!(shown(&session.fetch(request([])).await), ["0:a", "2:a"], "version {version}");
        assert_eq!((world.metric(SESSIONS).await, world.metric(PARTITIONS).await), (1, 2));
    }
    assert_eq!(session.ended_by(session.forget(&[0, 2])).await, Code::NONE);
    assert_eq!((world.metric(SESSIONS).await, world.metric(PARTITIONS).await), (0, 0));
    world.stop().await;
}

#[tokio::test]
async fn partitions_that_max_bytes_cuts_off_are_served_in_turn() {
    let (mut world, topic, mut session) = started(&[], 3).await;
    for value in ["a", "b"] {
        for partition in 0..3 {
            world.produce(&topic, partition, batch(&[value])).await.expect("stored");
        }
    }
    let one_batch = |moved: Option<FetchPartition>| FetchRequest { max_bytes: 1, ..waiting(moved) };
    assert_eq!(shown(&session.fetch(one_batch(None)).await), ["0:a", "1:", "2:"]);
    for (moved, next) in [(at(0, 1), "1:a"), (at(1, 1), "2:a"), (at(2, 1), "0:b"), (at(0, 2), "1:b"), (at(1, 2), "2:b")]
    {
        assert_eq!(shown(&session.fetch(one_batch(Some(moved))).await), [next]);
    }
    world.stop().await;
}

#[tokio::test]
async fn idle_partitions_together_reach_min_bytes() {
    let (mut world, topic, mut session) = started(&[], 4).await;
    let one = batch(&["a"]);
    session.send(FetchRequest { min_bytes: 3 * one.len() as i32, ..waiting([]) }).await;
    for partition in [2, 0, 2] {
        parked(&world, 1).await;
        world.produce(&topic, partition, one.clone()).await.expect("stored");
    }
    let mut answers = shown(&session.receive().await);
    answers.sort();
    assert_eq!(answers, ["0:a", "2:aa"]);
    world.stop().await;
}

#[tokio::test]
async fn changed_offsets_are_reported_once_and_isolation_may_change() {
    let (mut world, _, mut session) = started(&[], 2).await;
    let committed = |request| FetchRequest { isolation_level: 1, ..request };
    let offsets = |answers: Vec<Answer>| -> Vec<_> {
        answers.iter().map(|it| (it.log_start_offset, it.last_stable_offset, it.high_watermark)).collect()
    };
    assert_eq!(session.fetch(committed(request([]))).await, []);
    let mut writer = Client::of(&world).await;
    let abort = open_transaction(&mut writer, "open").await;
    assert_eq!(offsets(session.fetch(committed(request([]))).await), [(0, 0, 1)]);
    assert_eq!(session.fetch(committed(request([]))).await, []);
    assert_eq!(shown(&session.fetch(request([])).await), ["0:open"]);
    assert_eq!(session.fetch(committed(request([]))).await, []);

    session.send(committed(waiting([]))).await;
    parked(&world, 1).await;
    assert_eq!(writer.call(5, &abort).await.error_code, Code::NONE);
    let ended = session.receive().await;
    assert_eq!(ended[0].aborted_transactions.as_ref().map(Vec::len), Some(1));
    assert_eq!(offsets(ended), [(0, 2, 2)]);

    assert_eq!(session.fetch(committed(request([at(0, 2)]))).await, []);
    trim(&mut world, 1).await;
    assert_eq!(offsets(session.fetch(committed(request([]))).await), [(1, 2, 2)]);
    world.stop().await;
}

#[tokio::test]
async fn errors_repeat_until_the_topic_is_back_and_shutdown_refuses_idle_partitions() {
    let (mut world, _, mut session) = started(&[], 1).await;
    session.send(waiting([])).await;
    parked(&world, 1).await;
    world.admin.delete_topic(pb::DeleteTopicRequest { name: "orders".to_owned(), now: false }).await.expect("deleted");
    assert_eq!(shown(&session.receive().await), ["0:UNKNOWN_TOPIC_OR_PARTITION"]);
    assert_eq!(shown(&session.fetch(waiting([])).await), ["0:UNKNOWN_TOPIC_OR_PARTITION"]);

    world.create("orders", 1).await;
    until("an answer without an error", async || (shown(&session.fetch(request([])).await) == ["0:"]).then_some(()))
        .await;
    session.send(waiting([])).await;
    parked(&world, 1).await;
    let (answers, _dir) = tokio::join!(session.receive(), world.stop());
    assert_eq!(shown(&answers), ["0:NOT_LEADER_OR_FOLLOWER"]);
}

#[tokio::test]
async fn wrong_id_epoch_or_kind_of_topic_is_refused_and_leaves_the_session_alone() {
    let (world, _, mut session) = started(&[], 1).await;
    let (id, epoch) = (session.id, session.epoch);
    for (version, session_id, session_epoch, code) in [
        (12, id ^ 1, epoch, NOT_FOUND),
        (12, id, epoch - 1, Code::INVALID_FETCH_SESSION_EPOCH),
        (12, id, epoch + 1, Code::INVALID_FETCH_SESSION_EPOCH),
        (12, id, -2, Code::INVALID_FETCH_SESSION_EPOCH),
        (13, id, epoch, Code::FETCH_SESSION_TOPIC_ID_ERROR),
    ] {
        let response = session.client.call(version, &FetchRequest { session_id, session_epoch, ..request([]) }).await;
        assert_eq!(response, FetchResponse { error_code: code, ..Default::default() });
    }
    session.client = Client::of(&world).await;
    assert_eq!(session.fetch(request([])).await, [], "a session outlives its connection");
    session.epoch = -1;
    assert_eq!(session.ended_by(request([])).await, Code::NONE);
    session.epoch = epoch + 1;
    assert_eq!(session.ended_by(request([])).await, NOT_FOUND);
    world.stop().await;
}

#[tokio::test]
async fn session_cannot_continue_after_a_request_without_a_response() {
    let (world, _, mut session) = started(&[], 1).await;
    session.send(waiting([at(0, 0)])).await;
    parked(&world, 1).await;
    session.client = Client::of(&world).await;
    parked(&world, 0).await;
    for _same_and_next_epoch in 0..2 {
        assert_eq!(session.ended_by(request([])).await, Code::INVALID_FETCH_SESSION_EPOCH);
        session.epoch += 1;
    }
    session.reopen(request([at(0, 0)])).await;
    assert_eq!(world.metric(SESSIONS).await, 1);
    world.stop().await;
}

#[tokio::test]
async fn request_beyond_the_limits_is_served_without_a_session() {
    let limits = [
        ("limits.kafka_fetch_sessions", "2"),
        ("limits.kafka_fetch_session_partitions", "6"),
        ("limits.fetch_partitions", "4"),
    ];
    let (world, _, mut first) = started(&limits, 4).await;
    let mut client = Client::of(&world).await;
    let mut gets_session = async |topic: &str, count: i32| {
        let mut full = FetchRequest { session_epoch: 0, ..request((0..count).map(|partition| at(partition, 0))) };
        full.topics[0].topic = topic.into();
        let response = client.call(VERSION, &full).await;
        assert_eq!((response.error_code, response.responses[0].partitions.len()), (Code::NONE, count as usize));
        response.session_id != 0
    };
    assert!(!gets_session("orders", 3).await, "too many partitions in all sessions");
    assert!(!gets_session(&"x".repeat(250), 1).await, "too long a name");
    let mut second = Session::open(Client::of(&world).await, 1).await;
    assert!(!gets_session("orders", 1).await, "too many sessions");

    assert_eq!(second.ended_by(request([at(1, 0), at(2, 0)])).await, NOT_FOUND, "too many in all sessions");
    assert_eq!(first.ended_by(request([at(4, 0)])).await, NOT_FOUND, "too many in one session");
    assert_eq!((world.metric(SESSIONS).await, world.metric(PARTITIONS).await), (0, 0));
    assert_eq!(world.metric("flowstone_kafka_fetch_sessions_refused_total").await, 3);
    assert_eq!(world.metric("flowstone_kafka_fetch_sessions_evicted_total").await, 0);
    world.stop().await;
}

#[tokio::test]
async fn session_belongs_to_its_principal_and_follows_its_permissions() {
    let secured = start_secured(&[]).await;
    create_topic(&secured, "orders").await;
    let acls = vec![allow("ada", AclOperation::Read, ResourceType::Topic, "orders")];
    secured.add_acls(acls.clone()).await;
    let mut ada = Session::open(Client::certified(&secured, "ada").await, 1).await;
    let mut root = Client::certified(&secured, ROOT).await;
    assert_eq!(root.call(VERSION, &ada.next(request([]))).await.error_code, NOT_FOUND);
    root.call(VERSION, &FetchRequest { session_epoch: -1, ..ada.next(request([])) }).await;

    secured.remove_acls(acls.clone()).await;
    assert_eq!(shown(&ada.fetch(request([])).await), ["0:TOPIC_AUTHORIZATION_FAILED"]);
    secured.add_acls(acls.clone()).await;
    assert_eq!(shown(&ada.fetch(request([])).await), ["0:"]);

    ada.send(waiting([])).await;
    metric_becomes(&secured, "flowstone_reads_parked", 1).await;
    secured.remove_acls(acls).await;
    root.call(9, &produce_request("orders", 0, batch(&["a"]))).await;
    assert_eq!(shown(&ada.receive().await), ["0:TOPIC_AUTHORIZATION_FAILED"]);
}

#[tokio::test]
async fn throttled_request_keeps_its_session_and_its_changes() {
    let secured = start_secured(&[]).await;
    create_topic(&secured, "orders").await;
    secured.add_acls(vec![allow("ada", AclOperation::Read, ResourceType::Topic, "orders")]).await;
    let set_quota = async |value| {
        let quotas = vec![pb::Quota { entity: "User:ada".into(), key: "consumer_byte_rate".into(), value }];
        secured.security().alter_quotas(pb::AlterQuotasRequest { quotas, validate_only: false }).await.expect("set");
    };
    set_quota(Some(1_000)).await;
    let mut ada = Session::open(Client::certified(&secured, "ada").await, 1).await;
    let mut root = Client::certified(&secured, ROOT).await;
    root.call(9, &produce_request("orders", 0, batch(&[&"x".repeat(100_000)]))).await;
    assert_eq!(ada.fetch(request([])).await.len(), 1);
    root.call(9, &produce_request("orders", 0, batch(&["a"]))).await;

    ada.client = Client::certified(&secured, "ada").await;
    assert_eq!(ada.fetch(waiting([at(0, 1)])).await, []);
    set_quota(None).await;
    ada.client = Client::certified(&secured, "ada").await;
    assert_eq!(shown(&ada.fetch(request([])).await), ["0:a"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_partition_reports_that_its_leader_has_changed() {
    let mut world = prepare_cluster(3).await;
    (1..=3).for_each(|id| world.set(id, "cluster.preferred_leaders", "false"));
    world.start_all(&[1, 2, 3]).await;
    world.any().create("orders", 1, 3).await.expect("created");
    world.hand_over("orders", 0, 1).await;
    // Clients of this version cannot read from followers.
    let client = Client::of_broker(&world, 1).await;
    let mut session = Session { client, version: 10, topic_id: Uuid::nil(), id: 0, epoch: 0 };
    session.reopen(request([at(0, 0)])).await;
    session.send(waiting([])).await;
    world.hand_over("orders", 0, 2).await;
    assert_eq!(shown(&session.receive().await), ["0:NOT_LEADER_OR_FOLLOWER"]);
    cluster::until("the leader to be back", async || {
        world.hand_over("orders", 0, 1).await;
        let answers = shown(&session.fetch(request([])).await);
        if answers == ["0:"] { Ok(()) } else { Err(format!("{answers:?}")) }
    })
    .await;
}
