//! Keeps the file `last-run`, by which a starting broker notices that its clock has leapt.
//!
//! Nothing waits for a write. After a lost one, the next start sees the same leap again, and waits longer.

use std::sync::Arc;
use std::time::{Duration, Instant};

use flowstone_broker_net::beat;
use flowstone_coordination::clocks::{LastRun, Leap, distance};
use flowstone_protocol::Timestamp;
use flowstone_protocol::peer::{ClockLeap, LastRunFile};
use flowstone_storage::DataDir;
use prost::Message;
use tokio::sync::watch;

use crate::cluster::controller_client::ControllerClient;

/// Interval at which the state is compared with the file.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Age at which the file is written again. It is long, so that the disk of an idle broker rests.
const OUTDATED_AFTER: Duration = Duration::from_secs(10 * 60);
/// The same during a leap. A crash prolongs the wait by at most this time.
const OUTDATED_IN_LEAP_AFTER: Duration = Duration::from_secs(60);
/// Interval between attempts after a write has failed.
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// Reads the file. Returns `None` if there is none, or if it cannot be read.
pub(super) fn load(data_dir: &DataDir) -> Option<LastRun> {
    let body = data_dir.last_run().map_err(|error| error.to_string()).transpose()?;
    match body.and_then(|body| LastRunFile::decode(body).map_err(|error| error.to_string())) {
        Ok(file) => Some(parse(file)),
        Err(error) => {
            tracing::warn!(error, "cannot read the file `last-run`: the clock is not compared with the last run");
            None
        }
    }
}

/// Writes the file whenever it is outdated, until `stops` becomes true.
pub(super) async fn keep(
    control: &ControllerClient,
    data_dir: Arc<DataDir>,
    mut stored: Option<LastRun>,
    mut stops: watch::Receiver<bool>,
) {
    let mut retry_at = Instant::now();
    let mut is_last = false;
    loop {
        if retry_at <= Instant::now()
            && let Some(current) = control.clocks.with(|clocks| clocks.last_run())
            && stored.is_none_or(|stored| is_outdated(&stored, &current))
        {
            let data_dir = Arc::clone(&data_dir);
            match tokio::task::spawn_blocking(move || data_dir.set_last_run(&show(&current).encode_to_vec())).await {
                Ok(Ok(())) => stored = Some(current),
                failure => {
                    // A full or failing disk is reported by the replicas.
                    tracing::debug!(?failure, "cannot write the file `last-run`; trying again");
                    retry_at = Instant::now() + RETRY_AFTER;
                }
            }
        }
        if is_last {
            return;
        }
        is_last = tokio::time::timeout_at(beat::after(LOOK_EVERY), stops.wait_for(|stops| *stops)).await.is_ok();
    }
}

fn is_outdated(stored: &LastRun, current: &LastRun) -> bool {
    let age_max = if current.leap.is_some() { OUTDATED_IN_LEAP_AFTER } else { OUTDATED_AFTER };
    stored.leap.is_some() != current.leap.is_some()
        || distance(stored.at, current.at) >= age_max
        || distance(stored.trusted_to, current.trusted_to) >= age_max
}

fn show(run: &LastRun) -> LastRunFile {
    LastRunFile {
        at_ms: run.at.get(),
        steady_since_ms: run.steady_since.get(),
        trusted_to_ms: run.trusted_to.get(),
        leap: run.leap.map(|leap| ClockLeap {
            from_ms: leap.from.get(),
            lasted_ms: u64::try_from(leap.lasted.as_millis()).unwrap_or(u64::MAX),
            confirmation: leap.confirmation,
        }),
    }
}

fn parse(file: LastRunFile) -> LastRun {
    LastRun {
        at: Timestamp::new(file.at_ms),
        steady_since: Timestamp::new(file.steady_since_ms),
        trusted_to: Timestamp::new(file.trusted_to_ms),
        leap: file.leap.map(|leap| Leap {
            from: Timestamp::new(leap.from_ms),
            lasted: Duration::from_millis(leap.lasted_ms),
            confirmation: leap.confirmation,
        }),
    }
}
