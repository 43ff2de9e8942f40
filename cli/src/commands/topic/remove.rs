//! Deletes topics and trims partitions. The commands first show what will be lost, and whether that can be undone.

use super::{DeleteArgs, TrimArgs, clients};
use crate::command_line::args::Common;
use crate::commands::queue::losses;
use crate::commands::undoing::{Prospect, Thing};
use crate::failure::{Exit, Failure, Outcome};
use crate::output::stdio::{confirm, say, would_ask};
use crate::output::{self, Format, List, Row};
use crate::values::position::From;
use crate::values::topics::Topics;
use flowstone_client::{Admin, Client, DeleteTopic, OffsetSpec, TopicDescription};
use serde::Serialize;
use std::io::{self, IsTerminal};

/// Output of `topic delete` for one topic.
#[derive(Debug, Serialize)]
struct Deleted {
    name: String,
    partitions: usize,
    /// Number of records in the topic. `None` if any partition could not be queried.
    records: Option<u64>,
    /// Whether the command was a dry run, which deletes nothing.
    dry_run: bool,
    /// Until when the topic can come back. JSON has it only if the topic is known to be kept.
    #[serde(skip_serializing_if = "Option::is_none")]
    kept_until_ms: Option<i64>,
    /// Total number of records in the partitions that could be queried.
    #[serde(skip)]
    known: u64,
    /// Number of partitions whose record count could not be queried.
    #[serde(skip)]
    silent: usize,
}

impl Deleted {
    fn new(topic: &TopicDescription, dry_run: bool) -> Self {
        // If a broker cannot describe a partition, the partition's description has an error and zeros.
        let silent = topic.partitions.iter().filter(|it| it.error.is_some() && it.high_watermark <= 0).count();
        let known = topic.partitions.iter().map(|partition| partition.records).sum();
        let records = (silent == 0).then_some(known);
        Deleted {
            name: topic.name.clone(),
            partitions: topic.partitions.len(),
            records,
            dry_run,
            kept_until_ms: None,
            known,
            silent,
        }
    }

    /// Describes the topic and its size for the prompt that confirms the deletion.
    fn describe(&self) -> String {
        let records = match (self.records, self.known) {
            (Some(records), _) => count(records, "record"),
            (None, 0) => "an unknown number of records".to_owned(),
            (None, known) => format!("at least {}", count(known, "record")),
        };
        let silent = match self.silent {
            0 => String::new(),
            silent => format!(" ({} cannot be asked)", count(silent as u64, "partition")),
        };
        format!("topic {} with {} and {records}{silent}", self.name, count(self.partitions as u64, "partition"))
    }
}

fn count(count: u64, what: &str) -> String {
    if count == 1 { format!("1 {what}") } else { format!("{count} {what}s") }
}

impl Row for Deleted {
    const HEADINGS: &'static [&'static str] = &["NAME", "PARTITIONS", "RECORDS", "DRY-RUN"];
    const NARROW: usize = 4;

    fn cells(&self) -> Vec<String> {
        let records = self.records.map_or_else(|| "unknown".to_owned(), |records| records.to_string());
        vec![self.name.clone(), self.partitions.to_string(), records, self.dry_run.to_string()]
    }

    fn name(&self) -> String {
        self.name.clone()
    }
}

