//! Lists all keys of the broker's configuration, with their defaults and descriptions.

use std::fmt;

use flowstone_coordination::config::units::{parse_bytes, parse_duration};

use super::archive::{archive_url, credentials, endpoint};
use super::http::{http_addresses, list, origins, registry_url, scopes};
use super::kafka_addresses::{listened, shown as shown_addresses, told};
use super::parcels::parcels_url;
use super::settings::Config;
use super::values::{
    address, addresses, advertised, assignor, broker_id, certificate_field, choice, connections, decompressed_size,
    host_patterns, journal_size, local_socket, log_format, log_level, optional_path, parsed, path, positive,
    positive_duration, positive32, shown, shown_choice, shown_connections, shown_duration, shown_format, shown_list,
    shown_path, shown_socket, shown_tls_mode, size, size_or_zero, size_u32, size_u64, size_usize, size32, size64, text,
    threads, tls_mode, url_or_path, window,
};

const FIRST_VERSION: &str = "0.1.0";

/// A configuration key of the broker, with its default and description. The reference in `docs/reference/configuration.md` is
/// generated from [`KEYS`].
pub struct Key {
    /// Full name of the key, as `section.key`.
    pub name: &'static str,
    /// Default value, in the form that the configuration accepts.
    pub default: &'static str,
    /// Description of the key, as shown in the configuration reference `docs/reference/configuration.md`.
    pub doc: &'static str,
    /// Version that added the key. The release with feature level 2 has no version of its own, and counts as 0.2.0.
    since: &'static str,
    pub(super) set: fn(&mut Config, &str) -> Result<(), String>,
    pub(super) show: fn(&Config) -> String,
}

impl Key {
    /// Returns whether `flowstone config explain -o name` omits the key unless it is set. That list is for scripts, so an
    /// upgrade does not change it.
    pub fn is_new(&self) -> bool {
        self.since != FIRST_VERSION
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Key").field("name", &self.name).field("default", &self.default).finish_non_exhaustive()
    }
}

/// Creates a row of [`KEYS`]. The arguments are the key's name, the version that added it, its default, the field of
/// `Config` that stores the value, the parser, the formatter and the description. Only keys of 0.1.0 omit the version.
macro_rules! key {
    ($name:literal, $default:literal, $($rest:tt)+) => {
        key!($name, since = FIRST_VERSION, $default, $($rest)+)
    };
    ($name:literal, since = $since:expr, $default:literal, $($field:ident).+, $read:expr, $show:expr, $doc:literal) => {
        Key {
            name: $name,
            default: $default,
            doc: $doc,
            since: $since,
            set: |config, text| {
                config.$($field).+ = $read(text)?;
                Ok(())
            },
            show: |config| $show(&config.$($field).+),
        }
    };
}

