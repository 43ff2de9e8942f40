//! `flowstone queue list` and `describe`: show queues, and say what keeps them from going on.

use super::losses::warn_of_lost_ranges;
use super::printable;
use super::settings::{ATTEMPTS, BACKOFF, LOCK};
use crate::command_line::args::Common;
use crate::connect::connect;
use crate::failure::Outcome;
use crate::output::stdio::say;
use crate::output::{self, List, OneOrMore, Row, Shown, counted, shell};
use crate::values::{moment, name_pattern};
use clap::Args;
use flowstone_client::ConfigSource;
use flowstone_client::admin::{
    OpenJob, OpenJobCounts, QueueDefinition, QueueDescription, QueueFigures, QueueListing, QueuePartition, QueueWorker,
};
use serde::Serialize;
use std::time::Duration;

const UNKNOWN: &str = "unknown";
/// Longest wait for the number of dead letters. The rest of a description does not depend on their topic.
const COUNT_MAX: Duration = Duration::from_secs(2);

/// List all queues, or those that match a name or pattern
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  flowstone queue list                     With workers, lag and the age of the oldest unfinished record
  flowstone queue list 'mail.*' -o name    Names that match, for a script
  flowstone queue list --deleted           Those that `flowstone queue undelete` can bring back")]
pub(crate) struct ListArgs {
    /// Only these queues: names, or patterns such as 'mail.*'
    #[arg(value_name = "QUEUE")]
    pub(super) queues: Vec<String>,
    /// List the deleted queues that can still come back, instead of the living ones
    #[arg(long)]
    pub(super) deleted: bool,
}

/// Show queues: their settings, lag and workers, and why a partition does not go on
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  flowstone queue describe mail            The state of each partition
  flowstone queue describe mail --open     With the oldest records that are not finished
  flowstone queue describe mail -o wide    With leaders and all settings

A record is open from the time the queue reads it until it is finished. It is then AVAILABLE for a worker, LOCKED by one,
WAITING for a back-off or delay, BLOCKED by an earlier record with its key, or DYING: on its way to the dead letters.
LAG counts these and the records that are not read yet.")]
pub(crate) struct DescribeArgs {
    /// Names of the queues
    #[arg(required = true, value_name = "QUEUE")]
    queues: Vec<String>,
    /// Show the oldest open records of each partition: 10, or as many as --open=N says
    #[arg(long, value_name = "N", num_args = 0..=1, require_equals = true, default_missing_value = "10",
          value_parser = clap::value_parser!(u32).range(1..=1000))]
    open: Option<u32>,
}

pub(super) async fn list(args: &ListArgs, common: &Common) -> Outcome {
    let mut queues = connect(common).await?.admin().list_queues(common.output != output::Format::Name).await?;
    keep_named(&mut queues, &args.queues, |listing| &listing.queue.name)?;
    let queues = List(queues);
    output::print(common.output, &queues)?;
    queues.0.iter().for_each(|it| warn_of_topics(&it.queue));
    let has_trouble = |figures: &QueueFigures| figures.stalled_partitions + figures.unknown_partitions > 0;
    if let Some(first) = queues.0.iter().find(|it| it.figures.as_ref().is_some_and(has_trouble)) {
        say(format_args!(
            "warning: some partitions are stalled or unknown; `flowstone queue describe {}{}` says why",
            shell::quoted(&printable(&first.queue.name)),
            common.typed_flags()
        ));
    }
    Ok(())
}

/// Keeps the `queues` that the `arguments` name or match; all if there are no arguments.
pub(super) fn keep_named<T>(queues: &mut Vec<T>, arguments: &[String], name_of: fn(&T) -> &String) -> Outcome {
    if arguments.is_empty() {
        return Ok(());
    }
    // The name of a queue may contain any character. So an argument is a pattern only if no queue has it as its name.
    let patterns = arguments.iter().filter(|argument| queues.iter().all(|queue| name_of(queue) != *argument));
    let patterns = patterns.filter_map(|text| name_pattern::parse(text).transpose()).collect::<Outcome<Vec<_>>>()?;
    let is_wanted = |name: &String| arguments.contains(name) || patterns.iter().any(|pattern| pattern.is_match(name));
    queues.retain(|queue| is_wanted(name_of(queue)));
    Ok(())
}

