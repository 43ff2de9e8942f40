//! Writers that only runs with an archive have. They hand their batches directly to a partition's leader.

use flowstone_protocol::{
    BatchHeader, Compression, Error, LeaderEpoch, Marker, ProducerEpoch, ProducerId, RecordBatchBuilder, Sequence,
};
use flowstone_replication::{Acks, Permit, Reply};

use crate::World;
use crate::broker::outbox::Out;
use crate::clients::keyed::ABORTED_KEY;
use crate::names::Kind;

/// Writes transactions to the compacted topic, one after another, and aborts each of them.
#[derive(Debug, Default)]
pub(super) struct Aborter {
    /// Number of transactions that are known to be aborted.
    aborted: i64,
    is_open: bool,
}

impl World {
    pub(super) fn write_more(&mut self) {
        if let Some(group) = self.group_with(Kind::Temporary).filter(|_| !self.stops_sending) {
            self.write_anything(group);
        }
        let has_aborts = self.plan.archive.as_ref().is_some_and(|plan| plan.has_aborts);
        let Some(group) = self.group_with(Kind::Keyed).filter(|_| has_aborts) else { return };
        let Aborter { aborted, is_open } = self.archive.aborter;
        let producer = ProducerId::new(10_000 + aborted);
        if is_open {
            self.abort(group, producer);
        } else if !self.stops_sending {
            let builder = RecordBatchBuilder::new(Compression::None);
            self.write(group, builder.producer(producer, ProducerEpoch::new(0), Sequence::new(0)).transactional());
            self.archive.aborter.is_open = true;
        }
    }

    /// Writes a record that no client checks.
    pub(super) fn write_anything(&mut self, group: usize) {
        self.write(group, RecordBatchBuilder::new(Compression::None));
    }

    fn write(&mut self, group: usize, mut builder: RecordBatchBuilder) {
        let Some(leader) = self.leader_of(group) else { return };
        let (key, value) = (ABORTED_KEY.to_string(), format!("{:0200}", self.new_number()));
        let appended =
            builder.append(self.brokers[leader].clock.wall(), Some(key.as_bytes()), Some(value.as_bytes()), []);
        appended.expect("a record is far below any limit");
        let batch = builder.build();
        let header = BatchHeader::parse(&batch).expect("just built");
        let Some(handle) = self.brokers[leader].handle(self.groups[group].tp) else { return };
        handle.produce(batch, header, Acks::Quorum, Permit::unbounded(), Reply::nowhere());
        self.after(leader);
    }

    fn abort(&mut self, group: usize, producer_id: ProducerId) {
        let Some(leader) = self.leader_of(group) else { return };
        let (it, before) = (&self.brokers[leader], self.archive.aborter.aborted);
        let (Some(running), Some(handle)) = (&it.running, it.handle(self.groups[group].tp)) else { return };
        let (producer_epoch, coordinator_epoch) = (ProducerEpoch::new(1), LeaderEpoch::new(0));
        let marker = Marker { producer_id, producer_epoch, number: None, commit: false, coordinator_epoch };
        let note = move |result: Result<(), Error>| {
            Out::Act(Box::new(move |world: &mut Self| {
                if result.is_ok() && world.archive.aborter.aborted == before {
                    world.archive.aborter = Aborter { aborted: before + 1, is_open: false };
                }
            }))
        };
        handle.marker(marker, running.outbox.reply(note));
        self.after(leader);
    }
}
