//! `flowstone partition`: shows, moves and repairs partitions, and changes their leaders.

mod cancel;
mod pins;
mod rebalance;
mod recover;

use crate::command_line::args::Common;
use crate::connect::{connect, connect_lazy};
use crate::failure::{Failure, Outcome};
use crate::output::moves::{self, Awaited};
use crate::output::stdio::{confirm, say, would_ask};
use crate::output::{self, Format, List, Row};
use crate::values::topics;
use clap::{Args, Subcommand};
use flowstone_client::{Admin, Client, PlannedMove};
use serde::Serialize;
use std::collections::HashMap;

/// Manage partitions: which brokers hold them, and which one leads
#[derive(Debug, Subcommand)]
#[command(after_help = "\
Examples:
  flowstone partition list orders
  flowstone partition move orders 0 --to 1,2,3
  flowstone partition rebalance --dry-run")]
pub(crate) enum PartitionCommand {
    /// List partitions with their leaders and replicas, or the moves in progress
    #[command(after_help = "\
Examples:
  flowstone partition list                  # all topics
  flowstone partition list orders 'eu-.*'
  flowstone partition list --moving         # each move with its rate, the time left, and who ordered it")]
    List(ListArgs),
    /// Move a partition to other brokers, or give it more or fewer replicas; this pins it there
    #[command(after_help = "\
The autopilot moves a pinned partition only off a dead broker or a faulty disk.

Examples:
  flowstone partition move orders 0 --to 4,2,3              # broker 4 is the preferred leader
  flowstone partition move orders 0 --to 1,2,3 --dry-run    # only show what would be copied
  flowstone partition move orders --unpin                   # the autopilot may move all its partitions again")]
    Move(MoveArgs),
    /// Cancel one move or many: each partition stays on the brokers that had it
    #[command(after_help = "\
A move that is past return, or that restores lost replicas, goes on. The autopilot and drains may begin moves again.

Examples:
  flowstone partition cancel-move orders 0
  flowstone partition cancel-move --all --dry-run
  flowstone partition cancel-move --to 4      # the moves that give broker 4 a replica")]
    CancelMove(cancel::CancelArgs),
    /// Make another broker the leader of a partition; that broker must have a replica of it
    #[command(after_help = "\
Examples:
  flowstone partition transfer-leader orders 0 --to 2
  flowstone partition transfer-leader orders 0           # the best of the other replicas")]
    TransferLeader(TransferArgs),
    /// Spread replicas and leaders over the brokers now, by their sizes and loads
    #[command(after_help = "\
Rebalancing adds no replicas; use `flowstone topic alter -r` for that.

Examples:
  flowstone partition rebalance --dry-run    # what would move, how many bytes, and why
  flowstone partition rebalance --yes        # begins up to 100 moves; repeat until --dry-run shows none")]
    Rebalance(rebalance::RebalanceArgs),
    /// Restore partitions from one broker's copy, or a backup, after their other copies are lost; records may be lost
    #[command(after_help = "\
Only for partitions that have lost most of their replicas, or whose only replica is damaged. All that can be read of the
copy is kept, and records that it lacks are lost. If the newest backup has more, the backup is used.

Examples:
  flowstone partition recover --all --dry-run                # what is left of each partition without a leader
  flowstone partition recover orders                         # those of one topic, each from its best copy
  flowstone partition recover orders 0 --from 2
  flowstone partition recover orders 0 --from-backup         # no broker has a copy
  flowstone partition recover orders 0 --empty               # there is no backup either: go on without its records")]
    Recover(recover::RecoverArgs),
}

#[derive(Args, Debug)]
pub(crate) struct ListArgs {
    /// Only these topics, by name or by a pattern such as 'orders.*'
    #[arg(value_name = "TOPIC")]
    topics: Vec<String>,
    /// Include the cluster's own topics, whose names begin with __
    #[arg(long)]
    internal: bool,
    /// Only partitions that a person has placed, and that the autopilot leaves there
    #[arg(long, conflicts_with = "moving")]
    pinned: bool,
    /// Only partitions whose replicas are being added or removed, with the progress
    #[arg(long, conflicts_with_all = ["topics", "internal"])]
    moving: bool,
}

#[derive(Args, Debug)]
pub(crate) struct PlaceArgs {
    /// Name of the topic
    topic: String,
    /// Number of the partition, starting at 0
    #[arg(value_parser = clap::value_parser!(i32).range(0..))]
    partition: i32,
}

