//! `flowstone space`: gives a team a prefix of names, with limits and rules.

mod activity;
pub(crate) mod change;
pub(crate) mod limits;
mod usage;
pub(crate) mod view;

use crate::command_line::args::Common;
use crate::connect::connect;
use crate::failure::Outcome;
use crate::output::stdio::say;
use crate::output::{self, List};
use clap::Subcommand;
use flowstone_client::spaces::{SpaceActivity, SpaceDescription};
use flowstone_client::{Client, Error, ErrorCode};
use std::collections::BTreeSet;

const EXAMPLES: &str = "\
Examples:
  flowstone space create ads --prefix ads. --owner Role:team-ads --partitions 500 --disk 2TB --require 'replicas>=3'
  flowstone space list
  flowstone space alter ads --disk 3TB

A space has the topics, groups, queues, transactional ids and subjects whose names begin with one of its prefixes. Its owner
may do everything with them, manages their ACLs, and creates the users of its programs.";

const LIST_EXAMPLES: &str = "\
A cell such as 12/500 has the use and the limit. `?` is unknown. FULL names the limits that are used up.
Without `describe` on the cluster, you see only the spaces that you own.

Examples:
  flowstone space list
  flowstone space list -o wide    # also the rules, and how often topics break them";

/// Give each team a prefix of names, with an owner, limits and rules
#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub(crate) enum SpaceCommand {
    /// Create a space
    Create(change::CreateArgs),
    /// List the spaces, with each limit beside its use
    #[command(after_help = LIST_EXAMPLES)]
    List,
    /// Show a space's limits, use and rules, and which of its clients were refused or slowed down
    #[command(after_help = "Examples:\n  flowstone space describe ads\n  flowstone space describe ads -o json")]
    Describe {
        /// Name of the space
        #[arg(value_name = "NAME")]
        space: String,
    },
    /// Change a space; what is not given stays as it is
    Alter(change::AlterArgs),
    /// End a space's limits, its owner's rights, and the users and ACLs that the owner has made; its topics and groups stay
    Delete(change::DeleteArgs),
    Usage(usage::UsageArgs),
}

pub(crate) async fn run(command: SpaceCommand, common: &Common) -> Outcome {
    match command {
        SpaceCommand::Create(args) => change::create(args, common).await,
        SpaceCommand::List => list(common).await,
        SpaceCommand::Describe { space } => describe(&space, common).await,
        SpaceCommand::Alter(args) => change::alter(args, common).await,
        SpaceCommand::Delete(args) => change::delete(args, common).await,
        SpaceCommand::Usage(args) => usage::run(args, common).await,
    }
}

async fn list(common: &Common) -> Outcome {
    let listed = connect(common).await?.spaces().list().await?;
    let spaces = List(listed.spaces);
    output::print(common.output, &spaces)?;
    listed.warnings.iter().for_each(|warning| say(format_args!("warning: {warning}")));
    warn_of_silent_brokers(&spaces.0);
    if spaces.0.is_empty() && !listed.is_complete {
        say(format_args!("note: you own no space, and need `describe` on the cluster to see those of others"));
    }
    Ok(())
}

async fn describe(name: &str, common: &Common) -> Outcome {
    let described = connect(common).await?.spaces().describe(name).await?;
    output::print(common.output, &described)?;
    let silent = described.activity.as_ref().map(|activity| &activity.silent_brokers);
    if let Some(silent) = silent.filter(|silent| !silent.is_empty()) {
        say(format_args!("warning: the refusals and pauses at these brokers are missing: {}", output::numbers(silent)));
    }
    warn_of_silent_brokers(&[described]);
    Ok(())
}

/// Returns the activity of the user's spaces, in place of a list of the whole cluster. Fails with the `error` of that list,
/// unless it is a refusal of an owner.
pub(crate) async fn own_activity(client: &Client, error: Error) -> Outcome<Vec<SpaceActivity>> {
    if error.code() != ErrorCode::PermissionDenied {
        return Err(error.into());
    }
    let own = client.spaces().describe_own().await.unwrap_or_default();
    let activity = Vec::from_iter(own.into_iter().filter_map(|described| described.activity));
    if activity.is_empty() {
        return Err(error.into());
    }
    say(format_args!("note: this list is only of the spaces that you own"));
    Ok(activity)
}

/// Returns the `name` of something that a command makes up to go with `topic`. If the user owns the topic's space, and
/// sees no other, the topic's name comes before it.
pub(crate) async fn name_beside(client: &Client, topic: &str, name: String) -> String {
    let listed = client.spaces().list_without_use().await.ok().filter(|listed| !listed.is_complete);
    let mut own = listed.iter().flat_map(|listed| &listed.spaces).flat_map(|own| own.space.prefixes());
    if own.any(|prefix| topic.starts_with(prefix)) { format!("{topic}.{name}") } else { name }
}

fn warn_of_silent_brokers(spaces: &[SpaceDescription]) {
    let silent = BTreeSet::from_iter(spaces.iter().flat_map(|space| space.used.silent_brokers.iter().copied()));
    if !silent.is_empty() {
        let silent = output::numbers(&Vec::from_iter(silent));
        say(format_args!("warning: some use is unknown, since these brokers have not answered: {silent}"));
    }
}
