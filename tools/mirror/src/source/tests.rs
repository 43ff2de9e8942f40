//! Tests the source's client against a scripted broker. The tests with real brokers are in `tools/mirror/tests/it`.

mod scripted;

use std::sync::Arc;
use std::time::{Duration, Instant};

use flowstone_inventory::census::{CHANGES, RUNS, SERVER};
use flowstone_kafka::{ApiKey, ErrorCode};
use flowstone_protocol::{LeaderEpoch, Offset, PartitionId, ProducerId};
use flowstone_test_support::until_within;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use scripted::{KAFKA_2_8, Scripted, Sending};

const ALL: &(dyn Fn(&str) -> bool + Sync) = &|_| true;

async fn fetch(link: &mut Link, cluster: &Cluster) -> Result<Vec<Result<Fetched>>> {
    let from =
        |partition| FetchFrom { partition, offset: Offset::new(11 + i64::from(partition.index.get())), bytes_max: 9 };
    link.fetch(&Vec::from_iter(cluster.topics[0].partitions.iter().map(from)), 100, Duration::ZERO).await
}

async fn epoch_ends(link: &mut Link, cluster: &Cluster) -> Result<Vec<Result<Option<EpochEnd>>>> {
    let asked = cluster.topics[0].partitions.iter().map(|partition| (partition, LeaderEpoch::new(3)));
    link.epoch_ends(&Vec::from_iter(asked)).await
}

async fn ends(source: &Source, cluster: &Cluster) -> Vec<Result<Offset>> {
    source.offsets(&Vec::from_iter(&cluster.topics[0].partitions), Bound::End).await
}

async fn connected(source: &Source) -> (Cluster, Link) {
    let cluster = source.cluster(ALL).await.unwrap();
    let link = source.connect(&cluster.brokers[0]).await.unwrap();
    (cluster, link)
}

fn kinds<T>(results: &[Result<T>]) -> Vec<Option<ErrorKind>> {
    results.iter().map(|result| result.as_ref().err().map(|error| error.kind)).collect()
}

#[tokio::test]
async fn oldest_and_newest_versions_give_the_same_answers() {
    for (newest, fetch_version) in [(KAFKA_2_8, 12), (&[], *ApiKey::Fetch.versions().end())] {
        let broker = Scripted::start().await;
        broker.script().newest = newest.to_vec();
        let source = broker.source();
        let (cluster, mut link) = connected(&source).await;
        assert_eq!((&*cluster.id, cluster.topics.len(), cluster.topics[0].id.get()), ("first", 1, 7));

        let fetched = |records: &'static str| Fetched {
            log_start: Offset::new(10),
            last_stable: Offset::new(20),
            high_watermark: Offset::new(30),
            aborted: vec![(ProducerId::new(2), Offset::new(12)), (ProducerId::new(1), Offset::new(15))],
            records: records.into(),
        };
        let expected = [Ok(fetched("11 in epoch 5")), Ok(fetched("12 in epoch 5"))];
        assert_eq!(fetch(&mut link, &cluster).await.unwrap(), expected);
        assert!(broker.script().requests.contains(&(ApiKey::Fetch, fetch_version)));
        let end = EpochEnd { epoch: LeaderEpoch::new(3), end: Offset::new(17) };
        assert_eq!(epoch_ends(&mut link, &cluster).await.unwrap(), [Ok(Some(end)), Ok(None)]);
        assert_eq!(ends(&source, &cluster).await, [Ok(Offset::new(30)), Ok(Offset::new(31))]);

        let setting = |name: &str, is_own| Setting { name: name.into(), value: "1".into(), is_own };
        let settings = source.settings(&cluster, &[&cluster.topics[0]]).await.unwrap();
        assert_eq!(settings, [Ok(vec![setting("own", true), setting("default", false)])]);
        let (partition, offset) = (PartitionId::new(0), Offset::new(4));
        let offsets = vec![GroupOffset { topic: "t".into(), partition, offset, metadata: String::new() }];
        let groups = ["a", "b"].map(|name| Group { name: name.into(), offsets: offsets.clone(), queue: None });
        assert_eq!(source.groups(&cluster, &|name| name != "c", false).await.unwrap(), groups);
        assert_eq!(broker.script().connections, 2);
    }
}

