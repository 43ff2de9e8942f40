//! `flowstone topic`: creates, shows, changes and deletes topics.

mod alter;
pub(crate) mod change;
mod clients;
mod deleted;
mod describe;
mod freeze;
mod lost;
mod remove;
mod replicas;
mod resend;
pub(crate) mod retention;
mod validation;
mod view;

use crate::command_line::args::{Common, key_value};
use crate::commands::archive::restore;
use crate::connect::connect;
use crate::failure::{Exit, Failure, Outcome};
use crate::output::stdio::say;
use crate::output::{self, Format, List, OneOrMore};
use crate::values::moment;
use crate::values::position::From;
use crate::values::topics::{self, Topics};
use clap::{Args, Subcommand};
use flowstone_client::{Admin, ErrorCode, NewTopic};
use std::time::Duration;

const EXAMPLES: &str = "\
Examples:
  flowstone topic create orders -p 3
  flowstone topic list 'orders.*'
  flowstone topic describe orders
  flowstone topic alter orders -c retention.ms=7d
  flowstone topic delete orders bills
  flowstone topic undelete orders

A name with one of * + ? [ ] ( ) { } | is a regular expression for whole names; quote it.";

const CREATE_EXAMPLES: &str = "\
Examples:
  flowstone topic create orders
  flowstone topic create orders bills -p 12 -r 3
  flowstone topic create sessions -c cleanup.policy=compact -c segment.ms=1h

`flowstone topic describe NAME` lists the configuration's keys with their values.";

const LIST_EXAMPLES: &str = "\
Examples:
  flowstone topic list
  flowstone topic list 'orders.*' 'eu-(bills|users)'
  flowstone topic list -o name
  flowstone topic list --deleted
  flowstone topic list --unused 30d";

const DESCRIBE_EXAMPLES: &str = "\
Examples:
  flowstone topic describe orders
  flowstone topic describe orders bills -o wide
  flowstone topic describe 'orders.*' -o json";

const ALTER_EXAMPLES: &str = "\
Examples:
  flowstone topic alter orders -c retention.ms=7d -c retention.bytes=10GiB
  flowstone topic alter orders --unset retention.ms
  flowstone topic alter orders -p 24
  flowstone topic alter orders -c retention.ms=1d --dry-run    # how many records would be lost
  flowstone topic alter orders -r 3 --dry-run                  # which brokers would get replicas

With -r, the output is the list of moves.";

const DELETE_EXAMPLES: &str = "\
Examples:
  flowstone topic delete orders
  flowstone topic delete orders bills --yes
  flowstone topic delete 'test-.*' --dry-run
  flowstone topic delete scratch --now

For the time of the cluster's setting undelete.window, `flowstone topic undelete NAME` brings a topic back.";

const TRIM_EXAMPLES: &str = "\
Examples:
  flowstone topic trim orders 0 1500        offset 1500 of partition 0 is the first that stays
  flowstone topic trim orders all end       remove all records
  flowstone topic trim orders all @-7d      remove the records that are older than seven days
  flowstone topic trim orders 0,1 end --dry-run";

/// Create, list, change and delete topics
#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub(crate) enum TopicCommand {
    /// Create topics
    Create(CreateArgs),
    /// List the topics
    List(ListArgs),
    /// Show topics with their partitions and configuration
    Describe(DescribeArgs),
    /// Show who has written and read a topic lately
    Clients(clients::ClientsArgs),
    /// Change the configuration of topics, their number of replicas, or give them more partitions
    Alter(AlterArgs),
    /// Delete topics with all their records
    Delete(DeleteArgs),
    /// Bring a deleted topic back, while the cluster still keeps it
    Undelete(deleted::UndeleteArgs),
    /// Remove the files of deleted topics now, so that they cannot come back
    Purge(deleted::PurgeArgs),
    /// Remove the oldest records of partitions
    Trim(TrimArgs),
    /// Send records of a topic again, such as dead letters to the topic that they came from
    Resend(Box<resend::ResendArgs>),
    /// Make topics read-only, as before their mirrors are promoted
    #[command(after_help = freeze::FREEZE_EXAMPLES)]
    Freeze(freeze::FreezeArgs),
    /// Make frozen topics writable again
    #[command(after_help = freeze::UNFREEZE_EXAMPLES)]
    Unfreeze(freeze::FreezeArgs),
    /// Bring a topic back from a backup, under its own name or another
    Restore(restore::TopicArgs),
    /// Accept that records are lost, so that missing keys count as absent again
    AcknowledgeLoss(lost::AcknowledgeArgs),
}

#[derive(Args, Debug)]
#[command(after_help = CREATE_EXAMPLES)]
pub(crate) struct CreateArgs {
    /// Names of the topics: letters, digits, `.`, `_` and `-`
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
    /// Partitions of each topic [default: 1, or the cluster's num.partitions]
    #[arg(short, long, value_name = "PARTITIONS", value_parser = clap::value_parser!(i32).range(1..))]
    partitions: Option<i32>,
    /// Replicas of each partition [default: the cluster's default.replication.factor, or up to 3]
    #[arg(short, long, alias = "replication-factor", value_name = "REPLICAS",
          value_parser = clap::value_parser!(i32).range(1..))]
    replicas: Option<i32>,
    /// Set a key of the configuration, as in retention.ms=7d
    #[arg(short, long = "config", value_name = "KEY=VALUE", value_parser = key_value)]
    config: Vec<(String, String)>,
    /// If a topic already exists, leave it unchanged instead of failing
    #[arg(long)]
    if_not_exists: bool,
    /// Only check whether the topics could be created
    #[arg(long)]
    dry_run: bool,
}

