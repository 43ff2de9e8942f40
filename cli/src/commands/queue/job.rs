//! `flowstone queue drop`, `reject` and `run-now`: change one unfinished job.

use super::view::warn_of_topics;
use crate::command_line::args::Common;
use crate::connect::connect;
use crate::failure::{Exit, Failure, Outcome};
use crate::output::stdio::{confirm, say, would_ask};
use crate::output::{self, Shown};
use clap::Args;
use flowstone_client::admin::{ChangeJob, ChangedJob, OpenJobState, QueueDefinition, QueueDescription};
use flowstone_client::{Client, Isolation, StartAt, StopAt};
use flowstone_notation::preview;
use std::time::Duration;

/// Longest wait for the record of a preview.
const PREVIEW_MAX: Duration = Duration::from_secs(3);

const EXAMPLES: &str = "\
Examples:
  flowstone queue describe mail --open                   Find the job's partition and offset
  flowstone queue drop mail -p 0 --offset 17
  flowstone queue reject mail -p 0 --offset 17 --reason 'wrong address'
  flowstone queue run-now mail -p 0 --offset 17

The exit code is 3 if the job is finished already.";

/// Finish one job without running it, and without a dead letter. A worker that has it loses its lock
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct DropArgs {
    #[command(flatten)]
    job: JobFlags,
    /// Only show the key and the value at this offset
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation; it is only asked on a terminal
    #[arg(short, long)]
    yes: bool,
}

/// Make one job a dead letter. A worker that has it loses its lock
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct RejectArgs {
    #[command(flatten)]
    job: JobFlags,
    /// The reason in the dead letter
    #[arg(long, value_name = "TEXT", default_value = "rejected by an operator")]
    reason: String,
}

/// End the delay or the back-off of one job, or retry a failed one that has no dead-letter topic
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct RunNowArgs {
    #[command(flatten)]
    job: JobFlags,
}

#[derive(Args, Debug)]
struct JobFlags {
    /// Name of the queue
    queue: String,
    /// Topic of the job; needed if the queue has several
    #[arg(long)]
    topic: Option<String>,
    /// Partition of the job; needed if the topic has several
    #[arg(short, long, value_parser = clap::value_parser!(i32).range(0..))]
    partition: Option<i32>,
    /// Offset of the job
    #[arg(long, value_parser = clap::value_parser!(i64).range(0..))]
    offset: i64,
}

/// A job, and the connection to its cluster.
struct Located {
    client: Client,
    queue: QueueDefinition,
    topic: String,
    partition: i32,
    offset: i64,
}

pub(super) async fn drop(args: &DropArgs, common: &Common) -> Outcome {
    let job = args.job.locate(common).await?;
    if args.dry_run || would_ask(args.yes) {
        say(format_args!("{}", job.preview().await));
    }
    if args.dry_run {
        say(format_args!("dry run: this job would be dropped, if it is unfinished"));
        return Ok(());
    }
    confirm(
        &format!("Drop this job from queue {}? Unlike `queue reject`, that cannot be undone.", args.job.queue),
        args.yes,
    )?;
    job.change(ChangeJob::drop(&job.queue.name, job.partition, job.offset), "is dropped", common).await
}

pub(super) async fn reject(args: &RejectArgs, common: &Common) -> Outcome {
    let job = args.job.locate(common).await?;
    let change = ChangeJob::reject(&job.queue.name, job.partition, job.offset, &args.reason);
    job.change(change, "becomes a dead letter", common).await
}

pub(super) async fn run_now(args: &RunNowArgs, common: &Common) -> Outcome {
    let job = args.job.locate(common).await?;
    warn_of_topics(&job.queue);
    job.change(ChangeJob::run_now(&job.queue.name, job.partition, job.offset), "is due now", common).await
}

impl JobFlags {
    /// Fails unless the flags leave exactly one partition, since each partition has the offset.
    async fn locate(&self, common: &Common) -> Outcome<Located> {
        let client = connect(common).await?;
        let QueueDescription { queue, partitions, .. } = client.admin().describe_queue(&self.queue, 0).await?;
        let topic = match (&self.topic, &queue.topics[..]) {
            (Some(topic), _) => topic.clone(),
            (None, [only]) if queue.hidden_topics == 0 => only.name.clone(),
            (None, _) => return Err(Failure::usage("the job's topic is not clear; name it with --topic")),
        };
        if self.partition.is_none() && partitions.iter().any(|it| it.partition > 0 && it.topic == topic) {
            return Err(Failure::usage("the topic has several partitions; name that of the job with -p"));
        }
        Ok(Located { client, queue, topic, partition: self.partition.unwrap_or(0), offset: self.offset })
    }
}

impl Located {
    fn place(&self) -> String {
        format!("{}/{} at offset {}", self.topic, self.partition, self.offset)
    }

    /// Returns a line with the job's key and value. A job that cannot be read can still be dropped.
    async fn preview(&self) -> String {
        let consumer =
            self.client.consumer().partition(self.topic.as_str(), self.partition).isolation(Isolation::ReadUncommitted);
        let consumer = consumer.start_at(StartAt::Offset(self.offset)).stop_at(StopAt::End);
        let read = async { consumer.build().await?.next_record().await.transpose() };
        match tokio::time::timeout(PREVIEW_MAX, read).await {
            Ok(Ok(Some(record))) if record.offset == self.offset => preview::line(&record),
            Ok(Ok(_)) => format!("{} has no record", self.place()),
            Ok(Err(error)) => format!("{} cannot be read: {error}", self.place()),
            Err(_) => format!("{} cannot be read now", self.place()),
        }
    }

    async fn change(&self, change: ChangeJob, done: &str, common: &Common) -> Outcome {
        let (place, changed) = (self.place(), self.client.admin().change_job(change.topic(&self.topic)).await?);
        let Some(before) = changed.before else {
            let name = &self.queue.name;
            let message =
                format!("{place} is no unfinished job of queue {name}; `flowstone queue describe --open` lists jobs");
            return Err(Failure::new(Exit::NotFound, message));
        };
        say(format_args!("{place} {done}; it was {}", before.as_str()));
        output::print_done(common.output, &changed)
    }
}

impl Shown for ChangedJob {
    fn table(&self, _wide: bool) -> String {
        output::pairs([
            ("partition", format!("{}/{}", self.topic, self.partition)),
            ("offset", self.name()),
            ("state before", self.before.map_or("-", OpenJobState::as_str).to_owned()),
        ])
    }

    fn name(&self) -> String {
        self.offset.to_string()
    }
}
