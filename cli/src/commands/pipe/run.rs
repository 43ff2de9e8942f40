//! `flowstone pipe run`: runs a pipe until a signal stops it, and shows its progress.

use super::{File, view};
use crate::command_line::args::Common;
use crate::connect::connect;
use crate::failure::{Failure, Outcome, chain};
use crate::output::counted;
use crate::output::status::{LongWait, Progress};
use crate::output::stdio::say;
use crate::signals::{self, StopSignals};
use crate::{memory, scrapes};
use clap::Args;
use flowstone_broker::config::{LogConfig, LogFormat};
use flowstone_broker::telemetry;
use flowstone_pipes::{Event, Monitor};
use std::convert::Infallible;
use std::io::{self, IsTerminal};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::sync::watch;

const DRAW_EVERY: Duration = Duration::from_millis(250);
/// A pipe gives up its last commit after 10 seconds by itself, and then reports that it has stopped.
const STOP_MAX: Duration = Duration::from_secs(30);

const EXAMPLES: &str = "\
It checks the pipe first, and goes on where the last run has ended, also after a kill. It waits while the cluster or the
database is down. Exit code 1: the pipe cannot go on, for example at a bad record; the message says what to do.

Examples:
  flowstone pipe run shop.toml
  flowstone pipe run shop.toml --metrics 127.0.0.1:7081";

/// Run a pipe, until Ctrl-C or SIGTERM; a second runner takes over when the first stops
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct RunArgs {
    #[command(flatten)]
    file: File,

    /// Serve /metrics and /readyz at this address, without a login
    #[arg(long, value_name = "IP:PORT")]
    metrics: Option<SocketAddr>,
}

pub(super) async fn run(args: &RunArgs, common: &Common) -> Outcome {
    let pipe = args.file.read(common)?;
    let name = pipe.name.clone();
    // The stream engine logs its warnings. The client's waits are on the status line already.
    let log = LogConfig { level: "warn,flowstone_client=error".to_owned(), format: LogFormat::Auto };
    telemetry::init(&log).map_err(|error| Failure::failed(chain(&error)))?;
    let monitor = Monitor::new(&pipe, |event| match event {
        Event::Note(text) => say(format_args!("{text}")),
        Event::Warning(text) => say(format_args!("warning: {text}")),
    });
    if let Some(address) = args.metrics {
        serve_metrics(address, monitor.clone()).await?;
    }
    let client = connect(common).await?;
    tokio::spawn(memory::return_unused());

    let signals = StopSignals::new()?;
    say(format_args!("pipe {name} goes from {} to {}", pipe.from(), pipe.to()));
    let (stop, stopped) = watch::channel(false);
    let reporting = monitor.clone();
    // On a worker thread, which also runs the connections. A record then needs no other thread.
    let running = tokio::spawn(async move { flowstone_pipes::run(&client, &pipe, &reporting, stopped).await });
    tokio::select! {
        ended = running => ended.map_err(|error| Failure::failed(format!("pipe {name} has ended: {error}")))??,
        () = signals::interrupt(signals, &stop, STOP_MAX) => {}
        never = show_progress(&monitor) => match never {},
    }
    say(format_args!("pipe {name} has stopped after {}", counted(monitor.status().records, "record")));
    Ok(())
}

async fn serve_metrics(address: SocketAddr, monitor: Monitor) -> Outcome {
    let answer = move |path: &str| match path {
        "/metrics" => Some(scrapes::metrics(monitor.metrics())),
        "/readyz" => Some(scrapes::readiness(monitor.readiness())),
        _ => None,
    };
    let bound = scrapes::listen(address, answer).await?;
    say(format_args!("the metrics are at http://{bound}/metrics"));
    Ok(())
}

/// Keeps the status on a terminal's last line. A log gets only a few lines, while a snapshot lasts.
async fn show_progress(monitor: &Monitor) -> Infallible {
    let line = Progress::new();
    let mut log = (!io::stderr().is_terminal()).then(LongWait::new);
    loop {
        tokio::time::sleep(DRAW_EVERY).await;
        let status = monitor.status();
        line.show(|| view::progress(&status));
        if let (Some(log), Some(snapshot)) = (&mut log, &status.snapshot) {
            log.show(&format!("the snapshot: {snapshot}"));
        }
    }
}
