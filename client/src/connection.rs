//! Connections to brokers: their settings, and the connections that calls share.
//!
//! Control calls (metadata, offsets, administration) share one connection per broker, opened at first use. Every
//! producer and consumer has separate connections for its streams, because a consumer that stops reading fills the
//! flow-control window of its connection. If a producer shared that connection, its acknowledgements would be delayed.

mod access;
pub(crate) mod any_call;
pub(crate) mod bundles;
mod channel;
mod connector;
mod handshake;
mod relay;
mod replay;
mod socket;
pub(crate) mod wire;

use std::collections::HashMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use flowstone_api::keys_client::KeysClient;
use flowstone_api::log_client::LogClient;
use http::HeaderValue;
use tonic::transport::{Channel, Endpoint};

use self::any_call::{AnyAttempt, AnyCall};
use crate::address::ServerAddress;
use crate::error::{Error, ErrorCode, Result};

pub(crate) use access::Access;
pub(crate) use channel::BrokerChannel;
pub(crate) use relay::Relay;

use channel::Admission;
use connector::Connector;
use socket::LocalSocket;

/// HTTP/2 receive window per stream. It far exceeds the bandwidth-delay product of a local network, so fetches are
/// limited by the consumer's prefetch setting rather than by HTTP/2.
const WINDOW_BYTES: u32 = 64 << 20;

/// HTTP/2 receive window per connection; [`WINDOW_BYTES`] is the window per stream.
///
/// The `h2` crate closes a connection that has too many small unread frames. It adds up `256 - size` for each unread
/// frame below 256 bytes, and this sum must not exceed half of this window. The window is so large that a consumer
/// reaches its prefetch limit before `h2` would close the connection.
const CONNECTION_WINDOW_BYTES: u32 = 4 * WINDOW_BYTES;

/// Upper limit for a consumer's `prefetch_bytes`. The limit is half of the HTTP/2 stream window, so that HTTP/2 flow
/// control does not restrict prefetching.
pub(crate) const CREDIT_BYTES_MAX: usize = WINDOW_BYTES as usize / 2;

/// Largest payload of one HTTP/2 frame sent to this client. It is raised from HTTP/2's default of 16 KiB, which would
/// split 1 MiB of records into 64 frames.
const FRAME_BYTES: u32 = 1 << 20;

/// Idle time after which the client pings a broker on the connection used for metadata and admin requests. The time is
/// short because metadata updates stop if that broker hangs.
const CONTROL_PING_AFTER: Duration = Duration::from_secs(2);
const CONTROL_PONG_MAX: Duration = Duration::from_secs(3);

/// Most members of groups on one connection. Each keeps a call open, and a broker may allow only a few of those.
const MEMBERS_PER_CONNECTION: usize = 8;

/// How long an unresponsive broker stays at the end of the list of brokers to try.
const TROUBLE_REMEMBERED: Duration = Duration::from_secs(10);

/// Settings of all connections of a client.
#[derive(Clone, Debug)]
pub(crate) struct ConnectionSettings {
    /// Value of the `user-agent` header, already checked to be valid.
    pub(crate) user_agent: String,
    /// The rack in which this program runs; empty if it is not set.
    pub(crate) rack: Arc<str>,
    pub(crate) connect_timeout: Duration,
    /// Time without an answer to a ping after which a connection counts as broken.
    pub(crate) keep_alive_timeout: Duration,
    /// Largest message that the client accepts from a broker, in bytes.
    pub(crate) message_bytes_max: usize,
    pub(crate) access: Access,
}

