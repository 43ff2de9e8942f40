//! Applies the quota `request_percentage` to a call: measures the time that its answer takes, and pauses it.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use flowstone_broker_node::access::{Caller, WorkClock};
use http::Response;
use http_body::{Body as HttpBody, Frame, SizeHint};
use tokio::time::{Sleep, sleep};
use tonic::Status;
use tonic::body::Body;

/// Runs `answer` after the pause that the caller owes. Charges its time, and that of the response's body.
pub(crate) async fn timed(caller: Caller, answer: impl Future<Output = Response<Body>> + Unpin) -> Response<Body> {
    let clock = WorkClock::default();
    let owed = clock.charge(&caller);
    if !owed.is_zero() {
        sleep(owed).await;
    }
    let response = clock.run(answer).await;
    // The time so far is charged with that of the body's first poll.
    response.map(|inner| Body::new(TimedBody { inner, caller, clock, pause: None }))
}

/// The body of a response. A streaming call does its work while its body is polled.
struct TimedBody {
    inner: Body,
    caller: Caller,
    clock: WorkClock,
    /// Lasts one second at most, so heartbeats and settlements stay in time.
    pause: Option<Pin<Box<Sleep>>>,
}

impl HttpBody for TimedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Self { inner, caller, clock, pause } = &mut *self;
        if let Some(pause) = pause {
            ready!(pause.as_mut().poll(cx));
        }
        let frame = clock.measure(|| Pin::new(inner).poll_frame(cx));
        let wait = clock.charge(caller);
        *pause = (!wait.is_zero()).then(|| Box::pin(sleep(wait)));
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}
