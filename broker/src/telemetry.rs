//! Sets up the broker's log messages. By default, they are written as text if stderr is a terminal, and as JSON
//! otherwise. While the broker runs, the cluster's setting `log.level` determines the log level.

use std::io::{IsTerminal, Write};

use flowstone_broker_config::{LogConfig, LogFormat};
use flowstone_broker_node::log_names::NamedStderr;
use flowstone_coordination::config::log_level;
use flowstone_coordination::coordinator::Published;
use flowstone_coordination::metadata::table::MetadataTable;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer, Registry, fmt, reload};

/// Handle for changing the level of the program's log messages.
#[derive(Clone, Debug)]
pub struct LogLevel {
    filter: reload::Handle<EnvFilter, Registry>,
    /// Log level from this process's local configuration. It applies while the cluster setting `log.level` is not set.
    own: String,
}

/// Errors of setting up the program's log messages.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TelemetryError {
    /// The log level is malformed.
    #[error("log.level = `{level}`: {reason}")]
    Level {
        /// The configured log level.
        level: String,
        /// What is wrong with the log level, and how to write it correctly.
        reason: String,
    },
    /// Logging was already initialized in this process.
    #[error("logging is already initialized")]
    Twice,
}

impl LogLevel {
    /// Changes the log level. `level` is a level such as `info`, optionally with levels for single modules, as in
    /// `info,flowstone_broker=debug`.
    ///
    /// # Errors
    /// If `level` is malformed. The old level then stays in force.
    pub fn set(&self, level: &str) -> Result<(), TelemetryError> {
        let filter = filter(level)?;
        // Fails only if the program's log subscriber no longer exists. Then there is nothing to change.
        self.filter.reload(filter).map_err(|_| TelemetryError::Twice)
    }

    /// Applies the cluster's setting `log.level` whenever it changes, until the task is aborted. If the cluster does
    /// not set it, applies the level from the program's own configuration.
    pub(crate) async fn follow(self, table: Published<MetadataTable>) {
        let mut changes = table.changes();
        let mut held = self.own.clone();
        loop {
            changes.borrow_and_update();
            let wanted = table.with(|table| table.config().log_level().map(str::to_owned));
            let wanted = wanted.unwrap_or_else(|| self.own.clone());
            if wanted != held {
                match self.set(&wanted) {
                    Ok(()) => tracing::info!(from = held, to = wanted, "log level changed"),
                    Err(error) => {
                        tracing::warn!(%error, "cannot apply the cluster's `log.level`; keeping the current level")
                    }
                }
                held = wanted;
            }
            if changes.changed().await.is_err() {
                return;
            }
        }
    }
}

/// Sets up the program's log messages, which are written to stderr. The program calls this once per process.
///
/// # Errors
/// If the configured level is malformed, or if this function was called before.
pub fn init(config: &LogConfig) -> Result<LogLevel, TelemetryError> {
    let (filter, handle) = reload::Layer::new(filter(&config.level)?);
    let text = match config.format {
        LogFormat::Text => true,
        LogFormat::Json => false,
        LogFormat::Auto => std::io::stderr().is_terminal(),
    };
    let ansi = std::io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
    // If the terminal is gone, messages are lost silently. Reporting that on the same terminal would end the thread
    // that logs.
    let lines = if text {
        fmt::layer().with_writer(NamedStderr).with_ansi(ansi).with_target(false).log_internal_errors(false).boxed()
    } else {
        fmt::layer().json().flatten_event(true).with_writer(NamedStderr).log_internal_errors(false).boxed()
    };
    Registry::default().with(filter).with(lines).try_init().map_err(|_| TelemetryError::Twice)?;
    Ok(LogLevel { filter: handle, own: config.level.clone() })
}

/// Waits a moment for log messages that a slow stderr has not taken yet. The program calls this before it ends.
pub fn flush() {
    // This flush has no error.
    drop(NamedStderr.flush());
}

fn filter(level: &str) -> Result<EnvFilter, TelemetryError> {
    log_level::parse(level).map_err(|reason| TelemetryError::Level { level: level.to_owned(), reason })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns which of some modules log at the level `debug` under this filter.
    fn debugged(level: &str) -> Vec<&'static str> {
        macro_rules! enabled {
            ($($name:literal: $target:literal),*) => {
                [$(($name, tracing::enabled!(target: $target, tracing::Level::DEBUG))),*]
            };
        }
        let subscriber = Registry::default().with(filter(level).expect("valid"));
        let modules = tracing::subscriber::with_default(subscriber, || {
            enabled!(
                "start": "flowstone_broker::start",
                "kafka": "flowstone_broker_kafka::connection",
                "groups": "flowstone_broker_node::groups::driver",
                "pull": "flowstone_broker_net::peer::pull",
                "link": "flowstone_broker_net::peer::link",
                "sockets": "flowstone_broker_net::sockets::connections",
                "open": "flowstone_storage::recovery::open",
                "client": "flowstone_client::producer"
            )
        });
        modules.into_iter().filter(|(_, is_enabled)| *is_enabled).map(|(name, _)| name).collect()
    }

    #[test]
    fn filter_for_the_broker_selects_all_its_crates() {
        let broker = ["start", "kafka", "groups", "pull", "link", "sockets"];
        assert_eq!(debugged("info,flowstone_broker=debug"), broker);
        assert_eq!(debugged("info,flowstone_broker_net::peer=debug"), ["pull", "link"]);
        assert_eq!(debugged("debug,flowstone_broker=info"), ["open", "client"]);
    }

    #[test]
    fn malformed_level_is_refused() {
        for level in ["info", "info,flowstone_broker=debug", "off", "warn,[span]=trace"] {
            assert_eq!(log_level::parse(level).map(drop), Ok(()));
        }
        let error = filter("info,=x=y").expect_err("malformed").to_string();
        assert!(error.contains("log.level"), "{error}");
        let error = filter("inof").expect_err("a slip").to_string();
        assert!(error.contains("`inof` is not a log level"), "{error}");
    }
}