#[tokio::test]
async fn topic_created_again_gives_no_answer_even_where_requests_have_names() {
    for newest in [KAFKA_2_8, &[]] {
        let broker = Scripted::start().await;
        broker.script().newest = newest.to_vec();
        let source = broker.source();
        let (cluster, mut link) = connected(&source).await;
        broker.script().topic_id = 8;
        let gone = [Some(ErrorKind::TopicGone); 2];
        assert_eq!(kinds(&fetch(&mut link, &cluster).await.unwrap()), gone);
        assert_eq!(kinds(&epoch_ends(&mut link, &cluster).await.unwrap()), gone);
        assert_eq!(kinds(&ends(&source, &cluster).await), gone);
        assert_eq!(kinds(&source.settings(&cluster, &[&cluster.topics[0]]).await.unwrap()), gone[..1]);
    }
}

#[tokio::test]
async fn other_cluster_at_the_address_is_refused() {
    let broker = Scripted::start().await;
    let cluster = broker.source().cluster(ALL).await.unwrap();
    broker.script().cluster = "second";
    let source = broker.source();
    assert_eq!(&*source.cluster(ALL).await.unwrap().id, "second");
    assert_eq!(source.connect(&cluster.brokers[0]).await.unwrap_err().kind, ErrorKind::OtherCluster);
    assert_eq!(kinds(&ends(&source, &cluster).await), [Some(ErrorKind::OtherCluster); 2]);
}

#[tokio::test]
async fn source_without_topic_ids_is_refused() {
    let broker = Scripted::start().await;
    broker.script().topic_id = 0;
    assert!(broker.source().cluster(ALL).await.unwrap_err().message.contains("inter.broker.protocol.version"));
    broker.script().newest = vec![(ApiKey::Metadata, 9)];
    let error = broker.source().cluster(ALL).await.unwrap_err();
    assert!(error.kind == ErrorKind::Unsupported && error.message.contains("Kafka 2.8 or later"), "{error}");
}

#[tokio::test]
async fn flowstone_without_a_lineage_is_refused_and_never_taken_for_kafka() {
    let broker = Scripted::start().await;
    let cluster = broker.source().cluster(ALL).await.unwrap();
    assert_eq!(broker.source().is_flowstone(&cluster).await, Ok(false));

    let source = broker.source();
    for census in [vec![], vec![SERVER]] {
        broker.script().census = Some(census);
        let error = source.is_flowstone(&cluster).await.unwrap_err();
        assert!(error.kind == ErrorKind::Unsupported && error.message.contains("before 0.5.0"), "{error}");
        assert_eq!(source.client(&cluster, Duration::ZERO).await.err(), Some(error));
    }
    broker.script().census = Some(vec![SERVER, RUNS, CHANGES]);
    assert_eq!(source.is_flowstone(&cluster).await, Ok(true));
}

#[tokio::test]
async fn error_code_fails_its_partition_alone_but_all_groups() {
    let broker = Scripted::start().await;
    let source = broker.source();
    let (cluster, mut link) = connected(&source).await;
    for (code, kind) in [
        (ErrorCode::FENCED_LEADER_EPOCH, ErrorKind::Outdated),
        (ErrorCode::OFFSET_OUT_OF_RANGE, ErrorKind::OutOfRange),
        (ErrorCode::TOPIC_AUTHORIZATION_FAILED, ErrorKind::Denied),
        (ErrorCode::CORRUPT_MESSAGE, ErrorKind::Damaged),
    ] {
        broker.script().code = code;
        assert_eq!(kinds(&fetch(&mut link, &cluster).await.unwrap()), [None, Some(kind)]);
        assert_eq!(kinds(&epoch_ends(&mut link, &cluster).await.unwrap()), [None, Some(kind)]);
        assert_eq!(kinds(&ends(&source, &cluster).await), [None, Some(kind)]);
        assert_eq!(source.groups(&cluster, ALL, true).await.unwrap_err().kind, kind);
    }
}

