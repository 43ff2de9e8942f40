//! The broker's configuration, with one type for each section.
//!
//! The `Default` of a section has only zeros and empty values. The real defaults are in the table of keys, so [`Config`]
//! itself has no `Default`.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use flowstone_coordination::config::topic::TopicOverrides;
use flowstone_protocol::BrokerId;

use super::archive::ArchiveConfig;
use super::http::HttpConfig;
use super::machine::Machine;
use super::origin::Origin;
use super::parcels::ParcelsConfig;

/// Configuration of a broker. [`Config::load`] and [`Config::dev`] create it. A program that embeds a broker may then
/// change the fields. The broker checks them again when it starts.
#[derive(Clone, Debug, PartialEq)]
pub struct Config {
    /// Section `[node]`: identity and data directory of this broker.
    pub node: NodeConfig,
    /// Section `[listen]`: addresses on which the broker listens.
    pub listen: Addresses,
    /// Key `listen.local`: the Unix socket for administrators on this machine.
    pub local_socket: LocalSocket,
    /// Section `[advertise]`: addresses at which clients and other brokers reach this broker. If an address is empty,
    /// the corresponding address in `listen` is used.
    pub advertise: Addresses,
    /// Settings for Kafka clients: section `[kafka]`, plus related keys such as `listen.kafka`.
    pub kafka: KafkaConfig,
    /// Settings of the HTTP API and the console: section `[http]`, plus related keys such as `listen.http`.
    pub http: HttpConfig,
    /// Settings of the history that the console's charts show.
    pub history: HistoryConfig,
    /// Section `[archive]`, plus related limits: where backups and old records go.
    pub archive: ArchiveConfig,
    /// Section `[parcels]`, plus its limit: the bucket through which batches reach other racks.
    pub parcels: ParcelsConfig,
    /// Settings of the indexes of topics with `flowstone.key.index=true`.
    pub key_index: KeyIndexConfig,
    /// Settings that all queues share.
    pub queues: QueuesConfig,
    /// Section `[cluster]`: settings that concern the whole cluster.
    pub cluster: ClusterConfig,
    /// Settings of upgrades.
    pub upgrade: UpgradeConfig,
    /// Settings of deleted topics and queues.
    pub undelete: UndeleteConfig,
    /// Section `[security]`: who may reach the broker.
    pub security: SecurityConfig,
    /// Section `[tls]`: certificates, and which connections must use them.
    pub tls: TlsConfig,
    /// Section `[oidc]`: the identity provider whose tokens the broker accepts.
    pub oidc: OidcConfig,
    /// Section `[storage]`: disks and the threads that use them.
    pub storage: StorageConfig,
    /// Section `[limits]`: limits for clients, the cluster and background work.
    pub limits: LimitsConfig,
    /// Section `[group]`: consumer groups.
    pub group: GroupConfig,
    /// Section `[transaction]`: transactions.
    pub transaction: TransactionConfig,
    /// Section `[producer]`: idempotent producers.
    pub producer: ProducerConfig,
    /// Section `[topic]`: cluster-wide defaults for topic settings. They take effect only if this broker creates a new
    /// cluster. Maps each setting's Kafka name, such as `retention.ms`, to its value in canonical form.
    pub topic: TopicOverrides,
    /// Section `[log]`: the broker's log messages.
    pub log: LogConfig,
    /// Keys whose value is not the default, with the source of the value.
    pub(super) origins: Vec<(String, Origin)>,
    /// The machine that the limits on connections follow if they are `auto`.
    pub(super) machine: Machine,
}

/// Section `[node]` of the configuration: identity, data directory and threads of a broker.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct NodeConfig {
    /// Id of the broker, unique in the cluster.
    pub id: BrokerId,
    /// Data directory of the broker.
    pub data_dir: PathBuf,
    /// Rack or other failure domain of the broker; may be empty.
    pub rack: String,
    /// Number of threads that serve connections; 0 stands for half of the machine's cores. The broker does not create
    /// its runtime, so the program that starts it must apply this number.
    pub socket_threads: usize,
}

/// Sections `[listen]` and `[advertise]` of the configuration. Addresses have the form `host:port`, with IPv6 addresses
/// in brackets.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Addresses {
    /// Address of the gRPC server for clients.
    pub client: String,
    /// Address of the gRPC server for other brokers.
    pub peer: String,
    /// Address of the HTTP server for probes and metrics.
    pub admin: String,
}

