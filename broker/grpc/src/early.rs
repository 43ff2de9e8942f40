//! The service `flowstone.v1.Admin` of a broker that has not joined its cluster yet. It answers only
//! `RecoverPartition` and `StopWaiting`. If the metadata log has lost a majority of its replicas, or waits for one that
//! is gone, the broker cannot join without them.

use std::sync::Arc;

use flowstone_api::ErrorStatus;
use flowstone_api::unary::{Unary, decode, encode};
use flowstone_broker_node::access::{Access, Caller};
use flowstone_broker_node::cluster::controller_client::ControllerClient;
use flowstone_broker_node::cluster::joined_cluster::JoinedCluster;
use flowstone_broker_node::cluster::{doubt, recovery};
use flowstone_broker_node::readiness::Readiness;
use flowstone_coordination::metadata::table::METADATA_TOPIC;
use flowstone_protocol::{Error, ErrorCode, pb};
use http::{Request, Response};
use tonic::body::Body;

use crate::bodies::{Answer, Sizes, only, serve_one};
use crate::calls::caller;

/// HTTP paths of the admin calls that a broker answers before it has joined its cluster.
pub(crate) const EARLY_PATHS: [&str; 2] = [pb::RecoverPartitionRequest::PATH, pb::StopWaitingRequest::PATH];
const SIZES: Sizes = Sizes { request_bytes_max: 4 << 20, response_bytes_max: usize::MAX };

/// Answers [`EARLY_PATHS`] until the broker has joined its cluster.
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

    /// Answers a call with one of the [`EARLY_PATHS`], which the server has authenticated.
    pub(crate) async fn answer(&self, call: Request<Body>) -> Response<Body> {
        let early = self.clone();
        let is_recovery = call.uri().path() == pb::RecoverPartitionRequest::PATH;
        let answer: Answer = Box::new(move |extensions, request| {
            Box::pin(async move {
                let caller = caller(&extensions);
                let response = match is_recovery {
                    true => early.recover(&caller, decode(request)?).await.map(|response| encode(&response)),
                    false => early.stop_waiting(&caller, decode(request)?).await.map(|response| encode(&response)),
                };
                response.map(only).map_err(|error| error.to_status())
            })
        });
        serve_one(call, SIZES, answer).await
    }

    async fn stop_waiting(
        &self,
        caller: &Caller,
        request: pb::StopWaitingRequest,
    ) -> Result<pb::StopWaitingResponse, Error> {
        doubt::stop_waiting(&self.control()?, caller, request).await
    }

    async fn recover(
        &self,
        caller: &Caller,
        request: pb::RecoverPartitionRequest,
    ) -> Result<pb::RecoverPartitionResponse, Error> {
        if request.topic != METADATA_TOPIC {
            return Err(starting(&self.readiness));
        }
        recovery::handle_request(&self.control()?, caller, request).await
    }

    fn control(&self) -> Result<Arc<ControllerClient>, Error> {
        let control = self.joined.control()?;
        // Without a majority, the rules in this broker's own replica are the newest that it can get.
        self.access.refresh(&control.table);
        Ok(control)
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
