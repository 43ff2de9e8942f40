//! The gRPC channel through which every call reaches a broker. The channel adds the client's login token to each call,
//! and gets a new token if the broker refuses the current one.

use std::sync::Arc;
use std::task::{Context, Poll};

use flowstone_api::ErrorStatus;
use futures::future::BoxFuture;
use http::header::AUTHORIZATION;
use http::{HeaderValue, Request, Response};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::transport::Channel;

use super::replay::Recording;
use super::socket::LocalSocket;
use crate::address::ServerAddress;
use crate::error::{Error, ErrorCode};
use crate::login::Credentials;

/// A connection to one broker. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct BrokerChannel {
    pub(super) channel: Channel,
    /// Address of the broker that this channel's calls are meant to reach.
    pub(super) address: Arc<ServerAddress>,
    pub(super) admission: Admission,
    /// Value of the header `client-rack`.
    pub(super) rack: Option<HeaderValue>,
}

/// What a channel must do before it sends a call to its broker, such as getting a login token.
#[derive(Clone, Debug)]
pub(super) enum Admission {
    /// Calls need no login token: the client is anonymous, or its TLS certificate or its relay identifies it.
    Direct,
    /// Each call must carry a login token, which is obtained from these credentials.
    Token(Arc<Credentials>),
    /// The connection uses a local Unix socket. Before a call is sent, the client checks that the socket belongs to the
    /// intended broker.
    Socket(Arc<LocalSocket>),
}

impl Service<Request<Body>> for BrokerChannel {
    type Response = Response<Body>;
    type Error = Status;
    type Future = BoxFuture<'static, Result<Response<Body>, Status>>;

    /// Always reports the channel as ready, because each call waits for the connection by itself.
    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let channel = self.clone();
        Box::pin(async move { channel.send(request).await })
    }
}

impl BrokerChannel {
    /// Sends a request, and waits for the headers of its response.
    pub(crate) async fn send(&self, mut request: Request<Body>) -> Result<Response<Body>, Status> {
        if let Some(rack) = &self.rack {
            request.headers_mut().insert("client-rack", rack.clone());
        }
        if let Admission::Token(credentials) = &self.admission {
            return self.send_with_token(credentials, request).await;
        }
        self.check_socket().await.map_err(Error::into_status)?;
        let response = self.transmit(request).await?;
        match refusal(&response) {
            // The broker refuses the user of the certificate or relay, and would do so again.
            Some(refusal) => Err(refusal.into_final().into_status()),
            None => Ok(response),
        }
    }

    /// If the channel leads to a local Unix socket, checks that the socket belongs to the broker for which the calls
    /// are meant.
    pub(crate) async fn check_socket(&self) -> Result<(), Error> {
        match &self.admission {
            Admission::Socket(socket) => socket.check_serves(&self.address, &self.channel).await,
            Admission::Direct | Admission::Token(_) => Ok(()),
        }
    }

    /// Sends a request with the current token. If the broker refuses the token, sends the request again with a new one.
    /// That is safe for every call, because a broker checks the token before it reads the request.
    async fn send_with_token(
        &self,
        credentials: &Credentials,
        request: Request<Body>,
    ) -> Result<Response<Body>, Status> {
        let (head, body) = request.into_parts();
        let request = |token: &HeaderValue, body: Body| {
            let mut request = Request::from_parts(head.clone(), body);
            request.headers_mut().insert(AUTHORIZATION, token.clone());
            request
        };
        let token = credentials.token(&self.address, &self.channel).await.map_err(Error::into_status)?;
        let (recording, body) = Recording::start(body);
        let response = self.transmit(request(&token, body)).await?;
        let Some(refused) = refusal(&response) else { return Ok(response) };
        let body = recording.replay();
        drop(response);
        credentials.forget(&self.address, &token);
        let renewed = credentials.token(&self.address, &self.channel).await.map_err(Error::into_status)?;
        if renewed == token && credentials.is_jwt() {
            return Err(refused.into_final().into_status());
        }
        let response = self.transmit(request(&renewed, body)).await?;
        match refusal(&response) {
            None => Ok(response),
            Some(refused) if credentials.is_jwt() => Err(refused.into_final().into_status()),
            // The password is right, so the broker has restarted again, or is behind. The caller retries.
            Some(refused) => Err(refused.into_status()),
        }
    }

    async fn transmit(&self, request: Request<Body>) -> Result<Response<Body>, Status> {
        let failed = |error: tonic::transport::Error| Status::from_error(Box::new(error));
        let mut channel = self.channel.clone();
        std::future::poll_fn(|context| channel.poll_ready(context)).await.map_err(failed)?;
        channel.call(request).await.map_err(failed)
    }
}

/// Returns the error in a broker's response if its code is `UNAUTHENTICATED`; `None` for any other response.
fn refusal(response: &Response<Body>) -> Option<Error> {
    let status = Status::from_header_map(response.headers())?;
    let error = Error::from(flowstone_protocol::Error::from_status(&status)?);
    (error.code() == ErrorCode::Unauthenticated).then_some(error)
}
