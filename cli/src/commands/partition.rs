//! `flowstone partition`: shows, moves and repairs partitions, and changes their leaders.

mod pins;
mod recover;

use crate::command_line::args::Common;
use crate::connect::{connect, connect_lazy};
use crate::failure::Outcome;
use crate::output::moves::{self, Awaited};
use crate::output::stdio::{confirm, say};
use crate::output::{self, Format, List, Row, Shown};
use crate::values::topics;
use clap::{Args, Subcommand};
use flowstone_client::{Admin, Client, RebalancePlan};
use serde::Serialize;

/// Maximum number of topics listed in the note about unreplicated topics.
const SINGLE_NAMED_MAX: usize = 10;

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
  flowstone partition list --moving         # which replicas are being added or removed, and the progress")]
    List(ListArgs),
    /// Move a partition to other brokers, or give it more or fewer replicas; this pins it there
    #[command(after_help = "\
The autopilot moves a pinned partition only off a dead broker.

Examples:
  flowstone partition move orders 0 --to 4,2,3              # broker 4 is the preferred leader
  flowstone partition move orders 0 --to 1,2,3 --dry-run    # only show what would be copied
  flowstone partition move orders --unpin                   # the autopilot may move all its partitions again")]
    Move(MoveArgs),
    /// Cancel a move: the partition stays on the brokers that had it
    #[command(after_help = "Example:\n  flowstone partition cancel-move orders 0")]
    CancelMove(PlaceArgs),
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
    Rebalance(RebalanceArgs),
    /// Restore partitions from one broker's copy, or a backup, after their other copies are lost; records may be lost
    #[command(after_help = "\
Only for partitions that have lost most of their replicas, or whose only replica is damaged. All that can be read of the
copy is kept, and records that it lacks are lost. If the newest backup has more, the backup is used.

Examples:
  flowstone partition recover --all --dry-run                # what is left of each partition without a leader
  flowstone partition recover orders                         # those of one topic, each from its best copy
  flowstone partition recover orders 0 --from 2
  flowstone partition recover orders 0 --from-backup         # no broker has a copy")]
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
}

#[derive(Args, Debug)]
pub(crate) struct TransferArgs {
    #[command(flatten)]
    place: PlaceArgs,
    /// Id of the broker that will lead; without this flag, the most up-to-date of the other replicas becomes the leader
    #[arg(long, value_name = "BROKER")]
    to: Option<i32>,
}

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
            self.error.clone().unwrap_or_else(|| "ok".to_owned()),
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

impl Shown for RebalancePlan {
    fn table(&self, wide: bool) -> String {
        let transfers = output::pairs([("leaderships to move", self.leader_transfers.to_string()), ("bytes to copy", output::bytes(moves::bytes_to_copy(&self.moves)))]);
        format!("{transfers}\n{}", moves::table_with_reasons(&self.moves, wide))
    }

    fn name(&self) -> String {
        self.moves.iter().map(Row::name).collect::<Vec<_>>().join("\n")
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
        PartitionCommand::CancelMove(PlaceArgs { topic, partition }) => {
            let back = admin.cancel_move(&topic, partition).await?;
            say(format_args!("{topic}/{partition} stays where it was, on brokers {}", output::numbers(&back.to)));
            output::print_done(common.output, &List(vec![back]))
        }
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
        PartitionCommand::Rebalance(args) => rebalance(&admin, &args, common.output).await,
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
    let mut listed = Vec::new();
    for name in names {
        let topic = match admin.describe_topic(&name).await {
            Ok(topic) => topic,
            // The topic was deleted after the list was made.
            Err(error) if error.is_not_found() && args.topics.is_empty() => continue,
            Err(error) => return Err(error.into()),
        };
        listed.extend(topic.partitions.into_iter().map(|partition| Listed {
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
        return moves::show_plan(vec![admin.plan_move(topic, partition, &args.to).await?], format);
    }
    let planned = admin.move_partition(topic, partition, &args.to).await.map_err(moves::not_confirmed)?;
    if args.no_wait {
        say(format_args!("{topic}/{partition} is moving; `flowstone partition list --moving` shows the progress"));
    } else {
        moves::wait(admin, Awaited::Moved(std::slice::from_ref(&planned))).await?;
        say(format_args!("{topic}/{partition} is on brokers {}", output::numbers(&planned.to)));
    }
    pins::tell(admin, topic, partition).await;
    output::print_done(format, &List(vec![planned]))
}

async fn rebalance(admin: &Admin, args: &RebalanceArgs, format: Format) -> Outcome {
    let plan = admin.plan_rebalance(args.leaders_only).await?;
    if args.dry_run {
        moves::tell_plan(&plan.moves);
        tell_single_copies(admin).await;
        return output::print(format, &plan);
    }
    if plan.moves.is_empty() && plan.leader_transfers == 0 {
        say(format_args!("replicas and leaders are already balanced"));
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
