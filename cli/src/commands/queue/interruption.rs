//! Decides whether a command has failed by itself, or was ended together with its worker.
//!
//! A service manager signals all processes of a service, one after the other:
//! 1. The command gets SIGTERM, and ends.
//! 2. The worker sees a failure. On the last attempt, that would make a dead letter of a healthy job.
//! 3. The worker gets SIGTERM.
//!
//! So after such an end, the worker waits briefly for its own signal.

use rustix::process::Signal;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::Duration;
use tokio::sync::watch;

/// The wait after a command that a stop signal has ended.
const LIKELY_WAIT: Duration = Duration::from_secs(1);
/// The wait after another signal, and before a job is given up. A command may handle SIGTERM and exit with any code.
const POSSIBLE_WAIT: Duration = Duration::from_millis(200);
/// A shell exits with this number plus that of the signal which has ended its command.
const SIGNAL_BASE: i32 = 128;

/// Returns whether the failure `status` is due to the stop of the worker, which `is_stopping` reports.
pub(super) async fn is_interrupted(
    status: ExitStatus,
    is_last_attempt: bool,
    is_stopping: &watch::Sender<bool>,
) -> bool {
    let signal = status.signal().or(status.code().map(|code| code - SIGNAL_BASE)).filter(|it| (1..32).contains(it));
    let is_stop = [Signal::TERM, Signal::INT, Signal::HUP].iter().any(|stop| Some(stop.as_raw()) == signal);
    let wait = match (is_stop, signal.is_some() || is_last_attempt) {
        (true, _) => LIKELY_WAIT,
        (false, true) => POSSIBLE_WAIT,
        (false, false) => return *is_stopping.borrow(),
    };
    let stops = tokio::time::timeout(wait, is_stopping.subscribe().wait_for(|stops| *stops)).await.is_ok();
    // A crash always counts. systemd stops a service after one of its processes was killed for lack of memory, and
    // that job would otherwise come for ever.
    stops && (is_stop || signal.is_none())
}
