//! `flowstone partition recover`: lets partitions continue with what is left of them.

use crate::failure::{Failure, Outcome};
use crate::output::stdio::{confirm, say, waiting_for};
use crate::output::{self, Format, List, Row, Shown};
use crate::values::moment;
use clap::{ArgGroup, Args};
use flowstone_client::{Admin, RecoveredPartition, RecoveryOutcome};
use futures::StreamExt;
use futures::future::{BoxFuture, FutureExt};
use futures::stream::FuturesUnordered;
use serde::Serialize;

/// Name of the topic with the cluster's metadata.
const METADATA_TOPIC: &str = "__cluster_metadata";
/// Name of the topic with the groups' offsets.
const GROUPS_TOPIC: &str = "__consumer_offsets";
/// Maximum number of partitions that are recovered at once.
const AT_ONCE: usize = 16;

#[derive(Args, Debug)]
#[command(group(ArgGroup::new("source").args(["from", "from_backup", "empty"]).requires("partition")))]
pub(crate) struct RecoverArgs {
    /// Name of the topic
    #[arg(required_unless_present = "all")]
    topic: Option<String>,
    /// Number of the partition, starting at 0; without it, each of the topic's partitions that needs it
    #[arg(requires = "source", value_parser = clap::value_parser!(i32).range(0..))]
    partition: Option<i32>,
    /// Id of the broker whose copy the partition continues with
    #[arg(long, value_name = "BROKER", value_parser = clap::value_parser!(i32).range(0..))]
    from: Option<i32>,
    /// Continue with the partition's newest backup, because no broker has a copy
    #[arg(long)]
    from_backup: bool,
    /// Continue with an empty log, because all copies are gone for good and there is no backup
    #[arg(long)]
    empty: bool,
    /// Give new records this offset or a later one, even if the groups or the archive cannot be asked for theirs
    #[arg(long, value_name = "OFFSET", requires = "source", conflicts_with = "all",
          value_parser = clap::value_parser!(i64).range(0..))]
    min_offset: Option<i64>,
    /// Recover every partition without a leader or with damaged records, each from its best copy or from a backup
    ///
    /// If the cluster has no controller, recover partition 0 of __cluster_metadata first.
    #[arg(long, conflicts_with_all = ["topic", "partition", "from", "from_backup", "empty"])]
    all: bool,
    /// Change nothing, and show which records would be kept
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation; scripts are never asked
    #[arg(short, long)]
    yes: bool,
}

impl RecoverArgs {
    /// Returns whether the metadata itself is recovered. No broker may answer any other call then.
    pub(super) fn is_of_metadata(&self) -> bool {
        self.topic.as_deref() == Some(METADATA_TOPIC) && self.partition.is_some()
    }
}

impl Shown for RecoveredPartition {
    fn table(&self, _wide: bool) -> String {
        output::pairs([
            ("end offset", or_unknown(self.end_offset)),
            ("last epoch", or_unknown(self.last_epoch)),
            ("detail", self.detail.clone()),
        ])
    }

    fn name(&self) -> String {
        or_unknown(self.end_offset)
    }
}

/// One of many partitions in the output.
#[derive(Debug, Serialize)]
struct Listed {
    #[serde(flatten)]
    outcome: RecoveryOutcome,
    /// `planned`, `recovered` or `failed`.
    result: &'static str,
}

impl Row for Listed {
    const HEADINGS: &'static [&'static str] = &["TOPIC", "PARTITION", "RESULT", "FROM", "END-OFFSET", "DETAIL"];
    const NARROW: usize = 6;

    fn cells(&self) -> Vec<String> {
        let RecoveryOutcome { topic, partition, recovered, .. } = &self.outcome;
        let from = recovered.as_ref().map(|it| source(it, it.broker));
        let end = recovered.as_ref().map(|it| or_unknown(it.end_offset));
        let [from, end] = [from, end].map(|cell| cell.unwrap_or_else(|| "-".to_owned()));
        vec![topic.clone(), partition.to_string(), self.result.to_owned(), from, end, detail(&self.outcome).to_owned()]
    }

    fn name(&self) -> String {
        format!("{}/{}", self.outcome.topic, self.outcome.partition)
    }
}

fn or_unknown(number: Option<impl ToString>) -> String {
    number.map_or_else(|| "unknown".to_owned(), |number| number.to_string())
}

fn source(recovered: &RecoveredPartition, broker: Option<i32>) -> String {
    match &recovered.backup {
        Some(backup) => format!("backup {} ({})", backup.number, moment::rfc3339(backup.at)),
        None => format!("broker {}", output::or_none(broker)),
    }
}

fn detail(outcome: &RecoveryOutcome) -> &str {
    outcome.recovered.as_ref().map(|it| it.detail.as_str()).or(outcome.error.as_deref()).unwrap_or_default()
}

fn reading() -> String {
    "finding out what is left; a damaged copy is read completely".to_owned()
}

fn opening() -> String {
    "waiting until writes are taken; a damaged copy is rebuilt first".to_owned()
}

pub(super) async fn run(admin: &Admin, args: &RecoverArgs, format: Format) -> Outcome {
    match args.topic.as_deref().zip(args.partition) {
        Some(place) if args.empty => recover_empty(admin, place, args, format).await,
        Some(place) => recover_one(admin, place, args, format).await,
        None => recover_many(admin, args, format).await,
    }
}

