//! `flowstone broker`: runs a broker. `flowstone dev` also uses this module's functions to start and stop brokers.

use crate::command_line::args::{Common, VERSION};
use crate::commands::mirror;
use crate::connect::health_file::HealthFile;
use crate::connect::probe;
use crate::failure::{Exit, Failure, Outcome, chain};
use crate::output::stdio::say;
use crate::output::{self, Shown};
use crate::signals;
pub(crate) use crate::signals::StopSignals;
use crate::web::start_broker;
use clap::Args;
use flowstone_broker::telemetry::{self, LogLevel};
use flowstone_broker::{Config, RunningBroker, StartError};
use serde::Serialize;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::signal::unix::Signal;

/// Target of this module's log events. JSON logs show it and `log.level` can name it, so it is not the module's path.
const LOG_TARGET: &str = "flowstone::broker";

/// Time that a stopping broker has to finish its requests and flush. It is just under the 10 s after which a service
/// manager may kill the process.
pub(crate) const SHUTDOWN_DEADLINE: Duration = Duration::from_secs(9);

/// What a broker says at its start on another system than Linux.
pub(crate) const FOR_DEVELOPMENT: &str = "on this system, a broker is meant for development; use Linux in production";

/// Run a broker in the foreground, as a service manager starts it; SIGTERM or Ctrl-C stops it gracefully
#[derive(Args, Debug)]
#[command(after_help = "\
A minimal configuration for one broker, broker.toml:
  [node]
  id = 1
  data_dir = \"/var/lib/flowstone\"

Examples:
  flowstone broker --config broker.toml
  flowstone broker --config broker.toml --set listen.client=127.0.0.1:7170 --set log.level=debug
  flowstone broker --config broker.toml --mirror edge.toml # also copy topics to another cluster
  flowstone broker --config broker.toml --check-health     # for a container's health check
  flowstone config explain --config broker.toml            # every key, its value, and where that came from

SIGHUP reloads the certificates at once; without it, changed files are loaded within 10 seconds.
It also applies a changed limits.pull_bytes_per_second.
To try Flowstone out, `flowstone dev` needs no file.")]
pub(crate) struct BrokerArgs {
    /// The configuration file, in TOML
    #[arg(long, value_name = "FILE")]
    config: PathBuf,

    /// Set one key of the configuration; it overrides the file and the environment
    #[arg(long = "set", value_name = "KEY=VALUE")]
    set: Vec<String>,

    /// Also run the copier of this file, as `flowstone mirror run` does. May be given several times
    #[arg(long = "mirror", value_name = "FILE")]
    mirrors: Vec<PathBuf>,

    /// Check whether the broker that runs with this configuration is ready, instead of starting one; the exit code is 0
    /// if it is
    #[arg(long)]
    check_health: bool,

    /// Id of the parent process; the broker stops when that process ends
    #[arg(long, hide = true, value_name = "PROCESS")]
    end_with_parent: Option<i32>,
}

/// Time limit for the broker's answer to `--check-health`.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(5);

/// What `--check-health` found out about the broker.
#[derive(Debug, Serialize)]
struct Checked {
    ready: bool,
    /// Reasons why the broker is not ready; empty if it is.
    reasons: Vec<String>,
}

impl Shown for Checked {
    fn table(&self, _wide: bool) -> String {
        let reasons = if self.reasons.is_empty() { "-".to_owned() } else { self.reasons.join("; ") };
        output::pairs([("ready", if self.ready { "yes" } else { "no" }.to_owned()), ("reasons", reasons)])
    }

    fn name(&self) -> String {
        if self.ready { "ready" } else { "not-ready" }.to_owned()
    }
}

impl BrokerArgs {
    /// Loads the configuration, and returns it with warnings about it. The runtime's size depends on it.
    pub(crate) fn configuration(&self) -> Outcome<(Config, Vec<String>)> {
        if !self.check_health {
            return load(Some(&self.config), &self.set);
        }
        // A broker keeps its certificate if the files become invalid. So the check does not read them.
        let without_tls = ["tls.certificate=", "tls.key=", "tls.ca=", "tls.client_ca=", "security.insecure=true"];
        load(Some(&self.config), &[&self.set[..], &without_tls.map(str::to_owned)].concat())
    }
}

pub(crate) async fn run(args: BrokerArgs, config: Config, warnings: Vec<String>, common: &Common) -> Outcome {
    if args.check_health {
        return check_health(&config, common).await;
    }
    if let Some(parent) = args.end_with_parent {
        end_with_parent(parent)?;
    }
    // Install the handlers before the first file is written, so that an early signal also stops the broker in order.
    let mut signals = StopSignals::of_daemon()?;
    let reloads = signals::reloads()?;
    let mirrors = mirror::run::read_files(&args.mirrors)?;
    let level = init_log(&config)?;
    for warning in warnings {
        tracing::warn!(target: LOG_TARGET, "{warning}");
    }
    // `flowstone dev` says it once for all its brokers.
    if flowstone_platform::IS_PORTABLE && args.end_with_parent.is_none() {
        tracing::warn!(target: LOG_TARGET, "{FOR_DEVELOPMENT}");
    }
    let data_dir = std::path::absolute(&config.node.data_dir).unwrap_or_else(|_| config.node.data_dir.clone());
    // A signal also stops a broker that is still waiting for the other brokers of its cluster.
    let broker = tokio::select! {
        started = start_broker(config) => started.map_err(start_failure)?,
        () = signals.next() => {
            tracing::info!(target: LOG_TARGET, "stopped before it was ready");
            return Ok(());
        }
    };
    tracing::info!(
        target: LOG_TARGET,
        version = VERSION,
        broker = %broker.broker_id,
        cluster = %broker.cluster_id,
        client = %broker.client_addr,
        admin = %broker.admin_addr,
        kafka = ?broker.kafka_addrs,
        http = ?broker.http_addrs,
        pid = std::process::id(),
        data_dir = %data_dir.display(),
        "ready"
    );
    let _copiers = mirror::run::beside(&broker, mirrors);
    serve(broker, level, signals, Some(Reloads { signal: reloads, file: args.config, set: args.set })).await
}

