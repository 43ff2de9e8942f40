//! A broker that answers as a test says. It stands in for old versions of Kafka, and for broken brokers and links.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::{Buf, Bytes};
use flowstone_inventory::census;
use flowstone_kafka::messages::*;
use flowstone_kafka::{ApiKey, ErrorCode, RequestBody, RequestHeader, Response, encode_response, parse_request};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use uuid::Uuid;

use crate::source::{Source, SourceSettings};

/// The newest versions that Apache Kafka 2.8 has of the APIs that the copier uses.
pub(super) const KAFKA_2_8: &[(ApiKey, i16)] = &[
    (ApiKey::Metadata, 11),
    (ApiKey::Fetch, 12),
    (ApiKey::ListOffsets, 6),
    (ApiKey::OffsetForLeaderEpoch, 4),
    (ApiKey::DescribeConfigs, 4),
    (ApiKey::ListGroups, 4),
    (ApiKey::OffsetFetch, 7),
];

/// What happens to an answer's frame, which includes its length.
pub(super) enum Sending {
    Whole(Vec<u8>),
    /// The frame is sent in ten parts, with this pause before each.
    Slowly(Vec<u8>, Duration),
    /// These bytes are sent, and the connection is closed.
    Closing(Vec<u8>),
}

pub(super) struct Script {
    /// Limits on the offered versions.
    pub(super) newest: Vec<(ApiKey, i16)>,
    pub(super) cluster: &'static str,
    /// Id of the topic `t`, which has two partitions.
    pub(super) topic_id: u128,
    /// Error code of partition 1, and of the group `b`.
    pub(super) code: ErrorCode,
    /// Pause that the next fetch is told to make, in milliseconds.
    pub(super) throttle_ms: i32,
    /// Lifetime of a login, in milliseconds.
    pub(super) lifetime_ms: i64,
    /// For a Flowstone, the names of its census. It gives none if there are no names.
    pub(super) census: Option<Vec<&'static str>>,
    pub(super) send: Box<dyn FnMut(ApiKey, Vec<u8>) -> Sending + Send>,
    pub(super) requests: Vec<(ApiKey, i16)>,
    pub(super) connections: usize,
    port: u16,
}

/// The broker's tasks end with the test's runtime.
#[derive(Clone)]
pub(super) struct Scripted(Arc<Mutex<Script>>);

impl Scripted {
    pub(super) async fn start() -> Scripted {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let broker = Scripted(Arc::new(Mutex::new(Script {
            newest: Vec::new(),
            cluster: "first",
            topic_id: 7,
            code: ErrorCode::NONE,
            throttle_ms: 0,
            lifetime_ms: 0,
            census: None,
            send: Box::new(|_, frame| Sending::Whole(frame)),
            requests: Vec::new(),
            connections: 0,
            port: listener.local_addr().unwrap().port(),
        })));
        let accepting = broker.clone();
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                accepting.script().connections += 1;
                tokio::spawn(accepting.clone().serve(socket));
            }
        });
        broker
    }

    pub(super) fn script(&self) -> MutexGuard<'_, Script> {
        self.0.lock().unwrap()
    }

    pub(super) fn settings(&self) -> SourceSettings {
        SourceSettings::plain(&format!("127.0.0.1:{}", self.script().port)).unwrap()
    }

    pub(super) fn source(&self) -> Source {
        Source::new(self.settings())
    }

    async fn serve(self, mut socket: TcpStream) -> std::io::Result<()> {
        socket.set_nodelay(true)?;
        loop {
            let mut request = vec![0; socket.read_u32().await? as usize];
            socket.read_exact(&mut request).await?;
            let (header, body) = parse_request(request.into()).unwrap();
            let sending = {
                let script = &mut *self.script();
                script.requests.push((header.api, header.version));
                let frame = script.answer(&header, body);
                (script.send)(header.api, frame)
            };
            match sending {
                Sending::Whole(frame) => socket.write_all(&frame).await?,
                Sending::Closing(frame) => return socket.write_all(&frame).await,
                Sending::Slowly(frame, pause) => {
                    for part in frame.chunks(frame.len().div_ceil(10)) {
                        tokio::time::sleep(pause).await;
                        socket.write_all(part).await?;
                    }
                }
            }
        }
    }
}

