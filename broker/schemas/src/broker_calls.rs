//! The calls between brokers that the schema registry makes, and their messages.

use bytes::Bytes;
use flowstone_protocol::{Error, ErrorCode};
use prost::Message;

use crate::sources::Sources;

flowstone_broker_node::broker_calls! {
    malformed = malformed;
    /// Asks the registry's coordinator about the schemas that records name.
    ResolveSchemas(Request) -> Response, Harmless, "ResolveSchemas";
}

fn malformed(call: &str, _reason: String) -> Error {
    let text = format!("a message of the call `{call}` is malformed; run one version of Flowstone on all brokers");
    Error::new(ErrorCode::Internal, text)
}

#[derive(Clone, Message)]
pub(crate) struct Request {
    #[prost(message, repeated, tag = "1")]
    pub(crate) questions: Vec<Asked>,
}

/// A question. Without `id` and `guid`, it is about the subject's latest version.
#[derive(Clone, Message)]
pub(crate) struct Asked {
    #[prost(string, optional, tag = "1")]
    pub(crate) subject: Option<String>,
    #[prost(int32, optional, tag = "2")]
    pub(crate) id: Option<i32>,
    #[prost(bytes = "vec", tag = "3")]
    pub(crate) guid: Vec<u8>,
    #[prost(bool, tag = "4")]
    pub(crate) parses: bool,
    /// Identity of the schema that the caller has parsed already.
    #[prost(bytes = "bytes", tag = "5")]
    pub(crate) known: Bytes,
}

/// The answers to the first questions, in their order.
#[derive(Clone, Message)]
pub(crate) struct Response {
    #[prost(message, repeated, tag = "1")]
    pub(crate) answers: Vec<Answered>,
}

#[derive(Clone, Message)]
pub(crate) struct Answered {
    /// `None` if no schema answers the question.
    #[prost(int32, optional, tag = "1")]
    pub(crate) id: Option<i32>,
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) identity: Bytes,
    #[prost(message, optional, tag = "3")]
    pub(crate) sources: Option<Sources>,
    /// Why the sources cannot be collected.
    #[prost(string, optional, tag = "4")]
    pub(crate) fault: Option<String>,
}
