//! What the metadata stores for the autopilot, apart from its settings and the pins of partitions.

use std::collections::BTreeMap;

use flowstone_protocol::internal::metadata_record::Record as Kind;
use flowstone_protocol::internal::{AutopilotChanged, BrokerMaintenance};
use flowstone_protocol::{BrokerId, Timestamp};

/// The stored state of the autopilot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AutopilotState {
    pub is_paused: bool,
    /// Whether the cluster was formed below feature level 4. Its people may have placed partitions that have no pins.
    // STORED(0.2.0): Its moves left no pins.
    pub is_upgraded: bool,
    /// The brokers in maintenance, each with the planned end. A broker stays here until the controller has seen that
    /// time pass, so readers need no clock.
    pub maintained: BTreeMap<BrokerId, Timestamp>,
}

impl AutopilotState {
    pub(super) fn parse(record: &AutopilotChanged) -> Self {
        let maintained = record.maintained.iter().map(|row| (BrokerId::new(row.broker_id), Timestamp::new(row.until)));
        Self { is_paused: record.is_paused, is_upgraded: record.is_upgraded, maintained: maintained.collect() }
    }

    pub(super) fn show(&self) -> Kind {
        let row = |(broker, until): (&BrokerId, &Timestamp)| BrokerMaintenance {
            broker_id: broker.get(),
            until: until.get(),
        };
        Kind::AutopilotChanged(AutopilotChanged {
            is_paused: self.is_paused,
            is_upgraded: self.is_upgraded,
            maintained: self.maintained.iter().map(row).collect(),
        })
    }

    /// Returns the record for a checkpoint; `None` if the state has its default value.
    pub(super) fn checkpoint_record(&self) -> Option<Kind> {
        (*self != Self::default()).then(|| self.show())
    }
}