/// Settings for clients that speak Kafka's protocol.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct KafkaConfig {
    /// Addresses on which the broker accepts Kafka clients. An empty list disables the Kafka protocol.
    pub listen: Vec<KafkaAddress>,
    /// Address that each listener advertises to clients. A listener with no entry here advertises the address it
    /// listens on.
    pub advertise: Vec<KafkaAddress>,
    /// Whether a missing topic is created automatically when a Kafka client requests its metadata.
    pub auto_create_topics: bool,
    /// Maximum number of connections from Kafka clients; 0 stands for `auto`.
    pub connections: usize,
    /// Maximum number of connections from one IP address; 0 stands for `auto`.
    pub connections_per_address: usize,
    /// Maximum number of fetch sessions; 0 turns them off.
    pub fetch_sessions: usize,
    /// Maximum number of partitions in all fetch sessions together.
    pub fetch_session_partitions: usize,
}

/// Name and address of a listener for Kafka's protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KafkaAddress {
    /// Name of the listener, unique on the broker.
    pub name: String,
    /// The address, as `host:port`.
    pub address: String,
}

impl KafkaAddress {
    /// Name given to a listener that is configured without one.
    pub const DEFAULT_NAME: &str = "default";
}

impl fmt::Display for KafkaAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.name == Self::DEFAULT_NAME {
            f.write_str(&self.address)
        } else {
            write!(f, "{}={}", self.name, self.address)
        }
    }
}

/// Settings of the history that the console's charts show.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct HistoryConfig {
    /// Key `limits.history_bytes`: memory for the history, in bytes; 0 turns it off.
    pub bytes: usize,
}

/// Settings of deleted topics and queues.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct UndeleteConfig {
    /// Key `cluster.undelete_window`: the default of the setting `undelete.window` in a cluster that this broker forms.
    pub window: Duration,
}

/// Settings of upgrades.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct UpgradeConfig {
    /// Key `cluster.upgrade_wait`: how long all brokers run a new release before the feature level rises.
    pub wait: Duration,
}

/// Settings of the key indexes.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct KeyIndexConfig {
    /// Key `limits.key_index_bytes`: memory for the newest entries of all indexes, in bytes.
    pub bytes: usize,
    /// Key `limits.key_cache_bytes`: memory for what reads by key have found in the log, in bytes.
    pub cache_bytes: usize,
}

/// Settings that all queues of a broker share.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct QueuesConfig {
    /// Key `limits.queue_cache_bytes`: memory for the records that queues have read, in bytes.
    pub cache_bytes: usize,
    /// Key `limits.queue_open_bytes`: memory for the state of the queues' open jobs, in bytes.
    pub open_bytes: usize,
}

/// Section `[cluster]` of the configuration.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ClusterConfig {
    /// Peer addresses (`host:port`) of the brokers that form the cluster. An empty list, or a list with only this
    /// broker's address, means a cluster with one broker.
    pub seeds: Vec<String>,
    /// Whether the leadership of a partition automatically returns to its preferred replica.
    pub preferred_leaders: bool,
    /// Number of partitions of `__consumer_offsets` and of `__transaction_state`. Used only when these topics are
    /// created.
    pub internal_partitions: u32,
    /// Whether new topics have dense offsets, that is, offsets that begin at 0 and have no gaps after elections. With
    /// dense offsets, records and transaction markers use up offsets, but Raft's own entries do not. `None` means that
    /// offsets are dense only if `listen.kafka` is set.
    pub dense_offsets: Option<bool>,
}

/// Section `[security]` of the configuration.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SecurityConfig {
    /// Whether a listener may accept unencrypted connections and leave permissions unchecked, even if other machines
    /// can reach it.
    pub insecure: bool,
}

/// Location of the Unix socket for administrators on the broker's machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LocalSocket {
    /// `admin.sock` in the data directory. The broker runs without the socket if it cannot create it there.
    InDataDir,
    /// The Unix socket for administrators has this path. The broker does not start if it cannot create the socket.
    At(PathBuf),
    /// The broker opens no Unix socket for administrators.
    Off,
}

/// Section `[tls]` of the configuration. An empty path means that the key is not set.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TlsConfig {
    /// PEM file with the broker's certificate, followed by any intermediate certificates.
    pub certificate: PathBuf,
    /// PEM file with the private key of `certificate`.
    pub key: PathBuf,
    /// PEM file with the CAs that sign the certificates of brokers.
    pub ca: PathBuf,
    /// Whether clients must use TLS on the client, Kafka, HTTP and admin listeners.
    pub clients: TlsMode,
    /// Whether connections between brokers must use TLS.
    pub peers: TlsMode,
    /// PEM file with the CAs that sign client certificates. If this is not set, the broker does not ask clients for a
    /// certificate.
    pub client_ca: PathBuf,
    /// Field of a client certificate that has the user's name: `cn`, `uri`, `dns` or `dn`.
    pub principal: String,
    /// Hosts from which brokers may join the cluster, in addition to the hosts in `cluster.seeds`. Patterns such as
    /// `*.example.com` are allowed.
    pub peer_names: Vec<String>,
}

