//! Sends messages on a stream to another broker. One task connects, sends queued messages, and connects again when the
//! stream breaks.
//!
//! Messages are lost in two cases:
//!
//! - A message is dropped if its queue is full.
//! - All queued messages are dropped if the stream breaks.
//!
//! In both cases the shards (the threads that run the replicas) are notified through `PeerEvents::unreachable`. If the
//! other broker has closed the connection, they are also notified through `PeerEvents::peer_gone`.
//!
//! The sending task also drives the HTTP/2 connection itself, so a queued message reaches the socket without waking
//! another task.

use std::future::{Future, poll_fn};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use flowstone_backoff::Backoff;
use flowstone_protocol::peer as pb;
use flowstone_protocol::{BrokerId, Error, ErrorCode};
use flowstone_replication::GroupMessage;
use h2::client::{Connection, ResponseFuture, SendRequest};
use h2::{PingPong, RecvStream, SendStream};
use prost::Message;
use rand::RngExt;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, sleep, timeout};
use tonic::Status;

use super::chunks::Chunks;
use super::client::PeerClient;
use super::identity::check_answerer;
use super::link::Link;
use super::shared::NetworkState;
use super::stream_kind::StreamKind;
use super::tls;
use super::wire::{self, PREFIX_BYTES};
use crate::sockets::stream::ByteStream;

/// Target size of the gRPC messages into which Raft messages are packed. Each is sent as one HTTP/2 frame, and this
/// size makes the cost per frame negligible.
pub(crate) const MESSAGE_BYTES_AIM: usize = 1 << 20;
/// Maximum number of items (Raft messages, heartbeats and log entries) packed into one gRPC message. A Raft message
/// that exceeds this limit by itself is sent alone.
const MESSAGE_ITEMS_MAX: usize = 8 << 10;
/// Maximum number of bytes that HTTP/2 buffers before it writes them to the socket.
const SEND_BUFFER_BYTES: usize = 2 << 20;
/// Maximum size of a response on an outgoing Raft stream. Responses are small: they either accept the stream or contain
/// an error.
const ANSWER_BYTES_MAX: usize = 16 << 10;
/// HTTP/2 flow-control window for the responses on an outgoing Raft stream.
const ANSWER_WINDOW_BYTES: u32 = 64 << 10;
/// Minimum interval between two notifications to Raft that a full send queue has dropped messages.
const REPORT_EVERY: Duration = Duration::from_millis(100);
/// Delay before reconnecting if a broker's address turns out to belong to a different broker. The delay ends early if
/// the intended broker connects to this one or gets a new address.
const WRONG_BROKER_PAUSE: Duration = Duration::from_secs(5);

const _: () = assert!(MESSAGE_ITEMS_MAX < wire::ITEMS_MAX);
/// Capacity, in Raft messages, to which the buffer of an outgoing stream shrinks after a burst.
const GROUP_KEPT: usize = 256;

/// Reason why a stream to another broker ended.
#[derive(Debug)]
enum End {
    /// The other broker refused the stream, or ended it with an error.
    Refused(Error),
    /// The other broker closed or reset the connection.
    Gone(String),
    /// The stream failed for a reason that no other variant covers. Holds a description of the failure.
    Broken(String),
    /// The other broker has a new address, or has left the cluster.
    Moved,
}

/// Runs a stream to another broker until the network stops or that broker leaves the cluster. Opens the stream when
/// there is something to send.
pub(crate) async fn run(link: Arc<Link>, shared: Arc<NetworkState>) {
    let mut stop = shared.stop.subscribe();
    let mut book = shared.book.watch();
    let mut backoff = Backoff::default();
    loop {
        tokio::select! {
            () = poll_fn(|cx| link.queue.poll_work(cx)) => {}
            _ = stop.wait_for(|stop| *stop) => return,
            () = link.over.notified() => return,
        }
        book.mark_unchanged();
        let end = tokio::select! {
            end = link.session(&shared, &mut backoff) => end,
            _ = stop.wait_for(|stop| *stop) => return,
        };
        link.log_end(&end);
        link.set_lost(&shared, true);
        // The queued messages would be outdated by the time the next stream is open. Raft sends the important ones
        // again.
        shared.counters.dropped(link.queue.clear());
        shared.unreachable(link.to);
        let delay = backoff.failed(shared.config.backoff_min..=shared.config.backoff_max);
        let mut pause = delay.mul_f64(rand::rng().random_range(0.5..1.0));
        if let End::Refused(Error { code: ErrorCode::PermissionDenied, .. }) = end
            && link.is_address_reused(&shared).await
        {
            pause = WRONG_BROKER_PAUSE;
        }
        tokio::select! {
            () = sleep(pause) => {}
            () = link.retry.notified() => {}
            // The address of the other broker may have changed.
            _ = book.changed() => {}
            _ = stop.wait_for(|stop| *stop) => return,
        }
    }
}

