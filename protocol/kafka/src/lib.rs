//! Encodes and decodes the requests and responses of Kafka's protocol.
//!
//! A request arrives as a frame: four bytes of length ([`frame_length`]), then a header ([`parse_request`]) and a
//! message ([`RequestBody::decode`]). [`encode_response`] creates the frame of the response. There are also the
//! functions that a client needs: [`encode_request`] and [`decode_response`].
//!
//! [`ApiKey`] lists the supported APIs and versions. [`messages`] defines the messages, grouped by family of APIs;
//! field names are Kafka's, in snake case. A message's struct has the fields of all versions. A field that a version
//! lacks gets its default value when decoding, and is left out when encoding.
//!
//! No input causes a panic. A decoded message takes at most eight times the memory of its frame, plus [`FREE_BYTES`].
//! Strings and records are slices of the frame, so each of them keeps the whole frame in memory: copy data that you
//! store.
//!
//! The crate does not use sockets or clocks, and does not act on the messages.

#![forbid(unsafe_code)]

mod api;
mod errors;
mod frame;
pub mod messages;
mod request;
mod response;
#[cfg(test)]
mod tests;
pub mod wire;

pub use api::{ApiKey, Request, Response};
pub use errors::ErrorCode;
pub use frame::{Frame, FrameLengthError, frame_length};
pub use request::{RequestBody, RequestError, RequestHeader, encode_request, parse_request};
pub use response::{decode_response, encode_response};
pub use wire::{DecodeError, DecodeReason, EncodeError, EncodeReason, FREE_BYTES};
