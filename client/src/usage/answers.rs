//! The answers about the use of topics. Times are milliseconds since 1970.

use flowstone_protocol::pb;
use serde::Serialize;

use crate::admin::fields::{if_ever, if_not_empty};

/// What an answer rests on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Coverage {
    /// Beginning of the window that was asked for.
    pub from_ms: i64,
    /// End of that window.
    pub to_ms: i64,
    /// From this time on, the figures of the brokers that have answered have no gap. It is not before `from_ms`.
    pub known_since_ms: i64,
    /// Ids of the brokers that are down, or have not answered.
    pub silent_brokers: Vec<i32>,
    /// Ids of the brokers whose release does not know the question.
    pub old_brokers: Vec<i32>,
    /// For people: each reason why the answer may lack something. Empty if it is complete.
    pub doubts: Vec<String>,
}

/// Result of [`Admin::list_topic_clients`](crate::Admin::list_topic_clients).
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct TopicClients {
    /// Sorted by topic, and then with the latest use first.
    pub clients: Vec<TopicClient>,
    /// The consumer groups that read the topics, or have offsets in them. Sorted by topic and group.
    pub groups: Vec<ReaderGroup>,
    /// What the lists may lack.
    pub coverage: Coverage,
}

/// One client's use of one topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct TopicClient {
    /// Name of the topic.
    pub topic: String,
    /// A principal such as `User:billing`; `(broker)` for a broker, which writes dead letters; `(other)` for the sum of
    /// those for which a table had no room.
    pub principal: String,
    /// The id that the client has chosen. It is empty if it has sent none, and may be `(other)` too.
    pub client_id: String,
    /// What the client does.
    pub activity: Activity,
    /// The queue of a worker.
    pub queue: Option<String>,
    /// Time of the latest use. A reader or worker that waits for records uses the topic too.
    pub last_ms: i64,
    /// Bytes in the window, including all of the hour in which it begins.
    pub bytes: u64,
    /// The part of `bytes` that belongs to the last 24 hours, counted in the same way.
    pub day_bytes: u64,
}

/// What a client does with a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Activity {
    /// It writes records.
    Writes,
    /// It reads records.
    Reads,
    /// It takes the jobs of a queue.
    Works,
    /// It does something that this release does not know.
    Uses,
}

/// A consumer group that reads a topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ReaderGroup {
    /// Name of the topic.
    pub topic: String,
    /// Name of the group.
    pub group: String,
    /// Number of unread records; `None` while it is unknown.
    pub lag: Option<u64>,
}

/// Result of [`Admin::list_topic_use`](crate::Admin::list_topic_use).
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct TopicUses {
    /// Sorted by name, without internal topics.
    pub topics: Vec<TopicUse>,
    /// What the verdicts rest on.
    pub coverage: Coverage,
}

/// Whether anybody has used a topic within a window.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct TopicUse {
    /// Name of the topic.
    pub topic: String,
    /// The answer.
    pub verdict: Verdict,
    /// Time of the latest use in the window, if one is known.
    pub last_ms: Option<i64>,
    /// [`Coverage::known_since_ms`], or the later time at which the topic was created, restored or undeleted.
    pub known_since_ms: i64,
}

/// Whether a topic was used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Verdict {
    /// A client has used it.
    Used,
    /// No client has used it, and all of the window is known.
    Unused,
    /// No use is known, but neither are the figures of some broker or of some part of the window.
    Unknown,
}

/// Result of [`Admin::sum_space_usage`](crate::Admin::sum_space_usage).
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct SpaceUsage {
    /// Sorted by name.
    pub spaces: Vec<SpaceTraffic>,
    /// What the sums may lack.
    pub coverage: Coverage,
}

/// The bytes of one space. A topic counts for the space that has its name now, also after it was deleted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct SpaceTraffic {
    /// Name of the space; `None` for the topics outside all spaces.
    pub space: Option<String>,
    /// Bytes that clients have written in the window, including all of the hour in which it begins.
    pub in_bytes: u64,
    /// Bytes that clients have read, counted in the same way.
    pub out_bytes: u64,
    /// Bytes that all replicas have on disks now; `None` if a broker has not answered.
    pub disk_bytes: Option<u64>,
    /// Bytes in the archive now; `None` if a broker has not answered.
    pub archive_bytes: Option<u64>,
    /// Sorted by principal.
    pub users: Vec<UserTraffic>,
}

/// One user's part of the bytes of a space.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct UserTraffic {
    /// As in [`TopicClient::principal`].
    pub principal: String,
    /// Bytes that it has written.
    pub in_bytes: u64,
    /// Bytes that it has read.
    pub out_bytes: u64,
}

/// Result of [`Admin::list_connections`](crate::Admin::list_connections).
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Connections {
    /// Sorted by principal, client id, broker and age. Each broker lists at most 10,000.
    pub connections: Vec<Connection>,
    /// Whether the list has only the caller's own connections, because it may not see others.
    pub is_only_own: bool,
    /// As in [`Coverage`].
    pub silent_brokers: Vec<i32>,
    /// As in [`Coverage`].
    pub old_brokers: Vec<i32>,
    /// As in [`Coverage`].
    pub doubts: Vec<String>,
}

