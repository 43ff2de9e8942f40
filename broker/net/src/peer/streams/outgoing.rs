//! The sending end of a gRPC stream. The link's task also drives the HTTP/2 connection, so a queued message reaches the
//! socket without waking another task.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Buf, Bytes, BytesMut};
use flowstone_protocol::Error;
use flowstone_protocol::peer as pb;
use h2::client::{Connection, ResponseFuture, SendRequest};
use h2::{PingPong, RecvStream, SendStream};
use prost::Message;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, timeout};
use tonic::Status;

use super::super::chunks::Chunks;
use super::super::end::End;
use super::super::link::Link;
use super::super::packer::Packer;
use super::super::shared::NetworkState;
use super::super::wire::{self, PREFIX_BYTES};
use crate::sockets::stream::ByteStream;

/// Maximum number of bytes that HTTP/2 buffers before it writes them to the socket.
const SEND_BUFFER_BYTES: usize = 2 << 20;
/// Maximum size of a response on an outgoing Raft stream. Responses are small: they either accept the stream or contain
/// an error.
const ANSWER_BYTES_MAX: usize = 16 << 10;
/// HTTP/2 flow-control window for the responses on an outgoing Raft stream.
const ANSWER_WINDOW_BYTES: u32 = 64 << 10;

/// A stream that another broker has accepted. Its connection carries nothing else.
pub(crate) struct Stream {
    connection: Connection<ByteStream, Chunks>,
    /// Keeps the connection open. The connection ends when this is dropped.
    _send_request: SendRequest<Chunks>,
    sender: SendStream<Chunks>,
    answers: Answers,
    ping: Option<PingPong>,
    /// When the HTTP/2 ping that is still unanswered was sent; `None` if there is no such ping.
    asked: Option<Instant>,
    keepalive: Interval,
}

impl Stream {
    /// Connects, waits until the other broker has accepted the stream, and checks that broker's identity.
    pub(crate) async fn open(link: &Link, shared: &NetworkState, address: &str) -> Result<Self, End> {
        let socket = shared.connect(address).await?;
        let handshake = h2::client::Builder::new()
            .enable_push(false)
            .initial_window_size(ANSWER_WINDOW_BYTES)
            .max_send_buffer_size(SEND_BUFFER_BYTES)
            .max_header_list_size(shared.config.limits.header_bytes)
            .handshake::<_, Chunks>(socket);
        let (mut send_request, mut connection) = handshake.await.map_err(end_of)?;
        let request = http::Request::post(format!("http://{address}{}", link.kind.path()))
            .header(http::header::CONTENT_TYPE, "application/grpc")
            .header(http::header::TE, "trailers")
            .body(())
            .map_err(|error| End::Broken(format!("{address} is not a valid address: {error}")))?;
        let (response, mut sender) = send_request.send_request(request, false).map_err(end_of)?;
        sender.send_data(wire::encode_hello(shared.hello_to(link.to)), false).map_err(end_of)?;
        let ping = connection.ping_pong();
        let mut keepalive = interval(shared.config.keepalive_interval);
        keepalive.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let answers = Answers { response: Some(response), body: None, received: BytesMut::new() };
        let mut stream =
            Self { connection, _send_request: send_request, sender, answers, ping, asked: None, keepalive };
        let answer = stream.answer(shared, address).await?;
        shared.check_answer(link.to, address, &answer)?;
        Ok(stream)
    }

    /// Sends queued messages until the stream ends. Returns why it ended. Cancelling this loses no message.
    pub(crate) async fn pump(&mut self, link: &Link, shared: &NetworkState, packer: &mut Packer) -> End {
        poll_fn(|cx| {
            if let Err(end) = self.send(link, shared, packer, cx) {
                return Poll::Ready(end);
            }
            if let Poll::Ready(answer) = self.poll_answer(cx) {
                return Poll::Ready(answer.err().unwrap_or_else(End::second_answer));
            }
            self.poll_keepalive(link, shared, packer, cx)
        })
        .await
    }

    /// Ends the stream, and waits until the other broker has delivered all of its messages.
    pub(crate) async fn finish(mut self, shared: &NetworkState, address: &str) -> Result<(), End> {
        self.sender.send_data(Chunks::default(), true).map_err(end_of)?;
        match self.answer(shared, address).await {
            Err(End::Finished) => Ok(()),
            answer => Err(answer.err().unwrap_or_else(End::second_answer)),
        }
    }

    async fn answer(&mut self, shared: &NetworkState, address: &str) -> Result<pb::StreamAnswer, End> {
        let answer = timeout(shared.config.hello_timeout, poll_fn(|cx| self.poll_answer(cx))).await;
        answer.unwrap_or_else(|_| Err(End::unanswered(address)))
    }

    fn poll_answer(&mut self, cx: &mut Context<'_>) -> Poll<Result<pb::StreamAnswer, End>> {
        if let Poll::Ready(answer) = self.answers.poll(cx) {
            return Poll::Ready(answer);
        }
        // Polling the connection writes the messages to the socket.
        Pin::new(&mut self.connection).poll(cx).map(|ended| Err(closed(ended)))
    }

    /// Passes queued messages to HTTP/2 until its buffer is full.
    fn send(
        &mut self,
        link: &Link,
        shared: &NetworkState,
        packer: &mut Packer,
        cx: &mut Context<'_>,
    ) -> Result<(), End> {
        while packer.has_messages(link, shared, cx) {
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
            let referrer = Some(shared.parcels.referrer(link.to));
            let packed = packer.pack(link, shared, |group| (group.len(), wire::encode_referring(group, referrer)));
            if let Some((count, message)) = packed {
                shared.counters.sent(count, message.remaining());
                self.sender.send_data(message, false).map_err(end_of)?;
            }
        }
        Ok(())
    }

    fn poll_keepalive(
        &mut self,
        link: &Link,
        shared: &NetworkState,
        packer: &mut Packer,
        cx: &mut Context<'_>,
    ) -> Poll<End> {
        let Some(ping) = &mut self.ping else { return Poll::Pending };
        if self.asked.is_some() {
            match ping.poll_pong(cx) {
                Poll::Ready(Ok(_)) => self.asked = None,
                Poll::Ready(Err(error)) => return Poll::Ready(end_of(error)),
                Poll::Pending => {}
            }
        }
        while self.keepalive.poll_tick(cx).is_ready() {
            packer.report_overflow(link, shared);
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
                        _ => End::Finished,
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
    error.get_io().map_or_else(|| End::Broken(error.to_string()), End::of_socket)
}