pub(super) async fn describe(args: &DescribeArgs, common: &Common) -> Outcome {
    let (admin, mut all) = (connect(common).await?.admin(), Vec::new());
    for name in &args.queues {
        let described = admin.describe_queue(name, args.open.unwrap_or(0)).await?;
        warn_of_lost_ranges(&admin, &described).await;
        let count = tokio::time::timeout(COUNT_MAX, admin.count_dead_letters(&described.queue)).await;
        let dead_letters = count.ok().and_then(Result::ok).flatten();
        all.push(Described { described, dead_letters, shows_open: args.open.is_some() });
    }
    output::print(common.output, &if all.len() == 1 { OneOrMore::One(all.remove(0)) } else { OneOrMore::More(all) })
}

/// Formats the age of the oldest unfinished record among `lag` records.
fn age(oldest_timestamp: Option<i64>, lag: Option<u64>) -> String {
    match (oldest_timestamp, lag) {
        (_, Some(0)) => "-".to_owned(),
        (Some(oldest), Some(_)) => moment::span(moment::now_ms().saturating_sub(oldest).max(0)),
        _ => UNKNOWN.to_owned(),
    }
}

fn or_unknown(number: Option<impl ToString>) -> String {
    number.map_or_else(|| UNKNOWN.to_owned(), |number| number.to_string())
}

fn topics(queue: &QueueDefinition) -> String {
    let hidden = (queue.hidden_topics > 0).then(|| format!("({}-hidden)", queue.hidden_topics));
    output::words(&Vec::from_iter(queue.topics.iter().map(|topic| topic.name.clone()).chain(hidden)))
}

/// Returns a sentence for each reason why the queue's figures may not mean what they seem to.
fn topic_problems(queue: &QueueDefinition) -> Vec<String> {
    let missing = queue.topics.iter().filter(|topic| topic.topic_id.is_none());
    let mut problems: Vec<_> = missing
        .map(|topic| {
            format!(
                "topic {} does not exist; create it, or use `flowstone queue alter --remove-topic`; but if `flowstone \
                 topic list --deleted` shows it, `flowstone topic undelete` brings it back with its jobs",
                topic.name
            )
        })
        .collect();
    match queue.hidden_topics {
        0 if queue.topics.is_empty() => {
            problems.push("it has no topic; use `flowstone queue alter --add-topic`".to_owned())
        }
        0 => {}
        1 => problems.push("1 topic is hidden from you; ask for `describe` on it".to_owned()),
        hidden => problems.push(format!("{hidden} topics are hidden from you; ask for `describe` on them")),
    }
    problems
        .extend(queue.is_paused.then(|| "deliveries are paused; `flowstone queue resume` continues them".to_owned()));
    problems
}

pub(super) fn warn_of_topics(queue: &QueueDefinition) {
    topic_problems(queue)
        .iter()
        .for_each(|problem| say(format_args!("warning: queue {}: {problem}", printable(&queue.name))));
}

fn order(queue: &QueueDefinition) -> String {
    if queue.is_ordered { "key" } else { "none" }.to_owned()
}

/// Returns the number of workers. It is unknown if there is none at the leaders that have answered.
fn workers(figures: &QueueFigures) -> Option<u32> {
    (figures.workers > 0 || figures.unknown_partitions == 0).then_some(figures.workers)
}

impl Row for QueueListing {
    const HEADINGS: &'static [&'static str] =
        &["QUEUE", "TOPICS", "WORKERS", "LAG", "OLDEST", "STALLED", "OPEN", "ORDER", "DEAD-LETTERS"];
    const NARROW: usize = 6;

    fn cells(&self) -> Vec<String> {
        let figures = self.figures.as_ref();
        let stalled = figures.filter(|it| it.stalled_partitions > 0 || it.unknown_partitions == 0);
        vec![
            printable(&self.queue.name),
            topics(&self.queue),
            or_unknown(figures.and_then(workers)),
            or_unknown(figures.and_then(|it| it.lag)),
            age(figures.and_then(|it| it.oldest_timestamp), figures.and_then(|it| it.lag)),
            or_unknown(stalled.map(|it| it.stalled_partitions)),
            or_unknown(figures.and_then(|it| it.open).map(|open| open.total())),
            order(&self.queue),
            self.queue.dead_letter_topic.clone().unwrap_or_else(|| "-".to_owned()),
        ]
    }

    fn name(&self) -> String {
        self.queue.name.clone()
    }
}

