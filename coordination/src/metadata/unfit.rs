//! Brokers that run, but must not lead partitions now, and why. [`super::ranking`] says which of them get replicas.

use std::collections::{BTreeSet, HashSet};
use std::fmt;

use flowstone_protocol::{BrokerId, TopicPartition};

use super::listeners;
use super::table::{METADATA_PARTITION, MetadataTable};

/// Reason why a broker must not lead. The reasons are ordered from the best leader to the worst. A leadership only
/// moves to a better leader, so two unfit brokers never pass it back and forth.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Unfit {
    /// A person may stop the broker at any moment.
    Maintained,
    /// The broker's clock is far from the majority's; see [`crate::clocks`].
    WrongClock,
    /// The broker is much slower than its peers; see [`super::degraded`].
    Degraded,
    /// The broker has failed and returned again and again; see [`super::trials`].
    OnTrial,
    /// Some clients cannot connect to the broker, although they can to others.
    LacksListener,
    /// One of the broker's flushes has recently taken longer than an election timeout.
    SlowDisk,
    FullDisk,
    /// The broker's heartbeats arrive, but most brokers cannot connect to it; see [`super::links`].
    Unreachable,
    HungDisk,
    FailedDisk,
}

impl Unfit {
    /// Returns whether a broker can store nothing for this reason, until its disk is repaired.
    pub fn is_disk_fault(self) -> bool {
        matches!(self, Self::HungDisk | Self::FailedDisk)
    }

    /// Returns whether a broker's replicas count in no majority for this reason, as if it were down.
    pub fn stops_replicas(self) -> bool {
        self == Self::Unreachable || self.is_disk_fault()
    }

    /// Returns whether a broker gives up its leadership of `tp` for this reason. If not, the broker only does not get
    /// it back.
    pub fn takes_away(self, tp: TopicPartition) -> bool {
        match self {
            // The replica that waits for the flush hands over by itself.
            Self::SlowDisk => false,
            // The metadata can still be written, because space is reserved for it.
            Self::FullDisk => tp != METADATA_PARTITION,
            // No client connects to the controller as such.
            Self::LacksListener => tp != METADATA_PARTITION,
            _ => true,
        }
    }
}

/// Continues a sentence that begins with a broker.
impl fmt::Display for Unfit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Maintained => "is in maintenance",
            Self::WrongClock => "has a clock that is far from the majority's",
            Self::Degraded => "is degraded",
            Self::OnTrial => "is on trial after repeated failures",
            Self::LacksListener => "lacks a Kafka listener that other brokers have",
            Self::SlowDisk => "has a slow disk",
            Self::FullDisk => "has a full disk",
            Self::Unreachable => "cannot be reached on its peer port",
            Self::HungDisk => "has a disk that hangs",
            Self::FailedDisk => "has a disk that fails",
        })
    }
}

/// Brokers that must not lead, each with all its reasons.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UnfitBrokers(BTreeSet<(BrokerId, Unfit)>);

impl UnfitBrokers {
    /// Adds the reasons that follow from the metadata.
    #[must_use]
    pub fn with_metadata(mut self, table: &MetadataTable) -> Self {
        self.extend(table.autopilot().maintained.keys().map(|broker| (*broker, Unfit::Maintained)));
        self.extend(listeners::lacking(table).into_iter().map(|broker| (broker, Unfit::LacksListener)));
        self
    }

    /// Returns the reasons that count for the choice of a controller.
    #[must_use]
    pub fn for_controller(&self) -> Self {
        self.0.iter().copied().filter(|(_, reason)| *reason != Unfit::LacksListener).collect()
    }

    /// Returns whether the disk of `broker` has failed or hangs.
    pub fn cannot_store(&self, broker: BrokerId) -> bool {
        self.reasons(broker).any(Unfit::is_disk_fault)
    }

    /// Returns the worst reason why the replicas of `broker` count in no majority; `None` if they count.
    pub fn outage(&self, broker: BrokerId) -> Option<Unfit> {
        self.reason(broker).filter(|reason| reason.stops_replicas())
    }

    pub fn has(&self, broker: BrokerId, reason: Unfit) -> bool {
        self.0.contains(&(broker, reason))
    }

    /// Returns the worst reason why `broker` must not lead; `None` if it may.
    pub fn reason(&self, broker: BrokerId) -> Option<Unfit> {
        self.reasons(broker).max()
    }

    /// Returns the worst reason why `broker` must give up its leadership of `tp`; `None` if it may keep it.
    pub fn must_hand_over(&self, broker: BrokerId, tp: TopicPartition) -> Option<Unfit> {
        self.reasons(broker).filter(|reason| reason.takes_away(tp)).max()
    }

    pub fn brokers(&self) -> HashSet<BrokerId> {
        self.0.iter().map(|(broker, _)| *broker).collect()
    }

    fn reasons(&self, broker: BrokerId) -> impl Iterator<Item = Unfit> {
        self.0.range((broker, Unfit::Maintained)..=(broker, Unfit::FailedDisk)).map(|(_, reason)| *reason)
    }
}

impl FromIterator<(BrokerId, Unfit)> for UnfitBrokers {
    fn from_iter<I: IntoIterator<Item = (BrokerId, Unfit)>>(reasons: I) -> Self {
        Self(reasons.into_iter().collect())
    }
}

impl Extend<(BrokerId, Unfit)> for UnfitBrokers {
    fn extend<I: IntoIterator<Item = (BrokerId, Unfit)>>(&mut self, reasons: I) {
        self.0.extend(reasons);
    }
}

#[cfg(test)]
mod tests {
    use flowstone_protocol::{PartitionId, TopicId};

    use super::Unfit::{Degraded, FailedDisk, FullDisk, LacksListener, Maintained, SlowDisk};
    use super::*;

    #[test]
    fn reasons_decide_which_leaderships_a_broker_gives_up() {
        let (broker, other) = (BrokerId::new(1), BrokerId::new(2));
        let orders = TopicPartition::new(TopicId::new(77), PartitionId::new(0));
        let rows: [(&[Unfit], _, _); 7] = [
            (&[], None, None),
            (&[SlowDisk], None, None),
            (&[Maintained, LacksListener], Some(LacksListener), Some(Maintained)),
            (&[FailedDisk], Some(FailedDisk), Some(FailedDisk)),
            (&[FullDisk], Some(FullDisk), None),
            (&[SlowDisk, Degraded], Some(Degraded), Some(Degraded)),
            (&[FullDisk, Degraded], Some(FullDisk), Some(Degraded)),
        ];
        for (reasons, of_orders, of_metadata) in rows {
            let unfit: UnfitBrokers = reasons.iter().map(|reason| (broker, *reason)).collect();
            assert_eq!(unfit.must_hand_over(broker, orders), of_orders, "{reasons:?}");
            assert_eq!(unfit.must_hand_over(broker, METADATA_PARTITION), of_metadata, "{reasons:?}");
            assert_eq!(unfit.brokers().contains(&broker), !reasons.is_empty(), "it gets no leadership back");
            assert_eq!(unfit.reason(other), None);
        }
    }
}
