//! `flowstone space`: gives a team a prefix of names, with limits and rules.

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
use flowstone_client::spaces::SpaceDescription;
use std::collections::BTreeSet;

const EXAMPLES: &str = "\
Examples:
  flowstone space create ads --prefix ads. --owner Role:team-ads --partitions 500 --disk 2TB --require 'replicas>=3'
  flowstone space list
  flowstone space alter ads --disk 3TB

A space has the topics, groups, queues, transactional ids and subjects whose names begin with its prefix. Its owner may do
everything with them, and manages their ACLs.";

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
    /// Show a space's limits, use and rules, and the topics that break the rules
    #[command(after_help = "Examples:\n  flowstone space describe ads\n  flowstone space describe ads -o json")]
    Describe {
        /// Name of the space
        #[arg(value_name = "NAME")]
        space: String,
    },
    /// Change a space; what is not given stays as it is
    Alter(change::AlterArgs),
    /// End a space's limits and its owner's rights; its topics, groups and ACLs stay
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
    warn_of_silent_brokers(&[described]);
    Ok(())
}

fn warn_of_silent_brokers(spaces: &[SpaceDescription]) {
    let silent = BTreeSet::from_iter(spaces.iter().flat_map(|space| space.used.silent_brokers.iter().copied()));
    if !silent.is_empty() {
        let silent = output::numbers(&Vec::from_iter(silent));
        say(format_args!("warning: some use is unknown, since these brokers have not answered: {silent}"));
    }
}
