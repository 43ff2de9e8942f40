//! Holds the autopilot's state machine while this broker is the controller. Each term begins with a new one.

use std::sync::Arc;
use std::time::Instant;

use flowstone_autopilot::{Autopilot, Status};
use flowstone_broker_node::access::Caller;
use flowstone_broker_node::cluster::broker_calls::{Running, Runs};
use flowstone_broker_node::node::Node;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_coordination::metadata::usage::{DiskUsage, Usage};
use flowstone_protocol::{BrokerId, Error, Term};
use parking_lot::Mutex;

use crate::broker_calls::{LeadersChosen, ReportLoads};
use crate::wire::{Joined, Partitions, Row, Unfinished};

/// What the autopilot of one controller has in memory.
#[derive(Debug)]
pub(crate) struct State {
    pub(crate) term: Term,
    pub(crate) autopilot: Autopilot,
    unfinished: Unfinished,
}

#[derive(Debug)]
pub(crate) struct Helm {
    pub(crate) node: Arc<Node>,
    /// `None` while another broker is the controller. A plan holds the lock for up to a second, so those who wait for it
    /// must not block a thread.
    state: Arc<tokio::sync::Mutex<Option<State>>>,
    /// The status after the last step, with its term, for readers that cannot wait. Nothing awaits inside the lock.
    seen: Mutex<Option<(Term, Arc<Status>)>>,
}

impl Helm {
    pub(crate) fn new(node: &Arc<Node>) -> Self {
        Self { node: Arc::clone(node), state: Arc::default(), seen: Mutex::default() }
    }

    /// Returns this broker's term as the controller; `None` if it is not the controller.
    pub(crate) fn term(&self) -> Option<Term> {
        let status = self.node.control.metadata().status();
        status.is_ready().then_some(status.term)
    }

    /// Runs `work` on a blocking thread, with the state, a copy of the metadata and the brokers' usage.
    ///
    /// # Errors
    /// This broker is not the controller, or is shutting down.
    pub(crate) async fn with<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut State, &MetadataTable, &Usage) -> T + Send + 'static,
    ) -> Result<T, Error> {
        let mut held = Arc::clone(&self.state).lock_owned().await;
        let term = self.term().ok_or_else(|| self.node.control.not_controller())?;
        let (table, usage) = (self.node.table.with(MetadataTable::clone), self.usage());
        let working = tokio::task::spawn_blocking(move || {
            held.take_if(|state| state.term != term);
            let new = || State { term, autopilot: Autopilot::new(Instant::now()), unfinished: Unfinished::default() };
            work(held.get_or_insert_with(new), &table, &usage)
        });
        working.await.map_err(|error| match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            Err(_) => Error::shutting_down(),
        })
    }

    fn usage(&self) -> Usage {
        let (mut usage, space) = (self.node.control.usage(), &self.node.disk_space);
        // The only broker of a cluster sends no heartbeats.
        if space.total_bytes() > 0 {
            let (free_bytes, total_bytes) =
                (space.free_bytes(), space.total_bytes().saturating_sub(space.reserved_bytes()));
            usage.disks.insert(self.node.id, DiskUsage { free_bytes, total_bytes, is_full: space.is_full() });
        }
        usage
    }

    /// Frees the state of a term that has ended.
    pub(crate) async fn resign(&self) {
        let mut held = self.state.lock().await;
        held.take_if(|state| Some(state.term) != self.term());
        *self.seen.lock() = None;
    }

    pub(crate) fn publish(&self, term: Term, status: Arc<Status>) {
        *self.seen.lock() = Some((term, status));
    }

    /// Returns the status after the last step; `None` if this broker is not the controller, or has not planned yet.
    pub(crate) fn last_seen(&self) -> Option<Arc<Status>> {
        let (term, status) = self.seen.lock().clone()?;
        (self.term() == Some(term)).then_some(status)
    }
}

impl Runs<ReportLoads> for Helm {
    fn run<'a>(&'a self, _caller: &'a Caller, ReportLoads(part): ReportLoads) -> Running<'a, ReportLoads> {
        Box::pin(self.with(move |state, table, _| {
            let broker = BrokerId::new(part.broker_id);
            table.broker(broker).is_some()
                && match state.unfinished.join(part, table.partition_count()) {
                    Joined::Whole(report) => state.autopilot.report(table, broker, report, Instant::now()),
                    Joined::NeedsMore => true,
                    Joined::Refused => false,
                }
        }))
    }
}

impl Runs<LeadersChosen> for Helm {
    fn run<'a>(&'a self, _caller: &'a Caller, call: LeadersChosen) -> Running<'a, LeadersChosen> {
        let LeadersChosen(Partitions { rows }) = call;
        Box::pin(self.with(move |state, table, _| {
            for tp in rows.iter().filter_map(Row::tp).filter(|tp| table.partition(*tp).is_some()) {
                state.autopilot.leader_transferred(tp, Instant::now());
            }
        }))
    }
}
