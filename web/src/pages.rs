//! What needs no login: the console's files, the manual, and the API's contract.

use std::borrow::Cow;

use axum::body::Body;
use http::request::Parts;
use http::{HeaderValue, Method, StatusCode, header};

use crate::response::response;
use crate::route::{Answer, not_found, wrong_method};
use crate::{API, manual};

/// Path of the contract below [`API`].
pub(crate) const CONTRACT: &str = "openapi.json";

/// Answers a request whose path is not that of a route.
pub(crate) async fn answer(head: &Parts) -> Answer {
    let path = head.uri.path();
    let answer = if matches!(path, "/" | "/ui") {
        to_console()
    } else if path.strip_prefix(API) == Some(CONTRACT) {
        file(head, "application/json", Cow::Borrowed(include_bytes!("../openapi.json")))
    } else if path.starts_with(manual::PREFIX) {
        manual::answer(head.uri.clone()).await
    } else {
        let name = path.strip_prefix("/ui/").ok_or_else(not_found)?;
        let page = crate::console::file(if name.is_empty() { "index.html" } else { name }).ok_or_else(not_found)?;
        file(head, page.media_type, page.content)
    };
    if matches!(head.method, Method::GET | Method::HEAD) {
        answer
    } else {
        Err(wrong_method(&head.method, "GET, HEAD"))
    }
}

/// The address is relative, so that it holds behind any prefix of a proxy.
fn to_console() -> Answer {
    let text = "The console is at ui/, and the API at api/v1/. api/v1/openapi.json describes it.\n";
    let mut answer = response(StatusCode::FOUND, "text/plain; charset=utf-8", text.into());
    answer.headers_mut().insert(header::LOCATION, HeaderValue::from_static("ui/"));
    Ok(answer)
}

/// Browsers may keep a file, but must ask whether it has changed: after an upgrade, old and new modules do not fit.
fn file(head: &Parts, media_type: &'static str, content: Cow<'static, [u8]>) -> Answer {
    let tag = format!("\"{:08x}-{:x}\"", crc32fast::hash(&content), content.len());
    // A proxy that compresses puts `W/` in front of the tag.
    let known = head.headers.get(header::IF_NONE_MATCH).and_then(|known| known.to_str().ok());
    let mut answer = match known.is_some_and(|known| known.contains(&tag)) {
        true => response(StatusCode::NOT_MODIFIED, media_type, Body::empty()),
        false => response(StatusCode::OK, media_type, content.into()),
    };
    answer.headers_mut().insert(header::ETAG, tag.try_into().expect("the tag is ASCII"));
    answer.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    Ok(answer)
}
