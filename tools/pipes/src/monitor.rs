//! Shares a runner's status with its terminal, its metrics and its reports.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::metrics;
use crate::status::{State, Status};

/// A line for the runner's terminal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event<'a> {
    /// Something that is as it should be.
    Note(&'a str),
    /// Something that may need a person.
    Warning(&'a str),
}

/// Watches one runner. Its clones show the same.
#[derive(Clone)]
pub struct Monitor {
    shared: Arc<Mutex<Shared>>,
    tell: Arc<dyn Fn(Event<'_>) + Send + Sync>,
}

pub(crate) struct Shared {
    pub(crate) status: Status,
    /// What holds up a part of a running pipe, by the name of that part.
    pub(crate) obstacles: BTreeMap<String, String>,
    /// The offsets that a query has yet to read, if that is known. They add to the lag of what follows the query.
    pub(crate) query_lag: Option<u64>,
    /// Whether this runner was the last to have the pipe, as far as it knows. Only then does it report.
    pub(crate) is_in_charge: bool,
}

impl Monitor {
    /// Creates the monitor for a runner of `pipe`, which is usually a pipe's file.
    pub fn new(pipe: impl Into<Status>, tell: impl Fn(Event<'_>) + Send + Sync + 'static) -> Self {
        let shared =
            Shared { status: pipe.into(), obstacles: BTreeMap::new(), query_lag: Some(0), is_in_charge: false };
        Self { shared: Arc::new(Mutex::new(shared)), tell: Arc::new(tell) }
    }

    /// Returns the present status.
    pub fn status(&self) -> Status {
        let shared = self.shared.lock();
        let mut status = shared.status.clone();
        status.lag_offsets = status.lag_offsets.zip(shared.query_lag).map(|(own, of_query)| own + of_query);
        if let Some(obstacle) = shared.obstacles.values().next().filter(|_| status.state == State::Running) {
            (status.state, status.problem) = (State::Retrying, Some(obstacle.clone()));
        }
        status
    }

    /// Returns the metrics in OpenMetrics' text format.
    pub fn metrics(&self) -> Result<String, fmt::Error> {
        metrics::encode(&self.status(), self.readiness().is_ok())
    }

    /// Returns why the runner neither works nor stands by, if that is so.
    pub fn readiness(&self) -> Result<(), String> {
        match self.status() {
            Status { state: State::Standby | State::Snapshot | State::Running, .. } => Ok(()),
            Status { state, problem, .. } => Err(problem.unwrap_or_else(|| format!("the pipe is {state}"))),
        }
    }

    pub(crate) fn with<T>(&self, change: impl FnOnce(&mut Shared) -> T) -> T {
        change(&mut self.shared.lock())
    }

    pub(crate) fn tell(&self, event: Event<'_>) {
        (self.tell)(event);
    }
}