#[derive(Args, Debug)]
pub(crate) struct MoveArgs {
    /// Name of the topic
    topic: String,
    /// Number of the partition, starting at 0; with --unpin, all partitions if left out
    #[arg(value_parser = clap::value_parser!(i32).range(0..), required_unless_present = "unpin")]
    partition: Option<i32>,
    /// Ids of the brokers that will hold the partition, the preferred leader first, as in 4,2,3
    #[arg(long, value_name = "BROKER,...", required_unless_present = "unpin", value_delimiter = ',')]
    to: Vec<i32>,
    /// Move nothing, but let the autopilot move the partition again
    #[arg(long, conflicts_with_all = ["to", "no_wait"])]
    unpin: bool,
    /// Only show what would move
    #[arg(long)]
    dry_run: bool,
    /// Return once the move has begun
    #[arg(long)]
    no_wait: bool,
    /// Do not ask if --to names fewer brokers than the partition has; a script needs this flag for such a move
    #[arg(short, long)]
    yes: bool,
}

#[derive(Args, Debug)]
pub(crate) struct TransferArgs {
    #[command(flatten)]
    place: PlaceArgs,
    /// Id of the broker that will lead; without this flag, the most up-to-date of the other replicas becomes the leader
    #[arg(long, value_name = "BROKER")]
    to: Option<i32>,
}

/// A partition in the output of `partition list`.
#[derive(Debug, Serialize)]
struct Listed {
    topic: String,
    partition: i32,
    leader: Option<i32>,
    leader_epoch: i32,
    replicas: Vec<i32>,
    in_sync: Vec<i32>,
    leaving: Vec<i32>,
    bytes: u64,
    error: Option<String>,
    pinned: bool,
    under_replicated: bool,
    #[serde(skip)]
    state: String,
}

impl Row for Listed {
    const HEADINGS: &'static [&'static str] =
        &["TOPIC", "PARTITION", "LEADER", "REPLICAS", "IN-SYNC", "STATE", "EPOCH", "LEAVING", "SIZE", "PINNED"];
    const NARROW: usize = 6;

    fn cells(&self) -> Vec<String> {
        vec![
            self.topic.clone(),
            self.partition.to_string(),
            output::or_none(self.leader),
            output::numbers(&self.replicas),
            output::numbers(&self.in_sync),
            self.state.clone(),
            self.leader_epoch.to_string(),
            output::numbers(&self.leaving),
            output::bytes(self.bytes),
            self.pinned.to_string(),
        ]
    }

    fn name(&self) -> String {
        format!("{}/{}", self.topic, self.partition)
    }
}

/// Current leader of a partition, if it is known.
#[derive(Debug, Serialize)]
struct Led {
    topic: String,
    partition: i32,
    leader: Option<i32>,
}

impl Row for Led {
    const HEADINGS: &'static [&'static str] = &["TOPIC", "PARTITION", "LEADER"];
    const NARROW: usize = 3;

    fn cells(&self) -> Vec<String> {
        vec![self.topic.clone(), self.partition.to_string(), output::or_none(self.leader)]
    }

    fn name(&self) -> String {
        format!("{}/{}", self.topic, self.partition)
    }
}

pub(crate) async fn run(command: PartitionCommand, common: &Common) -> Outcome {
    let client = match &command {
        PartitionCommand::Recover(args) if args.is_of_metadata() => connect_lazy(common)?,
        _ => connect(common).await?,
    };
    let admin = client.admin();
    match command {
        PartitionCommand::List(args) => list(&client, &args, common.output).await,
        PartitionCommand::Move(args) => move_partition(&admin, &args, common.output).await,
        PartitionCommand::CancelMove(args) => cancel::run(&admin, &args, common.output).await,
        PartitionCommand::TransferLeader(TransferArgs { place: PlaceArgs { topic, partition }, to }) => {
            let leader = admin.transfer_leader(&topic, partition, to).await?;
            match leader {
                Some(leader) => say(format_args!("{topic}/{partition} is led by broker {leader}")),
                None => say(format_args!(
                    "the leadership of {topic}/{partition} was transferred; `flowstone topic describe {topic}` shows \
                     the new leader"
                )),
            }
            output::print_done(common.output, &List(vec![Led { topic, partition, leader }]))
        }
        PartitionCommand::Rebalance(args) => rebalance::run(&admin, &args, common.output).await,
        PartitionCommand::Recover(args) => recover::run(&admin, &args, common.output).await,
    }
}

