//! One connection of a client: receives requests, has them handled, and sends the responses in order.
//!
//! Kafka handles one request of a connection at a time, and clients rely on that. Here, too, a request waits until the
//! one before it is answered. `Produce` is an exception: the next batches are appended while earlier ones wait for their
//! majority. The next request is received ahead, so the end of a connection is noticed while a response is prepared.

use std::collections::VecDeque;
use std::future::{poll_fn, ready};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};

use bytes::Buf;
use bytestring::ByteString;
use flowstone_kafka::messages::{ApiVersionsRequest, ProduceRequest};
use flowstone_kafka::{
    ApiKey, ErrorCode, Frame, RequestBody, RequestError, RequestHeader, encode_response, parse_request,
};
use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, WriteHalf, split};
use tokio::time::{sleep, timeout};

use super::call::Call;
use super::cluster::{api_versions, unknown_version};
use super::dispatch::{handle, is_served};
use super::frames::{FrameError, Frames, Received};
use super::listener::Server;
use super::metrics::Software;
use super::records::produce::Producing;
use crate::access::Caller;
use crate::net::buffer_space::Reserved;
use crate::net::connections::{CallGuard, ConnectionCalls};
use crate::records::write::Writer;

/// Maximum number of `Produce` requests of a connection that are handled at the same time.
const PRODUCES_MAX: usize = 64;
/// Time that a client gets to read a response once the broker shuts down.
const LAST_RESPONSE_TIME: Duration = Duration::from_secs(1);

