//! One connection to a broker: TCP and TLS, the choice of versions, and one request at a time.

use std::fmt;
use std::io;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use bytestring::ByteString;
use flowstone_client::internal::TlsFiles;
use flowstone_kafka::messages::{ApiVersion, ApiVersionsRequest};
use flowstone_kafka::{ApiKey, ErrorCode, Frame, Request, decode_response, encode_request, frame_length};
use flowstone_security::tls;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::answers::{ErrorKind, Result, SourceError};

const CLIENT_ID: ByteString = ByteString::from_static("flowstone-mirror");

/// Time without a byte after which a connection counts as failed.
const SILENCE_MAX: Duration = Duration::from_secs(15);

/// First bytes of a TLS alert, with which a TLS server answers other protocols.
const TLS_ALERT: [u8; 2] = [0x15, 0x03];

/// Returns the versions that the copier can use. Apache Kafka 2.8 has one of each range.
fn usable_versions(api: ApiKey) -> RangeInclusive<i16> {
    let newest = *api.versions().end();
    match api {
        // Every broker answers version 0, and later ones add nothing that the copier needs.
        ApiKey::ApiVersions => 0..=0,
        // Topic ids.
        ApiKey::Metadata => 10..=newest,
        // The current leader epoch, and zstd.
        ApiKey::Fetch => 10..=newest,
        // The current leader epoch.
        ApiKey::ListOffsets => 4..=newest,
        ApiKey::OffsetForLeaderEpoch => 2..=newest,
        // `require_stable`. Version 10 leaves out the topics' names.
        ApiKey::OffsetFetch => 7..=9,
        ApiKey::DescribeConfigs | ApiKey::SaslHandshake => 1..=newest,
        // Prefixes.
        ApiKey::DescribeAcls => 1..=newest,
        _ => api.versions(),
    }
}

/// Returns the maximum size of an answer. A larger one fails the connection.
fn answer_bytes_max(api: ApiKey) -> usize {
    match api {
        ApiKey::ApiVersions | ApiKey::SaslHandshake | ApiKey::SaslAuthenticate => 64 << 10,
        // Holds a batch of the 100 MiB that Kafka accepts by default.
        ApiKey::Fetch => 256 << 20,
        _ => 64 << 20,
    }
}

trait Stream: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> Stream for T {}

/// A connection whose versions are known.
pub(super) struct Connection {
    pub(super) address: Arc<str>,
    stream: Box<dyn Stream>,
    pub(super) silence_max: Duration,
    offered: Vec<ApiVersion>,
    correlation_id: i32,
    /// True from the start of a call until its answer is decoded. So it stays true if the call fails or is dropped.
    pub(super) is_broken: bool,
}

impl Connection {
    /// Connects, and asks for the broker's versions.
    pub(super) async fn open(tls_files: Option<&Arc<TlsFiles>>, address: &Arc<str>) -> Result<Self> {
        let silence_max = SILENCE_MAX;
        let stream = timeout(silence_max, dial(tls_files, address)).await;
        let stream = stream.map_err(|_| silent(address, silence_max))??;
        let offered = vec![ApiVersion { api_key: ApiKey::ApiVersions.key(), min_version: 0, max_version: 0 }];
        let mut connection =
            Self { address: address.clone(), stream, silence_max, offered, correlation_id: 0, is_broken: false };
        let answer = connection.call(&ApiVersionsRequest::default()).await.map_err(|error| match error.kind {
            ErrorKind::Unreachable | ErrorKind::Damaged => {
                let or_tls = if tls_files.is_none() { ", and whether it needs TLS" } else { "" };
                let kind = if error.kind == ErrorKind::Damaged { ErrorKind::Unsupported } else { error.kind };
                SourceError::new(kind, format!("{error}; check that this port serves Kafka's protocol{or_tls}"))
            }
            _ => error,
        })?;
        if answer.error_code != ErrorCode::NONE {
            return Err(SourceError::refused(address, answer.error_code, "list its versions", "Describe"));
        }
        connection.offered = answer.api_keys;
        Ok(connection)
    }

    /// Returns the newest version of `api` that both sides can use.
    pub(super) fn version(&self, api: ApiKey) -> Result<i16> {
        let usable = usable_versions(api);
        let offered = self.offered.iter().find(|offered| offered.api_key == api.key());
        let shared = offered.and_then(|offered| {
            let newest = offered.max_version.min(*usable.end());
            (newest >= offered.min_version.max(*usable.start())).then_some(newest)
        });
        shared.ok_or_else(|| {
            let remedy = match offered {
                Some(offered) if offered.min_version > *usable.end() => "upgrade the copier",
                _ => "mirroring needs Apache Kafka 2.8 or later, or another broker with topic ids",
            };
            let what = format!("has none of the versions {} to {} of {api}; {remedy}", usable.start(), usable.end());
            self.error(ErrorKind::Unsupported, what)
        })
    }

    pub(super) fn error(&self, kind: ErrorKind, what: impl fmt::Display) -> SourceError {
        SourceError::at(kind, &self.address, what)
    }

    /// Sends a request, and returns its answer.
    pub(super) async fn call<R: Request + Sync>(&mut self, request: &R) -> Result<R::Response> {
        self.call_waiting(request, Duration::ZERO).await
    }

