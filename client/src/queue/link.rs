//! The `Work` stream to one broker. It has no task: the session polls it.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use flowstone_basics::backoff::Backoff;
use flowstone_protocol::pb;
use futures::future::BoxFuture;
use futures::stream;
use tokio::sync::mpsc;
use tokio::time::Sleep;

use crate::address::ServerAddress;
use crate::cluster::Cluster;
use crate::connection::wire::{self, Incoming, Outgoing};
use crate::error::{Error, Result};
use crate::retry::{CONNECT_DELAYS, jittered};

#[derive(Default)]
pub(super) struct Link {
    state: State,
    backoff: Backoff,
    /// The broker's address at the last attempt.
    pub(super) address: Option<ServerAddress>,
    /// What the broker has said about the queue; `None` until the stream has joined.
    pub(super) joined: Option<pb::JoinedQueue>,
}

#[derive(Default)]
enum State {
    #[default]
    Idle,
    Opening(BoxFuture<'static, Result<(Box<Open>, pb::WorkResponse)>>),
    Open(Box<Open>),
    Waiting(Pin<Box<Sleep>>),
}

struct Open {
    address: ServerAddress,
    /// The machine limits the unanswered requests, so this queue needs no limit.
    requests: mpsc::UnboundedSender<Outgoing>,
    responses: Incoming,
}

pub(super) enum LinkEvent {
    Response(pb::WorkResponse),
    /// The stream has ended, or could not be opened. The session must call [`Link::fail`].
    Ended(Error),
    /// The link can open a stream again.
    Idle,
}

impl Link {
    pub(super) fn is_idle(&self) -> bool {
        matches!(self.state, State::Idle)
    }

    /// Begins to open a stream, which must get its first response `within` this time. `address` is `None` if it is
    /// unknown.
    ///
    /// A stream that only settles is short, and uses the client's shared connection. Others get their own, since a
    /// broker limits the streams of a connection.
    pub(super) fn open(
        &mut self,
        cluster: &Arc<Cluster>,
        address: Option<ServerAddress>,
        join: pb::JoinQueue,
        within: Duration,
    ) {
        self.address.clone_from(&address);
        let cluster = cluster.clone();
        self.state = State::Opening(Box::pin(async move {
            let address = address.ok_or_else(|| Error::unreachable("the address of a leader is not known yet"))?;
            let opened = tokio::time::timeout(within, open(&cluster, &address, join)).await;
            opened.map_err(|_| Error::unreachable(format!("the broker at {address} did not answer in time")))?
        }));
    }

    pub(super) fn send(&self, request: &pb::WorkRequest) {
        if let State::Open(open) = &self.state {
            // If the stream has ended, the next poll reports that.
            let _ = open.requests.send(Outgoing::new(request));
        }
    }

    /// Drops the stream, and waits before the next attempt.
    pub(super) fn fail(&mut self) {
        self.joined = None;
        self.state = State::Waiting(Box::pin(tokio::time::sleep(jittered(self.backoff.failed(CONNECT_DELAYS)))));
    }

    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> Poll<LinkEvent> {
        Poll::Ready(match &mut self.state {
            State::Idle => return Poll::Pending,
            State::Opening(opening) => match ready!(opening.as_mut().poll(context)) {
                Ok((open, first)) => {
                    self.state = State::Open(open);
                    LinkEvent::Response(first)
                }
                Err(error) => LinkEvent::Ended(error),
            },
            State::Open(open) => match received(ready!(open.responses.poll_message(context)), &open.address) {
                Ok(response) => {
                    self.backoff.succeeded();
                    LinkEvent::Response(response)
                }
                Err(error) => LinkEvent::Ended(error),
            },
            State::Waiting(sleep) => {
                ready!(sleep.as_mut().poll(context));
                self.state = State::Idle;
                LinkEvent::Idle
            }
        })
    }

    /// Ends the requests, and waits until the broker has ended the stream. It has then forgotten the worker.
    pub(super) async fn close(self) {
        if let State::Open(open) = self.state {
            let Open { requests, mut responses, .. } = *open;
            drop(requests);
            while let Some(Ok(_)) = responses.message::<pb::WorkResponse>().await {}
        }
    }
}

async fn open(
    cluster: &Cluster,
    address: &ServerAddress,
    join: pb::JoinQueue,
) -> Result<(Box<Open>, pb::WorkResponse)> {
    let settings = cluster.settings();
    let channel = match join.only_settles {
        true => cluster.connections().channel(address)?,
        false => settings.connect(address).await?,
    };
    let (requests, mut receiver) = mpsc::unbounded_channel();
    let _ = requests.send(Outgoing::new(&pb::WorkRequest { join: Some(join), ..Default::default() }));
    let messages = stream::poll_fn(move |context| receiver.poll_recv(context));
    let opened = wire::open(channel, "/flowstone.v1.Queues/Work", messages, settings.message_bytes_max).await;
    let mut responses = opened.map_err(|status| Error::from_status(address, status))?;
    let first = received(responses.message().await, address)?;
    Ok((Box::new(Open { address: address.clone(), requests, responses }), first))
}

fn received(
    message: Option<std::result::Result<pb::WorkResponse, tonic::Status>>,
    address: &ServerAddress,
) -> Result<pb::WorkResponse> {
    let message = message.ok_or_else(|| Error::unreachable(format!("the broker at {address} ended the stream")))?;
    message.map_err(|status| Error::from_status(address, status))
}
