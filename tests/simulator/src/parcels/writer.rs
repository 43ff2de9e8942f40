//! Lets a client's batch wait for its parcel, as a broker's `Writer` does. Checks the order and the length of the waits.

use std::time::{Duration, Instant};

use bytes::Bytes;
use flowstone_parcels::{Lines, Offer, Reason, Released, Ticket, loaders};
use flowstone_protocol::Term;
use flowstone_replication::Role;

use super::state::{CONNECTIONS, Carrier, Offered, Write};
use crate::World;
use crate::messages::Request;
use crate::names::broker_id;

/// The fourth broker shares the rack of the first.
const RACKS: [&str; 3] = ["a", "b", "c"];
/// How much later than its time a batch may leave.
const TOLERANCE: Duration = Duration::from_millis(1);

impl World {
    /// Takes a request in a run with parcels. One with a batch is served when it leaves its connection's line.
    pub(crate) fn gather(&mut self, broker: usize, operation: u64, group: usize, mut request: Request) {
        let (Request::Produce { batch, .. } | Request::Transact { batch, .. }) = &mut request else {
            return self.serve(broker, operation, group, request);
        };
        // A sender knows a batch by its address. A retry that comes over a socket has a new one.
        *batch = Bytes::copy_from_slice(batch);
        let connection = self.operations.get(&operation).map_or(0, |it| it.client % CONNECTIONS);
        let term = self.term_led_by(broker, group);
        let ticket = term.and_then(|_| self.offer_batch(broker, connection, group, batch));
        let (number, arrived_at, tp) = (self.new_number(), self.now_on(broker), self.groups[group].tp);
        let Some(it) = self.parcels.carriers.get_mut(&broker) else {
            return self.serve(broker, operation, group, request);
        };
        let write = Write { number, connection, operation, group, request, arrived_at, term };
        match it.connections[connection].admit(tp, write, ticket) {
            Some(write) => self.pass_batch(broker, write),
            None => self.counts.parcel_batches_held_back += u64::from(ticket.is_none()),
        }
        self.work_on_parcels(broker);
    }

    fn offer_batch(&mut self, broker: usize, connection: usize, group: usize, batch: &Bytes) -> Option<Ticket> {
        let (now, tp, deadline) = (self.now_on(broker), self.groups[group].tp, self.parcel_plan().settings.deadline);
        let rack = |broker: usize| Some(RACKS[broker % RACKS.len()]);
        // Replicas that are behind or cut off count too, as they do for a leader that has not noticed it yet.
        let live = self.groups[group].places().map(|it| it.broker).filter(|it| self.brokers[*it].running.is_some());
        let loaders = loaders(rack(broker), live.map(|it| (broker_id(it), rack(it))));
        let latest = self.random.one_in(10).then(|| now + self.random.millis(10, 400));
        let it = self.parcels.carriers.get_mut(&broker).filter(|it| !it.is_direct)?;
        match it.sender.offer(Offer { topic: tp.topic, batch, loaders: &loaders, latest }, now) {
            Ok(ticket) => {
                let until = latest.map_or(now + deadline, |latest| latest.min(now + deadline));
                it.tickets.insert(ticket, Offered { connection, tp, until });
                Some(ticket)
            }
            Err(reason) => {
                self.count_direct(reason);
                None
            }
        }
    }

    pub(super) fn release_batch(&mut self, broker: usize, Released { ticket, direct, .. }: Released) {
        self.note("release", &[broker as u64, ticket.get()], || {
            format!("broker {}: {ticket:?}, direct: {direct:?}", broker_id(broker))
        });
        let Some(it) = self.parcels.carriers.get_mut(&broker) else { return };
        let Some(Offered { connection, tp, until }) = it.tickets.remove(&ticket) else {
            return self.fail(&format!("parcels: {ticket:?} is released twice"));
        };
        it.connections[connection].release(tp, ticket);
        self.check_wait(broker, until);
        if let Some(reason) = direct {
            self.count_direct(reason);
        }
    }

    pub(super) fn pass_released_batches(&mut self, broker: usize) {
        // The process may crash with any batch.
        while let Some(it) = self.parcels.carriers.get_mut(&broker)
            && let Some(write) = it.connections.iter_mut().find_map(Lines::pop)
        {
            self.pass_batch(broker, write);
        }
    }

    /// Calls `withdraw`, which must end the wait of all batches at once.
    pub(super) fn withdraw_batches(&mut self, broker: usize, withdraw: impl FnOnce(&mut Carrier<Request>, Instant)) {
        let now = self.now_on(broker);
        let Some(it) = self.parcels.carriers.get_mut(&broker) else { return };
        self.counts.parcel_batches_withdrawn += it.tickets.len() as u64;
        withdraw(it, now);
        self.work_on_parcels(broker);
        if self.parcels.carriers.get(&broker).is_some_and(|it| it.waiting() > 0) {
            self.fail("parcels: a batch still waits after a stop, or after the setting became `direct`");
        }
    }

    fn pass_batch(&mut self, broker: usize, write: Write<Request>) {
        let Write { number, connection, operation, group, request, arrived_at, term } = write;
        let tp = self.groups[group].tp;
        let Some(it) = self.parcels.carriers.get_mut(&broker) else { return };
        // The history shows this only for some producers: the leader refuses an idempotent batch that is out of order.
        if it.passed.insert((connection, tp), number).is_some_and(|last| last > number) {
            self.fail(&format!("parcels: a batch for {tp} is overtaken by a later one of its connection"));
        }
        self.check_wait(broker, arrived_at + self.parcel_plan().settings.deadline);
        let has_waited = self.now_on(broker) > arrived_at;
        self.counts.parcel_batches_deposed += u64::from(term.is_some() && term != self.term_led_by(broker, group));
        self.counts.parcel_batches_in_transactions +=
            u64::from(has_waited && matches!(request, Request::Transact { .. }));
        self.serve(broker, operation, group, request);
    }

    /// Fails the run if a wait that ends now should have ended at `until`.
    fn check_wait(&mut self, broker: usize, until: Instant) {
        let Some(it) = self.parcels.carriers.get(&broker) else { return };
        let late = self.now_on(broker).saturating_duration_since(until.max(it.runs_since));
        if late > TOLERANCE {
            self.fail(&format!("parcels: a batch on broker {} waits {late:?} too long", broker_id(broker)));
        }
    }

    fn term_led_by(&self, broker: usize, group: usize) -> Option<Term> {
        let status = self.brokers[broker].handle(self.groups[group].tp)?.status();
        (status.role == Role::Leader).then_some(status.term)
    }

    fn count_direct(&mut self, reason: Reason) {
        let it = &mut self.counts;
        match reason {
            Reason::Quiet | Reason::TooSmall => it.parcel_direct_too_few += 1,
            Reason::ShortTimeout => it.parcel_direct_short_timeout += 1,
            Reason::BucketAway => it.parcel_direct_bucket_away += 1,
            Reason::LoaderAway => it.parcel_direct_loader_away += 1,
            Reason::Deadline => it.parcel_direct_deadline += 1,
            Reason::Memory => it.parcel_direct_memory += 1,
            _ => {}
        }
    }
}
