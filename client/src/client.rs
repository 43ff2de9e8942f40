//! The entry point: one [`Client`] per cluster creates producers, consumers and the administration API.

use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};

use crate::address::ServerAddress;
use crate::admin::Admin;
use crate::archive::Archive;
use crate::cluster::Cluster;
use crate::connection::{Access, ConnectionSettings, Relay};
use crate::consumer::ConsumerBuilder;
use crate::copies::{Copies, ErasedPartition};
use crate::error::{Error, ErrorCode, Result};
use crate::group::GroupBuilder;
use crate::keys::Keys;
use crate::login::Login;
use crate::mirror::Mirrors;
use crate::producer::ProducerBuilder;
use crate::queue::Queue;
use crate::retry::FOREVER;
use crate::schemas::Schemas;
use crate::security::Security;
use crate::spaces::Spaces;
use crate::tls::Tls;
use crate::waiting::{OnWait, Wait, Waits};

/// A connection to a cluster. Cheap to clone. The network connections close when the last clone and everything made
/// from it (producers, consumers, [`Admin`]) is dropped.
///
/// ```no_run
/// # async fn run() -> flowstone_client::Result<()> {
/// use flowstone_client::Client;
/// let client = Client::builder("localhost:7070").client_id("billing").connect().await?;
/// println!("cluster {}", client.cluster_id());
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Client {
    cluster: Arc<Cluster>,
    client_id: Arc<str>,
    /// Remembers the registry's coordinator for all clones.
    schemas: Schemas,
}

/// Settings of a client; made by [`Client::builder`].
#[derive(Clone, Debug)]
#[must_use = "nothing is connected before connect()"]
pub struct ClientBuilder {
    servers: String,
    client_id: String,
    rack: String,
    connect_timeout: Duration,
    request_timeout: Duration,
    keep_alive_timeout: Duration,
    message_bytes_max: usize,
    wait_for_broker: Option<bool>,
    on_wait: Option<OnWait>,
    tls: Option<Tls>,
    login: Option<Login>,
    relay: Option<Arc<Relay>>,
}

impl Client {
    /// Returns a builder for a client that first connects to these servers. Each is `HOST:PORT`, with IPv6 hosts in
    /// brackets. Separate several servers with commas. One reachable server is enough: the client gets the other
    /// brokers' addresses from it.
    ///
    /// `unix:PATH` names a broker's local socket. A client on that socket is an administrator, and needs neither TLS
    /// nor a login. Calls about topics, the cluster and [`Security`] work through any broker's socket, because the
    /// broker forwards them. Calls about records, offsets, groups and transactions work only if that broker leads the
    /// partition, or coordinates the group or transaction. Otherwise they fail with `UNSUPPORTED`.
    pub fn builder(servers: impl Into<String>) -> ClientBuilder {
        ClientBuilder {
            servers: servers.into(),
            client_id: String::new(),
            rack: String::new(),
            connect_timeout: Duration::from_secs(5),
            request_timeout: Duration::from_secs(10),
            keep_alive_timeout: Duration::from_secs(10),
            message_bytes_max: 128 << 20,
            wait_for_broker: None,
            on_wait: None,
            tls: None,
            login: None,
            relay: None,
        }
    }

