//! Steps of scenarios in which an operator leads a cluster out of a bad state: a partition without any replica, and a
//! limit that one client has used up.

use std::sync::Arc;
use std::time::Duration;

use flowstone_coordination::limits::{Detail, Limit, LimitUse, count};
use flowstone_coordination::metadata::commands::{MetadataCommand, RecoverEmpty};
use flowstone_coordination::metadata::emptied::Reached;
use flowstone_protocol::Offset;
use flowstone_storage::sim_disk::Crash;

use crate::World;
use crate::broker::local::View;
use crate::coordination::TransactionsView;
use crate::machine::Listener;
use crate::messages::{Ask, Call, Request};
use crate::names::Kind;
use crate::network::Node;
use crate::scenario::SOON;

impl World {
    /// Destroys every replica of the first partition, and restarts their brokers.
    ///
    /// # Panics
    /// One of those brokers is down.
    pub fn lose_all_replicas(&mut self) {
        let tp = self.groups[0].tp;
        for place in self.groups[0].wanted.clone() {
            let folder = self.brokers[place.broker].running.as_ref().expect("the broker runs").data_dir.replica_dir(tp);
            self.damage(Listener { tp, replica: place.replica });
            self.kill(place.broker, Crash::Process, Duration::from_millis(100));
            self.brokers[place.broker].destroy(&folder);
        }
    }

    /// Recovers the first partition as an empty log. Fails the run if that begins below the offset of the consumer group
    /// `witness`, or if the records before that offset are not listed as lost.
    ///
    /// # Panics
    /// The group has no offset, or the partition has no leader in time.
    pub fn recover_as_empty(&mut self, witness: &str) {
        let tp = self.groups[0].tp;
        let consumed = Offset::new(self.offset_of(witness).0.expect("the group has an offset"));
        self.groups[0].trimmed_to = consumed.get();
        self.history.trimmed(self.logs[0], consumed);
        let until = self.now + SOON;
        while !self.groups[0].was_recovered && self.now < until && self.broken().is_none() {
            let controller = self.wait_for_leader(self.metadata());
            let upkeep = self.brokers[controller].running.as_ref().and_then(|running| running.upkeep.as_ref());
            let command = RecoverEmpty {
                tp,
                known: Reached { offset: consumed, witness: witness.to_owned(), ..Reached::default() },
                known_lost: upkeep.map(|(_, upkeep)| upkeep.known_lost(tp)).unwrap_or_default(),
                seed: self.random.bits(),
                validate_only: false,
            };
            self.call(Node::Clients, Call::Command(MetadataCommand::RecoverEmpty(command)));
            self.run_until(self.now + Duration::from_secs(1), |world| world.groups[0].was_recovered);
        }

        let leader = self.wait_for_leader(0);
        let start = self.brokers[leader].handle(tp).expect("it leads").status().log_start;
        if start < consumed {
            self.fail(&format!("offsets go back: the empty log begins at {start}, and `{witness}` is at {consumed}"));
        }
        let view = self.brokers[leader].running.as_ref().and_then(|running| running.view.as_ref());
        let lost = view.expect("a leader has the metadata").published().with(|table| table.lost(tp));
        if !(0..consumed.get()).all(|offset| lost.contains(Offset::new(offset))) {
            self.fail(&format!("the records before {consumed} are gone, but the lost ranges are {lost:?}"));
        }
    }

    /// Sets the limit of transactional ids on all running brokers.
    pub fn limit_transactional_ids(&mut self, ids_max: usize) {
        for view in (0..self.brokers.len()).filter_map(|broker| self.transactions_on(broker)) {
            view.0.with(|table| table.rules().overrides.set(Limit::TransactionalIds, Some(ids_max)));
        }
    }

    /// Returns the use of that limit, as the coordinator reports it to the health.
    pub fn transactional_ids_used(&mut self) -> LimitUse {
        self.coordinated_transactions().0.with(|table| count::transactional_ids(table, Detail::Totals))
    }

    /// Asks the coordinator to free all transactional ids that it may.
    pub fn free_transactional_ids(&mut self) {
        let view = self.coordinated_transactions();
        let mut ids: Vec<_> = view.0.with(|table| table.iter().map(|(id, _)| Arc::clone(id)).collect());
        // The table's order does not depend on the seed.
        ids.sort_unstable();
        self.ask_until_answered(self.partition_of(Kind::Transactions), &Request::Ask(Ask::Release { ids }));
    }

    fn coordinated_transactions(&mut self) -> TransactionsView {
        let coordinator = self.wait_for_leader(self.partition_of(Kind::Transactions));
        self.transactions_on(coordinator).expect("it coordinates").clone()
    }

    fn transactions_on(&self, broker: usize) -> Option<&TransactionsView> {
        match &self.brokers[broker].running.as_ref()?.replicas.get(&Kind::Transactions.first())?.view {
            View::Transactions(view) => Some(view),
            _ => None,
        }
    }
}