/// Reasons why the broker closes a connection.
#[derive(Debug, thiserror::Error)]
pub(super) enum Closed {
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error(transparent)]
    Request(#[from] RequestError),
    #[error("API {0} is not supported")]
    NotServed(ApiKey),
    #[error("a batch with acks=0 was refused, and the client expects no answer: {0}")]
    Refused(String),
    #[error("the response cannot be encoded: {0}")]
    Response(#[from] flowstone_kafka::EncodeError),
    #[error("malformed request: {0}")]
    Malformed(#[from] flowstone_kafka::DecodeError),
    #[error("the client has not read its response within {0}")]
    NotRead(&'static str),
    #[error(transparent)]
    Socket(#[from] std::io::Error),
}

/// What a handled request leads to: a response, or `None` if the client expects none.
pub(super) type Handled = Result<Option<Frame>, Closed>;

/// A request that has arrived and is not handled yet.
struct Arrived {
    header: RequestHeader,
    /// `None` for an `ApiVersions` request in a version that the broker does not know.
    body: Option<RequestBody>,
    reserved: Reserved,
    at: Instant,
}

/// A request that is being handled.
struct Open {
    api: ApiKey,
    version: i16,
    arrived: Instant,
    handled: BoxFuture<'static, Handled>,
    /// Keeps the connection from counting as idle.
    call: CallGuard,
}

/// State of one connection.
pub(super) struct Connection {
    server: Arc<Server>,
    caller: Caller,
    calls: ConnectionCalls,
    /// Name of the client in its last request.
    client_id: ByteString,
    software: Software,
    producing: Producing,
    /// Requests that are being handled, in the order in which their responses leave.
    open: VecDeque<Open>,
    next: Option<Arrived>,
}

impl Connection {
    pub(super) fn new(server: Arc<Server>, calls: ConnectionCalls) -> Self {
        let caller = Caller::anonymous(Some(calls.peer()));
        let writer = Writer::new(Arc::clone(&server.node), caller.clone(), Producing::answer);
        Self {
            software: server.metrics.software(""),
            server,
            caller,
            calls,
            client_id: ByteString::new(),
            producing: Producing::new(writer),
            open: VecDeque::new(),
            next: None,
        }
    }

    /// Serves the client until it closes the connection, or until the broker shuts down. Logs the reason if the broker
    /// closes the connection.
    pub(super) async fn serve(mut self, socket: impl AsyncRead + AsyncWrite + Send) {
        let address = self.calls.peer();
        match self.exchange(socket).await {
            Ok(()) => self.finish_writes().await,
            Err(Closed::Socket(error) | Closed::Frame(FrameError::Socket(error))) => {
                tracing::debug!(%address, %error, "a Kafka client's connection has ended");
            }
            Err(reason) => self.server.report_closed(address, &self.client_id, &reason),
        }
    }

    /// Receives requests and sends responses until the connection ends.
    async fn exchange(&mut self, socket: impl AsyncRead + AsyncWrite + Send) -> Result<(), Closed> {
        let (read, mut write) = split(socket);
        let limits = &self.server.node.config.limits;
        let mut frames = Frames::new(read, self.server.space.clone(), limits.message_timeout);
        let mut drained = self.server.node.drained();
        let mut drains = false;
        loop {
            self.start_next()?;
            if drains && self.open.is_empty() {
                return Ok(());
            }
            // Other requests may wait for minutes. A large frame behind one must not hold buffer space for so long.
            let may_reserve = self.open.back().is_none_or(|last| last.api == ApiKey::Produce);
            tokio::select! {
                biased;
                handled = next_handled(&mut self.producing, &mut self.open) => {
                    let Some(handled) = handled else { continue };
                    let Open { api, version, arrived, call, .. } = self.open.pop_front().expect("it was just handled");
                    let response = handled?;
                    let error = response.as_ref().map_or(ErrorCode::NONE, Frame::first_error);
                    self.server.metrics.handled(&self.software, api, version, arrived, error);
                    if let Some(response) = response {
                        let holds_space =
                            frames.holds_space() || self.next.as_ref().is_some_and(|next| !next.reserved.is_empty());
                        self.send(&mut write, response, holds_space).await?;
                    }
                    drop(call);
                }
                () = &mut drained, if !drains => drains = true,
                received = frames.next(may_reserve), if self.next.is_none() && !drains => match received? {
                    Some(received) => self.receive(received)?,
                    None => return Ok(()),
                },
            }
        }
    }

    /// Reads the header of a request, and queues the request.
    fn receive(&mut self, Received { frame, reserved, at }: Received) -> Result<(), Closed> {
        let parsed = parse_request(frame);
        let client_id = match &parsed {
            Ok((header, _)) | Err(RequestError::UnknownVersion(header)) => header.client_id.as_deref(),
            Err(RequestError::UnknownApi { client_id, .. }) => client_id.as_deref(),
            Err(RequestError::Malformed(_)) => Some(&*self.client_id),
        };
        let client_id = client_id.unwrap_or_default();
        if *client_id != *self.client_id {
            // A copy, because a slice would keep the whole frame in memory.
            self.client_id = client_id.into();
        }
        let (header, body) = match parsed {
            Ok((header, _)) if !is_served(header.api) => return Err(Closed::NotServed(header.api)),
            Ok((header, body)) => (header, Some(body)),
            Err(RequestError::UnknownVersion(header)) if header.api == ApiKey::ApiVersions => {
                (RequestHeader { version: 0, ..header }, None)
            }
            Err(error) => return Err(error.into()),
        };
        self.next = Some(Arrived { header, body, reserved, at });
        Ok(())
    }

    /// Starts to handle the request that has arrived, if it need not wait for earlier ones.
    fn start_next(&mut self) -> Result<(), Closed> {
        let may_start = |next: &mut Arrived| {
            let joins = next.header.api == ApiKey::Produce && self.open.len() < PRODUCES_MAX;
            !self.producing.is_backed_up() && self.open.back().is_none_or(|last| joins && last.api == ApiKey::Produce)
        };
        let Some(Arrived { header, body, reserved, at }) = self.next.take_if(may_start) else { return Ok(()) };
        let RequestHeader { api, version, correlation_id: id, .. } = header;
        let call = Call {
            node: Arc::clone(&self.server.node),
            caller: self.caller.clone(),
            api,
            version,
            client_id: self.client_id.clone(),
            listener: Arc::clone(&self.server.name),
        };
        let handled = match (api, body) {
            (_, None) => ready(Ok(Some(encode_response(version, id, &unknown_version())?))).boxed(),
            (ApiKey::ApiVersions, Some(body)) => {
                let request: ApiVersionsRequest = body.decode()?;
                self.software = self.server.metrics.software(&request.client_software_name);
                ready(Ok(Some(encode_response(version, id, &api_versions(&call, &request))?))).boxed()
            }
            (ApiKey::Produce, Some(body)) => {
                let request: ProduceRequest = body.decode()?;
                let is_answered = request.acks != 0;
                let written = self.producing.begin(call, request, reserved);
                let handled = written.map(move |written| match written.error {
                    Some(error) if !is_answered => Err(Closed::Refused(error.message)),
                    _ if !is_answered => Ok(None),
                    _ => Ok(Some(encode_response(version, id, &written.response)?)),
                });
                handled.boxed()
            }
            // The group copies and limits what it keeps of this request, so the wait for its members needs no space.
            (ApiKey::JoinGroup, Some(body)) => handle(call, id, body).boxed(),
            (_, Some(body)) => handle(call, id, body).inspect(move |_| drop(reserved)).boxed(),
        };
        self.open.push_back(Open { api, version, arrived: at, handled, call: self.calls.begin() });
        Ok(())
    }

    /// Sends a response. A consumer may process records for minutes before it reads on. It gets less time if its next
    /// request `holds_space`, because other clients may wait for that buffer space.
    async fn send(
        &mut self,
        write: &mut WriteHalf<impl AsyncWrite>,
        mut response: Frame,
        holds_space: bool,
    ) -> Result<(), Closed> {
        let node = &self.server.node;
        let (silence_max, key) = if holds_space {
            (node.config.limits.message_timeout, "`limits.message_timeout`")
        } else {
            (node.config.limits.idle_timeout, "`limits.idle_timeout`")
        };
        let mut too_late = pin!(async {
            node.drained().await;
            sleep(LAST_RESPONSE_TIME).await;
        });
        while response.has_remaining() {
            tokio::select! {
                biased;
                written = timeout(silence_max, write.write_buf(&mut response)) => {
                    written.map_err(|_| Closed::NotRead(key))??;
                }
                () = &mut too_late => return Err(Closed::NotRead("a second of the broker's shutdown")),
                // A batch that is not driven would block the queue for its shard's buffer space.
                () = poll_fn(|cx| {
                    self.producing.drive(cx);
                    Poll::Pending
                }) => {}
            }
        }
        Ok(())
    }

    /// Passes the batches that have arrived to their shards, although the client is gone. A client that wants no
    /// acknowledgements may close the connection right after its last batch.
    async fn finish_writes(mut self) {
        self.open.clear();
        poll_fn(|cx| {
            self.producing.drive(cx);
            if self.producing.is_idle() { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }
}

/// Drives the writes of all requests until the oldest request is handled. Returns `None` earlier if the writer has taken
/// the last waiting batch, because the next request may then begin.
async fn next_handled(producing: &mut Producing, open: &mut VecDeque<Open>) -> Option<Handled> {
    let was_backed_up = producing.is_backed_up();
    poll_fn(|cx| {
        producing.drive(cx);
        match open.front_mut().map(|oldest| oldest.handled.poll_unpin(cx)) {
            Some(Poll::Ready(handled)) => Poll::Ready(Some(handled)),
            _ if was_backed_up && !producing.is_backed_up() => Poll::Ready(None),
            _ => Poll::Pending,
        }
    })
    .await
}