/// All configuration keys of the broker, except those that set topic defaults (`topic.retention.ms`, for example, is
/// not listed).
pub const KEYS: &[Key] = &[
    key!(
        "node.id",
        "1",
        node.id,
        broker_id,
        shown,
        "Id of this broker. It is unique in the cluster and never changes."
    ),
    key!("node.data_dir", "data", node.data_dir, path, shown_path, "Directory for all data of this broker."),
    key!("node.rack", "", node.rack, text, shown, "Rack or other failure domain of this broker."),
    key!(
        "node.socket_threads",
        since = "0.5.0",
        "0",
        node.socket_threads,
        threads,
        shown,
        "Threads of `flowstone broker` that serve connections; 0: half of the machine's cores."
    ),
    key!("listen.client", "127.0.0.1:7070", listen.client, address, shown, "Where clients connect (gRPC)."),
    key!("listen.peer", "127.0.0.1:7071", listen.peer, address, shown, "Where other brokers connect (gRPC)."),
    key!("listen.admin", "127.0.0.1:7072", listen.admin, address, shown, "`/livez`, `/readyz`, `/metrics` (HTTP)."),
    key!(
        "listen.kafka",
        since = "0.2.0",
        "[]",
        kafka.listen,
        listened,
        shown_addresses,
        "Where Kafka clients connect; several as `name=host:port,name=host:port`; `[]`: nowhere."
    ),
    key!(
        "listen.http",
        since = "0.2.0",
        "[]",
        http.listen,
        http_addresses,
        shown_list,
        "Where the HTTP API and the console are served; several as `host:port,host:port`; `[]`: nowhere."
    ),
    key!(
        "listen.local",
        since = "0.2.0",
        "auto",
        local_socket,
        local_socket,
        shown_socket,
        "Path of a Unix socket whose clients are administrators without a login. `auto`: `admin.sock` in the data \
         directory, unless that path is too long for a socket; `off`: none."
    ),
    key!(
        "advertise.client",
        "",
        advertise.client,
        advertised,
        shown,
        "Address advertised to clients, if not `listen.client`."
    ),
    key!(
        "advertise.peer",
        "",
        advertise.peer,
        advertised,
        shown,
        "Address advertised to other brokers, if not `listen.peer`."
    ),
    key!(
        "advertise.admin",
        "",
        advertise.admin,
        advertised,
        shown,
        "Advertised address of the admin listener, if not `listen.admin`."
    ),
    key!(
        "advertise.kafka",
        since = "0.2.0",
        "[]",
        kafka.advertise,
        told,
        shown_addresses,
        "Addresses advertised to Kafka clients, by listener name, if not those in `listen.kafka`."
    ),
    key!(
        "advertise.http",
        since = "0.2.0",
        "[]",
        http.advertise,
        list,
        shown_list,
        "URLs by which people reach `listen.http`, with a proxy's prefix: `https://example.com/flowstone`. An OIDC \
         login returns to the first."
    ),
    key!(
        "http.trusted_proxies",
        since = "0.2.0",
        "[]",
        http.trusted_proxies,
        list,
        shown_list,
        "Addresses or networks, such as `10.0.0.0/8`, of the proxies whose `X-Forwarded-For` and \
         `X-Forwarded-Proto` count. They may connect without TLS."
    ),
    key!(
        "http.allowed_origins",
        since = "0.2.0",
        "[]",
        http.allowed_origins,
        origins,
        shown_list,
        "Other websites whose pages may call the HTTP API (CORS), such as `https://app.example.com`. Cookies and \
         client certificates do not count in their requests."
    ),
    key!(
        "http.registry",
        since = "0.3.0",
        "",
        http.registry,
        registry_url,
        shown,
        "URL of another schema registry, with which the HTTP API and the console decode and encode records instead of \
         the cluster's own."
    ),
    key!("http.registry_user", since = "0.3.0", "", http.registry_user, text, shown, "User at `http.registry`."),
    key!(
        "http.registry_password_file",
        since = "0.3.0",
        "",
        http.registry_password_file,
        optional_path,
        shown_path,
        "File with the password of `http.registry_user`. It is read for each request."
    ),
    key!(
        "http.registry_token_file",
        since = "0.3.0",
        "",
        http.registry_token_file,
        optional_path,
        shown_path,
        "File with a bearer token for `http.registry`, instead of a user. It is read for each request."
    ),
    key!(
        "http.registry_ca",
        since = "0.3.0",
        "",
        http.registry_ca,
        optional_path,
        shown_path,
        "PEM file with the CAs that are trusted for `http.registry`, instead of the system's."
    ),
    key!(
        "kafka.auto_create_topics",
        since = "0.2.0",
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
        "Peer addresses of the brokers that form the cluster, the same list on every broker. `[]` or only this \
         broker's address means a single-broker cluster."
    ),
    key!(
        "cluster.preferred_leaders",
        "true",
        cluster.preferred_leaders,
        parsed,
        shown,
        "Returns the leadership of each partition to its first replica once that replica has caught up."
    ),
    key!(
        "cluster.internal_partitions",
        "50",
        cluster.internal_partitions,
        positive32,
        shown,
        "Number of partitions of `__consumer_offsets` and `__transaction_state`. Fixed when each topic is first used."
    ),
    key!(
        "cluster.dense_offsets",
        since = "0.2.0",
        "auto",
        cluster.dense_offsets,
        choice,
        shown_choice,
        "Whether new topics begin at offset 0 and have no gaps after elections: `always`, `never`, or `auto`, which means if `listen.kafka` is set."
    ),
    key!(
        "cluster.upgrade_wait",
        since = "0.3.0",
        "1d",
        upgrade.wait,
        parse_duration,
        shown_duration,
        "How long all brokers run a new release before the feature level rises, which ends the way back. The controller's value counts."
    ),
    key!(
        "cluster.undelete_window",
        since = "0.5.0",
        "1d",
        undelete.window,
        parse_duration,
        shown_duration,
        "How long a deleted topic or queue can come back in a cluster that this broker forms, or that lacks this default when the broker ends its upgrade. Later, the cluster's setting `undelete.window` changes that."
    ),
    key!(
        "security.insecure",
        "false",
        security.insecure,
        parsed,
        shown,
        "Lets listeners on non-loopback addresses accept plain connections, and follow the cluster's \
         `security.access`. Without it, they require TLS and always enforce permissions."
    ),
    key!(
        "tls.certificate",
        since = "0.2.0",
        "",
        tls.certificate,
        optional_path,
        shown_path,
        "PEM file with this broker's certificate, followed by any intermediate certificates. Turns TLS on for all \
         listeners. Changed files are reloaded every 10 s and on SIGHUP."
    ),
    key!(
        "tls.key",
        since = "0.2.0",
        "",
        tls.key,
        optional_path,
        shown_path,
        "PEM file with the private key of `tls.certificate`."
    ),
    key!(
        "tls.ca",
        since = "0.2.0",
        "",
        tls.ca,
        optional_path,
        shown_path,
        "PEM file with the CAs that sign the certificates of brokers; two while a CA is replaced. Optional only for a \
         single broker."
    ),
    key!(
        "tls.clients",
        since = "0.2.0",
        "required",
        tls.clients,
        tls_mode,
        shown_tls_mode,
        "Whether clients must use TLS on the client, Kafka, HTTP and admin listeners, if `tls.certificate` is set: \
         `required`, or `optional` while a running cluster moves to TLS."
    ),
    key!(
        "tls.peers",
        since = "0.2.0",
        "required",
        tls.peers,
        tls_mode,
        shown_tls_mode,
        "Whether brokers must use TLS with each other, if `tls.certificate` is set: `required`, or `optional`, which \
         tries TLS first and then a plain connection."
    ),
    key!(
        "tls.client_ca",
        since = "0.2.0",
        "",
        tls.client_ca,
        optional_path,
        shown_path,
        "PEM file with the CAs that sign the certificates of clients. If it is set, a client may log in with a \
         certificate."
    ),
    key!(
        "tls.principal",
        since = "0.2.0",
        "cn",
        tls.principal,
        certificate_field,
        shown,
        "Field of a client certificate that has the user's name: `cn`, `uri`, `dns` or `dn`."
    ),
    key!(
        "tls.peer_names",
        since = "0.2.0",
        "[]",
        tls.peer_names,
        host_patterns,
        shown_list,
        "Hosts on which brokers may join with TLS, besides the hosts in `cluster.seeds`. `*.brokers.example.com` \
         allows any \
         name in place of the star, `*` every host that has a broker's certificate."
    ),
    key!(
        "oidc.issuer",
        since = "0.2.0",
        "",
        oidc.issuer,
        text,
        shown,
        "Identity provider whose tokens (JWTs) clients may log in with: the value of the claim `iss`."
    ),
    key!(
        "oidc.audience",
        since = "0.2.0",
        "",
        oidc.audience,
        text,
        shown,
        "Value that the audience claim of a token must contain."
    ),
    key!(
        "oidc.audience_claim",
        since = "0.2.0",
        "aud",
        oidc.audience_claim,
        text,
        shown,
        "Claim that must contain `oidc.audience`. For tokens without `aud`, use `client_id` or `azp`."
    ),
    key!(
        "oidc.jwks",
        since = "0.2.0",
        "",
        oidc.jwks,
        url_or_path,
        shown,
        "Public keys of the identity provider: an `https://` URL, or the path of a file."
    ),
    key!(
        "oidc.principal",
        since = "0.2.0",
        "sub",
        oidc.principal,
        text,
        shown,
        "Claim of a token that has the user's name."
    ),
    key!(
        "oidc.groups_claim",
        since = "0.2.0",
        "groups",
        oidc.groups_claim,
        text,
        shown,
        "Claim of a token that has the user's groups. A dot leads into a nested claim: `realm_access.roles`."
    ),
    key!(
        "oidc.ca",
        since = "0.2.0",
        "",
        oidc.ca,
        optional_path,
        shown_path,
        "PEM file with the CAs of the identity provider's servers, if not the system's."
    ),
    key!(
        "oidc.client_id",
        since = "0.2.0",
        "",
        http.oidc_client_id,
        text,
        shown,
        "Id of the console at the identity provider. Turns on the console's OIDC login."
    ),
    key!(
        "oidc.client_secret_file",
        since = "0.2.0",
        "",
        http.oidc_client_secret_file,
        optional_path,
        shown_path,
        "File with the secret of `oidc.client_id`, unless it is a public client. It is read at each login."
    ),
    key!(
        "oidc.scopes",
        since = "0.2.0",
        "openid profile email",
        http.oidc_scopes,
        scopes,
        shown,
        "Scopes that the console's OIDC login requests. Some providers name the user's groups only with the scope \
         `groups`."
    ),
    key!(
        "archive.url",
        since = "0.2.0",
        "",
        archive.url,
        archive_url,
        shown,
        "Where [backups and old records](../operate/backup.md) go, the same on all brokers: a directory that they share, \
         `s3://BUCKET/PREFIX`, `gs://BUCKET/PREFIX` or `az://CONTAINER/PREFIX`."
    ),
    key!(
        "archive.endpoint",
        since = "0.2.0",
        "",
        archive.endpoint,
        endpoint,
        shown,
        "URL of the bucket's server, if it is not the cloud's own."
    ),
    key!("archive.region", since = "0.2.0", "", archive.region, text, shown, "Region of an S3 bucket."),
    key!(
        "archive.virtual_hosted",
        since = "0.3.0",
        "false",
        archive.virtual_hosted,
        parsed,
        shown,
        "Reaches an S3 bucket at `BUCKET.HOST`, and not at `HOST/BUCKET`. Write `archive.endpoint` without the bucket."
    ),
    key!(
        "archive.kms_key",
        since = "0.3.0",
        "",
        archive.kms_key,
        text,
        shown,
        "Id, ARN or alias of the KMS key with which S3 encrypts new files. Without it, the bucket's default applies."
    ),
    key!(
        "archive.ca",
        since = "0.2.0",
        "",
        archive.ca,
        optional_path,
        shown_path,
        "PEM file with the CAs to trust for the bucket's server, instead of the system's."
    ),
    key!(
        "archive.credentials",
        since = "0.2.0",
        "",
        archive.credentials,
        credentials,
        shown,
        "Required for a bucket: a file with its keys, which is read again when it changes; `environment`; or \
         `platform`, the identity that the cloud gives this machine."
    ),
    key!(
        "parcels.url",
        since = "0.5.0",
        "",
        parcels.store.url,
        parcels_url,
        shown,
        "Where [parcels](../operate/parcels.md) go, the same on all brokers, written as `archive.url`. It needs a bucket \
         or a directory of its own."
    ),
    key!(
        "parcels.endpoint",
        since = "0.5.0",
        "",
        parcels.store.endpoint,
        endpoint,
        shown,
        "As `archive.endpoint`, for the bucket of parcels."
    ),
    key!(
        "parcels.region",
        since = "0.5.0",
        "",
        parcels.store.region,
        text,
        shown,
        "As `archive.region`, for the bucket of parcels."
    ),
    key!(
        "parcels.virtual_hosted",
        since = "0.5.0",
        "false",
        parcels.store.virtual_hosted,
        parsed,
        shown,
        "As `archive.virtual_hosted`, for the bucket of parcels."
    ),
    key!(
        "parcels.kms_key",
        since = "0.5.0",
        "",
        parcels.store.kms_key,
        text,
        shown,
        "As `archive.kms_key`. Parcels are encrypted anyway, and KMS charges for each one."
    ),
    key!(
        "parcels.ca",
        since = "0.5.0",
        "",
        parcels.store.ca,
        optional_path,
        shown_path,
        "As `archive.ca`, for the bucket of parcels."
    ),
    key!(
        "parcels.credentials",
        since = "0.5.0",
        "",
        parcels.store.credentials,
        credentials,
        shown,
        "As `archive.credentials`, for the bucket of parcels."
    ),
    key!(
        "storage.shards",
        "0",
        storage.shards,
        parsed,
        shown,
        "Threads that run partitions; 0: half of the machine's cores."
    ),
    key!(
        "storage.busy_poll",
        since = "0.2.0",
        "true",
        storage.busy_poll,
        parsed,
        shown,
        "After a small write, threads look for more work for up to 0.5 ms before they sleep. Lowers latency. \
         Thousands of small writes per second can then keep `storage.shards` cores busy, and one more. Has no \
         effect under a CPU quota of less than `storage.shards` plus two cores."
    ),
    key!(
        "storage.journal_bytes",
        since = "0.2.0",
        "128 MiB",
        storage.journal_bytes,
        journal_size,
        size_u64,
        "Maximum size of the journal, which lets small writes to many partitions share one flush. A larger one saves \
         more flushes with thousands of busy partitions, and makes a start after a crash longer. From 2 MiB to 4 GiB, \
         taken in eighths when needed, and at most a 32nd of the disk. 0: no journal."
    ),
    key!(
        "storage.journal_dir",
        since = "0.3.0",
        "",
        storage.journal_dir,
        optional_path,
        shown_path,
        "Existing folder on another disk for the journal, so that small writes do not wait for the data directory's \
         disk. After a crash it holds acknowledged records. Empty: the journal is in the data directory."
    ),
    key!(
        "storage.abandon_journal",
        since = "0.3.0",
        "",
        storage.abandon_journal,
        text,
        shown,
        "Lets the broker start without a journal whose disk is lost for good. The refused start prints the value, \
         which is valid for that journal only. Replicas that may lack records are then replaced or quarantined."
    ),
    key!(
        "storage.flush_threads",
        "16",
        storage.flush_threads,
        positive,
        shown,
        "Maximum number of concurrent flushes."
    ),
    key!(
        "storage.read_threads",
        "4",
        storage.read_threads,
        positive,
        shown,
        "Maximum number of concurrent disk reads."
    ),
    key!(
        "storage.direct_reads",
        since = "0.5.0",
        "true",
        storage.direct_reads,
        parsed,
        shown,
        "Beside frequent small writes, old records are read past the page cache, in pieces that delay those writes \
         less. Turn it off for spinning disks."
    ),
    key!(
        "storage.free_bytes_min",
        "16 MiB",
        storage.free_bytes_min,
        parse_bytes,
        size_u64,
        "Minimum free space on the data directory's file system. Below it, produce requests are refused."
    ),
    key!(
        "storage.in_flight_bytes_max",
        "128 MiB",
        storage.in_flight_bytes_max,
        size,
        size_usize,
        "Maximum total size of received batches that are not answered yet. Above it, producers wait."
    ),
    key!(
        "limits.connections",
        "auto",
        limits.connections,
        connections,
        shown_connections,
        "Maximum number of client connections. `auto`: by memory and open files; at least 1024 if the files allow."
    ),
    key!(
        "limits.connections_per_address",
        "auto",
        limits.connections_per_address,
        connections,
        shown_connections,
        "Maximum number of client connections from one IP address. `auto`: 63/64 of `limits.connections`, at \
         least 512."
    ),
    key!(
        "limits.kafka_connections",
        since = "0.2.0",
        "auto",
        kafka.connections,
        connections,
        shown_connections,
        "Maximum number of connections from Kafka clients. `auto`: by memory and open files; at least 8192 \
         if the files allow."
    ),
    key!(
        "limits.kafka_connections_per_address",
        since = "0.2.0",
        "auto",
        kafka.connections_per_address,
        connections,
        shown_connections,
        "Connections of Kafka clients from one IP address. Each client has several. `auto`: 63/64 of \
         `limits.kafka_connections`, at least 4096."
    ),
    key!(
        "limits.kafka_fetch_sessions",
        since = "0.2.0",
        "1000",
        kafka.fetch_sessions,
        parsed,
        shown,
        "Maximum number of fetch sessions of Kafka clients. Further clients name all their partitions in each \
         request. 0 turns sessions off."
    ),
    key!(
        "limits.kafka_fetch_session_partitions",
        since = "0.2.0",
        "200000",
        kafka.fetch_session_partitions,
        positive,
        shown,
        "Maximum number of partitions in all fetch sessions together. Each takes up to 1 KiB of memory."
    ),
    key!(
        "limits.http_connections",
        since = "0.2.0",
        "auto",
        http.connections,
        connections,
        shown_connections,
        "Maximum number of connections to `listen.http`. `auto`: by memory and open files; at least 4096 \
         if the files allow."
    ),
    key!(
        "limits.http_streams",
        since = "0.2.0",
        "1024",
        http.streams,
        positive,
        shown,
        "Maximum number of streams of records that are open over HTTP. One user gets half of them."
    ),
    key!(
        "limits.http_searches",
        since = "0.2.0",
        "4",
        http.searches,
        positive,
        shown,
        "Maximum number of searches over HTTP that run at the same time. One user gets half of them."
    ),
    key!(
        "limits.history_bytes",
        since = "0.2.0",
        "8 MiB",
        history.bytes,
        size_or_zero,
        size_usize,
        "Memory for the history that the console's charts show. 0 turns it off."
    ),
    key!(
        "limits.archive_cache_bytes",
        since = "0.2.0",
        "256 MiB",
        archive.cache_bytes,
        size,
        size_usize,
        "Memory for reading records from the archive, for all readers together; at least 32 MiB."
    ),
    key!(
        "limits.archive_upload_bytes",
        since = "0.2.0",
        "256 MiB",
        archive.upload_bytes,
        size,
        size_usize,
        "Memory for the objects that are being uploaded to the archive; at least 32 MiB."
    ),
    key!(
        "limits.archive_bytes_per_second",
        since = "0.2.0",
        "0",
        archive.bytes_per_second,
        parse_bytes,
        size_u64,
        "Highest rate at which this broker uploads to the archive; 0: no limit."
    ),
    key!(
        "limits.parcel_bytes",
        since = "0.5.0",
        "256 MiB",
        parcels.memory_bytes,
        size,
        size_usize,
        "Memory for parcels: half for this broker's own, half for those that it loads. When it is used up, batches \
         go directly. At least 4 MiB."
    ),
    key!(
        "limits.streams_per_connection",
        "256",
        limits.streams_per_connection,
        positive32,
        shown,
        "Maximum number of open calls on one connection."
    ),
    key!(
        "limits.request_bytes",
        "16 MiB",
        limits.request_bytes,
        size,
        size_usize,
        "Maximum size of a message that carries records. A topic's `max.message.bytes` must be at least 1 KiB lower."
    ),
    key!(
        "limits.admin_request_bytes",
        "1 MiB",
        limits.admin_request_bytes,
        size,
        size_usize,
        "Maximum size of a message that carries no records."
    ),
    key!(
        "limits.receiving_bytes",
        "256 MiB",
        limits.receiving_bytes,
        size,
        size_usize,
        "Memory for all client messages above 64 KiB that are being received or wait to be handled. When it is used \
         up, clients wait. At least twice `limits.request_bytes`."
    ),
    key!(
        "limits.message_timeout",
        "30s",
        limits.message_timeout,
        positive_duration,
        shown_duration,
        "Timeout for receiving the rest of a message, or its next MiB. For calls with a single message, it starts with \
         the call. Also the time for which a client of `listen.http` may stop reading an answer."
    ),
    key!(
        "limits.header_bytes",
        "16 KiB",
        limits.header_bytes,
        size32,
        size_u32,
        "Maximum size of the headers of one call. A token does not count; it may have 64 KiB."
    ),
    key!(
        "limits.handshake_timeout",
        "5s",
        limits.handshake_timeout,
        positive_duration,
        shown_duration,
        "Timeout for the TLS and HTTP/2 handshakes of a new connection, for the request on a connection to the admin \
         listener, and for the first request of a Kafka client that has to log in."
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
        "Age at which a client is asked to replace its connection. Open calls continue; new calls use a new \
         connection."
    ),
    key!(
        "limits.keepalive_interval",
        "20s",
        limits.keepalive_interval,
        positive_duration,
        shown_duration,
        "Time without received data after which a connection is pinged."
    ),
    key!(
        "limits.keepalive_timeout",
        "20s",
        limits.keepalive_timeout,
        positive_duration,
        shown_duration,
        "Time after which a connection with an unanswered ping is closed."
    ),
    key!(
        "limits.stream_window_bytes",
        "4 MiB",
        limits.stream_window_bytes,
        window,
        size_u32,
        "HTTP/2 window of one call: bytes that a client may send ahead. At most a quarter of \
         `limits.connection_window_bytes` is used, if that is set."
    ),
    key!(
        "limits.connection_window_bytes",
        "8 MiB",
        limits.connection_window_bytes,
        window,
        size_u32,
        "HTTP/2 window of one connection. If it is not set, at least four times `limits.stream_window_bytes` is used."
    ),
    key!(
        "limits.pending_reset_streams",
        "64",
        limits.pending_reset_streams,
        positive,
        shown,
        "Maximum number of calls on one connection that the client cancels before the broker starts them. A connection \
         with more is closed."
    ),
    key!(
        "limits.fetch_response_bytes",
        "256 KiB",
        limits.fetch_response_bytes,
        size,
        size_usize,
        "Target size of a fetch response. A larger batch is sent alone."
    ),
    key!(
        "limits.fetch_partitions",
        "10000",
        limits.fetch_partitions,
        positive,
        shown,
        "Maximum number of partitions on one fetch stream."
    ),
    key!(
        "limits.queries_per_request",
        "10000",
        limits.queries_per_request,
        positive,
        shown,
        "Maximum number of partitions in one `ListOffsets` call, and of topic names in one `Metadata` call."
    ),
    key!(
        "limits.decompressed_bytes",
        "64 MiB",
        limits.decompressed_bytes,
        decompressed_size,
        size_usize,
        "Maximum decompressed size of a batch, up to 128 MiB."
    ),
    key!(
        "limits.records_per_batch",
        "1000000",
        limits.records_per_batch,
        positive32,
        shown,
        "Maximum number of records in a batch."
    ),
    key!(
        "limits.schemas",
        since = "0.3.0",
        "100000",
        limits.schemas,
        positive,
        shown,
        "Maximum number of versions in the schema registry, in all subjects."
    ),
    key!(
        "limits.schema_bytes",
        since = "0.3.0",
        "128 MiB",
        limits.schema_bytes,
        size,
        size_usize,
        "Maximum size of all schemas in the schema registry. Its replicas keep them in memory."
    ),
    key!("limits.topics", "10000", limits.topics, positive, shown, "Maximum number of topics in the cluster."),
    key!(
        "limits.partitions_per_topic",
        "10000",
        limits.partitions_per_topic,
        positive32,
        shown,
        "Maximum number of partitions of a topic."
    ),
    key!(
        "limits.partitions",
        "20000",
        limits.partitions,
        positive,
        shown,
        "Maximum number of partitions in the cluster."
    ),
    key!(
        "limits.metrics_partitions",
        "1000",
        limits.metrics_partitions,
        parsed,
        shown,
        "Maximum number of partitions with their own series in `/metrics`. The others only count in the totals."
    ),
    key!(
        "limits.open_files",
        "1048576",
        limits.open_files,
        parsed,
        shown,
        "Limit on open files that the broker requests at start, up to the system's hard limit."
    ),
    key!(
        "limits.broker_session_timeout",
        "6s",
        limits.broker_session_timeout,
        positive_duration,
        shown_duration,
        "Time without heartbeats after which the controller considers a broker dead, and assigns nothing new to it \
         until it returns. Partitions elect new leaders much sooner."
    ),
    key!(
        "limits.pull_bytes_per_second",
        "64 MiB",
        limits.pull_bytes_per_second,
        size64,
        size_u64,
        "Maximum rate at which this broker copies data for replicas that are new, far behind or damaged. It leaves \
         bandwidth for clients. SIGHUP applies a change. The cluster's setting of this name overrides it."
    ),
    key!(
        "limits.pulls_served",
        "16",
        limits.pulls_served,
        positive,
        shown,
        "Maximum number of snapshot transfer requests that this broker serves at the same time. Further ones wait."
    ),
    key!(
        "limits.scrub_bytes_per_second",
        "4 MiB",
        limits.scrub_bytes_per_second,
        parse_bytes,
        size_u64,
        "Rate at which logs are read in the background to detect corruption. Comparing replicas reads as much again. 0 \
         turns both off."
    ),
    key!(
        "limits.scrub_interval",
        since = "0.6.0",
        "7d",
        limits.scrub_interval,
        positive_duration,
        shown_duration,
        "Interval at which each whole replica is scanned for corruption and compared with the other replicas."
    ),
    key!(
        "limits.compaction_bytes_per_second",
        "64 MiB",
        limits.compaction_bytes_per_second,
        parse_bytes,
        size_u64,
        "Maximum rate at which compaction (`cleanup.policy=compact`) reads and writes. 0 turns compaction off."
    ),
    key!(
        "limits.compaction_memory",
        "64 MiB",
        limits.compaction_memory,
        size64,
        size_u64,
        "Memory for the keys of one compaction pass, about 30 bytes per key. With less memory, each pass cleans less."
    ),
    key!(
        "limits.key_index_bytes",
        since = "0.2.0",
        "128 MiB",
        key_index.bytes,
        size,
        size_usize,
        "Memory for the newest entries of all key indexes (`flowstone.key.index`). With less memory, the indexes write \
         smaller files and merge them more often."
    ),
    key!(
        "limits.key_cache_bytes",
        since = "0.6.0",
        "128 MiB",
        key_index.cache_bytes,
        size,
        size_usize,
        "Memory for what reads by key have found in the log: batches, and the ids of requests that are stored. With \
         less memory, such reads and writes with an `Idempotency-Key` take longer."
    ),
    key!(
        "limits.queue_cache_bytes",
        since = "0.3.0",
        "64 MiB",
        queues.cache_bytes,
        size,
        size_usize,
        "Memory for the records that all queues have read for their workers. With less memory, they read records more \
         than once."
    ),
    key!(
        "limits.queue_open_bytes",
        since = "0.4.0",
        "256 MiB",
        queues.open_bytes,
        size,
        size_usize,
        "Memory for the state of open jobs, such as delayed ones, in the partitions that the broker leads. At the \
         limit, partitions with many open jobs read no further until some are finished."
    ),
    key!(
        "group.session_timeout",
        "10s",
        group.session_timeout,
        positive_duration,
        shown_duration,
        "Time without heartbeats after which a member of a consumer group is removed, unless it requests its own \
         timeout."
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
        "Heartbeat interval of group members; at most a third of their session timeout is used."
    ),
    key!(
        "group.rebalance_timeout",
        "1m",
        group.rebalance_timeout,
        positive_duration,
        shown_duration,
        "Time that a member has to release revoked partitions before it is removed, unless it requests its own \
         timeout."
    ),
    key!(
        "group.initial_delay",
        since = "0.2.0",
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
    key!(
        "group.members",
        "10000",
        group.members,
        positive,
        shown,
        "Maximum number of members of a consumer group, and of workers of a queue."
    ),
    key!(
        "group.groups_per_partition",
        "10000",
        group.groups_per_partition,
        positive,
        shown,
        "Maximum number of consumer groups in one partition of `__consumer_offsets`."
    ),
    key!(
        "group.offsets",
        "100000",
        group.offsets,
        positive,
        shown,
        "Maximum number of committed offsets of a consumer group, including those in open transactions."
    ),
    key!(
        "group.offsets_retention",
        "7d",
        group.offsets_retention,
        positive_duration,
        shown_duration,
        "How long a consumer group without members keeps its committed offsets at least. An offset also stays while its partition has records."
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
        "Time after which an unused transactional id without an open transaction is removed."
    ),
    key!(
        "transaction.ids_per_partition",
        "100000",
        transaction.ids_per_partition,
        positive,
        shown,
        "Maximum number of transactional ids in one partition of `__transaction_state`."
    ),
    key!(
        "producer.id.expiration.ms",
        "1d",
        producer.id_expiration,
        positive_duration,
        shown_duration,
        "Time without a write after which a partition drops its state of an idempotent producer. If the producer \
         continues later, it gets `PRODUCER_EXPIRED`."
    ),
    key!(
        "log.level",
        "info",
        log.level,
        log_level,
        shown,
        "Log level: `error`, `warn`, `info`, `debug`, `trace`, or per module as in `info,flowstone_broker=debug`. The \
         cluster's `log.level` overrides it."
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
