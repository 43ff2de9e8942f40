//! The service `flowstone.v1.Auth`: logins, and who the caller is.

use std::sync::Arc;

use flowstone_api::ErrorStatus;
use flowstone_broker_net::sockets::connections::ConnectionCalls;
use flowstone_broker_node::access::{Caller, Login, Step};
use flowstone_broker_node::node::Node;
use flowstone_protocol::{Error, ErrorCode, pb};
use futures::future::BoxFuture;
use futures::stream;
use http::{Request, Response};
use tonic::body::Body;
use tonic::{Status, Streaming};

use crate::bodies::{Sizes, serve_many};
use crate::calls::{Call, Parts, Serve, unary};

pub(crate) const CALLS: &[Call] = &[
    Call { path: "/flowstone.v1.Auth/Login", serve: Serve::Streams(login) },
    unary!(None, node, WhoAmIRequest, who_am_i),
];

fn login(parts: &Parts, call: Request<Body>, sizes: Sizes) -> BoxFuture<'_, Response<Body>> {
    Box::pin(serve_many(call, sizes, |extensions, requests| {
        let Some(connection) = extensions.get::<ConnectionCalls>().cloned() else {
            return Err(Status::internal("the call has no connection; report this bug"));
        };
        let exchange = Exchange { node: Arc::clone(&parts.node), connection, requests, login: None };
        // The stream ends after the token or the first error.
        Ok(stream::unfold(Some(exchange), |exchange| async move {
            let mut exchange = exchange?;
            let response = exchange.answer_next().await.map_err(|error| error.to_status());
            let continues = response.as_ref().is_ok_and(|response| response.token.is_empty());
            Some((response, continues.then_some(exchange)))
        }))
    }))
}

async fn who_am_i(node: &Node, caller: &Caller, _: pb::WhoAmIRequest) -> Result<pb::WhoAmIResponse, Error> {
    let feature_level = node.table.with(|table| table.bootstrap_record().map_or(0, |record| record.feature_level));
    Ok(pb::WhoAmIResponse { feature_level, ..caller.describe() })
}

/// State of one `Login` call.
struct Exchange {
    node: Arc<Node>,
    connection: ConnectionCalls,
    requests: Streaming<pb::LoginRequest>,
    /// The SASL login in progress; `None` until the client's first message has named the mechanism.
    login: Option<Login>,
}

impl Exchange {
    /// Waits for the client's next message, and returns the answer to it.
    async fn answer_next(&mut self) -> Result<pb::LoginResponse, Error> {
        let next = tokio::time::timeout(self.node.config.limits.handshake_timeout, self.requests.message()).await;
        let request = match next {
            Ok(Ok(Some(request))) => request,
            Ok(_) => {
                let message = "the login was interrupted, or one of its messages is malformed or above 64 KiB";
                return Err(Error::new(ErrorCode::Unauthenticated, message));
            }
            Err(_) => {
                let message = "the next message of the login did not arrive within `limits.handshake_timeout`";
                return Err(Error::new(ErrorCode::TimedOut, message));
            }
        };
        let access = &self.node.access;
        let login = match &mut self.login {
            Some(login) => login,
            none => none.insert(Login::new(access, self.connection.origin(), &request.mechanism)?),
        };
        let Step { reply, caller } = login.step(&request.data).await?;
        let mut response = pb::LoginResponse { data: reply.into(), token: String::new() };
        if let Some(caller) = caller {
            response.token = access.issue_token(&caller)?;
            self.connection.hold_quota(caller.principal(), || caller.admit_connection())?;
            self.connection.mark_authenticated();
        }
        Ok(response)
    }
}
