//! Notices a client that has stopped reading an answer.
//!
//! The HTTP library takes the next piece of a body only when its buffer has room. So a piece that is not followed by a
//! request for the next one means a full socket, or a closed HTTP/2 window.

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody};
use flowstone_broker_net::sockets::connections::CallGuard;
use hyper::body::{Frame, SizeHint};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

/// Maximum size of a piece. A slow client must read this much within the timeout, however large the answer is.
const PIECE_BYTES_MAX: usize = 64 << 10;

/// The answers of one connection that wait for its client.
#[derive(Debug, Default)]
pub(super) struct Unread {
    /// When each answer began to wait, by its number. Locked only briefly.
    since: Mutex<HashMap<u64, Instant>>,
    answers: AtomicU64,
}

impl Unread {
    /// Waits until an answer has waited for `patience`.
    pub(super) async fn stalled(&self, patience: Duration) {
        loop {
            let now = Instant::now();
            let due = self.since.lock().values().min().copied().unwrap_or(now) + patience;
            if due <= now {
                return;
            }
            sleep_until(due).await;
        }
    }
}

/// The body of an answer, cut into pieces. Its connection is not idle while it exists.
#[derive(Debug)]
pub(super) struct WatchedBody {
    inner: Body,
    /// Bytes that `inner` has given, and that have not been passed on yet.
    rest: Bytes,
    unread: Arc<Unread>,
    number: u64,
    _call: CallGuard,
}

impl WatchedBody {
    pub(super) fn new(inner: Body, unread: Arc<Unread>, call: CallGuard) -> Self {
        let number = unread.answers.fetch_add(1, Ordering::Relaxed);
        unread.since.lock().insert(number, Instant::now());
        Self { inner, rest: Bytes::new(), unread, number, _call: call }
    }
}

impl HttpBody for WatchedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let this = self.get_mut();
        this.unread.since.lock().remove(&this.number);
        while this.rest.is_empty() {
            let Some(frame) = ready!(Pin::new(&mut this.inner).poll_frame(cx)) else { return Poll::Ready(None) };
            match frame?.into_data() {
                Ok(data) => this.rest = data,
                Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
            }
        }
        this.unread.since.lock().insert(this.number, Instant::now());
        Poll::Ready(Some(Ok(Frame::data(this.rest.split_to(this.rest.len().min(PIECE_BYTES_MAX))))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let exact = self.inner.size_hint().exact();
        exact.map_or_else(SizeHint::new, |bytes| SizeHint::with_exact(bytes + self.rest.len() as u64))
    }
}

impl Drop for WatchedBody {
    fn drop(&mut self) {
        self.unread.since.lock().remove(&self.number);
    }
}