impl Link {
    /// Opens a Raft stream to the other broker, and sends messages until the stream ends. Returns why it ended. Resets
    /// the reconnect delay `backoff` to its minimum once the other broker accepts the stream.
    async fn session(&self, shared: &NetworkState, backoff: &mut Backoff) -> End {
        let mut stream = match self.open(shared).await {
            Ok(stream) => stream,
            Err(end) => return end,
        };
        if let Err(end) = stream.until_accepted(shared).await {
            return end;
        }
        backoff.succeeded();
        self.log_open(&stream.address);
        self.connected.store(true, Ordering::Relaxed);
        self.set_lost(shared, false);
        shared.counters.connected();
        let end = stream.pump(self, shared).await;
        self.connected.store(false, Ordering::Relaxed);
        self.report_end(shared, &end);
        end
    }

    /// Returns whether a different broker now answers at the address of this stream's target broker.
    async fn is_address_reused(&self, shared: &Arc<NetworkState>) -> bool {
        let Some(entry) = shared.book.get(self.to).filter(|entry| !entry.address.is_empty()) else { return false };
        PeerClient::new(Arc::clone(shared)).other_broker(self.to, &entry.address).await.is_some()
    }

    /// Records whether the other broker is out of reach. Only the vote stream counts: a leader's heartbeats soon open it
    /// again, while the append stream stays closed until there are entries to send.
    fn set_lost(&self, shared: &NetworkState, is_lost: bool) {
        if self.kind == StreamKind::Votes {
            shared.lost.send_if_modified(|lost| if is_lost { lost.insert(self.to) } else { lost.remove(&self.to) });
        }
    }

    fn log_open(&self, address: &str) {
        tracing::debug!(broker = %self.to, %address, stream = self.kind.name(), "connected to a broker");
        if self.reach.lock().opens() {
            tracing::info!(broker = %self.to, %address, "another broker is reachable again");
        }
    }

    fn log_end(&self, end: &End) {
        let why = match end {
            End::Refused(error) => error.message.clone(),
            End::Gone(why) | End::Broken(why) => why.clone(),
            End::Moved => "its address has changed, or it has left the cluster".to_owned(),
        };
        let lasts = self.reach.lock().fails(self.kind, std::time::Instant::now());
        match lasts {
            Some(lasts) => tracing::warn!(
                broker = %self.to, why, seconds = lasts.as_secs(),
                "another broker cannot be reached: start it if it is down, else check the network between the two \
                 brokers"
            ),
            None => tracing::debug!(broker = %self.to, stream = self.kind.name(), why, "no stream to a broker"),
        }
    }

    /// Notifies this broker's shard threads if the stream ended because the remote broker has exited or is shutting
    /// down. There are two streams to each broker, for votes and for appends. Only the vote stream notifies, so that
    /// the shards are notified once.
    fn report_end(&self, shared: &NetworkState, end: &End) {
        let is_gone = match end {
            End::Gone(_) => true,
            End::Refused(error) => error.code == ErrorCode::ShuttingDown,
            End::Broken(_) | End::Moved => false,
        };
        if is_gone && self.kind == StreamKind::Votes {
            shared.peer_gone(self.to);
        }
    }

