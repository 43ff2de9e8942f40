//! Receives the signals that stop a command, and the one that makes a broker reload its certificates.

use crate::failure::{Failure, Outcome};
use crate::output::stdio::say;
use flowstone_platform::process::ignores_hangup;
use std::time::Duration;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;

/// Time after the first stop signal during which further ones are ignored as duplicates. Duplicates occur because the
/// `timeout` command and some shells signal both the process and its process group.
const SIGNALS_APART: Duration = Duration::from_millis(300);

/// Listens for the signals that stop a command: SIGINT (Ctrl-C), SIGTERM and SIGHUP. Listening starts on creation.
#[derive(Debug)]
pub(crate) struct StopSignals {
    interrupt: Signal,
    terminate: Signal,
    /// Listener for SIGHUP, which is sent when the terminal closes or disconnects. `None` if SIGHUP should not stop the
    /// process.
    hangup: Option<Signal>,
}

impl StopSignals {
    /// Starts listening for SIGINT, SIGTERM and SIGHUP. Under `nohup`, SIGHUP stays ignored.
    pub(crate) fn new() -> Outcome<Self> {
        // Registering a handler would undo `nohup`.
        let hangup = if ignores_hangup() { None } else { Some(listen(SignalKind::hangup())?) };
        Ok(StopSignals { hangup, ..Self::of_daemon()? })
    }

    /// Starts listening for SIGINT and SIGTERM. Ignores SIGHUP, so that the process outlives its terminal.
    pub(crate) fn of_daemon() -> Outcome<Self> {
        // Registering a handler once replaces the system's default action for SIGHUP, which would end the process.
        drop(listen(SignalKind::hangup())?);
        let (interrupt, terminate) = (listen(SignalKind::interrupt())?, listen(SignalKind::terminate())?);
        Ok(StopSignals { interrupt, terminate, hangup: None })
    }

    /// Waits for the next signal.
    pub(crate) async fn next(&mut self) {
        let hung_up = async {
            match &mut self.hangup {
                Some(hangup) => hangup.recv().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
            _ = hung_up => {}
        }
    }

    /// Waits for a second stop signal. Signals that arrive within [`SIGNALS_APART`] after this call are ignored as
    /// duplicates of the first signal.
    pub(crate) async fn again(&mut self) {
        let apart = tokio::time::sleep(SIGNALS_APART);
        let mut apart = std::pin::pin!(apart);
        loop {
            tokio::select! {
                () = &mut apart => break,
                () = self.next() => {}
            }
        }
        self.next().await;
    }
}

/// Sets `stop` at the first signal. Returns at the second one, or when the work has had `grace` to commit.
pub(crate) async fn interrupt(mut signals: StopSignals, stop: &watch::Sender<bool>, grace: Duration) {
    signals.next().await;
    stop.send_replace(true);
    let _ = tokio::time::timeout(grace, signals.again()).await;
    say(format_args!("stopped without a last commit; the next run reads those records again"));
}

/// Starts listening for SIGHUP, by which a service manager asks a broker to reload its certificates.
pub(crate) fn reloads() -> Outcome<Signal> {
    listen(SignalKind::hangup())
}

fn listen(kind: SignalKind) -> Outcome<Signal> {
    signal(kind).map_err(|error| Failure::failed(format!("cannot listen for signals: {error}")))
}