impl TlsConfig {
    /// Returns whether the broker has a certificate. Without one, all connections are plain.
    pub fn is_on(&self) -> bool {
        !self.certificate.as_os_str().is_empty()
    }
}

/// Whether a broker with a certificate also accepts plain connections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TlsMode {
    /// Plain connections are refused.
    #[default]
    Required,
    /// Plain connections are accepted too. This is for turning TLS on in a running cluster.
    Optional,
}

/// Section `[oidc]` of the configuration. An empty value means that the key is not set.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct OidcConfig {
    /// Required value of a token's claim `iss`. If it is empty, the broker accepts no tokens of an identity provider.
    pub issuer: String,
    /// Value that a token's audience claim must contain.
    pub audience: String,
    /// Name of the claim in an OIDC token that contains the audience.
    pub audience_claim: String,
    /// Location of the OIDC identity provider's public keys: an `https://` URL, or the path of a file.
    pub jwks: String,
    /// Name of the claim in an OIDC token that contains the user's name.
    pub principal: String,
    /// Name of the claim in an OIDC token that contains the user's groups.
    pub groups_claim: String,
    /// PEM file with the CAs to trust when downloading the identity provider's keys from the URL `oidc.jwks`. If this
    /// is not set, the system's CAs are used.
    pub ca: PathBuf,
}

/// Section `[storage]` of the configuration.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct StorageConfig {
    /// Number of threads that run replicas; 0 stands for half of the machine's cores.
    pub shards: usize,
    /// Whether threads look for more work for a moment after a small write, instead of sleeping at once.
    pub busy_poll: bool,
    /// Maximum size of the journal, through which small flushes of many logs share one; 0 turns it off.
    pub journal_bytes: u64,
    /// Folder for the journal, on another disk; empty if the journal is in the data directory.
    pub journal_dir: PathBuf,
    /// Name of a lost journal without which the broker may start; empty if there is none.
    pub abandon_journal: String,
    /// Number of threads that flush logs to disk.
    pub flush_threads: usize,
    /// Number of threads that read data which is not in the page cache.
    pub read_threads: usize,
    /// Whether old records are read past the page cache while small flushes are frequent.
    pub direct_reads: bool,
    /// Minimum free disk space of the data directory's file system, in bytes. Below it, produce requests are refused.
    pub free_bytes_min: u64,
    /// Maximum total size of the produced batches that await acknowledgement. At the limit, producers have to wait.
    pub in_flight_bytes_max: usize,
    /// Replaces the intervals at which the shards apply retention and look for logs to compact. No key sets it: it is for
    /// tests that wait for one of these.
    #[doc(hidden)]
    pub upkeep_every: Option<Duration>,
}

