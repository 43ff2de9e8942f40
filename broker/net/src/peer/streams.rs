//! Receives Raft messages in the gRPC streams `Votes` and `Appends`. A broker of release 0.5.0 sends with them after each
//! start, until its metadata shows the cluster's feature level. It accepts frames at any time, so nothing is sent this way.
//!
//! A stream has no task of its own. Its messages are read each time HTTP/2 polls the response's body.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{Buf, Bytes};
use flowstone_api::ErrorStatus;
use flowstone_protocol::peer as pb;
use flowstone_protocol::{Error, ErrorCode};
use http::{HeaderMap, HeaderValue, header};
use http_body::{Body as HttpBody, Frame};
use prost::Message;
use tokio::sync::watch;
use tokio::time::{Sleep, sleep};
use tonic::body::Body;
use tonic::{Code, Status};

use super::chunks::Chunks;
use super::inbound::{Inbound, MESSAGES_PER_TURN, invalid, unidentified};
use super::shared::{Inlet, NetworkState};
use super::stream_kind::StreamKind;
use super::wire::{self, PREFIX_BYTES};
use crate::sockets::connections::ConnectionCalls;
use crate::sockets::receiving::CallReservations;

/// Handles an incoming stream of Raft messages, that is, one `Votes` or `Appends` call.
pub(crate) fn serve(
    shared: Arc<NetworkState>,
    kind: StreamKind,
    drain: watch::Receiver<bool>,
    request: http::Request<Body>,
) -> http::Response<Body> {
    let held = request.extensions().get::<CallReservations>().cloned().unwrap_or_default();
    let connection = request.extensions().get::<ConnectionCalls>().cloned();
    let deadline = Box::pin(sleep(shared.config.hello_timeout));
    let mut drain = drain;
    let drained = Box::pin(async move {
        // An error means that the broker has shut down completely.
        drop(drain.wait_for(|drains| *drains).await);
    });
    let session = Session {
        inbound: Inbound::new(Arc::clone(&shared), Inlet::Stream(kind), connection),
        shared,
        messages: request.into_body(),
        held,
        received: Chunks::default(),
        expected: None,
        deadline,
        drained,
        answer: None,
        end: None,
        ended: false,
    };
    let mut response = http::Response::new(Body::new(session));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}

struct Session {
    shared: Arc<NetworkState>,
    inbound: Inbound,
    messages: Body,
    /// Buffer space reserved for messages that are still arriving.
    held: CallReservations,
    received: Chunks,
    /// Length of the first message in the receive buffer (the field `received`). `None` until that message's length
    /// prefix has been read.
    expected: Option<usize>,
    /// Time by which the broker that opened this stream must have sent its identity.
    deadline: Pin<Box<Sleep>>,
    drained: Pin<Box<dyn Future<Output = ()> + Send>>,
    /// Response that is waiting to be sent, if any. It tells the other broker whether this broker accepts or refuses
    /// the Raft stream.
    answer: Option<pb::StreamAnswer>,
    /// gRPC status with which to close the Raft stream. It is sent after the pending response in the field `answer`, if
    /// there is one.
    end: Option<Status>,
    ended: bool,
}

impl Session {
    /// Processes the messages that arrive on a Raft stream. Returns `Ready` when the sending broker needs a response:
    /// `Ok` if the stream is accepted, or the error that ends the stream.
    fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        if self.drained.as_mut().poll(cx).is_ready() {
            return Poll::Ready(Err(Error::shutting_down()));
        }
        if self.inbound.sender().is_none() && self.deadline.as_mut().poll(cx).is_ready() {
            return Poll::Ready(Err(unidentified(self.shared.config.hello_timeout)));
        }
        self.inbound.check_superseded(cx)?;
        let mut taken = 0;
        loop {
            if let Some(bytes) = self.complete_message()? {
                let decoded = wire::decode((&mut self.received).take(bytes));
                self.held.release();
                self.answer = self.inbound.take(decoded, bytes)?;
                if self.answer.is_some() {
                    return Poll::Ready(Ok(()));
                }
                taken += 1;
                if taken == MESSAGES_PER_TURN {
                    cx.waker().wake_by_ref();
                    return Poll::Pending;
                }
                continue;
            }
            match Pin::new(&mut self.messages).poll_frame(cx) {
                Poll::Ready(Some(Ok(frame))) => {
                    if let Ok(data) = frame.into_data() {
                        self.received.push(data);
                    }
                }
                // `crate::sockets::receiving` returns this error if a message stops arriving in the middle.
                Poll::Ready(Some(Err(status))) if status.code() == Code::DeadlineExceeded => {
                    return Poll::Ready(Err(Error::new(ErrorCode::TimedOut, status.message())));
                }
                Poll::Ready(Some(Err(_)) | None) => {
                    self.end = Some(Status::new(Code::Ok, ""));
                    return Poll::Ready(Ok(()));
                }
                Poll::Pending => return Poll::Pending,
            }
        }
    }

    /// Returns the size of the next message once `received` begins with all of it, without its prefix.
    fn complete_message(&mut self) -> Result<Option<usize>, Error> {
        if self.expected.is_none() && self.received.remaining() >= PREFIX_BYTES {
            let (flag, bytes) = (self.received.get_u8(), self.received.get_u32() as usize);
            if flag != 0 {
                return Err(invalid("is compressed"));
            }
            wire::check_size(bytes, self.inbound.bytes_max())?;
            self.expected = Some(bytes);
        }
        Ok(self.expected.take_if(|bytes| self.received.remaining() >= *bytes))
    }

    /// Ends the stream with an error, which the sender receives.
    fn refuse(&mut self, error: &Error) {
        if error.code != ErrorCode::ShuttingDown {
            self.shared.refused("a stream from another broker", self.inbound.sender(), error);
        }
        self.answer = Some(pb::StreamAnswer { hello: None, error: Some(error.to_detail()) });
        self.end = Some(error.to_status());
    }
}

impl HttpBody for Session {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let session = &mut *self;
        loop {
            if let Some(answer) = session.answer.take() {
                let mut chunks = Chunks::default();
                chunks.push(answer.encode_to_vec().into());
                let mut framed = wire::framed(chunks);
                let bytes = framed.remaining();
                return Poll::Ready(Some(Ok(Frame::data(framed.copy_to_bytes(bytes)))));
            }
            if session.ended {
                return Poll::Ready(None);
            }
            if let Some(status) = session.end.take() {
                session.ended = true;
                let mut trailers = HeaderMap::new();
                status.add_header(&mut trailers)?;
                return Poll::Ready(Some(Ok(Frame::trailers(trailers))));
            }
            match session.poll_read(cx) {
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(error)) => session.refuse(&error),
                Poll::Pending => return Poll::Pending,
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.ended
    }
}