#[tokio::test]
async fn silent_link_fails_for_good_and_slow_link_does_not() {
    let broker = Scripted::start().await;
    let (cluster, mut link) = connected(&broker.source()).await;
    link.connection.silence_max = Duration::from_secs(1);
    broker.script().send = Box::new(|_, frame| Sending::Slowly(frame, Duration::from_millis(130)));
    assert_eq!(kinds(&fetch(&mut link, &cluster).await.unwrap()), [None, None]);

    link.connection.silence_max = Duration::from_millis(20);
    broker.script().send = Box::new(|_, frame| Sending::Whole(frame[..20].to_vec()));
    let error = fetch(&mut link, &cluster).await.unwrap_err();
    assert!(error.kind == ErrorKind::Unreachable && error.message.contains("has sent nothing"), "{error}");
    broker.script().send = Box::new(|_, frame| Sending::Whole(frame));
    assert!(fetch(&mut link, &cluster).await.unwrap_err().message.contains("connected again"));
}

#[tokio::test]
async fn metadata_comes_from_the_next_address_if_one_fails() {
    let (closing, working) = (Scripted::start().await, Scripted::start().await);
    closing.script().send = Box::new(|_, _| Sending::Closing(Vec::new()));
    let addresses = [&closing, &working].map(|broker| broker.settings().addresses()).join(",");
    let source = Source::new(SourceSettings::plain(&addresses).unwrap());
    for _ in 0..2 {
        source.cluster(ALL).await.unwrap();
    }
    assert_eq!((closing.script().connections, working.script().connections), (1, 1));
}

#[tokio::test]
async fn fetch_waits_for_the_quota() {
    let broker = Scripted::start().await;
    let (cluster, mut link) = connected(&broker.source()).await;
    broker.script().throttle_ms = 100;
    let began = Instant::now();
    assert_eq!(kinds(&fetch(&mut link, &cluster).await.unwrap()), [None, None]);
    assert!(began.elapsed() >= Duration::from_millis(100));
}

#[tokio::test]
async fn expiring_login_is_repeated_on_its_connection() {
    let broker = Scripted::start().await;
    let mut settings = broker.settings();
    settings.login = Some(Arc::new(Login::new("u".into(), flowstone_client::Secret::new("p"), Mechanism::Plain)));
    broker.script().lifetime_ms = 1;
    let (cluster, mut link) = connected(&Source::new(settings)).await;
    broker.script().requests.clear();
    broker.script().lifetime_ms = 3_600_000;
    for _ in 0..2 {
        fetch(&mut link, &cluster).await.unwrap();
    }
    let script = broker.script();
    let sent = Vec::from_iter(script.requests.iter().map(|(api, _)| *api));
    assert_eq!(sent, [ApiKey::SaslHandshake, ApiKey::SaslAuthenticate, ApiKey::Fetch, ApiKey::Fetch]);
    assert_eq!(script.connections, 2);
}

#[tokio::test]
async fn token_login_that_cannot_be_repeated_ends_its_connection_with_the_token() {
    use base64::Engine;

    let broker = Scripted::start().await;
    let mut settings = broker.settings();
    let cluster = broker.source().cluster(&|_| true).await.unwrap();
    let ends = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() + 5;
    let claims = base64::engine::general_purpose::URL_SAFE_NO_PAD.encode(format!("{{\"exp\":{ends}}}"));
    let tokens = crate::source::Tokens::File(flowstone_client::Secret::new(format!("a.{claims}.c")));
    settings.login = Some(Arc::new(Login::Token(tokens, Default::default())));
    let mut link = Source::new(settings).connect(&cluster.brokers[0]).await.unwrap();
    let failure = async || fetch(&mut link, &cluster).await.err();
    let error = until_within(Duration::from_secs(60), "the end of the connection", failure).await;
    assert!(error.message.contains("with a new token"), "{error}");
}