/// An open connection that has sent a request. If several users share it through a proxy, it names the latest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Connection {
    /// Id of the broker.
    pub broker: i32,
    /// Who the client is, such as `User:billing`.
    pub principal: String,
    /// How the client has proved that, such as `password` or `certificate`.
    pub login: String,
    /// The id that the client has chosen; empty if it has sent none.
    pub client_id: String,
    /// The library and its version, as the client names them.
    pub software: Option<String>,
    /// `grpc`, `kafka`, or `http` for a connection that a broker holds for a user of the HTTP port.
    pub protocol: String,
    /// The client's address and port; `None` on the local socket.
    pub address: Option<String>,
    /// Whether the connection is encrypted.
    pub is_tls: bool,
    /// When the broker has accepted it.
    pub opened_at_ms: i64,
    /// Whether this Kafka producer has lately had all its five requests waiting for parcels nearly all the time.
    #[serde(skip)]
    pub is_held_up_by_parcels: bool,
}

impl Activity {
    /// Returns the word that JSON has.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Writes => "writes",
            Self::Reads => "reads",
            Self::Works => "works",
            Self::Uses => "uses",
        }
    }
}

impl Coverage {
    pub(super) fn from_pb(coverage: Option<pb::UsageCoverage>) -> Self {
        let pb::UsageCoverage { from_ms, to_ms, known_since_ms, silent_broker_ids, old_broker_ids, doubts } =
            coverage.unwrap_or_default();
        Self { from_ms, to_ms, known_since_ms, silent_brokers: silent_broker_ids, old_brokers: old_broker_ids, doubts }
    }
}

impl TopicClients {
    pub(super) fn from_pb(answer: pb::ListTopicClientsResponse) -> Self {
        let client = |client: pb::TopicClient| TopicClient {
            activity: match client.activity() {
                pb::ClientActivity::Writes => Activity::Writes,
                pb::ClientActivity::Reads => Activity::Reads,
                pb::ClientActivity::Works => Activity::Works,
                pb::ClientActivity::Unspecified => Activity::Uses,
            },
            topic: client.topic,
            principal: client.principal,
            client_id: client.client_id,
            queue: if_not_empty(client.queue),
            last_ms: client.last_ms,
            bytes: client.bytes,
            day_bytes: client.day_bytes,
        };
        let group = |pb::TopicReaderGroup { topic, group, lag }| ReaderGroup { topic, group, lag };
        Self {
            clients: answer.clients.into_iter().map(client).collect(),
            groups: answer.groups.into_iter().map(group).collect(),
            coverage: Coverage::from_pb(answer.coverage),
        }
    }
}

impl TopicUses {
    pub(super) fn from_pb(answer: pb::ListTopicUseResponse) -> Self {
        let topic = |topic: pb::TopicUse| TopicUse {
            verdict: match topic.verdict() {
                pb::TopicUseVerdict::Used => Verdict::Used,
                pb::TopicUseVerdict::Unused => Verdict::Unused,
                pb::TopicUseVerdict::Unknown => Verdict::Unknown,
            },
            topic: topic.topic,
            last_ms: if_ever(topic.last_ms),
            known_since_ms: topic.known_since_ms,
        };
        Self { topics: answer.topics.into_iter().map(topic).collect(), coverage: Coverage::from_pb(answer.coverage) }
    }
}

impl SpaceUsage {
    pub(super) fn from_pb(answer: pb::SumSpaceUsageResponse) -> Self {
        let user = |pb::UserTraffic { principal, in_bytes, out_bytes }| UserTraffic { principal, in_bytes, out_bytes };
        let space = |space: pb::SpaceTraffic| SpaceTraffic {
            space: if_not_empty(space.space),
            in_bytes: space.in_bytes,
            out_bytes: space.out_bytes,
            disk_bytes: space.disk_bytes,
            archive_bytes: space.archive_bytes,
            users: space.users.into_iter().map(user).collect(),
        };
        Self { spaces: answer.spaces.into_iter().map(space).collect(), coverage: Coverage::from_pb(answer.coverage) }
    }
}

impl Connections {
    pub(super) fn from_pb(answer: pb::ListConnectionsResponse) -> Self {
        let connection = |connection: pb::ClientConnection| Connection {
            broker: connection.broker_id,
            principal: connection.principal,
            login: connection.login,
            client_id: connection.client_id,
            software: if_not_empty(connection.software),
            protocol: connection.protocol,
            address: if_not_empty(connection.address),
            is_tls: connection.is_tls,
            opened_at_ms: connection.opened_at_ms,
            is_held_up_by_parcels: connection.held_up_by_parcels_at_ms > 0,
        };
        let Coverage { silent_brokers, old_brokers, doubts, .. } = Coverage::from_pb(answer.coverage);
        let connections = answer.connections.into_iter().map(connection).collect();
        Self { connections, is_only_own: answer.is_only_own, silent_brokers, old_brokers, doubts }
    }
}