    /// Returns a builder for a client that runs inside the broker with the id `own_broker`, as that of the HTTP API
    /// does. `open` gets a broker's id, and returns a connection to its gRPC services that needs no login. The client
    /// ignores the addresses that brokers advertise, and the settings for TLS and login.
    #[doc(hidden)]
    pub fn relayed<T, E, F>(own_broker: i32, open: impl Fn(i32) -> F + Send + Sync + 'static) -> ClientBuilder
    where
        T: AsyncRead + AsyncWrite + Send + Unpin + 'static,
        E: std::fmt::Display,
        F: Future<Output = std::result::Result<T, E>> + Send + 'static,
    {
        ClientBuilder { relay: Some(Arc::new(Relay::new(own_broker, open))), ..Self::builder("") }
    }

    /// Connects with default settings.
    ///
    /// # Errors
    /// As [`ClientBuilder::connect`].
    pub async fn connect(servers: impl Into<String>) -> Result<Self> {
        Self::builder(servers).connect().await
    }

    /// Returns the administration API, which creates, lists, describes, changes and deletes topics, consumer groups and
    /// other resources.
    pub fn admin(&self) -> Admin {
        Admin::new(self.cluster.clone())
    }

    /// Returns the API for users, roles, ACLs and quotas.
    pub fn security(&self) -> Security {
        Security::new(self.cluster.clone())
    }

    /// Returns the API for spaces, which give each team a prefix of names with limits and rules.
    pub fn spaces(&self) -> Spaces {
        Spaces::new(self.cluster.clone())
    }

    /// Returns the API for backups and restores.
    pub fn archive(&self) -> Archive {
        Archive::new(self.cluster.clone())
    }

    /// Returns the API that reads and writes the records of `topic` by key. The topic needs `flowstone.key.index=true`.
    pub fn keys(&self, topic: impl AsRef<str>) -> Keys {
        Keys::new(self.cluster.clone(), topic.as_ref())
    }

    /// Returns the API for mirrors and frozen topics.
    pub fn mirrors(&self) -> Mirrors {
        Mirrors::new(self.cluster.clone())
    }

    /// Returns the backups, holds and mirrors that may still have erased records of `topic`. The status of an erasure
    /// includes this.
    #[doc(hidden)]
    pub async fn erasure_copies(&self, topic: &str, erased: &[ErasedPartition]) -> Result<Copies> {
        Copies::of(&self.cluster, topic, erased).await
    }

    /// Returns the deleted and the renamed topics that an erasure does not reach. It is no part of this crate's interface.
    #[doc(hidden)]
    pub async fn mark_deleted_topics(
        &self,
        request: &flowstone_protocol::pb::MarkDeletedTopicsRequest,
    ) -> Result<Copies> {
        Copies::of_deleted(&self.cluster, request).await
    }

    /// Returns the API of the schema registry.
    pub fn schemas(&self) -> Schemas {
        self.schemas.clone()
    }

    /// Returns a builder for a producer.
    pub fn producer(&self) -> ProducerBuilder {
        ProducerBuilder::new(self.cluster.clone())
    }

    /// Returns a builder for a consumer.
    pub fn consumer(&self) -> ConsumerBuilder {
        ConsumerBuilder::new(self.cluster.clone())
    }

    /// Returns a builder for a member of the consumer group with this name.
    pub fn group(&self, group: impl Into<String>) -> GroupBuilder {
        GroupBuilder::new(self.cluster.clone(), group.into(), self.client_id.to_string())
    }

    /// Returns the queue with this name, to start a worker or to take jobs.
    pub fn queue(&self, name: impl Into<String>) -> Queue {
        Queue::new(self.cluster.clone(), name.into(), &self.client_id)
    }

    /// Returns the id of the cluster to which this client is connected.
    pub fn cluster_id(&self) -> String {
        self.cluster.snapshot().cluster_id.clone()
    }

    /// Returns the number of partitions of a topic.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`; `TIMED_OUT` if no broker answers.
    pub async fn partition_count(&self, topic: &str) -> Result<i32> {
        Ok(self.cluster.topic(topic).await?.partition_count())
    }

    /// Returns the id of a topic. A topic that is deleted and created again gets another id.
    ///
    /// # Errors
    /// As [`partition_count`](Self::partition_count).
    pub async fn topic_id(&self, topic: &str) -> Result<String> {
        Ok(crate::admin::fields::uuid(&self.cluster.topic(topic).await?.id))
    }

    /// Returns for how long, in total, quotas have paused the producers of this client.
    pub fn writes_throttled(&self) -> Duration {
        self.cluster.waits().writes_throttled()
    }
}

impl ClientBuilder {
    /// Sets a name for this program, which the brokers show in their logs and metrics. It must be printable ASCII.
    /// [Quotas](crate::security::Quota) for this client id apply to the program.
    pub fn client_id(mut self, client_id: impl Into<String>) -> Self {
        self.client_id = client_id.into();
        self
    }

