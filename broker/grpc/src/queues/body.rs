//! Sends the responses of a `Work` call. They are encoded already, so the generated service would only copy them.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use flowstone_api::ErrorStatus;
use flowstone_broker_queues::Queues;
use http::{HeaderMap, HeaderValue, Request, Response, header};
use http_body::{Body as HttpBody, Frame};
use tonic::body::Body;
use tonic::{Code, Status};

use super::session::{Next, Session};

pub(super) fn serve(queues: Arc<Queues>, request: Request<Body>) -> Response<Body> {
    let mut response = Response::new(Body::new(WorkBody(Some(Session::new(queues, request)))));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}

/// `None` after the trailers.
struct WorkBody(Option<Session>);

impl HttpBody for WorkBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Some(session) = &mut self.0 else { return Poll::Ready(None) };
        let status = match ready!(session.poll_next(cx)) {
            Next::Response(response) => return Poll::Ready(Some(Ok(Frame::data(response)))),
            Next::End(Ok(())) => Status::new(Code::Ok, ""),
            Next::End(Err(error)) => error.to_status(),
        };
        // The worker leaves before its client sees the end, so that the client can delete the queue at once.
        self.0 = None;
        let mut trailers = HeaderMap::new();
        status.add_header(&mut trailers)?;
        Poll::Ready(Some(Ok(Frame::trailers(trailers))))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_none()
    }
}