pub(super) async fn delete(client: &Client, args: &DeleteArgs, common: &Common) -> Outcome {
    let format = common.output;
    let admin = client.admin();
    let topics = Topics::parse(&args.names)?;
    // If a topic does not exist or is protected, fail before asking the user and before deleting anything.
    let mut deleted = Vec::new();
    let names = match topics.resolve_matched(client).await? {
        (names, Some(pattern)) if args.if_exists => {
            say(format_args!("no topic matches `{pattern}`"));
            names
        }
        _ => topics.resolve(client).await?,
    };
    for name in names {
        match admin.describe_topic(&name).await {
            Ok(topic) => {
                topic.check_may_delete()?;
                if !args.now {
                    admin.check_undoable(&name).await?;
                }
                deleted.push(Deleted::new(&topic, args.dry_run));
            }
            Err(error) if error.is_not_found() && args.if_exists => say(format_args!("there is no topic {name}")),
            Err(error) if error.is_not_found() && args.now && is_kept(&admin, &name).await => {
                let purge = Thing::Topic.command("purge", &name, "", common);
                let message = format!("topic {name} is already deleted; {purge} removes its files now");
                return Err(Failure::new(Exit::NotFound, message));
            }
            Err(error) => return Err(error.into()),
        }
    }
    let names = Vec::from_iter(deleted.iter().map(|topic| topic.name.as_str()));
    if !names.is_empty() {
        losses::warn_of_deletion(&admin, &names).await;
    }
    if args.dry_run || would_ask(args.yes) {
        clients::warn_of_deletion(&admin, &names).await;
    } else {
        clients::name_in_passing(&admin, &names).await;
    }
    if args.dry_run {
        deleted.iter().for_each(|topic| say(format_args!("{} would be deleted", topic.describe())));
        if !deleted.is_empty() {
            Prospect::of(&admin, args.now).await.tell();
        }
        return output::print_done(format, &List(deleted));
    }
    let can_ask = io::stdin().is_terminal() && io::stderr().is_terminal();
    if topics.pattern().is_some() && !deleted.is_empty() && !args.yes && !can_ask {
        return Err(Failure::usage(format!(
            "the pattern matches {}: there is no terminal to ask for confirmation, so use --yes to delete them",
            names.join(", ")
        )));
    }
    let prospect = Prospect::for_question(&admin, args.now, args.yes).await;
    match &deleted[..] {
        [] => {}
        [topic] => confirm(&prospect.question(&topic.describe()), args.yes)?,
        topics => {
            if !args.yes {
                topics.iter().for_each(|topic| say(format_args!("{}", topic.describe())));
            }
            confirm(&prospect.question(&format!("these {} topics", topics.len())), args.yes)?;
        }
    }
    for topic in &mut deleted {
        let deletion = admin.delete_topic_with(DeleteTopic::new(&topic.name).now(args.now)).await?;
        say(format_args!("{} deleted", topic.describe()));
        Thing::Topic.tell_undo(&topic.name, &deletion, common);
        topic.kept_until_ms = deletion.kept.until_ms();
    }
    output::print_done(format, &List(deleted))
}

/// Returns whether a deleted topic with this name is known to be kept.
async fn is_kept(admin: &Admin, name: &str) -> bool {
    admin.list_deleted_topics(Some(name)).await.is_ok_and(|listed| !listed.topics.is_empty())
}

/// The partitions selected by the second argument of `topic trim`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Partitions {
    All,
    These(Vec<i32>),
}

/// Parses the partitions to trim: `0`, `0,1,2` or `all`.
pub(super) fn partitions(text: &str) -> Result<Partitions, String> {
    if text == "all" {
        return Ok(Partitions::All);
    }
    let numbers: Option<Vec<i32>> = text.split(',').map(|number| number.parse().ok().filter(|it| *it >= 0)).collect();
    numbers.map(Partitions::These).ok_or_else(|| "write a partition, several as in 0,1,2, or `all`".to_owned())
}

/// Parses the position to trim to: an offset, `end` or `@TIME`. Negative numbers are rejected as ambiguous: `-1` means
/// "the end" in Kafka's tools but "the last record" in `flowstone consume`.
pub(super) fn trim_to(text: &str) -> Result<From, String> {
    match text.parse() {
        Ok(to @ (From::Offset(_) | From::End | From::Time(_))) => Ok(to),
        Ok(From::Start | From::Last(_)) => Err("write an offset, `end` or @TIME".to_owned()),
        Err(error) if text.starts_with('@') => Err(error),
        Err(_) => Err("write an offset, `end` or @TIME".to_owned()),
    }
}

/// Output of `topic trim` for one partition.
#[derive(Debug, Serialize)]
struct Trimmed {
    topic: String,
    partition: i32,
    /// First readable offset before the trim.
    from: i64,
    /// First readable offset after the trim.
    to: i64,
    /// Whether nothing was deleted because it was a dry run.
    dry_run: bool,
}

impl Row for Trimmed {
    const HEADINGS: &'static [&'static str] = &["TOPIC", "PARTITION", "FROM", "TO", "DRY-RUN"];
    const NARROW: usize = 5;

    fn cells(&self) -> Vec<String> {
        let (from, to) = (self.from.to_string(), self.to.to_string());
        vec![self.topic.clone(), self.partition.to_string(), from, to, self.dry_run.to_string()]
    }

    fn name(&self) -> String {
        format!("{}/{}", self.topic, self.partition)
    }
}