async fn recover_one(admin: &Admin, (topic, partition): (&str, i32), args: &RecoverArgs, format: Format) -> Outcome {
    let planned = waiting_for(reading, admin.plan_recovery_at(topic, partition, args.from, args.min_offset)).await?;
    let source = source(&planned, args.from);
    if args.dry_run {
        say(format_args!("{topic}/{partition} would continue with the records of {source}: {}", planned.detail));
        return output::print(format, &planned);
    }
    say(format_args!("what {source} has of {topic}/{partition}: {}", planned.detail));
    let kept = match planned.end_offset {
        Some(end) => format!("offsets below {end} of {source}"),
        None => format!("what the files of {source} hold"),
    };
    let question = format!("Continue with {kept}? All other acknowledged records are lost permanently.");
    confirm(&question, args.yes)?;
    let recovered =
        waiting_for(opening, admin.recover_partition_at(topic, partition, args.from, args.min_offset)).await?;
    match recovered.backup.is_some() && recovered.detail == planned.detail {
        true => say(format_args!("{topic}/{partition} was recovered from {source}")),
        false => say(format_args!("{topic}/{partition} was recovered: {}", recovered.detail)),
    }
    output::print_done(format, &recovered)
}

async fn recover_empty(admin: &Admin, (topic, partition): (&str, i32), args: &RecoverArgs, format: Format) -> Outcome {
    let planned = waiting_for(reading, admin.plan_empty_recovery(topic, partition, args.min_offset)).await?;
    say(format_args!("{topic}/{partition} would continue with an empty log: {}", planned.detail));
    if args.dry_run {
        return output::print(format, &planned);
    }
    confirm(&format!("Give up all records of {topic}/{partition} permanently?"), args.yes)?;
    let recovered = waiting_for(opening, admin.recover_partition_empty(topic, partition, args.min_offset)).await?;
    match recovered.detail == planned.detail {
        true => say(format_args!("{topic}/{partition} was recovered at offset {}", or_unknown(recovered.end_offset))),
        false => say(format_args!("{topic}/{partition} was recovered: {}", recovered.detail)),
    }
    output::print_done(format, &recovered)
}

async fn recover_many(admin: &Admin, args: &RecoverArgs, format: Format) -> Outcome {
    let plans = waiting_for(reading, admin.plan_recoveries(args.topic.as_deref())).await?;
    let (total, possible) = (plans.len(), plans.iter().filter(|plan| plan.error.is_none()).count());
    if total == 0 {
        say(format_args!("nothing needs a recovery: every partition has a leader, and none has found damaged records"));
        return output::print_done(format, &listed(plans, "planned"));
    }
    if args.dry_run {
        output::print(format, &listed(plans, "planned"))?;
        return unless_some_fail(total - possible, total, "cannot be recovered");
    }
    tell(&plans, "would be recovered", "cannot be recovered");
    let outcomes = if possible == 0 {
        plans
    } else {
        let partitions = output::counted(possible as u64, "partition");
        let question =
            format!("Recover {partitions} in this way? All other acknowledged records are lost permanently.");
        confirm(&question, args.yes)?;
        say(format_args!(
            "recovering; this goes on after Ctrl-C for those begun, which `flowstone cluster info` lists"
        ));
        waiting_for(opening, recover_all(admin, plans)).await
    };
    let failed = outcomes.iter().filter(|outcome| outcome.error.is_some()).count();
    output::print_done(format, &listed(outcomes, "recovered"))?;
    unless_some_fail(failed, total, "could not be recovered")
}

/// Recovers the groups' offsets first, because the other recoveries ask how far the groups have read.
async fn recover_all(admin: &Admin, plans: Vec<RecoveryOutcome>) -> Vec<RecoveryOutcome> {
    let (groups, others) = plans.into_iter().partition(|plan| plan.topic == GROUPS_TOPIC);
    let mut outcomes = recover_each(admin, groups).await;
    outcomes.extend(recover_each(admin, others).await);
    outcomes.sort_by(|left, right| (&left.topic, left.partition).cmp(&(&right.topic, right.partition)));
    outcomes
}

/// Carries out `plans`, and reports each outcome at once, because the command may be interrupted.
async fn recover_each(admin: &Admin, plans: Vec<RecoveryOutcome>) -> Vec<RecoveryOutcome> {
    let (mut waiting, mut outcomes) = (plans.into_iter(), Vec::new());
    let mut running: FuturesUnordered<BoxFuture<'_, Vec<RecoveryOutcome>>> = FuturesUnordered::new();
    loop {
        while running.len() < AT_ONCE
            && let Some(plan) = waiting.next()
        {
            running.push(admin.recover_partitions(vec![plan]).boxed());
        }
        let Some(done) = running.next().await else { break };
        tell(&done, "was recovered", "was not recovered");
        outcomes.extend(done);
    }
    outcomes
}

fn tell(outcomes: &[RecoveryOutcome], good: &str, bad: &str) {
    for outcome in outcomes {
        let result = if outcome.error.is_none() { good } else { bad };
        say(format_args!("{}/{} {result}: {}", outcome.topic, outcome.partition, detail(outcome)));
    }
}

fn listed(outcomes: Vec<RecoveryOutcome>, good: &'static str) -> List<Listed> {
    let row =
        |outcome: RecoveryOutcome| Listed { result: if outcome.error.is_none() { good } else { "failed" }, outcome };
    List(outcomes.into_iter().map(row).collect())
}

fn unless_some_fail(failed: usize, total: usize, what: &str) -> Outcome {
    if failed == 0 {
        return Ok(());
    }
    let total = output::counted(total as u64, "partition");
    Err(Failure::failed(format!("{failed} of {total} {what}; remove the causes, and run the command again")))
}
