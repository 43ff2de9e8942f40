//! `flowstone queue create` and `alter`: define a queue, and create its dead-letter topic.

use super::losses::unfinished;
use super::settings::{COPIES_RECORDS, DEAD_LETTERS, SettingFlags};
use super::view::{drops_failed, warn_of_topics};
use crate::command_line::args::Common;
use crate::connect::connect;
use crate::failure::{Failure, Outcome};
use crate::output::stdio::{confirm, say};
use crate::output::{self, shell};
use clap::Args;
use flowstone_client::admin::QueueDefinition;
use flowstone_client::{AlterQueue, Client, ConfigSource, ErrorCode, NewQueue, NewTopic};

/// Create a queue that delivers the records of topics to workers
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  flowstone queue create mail --topic jobs --dead-letters jobs.dead
  flowstone queue create mail --topic jobs --order key --lock 1m --attempts 10 --backoff 5s
  flowstone queue create mail --topic jobs --from end    Leave out the records that exist")]
pub(crate) struct CreateArgs {
    /// Name of the queue. A consumer group cannot have the same name
    name: String,
    /// Topic whose records the queue delivers; may be given several times
    #[arg(long = "topic", value_name = "TOPIC", required = true)]
    topics: Vec<String>,
    #[command(flatten)]
    settings: SettingFlags,
    /// Succeed, and change nothing, if the queue exists
    #[arg(long)]
    if_not_exists: bool,
    /// Only check whether the queue could be created
    #[arg(long)]
    dry_run: bool,
}

/// Change the settings or the topics of a queue. Its workers keep running
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  flowstone queue alter mail --attempts 10 --dead-letters jobs.dead
  flowstone queue alter mail --add-topic jobs.urgent
  flowstone queue alter mail --unset errors.deadletterqueue.topic.name")]
pub(crate) struct AlterArgs {
    /// Name of the queue
    queue: String,
    #[command(flatten)]
    settings: SettingFlags,
    /// Give this setting its default, which is Kafka's; may be given several times
    #[arg(long, value_name = "KEY")]
    unset: Vec<String>,
    /// Deliver the records of this topic too; may be given several times
    #[arg(long = "add-topic", value_name = "TOPIC")]
    topics: Vec<String>,
    /// Stop delivering this topic, and forget which of its records are finished; may be given several times
    #[arg(long = "remove-topic", value_name = "TOPIC")]
    removed_topics: Vec<String>,
    /// Remove a topic although the queue has workers; they lose the records that they have of it
    #[arg(long, requires = "removed_topics")]
    force: bool,
    /// Only check the change
    #[arg(long)]
    dry_run: bool,
    /// Do not ask before a topic is removed. Without a terminal nothing is asked
    #[arg(short, long)]
    yes: bool,
}

pub(super) async fn create(args: &CreateArgs, common: &Common) -> Outcome {
    let (name, settings) = (&args.name, args.settings.pairs()?);
    let client = connect(common).await?;
    let admin = client.admin();
    let request = |without: Option<&str>| {
        let queue = args.topics.iter().fold(NewQueue::new(name), NewQueue::topic);
        let settings = settings.iter().filter(|(key, _)| Some(key.as_str()) != without);
        settings.fold(queue, |queue, (key, value)| queue.config(key, value))
    };
    // The queue is checked first, so that a refusal leaves no new topic behind.
    let missing = missing_topic(&client, &args.settings).await?;
    let is_check = args.dry_run || missing.is_some();
    let mut created = admin.create_queue(request(missing.map(|_| DEAD_LETTERS)).validate_only(is_check)).await;
    if let (Some(topic), Ok(checked)) = (missing, &mut created) {
        create_dead_letter_topic(&client, topic, args.dry_run).await?;
        match args.dry_run {
            true => name_dead_letter_topic(checked, topic),
            false => created = admin.create_queue(request(None)).await,
        }
    }
    let queue = match created {
        Err(error) if args.if_not_exists && error.code() == ErrorCode::QueueAlreadyExists => {
            let present = admin.describe_queue(name, 0).await?;
            say(format_args!("queue {name} exists, and was not changed"));
            return output::print_done(common.output, &present.queue);
        }
        created => created?,
    };
    say(format_args!("queue {name} {}", if args.dry_run { "would be created" } else { "created" }));
    warn_of_losses(&queue);
    tell_of_failed_jobs(&queue, common);
    output::print_done(common.output, &queue)
}

