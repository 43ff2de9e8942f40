//! Encodes and decodes responses. A response is a header, followed by a message:
//!
//! ```text
//! correlation id i32 | tagged fields | message
//! ```
//!
//! Tagged fields are present only if the message has the flexible encoding, and never in the header of an ApiVersions
//! response. A client must read that header before it knows which versions the broker supports.

use bytes::Bytes;

use crate::api::{ApiKey, Response};
use crate::frame::Frame;
use crate::wire::{DecodeError, DecodeReason, EncodeError, EncodeReason, Field, Reader, Versions, Writer};

const CORRELATION_ID: &Field =
    &Field { name: "ResponseHeader.correlation_id", versions: Versions::ALL, nullable: Versions::ALL };
/// Field name to show in an encoding or decoding error if the response's version is not supported.
const VERSION: &str = "response version";

/// Returns whether the response header of this API version contains tagged fields after the correlation id.
fn header_is_flexible(api: ApiKey, version: i16) -> bool {
    api != ApiKey::ApiVersions && api.is_flexible(version)
}

/// Encodes `response` as a frame. `version` and `correlation_id` are those of the request that it answers.
///
/// # Errors
/// If `version` is not a supported version of the API, or a field's value cannot be encoded in that version.
pub fn encode_response<R: Response>(version: i16, correlation_id: i32, response: &R) -> Result<Frame, EncodeError> {
    if !R::API.versions().contains(&version) {
        return Err(EncodeError { field: VERSION, reason: EncodeReason::UnsupportedVersion(version) });
    }
    let mut writer = Writer::default();
    writer.field(&correlation_id, CORRELATION_ID);
    writer.set_version(version, header_is_flexible(R::API, version));
    writer.begin_tags();
    writer.set_version(version, R::API.is_flexible(version));
    response.write_fields(&mut writer);
    writer.finish()
}

/// Decodes a response, and returns its correlation id and message. `version` is the version of the request that it
/// answers. `frame` must not include the frame's length prefix.
///
/// # Errors
/// If `version` is not a supported version of the API, or the frame is malformed.
pub fn decode_response<R: Response>(version: i16, frame: Bytes) -> Result<(i32, R), DecodeError> {
    if !R::API.versions().contains(&version) {
        return Err(DecodeError { field: VERSION, reason: DecodeReason::UnsupportedVersion(version) });
    }
    let mut reader = Reader::new(frame);
    let mut correlation_id = 0;
    reader.field(&mut correlation_id, CORRELATION_ID)?;
    reader.set_version(version, header_is_flexible(R::API, version));
    reader.tags(&mut |_, _| Ok(()))?;
    reader.set_version(version, R::API.is_flexible(version));
    Ok((correlation_id, R::read_fields(&mut reader)?))
}