/// Returns the name and the main settings of a queue.
fn definition(queue: &QueueDefinition) -> Vec<(&'static str, String)> {
    let value = |key: &str| queue.configs.iter().find(|config| config.key == key).map(|config| &config.value);
    let span = |key: &str| or_unknown(value(key).and_then(|ms| ms.parse().ok()).map(exact_span));
    let none =
        || format!("none: failed jobs {}", if drops_failed(queue) { "are dropped" } else { "stay in the queue" });
    vec![
        ("queue", printable(&queue.name)),
        ("topics", topics(queue)),
        ("order", order(queue)),
        ("lock", span(LOCK)),
        ("attempts", or_unknown(value(ATTEMPTS))),
        ("back-off", span(BACKOFF)),
        ("dead letters", queue.dead_letter_topic.clone().unwrap_or_else(none)),
    ]
}

pub(super) fn drops_failed(queue: &QueueDefinition) -> bool {
    queue.configs.iter().any(|config| config.key == super::settings::DROPS_FAILED && config.value == "true")
}

/// Formats a setting of up to an hour without rounding it.
fn exact_span(ms: i64) -> String {
    if ms % 1_000 == 0 { moment::span(ms) } else { format!("{ms}ms") }
}

fn settings_table(queue: &QueueDefinition) -> String {
    let source = |source| if source == ConfigSource::Topic { "" } else { " (default)" };
    output::pairs(queue.configs.iter().map(|it| (it.key.as_str(), format!("{}{}", it.value, source(it.source)))))
}

impl Shown for QueueDefinition {
    fn table(&self, _wide: bool) -> String {
        format!("{}\n{}", output::pairs(definition(self)), settings_table(self))
    }

    fn name(&self) -> String {
        self.name.clone()
    }
}

#[derive(Serialize)]
struct Described {
    #[serde(flatten)]
    described: QueueDescription,
    /// Number of records in the dead-letter topic; `None` without one, or if it is unknown.
    dead_letters: Option<u64>,
    #[serde(skip)]
    shows_open: bool,
}

impl Shown for Described {
    fn table(&self, wide: bool) -> String {
        let QueueDescription { queue, figures, partitions, workers: all_workers, .. } = &self.described;
        let mut pairs = definition(queue);
        let at_least = || format!("{UNKNOWN}, at least {}", figures.known_lag);
        pairs.push(("lag", figures.lag.map_or_else(at_least, |lag| lag.to_string())));
        pairs.push(("workers", or_unknown(workers(figures))));
        pairs.extend(queue.dead_letter_topic.as_ref().map(|_| ("letters stored", or_unknown(self.dead_letters))));
        pairs.push(("held", held(queue, partitions)));
        let mut parts = vec![output::pairs(pairs), output::table_of(partitions, wide)];
        parts.extend((!all_workers.is_empty()).then(|| output::table_of(all_workers, wide)));
        if self.shows_open {
            let known = partitions.iter().filter_map(|partition| Some((partition, partition.progress.as_ref()?)));
            let open = known.flat_map(|(partition, it)| it.open_jobs.iter().map(move |job| Open { partition, job }));
            parts.push(output::table_of(&Vec::from_iter(open), wide));
            parts.extend(Some(partitions.iter().filter_map(unread).collect::<String>()).filter(|it| !it.is_empty()));
        }
        parts.extend((wide && !queue.configs.is_empty()).then(|| settings_table(queue)));
        let problems = problems(&self.described);
        parts.extend((!problems.is_empty()).then(|| problems.join("\n") + "\n"));
        parts.join("\n")
    }

    fn name(&self) -> String {
        self.described.queue.name.clone()
    }
}

/// Returns a line that names the oldest job of a partition, if that is not among the open ones.
fn unread(partition: &QueuePartition) -> Option<String> {
    let progress = partition.progress.as_ref().filter(|it| it.lag > 0 && it.open.total() == 0)?;
    Some(format!("{} has {} from offset {} on\n", partition.name(), counted(progress.lag, "unread job"), progress.next))
}

/// Says how much of its fullest partition the queue holds.
fn held(queue: &QueueDefinition, partitions: &[QueuePartition]) -> String {
    let most = partitions.iter().try_fold(0, |most, it| Some(it.progress.as_ref()?.held_bytes?.max(most)));
    let most = or_unknown(most.map(output::bytes));
    match queue.hold_bytes {
        Some(bound) => format!("{most} of {} in the fullest partition", output::bytes(bound)),
        None if queue.holds_jobs => format!("{most} beyond the retention in the fullest partition"),
        None => "nothing: retention deletes unfinished jobs".to_owned(),
    }
}