#[derive(Args, Debug)]
#[command(after_help = LIST_EXAMPLES)]
pub(crate) struct ListArgs {
    /// Only these topics: names, or patterns such as 'orders.*'
    #[arg(value_name = "TOPIC")]
    names: Vec<String>,
    /// List the cluster's own topics too
    #[arg(long)]
    internal: bool,
    /// List the deleted topics that can still come back, instead of the living ones
    #[arg(long, conflicts_with = "internal")]
    deleted: bool,
    /// List the topics that nobody has used for this time, and those for which that is not known
    #[arg(long, value_name = "TIME", conflicts_with_all = ["internal", "deleted"],
          value_parser = moment::parse_span_with_unit)]
    unused: Option<Duration>,
}

#[derive(Args, Debug)]
#[command(after_help = DESCRIBE_EXAMPLES)]
pub(crate) struct DescribeArgs {
    /// Names of topics, or patterns such as 'orders.*'
    #[arg(required = true, value_name = "TOPIC")]
    names: Vec<String>,
}

#[derive(Args, Debug)]
#[command(after_help = ALTER_EXAMPLES)]
pub(crate) struct AlterArgs {
    /// Names of topics, or patterns such as 'orders.*'
    #[arg(required = true, value_name = "TOPIC")]
    names: Vec<String>,
    /// Number of partitions from now on; it can only grow
    #[arg(short, long, value_name = "TOTAL", value_parser = clap::value_parser!(i32).range(1..))]
    partitions: Option<i32>,
    /// Replicas of each partition from now on; waits until new replicas have caught up
    #[arg(short, long, alias = "replication-factor", value_name = "REPLICAS",
          value_parser = clap::value_parser!(i32).range(1..))]
    replicas: Option<i32>,
    /// Set a key of the configuration, as in retention.ms=7d
    #[arg(short, long = "config", aliases = ["set", "add-config"], value_name = "KEY=VALUE", value_parser = key_value)]
    config: Vec<(String, String)>,
    /// Reset a key of the configuration to its default
    #[arg(long, alias = "delete-config", value_name = "KEY")]
    unset: Vec<String>,
    /// Only check the change, and show what would move and how many records would be lost
    #[arg(long)]
    dry_run: bool,
    /// Do not ask before records are deleted or replicas dropped; a script needs this flag for a change that deletes records
    #[arg(short, long)]
    yes: bool,
    /// Return once the moves have begun
    #[arg(long, requires = "replicas")]
    no_wait: bool,
}

#[derive(Args, Debug)]
#[command(after_help = DELETE_EXAMPLES)]
pub(crate) struct DeleteArgs {
    /// Names of topics, or patterns such as 'test-.*'
    #[arg(required = true, value_name = "TOPIC")]
    names: Vec<String>,
    /// Ignore topics that do not exist
    #[arg(long)]
    if_exists: bool,
    /// Remove the files at once, so that the deletion cannot be undone
    #[arg(long)]
    now: bool,
    /// Do not ask for confirmation; it is only asked on a terminal
    #[arg(short, long)]
    yes: bool,
    /// Only show what would be deleted
    #[arg(long)]
    dry_run: bool,
}

#[derive(Args, Debug)]
#[command(after_help = TRIM_EXAMPLES)]
pub(crate) struct TrimArgs {
    /// Name of the topic
    #[arg(value_name = "TOPIC")]
    name: String,
    /// The partition; several as in 0,1,2, or `all`
    #[arg(value_parser = remove::partitions)]
    partition: remove::Partitions,
    /// The first offset that stays, `end` to remove all records, or @TIME to remove records older than TIME
    #[arg(value_parser = remove::trim_to)]
    offset: From,
    /// Do not ask for confirmation; it is only asked on a terminal
    #[arg(short, long)]
    yes: bool,
    /// Only show what would be removed
    #[arg(long)]
    dry_run: bool,
}

