//! Carries out a copier's requests to import the schemas of the source's registry.

use std::time::{Duration, Instant};

use flowstone_registry::import::Report;
use tokio::sync::{Mutex, watch};

use super::LOG_TARGET;
use super::destination_calls::DestinationCalls;
use super::gate::{Gate, NOT_CLEARED};
use super::registries::Registries;
use crate::file::MirrorFile;
use crate::requests::Answer;
use crate::settings::{Mode, Settings};

/// Most problems of schemas in a report, which has few places for all problems.
const REPORTED_MAX: usize = 3;

#[derive(Debug)]
pub(super) struct SchemaCalls {
    mirror: String,
    /// Whether the source's own registry is read. Its settings come with its list of subjects, and so cost nothing.
    is_of_cluster: bool,
    /// With a prefix, the destination has subjects of its own, and other sources. Its settings then stay.
    with_settings: bool,
    is_dry: bool,
    gate: Gate,
    /// Time after which everything is compared, although the source has no new id.
    interval: Duration,
    /// Held during an import. The copier asks for one at a time.
    state: Mutex<State>,
    /// What the last import with settings has left out.
    left_out: watch::Sender<Vec<String>>,
    /// Whether the file leads to a registry; `None` until the source has told that.
    has_registry: watch::Sender<Option<bool>>,
}

#[derive(Debug)]
struct State {
    registries: Registries,
    /// The result of the last import, unless it has failed.
    last: Option<Report>,
    /// The end of the last import with settings, and the settings that it could not copy.
    compared: Option<(Instant, Vec<String>)>,
}

impl SchemaCalls {
    pub(super) fn new(file: &MirrorFile, settings: &Settings, mode: &Mode, gate: Gate, timeout: Duration) -> Self {
        Self {
            mirror: file.name.clone(),
            is_of_cluster: file.registry.is_none(),
            with_settings: file.prefix.is_empty(),
            is_dry: mode.is_dry(),
            gate,
            interval: settings.follow_interval * 6,
            state: Mutex::new(State { registries: Registries::new(file, timeout), last: None, compared: None }),
            left_out: watch::Sender::default(),
            has_registry: watch::Sender::new(match file.registry {
                None if file.everything => None,
                ref url => Some(url.is_some()),
            }),
        }
    }

    /// Returns whether the copier imports schemas, if that is known.
    pub(super) fn has_registry(&self) -> Option<bool> {
        *self.has_registry.borrow()
    }

    /// Returns the sentences about what the import leaves out on purpose, such as contexts.
    pub(super) fn left_out(&self) -> Vec<String> {
        self.left_out.borrow().clone()
    }

    pub(super) async fn import(&self, destination: &DestinationCalls) -> Answer {
        if self.is_dry {
            return Answer::Imported { is_complete: false, problems: Vec::new() };
        }
        let mut state = self.state.lock().await;
        let (is_complete, mut problems) = match self.catch_up(destination, &mut state).await {
            Ok(report) => {
                let problems = Vec::from_iter(report.problems().map(ToString::to_string));
                let report = state.last.insert(report);
                (report.has_all_schemas() && !report.has_hidden, problems)
            }
            Err(why) => {
                state.registries.failed();
                (false, vec![why])
            }
        };
        problems.extend(state.compared.iter().flat_map(|(_, failures)| failures).cloned());
        problems.extend(state.last.iter().flat_map(|report| &report.warnings).cloned());
        if let more @ 1.. = problems.len().saturating_sub(REPORTED_MAX) {
            problems.truncate(REPORTED_MAX);
            problems.push(format!("{more} more problem(s); `flowstone mirror run --dry-run` lists all"));
        }
        Answer::Imported { is_complete, problems: problems.iter().map(|text| format!("schemas: {text}")).collect() }
    }

    /// Imports what is new. The report has no failures of settings.
    async fn catch_up(&self, destination: &DestinationCalls, state: &mut State) -> Result<Report, String> {
        let last = state.last.take();
        let to = destination.client().await.map_err(|error| error.to_string())?;
        let importer = state.registries.importer(to).await?;
        self.has_registry.send_replace(Some(importer.is_some()));
        let Some(importer) = importer else { return Ok(Report::default()) };
        let is_due = state.compared.as_ref().is_none_or(|(at, _)| at.elapsed() >= self.interval);
        let told = last.as_ref().map(|report| report.notes.clone()).unwrap_or_default();
        if let Some(last) = last.filter(|_| !is_due)
            && importer.has_seen_all_ids().await
        {
            return Ok(last);
        }
        let is_due = is_due || self.is_of_cluster;
        let plan = importer.plan(is_due && self.with_settings).await.map_err(|error| error.to_string())?;
        if !plan.report.changes.is_empty() && !self.gate.is_open().await {
            return Err(NOT_CLEARED.to_owned());
        }
        let mut report = importer.carry_out(plan).await.map_err(|error| error.to_string())?;
        let mirror = &self.mirror;
        for change in &report.changes {
            tracing::info!(target: LOG_TARGET, mirror, "schemas: {change}");
        }
        for note in report.notes.iter().filter(|note| !told.contains(note)) {
            tracing::info!(target: LOG_TARGET, mirror, "schemas: {note}");
        }
        if is_due {
            self.left_out.send_replace(report.left_out.clone());
            state.compared =
                Some((Instant::now(), report.settings_failures.drain(..).map(|failure| failure.to_string()).collect()));
        }
        Ok(report)
    }
}
