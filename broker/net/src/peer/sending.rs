//! The task of a link to another broker. It connects, sends queued messages, and connects again when the connection
//! breaks.
//!
//! Messages are lost in two cases:
//!
//! - A message is dropped if its queue is full.
//! - All queued messages are dropped if the connection breaks.
//!
//! In both cases the shards (the threads that run the replicas) are notified through `PeerEvents::unreachable`. If the
//! other broker has closed the connection, they are also notified through `PeerEvents::peer_gone`.

use std::future::poll_fn;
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
use super::shared::NetworkState;
use super::stream_kind::StreamKind;

/// Delay before reconnecting if a broker's address turns out to belong to a different broker. The delay ends early if
/// the intended broker connects to this one or gets a new address.
const WRONG_BROKER_PAUSE: Duration = Duration::from_secs(5);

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
        // Boxed, so that an open link does not keep the memory of the handshake.
        let frames = match Box::pin(FrameLink::open(self, shared, &address)).await {
            Ok(frames) => frames,
            Err(end) => return end,
        };
        backoff.succeeded();
        self.log_open(&address);
        self.connected.store(true, Ordering::Relaxed);
        self.set_lost(shared, false);
        shared.counters.connected();
        if self.number == 1 {
            shared.spread(self.to, frames.append_links);
        }
        let moved = async {
            while book.changed().await.is_ok() && shared.book.get(self.to).is_some_and(|now| now.address == address) {}
        };
        let end = tokio::select! {
            biased;
            () = moved => End::Moved,
            end = frames.pump(self, shared) => end,
        };
        self.connected.store(false, Ordering::Relaxed);
        self.report_end(shared, &end);
        end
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
            End::Moved | End::Broken(_) => false,
        };
        if is_gone && self.kind == StreamKind::Votes {
            shared.peer_gone(self.to);
        }
    }
}
