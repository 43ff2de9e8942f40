//! The fetch stream from one broker, including reconnection and flow control. The stream has no task of its own: the
//! consumer polls it. Unread data waits in the connection, bounded by the number of bytes (the credit) that the
//! consumer has allowed the broker to send.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use flowstone_basics::backoff::Backoff;
use flowstone_protocol::pb;
use futures::Stream;
use futures::future::BoxFuture;
use tokio::sync::mpsc;
use tokio::time::Sleep;

use crate::address::ServerAddress;
use crate::connection::ConnectionSettings;
use crate::connection::wire::{self, Incoming, Outgoing};
use crate::error::{Error, Result};
use crate::retry::{CONNECT_DELAYS, jittered};

/// The fetch stream from one broker.
pub(crate) struct BrokerStream {
    pub(crate) broker: i32,
    state: StreamState,
    backoff: Backoff,
    /// Largest number of bytes that the broker may have in flight to this consumer.
    window_bytes: usize,
    /// Flow-control credit, in bytes, that the consumer has yet to grant to the broker. It grows as the application
    /// consumes fetched data.
    owed_bytes: usize,
    /// Error that ended the last fetch stream or connection attempt; `None` while connected.
    trouble: Option<Error>,
}

enum StreamState {
    /// No fetch stream to the broker is open, and none is needed yet.
    Idle,
    Connecting(BoxFuture<'static, Result<Open>>),
    Open(Box<Open>),
    /// Backing off after the fetch stream or a connection attempt failed. Reconnecting must wait for this timer.
    Waiting(Pin<Box<Sleep>>),
}

struct Open {
    address: ServerAddress,
    requests: mpsc::UnboundedSender<pb::FetchRequest>,
    responses: Incoming,
}

/// An event of a [`BrokerStream`], for the consumer.
pub(crate) enum FetchEvent {
    /// The fetch stream has connected. No partitions have been added to it yet.
    Up,
    Response(pb::FetchResponse),
    /// The fetch stream failed, so all its partitions must be requested again. It can reconnect after a backoff.
    Down(Error),
    /// The backoff after a failure has elapsed, so the fetch stream can reconnect.
    BackoffElapsed,
}

impl BrokerStream {
    pub(crate) fn new(broker: i32, window_bytes: usize) -> Self {
        let backoff = Backoff::default();
        Self { broker, state: StreamState::Idle, backoff, window_bytes, owed_bytes: 0, trouble: None }
    }

    /// Returns the error that ended the last fetch stream or connection attempt; `None` while connected.
    pub(crate) fn trouble(&self) -> Option<&Error> {
        self.trouble.as_ref()
    }

    /// Returns the address of the broker; `None` if no stream is open.
    pub(crate) fn address(&self) -> Option<&ServerAddress> {
        match &self.state {
            StreamState::Open(open) => Some(&open.address),
            _ => None,
        }
    }

    pub(crate) fn is_open(&self) -> bool {
        matches!(self.state, StreamState::Open(_))
    }

    pub(crate) fn is_idle(&self) -> bool {
        matches!(self.state, StreamState::Idle)
    }

    /// Starts opening the fetch stream, unless it is already open, connecting or backing off. If the broker's `address`
    /// is not known (`None`), backs off as after a failed attempt.
    pub(crate) fn connect(&mut self, settings: &ConnectionSettings, rack: &Arc<str>, address: Option<&ServerAddress>) {
        if !self.is_idle() {
            return;
        }
        let Some(address) = address.cloned() else {
            self.state =
                StreamState::Waiting(Box::pin(tokio::time::sleep(jittered(self.backoff.failed(CONNECT_DELAYS)))));
            return;
        };
        let settings = ConnectionSettings { rack: Arc::clone(rack), ..settings.clone() };
        let credit_bytes = self.window_bytes as u64;
        self.owed_bytes = 0;
        self.state = StreamState::Connecting(Box::pin(async move {
            let channel = settings.connect(&address).await?;
            let (requests, outbound) = mpsc::unbounded_channel();
            // Grants the whole credit at once. Partitions are requested after the stream is connected.
            let _ = requests.send(pb::FetchRequest { credit_bytes, ..Default::default() });
            let bytes_max = settings.message_bytes_max;
            let call = wire::open(channel, "/flowstone.v1.Log/Fetch", Outbound(outbound), bytes_max).await;
            let responses = call.map_err(|status| Error::from_status(&address, status))?;
            Ok(Open { address, requests, responses })
        }));
    }

    /// Sends a request on the open stream. Does nothing if no stream is open.
    pub(crate) fn send(&self, request: pb::FetchRequest) {
        if let StreamState::Open(open) = &self.state {
            // If the stream has ended, the next poll reports that.
            let _ = open.requests.send(request);
        }
    }

    /// Grants the broker flow-control credit for `bytes` more bytes, because the application has consumed that many.
    /// Small grants are collected and sent together, to save messages.
    pub(crate) fn taken(&mut self, bytes: usize) {
        self.owed_bytes += bytes;
        if self.owed_bytes >= self.window_bytes / 4 {
            let credit_bytes = std::mem::take(&mut self.owed_bytes) as u64;
            self.send(pb::FetchRequest { credit_bytes, ..Default::default() });
        }
    }

    pub(crate) fn poll(&mut self, context: &mut Context<'_>) -> Poll<FetchEvent> {
        match &mut self.state {
            StreamState::Idle => Poll::Pending,
            StreamState::Connecting(connecting) => connecting.as_mut().poll(context).map(|done| match done {
                Ok(open) => {
                    self.state = StreamState::Open(Box::new(open));
                    self.trouble = None;
                    FetchEvent::Up
                }
                Err(error) => self.failed(error),
            }),
            StreamState::Open(open) => {
                let Open { responses, address, .. } = &mut **open;
                let message = std::task::ready!(responses.poll_message(context));
                let message = message.map(|message| message.map_err(|status| Error::from_status(address, status)));
                Poll::Ready(match message {
                    Some(Ok(response)) => {
                        self.backoff.succeeded();
                        FetchEvent::Response(response)
                    }
                    Some(Err(error)) => self.failed(error),
                    None => self.failed(Error::unreachable("the broker ended the fetch stream")),
                })
            }
            StreamState::Waiting(sleep) => sleep.as_mut().poll(context).map(|()| {
                self.state = StreamState::Idle;
                FetchEvent::BackoffElapsed
            }),
        }
    }

    fn failed(&mut self, error: Error) -> FetchEvent {
        self.trouble = Some(error.clone());
        self.state = StreamState::Waiting(Box::pin(tokio::time::sleep(jittered(self.backoff.failed(CONNECT_DELAYS)))));
        FetchEvent::Down(error)
    }
}

/// Queue of outgoing fetch requests. The requests are small and rare, so the queue needs no limit.
struct Outbound(mpsc::UnboundedReceiver<pb::FetchRequest>);

impl Stream for Outbound {
    type Item = Outgoing;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_recv(context).map(|request| request.map(|request| Outgoing::new(&request)))
    }
}
