//! `flowstone cluster`: shows the state of the cluster, and shows and changes its configuration, and restores it.

mod clock;
pub(crate) mod compare;
mod health;
mod limits;
mod stop_waiting;
mod traffic;
mod upgrade;

use crate::command_line::args::{Common, key_value};
use crate::commands::archive::{backup, restore};
use crate::commands::topic::retention;
use crate::connect::connect;
use crate::failure::{Failure, Outcome};
use crate::output::stdio::{confirm_losses, say};
use crate::output::{self, Format, List, Row, Shown};
use crate::values::moment;
use clap::{Args, Subcommand};
use flowstone_client::{AlterClusterConfig, BrokerDescription, ClusterDescription, PartitionRecovery};

/// Show the state of the cluster, configure it, or restore it
#[derive(Debug, Subcommand)]
#[command(after_help = "\
Examples:
  flowstone cluster health
  flowstone cluster info
  flowstone cluster config list")]
pub(crate) enum ClusterCommand {
    /// Show the cluster's id, its brokers, and how many topics and partitions it has
    #[command(after_help = "\
Examples:
  flowstone cluster info
  flowstone cluster info -o json | jq -r '.brokers[].address'")]
    Info,
    /// Show whether the cluster is healthy, and if not, why; exits with 0 only if it is
    Health(health::HealthArgs),
    /// Show the limits that clients share: how full each is, and who uses most
    #[command(after_help = limits::EXAMPLES)]
    Limits,
    /// Show which bytes cross racks, for each topic, and why
    Traffic(traffic::TrafficArgs),
    /// Show or change the configuration of all topics and brokers
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Show where an upgrade stands, hold it, or finish it
    Upgrade(upgrade::UpgradeArgs),
    /// Confirm the brokers' time after a long pause, or ignore a clock that is wrong
    #[command(subcommand)]
    Clock(clock::ClockCommand),
    /// Elect leaders without a broker that is gone for good, if others wait for it
    StopWaiting(stop_waiting::StopWaitingArgs),
    /// Fill a new cluster from a backup of an old one
    Restore(restore::ClusterArgs),
    /// Compare a standby or a restore with its original, which may be Kafka; exits with 0 only if they are equal
    Compare(Box<compare::CompareArgs>),
}

#[derive(Debug, Subcommand)]
#[command(after_help = "\
Examples:
  flowstone cluster config list
  flowstone cluster config set topic.retention.ms=3d
  flowstone cluster config unset topic.retention.ms")]
pub(crate) enum ConfigCommand {
    /// List every key with its value, and whether it is set or the default
    #[command(after_help = "Example:\n  flowstone cluster config list -o json")]
    List,
    /// Change settings; all brokers apply them at once, without a restart
    #[command(after_help = "\
Examples:
  flowstone cluster config set topic.retention.ms=3d    # for all topics that do not set it themselves
  flowstone cluster config set num.partitions=6 default.replication.factor=3    # for new topics
  flowstone cluster config set log.level=debug          # messages of all brokers; `unset log.level` ends it
  flowstone cluster config set topic.retention.ms=3d --dry-run    # which topics would lose records")]
    Set(SetArgs),
    /// Reset settings to their defaults
    #[command(after_help = "Example:\n  flowstone cluster config unset log.level")]
    Unset(UnsetArgs),
}

#[derive(Args, Debug)]
pub(crate) struct SetArgs {
    /// Keys with their new values, as in topic.retention.ms=7d
    #[arg(required = true, value_name = "KEY=VALUE", value_parser = key_value)]
    settings: Vec<(String, String)>,
    /// Only check whether the change is possible
    #[arg(long)]
    dry_run: bool,
    /// Do not ask before a change that deletes records or backups; a script needs this flag for such a change
    #[arg(short, long)]
    yes: bool,
}

#[derive(Args, Debug)]
pub(crate) struct UnsetArgs {
    /// Keys of `cluster config list`, as in topic.retention.ms
    #[arg(required = true, value_name = "KEY")]
    keys: Vec<String>,
    /// Only check whether the change is possible
    #[arg(long)]
    dry_run: bool,
    /// Do not ask before a change that deletes records or backups; a script needs this flag for such a change
    #[arg(short, long)]
    yes: bool,
}

impl Row for BrokerDescription {
    const HEADINGS: &'static [&'static str] = &["BROKER", "ADDRESS", "VERSION", "RACK"];
    const NARROW: usize = 3;

    fn cells(&self) -> Vec<String> {
        let rack = if self.rack.is_empty() { "-" } else { &self.rack };
        vec![self.id.to_string(), self.address.clone(), self.version.clone(), rack.to_owned()]
    }

    fn name(&self) -> String {
        self.id.to_string()
    }
}