/// Section `[limits]` of the configuration.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LimitsConfig {
    /// Maximum number of client connections; 0 stands for `auto`. [`Config::connection_limits`] has the result.
    pub connections: usize,
    /// Maximum number of client connections from one IP address; 0 stands for `auto`.
    pub connections_per_address: usize,
    /// Maximum number of calls that are open at the same time on one connection.
    pub streams_per_connection: u32,
    /// Maximum size of a `Produce` message, in bytes.
    pub request_bytes: usize,
    /// Maximum size of a message of any call except `Produce`, in bytes.
    pub admin_request_bytes: usize,
    /// Maximum total size of incoming messages, in bytes, across all clients. A message counts while the broker
    /// receives it and while it waits to be handled.
    pub receiving_bytes: usize,
    /// Maximum time that a client may take to send a message. For a large message, the time starts again after each
    /// MiB.
    pub message_timeout: Duration,
    /// Maximum size of the headers of one call, without its token, in bytes.
    pub header_bytes: u32,
    /// Maximum time from accepting a connection until its HTTP/2 preface arrives.
    pub handshake_timeout: Duration,
    /// Time after which a connection without open calls is closed.
    pub idle_timeout: Duration,
    /// Age at which the broker asks a client to close its connection. Calls in progress may finish.
    pub connection_age: Duration,
    /// Time without received data after which the broker sends an HTTP/2 ping on a connection.
    pub keepalive_interval: Duration,
    /// Maximum time that a client may take to answer an HTTP/2 ping. After it, the connection is closed.
    pub keepalive_timeout: Duration,
    /// HTTP/2 flow control window of one call, in bytes. Capped at a quarter of `connection_window_bytes`.
    pub stream_window_bytes: u32,
    /// HTTP/2 flow control window of one connection, in bytes.
    pub connection_window_bytes: u32,
    /// Per-connection limit on calls that the client has cancelled before the broker started to handle them. The broker
    /// closes a connection that exceeds this limit.
    pub pending_reset_streams: usize,
    /// Target size of a `Fetch` response, in bytes. A single larger batch is still sent as a whole.
    pub fetch_response_bytes: usize,
    /// Maximum number of partitions on one `Fetch` stream.
    pub fetch_partitions: usize,
    /// Maximum number of queries in one `ListOffsets` call, and of topic names in one `Metadata` call.
    pub queries_per_request: usize,
    /// Maximum decompressed size of a batch, in bytes.
    pub decompressed_bytes: usize,
    /// Maximum number of records in a batch.
    pub records_per_batch: u32,
    /// Maximum number of versions in the schema registry.
    pub schemas: usize,
    /// Maximum size of all schemas in the schema registry, in bytes.
    pub schema_bytes: usize,
    /// Maximum number of topics in the cluster.
    pub topics: usize,
    /// Maximum number of partitions of a topic.
    pub partitions_per_topic: u32,
    /// Maximum number of partitions in the cluster.
    pub partitions: usize,
    /// Maximum number of partitions that `/metrics` reports individually. Totals still cover all partitions.
    pub metrics_partitions: usize,
    /// Number of open files that the broker requests from the operating system when it starts.
    pub open_files: u64,
    /// Time without heartbeats after which the controller considers a broker dead.
    pub broker_session_timeout: Duration,
    /// Maximum rate of the snapshot transfers that this broker receives from other brokers, in bytes per second. Such
    /// transfers copy the logs of replicas that are new, far behind or damaged.
    pub pull_bytes_per_second: u64,
    /// Maximum number of snapshot transfers that this broker serves to others at the same time.
    pub pulls_served: usize,
    /// Rate at which the broker reads old log segments in the background to detect corrupted data, in bytes per second.
    /// 0 turns this check off.
    pub scrub_bytes_per_second: u64,
    /// Interval at which each whole replica is scanned for corrupted data, and compared with the other replicas.
    pub scrub_interval: Duration,
    /// Maximum rate at which compaction reads and writes, in bytes per second; 0 turns compaction off.
    pub compaction_bytes_per_second: u64,
    /// Maximum memory in which log compaction keeps track of record keys, in bytes. Concurrent compactions share it.
    pub compaction_memory: u64,
}

/// Section `[group]` of the configuration: consumer groups.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct GroupConfig {
    /// Session timeout of members that do not request one.
    pub session_timeout: Duration,
    /// Minimum session timeout that a member may request.
    pub session_timeout_min: Duration,
    /// Maximum session timeout that a member may request.
    pub session_timeout_max: Duration,
    /// Interval at which members of a group have to send heartbeats.
    pub heartbeat_interval: Duration,
    /// Time that a member may take to give up partitions, if the member does not request a rebalance timeout.
    pub rebalance_timeout: Duration,
    /// Time that an empty group waits for more members after the first one joins. Applies only to Kafka's classic group
    /// protocol.
    pub initial_delay: Duration,
    /// Name of the assignor for groups whose members do not request one.
    pub assignor: String,
    /// Maximum number of members of a group.
    pub members: usize,
    /// Maximum number of groups in one partition of `__consumer_offsets`.
    pub groups_per_partition: usize,
    /// Maximum number of committed offsets of a group.
    pub offsets: usize,
    /// Time for which a group without members keeps its committed offsets.
    pub offsets_retention: Duration,
}

/// Section `[transaction]` of the configuration.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TransactionConfig {
    /// Maximum transaction timeout that a producer may request.
    pub max_timeout: Duration,
    /// Time after which a transactional id is removed if no producer uses it.
    pub id_expiration: Duration,
    /// Maximum number of transactional ids in one partition of `__transaction_state`.
    pub ids_per_partition: usize,
}

/// Section `[producer]` of the configuration.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ProducerConfig {
    /// Time after which a partition forgets an idempotent producer that has stopped writing.
    pub id_expiration: Duration,
}

/// Section `[log]` of the configuration: the broker's log messages.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LogConfig {
    /// Log level, such as `info`, optionally with levels for single modules, as in `info,flowstone_broker=debug`.
    pub level: String,
    /// Format of the log messages.
    pub format: LogFormat,
}

/// Format of the broker's log messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogFormat {
    /// Text if stderr is a terminal, otherwise JSON.
    #[default]
    Auto,
    /// Human-readable text.
    Text,
    /// One JSON object per line.
    Json,
}
