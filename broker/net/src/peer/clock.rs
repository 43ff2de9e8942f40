//! Asks another broker for its time.

use std::time::Duration;

use flowstone_api::unary::{self, Encoded, Unary};
use flowstone_protocol::BrokerId;
use flowstone_protocol::peer::{ClockReport, HelloRequest, HelloResponse};
use futures::future::BoxFuture;
use http::uri::PathAndQuery;
use tonic::client::Grpc;

use super::channels::Lane;
use super::client::PeerClient;

impl PeerClient {
    /// Returns the time of broker `to`; `None` if it does not answer within `deadline`.
    #[inline(never)]
    pub fn clock(&self, to: BrokerId, deadline: Duration) -> BoxFuture<'_, Option<ClockReport>> {
        Box::pin(async move { tokio::time::timeout(deadline, self.ask_for_clock(to)).await.ok().flatten() })
    }

    async fn ask_for_clock(&self, to: BrokerId) -> Option<ClockReport> {
        let identity = self.shared.identity();
        let request = HelloRequest { caller: Some(identity.to_caller(Some(to))), is_probe: true, ..Default::default() };
        let (_, channel) = self.to(to, Lane::Probes).ok()?;
        let mut grpc = Grpc::new(channel);
        grpc.ready().await.ok()?;
        let path = PathAndQuery::from_static(HelloRequest::PATH);
        let response = grpc.unary(tonic::Request::new(unary::encode(&request)), path, Encoded).await.ok()?;
        let answer: HelloResponse = unary::decode(response.into_inner()).ok()?;
        // Any broker answers this call, and the address may have passed to another one.
        let answerer = super::identity::PeerIdentity::from_caller(answer.answerer.as_ref()).ok()?;
        if answerer.broker != to || answerer.cluster != identity.cluster {
            return None;
        }
        answer.clock
    }
}