    async fn open(&self, shared: &NetworkState) -> Result<Stream, End> {
        let address = match shared.book.get(self.to) {
            Some(entry) if !entry.address.is_empty() => entry.address,
            _ => return Err(End::Broken("its peer address is not known".to_owned())),
        };
        let socket = tls::connect(shared.config.tls.as_deref(), &address, shared.config.connect_timeout).await;
        let socket = socket.map_err(|error| End::Broken(format!("cannot connect to {address}: {error}")))?;
        let handshake = h2::client::Builder::new()
            .enable_push(false)
            .initial_window_size(ANSWER_WINDOW_BYTES)
            .max_send_buffer_size(SEND_BUFFER_BYTES)
            .max_header_list_size(shared.config.limits.header_bytes)
            .handshake::<_, Chunks>(socket);
        let (mut send_request, mut connection) = handshake.await.map_err(end_of)?;
        let request = http::Request::post(format!("http://{address}{}", self.kind.path()))
            .header(http::header::CONTENT_TYPE, "application/grpc")
            .header(http::header::TE, "trailers")
            .body(())
            .map_err(|error| End::Broken(format!("{address} is not a valid address: {error}")))?;
        let (response, mut sender) = send_request.send_request(request, false).map_err(end_of)?;
        let mut caller = shared.identity().to_caller(Some(self.to));
        caller.known_generation = shared.book.generations().of(self.to);
        sender.send_data(wire::encode_hello(caller), false).map_err(end_of)?;
        let ping = connection.ping_pong();
        let mut keepalive = interval(shared.config.keepalive_interval);
        keepalive.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Ok(Stream {
            to: self.to,
            connection,
            _send_request: send_request,
            sender,
            answers: Answers { response: Some(response), body: None, received: BytesMut::new() },
            ping,
            asked: None,
            keepalive,
            address,
            group: Vec::new(),
            has_unreported_drops: false,
            reported_at: None,
        })
    }
}

/// An open stream to another broker. Its connection carries nothing else.
struct Stream {
    to: BrokerId,
    /// Address to which the connection was opened.
    address: String,
    connection: Connection<ByteStream, Chunks>,
    /// Keeps the connection open. The connection ends when this is dropped.
    _send_request: SendRequest<Chunks>,
    sender: SendStream<Chunks>,
    answers: Answers,
    ping: Option<PingPong>,
    /// When the HTTP/2 ping that is still unanswered was sent; `None` if there is no such ping.
    asked: Option<Instant>,
    keepalive: Interval,
    /// Reusable buffer for the Raft messages that are packed into the next gRPC message.
    group: Vec<GroupMessage>,
    /// Whether the queue has dropped messages and Raft has not been notified yet.
    has_unreported_drops: bool,
    /// When Raft was last notified of dropped messages.
    reported_at: Option<Instant>,
}

impl Stream {
    /// Waits until the other broker has accepted the stream. Then checks that broker's identity.
    async fn until_accepted(&mut self, shared: &NetworkState) -> Result<(), End> {
        let accepted = poll_fn(|cx| {
            if let Poll::Ready(answer) = self.answers.poll(cx) {
                return Poll::Ready(answer);
            }
            match Pin::new(&mut self.connection).poll(cx) {
                Poll::Ready(ended) => Poll::Ready(Err(closed(ended))),
                Poll::Pending => Poll::Pending,
            }
        });
        let answer = match timeout(shared.config.hello_timeout, accepted).await {
            Ok(answer) => answer?,
            Err(_) => return Err(End::Broken(format!("{} does not answer", self.address))),
        };
        let own = shared.identity();
        check_answerer(&own, &shared.book, self.to, &self.address, answer.hello.as_ref()).map_err(End::Refused)?;
        Ok(())
    }

    /// Sends queued messages until the stream ends. Returns why it ended.
    async fn pump(&mut self, link: &Link, shared: &NetworkState) -> End {
        let mut book = shared.book.watch();
        loop {
            tokio::select! {
                biased;
                end = poll_fn(|cx| self.poll(link, shared, cx)) => return end,
                changed = book.changed() => {
                    let entry = shared.book.get(self.to);
                    if changed.is_err() || entry.is_none_or(|entry| entry.address != self.address) {
                        return End::Moved;
                    }
                }
            }
        }
    }

