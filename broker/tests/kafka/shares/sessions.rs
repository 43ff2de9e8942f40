//! Tests share sessions: their epochs and limits, what a fetch returns and waits for, and how they end.

use std::time::{Duration, Instant};

use flowstone_api::queues_client::QueuesClient;
use flowstone_kafka::ErrorCode as Code;
use flowstone_kafka::messages::*;
use flowstone_protocol::pb;
use uuid::Uuid;

use super::{ACCEPT, Session, acquired, codes, configure, create_group, grpc, jobs, started, workers_become, write};
use crate::kafka::client::{Client, encoded, topic_id};
use crate::kafka::membership::{self, GROUP};
use crate::kafka::world::{records, until};

#[tokio::test]
async fn wrong_epoch_is_refused_and_leaves_the_session_as_it_is() {
    let (world, topic, _) = started(&[], 1).await;
    let mut a = Session::of(&world, "a", topic).await;
    let (fetch, acknowledge) = (a.next_fetch(1, &[]), a.next_acknowledge(&[]));
    let (unknown, other, none) = (Code::SHARE_SESSION_NOT_FOUND, Code::INVALID_SHARE_SESSION_EPOCH, Code::NONE);
    let rows = [
        (true, 1, unknown),
        (true, -1, unknown),
        (false, 0, other),
        (true, 0, none),
        (true, 2, other),
        (false, -2, other),
        (false, 1, none),
        (true, 2, none),
        (true, 0, none),
        (true, 1, none),
        (false, -1, none),
        (false, 2, unknown),
    ];
    for (row, (is_fetch, share_session_epoch, code)) in rows.into_iter().enumerate() {
        let got = match is_fetch {
            true => a.client.call(1, &ShareFetchRequest { share_session_epoch, ..fetch.clone() }).await.error_code,
            false => {
                a.client
                    .call(1, &ShareAcknowledgeRequest { share_session_epoch, ..acknowledge.clone() })
                    .await
                    .error_code
            }
        };
        assert_eq!(got, code, "row {row}");
    }
    a.epoch = 0;
    assert_eq!(a.fetch(&[(0, 0, &[ACCEPT])], |_| {}).await.error_code, Code::INVALID_REQUEST);
    assert_eq!(a.fetch(&[], |it| it.share_acquire_mode = 2).await.error_code, Code::INVALID_REQUEST);
}

#[tokio::test]
async fn session_above_the_limit_is_refused_until_a_connection_ends() {
    let (world, topic, mut first) = started(&[], 0).await;
    let mut late = Session::of(&world, "late", topic).await;
    let opening = ShareFetchRequest { topics: Vec::new(), ..late.next_fetch(0, &[]) };
    for hundred in (0..4_096).collect::<Vec<_>>().chunks(100) {
        let of = |number: &i32| ShareFetchRequest { member_id: Some(number.to_string().into()), ..opening.clone() };
        first.send_bytes(&hundred.iter().flat_map(|number| encoded(2, 1, &of(number))).collect::<Vec<_>>()).await;
        for _ in hundred {
            assert_eq!(first.receive::<ShareFetchResponse>(2).await.1.error_code, Code::NONE);
        }
    }
    assert_eq!(late.client.call(2, &opening).await.error_code, Code::SHARE_SESSION_LIMIT_REACHED);
    drop(first);
    until("a session", async || (late.client.call(2, &opening).await.error_code == Code::NONE).then_some(())).await;
}

#[tokio::test]
async fn partitions_above_the_limits_end_the_session_and_free_its_space() {
    let limits = [("limits.fetch_partitions", "3"), ("limits.kafka_fetch_session_partitions", "4")];
    let (world, topic, _) = started(&limits, 0).await;
    let (mut a, mut b) = (Session::of(&world, "a", topic).await, Session::of(&world, "b", topic).await);
    let add = async |session: &mut Session, partitions: &[i32]| {
        let topics = session.topics(partitions, &[]);
        session.fetch(&[], |it| it.topics = topics).await.error_code
    };
    assert_eq!(add(&mut a, &[0, 1, 2]).await, Code::NONE);
    assert_eq!(add(&mut b, &[0, 1]).await, Code::SHARE_SESSION_LIMIT_REACHED);
    assert_eq!(add(&mut a, &[3]).await, Code::SHARE_SESSION_LIMIT_REACHED);
    assert_eq!(add(&mut a, &[]).await, Code::SHARE_SESSION_NOT_FOUND);
    b.epoch = 0;
    assert_eq!(add(&mut b, &[0, 1, 2]).await, Code::NONE);
}