async fn list(client: &Client, args: &ListArgs, format: Format) -> Outcome {
    let admin = client.admin();
    if args.moving {
        return output::print(format, &List(admin.list_moves().await?));
    }
    let names = if args.topics.is_empty() {
        let topics = if args.internal { admin.list_all_topics().await? } else { admin.list_topics().await? };
        topics.into_iter().map(|topic| topic.name).collect()
    } else {
        topics::resolve(client, &args.topics).await?
    };
    // A survey also asks the followers' brokers, which alone know of their own faults.
    let survey = if args.topics.is_empty() { admin.survey_topics(args.internal).await.ok() } else { None };
    let mut surveyed: HashMap<_, _> =
        survey.into_iter().flat_map(|it| it.items).map(|it| (it.name.clone(), it)).collect();
    let mut listed = Vec::new();
    for name in names {
        let described = match surveyed.remove(&name) {
            Some(topic) => Ok(topic),
            None => admin.describe_topic(&name).await,
        };
        let topic = match described {
            Ok(topic) => topic,
            // The topic was deleted after the list was made.
            Err(error) if error.is_not_found() && args.topics.is_empty() => continue,
            Err(error) => return Err(error.into()),
        };
        listed.extend(topic.partitions.into_iter().map(|partition| Listed {
            state: moves::partition_state(&partition),
            under_replicated: partition.under_replicated,
            topic: topic.name.clone(),
            partition: partition.partition,
            leader: partition.leader,
            leader_epoch: partition.leader_epoch,
            replicas: partition.replicas,
            in_sync: partition.in_sync,
            leaving: partition.leaving,
            bytes: partition.log_bytes,
            error: partition.error,
            pinned: partition.pinned,
        }));
    }
    listed.retain(|partition| partition.pinned || !args.pinned);
    output::print(format, &List(listed))
}

async fn move_partition(admin: &Admin, args: &MoveArgs, format: Format) -> Outcome {
    let topic = args.topic.as_str();
    let Some(partition) = args.partition.filter(|_| !args.unpin) else {
        return pins::unpin(admin, topic, args.partition, args.dry_run, format).await;
    };
    if args.dry_run {
        let planned = vec![admin.plan_move(topic, partition, &args.to).await?];
        planned.iter().for_each(warn_of_few_replicas);
        output::full_disks::warn(admin, &planned).await;
        return moves::show_plan(planned, format);
    }
    if !args.yes {
        confirm_fewer_replicas(&admin.plan_move(topic, partition, &args.to).await?)?;
    }
    let planned = admin.move_partition(topic, partition, &args.to).await.map_err(moves::not_confirmed)?;
    warn_of_few_replicas(&planned);
    output::full_disks::warn(admin, std::slice::from_ref(&planned)).await;
    if args.no_wait {
        say(format_args!("{topic}/{partition} is moving; `flowstone partition list --moving` shows the progress"));
    } else {
        moves::wait(admin, Awaited::Moved(std::slice::from_ref(&planned))).await?;
        say(format_args!("{topic}/{partition} is on brokers {}", output::numbers(&planned.to)));
    }
    pins::tell(admin, topic, partition).await;
    output::print_done(format, &List(vec![planned]))
}

/// `--to` replaces all brokers, but is easily taken for the one broker that a replica should go to.
fn confirm_fewer_replicas(PlannedMove { topic, partition, from, to, .. }: &PlannedMove) -> Outcome {
    if to.len() >= from.len() {
        return Ok(());
    }
    let cut = format!("the replicas of {topic}/{partition} from {} to {}", from.len(), to.len());
    if !would_ask(false) {
        let remedy = "name all its brokers in --to, or use --yes if that is meant";
        return Err(Failure::usage(format!("nothing was changed: this cuts {cut}; {remedy}")));
    }
    confirm(&format!("Cut {cut}?"), false)
}

fn warn_of_few_replicas(planned: &PlannedMove) {
    let PlannedMove { topic, partition, from, to, .. } = planned;
    if endangers_cluster(topic, from.len(), to.len()) {
        say(format_args!(
            "warning: the cluster depends on {topic}/{partition}, and this move leaves it {} of {} replicas: with \
             fewer than 3, it stops when one of its brokers fails",
            to.len(),
            from.len()
        ));
    }
}

/// Returns whether a move lowers the replicas of an internal topic so far that none of them may fail.
fn endangers_cluster(topic: &str, before: usize, after: usize) -> bool {
    topic.starts_with("__") && after < before.min(3)
}

#[cfg(test)]
mod tests {
    use super::endangers_cluster;

    #[test]
    fn only_an_internal_topic_that_falls_below_three_replicas_is_warned_of() {
        for (before, after, expected) in [(3, 1, true), (3, 2, true), (2, 1, true), (5, 3, false), (1, 1, false)] {
            assert_eq!(endangers_cluster("__cluster_metadata", before, after), expected, "{before} to {after}");
        }
        assert!(!endangers_cluster("orders", 3, 1));
    }
}
