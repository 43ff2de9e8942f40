//! The faults that only a run with parcels has. `bucket` and `loads` also cause mishaps of single requests.

use std::time::Duration;

use flowstone_parcels::Loader;

use super::state::CONNECTIONS;
use crate::World;
use crate::broker::outbox::Answer;
use crate::names::Kind;
use crate::plan::Fault;
use crate::world::queue::Event;

impl World {
    pub(crate) fn inject_into_parcels(&mut self, fault: Fault, broker: usize) {
        let lasts = self.random.millis(50, 1_500);
        match fault {
            Fault::BucketAway => self.parcels.bucket.away_until = self.now + lasts,
            Fault::BucketSlow => self.parcels.bucket.slow_until = self.now + lasts,
            Fault::EmptyBucket => self.parcels.bucket.objects.clear(),
            Fault::ForgetSections => self.forget_sections(broker),
            Fault::ReplicateDirectly => {
                self.alter_replication(true);
                self.later(lasts / 2, |world| world.alter_replication(false));
            }
            Fault::CloseConnection => self.close_connection(self.leader_of(0).unwrap_or(broker)),
            _ => unreachable!("{fault:?} is no fault of parcels"),
        }
    }

    /// Empties a loader's memory, without a restart of which the senders could learn.
    pub(super) fn forget_sections(&mut self, broker: usize) {
        self.note("forget", &[broker as u64], || format!("broker {} loses its sections", broker + 1));
        let empty = Loader::new(&self.parcel_plan().settings);
        self.parcels.carriers.entry(broker).and_modify(|it| it.loader = empty);
    }

    /// Changes the topic's setting. Each broker learns the newest value a little later.
    fn alter_replication(&mut self, is_direct: bool) {
        self.parcels.is_direct = is_direct;
        for broker in 0..self.brokers.len() {
            let after = self.random.millis(0, 50);
            self.in_process(self.process_of(broker), after, move |world| {
                let is_direct = world.parcels.is_direct;
                world.parcels.carriers.entry(broker).and_modify(|it| it.is_direct = is_direct);
                if is_direct {
                    world.withdraw_batches(broker, |it, now| it.sender.release_topic(Kind::Records.topic_id(), now));
                }
            });
        }
    }

    /// Drops the waiting batches of one connection. Their parcels go on.
    fn close_connection(&mut self, broker: usize) {
        let Some(it) = self.parcels.carriers.get_mut(&broker) else { return };
        for write in it.connections[self.random.index(CONNECTIONS)].drain() {
            self.counts.parcel_batches_dropped += 1;
            self.schedule(Duration::from_millis(1), Event::Answer { operation: write.operation, answer: Answer::Lost });
        }
    }
}
