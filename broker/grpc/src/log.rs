//! The service `flowstone.v1.Log`: records, metadata and offsets.

use std::future::ready;
use std::sync::Arc;

use bytes::Bytes;
use flowstone_api::unary::{decode, encode};
use flowstone_broker_node::access::Caller;
use flowstone_broker_node::metrics::Api;
use flowstone_broker_node::node::Node;
use flowstone_broker_node::producer_ids::fresh_producer;
use flowstone_broker_node::records::list_offsets::list_offsets;
use flowstone_protocol::{Error, pb};
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt};
use http::{Request, Response};
use tonic::Status;
use tonic::body::Body;

use crate::bodies::{Responses, Sizes, serve_one};
use crate::calls::{Call, Parts, Serve, unary};
use crate::{fetch_body, metadata, produce};

/// `Produce` and `Fetch` read and write their bodies themselves, so that record batches are not copied.
pub(crate) const CALLS: &[Call] = &[
    Call { path: "/flowstone.v1.Log/Produce", serve: Serve::Streams(produce) },
    Call {
        path: "/flowstone.v1.Log/Fetch",
        serve: Serve::Streams(|parts, call, _| Box::pin(ready(fetch_body::serve(Arc::clone(&parts.node), call)))),
    },
    Call { path: "/flowstone.v1.Log/WatchMetadata", serve: Serve::Watch(watch_metadata) },
    unary!(Some(Api::Metadata), node, MetadataRequest, metadata::metadata),
    unary!(Some(Api::ListOffsets), node, ListOffsetsRequest, list_offsets),
    unary!(None, node, InitProducerRequest, init_producer),
];

fn produce(parts: &Parts, call: Request<Body>, sizes: Sizes) -> BoxFuture<'_, Response<Body>> {
    if call.headers().get("grpc-encoding").is_none_or(|encoding| encoding == "identity") {
        return Box::pin(ready(produce::serve(Arc::clone(&parts.node), call)));
    }
    // tonic refuses the compression before it reads a request, as it does for the other calls.
    let bug = Status::internal("a compressed `Produce` was not refused; report this bug");
    Box::pin(serve_one(call, sizes, Box::new(|_, _| Box::pin(ready(Err(bug))))))
}

fn watch_metadata(parts: &Parts, caller: Caller, request: Bytes) -> Result<Responses, Status> {
    let pb::WatchMetadataRequest { include_internal } = decode(request)?;
    Ok(metadata::watch(Arc::clone(&parts.node), caller, include_internal).map_ok(|update| encode(&update)).boxed())
}

async fn init_producer(_: &Node, _: &Caller, _: pb::InitProducerRequest) -> Result<pb::InitProducerResponse, Error> {
    Ok(pb::InitProducerResponse { producer_id: fresh_producer().get(), producer_epoch: 0 })
}