    /// Sets the rack in which this program runs. The brokers then know which of its bytes
    /// [cross racks](Admin::sum_rack_traffic). It is also the default [rack](ConsumerBuilder::rack) of this client's
    /// consumers and groups, which then read from replicas in that rack. Producers still write to the leaders.
    ///
    /// Connecting fails with `INVALID_REQUEST` if the name has a control character, such as a line break.
    pub fn rack(mut self, rack: impl AsRef<str>) -> Self {
        rack.as_ref().clone_into(&mut self.rack);
        self
    }

    /// Encrypts all connections, and verifies that each broker's certificate is valid for its host.
    ///
    /// ```no_run
    /// # async fn run() -> flowstone_client::Result<()> {
    /// use flowstone_client::{Client, Login, Secret, Tls};
    /// let login = Login::password("billing", Secret::file("/run/secrets/billing"));
    /// let client = Client::builder("b1.example.com:7070").tls(Tls::ca("ca.crt")).login(login).connect().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn tls(mut self, tls: Tls) -> Self {
        self.tls = Some(tls);
        self
    }

    /// Sets the credentials with which the client logs in. The client logs in at each broker that it uses, and again
    /// when a login expires or the broker restarts. Without [`tls`](Self::tls), credentials travel unencrypted, so the
    /// client refuses to log in at any address other than `localhost` or a loopback address.
    pub fn login(mut self, login: Login) -> Self {
        self.login = Some(login);
        self
    }

