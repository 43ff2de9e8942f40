//! The table of all configuration keys.

use std::fmt;

use flowstone_coordination::config::units::{parse_bytes, parse_duration};

use super::kafka_addresses::{listened, shown as shown_addresses, told};
use super::settings::Config;
use super::values::{
    address, addresses, advertised, assignor, broker_id, choice, decompressed_size, log_format, log_level, parsed,
    path, positive, positive_duration, positive32, shown, shown_choice, shown_duration, shown_format, shown_list,
    shown_path, size, size_u32, size_u64, size_usize, size32, size64, text, window,
};

/// A configuration key of the broker, with its default and description. The reference in `docs/configuration.md` is
/// generated from [`KEYS`].
pub struct Key {
    /// Full name of the key, as `section.key`.
    pub name: &'static str,
    /// Default value, in the form that the configuration accepts.
    pub default: &'static str,
    /// Description of the key for the reference.
    pub doc: &'static str,
    pub(super) set: fn(&mut Config, &str) -> Result<(), String>,
    pub(super) show: fn(&Config) -> String,
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Key").field("name", &self.name).field("default", &self.default).finish_non_exhaustive()
    }
}

/// Creates a row of [`KEYS`] for one field, with its parser and formatter.
macro_rules! key {
    ($name:literal, $default:literal, $($field:ident).+, $read:expr, $show:expr, $doc:literal) => {
        Key {
            name: $name,
            default: $default,
            doc: $doc,
            set: |config, text| {
                config.$($field).+ = $read(text)?;
                Ok(())
            },
            show: |config| $show(&config.$($field).+),
        }
    };
}

/// Keys that release 0.1.0 does not have. `flowstone config explain -o name` lists them only if they are set, because
/// scripts may compare its output with that of this release.
pub const NEW_KEYS: &[&str] = &[
    "listen.kafka",
    "advertise.kafka",
    "kafka.auto_create_topics",
    "cluster.dense_offsets",
    "group.initial_delay",
    "limits.kafka_connections",
    "limits.kafka_connections_per_address",
];

