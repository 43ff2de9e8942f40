//! The service `flowstone.v1.Admin` of a broker that has not joined its cluster yet. It answers only
//! `RecoverPartition`. If the metadata log has lost a majority of its replicas, the broker cannot join until that call
//! has recovered the log.

use std::sync::Arc;

use flowstone_broker_node::access::{Access, Caller};
use flowstone_broker_node::cluster::joined_cluster::JoinedCluster;
use flowstone_broker_node::cluster::recovery;
use flowstone_broker_node::readiness::Readiness;
use flowstone_coordination::metadata::table::METADATA_TOPIC;
use flowstone_protocol::unary::{Unary, decode, encode};
use flowstone_protocol::{Error, ErrorCode, pb};
use http::{Request, Response};
use tonic::body::Body;

use crate::bodies::{Answer, Sizes, only, serve_one};
use crate::calls::caller;

/// HTTP path of `RecoverPartition`, the only admin call that a broker answers before it has joined its cluster.
pub(crate) const RECOVER_PATH: &str = pb::RecoverPartitionRequest::PATH;
const SIZES: Sizes = Sizes { request_bytes_max: 4 << 20, response_bytes_max: usize::MAX };

/// Answers `RecoverPartition` until the broker has joined its cluster.
#[derive(Clone, Debug)]
pub(crate) struct EarlyAdmin {
    joined: Arc<JoinedCluster>,
    readiness: Readiness,
    access: Arc<Access>,
}

impl EarlyAdmin {
    pub(crate) fn new(joined: Arc<JoinedCluster>, readiness: Readiness, access: Arc<Access>) -> Self {
        Self { joined, readiness, access }
    }

    /// Answers a call with the path [`RECOVER_PATH`], which the server has authenticated.
    pub(crate) async fn answer(&self, call: Request<Body>) -> Response<Body> {
        let early = self.clone();
        let answer: Answer = Box::new(|extensions, request| {
            Box::pin(async move { Ok(only(encode(&early.recover(&caller(&extensions), decode(request)?).await?))) })
        });
        serve_one(call, SIZES, answer).await
    }

    async fn recover(
        &self,
        caller: &Caller,
        request: pb::RecoverPartitionRequest,
    ) -> Result<pb::RecoverPartitionResponse, Error> {
        if request.topic != METADATA_TOPIC {
            return Err(starting(&self.readiness));
        }
        let control = self.joined.control()?;
        // Without a majority, the rules in this broker's own replica are the newest that it can get.
        self.access.refresh(&control.table);
        recovery::handle_request(&control, caller, request).await
    }
}

/// Returns the error for calls that arrive before this broker has joined its cluster.
pub(crate) fn starting(readiness: &Readiness) -> Error {
    Error::new(
        ErrorCode::LeaderNotReady,
        format!(
            "this broker is starting ({}); try again in a moment, or try another broker",
            readiness.held().join("; ")
        ),
    )
}