    fn poll(&mut self, link: &Link, shared: &NetworkState, cx: &mut Context<'_>) -> Poll<End> {
        if let Err(end) = self.send(link, shared, cx) {
            return Poll::Ready(end);
        }
        match self.answers.poll(cx) {
            // A broker that has accepted the stream sends nothing more until the stream ends.
            Poll::Ready(Ok(_)) => {
                return Poll::Ready(End::Broken("unexpected second response on the stream".to_owned()));
            }
            Poll::Ready(Err(end)) => return Poll::Ready(end),
            Poll::Pending => {}
        }
        // Polling the connection writes the messages to the socket.
        if let Poll::Ready(ended) = Pin::new(&mut self.connection).poll(cx) {
            return Poll::Ready(closed(ended));
        }
        self.poll_keepalive(shared, cx)
    }

    /// Passes queued messages to HTTP/2 until its buffer is full.
    fn send(&mut self, link: &Link, shared: &NetworkState, cx: &mut Context<'_>) -> Result<(), End> {
        while link.queue.poll_work(cx).is_ready() {
            self.has_unreported_drops |= link.queue.take_overflow();
            self.report_overflow(shared);
            if link.queue.is_empty() {
                continue;
            }
            self.sender.reserve_capacity(1);
            while self.sender.capacity() == 0 {
                match self.sender.poll_capacity(cx) {
                    Poll::Ready(Some(Ok(_))) => {}
                    Poll::Ready(Some(Err(error))) => return Err(end_of(error)),
                    // The stream has ended, or HTTP/2 has no buffer space. If the stream has ended, the other broker's
                    // answer says why.
                    Poll::Ready(None) | Poll::Pending => return Ok(()),
                }
            }
            link.queue.take(&mut self.group, MESSAGE_ITEMS_MAX, MESSAGE_BYTES_AIM);
            self.group.retain(|message| fits(shared, message));
            if self.group.is_empty() {
                continue;
            }
            let message = wire::encode(&self.group);
            shared.counters.sent(self.group.len(), message.remaining());
            self.group.clear();
            self.sender.send_data(message, false).map_err(end_of)?;
        }
        // An idle stream keeps only little memory after a burst of messages.
        self.group.shrink_to(GROUP_KEPT);
        Ok(())
    }

    /// Notifies Raft that a full queue has dropped messages, at most once per [`REPORT_EVERY`].
    fn report_overflow(&mut self, shared: &NetworkState) {
        if self.has_unreported_drops && self.reported_at.is_none_or(|reported_at| reported_at.elapsed() >= REPORT_EVERY)
        {
            self.has_unreported_drops = false;
            self.reported_at = Some(Instant::now());
            shared.unreachable(self.to);
        }
    }

    fn poll_keepalive(&mut self, shared: &NetworkState, cx: &mut Context<'_>) -> Poll<End> {
        let Some(ping) = &mut self.ping else { return Poll::Pending };
        if self.asked.is_some() {
            match ping.poll_pong(cx) {
                Poll::Ready(Ok(_)) => self.asked = None,
                Poll::Ready(Err(error)) => return Poll::Ready(end_of(error)),
                Poll::Pending => {}
            }
        }
        while self.keepalive.poll_tick(cx).is_ready() {
            self.report_overflow(shared);
            let Some(ping) = &mut self.ping else { return Poll::Pending };
            match self.asked {
                Some(asked) if asked.elapsed() >= shared.config.keepalive_timeout => {
                    return Poll::Ready(End::Broken(format!("no response to a ping for {:.1?}", asked.elapsed())));
                }
                Some(_) => {}
                None => {
                    self.asked = Some(Instant::now());
                    if let Err(error) = ping.send_ping(h2::Ping::opaque()) {
                        return Poll::Ready(end_of(error));
                    }
                    // The ping is written only when the connection is polled again.
                    cx.waker().wake_by_ref();
                }
            }
        }
        Poll::Pending
    }
}

/// Returns whether `message` is within the receiver's size limits. An oversized message is a bug; it is logged and
/// counted as dropped.
fn fits(shared: &NetworkState, message: &GroupMessage) -> bool {
    let (bytes, items) = (wire::bytes_of(message), wire::items_of(message));
    if bytes <= shared.config.message_bytes_max && items <= wire::ITEMS_MAX {
        return true;
    }
    tracing::error!(
        partition = %message.tp,
        bytes,
        items,
        "dropped a Raft message that exceeds the size limit; report this bug"
    );
    shared.counters.dropped(1);
    false
}