impl ConnectionSettings {
    fn endpoint(&self, address: &ServerAddress) -> Result<Endpoint> {
        let invalid = |error: tonic::transport::Error| {
            Error::new(ErrorCode::InvalidRequest, format!("{address} is not a valid server address; write HOST:PORT"))
                .caused_by(error)
        };
        Ok(Endpoint::from_shared(address.uri())
            .and_then(|endpoint| endpoint.user_agent(self.user_agent.clone()))
            .map_err(invalid)?
            .tcp_nodelay(true)
            .initial_stream_window_size(WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .max_frame_size(FRAME_BYTES)
            .http2_keep_alive_interval(self.keep_alive_timeout)
            .keep_alive_timeout(self.keep_alive_timeout)
            .keep_alive_while_idle(true))
    }

    /// Returns how to connect and how to authenticate to the broker at `address`. The `Connector` opens TLS, Unix
    /// socket and relayed connections; it is `None` for plain TCP.
    ///
    /// # Errors
    /// Fails if [`Access::check_private`] or [`Relay::broker_at`] rejects `address`.
    fn route(&self, address: &ServerAddress) -> Result<(Option<Connector>, Admission)> {
        let Access { relay, socket, tls, credentials } = &self.access;
        if let Some(relay) = relay {
            let (broker, within) = (Relay::broker_at(address)?, self.connect_timeout);
            let connector = Connector::new(relay.clone(), move |relay| async move { relay.open(broker, within).await });
            return Ok((Some(connector), Admission::Direct));
        }
        if let Some(socket) = socket {
            let connector = Connector::new(socket.clone(), |socket| async move { socket.open().await });
            return Ok((Some(connector), Admission::Socket(socket.clone())));
        }
        self.access.check_private(address)?;
        let connector = tls.clone().map(|tls| {
            Connector::new(Arc::new((tls, address.clone())), |target| async move { target.0.open(&target.1).await })
        });
        Ok((connector, credentials.clone().map_or(Admission::Direct, Admission::Token)))
    }

    /// Opens a new connection and waits until it is established.
    pub(crate) async fn connect(&self, address: &ServerAddress) -> Result<BrokerChannel> {
        let (endpoint, (connector, admission)) = (self.endpoint(address)?, self.route(address)?);
        let connected = match connector {
            Some(connector) => endpoint.connect_with_connector(connector).await,
            None => endpoint.connect_timeout(self.connect_timeout).connect().await,
        };
        let channel = connected
            .map_err(|error| Error::find_in(&error).cloned().unwrap_or_else(|| Error::cannot_reach(address, error)))?;
        Ok(self.wrap(channel, address, admission))
    }

    /// Returns a gRPC channel for metadata, offset and admin requests. The channel connects when it is first used.
    fn connect_lazy(&self, address: &ServerAddress) -> Result<BrokerChannel> {
        let endpoint = self
            .endpoint(address)?
            .keep_alive_timeout(CONTROL_PONG_MAX.min(self.keep_alive_timeout))
            .http2_keep_alive_interval(CONTROL_PING_AFTER.min(self.keep_alive_timeout));
        let (connector, admission) = self.route(address)?;
        let channel = match connector {
            Some(connector) => endpoint.connect_with_connector_lazy(connector),
            None => endpoint.connect_timeout(self.connect_timeout).connect_lazy(),
        };
        Ok(self.wrap(channel, address, admission))
    }

    fn wrap(&self, channel: Channel, address: &ServerAddress, admission: Admission) -> BrokerChannel {
        // A consumer's own rack may be any text. If no header can carry it, the brokers count it as unknown.
        let rack = HeaderValue::from_bytes(self.rack.as_bytes()).ok().filter(|rack| !rack.is_empty());
        BrokerChannel { channel, address: Arc::new(address.clone()), admission, rack }
    }

    /// Returns a copy of these settings that connects directly to `address`, even if the client is configured to send
    /// its requests through a local Unix socket.
    pub(crate) fn direct_to(&self, address: &ServerAddress) -> Self {
        let mut direct = self.clone();
        direct.access.socket = LocalSocket::at(address);
        direct
    }
}

/// Shared connections for metadata, offset and admin requests, one per address. Each is opened at first use, and again
/// after a failure.
#[derive(Debug)]
pub(crate) struct ControlConnections {
    settings: ConnectionSettings,
    // The lock is held only to access the map, never across an await.
    channels: Mutex<HashMap<ServerAddress, BrokerChannel>>,
    /// The connections on which members of groups have their sessions, with one strong reference for each member. The
    /// first of an address is the one in `channels`. The lock is never held across an await.
    of_members: Mutex<HashMap<ServerAddress, Vec<Weak<BrokerChannel>>>>,
    /// Time of the last failure of each broker that did not answer. The lock is held only to access the map, never
    /// across an await.
    troubles: Mutex<HashMap<ServerAddress, Instant>>,
    bundles: Arc<bundles::Refusals>,
}

impl ControlConnections {
    pub(crate) fn new(settings: ConnectionSettings) -> Self {
        Self {
            settings,
            channels: Mutex::default(),
            of_members: Mutex::default(),
            troubles: Mutex::default(),
            bundles: Arc::default(),
        }
    }

