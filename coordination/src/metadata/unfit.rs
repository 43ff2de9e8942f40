//! Brokers that must not lead partitions now, and why.

use std::collections::{BTreeSet, HashSet};
use std::fmt;

use flowstone_protocol::{BrokerId, TopicPartition};

use super::table::METADATA_PARTITION;

/// Reason why a broker must not lead. The reasons are ordered from the best leader to the worst. A leadership only
/// moves to a better leader, so two unfit brokers never pass it back and forth.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Unfit {
    /// A person may stop the broker at any moment.
    Maintained,
    /// The broker is much slower than its peers; see [`super::degraded`].
    Degraded,
    /// One of the broker's flushes has recently taken longer than an election timeout.
    SlowDisk,
    FullDisk,
    HungDisk,
}

impl Unfit {
    /// Returns whether a broker gives up its leadership of `tp` for this reason. If not, the broker only does not get
    /// it back.
    pub fn takes_away(self, tp: TopicPartition) -> bool {
        match self {
            // The replica that waits for the flush hands over by itself.
            Self::SlowDisk => false,
            // The metadata can still be written, because space is reserved for it.
            Self::FullDisk => tp != METADATA_PARTITION,
            _ => true,
        }
    }
}

/// Continues a sentence that begins with a broker.
impl fmt::Display for Unfit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Maintained => "is in maintenance",
            Self::Degraded => "is degraded",
            Self::SlowDisk => "has a slow disk",
            Self::FullDisk => "has a full disk",
            Self::HungDisk => "has a disk that hangs",
        })
    }
}

/// Brokers that must not lead, each with all its reasons.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UnfitBrokers(BTreeSet<(BrokerId, Unfit)>);

impl UnfitBrokers {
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
        self.0.iter().filter(move |(other, _)| *other == broker).map(|(_, reason)| *reason)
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

    use super::Unfit::{Degraded, FullDisk, SlowDisk};
    use super::*;

    #[test]
    fn reasons_decide_which_leaderships_a_broker_gives_up() {
        let (broker, other) = (BrokerId::new(1), BrokerId::new(2));
        let orders = TopicPartition::new(TopicId::new(77), PartitionId::new(0));
        let rows: [(&[Unfit], _, _); 5] = [
            (&[], None, None),
            (&[SlowDisk], None, None),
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
