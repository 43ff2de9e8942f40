//! Calls between brokers that a crate above this one makes and answers. This crate passes them on by name, and does not
//! know their content.
//!
//! The caller is always a broker. A feature checks a client's permission before it forwards the client's request.

use std::time::Duration;

use bytes::Bytes;
use flowstone_protocol::peer::ForwardRequest;
use flowstone_protocol::{BrokerId, Error, ErrorCode};
use futures::future::BoxFuture;

use super::broker_calls::Again;
use super::controller_client::FORWARD_MAX;
use crate::node::Node;

pub use super::broker_calls::{FeatureCalls, FeatureHandlers};

/// Sends the call `method` to the broker `to`, which may be this broker, and returns the response.
///
/// # Errors
/// The error of the call. `NO_LEADER` if the broker cannot be reached, `TIMED_OUT` if it does not answer in time.
pub async fn call(node: &Node, to: BrokerId, method: &str, request: Bytes, deadline: Duration) -> Result<Bytes, Error> {
    if to == node.id {
        let answered = tokio::time::timeout(deadline, answer(node, method, request)).await;
        let late = || Error::new(ErrorCode::TimedOut, format!("broker {to} did not answer in time; try again"));
        return answered.unwrap_or_else(|_| Err(late()));
    }
    let message = ForwardRequest { method: method.to_owned(), request, ..ForwardRequest::default() };
    Ok(node.control.peers.forward(to, message, deadline).await?.response)
}

/// Sends the call `method` to the controller. The call may be executed twice. A broker that is not the controller must
/// answer it with `NOT_LEADER`.
///
/// # Errors
/// The controller's error, or an error saying that there is no controller.
pub async fn call_controller(node: &Node, method: &str, request: Bytes) -> Result<Bytes, Error> {
    let send = |to| -> BoxFuture<'_, _> { Box::pin(call(node, to, method, request.clone(), FORWARD_MAX)) };
    node.control.at_controller(Again::Harmless, send).await
}

/// Answers a call that this crate does not know.
pub(super) async fn answer(node: &Node, method: &str, request: Bytes) -> Result<Bytes, Error> {
    let me = node.id;
    let Some(features) = node.feature_calls.all() else {
        return Err(Error::new(ErrorCode::LeaderNotReady, format!("broker {me} is starting or stopping; try again")));
    };
    let Some(answered) = features.into_iter().find_map(|feature| feature.answer(method, request.clone())) else {
        let text =
            format!("broker {me} does not support the call `{method}`; run one version of Flowstone on all brokers");
        return Err(Error::new(ErrorCode::Unsupported, text));
    };
    answered.await
}