/// Reads the responses on an outgoing Raft stream. A response either accepts the stream or says why the other broker
/// refuses or ends it.
struct Answers {
    response: Option<ResponseFuture>,
    body: Option<RecvStream>,
    received: BytesMut,
}

impl Answers {
    /// Polls for the other broker's next response. Returns an error once the Raft stream has ended.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<pb::StreamAnswer, End>> {
        loop {
            if let Some(response) = &mut self.response {
                let Poll::Ready(response_head) = Pin::new(response).poll(cx) else { return Poll::Pending };
                self.response = None;
                let (head, body) = response_head.map_err(end_of)?.into_parts();
                if let Some(status) = Status::from_header_map(&head.headers) {
                    return Poll::Ready(Err(refused(&status)));
                }
                if head.status != http::StatusCode::OK {
                    return Poll::Ready(Err(End::Broken(format!(
                        "the remote side is not a broker: HTTP status {}",
                        head.status
                    ))));
                }
                self.body = Some(body);
            }
            match self.next_message() {
                Ok(Some(answer)) => {
                    return Poll::Ready(match &answer.error {
                        Some(error) => Err(End::Refused(Error::from_detail(error))),
                        None => Ok(answer),
                    });
                }
                Ok(None) => {}
                Err(why) => return Poll::Ready(Err(End::Broken(why))),
            }
            let Some(body) = &mut self.body else { return Poll::Pending };
            match body.poll_data(cx) {
                Poll::Ready(Some(Ok(data))) => {
                    // An error means that the stream has ended. The next poll returns the reason.
                    drop(body.flow_control().release_capacity(data.len()));
                    self.received.extend_from_slice(&data);
                }
                Poll::Ready(Some(Err(error))) => return Poll::Ready(Err(end_of(error))),
                Poll::Ready(None) => {
                    let Poll::Ready(trailers) = body.poll_trailers(cx) else { return Poll::Pending };
                    let trailers = trailers.map_err(end_of)?;
                    let status = trailers.as_ref().and_then(Status::from_header_map);
                    return Poll::Ready(Err(match status {
                        Some(status) if status.code() != tonic::Code::Ok => refused(&status),
                        _ => End::Broken("the other side ended the stream".to_owned()),
                    }));
                }
                Poll::Pending => return Poll::Pending,
            }
        }
    }

    fn next_message(&mut self) -> Result<Option<pb::StreamAnswer>, String> {
        let Some((prefix, rest)) = self.received.split_first_chunk::<PREFIX_BYTES>() else { return Ok(None) };
        let [flag, length @ ..] = *prefix;
        let bytes = u32::from_be_bytes(length) as usize;
        if flag != 0 || bytes > ANSWER_BYTES_MAX {
            return Err("the remote side is not a broker".to_owned());
        }
        if rest.len() < bytes {
            return Ok(None);
        }
        self.received.advance(PREFIX_BYTES);
        let message: Bytes = self.received.split_to(bytes).freeze();
        pb::StreamAnswer::decode(message).map(Some).map_err(|error| format!("the remote side is not a broker: {error}"))
    }
}

fn refused(status: &Status) -> End {
    match Error::from_status(status) {
        Some(error) => End::Refused(error),
        None => End::Broken(format!(
            "the remote side is not a broker's peer listener: {:?} {}",
            status.code(),
            status.message()
        )),
    }
}

/// Converts the result of a closed HTTP/2 connection into the reason why its Raft stream ended.
fn closed(ended: Result<(), h2::Error>) -> End {
    match ended {
        Ok(()) => End::Gone("the connection was closed".to_owned()),
        Err(error) => end_of(error),
    }
}

fn end_of(error: h2::Error) -> End {
    let is_gone = error.get_io().is_some_and(|error| {
        matches!(
            error.kind(),
            io::ErrorKind::ConnectionReset
                | io::ErrorKind::ConnectionAborted
                | io::ErrorKind::BrokenPipe
                | io::ErrorKind::UnexpectedEof
        )
    });
    if is_gone { End::Gone(error.to_string()) } else { End::Broken(error.to_string()) }
}
