//! gRPC calls with one request and one response, over encoded messages.
//!
//! The generated clients and servers compile all of tonic's machinery again for each call, about 25 kB. With
//! [`Encoded`] it is compiled once, and only encoding and decoding depend on the call. The bytes on the wire are the
//! same.

use bytes::{Buf, BufMut, Bytes};
use flowstone_protocol::pb;
use prost::Message;
use tonic::Status;
use tonic::body::Body;
use tonic::client::{Grpc, GrpcService};
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::StdError;
use tonic::codegen::http::uri::PathAndQuery;

/// The request of a call that has one request and one response. The build implements this for each such call of the
/// `.proto` files.
pub trait Unary: Message + Default + 'static {
    /// HTTP path of the call: `/PACKAGE.SERVICE/METHOD`.
    const PATH: &'static str;
    /// The message that answers the request.
    type Response: Message + Default + 'static;
}

include!(concat!(env!("OUT_DIR"), "/calls.rs"));

/// The calls that a [`pb::BundleRequest`] may have: those that commands make for each of many topics.
pub const BUNDLED_PATHS: &[&str] = &[
    pb::MetadataRequest::PATH,
    pb::CreateTopicRequest::PATH,
    pb::DescribeTopicRequest::PATH,
    pb::GetSchemaVersionRequest::PATH,
    pb::FindKeysRequest::PATH,
    pb::EraseKeysRequest::PATH,
    pb::DescribeErasuresRequest::PATH,
    pb::ListErasuresRequest::PATH,
    pb::DescribeCopiesRequest::PATH,
    pb::MarkDeletedTopicsRequest::PATH,
];
/// Maximum number of calls in a bundle.
pub const BUNDLE_CALLS_MAX: usize = 1024;

/// Encodes a request or a response.
pub fn encode<M: Message>(message: &M) -> Bytes {
    message.encode_to_vec().into()
}

/// Decodes a request or a response. Its fields of bytes share the memory of `message`.
///
/// # Errors
/// `INTERNAL` for a malformed message, as gRPC specifies.
pub fn decode<M: Message + Default>(message: Bytes) -> Result<M, Status> {
    M::decode(message).map_err(|error| Status::internal(error.to_string()))
}

/// Sends the encoded request `message` to `path`, and returns the encoded response.
///
/// # Errors
/// The status of the server or of the connection; `OUT_OF_RANGE` for a response above `response_bytes_max`.
pub async fn send<S>(channel: S, path: &'static str, message: Bytes, response_bytes_max: usize) -> Result<Bytes, Status>
where
    S: GrpcService<Body, ResponseBody = Body>,
    S::Error: Into<StdError>,
{
    let mut grpc = Grpc::new(channel).max_decoding_message_size(response_bytes_max);
    grpc.ready().await.map_err(|error| Status::unknown(format!("Service was not ready: {}", error.into())))?;
    Ok(grpc.unary(tonic::Request::new(message), PathAndQuery::from_static(path), Encoded).await?.into_inner())
}

/// The codec for messages that are encoded already, or are decoded later.
#[derive(Clone, Copy, Debug)]
pub struct Encoded;

impl Codec for Encoded {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Encoded {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&message);
        Ok(())
    }
}

impl Decoder for Encoded {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}
