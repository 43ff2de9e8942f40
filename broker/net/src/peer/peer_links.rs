//! [`PeerLinks`]: the links to one other broker, and which of them carries a message.

use std::sync::Arc;

use flowstone_protocol::{BrokerId, TopicPartition};
use flowstone_replication::GroupMessage;

use super::config::PeerConfig;
use super::counters::Counters;
use super::link::Link;
use super::queue::Queue;
use super::stream_kind::StreamKind;

/// Returns the number of the shard that runs a partition.
pub(crate) type ShardOf = dyn Fn(TopicPartition) -> usize + Send + Sync;

/// The link for votes, and those for appends. All appends of a shard take one link. So those of a partition stay in
/// order, and what a shard sends at once stays in one frame.
#[derive(Debug)]
pub(crate) struct PeerLinks {
    /// The links by their number. One that gets no messages has no connection.
    links: Vec<Arc<Link>>,
    /// Number of links that get appends.
    append_links: usize,
}

impl PeerLinks {
    /// Creates the links. Only one gets appends until [`Self::spread`] is called.
    pub(crate) fn new(to: BrokerId, config: &PeerConfig, append_links_max: u8) -> Self {
        let (reach, appends) = (Arc::default(), Queue::new(config.appends_queue));
        let votes = Link::new(to, 0, &reach, Queue::new(config.votes_queue));
        let appends = (1..=append_links_max).map(|number| Link::new(to, number, &reach, appends.sibling()));
        Self { links: std::iter::once(votes).chain(appends).collect(), append_links: 1 }
    }

    pub(crate) fn all(&self) -> &[Arc<Link>] {
        &self.links
    }

    /// Returns whether the link for votes and a link for appends are open.
    pub(crate) fn is_connected(&self) -> bool {
        self.links[0].is_connected() && self.links[1..].iter().any(|link| link.is_connected())
    }

    pub(crate) fn send(&self, counters: &Counters, shard_of: &ShardOf, mut messages: Vec<GroupMessage>) {
        let link_of = |message: &GroupMessage| match StreamKind::of(&message.message.body) {
            StreamKind::Votes => 0,
            StreamKind::Appends if self.append_links == 1 => 1,
            StreamKind::Appends => 1 + shard_of(message.tp) % self.append_links,
        };
        while let Some(link) = messages.first().map(link_of) {
            let others = messages.extract_if(1.., |message| link_of(message) != link).collect();
            self.links[link].send(counters, std::mem::replace(&mut messages, others));
        }
    }

    /// Spreads the appends over up to `links` links, also those that are queued. Does nothing while one of them is open,
    /// because later messages could overtake those that are under way there.
    pub(crate) fn spread(&mut self, counters: &Counters, shard_of: &ShardOf, links: usize) {
        let appends = &self.links[1..];
        let links = links.clamp(1, appends.len());
        // A link whose lock is held is writing. All senders would have to wait for that.
        let is_open = |link: &Arc<Link>| link.outlet.try_lock().is_none_or(|outlet| outlet.is_some());
        if links == self.append_links || appends.iter().any(is_open) {
            return;
        }
        let mut queued = Vec::new();
        for link in appends {
            link.queue.take(&mut queued, usize::MAX, usize::MAX);
        }
        self.append_links = links;
        self.send(counters, shard_of, queued);
    }
}