/// All configuration keys, except for those of section `[topic]`. The name of such a key is `topic.` and the name of a
/// topic setting.
pub const KEYS: &[Key] = &[
    key!("node.id", "1", node.id, broker_id, shown, "This broker's number, unique in the cluster and never changed."),
    key!("node.data_dir", "data", node.data_dir, path, shown_path, "Folder of everything that the broker keeps."),
    key!("node.rack", "", node.rack, text, shown, "Failure domain of this broker."),
    key!("listen.client", "127.0.0.1:7070", listen.client, address, shown, "Where clients connect (gRPC)."),
    key!("listen.peer", "127.0.0.1:7071", listen.peer, address, shown, "Where other brokers connect (gRPC)."),
    key!("listen.admin", "127.0.0.1:7072", listen.admin, address, shown, "`/livez`, `/readyz`, `/metrics` (HTTP)."),
    key!(
        "listen.kafka",
        "[]",
        kafka.listen,
        listened,
        shown_addresses,
        "Where Kafka clients connect; several as `name=host:port,name=host:port`; `[]`: nowhere."
    ),
    key!("advertise.client", "", advertise.client, advertised, shown, "What clients are told, if not `listen.client`."),
    key!("advertise.peer", "", advertise.peer, advertised, shown, "What brokers are told, if not `listen.peer`."),
    key!("advertise.admin", "", advertise.admin, advertised, shown, "What others are told, if not `listen.admin`."),
    key!(
        "advertise.kafka",
        "[]",
        kafka.advertise,
        told,
        shown_addresses,
        "What Kafka clients are told, by the name of their listener, if not the address in `listen.kafka`."
    ),
    key!(
        "kafka.auto_create_topics",
        "false",
        kafka.auto_create_topics,
        parsed,
        shown,
        "Creates a topic when a Kafka client asks for one that does not exist. A mistyped name creates a topic, too."
    ),
    key!(
        "cluster.seeds",
        "[]",
        cluster.seeds,
        addresses,
        shown_list,
        "Peer addresses that form the cluster, the same list on every broker; `[]` or only this broker's own: a cluster of one."
    ),
    key!(
        "cluster.preferred_leaders",
        "true",
        cluster.preferred_leaders,
        parsed,
        shown,
        "Leaderships go back by themselves to the first replica of each partition once that has caught up."
    ),
    key!(
        "cluster.internal_partitions",
        "50",
        cluster.internal_partitions,
        positive32,
        shown,
        "Partitions of `__consumer_offsets` and `__transaction_state`, each when it is first used; fixed afterwards."
    ),
    key!(
        "cluster.dense_offsets",
        "auto",
        cluster.dense_offsets,
        choice,
        shown_choice,
        "Whether new topics begin at offset 0 and have no gaps after elections: `always`, `never`, or `auto`, which means if `listen.kafka` is set."
    ),
    key!(
        "security.insecure",
        "false",
        security.insecure,
        parsed,
        shown,
        "Allows listeners off loopback although there is no TLS and no login yet."
    ),
    key!(
        "storage.shards",
        "0",
        storage.shards,
        parsed,
        shown,
        "Threads that run partitions; 0: half of the machine's cores."
    ),
    key!("storage.flush_threads", "16", storage.flush_threads, positive, shown, "Flushes that run side by side."),
    key!("storage.read_threads", "4", storage.read_threads, positive, shown, "Reads from disk that run side by side."),
    key!(
        "storage.free_bytes_min",
        "16 MiB",
        storage.free_bytes_min,
        parse_bytes,
        size_u64,
        "Free bytes on the data directory's file system below which producing is refused until there is room."
    ),
    key!(
        "storage.in_flight_bytes_max",
        "128 MiB",
        storage.in_flight_bytes_max,
        size,
        size_usize,
        "Bytes of clients' batches received and not yet answered; producers wait above it."
    ),
    key!("limits.connections", "1024", limits.connections, positive, shown, "Client connections."),
    key!(
        "limits.connections_per_address",
        "512",
        limits.connections_per_address,
        positive,
        shown,
        "Client connections from one address."
    ),
    key!("limits.kafka_connections", "8192", kafka.connections, positive, shown, "Connections of Kafka clients."),
    key!(
        "limits.kafka_connections_per_address",
        "4096",
        kafka.connections_per_address,
        positive,
        shown,
        "Connections of Kafka clients from one IP address. Each client has several."
    ),
    key!(
        "limits.streams_per_connection",
        "256",
        limits.streams_per_connection,
        positive32,
        shown,
        "Open calls of one connection."
    ),
    key!(
        "limits.request_bytes",
        "16 MiB",
        limits.request_bytes,
        size,
        size_usize,
        "Largest message of `Produce`; a topic's `max.message.bytes` stays 1 KiB below."
    ),
    key!(
        "limits.admin_request_bytes",
        "1 MiB",
        limits.admin_request_bytes,
        size,
        size_usize,
        "Largest message of any other call than `Produce`."
    ),
    key!(
        "limits.receiving_bytes",
        "256 MiB",
        limits.receiving_bytes,
        size,
        size_usize,
        "Bytes of all clients' messages above 64 KiB that are being received or wait to be taken; clients wait above it. At least twice `limits.request_bytes`."
    ),
    key!(
        "limits.message_timeout",
        "30s",
        limits.message_timeout,
        positive_duration,
        shown_duration,
        "Time in which a client that has begun a message, or a call that takes a single one, must send the rest of it, or another MiB."
    ),
    key!("limits.header_bytes", "16 KiB", limits.header_bytes, size32, size_u32, "Headers of one call."),
    key!(
        "limits.handshake_timeout",
        "5s",
        limits.handshake_timeout,
        positive_duration,
        shown_duration,
        "Time in which a connection must have begun to speak HTTP/2, and one to the admin listener must have sent its request."
    ),
    key!(
        "limits.idle_timeout",
        "10m",
        limits.idle_timeout,
        positive_duration,
        shown_duration,
        "Time after which a connection without an open call is closed."
    ),
    key!(
        "limits.connection_age",
        "1d",
        limits.connection_age,
        positive_duration,
        shown_duration,
        "Age at which a connection is asked to go; its open calls go on, new ones take another."
    ),
    key!(
        "limits.keepalive_interval",
        "20s",
        limits.keepalive_interval,
        positive_duration,
        shown_duration,
        "Silence after which a connection is pinged."
    ),
    key!(
        "limits.keepalive_timeout",
        "20s",
        limits.keepalive_timeout,
        positive_duration,
        shown_duration,
        "Time to answer that ping."
    ),
    key!(
        "limits.stream_window_bytes",
        "4 MiB",
        limits.stream_window_bytes,
        window,
        size_u32,
        "HTTP/2 window of one call: bytes that a client may send ahead. At most a quarter of `limits.connection_window_bytes` is used, where that is set."
    ),
    key!(
        "limits.connection_window_bytes",
        "8 MiB",
        limits.connection_window_bytes,
        window,
        size_u32,
        "HTTP/2 window of one connection. Where it is not set, at least four times `limits.stream_window_bytes` is used."
    ),
    key!(
        "limits.pending_reset_streams",
        "64",
        limits.pending_reset_streams,
        positive,
        shown,
        "Calls of one connection that the client may have cancelled before the broker began them; a connection with more is closed."
    ),
    key!(
        "limits.fetch_response_bytes",
        "256 KiB",
        limits.fetch_response_bytes,
        size,
        size_usize,
        "Aim for one fetch response; a larger batch goes alone."
    ),
    key!(
        "limits.fetch_partitions",
        "10000",
        limits.fetch_partitions,
        positive,
        shown,
        "Partitions of one fetch stream."
    ),
    key!(
        "limits.queries_per_request",
        "10000",
        limits.queries_per_request,
        positive,
        shown,
        "Partitions of one ListOffsets call, names of one Metadata call."
    ),
    key!(
        "limits.decompressed_bytes",
        "64 MiB",
        limits.decompressed_bytes,
        decompressed_size,
        size_usize,
        "Bytes that one batch may decompress to: at most 128 MiB."
    ),
    key!("limits.records_per_batch", "1000000", limits.records_per_batch, positive32, shown, "Records of one batch."),
    key!("limits.topics", "10000", limits.topics, positive, shown, "Topics of the cluster."),
    key!(
        "limits.partitions_per_topic",
        "10000",
        limits.partitions_per_topic,
        positive32,
        shown,
        "Partitions of one topic."
    ),
    key!("limits.partitions", "20000", limits.partitions, positive, shown, "Partitions of the cluster."),
    key!(
        "limits.metrics_partitions",
        "1000",
        limits.metrics_partitions,
        parsed,
        shown,
        "Partitions with series of their own in `/metrics`; the rest only count in the totals."
    ),
    key!(
        "limits.open_files",
        "1048576",
        limits.open_files,
        parsed,
        shown,
        "Open files asked of the system at start (as many as its hard limit gives)."
    ),
    key!(
        "limits.broker_session_timeout",
        "6s",
        limits.broker_session_timeout,
        positive_duration,
        shown_duration,
        "Silence after which the controller takes a broker for dead: it is given nothing new until it is back. Leaderships move long before, by themselves."
    ),
    key!(
        "limits.pull_bytes_per_second",
        "64 MiB",
        limits.pull_bytes_per_second,
        size64,
        size_u64,
        "Bytes per second that this broker pulls from others for replicas that are new, far behind or damaged, so that serving goes on."
    ),
    key!(
        "limits.pulls_served",
        "16",
        limits.pulls_served,
        positive,
        shown,
        "Pulls of other brokers that this one serves side by side; more wait."
    ),
    key!(
        "limits.scrub_bytes_per_second",
        "4 MiB",
        limits.scrub_bytes_per_second,
        parse_bytes,
        size_u64,
        "Bytes per second of old segments that are read again in the background to find rot; 0: none."
    ),
    key!(
        "limits.compaction_bytes_per_second",
        "64 MiB",
        limits.compaction_bytes_per_second,
        parse_bytes,
        size_u64,
        "Bytes per second that the compaction of topics with `cleanup.policy=compact` reads and writes; 0: nothing is compacted."
    ),
    key!(
        "limits.compaction_memory",
        "64 MiB",
        limits.compaction_memory,
        size64,
        size_u64,
        "Memory for the keys that compaction looks at in one pass, some 30 bytes each; with less, a pass cleans less."
    ),
    key!(
        "group.session_timeout",
        "10s",
        group.session_timeout,
        positive_duration,
        shown_duration,
        "Silence after which a member of a consumer group is removed, where it does not say."
    ),
    key!(
        "group.session_timeout_min",
        "1s",
        group.session_timeout_min,
        positive_duration,
        shown_duration,
        "The shortest session timeout that a member may ask for."
    ),
    key!(
        "group.session_timeout_max",
        "30m",
        group.session_timeout_max,
        positive_duration,
        shown_duration,
        "The longest session timeout that a member may ask for."
    ),
    key!(
        "group.heartbeat_interval",
        "3s",
        group.heartbeat_interval,
        positive_duration,
        shown_duration,
        "How often members are told to send a heartbeat; never more seldom than a third of their session timeout."
    ),
    key!(
        "group.rebalance_timeout",
        "1m",
        group.rebalance_timeout,
        positive_duration,
        shown_duration,
        "Time in which a member gives partitions up that it was asked for, where it does not say; past it, it is removed."
    ),
    key!(
        "group.initial_delay",
        "3s",
        group.initial_delay,
        parse_duration,
        shown_duration,
        "How long an empty group of Kafka clients waits for more members after its first one has joined."
    ),
    key!(
        "group.assignor",
        "cooperative",
        group.assignor,
        assignor,
        shown,
        "Assignor of groups whose members name none: `range`, `roundrobin`, `sticky` or `cooperative`."
    ),
    key!("group.members", "10000", group.members, positive, shown, "Members of one consumer group."),
    key!(
        "group.groups_per_partition",
        "10000",
        group.groups_per_partition,
        positive,
        shown,
        "Consumer groups of one partition of `__consumer_offsets`."
    ),
    key!(
        "group.offsets",
        "100000",
        group.offsets,
        positive,
        shown,
        "Committed offsets of one consumer group, those in open transactions included."
    ),
    key!(
        "group.offsets_retention",
        "7d",
        group.offsets_retention,
        positive_duration,
        shown_duration,
        "How long a consumer group without members keeps its committed offsets."
    ),
    key!(
        "transaction.max_timeout",
        "15m",
        transaction.max_timeout,
        positive_duration,
        shown_duration,
        "The longest timeout that a transactional producer may ask for."
    ),
    key!(
        "transaction.id_expiration",
        "7d",
        transaction.id_expiration,
        positive_duration,
        shown_duration,
        "A transactional id without an open transaction is forgotten after this long without use."
    ),
    key!(
        "transaction.ids_per_partition",
        "100000",
        transaction.ids_per_partition,
        positive,
        shown,
        "Transactional ids of one partition of `__transaction_state`."
    ),
    key!(
        "producer.id.expiration.ms",
        "1d",
        producer.id_expiration,
        positive_duration,
        shown_duration,
        "What a partition remembers of an idempotent producer is forgotten after this long without a write of it; a producer that goes on later is told `PRODUCER_EXPIRED`."
    ),
    key!(
        "log.level",
        "info",
        log.level,
        log_level,
        shown,
        "The broker's own messages: `error`, `warn`, `info`, `debug`, `trace`, or per module as in `info,flowstone_broker=debug`. The cluster's `log.level` goes before it, where that is set."
    ),
    key!(
        "log.format",
        "auto",
        log.format,
        log_format,
        shown_format,
        "`text`, `json`, or `auto`: text on a terminal, else JSON."
    ),
];