    /// Sets the time limit for one attempt to connect to a broker; 5 s by default.
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_timeout = timeout.min(FOREVER);
        self
    }

    /// Sets the time limit for a call, retries included; 10 s by default. It applies to [`connect`](Self::connect),
    /// administration and offset lookups. Records have [`ProducerBuilder::delivery_timeout`] instead.
    pub fn request_timeout(mut self, timeout: Duration) -> Self {
        self.request_timeout = timeout.min(FOREVER);
        self
    }

    /// Sets how long a connection may leave a ping unanswered before the client closes it; 10 s by default.
    pub fn keep_alive_timeout(mut self, timeout: Duration) -> Self {
        self.keep_alive_timeout = timeout.min(FOREVER);
        self
    }

    /// Sets the largest message accepted from a broker, in bytes; 128 MiB by default. It must exceed the largest record
    /// batch stored in the cluster.
    pub fn message_bytes_max(mut self, bytes: usize) -> Self {
        self.message_bytes_max = bytes;
        self
    }

    /// Sets whether to keep retrying, until the request timeout, when all bootstrap servers refuse the initial
    /// connection. Use `true` for programs that start together with their brokers. By default
    /// [`connect`](Self::connect) fails immediately in this case, whereas a client created by
    /// [`connect_lazy`](Self::connect_lazy) retries.
    ///
    /// Once any broker has answered, this setting has no effect: the client then always retries refused connections.
    pub fn wait_for_broker(mut self, wait: bool) -> Self {
        self.wait_for_broker = Some(wait);
        self
    }

    /// Sets a callback that is invoked when the client, or one of its producers, consumers or group members, has been
    /// blocked for one second. Typical causes are an unreachable broker, a missing leader or an open transaction. The
    /// same wait is reported at most once a minute, and is logged as a `tracing` event of level `INFO` as well.
    ///
    /// The function runs on a task of the client and must not block.
    ///
    /// ```no_run
    /// # async fn run() -> flowstone_client::Result<()> {
    /// use flowstone_client::Client;
    /// let client = Client::builder("localhost:7070").on_wait(|wait| eprintln!("{wait}")).connect().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn on_wait(mut self, tell: impl Fn(&Wait) + Send + Sync + 'static) -> Self {
        self.on_wait = Some(OnWait::new(tell));
        self
    }

    /// Connects and fetches the cluster's metadata.
    ///
    /// # Errors
    /// - `INVALID_REQUEST` for an address that is not `HOST:PORT`, an invalid setting, or a missing or unusable file.
    /// - `UNAUTHENTICATED` if the login or a certificate is refused; `PERMISSION_DENIED` if a login is required.
    /// - `UNSUPPORTED` if only one of client and broker uses TLS, or if the cluster is older than release 0.5.0.
    /// - `TIMED_OUT` if no server answers within the request timeout, or at once if every server refuses the connection
    ///   and [`wait_for_broker`](Self::wait_for_broker) is not set. [`Error::is_unreachable`] is true for both.
    /// - The server's own error if it rejects the request.
    pub async fn connect(mut self) -> Result<Client> {
        self.wait_for_broker.get_or_insert(false);
        let client = self.connect_lazy()?;
        client.cluster.reached().await?;
        Ok(client)
    }

    /// Returns a client without waiting for a broker. Each call connects when it needs to. Use such a client for a
    /// cluster that has lost its metadata, because [`Admin::recover_partition`] is the only call that the brokers of
    /// such a cluster answer. [`Client::cluster_id`] is empty until a broker has answered.
    ///
    /// # Errors
    /// `INVALID_REQUEST`, as for [`connect`](Self::connect).
    ///
    /// # Panics
    /// If called outside a Tokio runtime.
    pub fn connect_lazy(self) -> Result<Client> {
        let bootstrap = match &self.relay {
            Some(relay) => vec![ServerAddress::of_broker(relay.own_broker)],
            None => ServerAddress::parse_list(&self.servers)?,
        };
        for (name, timeout) in [
            ("connect", self.connect_timeout),
            ("request", self.request_timeout),
            ("keep-alive", self.keep_alive_timeout),
        ] {
            if timeout.is_zero() {
                return Err(invalid(format!("the {name} timeout must be longer than zero")));
            }
        }
        if self.rack.contains(char::is_control) {
            return Err(invalid(format!("the rack {:?} has a control character; remove it", self.rack)));
        }
        let settings = ConnectionSettings {
            user_agent: user_agent(&self.client_id)?,
            rack: self.rack.into(),
            connect_timeout: self.connect_timeout,
            keep_alive_timeout: self.keep_alive_timeout,
            message_bytes_max: self.message_bytes_max,
            access: match self.relay {
                Some(relay) => Access::relayed(relay),
                None => Access::new(&bootstrap, self.tls, self.login, self.connect_timeout)?,
            },
        };
        let waits = Waits::new(self.on_wait);
        let waits_for_broker = self.wait_for_broker.unwrap_or(true);
        let cluster = Cluster::watching(bootstrap, settings, self.request_timeout, waits_for_broker, waits);
        Ok(Client { schemas: Schemas::new(cluster.clone()), cluster, client_id: self.client_id.into() })
    }
}

fn invalid(message: String) -> Error {
    Error::new(ErrorCode::InvalidRequest, message)
}

fn user_agent(client_id: &str) -> Result<String> {
    let program =
        format!("flowstone-client/{} {}", env!("CARGO_PKG_VERSION"), flowstone_protocol::partitioner::USER_AGENT_WORD);
    if client_id.is_empty() {
        return Ok(program);
    }
    if client_id.len() > 256 || !client_id.bytes().all(|byte| (0x20..0x7f).contains(&byte)) {
        return Err(invalid("a client id is up to 256 printable ASCII characters".to_owned()));
    }
    Ok(format!("{program} ({client_id})"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_id_with_invalid_header_characters_is_refused() {
        assert!(user_agent("").unwrap().starts_with("flowstone-client/"));
        assert!(!flowstone_protocol::partitioner::knows_only_murmur2(&user_agent("billing").unwrap()));
        assert!(user_agent("billing").unwrap().ends_with(" (billing)"));
        for bad in ["two\nlines", "ä", &"x".repeat(257)] {
            assert_eq!(user_agent(bad).unwrap_err().code(), ErrorCode::InvalidRequest);
        }
    }
}