/// The signal on which a broker reads its files again, and the sources of its configuration.
#[derive(Debug)]
pub(crate) struct Reloads {
    signal: Signal,
    file: PathBuf,
    set: Vec<String>,
}

impl Reloads {
    /// Reloads the certificates and the limit on copying at each signal.
    async fn follow(mut self, broker: &RunningBroker) {
        while self.signal.recv().await.is_some() {
            broker.reload_certificates().await;
            let (file, set) = (self.file.clone(), self.set.clone());
            // On a blocking thread, so that a stop need not wait for a file that cannot be read.
            match tokio::task::spawn_blocking(move || load(Some(&file), &set)).await {
                Ok(Ok((config, _))) => broker.set_pull_bytes_per_second(config.limits.pull_bytes_per_second),
                Ok(Err(Failure::Error { message, .. })) => {
                    tracing::warn!(target: LOG_TARGET, "the configuration is invalid and is not applied: {message}");
                }
                failed => tracing::warn!(target: LOG_TARGET, error = ?failed.err(), "cannot read the configuration"),
            }
        }
    }
}

/// Checks whether the broker that runs with this configuration is ready, or the broker of a `flowstone dev` that has
/// written a [`HealthFile`].
async fn check_health(config: &Config, common: &Common) -> Outcome {
    let admin = HealthFile::read().unwrap_or_else(|| config.listen.admin.clone());
    let readiness = probe::readiness(&admin, HEALTH_TIMEOUT).await.map_err(|error| {
        Failure::new(Exit::Unreachable, format!("cannot ask {admin}: {error}; is the broker running?"))
    })?;
    let reasons = if readiness.ready { Vec::new() } else { readiness.reasons.lines().map(str::to_owned).collect() };
    output::print_done(common.output, &Checked { ready: readiness.ready, reasons })?;
    if !readiness.ready {
        return Err(Failure::failed(format!("not ready: {}", readiness.reasons)));
    }
    say(format_args!("the broker is ready"));
    Ok(())
}

/// Makes the system kill this process when its parent process ends, even if the parent crashes. `parent` is the
/// parent's process id. Fails if that process has already ended.
fn end_with_parent(parent: i32) -> Outcome {
    flowstone_platform::process::end_with_parent()
        .map_err(|error| Failure::failed(format!("cannot watch the parent process: {error}")))?;
    // The parent may have ended before the call above took effect.
    if rustix::process::getppid() != rustix::process::Pid::from_raw(parent) {
        return Err(Failure::failed("the process that started this broker has ended"));
    }
    Ok(())
}

/// Loads the broker's configuration from the file, the environment and the values of `--set`. Also returns warnings
/// about it.
pub(crate) fn load(file: Option<&Path>, set: &[String]) -> Outcome<(Config, Vec<String>)> {
    // Ignore variables that are not valid UTF-8: Flowstone uses no such variables.
    let env =
        std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    Config::load_with_warnings(file, env, set).map_err(|error| Failure::usage(chain(&error)))
}

/// Sets up the broker's logging to stderr according to `config`. Returns the handle that changes the log level at
/// runtime.
pub(crate) fn init_log(config: &Config) -> Outcome<LogLevel> {
    telemetry::init(&config.log).map_err(|error| Failure::usage(chain(&error)))
}

/// Converts a broker's startup error into a `Failure`. Configuration errors get the exit code for usage errors.
pub(crate) fn start_failure(error: StartError) -> Failure {
    let exit = if matches!(error, StartError::Config(_)) { Exit::Usage } else { Exit::Failed };
    Failure::new(exit, chain(&error))
}

/// Runs the broker until a signal arrives, then stops it gracefully. A second signal stops it at once. `level` is the
/// handle through which the cluster configuration changes the log level at runtime.
pub(crate) async fn serve(
    mut broker: RunningBroker,
    level: LogLevel,
    mut signals: StopSignals,
    reloads: Option<Reloads>,
) -> Outcome {
    broker.follow_log_level(level);
    let reloading = async {
        if let Some(reloads) = reloads {
            reloads.follow(&broker).await;
        }
        std::future::pending().await
    };
    tokio::select! {
        () = reloading => {}
        ended = broker.wait() => return Err(Failure::failed(format!("the broker stopped: {ended}"))),
        () = signals.next() => {}
    }
    tracing::info!(target: LOG_TARGET, "stopping");
    tokio::select! {
        report = broker.shutdown(SHUTDOWN_DEADLINE) => {
            tracing::info!(
                target: LOG_TARGET,
                drained = report.drained,
                took = %format_args!("{:.1?}", report.took),
                "stopped"
            );
            Ok(())
        }
        () = signals.again() => Err(Failure::failed("stopped at once, without draining, by a second signal")),
    }
}