#[tokio::test]
async fn partitions_share_max_records_and_forgotten_ones_keep_their_locks() {
    let (world, topic, mut client) = started(&[], 20).await;
    write(&mut client, 1, 0..20).await;
    let mut a = Session::of(&world, "a", topic).await;
    let (mut counts, both) = ([0, 0], a.topics(&[0, 1], &[]));
    while counts.contains(&0) {
        let response = a.fetch(&[], |it| (it.max_records, it.max_wait_ms, it.topics) = (3, 9_000, both.clone())).await;
        assert!(acquired(&response).len() <= 3);
        for partition in response.responses.iter().flat_map(|topic| &topic.partitions) {
            counts[partition.partition_index as usize] += records(&partition.records, 0).len();
        }
    }
    assert!(counts.iter().all(|count| *count < 20), "the partitions take turns, and batches are cut: {counts:?}");

    let forgotten = vec![TopicIdPartitions { topic_id: topic, partitions: vec![0] }];
    let response = a.fetch(&[], |it| (it.max_wait_ms, it.forgotten_topics_data) = (9_000, forgotten)).await;
    assert_eq!((codes(&response), acquired(&response).len()), (vec![(1, Code::NONE)], 20 - counts[1]));
    assert_eq!(a.acknowledge(&[(0, 0, &[ACCEPT])]).await, Code::NONE);
}

#[tokio::test]
async fn bytes_of_a_fetch_limit_its_records_and_extend_its_wait() {
    let (world, topic, _) = started(&[], 5).await;
    let mut a = Session::of(&world, "a", topic).await;
    assert_eq!(a.fetch(&[], |it| it.max_bytes = 0).await.responses, []);
    for offset in [0, 1] {
        let response = a.fetch(&[], |it| (it.max_bytes, it.max_wait_ms) = (1, 20_000)).await;
        assert_eq!((acquired(&response), response.acquisition_lock_timeout_ms), (vec![(offset, 1)], 3_600_000));
    }
    let began = Instant::now();
    let response = a.fetch(&[], |it| (it.min_bytes, it.max_wait_ms) = (10_000, 500)).await;
    assert_eq!(acquired(&response), jobs(2..=4, 1));
    assert!(began.elapsed() >= Duration::from_millis(500));
}

#[tokio::test]
async fn waiting_fetch_gets_a_new_record_and_nothing_is_locked_between_fetches() {
    let (world, topic, mut client) = started(&[], 0).await;
    let mut a = Session::of(&world, "a", topic).await;
    a.begin_wait().await;
    workers_become(grpc(&world).await, &[("a", 0)]).await;
    write(&mut client, 0, 0..1).await;
    assert_eq!(acquired(&a.end_wait().await), jobs(0..=0, 1));
    write(&mut client, 0, 1..3).await;
    assert_eq!(Session::of(&world, "b", topic).await.take(2).await, jobs(1..=2, 1));
}

#[tokio::test]
async fn closed_session_applies_its_acknowledgements_and_releases_the_rest() {
    let (world, topic, _) = started(&[], 3).await;
    let (mut a, mut b) = (Session::of(&world, "a", topic).await, Session::of(&world, "b", topic).await);
    a.take(2).await;
    let closed = a.fetch(&[(0, 0, &[ACCEPT])], |it| it.share_session_epoch = -1).await;
    assert_eq!((acquired(&closed), closed.responses[0].partitions[0].acknowledge_error_code), (vec![], Code::NONE));
    assert_eq!(b.take(2).await, [(1, 2), (2, 1)]);
}

#[tokio::test]
async fn connection_lost_during_a_wait_unlocks_its_records() {
    let (world, topic, _) = started(&[], 2).await;
    let (mut a, mut b) = (Session::of(&world, "a", topic).await, Session::of(&world, "b", topic).await);
    a.take(2).await;
    a.begin_wait().await;
    drop(a);
    b.begin_wait().await;
    assert_eq!(acquired(&b.end_wait().await), jobs(0..=1, 2));
}

#[tokio::test]
async fn records_of_a_response_that_was_never_built_are_given_back_uncounted() {
    let (world, topic, _) = started(&[], 2).await;
    let mut a = Session::of(&world, "a", topic).await;
    let request = ShareFetchRequest { min_bytes: 1 << 20, max_wait_ms: i32::MAX, ..a.next_fetch(100, &[]) };
    a.client.send(2, &request).await;
    workers_become(grpc(&world).await, &[("a", 2)]).await;
    drop(a);
    assert_eq!(Session::of(&world, "b", topic).await.take(2).await, jobs(0..=1, 1));
}

#[tokio::test]
async fn ordered_queue_keeps_the_locks_of_a_lost_connection() {
    let (world, topic, mut client) = membership::started(&[]).await;
    assert_eq!(configure(&mut client, &[("flowstone.order", "key")]).await, Code::NONE);
    create_group(&mut client, &["orders"]).await;
    write(&mut client, 0, 0..2).await;
    Session::of(&world, "a", topic_id(&topic)).await.take(1).await;
    workers_become(grpc(&world).await, &[]).await;
    assert_eq!(Session::of(&world, "b", topic_id(&topic)).await.take(1).await, jobs(1..=1, 1));
}

