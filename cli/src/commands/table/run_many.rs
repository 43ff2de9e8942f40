//! `flowstone table run` with a pattern: a table for each matching topic, in one process.

use crate::command_line::args::Common;
use crate::failure::{Exit, Failure, Outcome};
use crate::output::stdio::say;
use crate::output::{self, List, Row, counted};
use crate::scrapes;
use crate::signals::{StopSignals, interrupt};
use crate::values::moment;
use crate::values::topics::Topics;
use flowstone_table_client::Lake;
use flowstone_table_client::writer::{self, Event, Monitors, Settings, Source, Status};
use regex::Regex;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde::Serialize;
use std::net::SocketAddr;
use tokio::sync::watch;

/// Number of stopped tables that the last message names.
const NAMED_MAX: usize = 10;

/// The topics that get tables.
pub(super) struct Selection {
    /// The pattern as the user has typed it.
    pub(super) text: String,
    pub(super) pattern: Regex,
    pub(super) except: Topics,
}

impl Selection {
    fn has(&self, topic: &str) -> bool {
        let is_left_out = self.except.is_matched(topic) || self.except.names().iter().any(|name| name == topic);
        self.pattern.is_match(topic) && !is_left_out
    }
}

/// What the process has added to one table.
#[derive(Serialize)]
struct Added {
    table: String,
    rows: u64,
    bad_records: u64,
    commits: u64,
    /// Why its writer has stopped.
    error: Option<String>,
}

impl Added {
    fn of((table, status): (String, Status)) -> Self {
        let error = status.stopped.map(|error| error.to_string());
        Self { table, rows: status.rows, bad_records: status.bad_records, commits: status.commits, error }
    }
}

impl Row for Added {
    const HEADINGS: &'static [&'static str] = &["TABLE", "ROWS", "ERROR"];
    const NARROW: usize = 3;

    fn cells(&self) -> Vec<String> {
        vec![self.name(), self.rows.to_string(), self.error.clone().unwrap_or_default()]
    }

    fn name(&self) -> String {
        self.table.clone()
    }
}

pub(super) async fn run(
    source: &Source,
    lake: &Lake,
    settings: &Settings,
    selection: &Selection,
    metrics: Option<SocketAddr>,
    common: &Common,
) -> Outcome {
    allow_more_connections();
    let monitors = Monitors::new(settings, tell);
    if let Some(address) = metrics {
        let monitors = monitors.clone();
        let answer = move |path: &str| match path {
            "/metrics" => Some(scrapes::metrics(monitors.metrics())),
            "/readyz" => Some(scrapes::readiness(monitors.readiness())),
            _ => None,
        };
        let bound = scrapes::listen(address, answer).await?;
        say(format_args!("the metrics are at http://{bound}/metrics"));
    }

    say(format_args!("copying each topic that matches `{}` into a table of its name", selection.text));
    let signals = StopSignals::new()?;
    let (stop, stopped) = watch::channel(false);
    let is_wanted = |topic: &str| selection.has(topic);
    tokio::select! {
        ended = writer::run_many(source, lake, settings, &is_wanted, &monitors, stopped) => ended?,
        () = interrupt(signals, &stop, common.timeout) => {}
    }

    let added = List(monitors.statuses().into_iter().map(Added::of).collect());
    let rows: u64 = added.0.iter().map(|table| table.rows).sum();
    say(format_args!("added {} to {}", counted(rows, "row"), counted(added.0.len() as u64, "table")));
    output::print_done(common.output, &added)?;
    match (settings.is_once, *stop.borrow()) {
        (false, _) => Ok(()),
        (true, true) => Err(Failure::failed("interrupted; run the command again to go on")),
        (true, false) => check_complete(&added.0, selection),
    }
}

/// Fails unless there are tables, and each has reached its topic's end.
fn check_complete(tables: &[Added], selection: &Selection) -> Outcome {
    if tables.is_empty() {
        let message = format!("no topic matches `{}`; `flowstone topic list` shows all", selection.text);
        return Err(Failure::new(Exit::NotFound, message));
    }
    let stopped: Vec<String> = tables.iter().filter(|table| table.error.is_some()).map(Row::name).collect();
    if stopped.is_empty() {
        return Ok(());
    }
    let names = stopped[..stopped.len().min(NAMED_MAX)].join(", ");
    let more = if stopped.len() > NAMED_MAX { " and others" } else { "" };
    Err(Failure::failed(format!(
        "{} of {} stopped: {names}{more}; the warnings above say why",
        stopped.len(),
        counted(tables.len() as u64, "table")
    )))
}

/// Each table may have files open at the same time, and many systems begin with a limit of 1024.
fn allow_more_connections() {
    let limit = getrlimit(Resource::Nofile);
    // If that fails, the tables beyond the limit report it.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
}

fn tell(table: Option<&str>, event: Event<'_>) {
    let about = table.map(|name| format!("table {name}: ")).unwrap_or_default();
    match event {
        Event::Committed(rows @ 1.., _) => {
            say(format_args!("{} {about}committed {}", moment::rfc3339(moment::now_ms()), counted(rows, "row")));
        }
        Event::Warning(text) => say(format_args!("warning: {about}{text}")),
        Event::Note(text) => say(format_args!("note: {about}{text}")),
        _ => {}
    }
}
