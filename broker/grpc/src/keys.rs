//! The service `flowstone.v1.Keys`. [`flowstone_broker_keys`] has the functions behind the calls.

mod exchange;
mod requests;

use std::sync::Arc;

use flowstone_broker_keys::{Keys as State, inspect};
use flowstone_broker_node::metrics::Api;
use flowstone_broker_node::node::Node;
use flowstone_protocol::pb;
use flowstone_protocol::pb::keys_server::{Keys, KeysServer};
use futures::stream::{self, BoxStream, StreamExt, TryStreamExt};
use prost::Message;
use tonic::{Request, Response, Status, Streaming};

use self::exchange::Session;
use crate::own_stream::{OwnStream, respond};
use crate::{caller, counted};

/// Implements the gRPC service `flowstone.v1.Keys`.
#[derive(Clone, Debug)]
pub(super) struct KeysService {
    node: Arc<Node>,
    keys: Arc<State>,
}

impl KeysService {
    pub(super) fn server(node: &Arc<Node>, keys: &Arc<State>) -> OwnStream<KeysServer<Self>> {
        let (node, keys) = (Arc::clone(node), Arc::clone(keys));
        let service = Self { node: Arc::clone(&node), keys: Arc::clone(&keys) };
        OwnStream {
            path: "/flowstone.v1.Keys/Exchange",
            others: KeysServer::new(service).max_decoding_message_size(node.config.limits.admin_request_bytes),
            serve: Arc::new(move |request| respond(Session::new(Arc::clone(&node), Arc::clone(&keys), request))),
        }
    }
}

#[tonic::async_trait]
impl Keys for KeysService {
    type ExchangeStream = stream::Empty<Result<pb::KeyResponse, Status>>;
    type VerifyKeyIndexStream = BoxStream<'static, Result<pb::VerifyKeyIndexResponse, Status>>;

    /// Never called: [`OwnStream`] passes `Exchange` to a [`Session`].
    async fn exchange(&self, _: Request<Streaming<pb::KeyRequest>>) -> Result<Response<Self::ExchangeStream>, Status> {
        Err(Status::internal("`Exchange` was routed to the wrong handler; report this bug"))
    }

    async fn describe_key_index(
        &self,
        request: Request<pb::DescribeKeyIndexRequest>,
    ) -> Result<Response<pb::DescribeKeyIndexResponse>, Status> {
        let (caller, request) = (caller(request.extensions()), request.into_inner());
        counted(&self.node, Api::Admin, request.encoded_len(), inspect::describe(&self.keys, &caller, request)).await
    }

    async fn verify_key_index(
        &self,
        request: Request<pb::VerifyKeyIndexRequest>,
    ) -> Result<Response<Self::VerifyKeyIndexStream>, Status> {
        self.node.metrics.received(Api::Admin, request.get_ref().encoded_len());
        let messages = inspect::verify(&self.keys, &caller(request.extensions()), request.get_ref())?;
        Ok(Response::new(messages.map_err(Status::from).boxed()))
    }
}
