//! [`LinkTally`]: counts the batches that arrive on one link, by topic and by the sender's rack.
//!
//! The receiver counts, because its link is a task of its own. So counting needs no lock, and no time of a shard.

use flowstone_protocol::{BrokerId, TopicId};
use flowstone_replication::{GroupMessage, PeerBody};
use flowstone_usage::{Activity, Tally, Use};
use foldhash::HashMap;

use super::shared::NetworkState;

/// The rows of the broker's meter in which one link counts.
#[derive(Debug, Default)]
pub(crate) struct LinkTally {
    rows: HashMap<(TopicId, Activity), Tally>,
    /// The version of the address book and the meter's period for which `rows` are valid.
    valid_for: (u64, u64),
}

impl LinkTally {
    /// Counts the bytes that the entries of appends have. Call it before references are replaced by their batches.
    pub(crate) fn count_appends(&mut self, shared: &NetworkState, from: BrokerId, messages: &[GroupMessage]) {
        for of_topic in messages.chunk_by(|a, b| a.tp.topic == b.tp.topic) {
            let bytes = of_topic.iter().map(entry_bytes).sum();
            self.count(shared, from, (of_topic[0].tp.topic, Activity::Replicates), bytes);
        }
    }

    /// Counts a batch that was taken from a parcel.
    pub(crate) fn count_reference(&mut self, shared: &NetworkState, from: BrokerId, topic: TopicId, bytes: usize) {
        self.count(shared, from, (topic, Activity::Unpacks), bytes);
    }

    fn count(&mut self, shared: &NetworkState, from: BrokerId, (topic, activity): (TopicId, Activity), bytes: usize) {
        let Some(meter) = shared.meter.get().filter(|_| bytes > 0) else { return };
        let now = (shared.book.version(), meter.period());
        if std::mem::replace(&mut self.valid_for, now) != now {
            self.rows.clear();
        }
        let look_up = || meter.tally(Use::between_brokers(topic, activity, shared.book.side_of(from)), "");
        self.rows.entry((topic, activity)).or_insert_with(look_up).add(bytes);
    }
}

fn entry_bytes(message: &GroupMessage) -> usize {
    match &message.message.body {
        PeerBody::Append { entries, .. } => entries.iter().map(|entry| entry.data_bytes()).sum(),
        _ => 0,
    }
}
