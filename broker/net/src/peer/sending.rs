//! The task of a link to another broker. It connects, sends queued messages, and connects again when the connection
//! breaks. It uses frames where it can, and otherwise a gRPC stream.
//!
//! Messages are lost in two cases:
//!
//! - A message is dropped if its queue is full.
//! - All queued messages are dropped if the connection breaks.
//!
//! In both cases the shards (the threads that run the replicas) are notified through `PeerEvents::unreachable`. If the
//! other broker has closed the connection, they are also notified through `PeerEvents::peer_gone`.

use std::future::poll_fn;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use flowstone_basics::backoff::Backoff;
use flowstone_protocol::{Error, ErrorCode};
use rand::RngExt;
use tokio::time::sleep;

use super::client::PeerClient;
use super::end::End;
use super::frames::outgoing::FrameLink;
use super::link::Link;
use super::packer::Packer;
use super::shared::NetworkState;
use super::stream_kind::StreamKind;
use super::streams::outgoing::Stream;

/// Delay before reconnecting if a broker's address turns out to belong to a different broker. The delay ends early if
/// the intended broker connects to this one or gets a new address.
const WRONG_BROKER_PAUSE: Duration = Duration::from_secs(5);
/// Pauses between the attempts to replace a working gRPC stream with frames.
const SWITCH_PAUSES: RangeInclusive<Duration> = Duration::from_millis(100)..=Duration::from_secs(60);
/// Number of such attempts after which the log tells of them. A single one fails when the other broker restarts.
const SWITCH_FAILURES_TOLD: u32 = 4;

/// The open connection of a link.
enum Connection {
    Frames(Box<FrameLink>),
    Stream(Box<Stream>),
}

/// Runs a link to another broker until the network stops or that broker leaves the cluster. Connects when
/// there is something to send.
pub(crate) async fn run(link: Arc<Link>, shared: Arc<NetworkState>) {
    let mut stop = shared.stop.subscribe();
    let mut book = shared.book.watch();
    let mut backoff = Backoff::default();
    loop {
        tokio::select! {
            () = poll_fn(|cx| link.queue.poll_work(cx)) => {}
            _ = stop.wait_for(|stop| *stop) => return,
            () = link.over.notified() => return,
        }
        book.mark_unchanged();
        let end = tokio::select! {
            end = link.session(&shared, &mut backoff) => end,
            _ = stop.wait_for(|stop| *stop) => return,
        };
        link.log_end(&end);
        link.set_lost(&shared, true);
        // The queued messages would be outdated by the time the next connection is open. Raft sends the important ones
        // again.
        shared.counters.dropped(link.queue.clear());
        shared.unreachable(link.to);
        let delay = backoff.failed(shared.config.backoff_min..=shared.config.backoff_max);
        let mut pause = delay.mul_f64(rand::rng().random_range(0.5..1.0));
        if let End::Refused(Error { code: ErrorCode::PermissionDenied, .. }) = end
            && link.is_address_reused(&shared).await
        {
            pause = WRONG_BROKER_PAUSE;
        }
        tokio::select! {
            () = sleep(pause) => {}
            () = link.retry.notified() => {}
            // The address of the other broker may have changed.
            _ = book.changed() => {}
            _ = stop.wait_for(|stop| *stop) => return,
        }
    }
}

impl Link {
    /// Connects to the other broker, and sends messages until the connection ends. Returns why it ended. Resets the
    /// reconnect delay `backoff` to its minimum once the other broker accepts the link.
    async fn session(&self, shared: &NetworkState, backoff: &mut Backoff) -> End {
        let mut book = shared.book.watch();
        let address = match shared.book.get(self.to) {
            Some(entry) if !entry.address.is_empty() => entry.address,
            _ => return End::Broken("its peer address is not known".to_owned()),
        };
        // Boxed here and below, so that an open link does not keep the memory of handshakes.
        let connection = match Box::pin(self.open(shared, &address)).await {
            Ok(connection) => connection,
            Err(end) => return end,
        };
        backoff.succeeded();
        self.log_open(&address);
        self.connected.store(true, Ordering::Relaxed);
        self.set_lost(shared, false);
        shared.counters.connected();
        let moved = async {
            while book.changed().await.is_ok() && shared.book.get(self.to).is_some_and(|now| now.address == address) {}
        };
        let end = tokio::select! {
            biased;
            () = moved => End::Moved,
            end = self.pump(connection, shared, &address) => end,
        };
        self.connected.store(false, Ordering::Relaxed);
        self.report_end(shared, &end);
        end
    }