pub(super) async fn alter(args: &AlterArgs, common: &Common) -> Outcome {
    let (name, mut settings) = (&args.queue, args.settings.pairs()?);
    if settings.is_empty() && args.unset.is_empty() && args.topics.is_empty() && args.removed_topics.is_empty() {
        return Err(Failure::usage("nothing to change; `flowstone queue alter --help` lists the flags"));
    }
    let client = connect(common).await?;
    let admin = client.admin();
    if args.settings.dead_letters().is_some()
        && !args.unset.iter().chain(settings.iter().map(|(key, _)| key)).any(|key| key == COPIES_RECORDS)
    {
        // The flag promises copies, which a queue of Kafka's clients does not make by default.
        let check = AlterQueue::new(name).unset(DEAD_LETTERS).validate_only(true);
        let present = admin.alter_queue(args.removed_topics.iter().fold(check, AlterQueue::remove_topic)).await?;
        if !present.configs.iter().any(|it| it.key == COPIES_RECORDS && it.source == ConfigSource::Topic) {
            settings.push((COPIES_RECORDS.to_owned(), "true".to_owned()));
        }
    }
    let request = |without: Option<&str>| {
        let change = args.topics.iter().fold(AlterQueue::new(name), AlterQueue::add_topic);
        let change = args.removed_topics.iter().fold(change, AlterQueue::remove_topic);
        let change = args.unset.iter().fold(change, AlterQueue::unset);
        let settings = settings.iter().filter(|(key, _)| Some(key.as_str()) != without);
        settings.fold(change, |change, (key, value)| change.set(key, value))
    };
    let missing = missing_topic(&client, &args.settings).await?;
    let mut queue = admin.alter_queue(request(missing.map(|_| DEAD_LETTERS)).validate_only(true)).await?;
    if !args.removed_topics.is_empty() {
        check_removal(&client, args).await?;
    }
    if !args.dry_run && !args.removed_topics.is_empty() {
        let topics = args.removed_topics.join(", ");
        confirm(&format!("Let queue {name} forget which records of {topics} are finished?"), args.yes)?;
    }
    if let Some(topic) = missing {
        create_dead_letter_topic(&client, topic, args.dry_run).await?;
        name_dead_letter_topic(&mut queue, topic);
    }
    if !args.dry_run {
        queue = admin.alter_queue(request(None)).await?;
    }
    say(format_args!("queue {name} {}", if args.dry_run { "would be changed" } else { "changed" }));
    warn_of_topics(&queue);
    warn_of_losses(&queue);
    if args.unset.iter().chain(settings.iter().map(|(key, _)| key)).any(|key| key == DEAD_LETTERS) {
        tell_of_failed_jobs(&queue, common);
    }
    output::print_done(common.output, &queue)
}

/// Prints what the queue forgets with the topics of `--remove-topic`, so that `queue seek` can restore its position.
/// Fails if the queue has workers, unless `--force` is given.
async fn check_removal(client: &Client, args: &AlterArgs) -> Outcome {
    let (name, described) = (&args.queue, client.admin().describe_queue(&args.queue, 0).await?);
    for partition in described.partitions.iter().filter(|it| args.removed_topics.contains(&it.topic)) {
        let at =
            partition.progress.as_ref().map_or_else(|| "unknown".to_owned(), |it| it.lowest_unfinished.to_string());
        let (topic, number, records) = (&partition.topic, partition.partition, unfinished([partition].into_iter()));
        say(format_args!("to forget: {topic}/{number} with {records}; lowest unfinished offset: {at}"));
    }
    if described.figures.workers > 0 && !args.force {
        return Err(Failure::failed(format!("queue {name} has workers; stop them first, or use --force")));
    }
    Ok(())
}

/// Returns the topic of `--dead-letters` if it does not exist.
async fn missing_topic<'a>(client: &Client, flags: &'a SettingFlags) -> Outcome<Option<&'a str>> {
    let Some(topic) = flags.dead_letters() else { return Ok(None) };
    match client.partition_count(topic).await {
        Ok(_) => Ok(None),
        Err(error) if error.code() == ErrorCode::UnknownTopic => Ok(Some(topic)),
        Err(error) => Err(Failure::from(error).context("--dead-letters")),
    }
}

async fn create_dead_letter_topic(client: &Client, name: &str, dry_run: bool) -> Outcome {
    match client.admin().create_topic(NewTopic::new(name).partitions(1).validate_only(dry_run)).await {
        Err(error) if error.code() == ErrorCode::TopicAlreadyExists => return Ok(()),
        created => created.map_err(|error| Failure::from(error).context("cannot create the dead-letter topic"))?,
    };
    say(format_args!("topic {name} {} for the dead letters", if dry_run { "would be created" } else { "created" }));
    Ok(())
}

/// Completes the result of a check that had to leave out the dead-letter topic.
fn name_dead_letter_topic(queue: &mut QueueDefinition, topic: &str) {
    queue.dead_letter_topic = Some(topic.to_owned());
    for config in queue.configs.iter_mut().filter(|config| config.key == DEAD_LETTERS) {
        (config.value, config.source) = (topic.to_owned(), ConfigSource::Topic);
    }
}

fn warn_of_losses(queue: &QueueDefinition) {
    queue.warnings.iter().for_each(|warning| say(format_args!("warning: {warning}")));
}

fn tell_of_failed_jobs(queue: &QueueDefinition, common: &Common) {
    if queue.dead_letter_topic.is_none() {
        let (kind, fate) = if drops_failed(queue) { ("warning", "are dropped") } else { ("note", "stay in the queue") };
        say(format_args!(
            "{kind}: records that are rejected or use up their attempts {fate}; to make them dead letters, run \
             `flowstone queue alter {} --dead-letters TOPIC{}`",
            shell::quoted(&queue.name),
            common.typed_flags()
        ));
    }
}
