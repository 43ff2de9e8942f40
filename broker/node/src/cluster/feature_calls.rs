//! Sends the calls that a crate above this one declares with [`broker_calls!`](crate::broker_calls).
//!
//! The caller is always a broker. A feature checks a client's permission before it forwards the client's request.
//!
//! Only encoding and decoding are compiled for each call. The rest works on encoded messages.

use std::time::Duration;

use bytes::Bytes;
use flowstone_protocol::peer::ForwardRequest;
use flowstone_protocol::{BrokerId, Error, ErrorCode};
use futures::future::BoxFuture;

use super::broker_calls::{Again, BrokerCall, Payload};
use super::controller_client::FORWARD_MAX;
use crate::node::Node;

type Sending<'a> = BoxFuture<'a, Result<Bytes, Error>>;

/// Sends `call` to the broker `to`, which may be this broker, and returns the response.
///
/// # Errors
/// The error of the call. `NO_LEADER` if the broker cannot be reached, `TIMED_OUT` if it does not answer in time.
pub fn call<'a, C: BrokerCall>(
    node: &'a Node,
    to: BrokerId,
    call: &C,
    deadline: Duration,
) -> impl Future<Output = Result<C::Response, Error>> + Send + use<'a, C> {
    decoded::<C>(send(node, to, call.to_message(), deadline))
}

/// Sends `call` to the controller. If it is [`Again::Harmless`], it may be executed twice. A broker that is not the
/// controller must answer it with `NOT_LEADER`.
///
/// # Errors
/// The controller's error, or an error saying that there is no controller.
pub fn call_controller<'a, C: BrokerCall>(
    node: &'a Node,
    call: &C,
) -> impl Future<Output = Result<C::Response, Error>> + Send + use<'a, C> {
    decoded::<C>(send_to_controller(node, C::AGAIN, call.to_message()))
}

async fn decoded<C: BrokerCall>(sending: Sending<'_>) -> Result<C::Response, Error> {
    C::Response::from_bytes(sending.await?).map_err(C::malformed)
}

#[inline(never)]
fn send(node: &Node, to: BrokerId, message: ForwardRequest, deadline: Duration) -> Sending<'_> {
    Box::pin(async move {
        if to == node.id {
            let deadline = node.control.prolonged(deadline);
            let answered = tokio::time::timeout(deadline, node.feature_calls.answer(to, to, message)).await;
            let late = || Error::new(ErrorCode::TimedOut, format!("broker {to} did not answer in time; try again"));
            return answered.unwrap_or_else(|_| Err(late()));
        }
        Ok(node.control.peers.forward(to, message, deadline).await?.response)
    })
}

#[inline(never)]
fn send_to_controller(node: &Node, again: Again, message: ForwardRequest) -> Sending<'_> {
    Box::pin(node.control.at_controller(again, move |to| send(node, to, message.clone(), FORWARD_MAX)))
}
