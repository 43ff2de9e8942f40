//! `flowstone partition rebalance`: shows or begins a plan, and says what the plan leaves out.

use super::pins;
use crate::failure::Outcome;
use crate::output::moves::{self, Awaited};
use crate::output::stdio::{confirm, say};
use crate::output::{self, Format, Row, Shown};
use clap::Args;
use flowstone_client::{Admin, AutopilotBroker, RebalancePlan};

/// Maximum number of topics listed in the note about unreplicated topics.
const SINGLE_NAMED_MAX: usize = 10;

#[derive(Args, Debug)]
pub(crate) struct RebalanceArgs {
    /// Transfer only leaderships, and move no data
    #[arg(long)]
    leaders_only: bool,
    /// Only show what would move
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation; scripts are never asked
    #[arg(short, long)]
    yes: bool,
    /// Return once the moves have begun
    #[arg(long)]
    no_wait: bool,
}

impl Shown for RebalancePlan {
    fn table(&self, wide: bool) -> String {
        let transfers = output::pairs([
            ("leaderships to move", self.leader_transfers.to_string()),
            ("bytes to copy", output::bytes(moves::bytes_to_copy(&self.moves))),
        ]);
        format!("{transfers}\n{}", moves::table_with_reasons(&self.moves, wide))
    }

    fn name(&self) -> String {
        self.moves.iter().map(Row::name).collect::<Vec<_>>().join("\n")
    }
}

pub(super) async fn run(admin: &Admin, args: &RebalanceArgs, format: Format) -> Outcome {
    let plan = admin.plan_rebalance(args.leaders_only).await?;
    let has_skipped_brokers = tell_skipped_brokers(admin).await;
    let has_moves = moves::tell_under_way(admin, |_| true, "must end before the plan is complete").await;
    pins::tell_moving(admin, &plan.moves).await;
    if args.dry_run {
        moves::tell_plan(&plan.moves);
        tell_single_copies(admin).await;
        return output::print(format, &plan);
    }
    if plan.moves.is_empty() && plan.leader_transfers == 0 {
        if has_skipped_brokers || has_moves {
            say(format_args!("nothing more can be balanced now; repeat the command later"));
        } else {
            say(format_args!("replicas and leaders are already balanced"));
        }
        tell_single_copies(admin).await;
        return output::print_done(format, &plan);
    }
    let question = format!("Move {} and {} leaderships?", moves::counted(plan.moves.len()), plan.leader_transfers);
    confirm(&question, args.yes)?;
    let plan = admin.rebalance(args.leaders_only).await.map_err(moves::not_confirmed)?;
    let (moves, leaders) = (moves::counted(plan.moves.len()), plan.leader_transfers);
    if args.no_wait {
        say(format_args!("{moves} began to move; `flowstone partition list --moving` shows the progress"));
    } else {
        moves::wait(admin, Awaited::Moved(&plan.moves)).await?;
        say(format_args!("{moves} and {leaders} leaderships moved"));
    }
    tell_single_copies(admin).await;
    output::print_done(format, &plan)
}

/// Prints a note about the brokers that get no replicas or leaderships for the time being. Returns whether there may be any.
async fn tell_skipped_brokers(admin: &Admin) -> bool {
    let autopilot = match admin.describe_autopilot().await {
        Ok(autopilot) => autopilot,
        Err(error) => {
            say(format_args!("note: it is unknown whether the plan skips a broker: {error}"));
            return true;
        }
    };
    let skipped: Vec<String> = autopilot.brokers.iter().filter_map(skipped).collect();
    if !skipped.is_empty() {
        say(format_args!("note: the plan gives nothing to {}", skipped.join(", ")));
    }
    !skipped.is_empty()
}

/// Names a broker that a plan skips, with the reason. A broker that is being drained is meant to be empty.
fn skipped(broker: &AutopilotBroker) -> Option<String> {
    let reasons = [
        (!broker.alive, "down"),
        (broker.maintenance_until_ms.is_some(), "in maintenance"),
        (broker.degraded, "degraded"),
        (broker.disk_full, "its disk is full"),
    ];
    let (_, reason) = reasons.into_iter().find(|(holds, _)| *holds && !broker.draining)?;
    Some(format!("broker {} ({reason})", broker.id))
}

/// Prints a note listing the topics that have only one replica in a cluster of several brokers. Users who have added
/// brokers may expect a rebalance to add replicas, but it does not. Prints nothing if the lookup fails.
async fn tell_single_copies(admin: &Admin) {
    let Ok((brokers, single)) = single_copies(admin).await else { return };
    let Some(first) = single.first() else { return };
    let count = brokers.len().min(3);
    say(format_args!(
        "note: topics with one copy of their records, which rebalancing does not change: {}; give them more, as in \
         `flowstone topic alter {first} -r {count}`",
        single.join(", ")
    ));
}

/// Returns the ids of all brokers, and the names of topics with replication factor 1. The list of topics is empty if
/// the cluster has only one broker.
async fn single_copies(admin: &Admin) -> flowstone_client::Result<(Vec<i32>, Vec<String>)> {
    let brokers: Vec<i32> = admin.describe_cluster().await?.brokers.iter().map(|broker| broker.id).collect();
    if brokers.len() < 2 {
        return Ok((brokers, Vec::new()));
    }
    let mut single = Vec::new();
    for topic in admin.list_topics().await?.into_iter().filter(|topic| topic.replication_factor == 1) {
        if single.len() == SINGLE_NAMED_MAX {
            single.push("...".to_owned());
            break;
        }
        match admin.describe_topic(&topic.name).await {
            Ok(described) if described.partitions.iter().all(|partition| partition.replicas.len() > 1) => {}
            Ok(_) => single.push(topic.name),
            // The topic was deleted after the list was made.
            Err(error) if error.is_not_found() => {}
            Err(error) => return Err(error),
        }
    }
    Ok((brokers, single))
}
