//! `flowstone verify keys`: has each replica of a topic compare its key index with its log.

use crate::command_line::args::Common;
use crate::connect::connect;
use crate::failure::{Failure, Outcome};
use crate::output::status::LongWait;
use crate::output::stdio::say;
use crate::output::{self, List, Row, counted};
use crate::values::topics;
use clap::Args;
use flowstone_client::Keys;
use flowstone_client::keys::IndexStatus;
use serde::Serialize;

const EXAMPLES: &str = "\
Examples:
  flowstone verify keys accounts            Check every replica
  flowstone verify keys accounts -p 3       Only those of partition 3";

/// Check that the key index of every replica agrees with its log
///
/// One replica after the other reads its whole log, while the topic stays in use. A broker rebuilds an index in which it
/// finds a fault. The exit code is 0 only if all replicas were checked, and none had a fault.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(super) struct KeysArgs {
    /// Topics with flowstone.key.index=true: names, or regular expressions for whole names such as 'accounts.*'
    #[arg(required = true, value_name = "TOPIC")]
    topics: Vec<String>,

    /// Check only this partition of each topic; may be given several times
    #[arg(short, long = "partition", value_name = "PARTITION", value_parser = clap::value_parser!(i32).range(0..))]
    partitions: Vec<i32>,
}

/// The result for one replica.
#[derive(Serialize)]
struct Checked {
    topic: String,
    partition: i32,
    broker: i32,
    entries: u64,
    misplaced: u64,
    faults: Vec<String>,
    /// Why the replica was not checked.
    error: Option<String>,
}

impl Row for Checked {
    const HEADINGS: &'static [&'static str] = &["TOPIC", "PARTITION", "BROKER", "ENTRIES", "MISPLACED", "RESULT"];
    const NARROW: usize = 6;

    fn cells(&self) -> Vec<String> {
        let result = match &self.error {
            Some(error) => format!("not checked: {error}"),
            None if self.faults.is_empty() => "ok".to_owned(),
            None => self.faults.join("; "),
        };
        let Checked { partition, broker, entries, misplaced, .. } = self;
        let (partition, broker) = (partition.to_string(), broker.to_string());
        vec![self.topic.clone(), partition, broker, entries.to_string(), misplaced.to_string(), result]
    }

    fn name(&self) -> String {
        format!("{}/{}", self.topic, self.partition)
    }
}

pub(super) async fn run(args: &KeysArgs, common: &Common) -> Outcome {
    let client = connect(common).await?;
    let mut replicas = Vec::new();
    for topic in topics::resolve(&client, &args.topics).await? {
        let count = client.partition_count(&topic).await?;
        if let Some(unknown) = args.partitions.iter().find(|partition| **partition >= count) {
            return Err(Failure::no_partition(&topic, *unknown, count));
        }
        let keys = client.keys(&topic);
        let is_wanted =
            |status: &IndexStatus| args.partitions.is_empty() || args.partitions.contains(&status.partition);
        replicas.extend(keys.status().await?.into_iter().filter(is_wanted).map(|status| (keys.clone(), status)));
    }
    let (mut wait, mut rows) = (LongWait::new(), Vec::new());
    for (number, (keys, status)) in (1..).zip(&replicas) {
        let progress = |done: u64, total: u64| {
            let percent = u128::from(done) * 100 / u128::from(total.max(1));
            wait.show(&format!("the check of replica {number} of {}, at {percent}%", replicas.len()));
        };
        rows.push(check(keys, status, progress).await?);
    }
    drop(wait);
    let count = |has: fn(&Checked) -> bool| rows.iter().filter(|row| has(row)).count() as u64;
    let (faulty, unchecked) = (count(|row| !row.faults.is_empty()), count(|row| row.error.is_some()));
    let has_misplaced = count(|row| row.misplaced > 0) > 0;
    output::print(common.output, &List(rows))?;
    if has_misplaced {
        say(format_args!("warning: misplaced records are not in their key's partition, so reads by key miss them"));
    }
    match (faulty, unchecked) {
        (0, 0) => Ok(()),
        (0, _) => {
            let message =
                format!("{} could not be checked; mend the cause, and run this again", counted(unchecked, "replica"));
            Err(Failure::failed(message))
        }
        _ => Err(Failure::failed(format!(
            "the index of {} had faults, and is being rebuilt; check the disks of those brokers",
            counted(faulty, "replica")
        ))),
    }
}

/// Checks one replica. Fails only if the next replica would fail too.
async fn check(keys: &Keys, status: &IndexStatus, progress: impl FnMut(u64, u64) + Send) -> Outcome<Checked> {
    let IndexStatus { partition, broker, misplaced, .. } = *status;
    let topic = keys.topic().to_owned();
    let unchecked = Checked { topic, partition, broker, entries: 0, misplaced, faults: Vec::new(), error: None };
    if !status.is_ready {
        let error = status.problem.clone().unwrap_or_else(|| "its index is being built".to_owned());
        return Ok(Checked { error: Some(error), ..unchecked });
    }
    match keys.verify(partition, broker, progress).await {
        Ok(verified) => Ok(Checked { entries: verified.entries, faults: verified.faults, ..unchecked }),
        Err(error) if error.code() == flowstone_client::ErrorCode::PermissionDenied => Err(error.into()),
        Err(error) => Ok(Checked { error: Some(error.message().to_owned()), ..unchecked }),
    }
}
