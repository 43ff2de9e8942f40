//! [`Packer`]: takes a link's queued messages in groups that fit into one frame, and reports those that were dropped.

use std::task::Context;
use std::time::{Duration, Instant};

use flowstone_replication::GroupMessage;

use super::link::Link;
use super::shared::NetworkState;
use super::wire;

/// Target size of the frames into which Raft messages are packed. It makes the cost of each negligible.
pub(crate) const MESSAGE_BYTES_AIM: usize = 1 << 20;
/// Maximum number of items (Raft messages, heartbeats and log entries) in one of them. A Raft message that exceeds this
/// limit by itself is sent alone.
const MESSAGE_ITEMS_MAX: usize = 8 << 10;
/// Minimum interval between two notifications to Raft that a full send queue has dropped messages.
const REPORT_EVERY: Duration = Duration::from_millis(100);
/// Capacity, in Raft messages, to which the buffer shrinks after a burst.
const GROUP_KEPT: usize = 256;

const _: () = assert!(MESSAGE_ITEMS_MAX < wire::ITEMS_MAX);

#[derive(Debug, Default)]
pub(crate) struct Packer {
    /// Reusable buffer for the next group.
    group: Vec<GroupMessage>,
    /// Whether the queue has dropped messages and Raft has not been notified yet.
    has_unreported_drops: bool,
    /// When Raft was last notified of dropped messages.
    reported_at: Option<Instant>,
}

impl Packer {
    /// Returns whether messages wait. The task is woken when the queue gets its first message, or drops one.
    pub(crate) fn has_messages(&mut self, link: &Link, shared: &NetworkState, cx: &mut Context<'_>) -> bool {
        if link.queue.poll_work(cx).is_pending() {
            self.group.shrink_to(GROUP_KEPT);
            return false;
        }
        self.has_unreported_drops |= link.queue.take_overflow();
        self.report_overflow(link, shared);
        !link.queue.is_empty()
    }

    /// Passes the next group to `encode`, unless it is empty.
    pub(crate) fn pack(&mut self, link: &Link, shared: &NetworkState, encode: impl FnOnce(&[GroupMessage])) {
        link.queue.take(&mut self.group, MESSAGE_ITEMS_MAX, MESSAGE_BYTES_AIM);
        self.group.retain(|message| fits(shared, message));
        if !self.group.is_empty() {
            encode(&self.group);
        }
        self.group.clear();
    }

    /// Notifies Raft that a full queue has dropped messages, at most once per [`REPORT_EVERY`].
    pub(crate) fn report_overflow(&mut self, link: &Link, shared: &NetworkState) {
        if self.has_unreported_drops && self.reported_at.is_none_or(|reported_at| reported_at.elapsed() >= REPORT_EVERY)
        {
            self.has_unreported_drops = false;
            self.reported_at = Some(Instant::now());
            shared.unreachable(link.to);
        }
    }
}

/// Returns whether `message` is within the receiver's size limits. An oversized message is a bug; it is logged and
/// counted as dropped.
fn fits(shared: &NetworkState, message: &GroupMessage) -> bool {
    let (bytes, items) = (wire::bytes_of(message), wire::items_of(message));
    if bytes <= shared.config.message_bytes_max && items <= wire::ITEMS_MAX {
        return true;
    }
    tracing::error!(
        partition = %message.tp,
        bytes,
        items,
        "dropped a Raft message that exceeds the size limit; report this bug"
    );
    shared.counters.dropped(1);
    false
}