impl Script {
    fn answer(&mut self, header: &RequestHeader, body: RequestBody) -> Vec<u8> {
        match header.api {
            ApiKey::ApiVersions => frame(header, &self.versions()),
            ApiKey::SaslHandshake => frame(header, &SaslHandshakeResponse::default()),
            ApiKey::SaslAuthenticate => {
                frame(header, &SaslAuthenticateResponse { session_lifetime_ms: self.lifetime_ms, ..Default::default() })
            }
            ApiKey::Metadata => frame(header, &self.metadata(&body.decode().unwrap())),
            ApiKey::Fetch => frame(header, &self.fetch(&body.decode().unwrap())),
            ApiKey::ListOffsets => frame(header, &self.offsets()),
            ApiKey::OffsetForLeaderEpoch => frame(header, &self.epoch_ends()),
            ApiKey::DescribeConfigs => frame(header, &self.settings(&body.decode().unwrap())),
            ApiKey::ListGroups => {
                let group = |name: &str| ListedGroup { group_id: name.into(), ..Default::default() };
                frame(header, &ListGroupsResponse { groups: ["b", "a", "c"].map(group).into(), ..Default::default() })
            }
            ApiKey::OffsetFetch => frame(header, &self.group_offsets(&body.decode().unwrap())),
            other => panic!("the copier sent {other}"),
        }
    }

    fn code_of(&self, partition: i32) -> ErrorCode {
        if partition == 1 { self.code } else { ErrorCode::NONE }
    }

    fn versions(&self) -> ApiVersionsResponse {
        let api_keys = ApiKey::ALL.iter().map(|api| {
            let newest = self.newest.iter().find(|(limited, _)| limited == api).map_or(99, |(_, newest)| *newest);
            ApiVersion { api_key: api.key(), min_version: 0, max_version: newest }
        });
        ApiVersionsResponse { api_keys: api_keys.collect(), ..Default::default() }
    }

    fn metadata(&self, request: &MetadataRequest) -> MetadataResponse {
        assert!(!request.allow_auto_topic_creation);
        let partition = |partition_index| MetadataResponsePartition {
            partition_index,
            leader_id: 1,
            leader_epoch: 5,
            ..Default::default()
        };
        let topic = |name: &str| MetadataResponseTopic {
            name: Some(name.into()),
            topic_id: Uuid::from_u128(self.topic_id),
            partitions: vec![partition(1), partition(0)],
            ..Default::default()
        };
        let broker =
            MetadataResponseBroker { node_id: 1, host: "127.0.0.1".into(), port: self.port.into(), rack: None };
        let topics = vec![topic("t"), topic("__consumer_offsets")];
        MetadataResponse { brokers: vec![broker], cluster_id: Some(self.cluster.into()), topics, ..Default::default() }
    }

    fn fetch(&mut self, request: &FetchRequest) -> FetchResponse {
        assert_eq!(request.isolation_level, 1);
        if self.throttle_ms > 0 {
            return FetchResponse { throttle_time_ms: std::mem::take(&mut self.throttle_ms), ..Default::default() };
        }
        let responses = request.topics.iter().map(|topic| {
            let is_known = topic.topic_id.is_nil() || topic.topic_id.as_u128() == self.topic_id;
            let aborted = |producer_id, first_offset| AbortedTransaction { producer_id, first_offset };
            let partitions = topic.partitions.iter().rev().map(|asked| FetchablePartitionResponse {
                partition_index: asked.partition,
                error_code: if is_known { self.code_of(asked.partition) } else { ErrorCode::UNKNOWN_TOPIC_ID },
                high_watermark: 30,
                last_stable_offset: 20,
                log_start_offset: 10,
                aborted_transactions: Some(vec![aborted(1, 15), aborted(2, 12)]),
                records: Some(Bytes::from(format!("{} in epoch {}", asked.fetch_offset, asked.current_leader_epoch))),
                ..Default::default()
            });
            let partitions = partitions.collect();
            FetchableTopicResponse { topic: topic.topic.clone(), topic_id: topic.topic_id, partitions }
        });
        FetchResponse { responses: responses.collect(), ..Default::default() }
    }

