//! Shows the records that a topic has lost, and runs `flowstone topic acknowledge-loss`.

use crate::failure::Outcome;
use crate::output::stdio::{confirm, say};
use crate::output::{self, Format, List, Row};
use crate::values::moment;
use clap::Args;
use flowstone_client::admin::LostRange;
use flowstone_client::{Admin, TopicDescription};

const EXAMPLES: &str = "\
Keys without a record count as absent again, so a lost key can be created a second time.
Histories stay incomplete, and mirrors keep the keys that may be lost. This cannot be undone.

Examples:
  flowstone topic acknowledge-loss accounts --dry-run
  flowstone topic acknowledge-loss accounts -p 3";

#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct AcknowledgeArgs {
    /// Name of the topic
    topic: String,
    /// Only this partition [default: all]
    #[arg(short, long, value_parser = clap::value_parser!(i32).range(0..))]
    partition: Option<i32>,
    /// Only show the losses that would be acknowledged
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
}

impl Row for LostRange {
    const HEADINGS: &'static [&'static str] = &["PARTITION", "LOST", "CAUSE", "SINCE", "STATE"];
    const NARROW: usize = 5;

    fn cells(&self) -> Vec<String> {
        let state = match (self.expired, self.acknowledged) {
            (true, _) => "before the log start",
            (false, true) => "acknowledged",
            (false, false) => "not acknowledged",
        };
        vec![self.name(), self.text.clone(), self.cause.clone(), moment::rfc3339(self.at_ms), state.to_owned()]
    }

    fn name(&self) -> String {
        self.partition.to_string()
    }
}

/// Returns the ranges that `topic describe` shows: all but those that are both acknowledged and expired.
pub(super) fn shown(topic: &TopicDescription) -> Vec<LostRange> {
    let all = topic.partitions.iter().flat_map(|partition| &partition.lost);
    all.filter(|range| !(range.acknowledged && range.expired)).cloned().collect()
}

pub(super) async fn acknowledge(admin: &Admin, args: &AcknowledgeArgs, format: Format) -> Outcome {
    let topic = &args.topic;
    let mut ranges = admin.acknowledge_loss(topic, args.partition, true).await?;
    for range in &ranges {
        say(format_args!("{topic}/{} has lost {}", range.partition, range.text));
    }
    if ranges.is_empty() {
        let place = args.partition.map_or_else(|| format!("topic {topic}"), |partition| format!("{topic}/{partition}"));
        say(format_args!("{place} has no loss to acknowledge"));
    } else if args.dry_run {
        say(format_args!("dry run: {} loss(es) would be acknowledged", ranges.len()));
    } else {
        confirm("Let keys that may be lost count as absent? This cannot be undone.", args.yes)?;
        ranges = admin.acknowledge_loss(topic, args.partition, false).await?;
        say(format_args!("acknowledged: keys without a record count as absent again, and histories stay incomplete"));
    }
    output::print_done(format, &List(ranges))
}
