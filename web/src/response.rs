//! Creates the responses of the HTTP API.

use axum::body::Body;
use http::{HeaderValue, Response, StatusCode, header};
use serde::Serialize;

/// Creates a response whose body is `value` as JSON, with a line end.
pub(crate) fn json(status: StatusCode, value: &impl Serialize) -> Response<Body> {
    let mut text = serde_json::to_vec(value).expect("the API's types have only texts as keys");
    text.push(b'\n');
    response(status, "application/json", text.into())
}

/// Creates a response with a body of this media type.
pub(crate) fn response(status: StatusCode, media_type: &'static str, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(media_type));
    response
}
