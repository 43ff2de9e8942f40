//! Runs a writer for each topic that a pattern selects, in one process, and takes up new topics.

use std::collections::BTreeMap;
use std::time::Duration;

use flowstone_tables::{Error, ErrorKind, Result};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::monitors::Monitors;
use super::settings::Settings;
use super::status::{Event, Monitor};
use super::{Source, run};
use crate::lake::Lake;
use crate::patience::Patience;
use crate::topic::of_cluster;
use crate::unless_denied;

/// The topics are listed once in each interval between commits, but within these bounds.
const LISTING_MIN: Duration = Duration::from_secs(1);
const LISTING_MAX: Duration = Duration::from_secs(10);
/// Pause of a table whose file was stored and then refused. Each further attempt may leave another file.
const PAUSE_AFTER_REFUSAL: Duration = Duration::from_secs(3600);

/// The writer of one table.
enum State {
    Running,
    /// It has failed, and is started again at this time.
    Stopped(Instant),
    /// It has ended as it was asked to.
    Done,
}

/// Fills a table for each topic that `is_wanted`, until `stop` is true. Each table has its topic's name, and otherwise
/// the `settings`. A table that fails is reported to its monitor, and tried again later. With [`Settings::is_once`],
/// the topics are listed once, and each table is tried once.
///
/// # Errors
/// A lake or a login that cannot work for any table.
pub async fn run_many(
    source: &Source,
    lake: &Lake,
    settings: &Settings,
    is_wanted: &dyn Fn(&str) -> bool,
    monitors: &Monitors,
    mut stop: watch::Receiver<bool>,
) -> Result<()> {
    let told = monitors.clone();
    let patience = Patience::new(settings.patience, move |error| told.fail(error));
    patience.repeat(|| async { unless_denied(lake.check().await) }).await??;
    let mut topics = patience.repeat(|| async { unless_denied(list(source, is_wanted).await) }).await??;
    monitors.confirm();
    if topics.is_empty() && !settings.is_once {
        monitors.note("no topic matches yet");
    }

    let mut states = BTreeMap::new();
    let mut writers = FuturesUnordered::new();
    let mut listings = FuturesUnordered::new();
    loop {
        let is_stopping = *stop.borrow();
        for topic in std::mem::take(&mut topics) {
            if !is_stopping && is_due(states.get(&topic)) {
                states.insert(topic.clone(), State::Running);
                let (own, monitor) = table_of(topic, settings, monitors);
                writers.push(write(source, lake, own, monitor, stop.clone()));
            }
        }
        if writers.is_empty() && (is_stopping || settings.is_once) {
            return Ok(());
        }
        // The writers run only while this loop waits for them, so it must not wait for the list alone.
        if listings.is_empty() && !settings.is_once {
            let at = Instant::now() + settings.commit_interval.clamp(LISTING_MIN, LISTING_MAX);
            listings.push(list_at(at, source, is_wanted));
        }

        tokio::select! {
            Some((topic, state)) = writers.next() => {
                states.insert(topic, state);
            }
            Some(listed) = listings.next() => match listed {
                Ok(listed) => {
                    monitors.confirm();
                    forget_deleted(&mut states, &listed, monitors);
                    topics = listed;
                }
                Err(error) => monitors.fail(&error),
            },
            Ok(_) = stop.wait_for(|is_asked| *is_asked), if !is_stopping => {}
        }
    }
}

/// Returns the names of the wanted topics, sorted.
async fn list(source: &Source, is_wanted: &dyn Fn(&str) -> bool) -> Result<Vec<String>> {
    let topics = source.client.admin().list_topics().await.map_err(of_cluster)?;
    Ok(topics.into_iter().map(|topic| topic.name).filter(|name| is_wanted(name)).collect())
}

async fn list_at(at: Instant, source: &Source, is_wanted: &dyn Fn(&str) -> bool) -> Result<Vec<String>> {
    sleep_until(at).await;
    list(source, is_wanted).await
}

fn is_due(state: Option<&State>) -> bool {
    match state {
        None => true,
        Some(State::Stopped(until)) => *until <= Instant::now(),
        Some(State::Running | State::Done) => false,
    }
}

/// Forgets the stopped writers whose topics no longer exist. Their tables stay.
fn forget_deleted(states: &mut BTreeMap<String, State>, listed: &[String], monitors: &Monitors) {
    states.retain(|topic, state| {
        let is_gone = matches!(state, State::Stopped(_)) && listed.binary_search(topic).is_err();
        if is_gone {
            monitors.remove(topic);
        }
        !is_gone
    });
}

fn table_of(topic: String, settings: &Settings, monitors: &Monitors) -> (Settings, Monitor) {
    let mut own = Settings { table: topic.clone(), topic, ..settings.clone() };
    let monitor = monitors.of(&own);
    // A table that its owner has dropped must not return with the next attempt.
    own.may_create &= !monitor.status().was_opened;
    (own, monitor)
}

/// Runs one writer to its end. Returns its topic, and what becomes of it.
async fn write(
    source: &Source,
    lake: &Lake,
    settings: Settings,
    monitor: Monitor,
    stop: watch::Receiver<bool>,
) -> (String, State) {
    monitor.update(|status| status.has_uncommitted_file = false);
    let state = match run(source.clone(), lake, &settings, &monitor, stop).await {
        Ok(()) => State::Done,
        Err(error) => State::Stopped(Instant::now() + give_up(&settings, &monitor, error)),
    };
    (settings.topic, state)
}

/// Reports a failure unless it is the same as before. Returns the pause before the next attempt.
fn give_up(settings: &Settings, monitor: &Monitor, error: Error) -> Duration {
    let status = monitor.status();
    let was_refused = status.has_uncommitted_file && error.kind() == ErrorKind::Stopped;
    if status.stopped.as_ref() != Some(&error) {
        let outlook = if was_refused && !settings.is_once { "; the next attempt is in an hour" } else { "" };
        monitor.tell(Event::Warning(&format!("stopped: {error}{outlook}")));
    }
    monitor.stop(error);
    if was_refused { PAUSE_AFTER_REFUSAL } else { settings.commit_interval.min(PAUSE_AFTER_REFUSAL) }
}