    /// Sends a request that the broker may keep for the time `wait`, and returns its answer.
    pub(super) async fn call_waiting<R: Request + Sync>(&mut self, request: &R, wait: Duration) -> Result<R::Response> {
        let api = R::API;
        let version = self.version(R::API)?;
        self.correlation_id = self.correlation_id.wrapping_add(1) & i32::MAX;
        let frame = encode_request(version, self.correlation_id, Some(&CLIENT_ID), request)
            .map_err(|error| self.error(ErrorKind::Unsupported, format!("cannot be sent this {api}: {error}")))?;
        let answer = self.exchange(api, frame, wait).await?;
        let malformed = |why: &dyn fmt::Display| format!("sent a malformed answer to {api}: {why}");
        match decode_response(version, answer) {
            Ok((id, answer)) if id == self.correlation_id => {
                self.is_broken = false;
                Ok(answer)
            }
            Ok(_) => Err(self.error(ErrorKind::Damaged, malformed(&"it belongs to another request"))),
            Err(error) => Err(self.error(ErrorKind::Damaged, malformed(&error))),
        }
    }

    /// Sends a frame, and returns the next frame without its length.
    async fn exchange(&mut self, api: ApiKey, mut frame: Frame, wait: Duration) -> Result<Bytes> {
        if std::mem::replace(&mut self.is_broken, true) {
            return Err(self.error(ErrorKind::Unreachable, "has to be connected again"));
        }
        let address = &*self.address;
        let limit = self.silence_max;
        while frame.has_remaining() {
            progress(address, limit, timeout(limit, self.stream.write_buf(&mut frame)).await.ok())?;
        }
        progress(address, limit, timeout(limit, self.stream.flush()).await.ok().map(|done| done.map(|()| 1)))?;
        let prefix = self.read(4, limit + wait).await?;
        let prefix = [prefix[0], prefix[1], prefix[2], prefix[3]];
        match frame_length(prefix, answer_bytes_max(api)) {
            Ok(length) => self.read(length, limit).await,
            Err(_) if prefix.starts_with(&TLS_ALERT) => {
                Err(self.error(ErrorKind::Denied, "uses TLS; set `ca` or `tls = true` in `from`"))
            }
            Err(_) => {
                let length = u32::from_be_bytes(prefix);
                let max = answer_bytes_max(api);
                let what = format!("announced an answer of {length} bytes to {api}, but the limit is {max}");
                Err(self.error(ErrorKind::Damaged, what))
            }
        }
    }

    /// Reads exactly `length` bytes. The limit applies to each pause, so a slow link does not fail.
    async fn read(&mut self, length: usize, limit: Duration) -> Result<Bytes> {
        let mut buffer = BytesMut::with_capacity(length).limit(length);
        while buffer.has_remaining_mut() {
            progress(&self.address, limit, timeout(limit, self.stream.read_buf(&mut buffer)).await.ok())?;
        }
        Ok(buffer.into_inner().freeze())
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").field("address", &self.address).finish_non_exhaustive()
    }
}

async fn dial(tls_files: Option<&Arc<TlsFiles>>, address: &str) -> Result<Box<dyn Stream>> {
    let unreachable = |error| SourceError::at(ErrorKind::Unreachable, address, format!("cannot be reached: {error}"));
    let socket = TcpStream::connect(address).await.map_err(unreachable)?;
    socket.set_nodelay(true).map_err(unreachable)?;
    let Some(files) = tls_files.cloned() else { return Ok(Box::new(socket)) };
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let name = tls::server_name(host).map_err(|why| SourceError::new(ErrorKind::Denied, why))?;
    let reads_common_name = files.reads_common_name;
    let config = blocking(move || files.config(&[])).await?;
    match TlsConnector::from(config).connect(name, socket).await {
        Ok(stream) => Ok(Box::new(stream)),
        Err(error) if tls::lacks_dns_names(&error) && !reads_common_name => {
            let hint =
                "if its subject's CN is this host, set `host_in_cn = true` in `from`, which keeps the check of the CA";
            Err(SourceError::new(ErrorKind::Denied, format!("{}; {hint}", failed(address, &error))))
        }
        Err(error) if tls::explain(&error).is_some() => Err(failed(address, &error)),
        Err(error) => {
            let what = format!("ended the TLS handshake: {error}; check that this port uses TLS");
            Err(SourceError::at(ErrorKind::Unreachable, address, what))
        }
    }
}

/// Runs `work` on a thread that may block.
pub(super) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T> {
    let stopped = |error| SourceError::new(ErrorKind::Unreachable, format!("the copier is stopping: {error}"));
    tokio::task::spawn_blocking(work).await.map_err(stopped)
}

/// Checks that a read or write has moved bytes. `moved` is `None` if it has not ended within `limit`.
fn progress(address: &str, limit: Duration, moved: Option<io::Result<usize>>) -> Result<()> {
    match moved {
        Some(Ok(1..)) => Ok(()),
        Some(Ok(0)) => Err(failed(address, &io::ErrorKind::UnexpectedEof.into())),
        Some(Err(error)) => Err(failed(address, &error)),
        None => Err(silent(address, limit)),
    }
}

fn silent(address: &str, limit: Duration) -> SourceError {
    SourceError::at(ErrorKind::Unreachable, address, format!("has sent nothing for {} s", limit.as_secs()))
}

fn failed(address: &str, error: &io::Error) -> SourceError {
    match (tls::explain(error), error.kind()) {
        (Some(why), _) => {
            SourceError::new(ErrorKind::Denied, format!("TLS with the source at {address} failed: {why}"))
        }
        (None, io::ErrorKind::UnexpectedEof) => {
            SourceError::at(ErrorKind::Unreachable, address, "closed the connection")
        }
        (None, _) => SourceError::at(ErrorKind::Unreachable, address, format!("is disconnected: {error}")),
    }
}
