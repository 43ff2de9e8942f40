//! Keeps the body of a request until the broker has accepted the call, so that a refused call can be sent again.
//!
//! A streaming call sends its first messages right after its headers, without waiting for the broker. If the broker
//! then refuses the call's authentication token, those messages have already left the client's send queue. So this
//! module keeps the sent body frames and sends them again. Producers, consumers and unary calls do not notice the
//! refusal.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use http_body::Frame;
use tonic::Status;
use tonic::body::Body;

use crate::locked;

type PolledFrame = Poll<Option<Result<Frame<Bytes>, Status>>>;

/// The request body frames that a gRPC call has sent so far, kept so that the call can be repeated. Dropping this value
/// frees the frames and stops recording new ones.
pub(super) struct Recording(Arc<Mutex<Recorded>>);

struct Recorded {
    /// The part of the request body that has not been sent yet. `None` once the body has ended, or once
    /// [`Recording::replay`] has taken it for a second attempt.
    rest: Option<Body>,
    /// Frames of the request body that were already sent, kept for a retry; `None` once frames are no longer recorded.
    /// Keeping them copies no bytes, and HTTP/2 flow control limits their total size.
    sent: Option<VecDeque<Bytes>>,
    /// Waker of the task that sends the request's first attempt, stored while that task waits for the next body frame.
    /// `Recording::replay` wakes the task so that the first attempt ends.
    waker: Option<Waker>,
}

impl Recording {
    /// Starts to keep a copy of a request body, so that the request can be sent again. Returns the recording, which
    /// holds the copy, and the body to send in the first attempt.
    pub(super) fn start(body: Body) -> (Self, Body) {
        let recorded = Arc::new(Mutex::new(Recorded { rest: Some(body), sent: Some(VecDeque::new()), waker: None }));
        (Self(recorded.clone()), Body::new(FirstAttempt(recorded)))
    }

    /// Stops the first attempt to send the request body, and returns the whole body for a second attempt.
    pub(super) fn replay(self) -> Body {
        let mut recorded = locked(&self.0);
        if let Some(waker) = recorded.waker.take() {
            waker.wake();
        }
        Body::new(SecondAttempt { sent: recorded.sent.take().unwrap_or_default(), rest: recorded.rest.take() })
    }
}

impl Drop for Recording {
    fn drop(&mut self) {
        locked(&self.0).sent = None;
    }
}

struct FirstAttempt(Arc<Mutex<Recorded>>);

impl http_body::Body for FirstAttempt {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> PolledFrame {
        let recorded = &mut *locked(&self.0);
        let polled = poll_rest(&mut recorded.rest, context);
        match (&polled, &mut recorded.sent) {
            (Poll::Ready(Some(Ok(frame))), Some(sent)) => sent.extend(frame.data_ref().cloned()),
            (Poll::Pending, Some(_)) => recorded.waker = Some(context.waker().clone()),
            _ => {}
        }
        polled
    }
}

struct SecondAttempt {
    sent: VecDeque<Bytes>,
    rest: Option<Body>,
}

impl http_body::Body for SecondAttempt {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> PolledFrame {
        match self.sent.pop_front() {
            Some(data) => Poll::Ready(Some(Ok(Frame::data(data)))),
            None => poll_rest(&mut self.rest, context),
        }
    }
}

/// Polls for the next frame of `rest`, the unsent part of a request body. Sets `rest` to `None` when the body ends.
fn poll_rest(rest: &mut Option<Body>, context: &mut Context<'_>) -> PolledFrame {
    let Some(body) = rest else { return Poll::Ready(None) };
    let polled = http_body::Body::poll_frame(Pin::new(body), context);
    if matches!(polled, Poll::Ready(None)) {
        *rest = None;
    }
    polled
}

#[cfg(test)]
mod tests {
    use super::*;

    fn body(frames: &[&'static str]) -> Body {
        Body::new(SecondAttempt { sent: frames.iter().copied().map(Bytes::from).collect(), rest: None })
    }

    fn take(body: &mut Body, most: usize) -> Vec<Bytes> {
        let mut context = Context::from_waker(Waker::noop());
        let next = || match http_body::Body::poll_frame(Pin::new(&mut *body), &mut context) {
            Poll::Ready(Some(frame)) => frame.unwrap().into_data().ok(),
            _ => None,
        };
        std::iter::from_fn(next).take(most).collect()
    }

    #[test]
    fn second_attempt_has_every_frame_once_and_first_attempt_ends() {
        for sent in 0..=4 {
            let (recording, mut first) = Recording::start(body(&["a", "b", "c"]));
            assert_eq!(take(&mut first, sent).len(), sent.min(3));
            let mut second = recording.replay();
            assert!(take(&mut first, 9).is_empty());
            assert_eq!(take(&mut second, 9), ["a", "b", "c"]);
        }
    }

    #[test]
    fn accepted_call_keeps_no_frames() {
        let (recording, mut first) = Recording::start(body(&["a", "b"]));
        let recorded = recording.0.clone();
        assert_eq!(take(&mut first, 1), ["a"]);
        drop(recording);
        assert_eq!(take(&mut first, 9), ["b"]);
        assert!(locked(&recorded).sent.is_none());
    }
}