impl Row for PartitionRecovery {
    const HEADINGS: &'static [&'static str] = &["RECOVERED", "PARTITION", "AT", "WENT-ON-WITH", "GAVE-UP", "REASON"];
    const NARROW: usize = 4;

    fn cells(&self) -> Vec<String> {
        vec![
            self.topic.clone(),
            self.partition.to_string(),
            moment::rfc3339(self.at),
            self.backup.map_or_else(|| self.survivor.to_string(), |backup| format!("backup-{backup}")),
            output::numbers(&self.given_up),
            self.reason.clone(),
        ]
    }

    fn name(&self) -> String {
        format!("{}/{}", self.topic, self.partition)
    }
}

impl Shown for ClusterDescription {
    fn table(&self, wide: bool) -> String {
        let mut pairs = vec![
            ("cluster", self.cluster_id.clone()),
            ("controller", output::or_none(self.controller)),
            ("topics", self.topics.to_string()),
            ("partitions", self.partitions.to_string()),
        ];
        if let Some(name) = &self.cluster_name {
            pairs.insert(1, ("name", name.clone()));
        }
        if wide {
            pairs.push(("feature level", self.feature_level.to_string()));
            pairs.push(("answered by", format!("broker {}, up {}", self.answered_by, moment::span(self.uptime_ms))));
        }
        let mut text = format!("{}\n{}", output::pairs(pairs), output::table_of(&self.brokers, wide));
        if !self.recoveries.is_empty() {
            text.push('\n');
            text.push_str(&output::table_of(&self.recoveries, wide));
        }
        text
    }

    fn name(&self) -> String {
        self.cluster_id.clone()
    }
}

pub(crate) async fn run(command: ClusterCommand, common: &Common) -> Outcome {
    match command {
        ClusterCommand::Info => {
            let client = connect(common).await?;
            output::print(common.output, &client.admin().describe_cluster().await?)
        }
        ClusterCommand::Health(args) => health::run(&args, common).await,
        ClusterCommand::Limits => limits::run(common).await,
        ClusterCommand::Traffic(args) => traffic::run(&args, common).await,
        ClusterCommand::Config(command) => configure(command, common).await,
        ClusterCommand::Upgrade(args) => upgrade::run(args, common).await,
        ClusterCommand::Clock(command) => clock::run(command, common).await,
        ClusterCommand::StopWaiting(args) => stop_waiting::run(&args, common).await,
        ClusterCommand::Compare(args) => compare::run(&args, common).await,
        ClusterCommand::Restore(args) => restore::cluster(&args, common).await,
    }
}

async fn configure(command: ConfigCommand, common: &Common) -> Outcome {
    let client = connect(common).await?;
    let admin = client.admin();
    let change = AlterClusterConfig::new();
    let (change, dry_run, yes) = match command {
        ConfigCommand::List => return output::print(common.output, &List(admin.cluster_config().await?)),
        ConfigCommand::Set(SetArgs { settings, dry_run, yes }) => {
            (settings.into_iter().fold(change, |change, (key, value)| change.set(key, value)), dry_run, yes)
        }
        ConfigCommand::Unset(UnsetArgs { keys, dry_run, yes }) => {
            (keys.into_iter().fold(change, AlterClusterConfig::unset), dry_run, yes)
        }
    };
    if !dry_run && !yes && change.can_delete_records() {
        let after = admin.alter_cluster_config(change.clone().validate_only(true)).await?;
        confirm_losses(&Vec::from_iter(admin.cluster_losses(&after).await.into_iter().map(|loss| loss.message)), yes)?;
    }
    let configs = admin.alter_cluster_config(change.validate_only(dry_run)).await?;
    if dry_run {
        // A user may be allowed to change the settings without being allowed to describe all topics.
        if let Err(Failure::Error { message, .. }) = retention::tell_for_cluster(&admin, &configs).await {
            say(format_args!("dry run: cannot tell which topics would lose records: {message}"));
        }
        if let Err(Failure::Error { message, .. }) = backup::tell_of_retention(&client, &configs).await {
            say(format_args!("dry run: cannot tell which backups would be deleted: {message}"));
        }
    }
    if common.output != Format::Table {
        return output::print(common.output, &List(configs));
    }
    match dry_run {
        true => say(format_args!("dry run: the cluster's configuration would be changed")),
        false => say(format_args!("the cluster's configuration was changed")),
    }
    Ok(())
}