pub(crate) async fn run(command: TopicCommand, common: &Common) -> Outcome {
    if let TopicCommand::Alter(args) = &command
        && args.partitions.is_none()
        && args.replicas.is_none()
        && args.config.is_empty()
        && args.unset.is_empty()
    {
        return Err(Failure::usage("nothing to change; use -p TOTAL, -r REPLICAS, -c KEY=VALUE or --unset KEY"));
    }
    let client = connect(common).await?;
    match command {
        TopicCommand::Create(args) => create(&client.admin(), &args, common.output).await,
        TopicCommand::List(args) if args.deleted => deleted::list(&client.admin(), &args.names, common).await,
        TopicCommand::List(ListArgs { names, unused: Some(window), .. }) => {
            clients::list_unused(&client.admin(), &names, window, common.output).await
        }
        TopicCommand::List(args) => list(&client.admin(), &args, common.output).await,
        TopicCommand::Describe(args) => {
            let mut described = Vec::new();
            for name in topics::resolve(&client, &args.names).await? {
                described.push(describe::describe(&client, &name).await?);
            }
            output::print(common.output, &as_asked(&args.names, described))
        }
        TopicCommand::Clients(args) => clients::list(&client.admin(), &args, common.output).await,
        TopicCommand::Alter(args) => alter::run(&client, &args, common.output).await,
        TopicCommand::Delete(args) => remove::delete(&client, &args, common).await,
        TopicCommand::Undelete(args) => deleted::undelete(&client.admin(), &args, common).await,
        TopicCommand::Purge(args) => deleted::purge(&client.admin(), &args, common).await,
        TopicCommand::Trim(args) => remove::trim(&client, &args, common.output).await,
        TopicCommand::Resend(args) => resend::run(&client, *args, common).await,
        TopicCommand::Freeze(args) => freeze::run(&client, &args, true, common.output).await,
        TopicCommand::Unfreeze(args) => freeze::run(&client, &args, false, common.output).await,
        TopicCommand::AcknowledgeLoss(args) => lost::acknowledge(&client.admin(), &args, common.output).await,
        TopicCommand::Restore(args) => restore::topic(&client, args, common.output).await,
    }
}

/// Shapes the output to match the arguments: one object if `names` is a single topic name, and otherwise a list, even
/// if only one topic matched.
fn as_asked<T: output::Shown>(names: &[String], mut topics: Vec<T>) -> OneOrMore<T> {
    let is_name = matches!(names, [name] if topics.iter().any(|topic| topic.name() == *name));
    if is_name && topics.len() == 1 { OneOrMore::One(topics.remove(0)) } else { OneOrMore::More(topics) }
}

async fn list(admin: &Admin, args: &ListArgs, format: Format) -> Outcome {
    let wanted = Topics::parse(&args.names)?;
    let is_internal = args.internal || wanted.names().iter().any(|name| name.starts_with("__"));
    let mut topics = if is_internal { admin.list_all_topics().await? } else { admin.list_topics().await? };
    if let Some(missing) = wanted.names().iter().find(|name| topics.iter().all(|topic| topic.name != **name)) {
        return Err(Failure::new(Exit::NotFound, format!("there is no topic {missing}")));
    }
    if !args.names.is_empty() {
        topics.retain(|topic| {
            wanted.names().contains(&topic.name) || wanted.is_matched(&topic.name) && (args.internal || !topic.internal)
        });
    }
    output::print(format, &List(topics))
}

async fn create(admin: &Admin, args: &CreateArgs, format: Format) -> Outcome {
    let topic = |name: &String, validate_only: bool| {
        let mut topic = NewTopic::new(name).validate_only(validate_only);
        if let Some(partitions) = args.partitions {
            topic = topic.partitions(partitions);
        }
        if let Some(replicas) = args.replicas {
            topic = topic.replicas(replicas);
        }
        args.config.iter().fold(topic, |topic, (key, value)| topic.config(key, value))
    };
    let exists = |error: &flowstone_client::Error| args.if_not_exists && error.code() == ErrorCode::TopicAlreadyExists;
    if args.names.len() > 1 {
        // Check all topics first, so that all or none are created, as far as that can be checked.
        for name in &args.names {
            match admin.create_topic(topic(name, true)).await {
                Err(error) if !exists(&error) => return Err(error.into()),
                _ => {}
            }
        }
    }
    let mut created = Vec::new();
    for name in &args.names {
        match admin.create_topic(topic(name, args.dry_run)).await {
            Err(error) if exists(&error) => {
                say(format_args!("topic {name} exists"));
                created.push(admin.describe_topic(name).await?);
            }
            answer => {
                let new = answer?;
                // The other formats print the topic itself.
                if format == Format::Table {
                    let verb = if args.dry_run { "would be created" } else { "created" };
                    say(format_args!("topic {name} {verb}, partitions: {}", new.partitions.len()));
                }
                warn_of_few_replicas(admin, name, new.replication_factor);
                retention::warn_of_small_local_limit(&new);
                validation::warn_of_unchecked_formats(&new);
                describe::warn_of_unused_parcels(&new);
                created.push(new);
            }
        }
    }
    output::print_done(format, &as_asked(&args.names, created))
}

/// Prints a warning if `replicas` is 2, or 1 although the cluster has brokers for 3.
pub(crate) fn warn_of_few_replicas(admin: &Admin, name: &str, replicas: i32) {
    if replicas == 1 && admin.known_brokers() >= 3 {
        say(format_args!(
            "warning: topic {name} has 1 replica: a partition stops while its broker is down or restarts, and loses \
             its records with that broker's disk; use 3 replicas"
        ));
    } else if replicas == 2 {
        say(format_args!(
            "warning: topic {name} has 2 replicas, and a majority of 2 is both: it stops while either broker is down \
             or restarts; use 3 replicas"
        ));
    }
}
