//! What a process with many tables shows of itself.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use tokio::sync::watch;

use super::metrics;
use super::settings::Settings;
use super::status::{Event, Monitor, Status};

/// Gets each event with the name of its table. An event of the whole process has none.
type Listener = dyn Fn(Option<&str>, Event<'_>) + Send + Sync;

/// The [`Monitor`] of each table of a process. Clones share them.
#[derive(Clone)]
pub struct Monitors {
    tables: watch::Sender<BTreeMap<String, Monitor>>,
    /// Watches the search for topics.
    search: Monitor,
    listener: Arc<Listener>,
}

impl Monitors {
    /// Returns the monitors for writers with `settings`. There are none yet.
    pub fn new(settings: &Settings, listener: impl Fn(Option<&str>, Event<'_>) + Send + Sync + 'static) -> Self {
        let listener: Arc<Listener> = Arc::new(listener);
        let told = Arc::clone(&listener);
        let search = Monitor::new(settings, move |event| told(None, event));
        Self { tables: watch::Sender::default(), search, listener }
    }

    /// Returns the present figures of each table, by its name.
    pub fn statuses(&self) -> BTreeMap<String, Status> {
        self.tables.borrow().iter().map(|(table, monitor)| (table.clone(), monitor.status())).collect()
    }

    /// Succeeds if the topics can be listed, and each table's writer is ready. The error has a line for each other one.
    pub fn readiness(&self) -> Result<(), String> {
        self.search.readiness()?;
        let mut lines = Vec::new();
        for (table, monitor) in self.tables.borrow().iter() {
            if let Err(why) = monitor.readiness() {
                lines.push(format!("{table}: {why}"));
            }
        }
        if lines.is_empty() { Ok(()) } else { Err(lines.join("\n")) }
    }

    /// Returns the metrics of all tables in OpenMetrics' text format.
    pub fn metrics(&self) -> Result<String, fmt::Error> {
        let monitors: Vec<Monitor> = self.tables.borrow().values().cloned().collect();
        metrics::encode(&monitors)
    }

    /// Returns the monitor of a table. It outlasts a writer that fails, so the counters never fall.
    pub(super) fn of(&self, settings: &Settings) -> Monitor {
        if let Some(monitor) = self.tables.borrow().get(&settings.table) {
            return monitor.clone();
        }
        let table = settings.table.clone();
        let listener = Arc::clone(&self.listener);
        let monitor = Monitor::new(settings, move |event| listener(Some(&table), event));
        self.tables.send_modify(|tables| {
            tables.insert(settings.table.clone(), monitor.clone());
        });
        monitor
    }

    pub(super) fn remove(&self, table: &str) {
        self.tables.send_modify(|tables| {
            tables.remove(table);
        });
        (self.listener)(Some(table), Event::Note("its topic is gone; the table stays as it is"));
    }

    pub(super) fn note(&self, text: &str) {
        self.search.tell(Event::Note(text));
    }

    /// Makes the process not ready, until [`Self::confirm`].
    pub(super) fn fail(&self, why: &dyn fmt::Display) {
        self.search.fail(why);
    }

    pub(super) fn confirm(&self) {
        self.search.confirm();
    }
}