#[tokio::test]
async fn other_protocol_or_huge_answer_is_named() {
    for (api, answer, expected) in [
        (ApiKey::ApiVersions, &b"\x15\x03\x03\x00\x02\x02\x50"[..], "uses TLS"),
        (ApiKey::ApiVersions, b"HTTP/1.1 400 Bad Request\r\n", "serves Kafka's protocol"),
        (ApiKey::Metadata, b"\x7f\xff\xff\xff", "the limit is 67108864"),
        (ApiKey::Metadata, b"", "if it needs a login"),
    ] {
        let broker = Scripted::start().await;
        broker.script().send =
            Box::new(
                move |sent, frame| if sent == api { Sending::Closing(answer.to_vec()) } else { Sending::Whole(frame) },
            );
        let error = broker.source().cluster(ALL).await.unwrap_err();
        assert!(error.message.contains(expected), "{error}");
    }
}

/// Changes bytes after the frame's length, and then corrects the length, so that the client never waits.
fn mutate(random: &mut StdRng, mut frame: Vec<u8>) -> Vec<u8> {
    for _ in 0..random.random_range(1..4) {
        let at = random.random_range(4..frame.len());
        match random.random_range(0..8) {
            0 => frame.truncate(at + 1),
            1 => frame.insert(at, random.random()),
            2..5 => frame[at] = [0, 1, 0x7f, 0x80, 0xff][random.random_range(0..5)],
            _ => frame[at] ^= 1 << random.random_range(0..8),
        }
    }
    let length = frame.len() as u32 - 4;
    frame[..4].copy_from_slice(&length.to_be_bytes());
    frame
}

#[tokio::test]
async fn mutated_answers_cause_no_panic_and_keep_the_promises() {
    let (mut failed, mut passed) = (0, 0);
    for (seed, newest) in [KAFKA_2_8, &[]].into_iter().enumerate() {
        let broker = Scripted::start().await;
        broker.script().newest = newest.to_vec();
        let source = broker.source();
        // Only addresses of this metadata are connected to: a mutated one could lead anywhere.
        let cluster = source.cluster(ALL).await.unwrap();
        let mut random = StdRng::seed_from_u64(seed as u64);
        broker.script().send = Box::new(move |api, frame| {
            let mut mutated = if random.random_bool(0.3) { mutate(&mut random, frame) } else { frame };
            if api == ApiKey::Fetch {
                // A mutated `throttle_time_ms` would make the test wait.
                mutated.iter_mut().take(13).skip(8).for_each(|byte| *byte = 0);
            }
            Sending::Whole(mutated)
        });
        for _ in 0..150 {
            let Ok(mut link) = source.connect(&cluster.brokers[0]).await else { continue };
            if let Ok(found) = link.cluster(ALL).await {
                for topic in &found.topics {
                    assert!(topic.partitions.iter().zip(0..).all(|(partition, index)| partition.index.get() == index));
                }
            }
            let fetched = fetch(&mut link, &cluster).await.unwrap_or_default();
            assert!(fetched.iter().flatten().all(|found| found.log_start.min(found.last_stable) >= Offset::ZERO));
            let offsets = ends(&source, &cluster).await;
            assert!(offsets.len() == 2 && offsets.iter().flatten().all(|offset| *offset >= Offset::ZERO));
            let results = [
                epoch_ends(&mut link, &cluster).await.map(drop),
                source.settings(&cluster, &[&cluster.topics[0]]).await.map(drop),
                source.groups(&cluster, ALL, false).await.map(drop),
            ];
            for result in results {
                assert!(result.as_ref().err().is_none_or(|error| !error.message.contains(char::is_control)));
                *(if result.is_ok() { &mut passed } else { &mut failed }) += 1;
            }
        }
    }
    assert!(failed > 50 && passed > 50, "{failed} failed, {passed} passed");
}
