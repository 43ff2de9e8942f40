//! The context that every Kafka API handler receives along with its request.

use std::sync::Arc;

use bytestring::ByteString;
use flowstone_kafka::{ApiKey, ErrorCode};
use flowstone_protocol::Error;

use super::errors::code;
use super::throttle::Throttle;
use crate::access::Caller;
use crate::node::Node;

/// Context of one Kafka request: who sent it, through which listener, and for which API and version.
#[derive(Clone, Debug)]
pub(super) struct Call {
    pub(super) node: Arc<Node>,
    pub(super) caller: Caller,
    pub(super) api: ApiKey,
    /// Version of the request and of its response.
    pub(super) version: i16,
    /// The client's `client.id`; empty if it sent none.
    pub(super) client_id: ByteString,
    /// Name of the listener through which the client connected. Responses to this client contain the broker addresses
    /// that are advertised for that listener name.
    pub(super) listener: Arc<str>,
    /// How long the client must be throttled because this request exceeded its quotas.
    pub(super) throttle: Throttle,
}

impl Call {
    /// Converts a Flowstone error to the Kafka error code that clients expect for this API and version.
    pub(super) fn code(&self, error: &Error) -> ErrorCode {
        code(self.api, self.version, error)
    }
}