#[tokio::test]
async fn second_connection_acknowledges_and_ends_the_wait_of_the_first() {
    let (world, topic, mut second) = started(&[], 2).await;
    let mut a = Session::of(&world, "a", topic).await;
    a.take(2).await;
    let request = ShareFetchRequest { max_wait_ms: i32::MAX, ..a.next_fetch(100, &[(0, 0, &[ACCEPT])]) };
    a.client.send(2, &request).await;
    workers_become(grpc(&world).await, &[("a", 1)]).await;
    let response = second.call(2, &a.next_acknowledge(&[(1, 1, &[ACCEPT])])).await;
    assert_eq!(response.responses[0].partitions[0].error_code, Code::NONE);
    assert_eq!(a.end_wait().await.responses[0].partitions[0].acknowledge_error_code, Code::NONE);
    drop(second);
    assert_eq!(a.fetch(&[], |_| {}).await.error_code, Code::NONE);
}

#[tokio::test]
async fn session_opened_again_keeps_its_locks_only_on_the_same_connection() {
    let (world, topic, _) = started(&[], 2).await;
    let mut a = Session::of(&world, "a", topic).await;
    a.take(2).await;
    a.epoch = 0;
    assert_eq!(acquired(&a.fetch(&[], |_| {}).await), []);
    assert_eq!(a.acknowledge(&[(0, 0, &[ACCEPT])]).await, Code::NONE);
    let old = std::mem::replace(&mut a.client, Client::of(&world).await);
    a.epoch = 0;
    assert_eq!(a.take(1).await, jobs(1..=1, 2));
    drop(old);
    assert_eq!(a.acknowledge(&[(1, 1, &[ACCEPT])]).await, Code::NONE);
}

#[tokio::test]
async fn unknown_partitions_get_an_error_and_the_others_their_records() {
    let (mut world, topic, _) = started(&[], 1).await;
    let unsubscribed = topic_id(&world.create("other", 1).await);
    let mut a = Session::of(&world, "a", topic).await;
    let mut topics = a.topics(&[-1, 0, 4], &[]);
    for (topic_id, partition_index) in [(unsubscribed, 0), (Uuid::from_u128(7), 7)] {
        topics
            .push(ShareTopic { topic_id, partitions: vec![SharePartition { partition_index, ..Default::default() }] });
    }
    let response = a.fetch(&[], |it| it.topics = topics).await;
    let mut errors: Vec<_> = codes(&response).into_iter().map(|(partition, code)| (partition, code.0)).collect();
    errors.sort_unstable();
    assert_eq!(errors, [(-1, 3), (0, 0), (0, 3), (4, 3), (7, 100)]);
    if acquired(&response).is_empty() {
        assert_eq!(a.take(1).await, jobs(0..=0, 1));
    }
}

#[tokio::test]
async fn deleted_queue_ends_the_wait_and_its_successor_serves_the_session() {
    let (world, topic, mut client) = started(&[], 0).await;
    let mut a = Session::of(&world, "a", topic).await;
    a.begin_wait().await;
    workers_become(grpc(&world).await, &[("a", 0)]).await;
    let delete = pb::DeleteQueueRequest { name: GROUP.into(), force: true, now: false };
    QueuesClient::new(grpc(&world).await).delete_queue(delete).await.expect("deleted");
    assert_eq!(acquired(&a.end_wait().await), []);
    assert_eq!(codes(&a.fetch(&[], |_| {}).await), [(0, Code::UNKNOWN_TOPIC_OR_PARTITION)]);
    create_group(&mut client, &["orders"]).await;
    write(&mut client, 0, 0..1).await;
    assert_eq!(a.take(1).await, jobs(0..=0, 1));
}

#[tokio::test]
async fn limits_of_sessions_are_noted_and_follow_the_cluster() {
    let (world, topic, _) = started(&[], 0).await;
    let set = async |key: &str, max: u64| {
        let set = vec![pb::ConfigEntry { key: key.to_owned(), value: max.to_string() }];
        let mut admin = world.admin.clone();
        admin.alter_cluster_config(pb::AlterClusterConfigRequest { set, ..Default::default() }).await.expect("set");
        until("the new limit", async || {
            let health = admin.cluster_health(pb::ClusterHealthRequest::default()).await.ok()?.into_inner();
            health.limits.into_iter().find(|limit| limit.name == key && limit.max == max)
        })
        .await
    };
    let open = async |session: &mut Session| {
        session.epoch = 0;
        let topics = session.topics(&[0], &[]);
        session.fetch(&[], |request| request.topics = topics).await.error_code
    };
    let mut first = Session::of(&world, "a", topic).await;
    let mut second = Session::of(&world, "b", topic).await;
    assert_eq!(open(&mut first).await, Code::NONE);
    for key in ["limits.share_sessions", "limits.share_session_partitions"] {
        let full = set(key, 1).await;
        assert_eq!((full.used, full.users[0].used), (1, 1), "{key}");
        assert_eq!(open(&mut second).await, Code::SHARE_SESSION_LIMIT_REACHED, "{key}");
        set(key, 2).await;
    }
    assert_eq!(open(&mut second).await, Code::NONE);
}
