//! One request as its handler sees it.

use std::error::Error as _;
use std::fmt::Display;
use std::str::FromStr;
use std::sync::{Arc, OnceLock};

use axum::body::{Body, HttpBody};
use bytes::Bytes;
use flowstone_basics::text::without_mark;
use flowstone_client::{Client, ErrorCode};
use http::{HeaderMap, header};
use http_body_util::LengthLimitError;
use serde::de::DeserializeOwned;
use tokio::sync::OwnedSemaphorePermit;

use crate::Limits;
use crate::clients::{Clients, Connected};
use crate::encoding::{self, BodySpace, SMALL_BYTES_MAX};
use crate::failure::Failure;
use crate::query::Query;
use crate::records::state::State;
use crate::visitor::{Sharing, Visitor};

/// The placeholders of a route's path, each with the decoded text that the request has there.
pub(crate) type Names = Vec<(&'static str, String)>;

/// What all requests to one broker share.
pub(crate) struct Shared {
    pub(crate) limits: Limits,
    pub(crate) clients: Clients,
    pub(crate) bodies: BodySpace,
    pub(crate) records: State,
}

/// A request whose route was found, and whose parameters are all known to that route.
pub(crate) struct Call {
    pub(crate) visitor: Arc<dyn Visitor>,
    pub(crate) query: Query,
    pub(crate) headers: HeaderMap,
    pub(crate) shared: Arc<Shared>,
    names: Names,
    /// The lock is never contended. It only lets handlers hold a `&Call` while they wait.
    body: parking_lot::Mutex<Body>,
    /// The part of [`Shared::bodies`] that this request holds until it ends.
    reserved: OnceLock<OwnedSemaphorePermit>,
}

impl Call {
    pub(crate) fn new(
        visitor: Arc<dyn Visitor>,
        names: Names,
        query: Query,
        headers: HeaderMap,
        body: Body,
        shared: Arc<Shared>,
    ) -> Self {
        Self { visitor, query, headers, shared, names, body: body.into(), reserved: OnceLock::new() }
    }

    /// Returns the text that the path has for a placeholder of its route.
    pub(crate) fn name(&self, placeholder: &str) -> &str {
        self.name_if_any(placeholder).expect("a handler asks only for placeholders of its route")
    }

    /// Like [`Self::name`], for a handler of several routes.
    pub(crate) fn name_if_any(&self, placeholder: &str) -> Option<&str> {
        self.names.iter().find(|(name, _)| *name == placeholder).map(|(_, text)| text.as_str())
    }

    /// Parses the text that the path has for a placeholder of its route.
    pub(crate) fn parsed<T: FromStr<Err: Display>>(&self, placeholder: &str) -> Result<T, Failure> {
        let parsed = self.name(placeholder).parse();
        parsed.map_err(|error| Failure::invalid(format!("the {placeholder} in the path is not valid: {error}")))
    }

    /// Returns a client that acts as this visitor, from this visitor's address.
    pub(crate) fn client(&self) -> Result<Client, Failure> {
        Ok(self.connected(Sharing::Address)?.client.clone())
    }

    /// Returns a client that acts as this visitor, with what belongs to it.
    pub(crate) fn connected(&self, sharing: Sharing) -> Result<Arc<Connected>, Failure> {
        Ok(self.shared.clients.get(&*self.visitor, sharing)?)
    }

    /// Returns the media type of the body in lower case and without parameters; empty if there is none.
    pub(crate) fn media_type(&self) -> String {
        let given = self.headers.get(header::CONTENT_TYPE).map(|value| String::from_utf8_lossy(value.as_bytes()));
        given.unwrap_or_default().split(';').next().unwrap_or_default().trim().to_ascii_lowercase()
    }

    /// Counts a body of this size until the request ends, even if its connection is closed before.
    pub(crate) async fn keep_body(&self, bytes: usize) -> Result<(), Failure> {
        if self.reserved.get().is_none() {
            let _ = self.reserved.set(self.shared.bodies.reserve(bytes).await?);
        }
        Ok(())
    }

    /// Reads the whole body, and inflates it if it is compressed. A second call finds it empty.
    pub(crate) async fn bytes(&self) -> Result<Bytes, Failure> {
        let (is_gzip, limit) = (encoding::is_gzip(&self.headers)?, self.shared.limits.request_bytes);
        let sent = self.sent_bytes().await?;
        if !is_gzip || sent.is_empty() {
            return Ok(sent);
        }
        if sent.len() <= SMALL_BYTES_MAX
            && let Some(small) = encoding::inflate(&sent, SMALL_BYTES_MAX.min(limit))?
        {
            return Ok(small.into());
        }
        // The size shows only while inflating. The thread has the reservation, since it outlives a dropped request.
        let reserved = self.shared.bodies.reserve(limit).await?;
        let inflating = tokio::task::spawn_blocking(move || (encoding::inflate(&sent, limit), reserved));
        let ended = |error| Failure::new(ErrorCode::Internal, format!("inflating the body ended early: {error}"));
        let (inflated, mut reserved) = inflating.await.map_err(ended)?;
        let inflated = inflated?.ok_or_else(|| too_large("inflated body", limit))?;
        let _ = reserved.split(encoding::kib(inflated.len())).map(|needed| self.reserved.set(needed));
        Ok(inflated.into())
    }

    async fn sent_bytes(&self) -> Result<Bytes, Failure> {
        let limit = self.shared.limits.request_bytes;
        let body = std::mem::take(&mut *self.body.lock());
        if body.size_hint().lower() > limit as u64 {
            return Err(too_large("body", limit));
        }
        axum::body::to_bytes(body, limit).await.map_err(|error| {
            if error.source().is_some_and(|source| source.is::<LengthLimitError>()) {
                return too_large("body", limit);
            }
            Failure::invalid(format!("the body did not arrive whole, so nothing was changed: {error}"))
        })
    }

    /// Reads the body as a JSON object. An empty body counts as `{}`, and a byte order mark is skipped.
    pub(crate) async fn json<T: DeserializeOwned>(&self) -> Result<T, Failure> {
        let bytes = self.bytes().await?;
        crate::document::parse(object_text(&bytes)?)
    }
}

fn too_large(what: &str, limit: usize) -> Failure {
    let message = format!("the {what} is larger than {limit} bytes (limits.request_bytes); send less at once");
    Failure::new(ErrorCode::MessageTooLarge, message)
}

/// Returns the text of the object in a body. serde would also read an array into a struct, field by field.
pub(crate) fn object_text(body: &[u8]) -> Result<&[u8], Failure> {
    let text = without_mark(body);
    match text.trim_ascii_start() {
        [] => Ok(b"{}"),
        [b'{', ..] => Ok(text),
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => Err(Failure::invalid("the body is in UTF-16; send it in UTF-8")),
        _ => Err(Failure::invalid("the body is not a JSON object; it must begin with `{`")),
    }
}