    fn offsets(&self) -> ListOffsetsResponse {
        let partitions = [1, 0].map(|index| ListOffsetsPartitionResponse {
            partition_index: index,
            error_code: self.code_of(index),
            offset: 30 + i64::from(index),
            ..Default::default()
        });
        let topics = vec![ListOffsetsTopicResponse { name: "t".into(), partitions: partitions.into() }];
        ListOffsetsResponse { topics, ..Default::default() }
    }

    fn epoch_ends(&self) -> OffsetForLeaderEpochResponse {
        let known = EpochEndOffset { partition: 0, leader_epoch: 3, end_offset: 17, ..Default::default() };
        let unknown = EpochEndOffset { partition: 1, error_code: self.code, ..Default::default() };
        let topics = vec![OffsetForLeaderTopicResult { topic: "t".into(), partitions: vec![unknown, known] }];
        OffsetForLeaderEpochResponse { topics, ..Default::default() }
    }

    /// Every group has offset 4 in partition 0, and none in partition 1.
    fn group_offsets(&self, request: &OffsetFetchRequest) -> OffsetFetchResponse {
        let (rows, code) = ([(0, 4), (1, -1)], |group: &str| self.code_of(i32::from(group == "b")));
        let old = rows.map(|(partition_index, committed_offset)| OffsetFetchResponsePartition {
            partition_index,
            committed_offset,
            ..Default::default()
        });
        let new = rows.map(|(partition_index, committed_offset)| OffsetFetchResponsePartitions {
            partition_index,
            committed_offset,
            ..Default::default()
        });
        let topic = OffsetFetchResponseTopics { name: "t".into(), partitions: new.into(), ..Default::default() };
        let groups = request.groups.iter().map(|group| OffsetFetchResponseGroup {
            group_id: group.group_id.clone(),
            topics: vec![topic.clone()],
            error_code: code(&group.group_id),
        });
        OffsetFetchResponse {
            topics: vec![OffsetFetchResponseTopic { name: "t".into(), partitions: old.into() }],
            error_code: code(&request.group_id),
            groups: groups.collect(),
            throttle_time_ms: 0,
        }
    }

    fn settings(&self, request: &DescribeConfigsRequest) -> DescribeConfigsResponse {
        let setting = |name: &str, config_source, is_sensitive| DescribeConfigsResourceResult {
            name: name.into(),
            value: Some("1".into()),
            config_source,
            is_sensitive,
            ..Default::default()
        };
        let is_census = request.resources.iter().any(|resource| resource.resource_name == census::TOPIC);
        let configs = match &self.census {
            Some(names) if is_census => names.iter().map(|name| setting(name, 1, false)).collect(),
            Some(_) => vec![setting("flowstone.flush", 5, false)],
            None => vec![setting("own", 1, false), setting("default", 5, false), setting("secret", 1, true)],
        };
        let results = vec![DescribeConfigsResult { resource_name: "t".into(), configs, ..Default::default() }];
        DescribeConfigsResponse { results, ..Default::default() }
    }
}

fn frame(header: &RequestHeader, answer: &impl Response) -> Vec<u8> {
    let mut frame = encode_response(header.version, header.correlation_id, answer).unwrap();
    frame.copy_to_bytes(frame.remaining()).into()
}
