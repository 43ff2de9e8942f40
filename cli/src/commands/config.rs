//! `flowstone config`: checks and explains a broker's configuration without starting a broker.

use crate::command_line::args::Common;
use crate::commands::broker::load;
use crate::failure::{Failure, Outcome, chain};
use crate::output::stdio::say;
use crate::output::{self, Format, List, Row};
use clap::{Args, Subcommand};
use flowstone_broker::Broker;
use flowstone_broker::config::{Config, ConnectionLimit, KEYS, Origin, this_machine};
use serde::Serialize;
use std::path::PathBuf;

const EXAMPLES: &str = "\
Examples:
  flowstone config check /etc/flowstone/broker.toml
  flowstone config explain                                  every key with its default
  flowstone config explain broker.toml --set log.level=debug

`flowstone cluster config` shows and changes the cluster-wide settings.";

/// Check the configuration file of a broker, without starting one
#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub(crate) enum ConfigCommand {
    /// Check whether a broker would start with a configuration; exit code 2 and the reason if not
    #[command(after_help = "Example:\n  flowstone config check broker.toml && systemctl restart flowstone")]
    Check(Source),
    /// List every key with its value, and where the value came from
    #[command(after_help = "Examples:\n  flowstone config explain broker.toml\n  flowstone config explain -o json")]
    Explain(Source),
}

#[derive(Args, Debug)]
pub(crate) struct Source {
    /// The configuration file, in TOML; without a file, the values come from defaults, environment variables and --set
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,

    /// The configuration file, as a positional argument
    #[arg(value_name = "FILE", conflicts_with = "config")]
    file: Option<PathBuf>,

    /// Set a key; it overrides the file and the environment
    #[arg(long = "set", value_name = "KEY=VALUE")]
    set: Vec<String>,
}

#[derive(Serialize)]
struct Explained {
    key: String,
    value: String,
    /// Where the value came from: `default`, `file PATH`, `env NAME` or `--set`.
    origin: String,
    /// What a broker uses in place of `value` if it is started here, with this command's memory and open files.
    #[serde(skip_serializing_if = "Option::is_none")]
    effective: Option<Effective>,
}

#[derive(Serialize)]
struct Effective {
    value: usize,
    source: String,
    /// `value` with its unit.
    #[serde(skip)]
    shown: String,
}

impl Effective {
    /// Returns the number that a broker uses for the key of `row`; `None` if it uses the configured value.
    fn of(config: &Config, row: &flowstone_broker::Explained) -> Option<Self> {
        let window = |used: u32, configured: u32, source: &str| {
            let shown = output::bytes(used.into());
            (used != configured).then(|| Self { value: used as usize, source: source.to_owned(), shown })
        };
        let (limits, windows) = (&config.limits, config.windows());
        match (row.key.as_str(), row.value.as_str()) {
            ("limits.stream_window_bytes", _) => {
                window(windows.call, limits.stream_window_bytes, "from `limits.connection_window_bytes`")
            }
            ("limits.connection_window_bytes", _) => {
                let is_default = row.origin == Origin::Default;
                let source = if is_default { "from `limits.stream_window_bytes`" } else { "the minimum" };
                window(windows.connection, limits.connection_window_bytes, source)
            }
            (key, "auto") => {
                let limits = config.connection_limits().keys();
                let ConnectionLimit { value, source, .. } = limits.iter().find(|limit| limit.key == key)?;
                Some(Self { value: *value, source: source.to_string(), shown: value.to_string() })
            }
            _ => None,
        }
    }
}

impl Row for Explained {
    const HEADINGS: &'static [&'static str] = &["KEY", "VALUE", "FROM"];
    const NARROW: usize = 3;

    fn cells(&self) -> Vec<String> {
        let value = match &self.effective {
            Some(Effective { shown, source, .. }) => format!("{} (here {shown}, {source})", self.value),
            None if self.value.is_empty() => "\"\"".to_owned(),
            None => self.value.clone(),
        };
        vec![self.key.clone(), value, self.origin.clone()]
    }

    fn name(&self) -> String {
        self.key.clone()
    }
}

/// Returns whether `-o name` lists a key only if it is set. The manual promises scripts a list that no upgrade changes.
fn is_new_key(key: &str) -> bool {
    let new_prefixes = ["topic.local.retention.", "topic.remote.storage."];
    let new_keys = [
        "topic.flush.messages",
        "topic.flush.ms",
        "topic.message.timestamp.before.max.ms",
        "topic.message.timestamp.difference.max.ms",
        "topic.remote.log.copy.disable",
    ];
    new_keys.contains(&key)
        || KEYS.iter().any(|known| known.name == key && known.is_new())
        || new_prefixes.iter().any(|prefix| key.starts_with(prefix))
}

pub(crate) fn run(command: &ConfigCommand, common: &Common) -> Outcome {
    let (ConfigCommand::Check(source) | ConfigCommand::Explain(source)) = command;
    let (mut config, warnings) = load(source.config.as_deref().or(source.file.as_deref()), &source.set)?;
    for warning in warnings {
        say(format_args!("warning: {warning}"));
    }
    if matches!(command, ConfigCommand::Check(_)) {
        Broker::check(&config)
            .and_then(|()| crate::bucket::open(&config))
            .map_err(|error| Failure::usage(chain(&error)))?;
    }
    config.fit_to(this_machine(&config));
    for warning in config.connection_limits().warnings() {
        say(format_args!("warning: with the limits of this command, {warning}"));
    }
    let explained: Vec<_> = config
        .explain()
        .into_iter()
        .map(|row| Explained {
            effective: Effective::of(&config, &row),
            key: row.key,
            value: row.value,
            origin: row.origin.to_string(),
        })
        .collect();
    match command {
        ConfigCommand::Explain(_) if common.output == Format::Name => {
            let is_listed = |row: &Explained| row.origin != "default" || !is_new_key(&row.key);
            output::print(common.output, &List(explained.into_iter().filter(is_listed).collect()))
        }
        ConfigCommand::Explain(_) => output::print(common.output, &List(explained)),
        ConfigCommand::Check(_) if common.output == Format::Table => {
            let set = explained.iter().filter(|row| row.origin != "default").count();
            say(format_args!("the configuration is valid: {set} of {} keys are set", explained.len()));
            Ok(())
        }
        ConfigCommand::Check(_) => {
            let set: Vec<_> = explained.into_iter().filter(|row| row.origin != "default").collect();
            output::print(common.output, &List(set))
        }
    }
}