/// Returns a sentence for each thing that keeps the queue from going on, or hides whether it does.
fn problems(described: &QueueDescription) -> Vec<String> {
    let QueueDescription { queue, figures, partitions, .. } = described;
    let mut problems = topic_problems(queue);
    for partition in partitions {
        let place = partition.name();
        if let Some(full) =
            partition.progress.as_ref().filter(|it| queue.hold_bytes.is_some() && it.held_bytes >= queue.hold_bytes)
        {
            let oldest = full.lowest_unfinished;
            problems.push(format!(
                "{place} is full and refuses producers; finish or drop the job at offset {oldest}, or raise --hold"
            ));
        }
        problems.extend(match (&partition.progress, &partition.error) {
            (Some(progress), _) => progress.stall.as_ref().map(|stall| format!("{place} is stalled: {stall}")),
            (None, error) => Some(format!(
                "the state of {place} is unknown: {}; see `flowstone cluster health`",
                error.as_deref().unwrap_or("no answer")
            )),
        });
    }
    // A worker that uses HTTP has locks, but no connection.
    if let (Some(0), Some(0), Some(lag @ 1..)) = (workers(figures), figures.open.map(|it| it.locked), figures.lag) {
        let records = counted(lag, "unfinished record");
        problems.push(format!("no worker is connected for the {records}; start one, as with `flowstone queue work`"));
    }
    problems
}

impl Row for QueuePartition {
    const HEADINGS: &'static [&'static str] = &[
        "TOPIC",
        "PARTITION",
        "STATE",
        "LAG",
        "OLDEST",
        "AVAILABLE",
        "LOCKED",
        "WAITING",
        "BLOCKED",
        "DYING",
        "FINISHED-BELOW",
        "READ-BELOW",
        "END",
        "LEADER",
    ];
    const NARROW: usize = 10;

    fn cells(&self) -> Vec<String> {
        let mut cells = vec![self.topic.clone(), self.partition.to_string()];
        match &self.progress {
            Some(it) => {
                let OpenJobCounts { available, locked, waiting, blocked, dying, .. } = it.open;
                cells.push(if it.stall.is_some() { "stalled" } else { "ok" }.to_owned());
                cells.extend([it.lag.to_string(), age(it.oldest_timestamp, Some(it.lag))]);
                cells.extend([available, locked, waiting, blocked, dying].map(|count| count.to_string()));
                cells.extend([it.lowest_unfinished, it.next, it.high_watermark].map(|offset| offset.to_string()));
            }
            None => {
                cells.push(UNKNOWN.to_owned());
                cells.resize(Self::HEADINGS.len() - 1, "?".to_owned());
            }
        }
        cells.push(output::or_none(self.leader));
        cells
    }

    fn name(&self) -> String {
        format!("{}/{}", self.topic, self.partition)
    }
}

impl Row for QueueWorker {
    const HEADINGS: &'static [&'static str] = &["WORKER", "HOST", "LOCKED", "PROTOCOL"];
    const NARROW: usize = 3;

    fn cells(&self) -> Vec<String> {
        let protocol = if self.is_kafka { "kafka" } else { "grpc" };
        vec![printable(&self.name), self.host.clone(), self.locked.to_string(), protocol.to_owned()]
    }

    fn name(&self) -> String {
        self.name.clone()
    }
}

/// An open record with its partition.
#[derive(Serialize)]
struct Open<'a> {
    partition: &'a QueuePartition,
    job: &'a OpenJob,
}

impl Row for Open<'_> {
    const HEADINGS: &'static [&'static str] =
        &["TOPIC", "PARTITION", "OFFSET", "STATE", "DELIVERIES", "TIME-LEFT", "LOST-A-WORKER", "WORKER"];
    const NARROW: usize = 8;

    fn cells(&self) -> Vec<String> {
        let Open { partition, job } = self;
        let left = job.remaining_ms.map(|ms| moment::span(i64::try_from(ms).unwrap_or(i64::MAX)));
        vec![
            partition.topic.clone(),
            partition.partition.to_string(),
            job.offset.to_string(),
            job.state.as_str().to_owned(),
            job.deliveries.to_string(),
            left.unwrap_or_else(|| "-".to_owned()),
            if job.has_expired { "yes" } else { "no" }.to_owned(),
            printable(job.worker.as_deref().unwrap_or("-")),
        ]
    }

    fn name(&self) -> String {
        self.job.offset.to_string()
    }
}
