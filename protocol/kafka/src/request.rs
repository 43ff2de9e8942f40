//! Encodes and decodes requests. A request is a header, followed by a message:
//!
//! ```text
//! API key i16 | version i16 | correlation id i32 | client id | tagged fields | message
//! ```
//!
//! The client id never uses the flexible encoding, so that it can be read even if the request's version is unknown.
//! Tagged fields are present only if the message has the flexible encoding.

use bytes::Bytes;
use bytestring::ByteString;

use crate::api::{ApiKey, Request};
use crate::frame::Frame;
use crate::wire::{DecodeError, EncodeError, EncodeReason, Field, Reader, Versions, Writer};

const API_KEY: &Field = &header_field("RequestHeader.request_api_key");
const API_VERSION: &Field = &header_field("RequestHeader.request_api_version");
const CORRELATION_ID: &Field = &header_field("RequestHeader.correlation_id");
const CLIENT_ID: &Field = &header_field("RequestHeader.client_id");

const fn header_field(name: &'static str) -> Field {
    Field { name, versions: Versions::ALL, nullable: Versions::ALL }
}

/// Header of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestHeader {
    /// API that the request calls.
    pub api: ApiKey,
    /// Version of the request, and of its response.
    pub version: i16,
    /// Number that the client chose, and that the response repeats.
    pub correlation_id: i32,
    /// The client's `client.id`.
    pub client_id: Option<ByteString>,
}

/// Reasons why the header of a request is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// The request calls an API that the broker does not have.
    #[error("API {key}, version {version}, is not supported")]
    UnknownApi {
        /// Number of the API.
        key: i16,
        /// Version of the request.
        version: i16,
        /// The client's `client.id`.
        client_id: Option<ByteString>,
    },
    /// The API is supported, but not in the request's version. If the API is [`ApiKey::ApiVersions`], the broker must
    /// still respond, using version 0 of the response.
    #[error("{}", unknown_version(.0))]
    UnknownVersion(RequestHeader),
    /// The frame does not begin with a request's header.
    #[error("malformed request: {0}")]
    Malformed(#[from] DecodeError),
}

fn unknown_version(RequestHeader { api, version, .. }: &RequestHeader) -> String {
    let (oldest, newest) = api.versions().into_inner();
    let advice = if *version < oldest { "; use a newer client, at least one for Kafka 0.11" } else { "" };
    format!("version {version} of {api} is not supported, only {oldest} to {newest}{advice}")
}

/// The still undecoded part of a request that follows its header.
#[derive(Debug)]
pub struct RequestBody {
    api: ApiKey,
    message: Reader,
}

/// Reads the header of a request. `frame` must not contain the frame's length.
///
/// # Errors
/// If the header is malformed, or its API or version is not supported.
pub fn parse_request(frame: Bytes) -> Result<(RequestHeader, RequestBody), RequestError> {
    let mut reader = Reader::of_request(frame);
    let (mut key, mut version, mut correlation_id, mut client_id) = (0, 0, 0, None);
    reader.field(&mut key, API_KEY)?;
    reader.field(&mut version, API_VERSION)?;
    reader.field(&mut correlation_id, CORRELATION_ID)?;
    // The client id is useful for reporting an unknown request. But such a request may have a different header, so an
    // error counts only for known APIs and versions.
    let client_id_read = reader.field(&mut client_id, CLIENT_ID);
    let Some(api) = ApiKey::from_key(key) else {
        return Err(RequestError::UnknownApi { key, version, client_id });
    };
    let header = RequestHeader { api, version, correlation_id, client_id };
    if !api.versions().contains(&version) {
        return Err(RequestError::UnknownVersion(header));
    }
    client_id_read?;
    reader.set_version(version, api.is_flexible(version));
    reader.tags(&mut |_, _| Ok(()))?;
    Ok((header, RequestBody { api, message: reader }))
}

impl RequestBody {
    /// Decodes the message as `R`, which must be the request type of the API named in the header. Ignores bytes after
    /// the message, as Kafka does.
    ///
    /// # Errors
    /// If the message is malformed.
    ///
    /// # Panics
    /// If `R` is the request type of another API.
    pub fn decode<R: Request>(mut self) -> Result<R, DecodeError> {
        assert_eq!(R::API, self.api, "a request is decoded as one of another API");
        R::read_fields(&mut self.message)
    }
}

/// Encodes a request for a broker.
///
/// # Errors
/// If `version` is not a supported version of the API, or a field's value cannot be encoded in that version.
pub fn encode_request<R: Request>(
    version: i16,
    correlation_id: i32,
    client_id: Option<&ByteString>,
    request: &R,
) -> Result<Frame, EncodeError> {
    if !R::API.versions().contains(&version) {
        return Err(EncodeError { field: API_VERSION.name, reason: EncodeReason::UnsupportedVersion(version) });
    }
    let mut writer = Writer::default();
    writer.field(&R::API.key(), API_KEY);
    writer.field(&version, API_VERSION);
    writer.field(&correlation_id, CORRELATION_ID);
    writer.field(&client_id.cloned(), CLIENT_ID);
    writer.set_version(version, R::API.is_flexible(version));
    writer.begin_tags();
    request.write_fields(&mut writer);
    writer.finish()
}
