//! Limits the memory for received gRPC requests.
//!
//! The windows of HTTP/2 only limit the bytes in HTTP/2's own buffers. They do not limit a message that is being
//! assembled, because its bytes have been read and the window is open again. A client that never finishes its messages
//! could make the broker keep a whole message for each call. These rules therefore apply to request bodies:
//!
//! - A message reserves [`BufferSpace`] for all of its bytes before its first byte is passed to the decoder. The space
//!   is released once the call's handler has consumed the message.
//! - A call ends if its client stops in the middle of a message. A call that is not client-streaming also ends if its
//!   one message does not arrive in time.
//!
//! If there is no space for the next message, the broker stops reading the request. The HTTP/2 window then fills up,
//! and the client has to wait.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use flowstone_protocol::frames::PREFIX_BYTES;
use futures::future::BoxFuture;
use http_body::{Body as HttpBody, Frame, SizeHint};
use parking_lot::Mutex;
use tokio::time::{Sleep, sleep};
use tonic::Status;
use tonic::body::Body;

use super::buffer_space::{BufferSpace, FREE_BYTES_MAX, Reserved};

/// Number of bytes of an unfinished message that a client must send per `limits.message_timeout`. Without this minimum,
/// a client could hold buffer space indefinitely by trickling bytes.
pub(crate) const PROGRESS_BYTES_MIN: usize = 1 << 20;
/// Paths of the client-streaming gRPC calls, in which a client may pause indefinitely between messages.
const STREAMS: &[&str] = &[
    "/flowstone.v1.Log/Produce",
    "/flowstone.v1.Log/Fetch",
    "/flowstone.v1.Keys/Exchange",
    "/flowstone.v1.Mirrors/AppendCopied",
    "/flowstone.v1.Groups/Session",
    "/flowstone.v1.Queues/Work",
    "/flowstone.v1.Auth/Login",
    "/flowstone.peer.v1.Peer/Votes",
    "/flowstone.peer.v1.Peer/Appends",
    "/flowstone.peer.v1.Peer/Relay",
    "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
];
/// Paths of the gRPC calls that need no login. Their messages are exempt from the memory budget for incoming requests,
/// so that unauthenticated clients cannot use the budget up. The handlers of these calls must therefore refuse messages
/// above [`PUBLIC_BYTES_MAX`].
pub const PUBLIC: [&str; 4] = [
    "/flowstone.v1.Auth/Login",
    "/grpc.health.v1.Health/Check",
    "/grpc.health.v1.Health/Watch",
    "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
];
/// Maximum size in bytes of a request message in the gRPC calls that need no login.
pub const PUBLIC_BYTES_MAX: usize = FREE_BYTES_MAX as usize;

/// Limits how much memory a listener's incoming requests may use, and how long they may take to arrive.
#[derive(Clone, Debug)]
pub struct Receiving {
    space: BufferSpace,
    /// Maximum time for which a client may be silent in the middle of a message.
    message_timeout: Duration,
}

impl Receiving {
    pub fn new(space: BufferSpace, message_timeout: Duration) -> Self {
        Self { space, message_timeout }
    }

    /// Wraps the request body of a call to `path` so that each message reserves buffer space. The handler frees that
    /// space through the returned [`CallReservations`]. Any remainder is freed when the body is dropped.
    pub(crate) fn meter(&self, path: &str, body: Body) -> (Body, CallReservations) {
        let held = CallReservations::default();
        let metered = MeteredBody {
            inner: body,
            receiving: self.clone(),
            held: held.clone(),
            is_stream: STREAMS.contains(&path),
            is_public: PUBLIC.contains(&path),
            pending: Bytes::new(),
            prefix: [0; PREFIX_BYTES],
            prefix_bytes: 0,
            rest: 0,
            waiting: None,
            progress_bytes: 0,
            deadline: None,
        };
        (Body::new(metered), held)
    }
}