    /// Opens a connection. If the other side does not take frames, gRPC either works or has an error that says what
    /// listens there, such as a broker's port for clients.
    async fn open(&self, shared: &NetworkState, address: &str) -> Result<Connection, End> {
        if *shared.uses_frames.borrow() {
            let opened = FrameLink::open(self, shared, address).await;
            let has_no_frames = matches!(opened, Err(End::NoFrames(_)));
            if has_no_frames {
                shared.spread(self.to, 1);
            }
            // There is only one gRPC stream for appends.
            if !has_no_frames || self.number > 1 {
                return opened.map(|frames| Connection::Frames(Box::new(frames)));
            }
        }
        Stream::open(self, shared, address).await.map(|stream| Connection::Stream(Box::new(stream)))
    }

    /// Sends messages until the connection ends. A gRPC stream works on until its successor with frames is accepted,
    /// and is then read to its end. So the switch loses no message, keeps their order, and pauses for one round trip.
    async fn pump(&self, connection: Connection, shared: &NetworkState, address: &str) -> End {
        let mut packer = Packer::default();
        let frames = match connection {
            Connection::Frames(frames) => *frames,
            Connection::Stream(mut stream) => {
                let frames = tokio::select! {
                    end = stream.pump(self, shared, &mut packer) => return end,
                    frames = Box::pin(self.open_successor(shared, address)) => frames,
                };
                if let Err(end) = Box::pin(stream.finish(shared, address)).await {
                    return end;
                }
                shared.counters.connected();
                tracing::debug!(broker = %self.to, stream = self.kind.name(), "switched from gRPC to frames");
                frames
            }
        };
        if self.number == 1 {
            shared.spread(self.to, frames.append_links);
        }
        frames.pump(self, shared, &mut packer).await
    }

    /// Waits until this broker may use frames, and until the other one has accepted them.
    async fn open_successor(&self, shared: &NetworkState, address: &str) -> FrameLink {
        // This cannot fail, because `shared` has the sender.
        drop(shared.uses_frames.subscribe().wait_for(|uses_frames| *uses_frames).await);
        let mut backoff = Backoff::default();
        loop {
            let why = match FrameLink::open(self, shared, address).await {
                Ok(frames) => return frames,
                Err(end) => end.to_string(),
            };
            let pause = backoff.failed(SWITCH_PAUSES);
            if backoff.failures() == SWITCH_FAILURES_TOLD {
                tracing::warn!(
                    broker = %self.to, address, stream = self.kind.name(), why,
                    "another broker is reached only with gRPC, which costs more processor time: let proxies between \
                     the brokers pass plain TCP"
                );
            }
            sleep(pause).await;
        }
    }

    /// Returns whether a different broker now answers at the address of this stream's target broker.
    async fn is_address_reused(&self, shared: &Arc<NetworkState>) -> bool {
        let Some(entry) = shared.book.get(self.to).filter(|entry| !entry.address.is_empty()) else { return false };
        PeerClient::new(Arc::clone(shared)).other_broker(self.to, &entry.address).await.is_some()
    }

    /// Records whether the other broker is out of reach. Only the vote stream counts: a leader's heartbeats soon open it
    /// again, while the append stream stays closed until there are entries to send.
    fn set_lost(&self, shared: &NetworkState, is_lost: bool) {
        if self.kind == StreamKind::Votes {
            shared.lost.send_if_modified(|lost| if is_lost { lost.insert(self.to) } else { lost.remove(&self.to) });
        }
    }

    fn log_open(&self, address: &str) {
        tracing::debug!(broker = %self.to, %address, stream = self.kind.name(), "connected to a broker");
        if self.reach.lock().opens() {
            tracing::info!(broker = %self.to, %address, "another broker is reachable again");
        }
    }

    fn log_end(&self, end: &End) {
        let why = end.to_string();
        let lasts = self.reach.lock().fails(self.kind, std::time::Instant::now());
        match lasts {
            Some(lasts) => tracing::warn!(
                broker = %self.to, why, seconds = lasts.as_secs(),
                "another broker cannot be reached: start it if it is down, else check the network between the two \
                 brokers"
            ),
            None => tracing::debug!(broker = %self.to, stream = self.kind.name(), why, "no stream to a broker"),
        }
    }

    /// Notifies this broker's shard threads if the stream ended because the remote broker has exited or is shutting
    /// down. Only the link for votes notifies, so that the shards are notified once.
    fn report_end(&self, shared: &NetworkState, end: &End) {
        let is_gone = match end {
            End::Gone(_) => true,
            End::Refused(error) => error.code == ErrorCode::ShuttingDown,
            End::NoFrames(_) | End::Finished | End::Moved | End::Broken(_) => false,
        };
        if is_gone && self.kind == StreamKind::Votes {
            shared.peer_gone(self.to);
        }
    }
}
