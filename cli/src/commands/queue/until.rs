//! Starts the worker of `queue take` and `queue work`, and decides when it ends by itself.

use crate::failure::{Exit, Failure, Outcome};
use crate::output::counted;
use crate::output::stdio::say;
use crate::values::moment;
use clap::Args;
use flowstone_client::{Client, Queue};
use std::time::{Duration, Instant};

#[derive(Args, Debug)]
pub(super) struct Until {
    /// Stop after COUNT records. A record that comes again counts again
    #[arg(short = 'n', long, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,

    /// Stop after this time without work, as in 5s. The command fails if that is because the queue is paused, or a
    /// partition is stalled or cannot be reached
    #[arg(long, value_name = "SPAN", value_parser = moment::parse_span)]
    idle: Option<Duration>,
}

impl Until {
    /// Returns the settings of a worker that takes no more records than `-n` allows. Its name leads to this process.
    pub(super) fn queue(&self, client: &Client, name: &str, jobs_max: usize) -> Queue {
        let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
        let queue = client.queue(name).jobs_max(jobs_max).worker_name(format!("{host}-{}", std::process::id()));
        self.count.into_iter().fold(queue, Queue::jobs_total)
    }

    /// Returns whether the command has an end other than a signal.
    pub(super) fn has_end(&self) -> bool {
        self.count.is_some() || self.idle.is_some()
    }

    /// Waits until the time of `--idle` has passed after `since`. Never returns without that flag.
    pub(super) async fn idle(&self, since: Instant) {
        match self.idle {
            Some(idle) => tokio::time::sleep_until((since + idle).into()).await,
            None => std::future::pending().await,
        }
    }
}

/// Fails if a worker was idle because the queue cannot deliver. Otherwise says how many records are left.
pub(super) async fn explain_idleness(client: &Client, name: &str) -> Outcome {
    const DOUBT: &str = "no record came, but the queue may have some";
    let described =
        client.admin().describe_queue(name, 0).await.map_err(|error| Failure::from(error).context(DOUBT))?;
    let keeps_failed = described.queue.dead_letter_topic.is_none();
    for partition in &described.partitions {
        let (exit, why) = match &partition.progress {
            // All that is left has failed, or waits. The note below tells of it.
            Some(it) if keeps_failed && it.open.dying > 0 && it.lag == it.open.total() && it.open.available == 0 => {
                continue;
            }
            Some(progress) => (Exit::Failed, &progress.stall),
            None => (Exit::Unreachable, &partition.error),
        };
        if let Some(why) = why {
            return Err(Failure::new(exit, format!("{DOUBT}: {}/{}: {why}", partition.topic, partition.partition)));
        }
    }
    if described.queue.is_paused && described.figures.known_lag > 0 {
        return Err(Failure::failed(format!(
            "no record came, because queue {name} is paused; `flowstone queue resume` ends that"
        )));
    }
    if let lag @ 1.. = described.figures.known_lag {
        let records = counted(lag, "unfinished record");
        say(format_args!(
            "note: queue {name} still has {records}; `flowstone queue describe --open` shows their state"
        ));
    }
    Ok(())
}