/// Buffer space reserved for the received messages of one gRPC call, oldest message first.
#[derive(Clone, Debug, Default)]
pub struct CallReservations {
    /// Buffer space that is reserved for each message of the call, oldest message first. The mutex is never held across
    /// an `await`.
    messages: Arc<Mutex<VecDeque<Reserved>>>,
}

impl CallReservations {
    /// Releases the buffer space of the oldest message. A handler calls this once it has consumed the message.
    pub fn release(&self) {
        drop(self.take());
    }

    /// Returns the buffer space of the oldest message, for a handler that consumes its messages in any order.
    pub fn take(&self) -> Reserved {
        self.messages.lock().pop_front().unwrap_or_default()
    }

    /// Frees the buffer space of the oldest message, for a handler that counts its memory elsewhere. The handler still
    /// releases or takes the message afterwards.
    pub fn free_oldest(&self) {
        if let Some(oldest) = self.messages.lock().front_mut() {
            *oldest = Reserved::default();
        }
    }

    fn push(&self, reserved: Reserved) {
        self.messages.lock().push_back(reserved);
    }
}

/// Wrapper around the body of a gRPC request. It limits memory use by reserving buffer space for each message before it
/// passes the message to the decoder.
struct MeteredBody {
    inner: Body,
    receiving: Receiving,
    held: CallReservations,
    /// Whether this is a client-streaming call, in which no timeout applies between messages.
    is_stream: bool,
    /// Whether clients may make this gRPC call without logging in. The broker reserves no buffer space for the messages
    /// of such a call.
    is_public: bool,
    /// Received bytes that have not been passed on yet. They begin with a message that waits for buffer space.
    pending: Bytes,
    /// Bytes of the next gRPC message's prefix that have arrived so far. `prefix_bytes` is their number.
    prefix: [u8; PREFIX_BYTES],
    prefix_bytes: usize,
    /// Number of bytes of the current message that have not arrived yet.
    rest: usize,
    /// The incoming gRPC message that is waiting for buffer space, if any. Holds the future that reserves the space,
    /// and how many bytes of the message (including its length prefix) have not been passed to the decoder yet.
    waiting: Option<(BoxFuture<'static, Reserved>, usize)>,
    /// Number of bytes received since `deadline` was set.
    progress_bytes: usize,
    /// Time at which the gRPC call fails if the client has stalled. `None` while the broker is not waiting for bytes
    /// from the client.
    deadline: Option<Pin<Box<Sleep>>>,
}

impl MeteredBody {
    /// Reserves buffer space for the gRPC messages in the received bytes `data`, and returns the bytes that may go to
    /// the decoder. If space runs out, the remaining bytes wait in the field `pending`.
    fn admit(&mut self, mut data: Bytes) -> Bytes {
        let mut seen = 0;
        while seen < data.len() {
            if self.rest > 0 {
                let step = self.rest.min(data.len() - seen);
                self.rest -= step;
                seen += step;
                if self.rest == 0 {
                    self.begin_anew();
                }
                continue;
            }
            let begin = seen;
            let step = (PREFIX_BYTES - self.prefix_bytes).min(data.len() - seen);
            self.prefix[self.prefix_bytes..self.prefix_bytes + step].copy_from_slice(&data[seen..seen + step]);
            self.prefix_bytes += step;
            seen += step;
            if self.prefix_bytes < PREFIX_BYTES {
                break;
            }
            self.prefix_bytes = 0;
            let [_, length @ ..] = self.prefix;
            let length = u32::from_be_bytes(length);
            if self.is_public {
                self.rest = length as usize;
                continue;
            }
            if !self.is_stream {
                // The gRPC server drops further messages of a call for a single one, and no handler releases them.
                self.held.release();
            }
            match self.receiving.space.try_reserve(length) {
                Some(reserved) => {
                    self.held.push(reserved);
                    self.rest = length as usize;
                }
                None => {
                    let reserving = Box::pin(self.receiving.space.reserve(length));
                    self.waiting = Some((reserving, length as usize + seen - begin));
                    // The prefix has been read already. It is passed on together with its message.
                    self.pending = data.split_off(begin);
                    return data;
                }
            }
        }
        data
    }

