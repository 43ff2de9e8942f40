//! The markers that a deleted topic is owed. Each broker decides by its own metadata, which may be outdated, as in
//! `broker/node/src/transactions`.

use std::time::Duration;

use flowstone_coordination::metadata::commands::{DeletedCommand, MetadataCommand};
use flowstone_coordination::metadata::owed_markers::OwedMarker;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_coordination::transactions::state::Decision;
use flowstone_coordination::transactions::upkeep::{After, after, marker_of};
use flowstone_protocol::{Error, ErrorCode, Marker, ProducerId, TopicPartition};

use crate::World;
use crate::coordination::Command;
use crate::messages::Errand;
use crate::transactions::Purpose;

fn decision_of(marker: Marker) -> Decision {
    let Marker { producer_id: producer, producer_epoch: epoch, number, commit, .. } = marker;
    Decision { producer, epoch, number, commit, begins_next: false }
}

impl World {
    /// Refuses a partition for a producer's transaction while the previous one may not have ended there.
    pub(crate) fn check_may_add(
        &mut self,
        broker: usize,
        tps: &[TopicPartition],
        producer: ProducerId,
    ) -> Result<(), Error> {
        self.wait_if(broker, |table| {
            let is_deleted = |tp: &TopicPartition| table.deleted_topics().get(tp.topic).is_some();
            tps.iter().any(|tp| is_deleted(tp) || table.owed_markers().holds_up(*tp, producer))
        })
    }

    /// Refuses a marker that arrives at a partition's leader before an owed one.
    pub(crate) fn check_may_mark(&mut self, broker: usize, tp: TopicPartition, marker: Marker) -> Result<(), Error> {
        self.wait_if(broker, |table| table.owed_markers().comes_too_early(tp, decision_of(marker)))
    }

    /// Returns the call with which the coordinator on `broker` ends a transaction in `tp`. Fails if it must wait.
    pub(crate) fn errand_for_marker(
        &mut self,
        broker: usize,
        tp: TopicPartition,
        marker: Marker,
        begins_next: bool,
    ) -> Result<Errand, Error> {
        if self.metadata_shows(broker, |table| table.deleted_topics().get(tp.topic).is_some()) {
            self.counts.undelete_markers_owed += 1;
            let markers = vec![OwedMarker::new(tp.partition, decision_of(marker), marker.coordinator_epoch)];
            return Ok(Errand::Owe { topic: tp.topic, markers });
        }
        self.wait_if(broker, |table| table.owed_markers().holds_up(tp, marker.producer_id))?;
        Ok(Errand::Mark { tp, marker, begins_next })
    }

    /// Lets the controller on `broker` write the next owed markers of topics that are back.
    pub(crate) fn write_owed_markers(&mut self, broker: usize) {
        let Some(view) = self.brokers[broker].running.as_ref().and_then(|running| running.view.as_ref()) else {
            return;
        };
        let due: Vec<_> = view
            .published()
            .with(|table| table.owed_markers().next().filter(|(tp, _)| table.topic(tp.topic).is_some()).collect());
        for (tp, owed) in due {
            // A slow controller gives later markers the time to overtake.
            if self.is_healing || self.random.one_in(3) {
                let marker = marker_of(owed.decision, owed.coordinator);
                let errand = Errand::Mark { tp, marker, begins_next: false };
                self.errand(broker, errand, Purpose::Owed { tp, owed }, Duration::ZERO);
            }
        }
    }

    /// Handles a leader's answer to the controller on `broker`, which has sent it an owed marker.
    pub(crate) fn on_owed_marker_sent(
        &mut self,
        broker: usize,
        tp: TopicPartition,
        owed: OwedMarker,
        result: Result<(), Error>,
    ) {
        match result {
            Ok(()) => self.counts.undelete_owed_commits_written += u64::from(owed.decision.commit),
            Err(error) if error.code == ErrorCode::InvalidTransactionState => {
                return self.fail(&format!("{tp}: an owed marker contradicts the end of its transaction: {error}"));
            }
            Err(error) if error.code == ErrorCode::NotCoordinator || after(&error) == After::Over => {}
            Err(_) => return,
        }
        let written = DeletedCommand::MarkersWritten { topic: tp.topic, markers: vec![owed] };
        self.command(broker, Command::metadata(MetadataCommand::Deleted(written)));
    }

    fn wait_if(&mut self, broker: usize, must_wait: impl FnOnce(&MetadataTable) -> bool) -> Result<(), Error> {
        if !self.metadata_shows(broker, must_wait) {
            return Ok(());
        }
        self.counts.undelete_waits += 1;
        Err(Error::new(ErrorCode::ConcurrentTransactions, "an earlier marker is owed; try again"))
    }

    fn metadata_shows(&self, broker: usize, is_so: impl FnOnce(&MetadataTable) -> bool) -> bool {
        let view = self.brokers[broker].running.as_ref().and_then(|running| running.view.as_ref());
        view.is_some_and(|view| view.published().with(is_so))
    }
}
