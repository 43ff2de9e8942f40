//! The service `flowstone.v1.Keys`. [`flowstone_broker_keys`] has the functions behind the calls.

mod exchange;
mod requests;

use std::future::ready;
use std::sync::Arc;

use bytes::Bytes;
use flowstone_api::ErrorStatus;
use flowstone_api::unary::{decode, encode};
use flowstone_broker_keys::inspect;
use flowstone_broker_node::access::Caller;
use flowstone_broker_node::metrics::Api;
use futures::{StreamExt, TryStreamExt};
use tonic::Status;

use self::exchange::Session;
use crate::bodies::{Responses, respond};
use crate::calls::{Call, Parts, Serve, unary};

pub(crate) const CALLS: &[Call] = &[
    Call {
        path: "/flowstone.v1.Keys/Exchange",
        serve: Serve::Streams(|parts, call, _| {
            Box::pin(ready(respond(Session::new(Arc::clone(&parts.node), Arc::clone(&parts.keys), call))))
        }),
    },
    Call { path: "/flowstone.v1.Keys/VerifyKeyIndex", serve: Serve::Watch(verify) },
    unary!(Some(Api::Admin), keys, DescribeKeyIndexRequest, inspect::describe),
    unary!(Some(Api::Admin), copies, EraseKeyRequest, flowstone_broker_copies::recorded::erase_key),
    unary!(Some(Api::Admin), keys, DescribeErasureRequest, flowstone_broker_keys::erasure::describe),
    unary!(Some(Api::Admin), keys, ListErasuresRequest, flowstone_broker_keys::erasure::list),
];

/// Maximum size of a request of [`MANY_KEYS_CALLS`], if `limits.admin_request_bytes` is lower.
pub(crate) const MANY_KEYS_BYTES_MAX: usize = 4 << 20;

pub(crate) const MANY_KEYS_CALLS: &[Call] = &[
    unary!(Some(Api::Admin), keys, FindKeysRequest, flowstone_broker_keys::erasure::find_keys),
    unary!(Some(Api::Admin), copies, EraseKeysRequest, flowstone_broker_copies::recorded::erase_keys),
    unary!(Some(Api::Admin), keys, DescribeErasuresRequest, flowstone_broker_keys::erasure::describe_all),
];

fn verify(parts: &Parts, caller: Caller, message: Bytes) -> Result<Responses, Status> {
    let (request_bytes, request) = (message.len(), decode(message)?);
    parts.node.metrics.received(Api::Admin, request_bytes);
    let messages = inspect::verify(&parts.keys, &caller, &request).map_err(|error| error.to_status())?;
    Ok(messages.map_ok(|message| encode(&message)).map_err(|error| error.to_status()).boxed())
}