    /// Records that the broker at `address` responded. This clears the broker's last failure, so the client no longer
    /// tries other brokers first.
    pub(crate) fn answered(&self, address: &ServerAddress) {
        crate::locked(&self.troubles).remove(address);
    }

    /// Records that the broker did not answer.
    pub(crate) fn failed(&self, address: &ServerAddress) {
        crate::locked(&self.troubles).insert(address.clone(), Instant::now());
    }

    /// Moves brokers that failed recently to the end, the latest failure last. The other brokers keep their order.
    pub(crate) fn best_first(&self, list: &mut [ServerAddress]) {
        let mut troubles = crate::locked(&self.troubles);
        let now = Instant::now();
        troubles.retain(|_, since| now.saturating_duration_since(*since) < TROUBLE_REMEMBERED);
        list.sort_by_key(|address| troubles.get(address).copied());
    }

    pub(crate) fn settings(&self) -> &ConnectionSettings {
        &self.settings
    }

    pub(crate) fn channel(&self, address: &ServerAddress) -> Result<BrokerChannel> {
        let mut channels = crate::locked(&self.channels);
        if let Some(channel) = channels.get(address) {
            return Ok(channel.clone());
        }
        let channel = self.settings.connect_lazy(address)?;
        channels.insert(address.clone(), channel.clone());
        Ok(channel)
    }

    /// Sends `call` once to the broker at `address`.
    pub(crate) fn send(&self, address: &ServerAddress, call: &AnyCall) -> Result<AnyAttempt> {
        let (channel, bytes_max) = (self.channel(address)?, self.settings.message_bytes_max);
        Ok(bundles::join(call, &channel, bytes_max, &self.bundles).unwrap_or_else(|| call.send(channel, bytes_max)))
    }

    /// Returns the client for the stream `WatchMetadata`.
    pub(crate) fn log(&self, address: &ServerAddress) -> Result<LogClient<BrokerChannel>> {
        Ok(LogClient::new(self.channel(address)?).max_decoding_message_size(self.settings.message_bytes_max))
    }

    /// Returns a connection with room for one more stream `Session`. That room is taken until the result is dropped.
    pub(crate) fn for_member(&self, address: &ServerAddress) -> Result<Arc<BrokerChannel>> {
        let mut of_members = crate::locked(&self.of_members);
        let all = of_members.entry(address.clone()).or_default();
        let at = all.iter().position(|it| it.strong_count() < MEMBERS_PER_CONNECTION).unwrap_or(all.len());
        if at == all.len() {
            all.push(Weak::new());
        }
        if let Some(channel) = all[at].upgrade() {
            return Ok(channel);
        }
        let channel = Arc::new(if at == 0 { self.channel(address)? } else { self.settings.connect_lazy(address)? });
        all[at] = Arc::downgrade(&channel);
        Ok(channel)
    }

    /// Returns the client for the stream `VerifyKeyIndex`.
    pub(crate) fn keys(&self, address: &ServerAddress) -> Result<KeysClient<BrokerChannel>> {
        Ok(KeysClient::new(self.channel(address)?).max_decoding_message_size(self.settings.message_bytes_max))
    }
}
