//! `flowstone queue drop`, `reject` and `run-now`: change one unfinished job.

use crate::command_line::args::Common;
use crate::connect::connect;
use crate::failure::{Exit, Failure, Outcome};
use crate::output::stdio::{confirm, say};
use crate::output::{self, Shown};
use clap::Args;
use flowstone_client::Admin;
use flowstone_client::admin::{ChangeJob, ChangedJob, OpenJobState};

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

/// End the delay or the back-off of one job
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

pub(super) async fn drop(DropArgs { job, yes }: &DropArgs, common: &Common) -> Outcome {
    let (admin, partition) = job.locate(common).await?;
    confirm(
        &format!("Drop the job at offset {} of partition {partition} from queue {}?", job.offset, job.queue),
        *yes,
    )?;
    job.change(&admin, ChangeJob::drop(&job.queue, partition, job.offset), "is dropped", common).await
}

pub(super) async fn reject(RejectArgs { job, reason }: &RejectArgs, common: &Common) -> Outcome {
    let (admin, partition) = job.locate(common).await?;
    let change = ChangeJob::reject(&job.queue, partition, job.offset, reason);
    job.change(&admin, change, "becomes a dead letter", common).await
}

pub(super) async fn run_now(RunNowArgs { job }: &RunNowArgs, common: &Common) -> Outcome {
    let (admin, partition) = job.locate(common).await?;
    job.change(&admin, ChangeJob::run_now(&job.queue, partition, job.offset), "is due now", common).await
}

impl JobFlags {
    /// Connects, and returns the job's partition. Without `-p` there must be no choice: each partition has the offset.
    async fn locate(&self, common: &Common) -> Outcome<(Admin, i32)> {
        let admin = connect(common).await?.admin();
        if self.partition.is_none() {
            let partitions = admin.describe_queue(&self.queue, 0).await?.partitions;
            if partitions
                .iter()
                .any(|it| it.partition > 0 && self.topic.as_ref().is_none_or(|topic| *topic == it.topic))
            {
                return Err(Failure::usage("the topic has several partitions; name that of the job with -p"));
            }
        }
        Ok((admin, self.partition.unwrap_or(0)))
    }

    async fn change(&self, admin: &Admin, change: ChangeJob, done: &str, common: &Common) -> Outcome {
        let changed = admin.change_job(self.topic.iter().fold(change, ChangeJob::topic)).await?;
        let place = format!("{}/{} at offset {}", changed.topic, changed.partition, changed.offset);
        let Some(before) = changed.before else {
            let message = format!(
                "{place} is no unfinished job of queue {}; `flowstone queue describe --open` lists jobs",
                self.queue
            );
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