pub(super) async fn trim(client: &Client, args: &TrimArgs, format: Format) -> Outcome {
    let admin = client.admin();
    let partitions = match &args.partition {
        Partitions::All => (0..client.partition_count(&args.name).await?).collect(),
        Partitions::These(partitions) => partitions.clone(),
    };
    let spec = match args.offset {
        From::End => OffsetSpec::End,
        From::Time(ms) => OffsetSpec::Timestamp(ms),
        // The answer contains the start and the end of the log in any case.
        From::Start | From::Offset(_) | From::Last(_) => OffsetSpec::Start,
    };
    let queries: Vec<_> = partitions.iter().map(|partition| (args.name.as_str(), *partition, spec)).collect();
    let mut trimmed = Vec::new();
    for found in admin.list_offsets(&queries).await? {
        let to = if let From::Offset(offset) = args.offset { offset } else { found.offset };
        let (start, end) = (found.log_start, found.high_watermark);
        // For a single partition the broker decides, because it may have more records by then. With several partitions,
        // some would be trimmed before another one is refused.
        if to > end && (args.dry_run || partitions.len() > 1) {
            let place = format!("{}/{}", found.topic, found.partition);
            return Err(Failure::failed(format!(
                "{place}: offset {to} is beyond the end; valid offsets are {start} to {end}"
            )));
        }
        let (topic, partition) = (found.topic, found.partition);
        trimmed.push(Trimmed { topic, partition, from: start, to: to.max(start), dry_run: args.dry_run });
    }
    // A user may be allowed to trim a topic without being allowed to describe it.
    let described = admin.describe_topic(&args.name).await.ok();
    described.iter().try_for_each(TopicDescription::check_may_trim)?;
    let origin = described.and_then(|topic| topic.mirror);
    if let Some(origin) = origin.filter(|origin| origin.promoted_at_ms.is_none()) {
        say(format_args!(
            "warning: topic {} is in mirror {}; its source keeps these records, and they are not copied again",
            args.name, origin.mirror
        ));
    }
    losses::warn_of_trim(&admin, &args.name, &Vec::from_iter(trimmed.iter().map(|it| (it.partition, it.to)))).await;
    if args.dry_run {
        for Trimmed { topic, partition, from, to, .. } in &trimmed {
            say(format_args!("the records of {topic}/{partition} at offsets {from} to below {to} would be removed"));
        }
        return output::print_done(format, &List(trimmed));
    }
    let question = match &trimmed[..] {
        [one] => format!("Remove the records of {} below offset {} permanently?", one.name(), one.to),
        more => {
            if !args.yes {
                more.iter().for_each(|one| say(format_args!("{} below offset {}", one.name(), one.to)));
            }
            format!("Remove these records of {} partitions permanently?", more.len())
        }
    };
    confirm(&question, args.yes)?;
    for one in &mut trimmed {
        // Use the offset that was computed before, not the current end, because newer records must stay.
        one.to = admin.trim(&one.topic, one.partition, one.to).await?;
        say(format_args!("{} begins at offset {}", one.name(), one.to));
    }
    output::print_done(format, &List(trimmed))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_record_count_is_not_shown_as_zero() {
        let topic = |records, known, silent| {
            Deleted { name: "t".to_owned(), partitions: 2, records, dry_run: false, kept_until_ms: None, known, silent }
                .describe()
        };
        assert_eq!(topic(Some(0), 0, 0), "topic t with 2 partitions and 0 records");
        assert_eq!(topic(Some(1), 1, 0), "topic t with 2 partitions and 1 record");
        let unknown = "topic t with 2 partitions and an unknown number of records (2 partitions cannot be asked)";
        assert_eq!(topic(None, 0, 2), unknown);
        let some = "topic t with 2 partitions and at least 5 records (1 partition cannot be asked)";
        assert_eq!(topic(None, 5, 1), some);
    }

    #[test]
    fn trim_accepts_offset_end_and_time() {
        assert_eq!(trim_to("12"), Ok(From::Offset(12)));
        assert_eq!(trim_to("end"), Ok(From::End));
        assert_eq!(trim_to("@5"), Ok(From::Time(5)));
        for text in ["-1", "start", "", "@soon"] {
            assert!(trim_to(text).is_err(), "{text}");
        }
    }

    #[test]
    fn trim_accepts_partition_list_and_all() {
        assert_eq!(partitions("all"), Ok(Partitions::All));
        assert_eq!(partitions("3"), Ok(Partitions::These(vec![3])));
        assert_eq!(partitions("0,2"), Ok(Partitions::These(vec![0, 2])));
        for text in ["", "-1", "0,", "every", "0-2"] {
            assert!(partitions(text).is_err(), "{text}");
        }
    }
}
