//! Carries the bytes of a client's connection to another broker, in the stream `Relay`.
//!
//! ```text
//!   client == pipe == this broker -- Relay -- other broker == pipe == gRPC services
//! ```
//!
//! Neither end looks at the bytes. When one pipe closes, or the stream breaks, the other pipe closes too.

pub(super) mod lanes;

use std::future::{pending, ready};

use bytes::{BufMut, BytesMut};
use flowstone_api::ErrorStatus;
use flowstone_protocol::peer as pb;
use flowstone_protocol::{BrokerId, Error, ErrorCode};
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream, Stream, StreamExt};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, ReadHalf, WriteHalf};
use tokio::time::timeout;
use tonic::{Status, Streaming};

use super::client::{PeerClient, UNREACHED, error_of};
use super::config::RESPONSE_BYTES_MAX;
use super::identity::{PeerIdentity, check_directory};
use super::shared::NetworkState;
use crate::sockets::buffer_space::FREE_BYTES_MAX;
use crate::sockets::pipes::pipe;
use crate::sockets::receiving::CallReservations;

/// Maximum number of a connection's bytes in one message. Such a message takes none of the buffer space for which
/// Raft's messages wait.
const DATA_BYTES_MAX: usize = FREE_BYTES_MAX as usize - 16;

impl PeerClient {
    /// Opens a connection to the gRPC services of broker `to`, on which every call is made as `client`.
    ///
    /// # Errors
    /// That broker refuses, or does not answer; or this broker relays too many connections to it.
    #[inline(never)]
    pub fn relay(&self, to: BrokerId, client: pb::ForwardedClient) -> BoxFuture<'_, Result<DuplexStream, Error>> {
        Box::pin(self.open_relay(to, client))
    }

    async fn open_relay(&self, to: BrokerId, client: pb::ForwardedClient) -> Result<DuplexStream, Error> {
        let (lane, permit) = self.shared.relays.take(to)?;
        let (address, channel) = {
            // A search calls from a runtime of low priority, where no connection must run that others share.
            let _entered = self.shared.runtime.enter();
            self.to(to, lane)?
        };
        let mut peer =
            flowstone_api::peer_client::PeerClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX);
        let caller = self.shared.identity().to_caller(Some(to));
        let first = pb::RelayMessage { caller: Some(caller), client: Some(client), ..Default::default() };
        let (theirs, ours) = pipe();
        let (reader, writer) = tokio::io::split(ours);
        let sent = stream::once(ready(first)).chain(messages_from(reader));
        let within = self.shared.config.connect_timeout + self.shared.config.hello_timeout;
        let answer = match timeout(within, peer.relay(sent)).await {
            Ok(answer) => answer.map_err(|status| error_of(&format!("broker {to}"), &status)),
            Err(_) => {
                let message = format!("broker {to} {UNREACHED} (no answer within {within:?}); is it running?");
                Err(Error::new(ErrorCode::NoLeader, message))
            }
        };
        let received = self.heard(to, lane, &address, answer).await?.into_inner();
        self.shared.runtime.spawn(async move {
            deliver(received, CallReservations::default(), writer, pending()).await;
            drop(permit);
        });
        Ok(theirs)
    }
}

/// Waits for the first message of a relay. Returns the calling broker as it names itself, and its client.
pub(super) async fn introduction(
    shared: &NetworkState,
    received: &mut Streaming<pb::RelayMessage>,
) -> Result<(Option<pb::Caller>, pb::ForwardedClient), Status> {
    match timeout(shared.config.hello_timeout, received.message()).await {
        Ok(Ok(Some(pb::RelayMessage { caller, client: Some(client), .. }))) => Ok((caller, client)),
        Ok(Err(status)) => Err(status),
        Ok(Ok(_)) | Err(_) => {
            let message = "a relay must begin at once with `caller` and `client`; this is a bug in the calling broker";
            Err(Error::new(ErrorCode::InvalidRequest, message).to_status())
        }
    }
}

/// Joins the relay that broker `from` has opened to `pipe`. Returns the messages for that broker. The relay ends if
/// that broker is removed from the cluster.
pub(super) fn serve(
    shared: &NetworkState,
    from: PeerIdentity,
    received: Streaming<pb::RelayMessage>,
    held: CallReservations,
    pipe: DuplexStream,
) -> BoxStream<'static, Result<pb::RelayMessage, Status>> {
    let (book, mut changes) = (shared.book.clone(), shared.book.watch());
    let removed = async move { while check_directory(&book, &from).is_ok() && changes.changed().await.is_ok() {} };
    let (reader, writer) = tokio::io::split(pipe);
    // The first message has been read.
    held.release();
    tokio::spawn(deliver(received, held, writer, removed));
    messages_from(reader).map(Ok).boxed()
}

/// Returns what is written into a pipe as messages, until the pipe closes.
fn messages_from(pipe: ReadHalf<DuplexStream>) -> impl Stream<Item = pb::RelayMessage> + Send {
    stream::unfold((pipe, BytesMut::new()), |(mut pipe, mut buffer)| async move {
        buffer.reserve(DATA_BYTES_MAX);
        pipe.read_buf(&mut (&mut buffer).limit(DATA_BYTES_MAX)).await.ok().filter(|read| *read > 0)?;
        Some((pb::RelayMessage { data: buffer.split().freeze(), ..Default::default() }, (pipe, buffer)))
    })
}

/// Writes the bytes of the `received` messages into `pipe`, until either of them or `until` ends. Then closes the pipe.
async fn deliver(
    mut received: Streaming<pb::RelayMessage>,
    held: CallReservations,
    mut pipe: WriteHalf<DuplexStream>,
    until: impl Future<Output = ()>,
) {
    let copying = async {
        while let Ok(Some(message)) = received.message().await
            && pipe.write_all(&message.data).await.is_ok()
        {
            held.release();
        }
    };
    tokio::select! {
        () = copying => {}
        () = until => {}
    }
    // Closing a pipe in memory cannot fail.
    drop(pipe.shutdown().await);
}