    /// Clears the deadline by which the client must send more of its message. The deadline is set again when the broker
    /// next waits for bytes from the client.
    fn begin_anew(&mut self) {
        self.progress_bytes = 0;
        self.deadline = None;
    }

    /// Polls the message timeout. Yields an error if the client has stalled in the middle of a message.
    fn check(&mut self, cx: &mut Context<'_>) -> Poll<Status> {
        if self.is_stream && self.rest == 0 && self.prefix_bytes == 0 {
            self.begin_anew();
            return Poll::Pending;
        }
        let timeout = self.receiving.message_timeout;
        let deadline = self.deadline.get_or_insert_with(|| Box::pin(sleep(timeout)));
        ready!(deadline.as_mut().poll(cx));
        let why = format!("a request was not finished within {timeout:?} (limits.message_timeout); send it again");
        Poll::Ready(Status::deadline_exceeded(why))
    }
}

impl HttpBody for MeteredBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let body = &mut *self;
        loop {
            if let Some((reserving, to_come)) = &mut body.waiting {
                let reserved = ready!(reserving.as_mut().poll(cx));
                body.rest = *to_come;
                body.waiting = None;
                body.held.push(reserved);
            }
            if !body.pending.is_empty() {
                let pending = std::mem::take(&mut body.pending);
                let data = body.admit(pending);
                if !data.is_empty() {
                    return Poll::Ready(Some(Ok(Frame::data(data))));
                }
                continue;
            }
            match Pin::new(&mut body.inner).poll_frame(cx) {
                Poll::Ready(Some(Ok(frame))) => match frame.into_data() {
                    Ok(data) => {
                        body.progress_bytes += data.len();
                        if body.progress_bytes >= PROGRESS_BYTES_MIN {
                            body.begin_anew();
                        }
                        let data = body.admit(data);
                        if !data.is_empty() {
                            return Poll::Ready(Some(Ok(Frame::data(data))));
                        }
                    }
                    Err(frame) => return Poll::Ready(Some(Ok(frame))),
                },
                Poll::Ready(end) => return Poll::Ready(end),
                Poll::Pending => return body.check(cx).map(|late| Some(Err(late))),
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.pending.is_empty() && self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

impl Drop for MeteredBody {
    fn drop(&mut self) {
        self.held.messages.lock().clear();
    }
}

#[cfg(test)]
mod tests {
    use futures::future::poll_fn;
    use tokio::sync::mpsc;

    use super::*;

    /// Returns a request body, and a sender for its content.
    fn body() -> (mpsc::UnboundedSender<Bytes>, Body) {
        struct Sent(mpsc::UnboundedReceiver<Bytes>);
        impl HttpBody for Sent {
            type Data = Bytes;
            type Error = Status;
            fn poll_frame(
                mut self: Pin<&mut Self>,
                cx: &mut Context<'_>,
            ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
                self.0.poll_recv(cx).map(|bytes| bytes.map(|bytes| Ok(Frame::data(bytes))))
            }
        }
        let (sender, receiver) = mpsc::unbounded_channel();
        (sender, Body::new(Sent(receiver)))
    }

    /// Returns receive limits for a test, with `bytes_max` bytes of buffer space. Unlike in a real broker, even small
    /// messages must reserve space.
    fn metering(bytes_max: usize, message_timeout: Duration) -> Receiving {
        Receiving::new(BufferSpace::counting_all(bytes_max), message_timeout)
    }

    fn message(bytes: usize) -> Vec<u8> {
        let mut message = vec![0];
        message.extend_from_slice(&(bytes as u32).to_be_bytes());
        message.extend((0..bytes).map(|at| at as u8));
        message
    }

    async fn next(body: &mut Body) -> Result<Bytes, Status> {
        let frame = poll_fn(|cx| Pin::new(&mut *body).poll_frame(cx)).await.expect("no end");
        frame.map(|frame| frame.into_data().expect("bytes"))
    }

    /// Applies the memory and time limits of `receiving` to `body`. Treats `body` as the request of a client-streaming
    /// gRPC call.
    fn meter(receiving: &Receiving, body: Body) -> (Body, CallReservations) {
        receiving.meter(STREAMS[0], body)
    }

    async fn waits(body: &mut Body) -> bool {
        tokio::time::timeout(Duration::from_millis(20), next(body)).await.is_err()
    }

    #[tokio::test]
    async fn message_waits_for_buffer_space_and_releases_it() {
        let receiving = metering(100, Duration::from_secs(600));
        let (first, body_one) = body();
        let (second, body_two) = body();
        let (mut one, held_one) = meter(&receiving, body_one);
        let (mut two, held_two) = meter(&receiving, body_two);
        first.send(message(60)[..20].to_vec().into()).expect("open");
        second.send(message(60).into()).expect("open");
        assert_eq!(next(&mut one).await.expect("bytes").len(), 20);
        assert_eq!(receiving.space.free(), 40, "a partly received message reserves space for all of its bytes");
        assert!(waits(&mut two).await, "the second message does not fit");
        held_one.release();
        assert_eq!(next(&mut two).await.expect("bytes"), message(60));
        drop((held_two, two));
        assert_eq!(receiving.space.free(), 100, "an ended call releases its buffer space");
    }

    #[tokio::test]
    async fn complete_messages_pass_before_waiting_one() {
        let receiving = metering(100, Duration::from_secs(600));
        let (sender, body) = body();
        let (mut metered, held) = meter(&receiving, body);
        // Three messages in frames of 7 bytes. The third one finds no buffer space until the first is taken.
        let wire = [message(40), message(50), message(30), message(0)].concat();
        for frame in wire.chunks(7) {
            sender.send(frame.to_vec().into()).expect("open");
        }
        let mut received = Vec::new();
        while received.len() < 100 {
            received.extend_from_slice(&next(&mut metered).await.expect("bytes"));
        }
        assert_eq!(received.len(), 100, "the two that fit, and nothing of the third");
        assert!(waits(&mut metered).await);
        held.release();
        while received.len() < wire.len() {
            received.extend_from_slice(&next(&mut metered).await.expect("bytes"));
        }
        assert_eq!(received, wire);
        assert_eq!(receiving.space.free(), 100 - 50 - 30);
    }

    #[tokio::test]
    async fn messages_that_no_handler_releases_do_not_pile_up() {
        let receiving = metering(100, Duration::from_secs(600));
        for (path, kept) in [("/flowstone.v1.Log/Metadata", 1), (PUBLIC[1], 0), (PUBLIC[3], 0)] {
            let (sender, body) = body();
            let (mut metered, held) = receiving.meter(path, body);
            let wire = message(10).repeat(5);
            sender.send(wire.clone().into()).expect("open");
            assert_eq!(next(&mut metered).await.expect("bytes"), wire);
            assert_eq!((held.messages.lock().len(), receiving.space.free()), (kept, 100 - 10 * kept), "{path}");
        }
    }

    #[tokio::test]
    async fn message_larger_than_budget_passes_alone() {
        let receiving = metering(100, Duration::from_secs(600));
        let (sender, body) = body();
        let (mut metered, _held) = meter(&receiving, body);
        sender.send(message(1_000).into()).expect("open");
        assert_eq!(next(&mut metered).await.expect("bytes").len(), 1_005);
        assert_eq!(receiving.space.free(), 0);
    }

    #[tokio::test]
    async fn unfinished_message_ends_its_call() {
        let receiving = metering(100, Duration::from_millis(20));
        let (sender, body) = body();
        let (mut metered, _held) = meter(&receiving, body);
        // The client may be silent for any time between two messages.
        let idle = tokio::time::timeout(Duration::from_millis(100), next(&mut metered)).await;
        assert!(idle.is_err(), "{idle:?}");
        sender.send(message(30)[..4].to_vec().into()).expect("open");
        assert_eq!(next(&mut metered).await.expect("bytes").len(), 4);
        let late = next(&mut metered).await.expect_err("too late");
        assert!(late.message().contains("limits.message_timeout"), "{late:?}");
    }

    #[tokio::test]
    async fn slow_message_ends_its_call() {
        let receiving = metering(1 << 20, Duration::from_millis(50));
        let (sender, dripping) = body();
        let (mut metered, _held) = meter(&receiving, dripping);
        sender.send(message(100_000)[..100].to_vec().into()).expect("open");
        let drip = async {
            loop {
                sender.send(Bytes::from_static(b"x")).expect("open");
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        let end = async {
            loop {
                if let Err(late) = next(&mut metered).await {
                    return late;
                }
            }
        };
        let late = tokio::select! { late = end => late, () = drip => unreachable!("it drips for ever") };
        assert!(late.message().contains("limits.message_timeout"), "{late:?}");
    }

    #[tokio::test]
    async fn small_messages_pass_without_buffer_space() {
        let receiving = Receiving::new(BufferSpace::new(100_000), Duration::from_secs(600));
        let (greedy, body_one) = body();
        let (small, body_two) = body();
        let (mut one, _held_one) = meter(&receiving, body_one);
        let (mut two, held_two) = meter(&receiving, body_two);
        greedy.send(message(100_000)[..100].to_vec().into()).expect("open");
        next(&mut one).await.expect("bytes");
        for _ in 0..10 {
            small.send(message(FREE_BYTES_MAX as usize).into()).expect("open");
            assert_eq!(next(&mut two).await.expect("bytes").len(), FREE_BYTES_MAX as usize + PREFIX_BYTES);
            held_two.release();
        }
        small.send(message(FREE_BYTES_MAX as usize + 1).into()).expect("open");
        assert!(futures::poll!(Box::pin(next(&mut two))).is_pending(), "a larger one waits");
        drop((one, greedy));
        assert!(next(&mut two).await.is_ok());
    }

    #[tokio::test]
    async fn call_that_takes_one_message_ends_without_it() {
        let receiving = metering(100, Duration::from_millis(20));
        for sent in [&[][..], &message(7)] {
            let (sender, body) = body();
            let (mut metered, _held) = receiving.meter("/flowstone.v1.Log/Metadata", body);
            if !sent.is_empty() {
                sender.send(sent.to_vec().into()).expect("open");
                assert_eq!(next(&mut metered).await.expect("bytes"), sent);
            }
            // The client does not close its side of the call either.
            let late = tokio::time::timeout(Duration::from_secs(60), next(&mut metered)).await.expect("an end");
            assert!(late.expect_err("too late").message().contains("limits.message_timeout"));
        }
    }

    #[test]
    fn list_of_streams_matches_services() {
        let folders =
            ["v1", "peer/v1"].map(|it| format!("{}/../../protocol/proto/flowstone/{it}", env!("CARGO_MANIFEST_DIR")));
        let files = folders.iter().flat_map(|folder| std::fs::read_dir(folder).expect("a folder"));
        let text: String =
            files.map(|file| std::fs::read_to_string(file.expect("a file").path()).expect("text")).collect();
        // Finds declarations such as `rpc Produce(stream ProduceRequest) returns (stream ProduceResponse);`.
        let calls = text.lines().filter_map(|line| line.trim().strip_prefix("rpc ")?.split_once("(stream "));
        let mut names: Vec<&str> = calls.filter(|(name, _)| !name.contains('(')).map(|(name, _)| name).collect();
        let known = STREAMS.iter().filter(|path| path.starts_with("/flowstone."));
        let mut known: Vec<&str> = known.filter_map(|path| path.rsplit('/').next()).collect();
        names.sort_unstable();
        known.sort_unstable();
        assert_eq!(names, known);
    }
}
