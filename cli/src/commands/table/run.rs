//! `flowstone table run`: runs a writer, and shows its progress.

use super::lake::LakeAccess;
use super::run_many::{self, Selection};
use crate::command_line::args::Common;
use crate::connect;
use crate::connect::registry::OtherRegistry;
use crate::failure::{Failure, Outcome};
use crate::memory;
use crate::output::status::LongWait;
use crate::output::stdio::say;
use crate::output::{self, Shown, counted, shell};
use crate::scrapes;
use crate::signals::{StopSignals, interrupt};
use crate::values::topics::Topics;
use crate::values::{moment, name_pattern, size};
use clap::{Args, ValueEnum};
use flowstone_table_client::writer::{self, Connections, Event, Monitor, SchemaChoice, Settings, Source};
use flowstone_table_client::{Lake, sql};
use flowstone_tables::Period;
use serde::Serialize;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Once;
use std::time::Duration;
use tokio::sync::watch;

const DRAW_EVERY: Duration = Duration::from_millis(250);
const MEMORY_DEFAULT: u32 = 256 << 20;

const EXAMPLES: &str = "\
Examples:
  flowstone table run orders --to ./lake --once           Up to the topic's present end
  flowstone table run orders --to s3://lake/tables        Keep a table in a bucket current
  flowstone table run orders --to http://localhost:8181   The same through a REST catalog
  flowstone table run 'shop.*' --to ./lake                A table for each matching topic, also for new ones";

/// Copy a topic into a table, and keep the table current
///
/// Each committed record becomes exactly one row. The table stores how far it has read, so the command goes on there.
/// Several processes share the partitions. Whoever can read the table's files can read the topic's history.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct RunArgs {
    /// The topic, or a regular expression such as 'shop.*' for many
    topic: String,

    /// A directory, s3://BUCKET/PREFIX, or the URL of a REST catalog
    #[arg(long, aliases = ["in", "lake"], value_name = "LAKE", env = "FLOWSTONE_LAKE")]
    to: String,

    /// Name of the table [default: the topic's]
    #[arg(long, value_name = "NAME")]
    table: Option<String>,

    /// With a pattern: leave out this topic, or those that match. May be repeated
    #[arg(long, value_name = "TOPIC")]
    except: Vec<String>,

    /// With a pattern: memory for the rows and files of all tables [default: 256MiB]
    #[arg(long, value_name = "SIZE", value_parser = size::within(64 << 20..=u32::MAX))]
    memory: Option<u32>,

    /// Partition a new table by the time of its records
    #[arg(long, value_enum, value_name = "PERIOD")]
    partition_by: Option<PartitionBy>,

    /// End when the table has the records that the topic has now, or after an outage of --timeout
    #[arg(long, alias = "to-end")]
    once: bool,

    /// Time between commits
    #[arg(long, value_name = "SPAN", default_value = "60s", value_parser = moment::parse_span_with_unit)]
    commit_every: Duration,

    /// Commit earlier with this much Parquet in memory. Merges make files of up to four times the size
    #[arg(long, value_name = "SIZE", default_value = "32MiB", value_parser = size::within(1 << 10..=128 << 20))]
    commit_size: u32,

    /// Which schema gives a value its columns
    #[arg(long, value_enum, value_name = "WHICH", default_value = "named")]
    schema: WhichSchema,

    /// What to do with a record that does not decode or fit
    #[arg(long, value_enum, value_name = "ACTION", default_value = "keep")]
    bad: OnBad,

    /// What to do with a record whose schema this user may not read
    #[arg(long, value_enum, value_name = "ACTION", default_value = "wait")]
    denied: OnDenied,

    /// Drop files whose rows are all older than this, such as 400d [default: rows stay for ever]
    #[arg(long, value_name = "SPAN", value_parser = parse_keep)]
    keep: Option<Duration>,

    /// Keep replaced snapshots for this long. A query that takes longer may fail
    #[arg(long, value_name = "SPAN", default_value = "1h", value_parser = moment::parse_span_with_unit)]
    keep_snapshots: Duration,

    /// Merge no files and expire only the snapshots beyond the newest 5000, because the catalog does the rest
    #[arg(long, conflicts_with_all = ["keep", "keep_snapshots"])]
    no_upkeep: bool,

    /// Read from replicas in this rack where there are any, rather than from the leaders
    #[arg(long, value_name = "RACK")]
    rack: Option<String>,

    /// Serve /metrics and /readyz at this address
    #[arg(long, value_name = "IP:PORT")]
    metrics: Option<SocketAddr>,

    #[command(flatten)]
    access: LakeAccess,

    #[command(flatten)]
    registry: OtherRegistry,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum WhichSchema {
    /// The one that the record names, if any
    Named,
    /// Also, for plain JSON, the newest JSON Schema of the subject TOPIC-value
    Latest,
    /// None: for binary values that only seem to name one
    None,
}

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
enum OnBad {
    /// Add a row with _raw and _error
    Keep,
    /// Commit the records before it, and fail
    Stop,
}

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
enum OnDenied {
    /// Wait for the permission, unless the subject TOPIC-value can be read: then the record is a bad one
    Wait,
    /// It is always a bad record
    Keep,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum PartitionBy {
    /// A day in UTC
    Day,
    /// An hour
    Hour,
}

#[derive(Serialize)]
struct Added<'a> {
    table: &'a str,
    rows: u64,
    bad_records: u64,
    commits: u64,
}

impl Shown for Added<'_> {
    fn table(&self, _wide: bool) -> String {
        String::new()
    }

    fn name(&self) -> String {
        self.table.to_owned()
    }
}

impl RunArgs {
    fn settings(&self, common: &Common) -> Outcome<Settings> {
        if self.commit_every.is_zero() {
            return Err(Failure::usage("--commit-every must be longer than zero"));
        }
        let mut settings = Settings::new(self.topic.clone(), self.table.as_ref().unwrap_or(&self.topic).clone());
        settings.is_once = self.once;
        settings.patience = self.once.then_some(common.timeout);
        settings.commit_interval = self.commit_every;
        settings.commit_bytes = self.commit_size as usize;
        settings.has_upkeep = !self.no_upkeep;
        settings.keep = self.keep;
        settings.keep_snapshots = self.keep_snapshots;
        settings.stops_at_bad = self.bad == OnBad::Stop;
        settings.is_denied_bad = self.denied == OnDenied::Keep;
        settings.partition_by = self.partition_by.map(|period| match period {
            PartitionBy::Day => Period::Day,
            PartitionBy::Hour => Period::Hour,
        });
        settings.schema = match self.schema {
            WhichSchema::Named => SchemaChoice::Named,
            WhichSchema::Latest => SchemaChoice::Latest,
            WhichSchema::None => SchemaChoice::Ignored,
        };
        Ok(settings)
    }

    /// Returns the selected topics, or `None` if the command names a single one.
    fn selection(&self) -> Outcome<Option<Selection>> {
        match name_pattern::parse(&self.topic)? {
            Some(_) if self.table.is_some() => {
                Err(Failure::usage("with a pattern, each table has its topic's name; leave out --table"))
            }
            Some(pattern) => {
                let except = Topics::parse(&self.except)?;
                Ok(Some(Selection { text: self.topic.clone(), pattern, except }))
            }
            None if self.memory.is_some() || !self.except.is_empty() => Err(Failure::usage(
                "--memory and --except need a pattern, such as 'shop.*'; for one table, --commit-size sets the memory",
            )),
            None => Ok(None),
        }
    }
}

/// Refuses short spans, because a user who means days by `400`, or months by `12m`, would lose nearly all rows.
fn parse_keep(text: &str) -> Result<Duration, String> {
    let is_long = |span: &Duration| span.as_secs() >= 3600 && !text.contains(['m', 'M']);
    moment::parse_span_with_unit(text).ok().filter(is_long).ok_or_else(|| {
        "write it in hours, days or weeks, such as 400d for 400 days; a month is 30d, and the least is 1h".to_owned()
    })
}

pub(super) async fn run(args: &RunArgs, common: &Common) -> Outcome {
    let mut settings = args.settings(common)?;
    let selection = args.selection()?;
    let lake = args.access.lake(&args.to)?;
    let builder = connect::builder(common)?.rack(args.rack.clone().unwrap_or_default());
    let client = connect::connect_with(common, builder.clone()).await?;
    // With a pattern, the members of all groups would announce the same waits.
    let connections = Connections::new(if selection.is_some() { builder.on_wait(|_| {}) } else { builder });
    let source = Source { registry: common.registry(&args.registry, &client)?, connections, client };
    tokio::spawn(memory::return_unused());

    let Some(selection) = selection else { return run_one(source, &lake, &settings, args.metrics, common).await };
    settings.limit_memory(args.memory.unwrap_or(MEMORY_DEFAULT) as usize);
    run_many::run(&source, &lake, &settings, &selection, args.metrics, common).await
}

async fn run_one(
    source: Source,
    lake: &Lake,
    settings: &Settings,
    metrics: Option<SocketAddr>,
    common: &Common,
) -> Outcome {
    let monitor = Monitor::new(settings, listener(lake.clone(), settings.table.clone()));
    if let Some(address) = metrics {
        let monitor = monitor.clone();
        let answer = move |path: &str| match path {
            "/metrics" => Some(scrapes::metrics(monitor.metrics())),
            "/readyz" => Some(scrapes::readiness(monitor.readiness())),
            _ => None,
        };
        let bound = scrapes::listen(address, answer).await?;
        say(format_args!("the metrics are at http://{bound}/metrics"));
    }

    say(format_args!("copying {} into the table {}", settings.topic, settings.table));
    let signals = StopSignals::new()?;
    let (stop, stopped) = watch::channel(false);
    tokio::select! {
        ended = writer::run(source, lake, settings, &monitor, stopped) => ended?,
        () = interrupt(signals, &stop, common.timeout) => {}
        never = show_progress(&monitor) => match never {},
    }

    let status = monitor.status();
    let table = settings.table.as_str();
    say(format_args!("added {} to the table {table}", counted(status.rows, "row")));
    if settings.is_once && *stop.borrow() {
        return Err(Failure::failed("interrupted; run the command again to go on"));
    }
    output::print_done(
        common.output,
        &Added { table, rows: status.rows, bad_records: status.bad_records, commits: status.commits },
    )
}

/// Returns the function that prints a writer's events. The first commit with rows ends with a query to try.
fn listener(lake: Lake, table: String) -> impl Fn(Event<'_>) + Send + Sync {
    let first = Once::new();
    move |event| match event {
        Event::Committed(rows @ 1.., version) => {
            say(format_args!("{} committed {}", moment::rfc3339(moment::now_ms()), counted(rows, "row")));
            first.call_once(|| {
                let query = format!("SELECT * FROM {} LIMIT 10", sql::source(&lake, &table, version));
                if lake.is_catalog() {
                    say(format_args!("try, in an engine that uses the catalog: {query}"));
                } else if query.contains(['"', '$', '`', '\\', '!']) {
                    say(format_args!("try: duckdb -c {}", shell::quoted(&query)));
                } else {
                    say(format_args!("try: duckdb -c \"{query}\""));
                }
            });
        }
        Event::Warning(text) => say(format_args!("warning: {text}")),
        Event::Note(text) => say(format_args!("note: {text}")),
        _ => {}
    }
}

/// Shows how much is left, whenever the writer has been behind for two looks in a row.
async fn show_progress(monitor: &Monitor) -> Infallible {
    let mut waiting: Option<LongWait> = None;
    loop {
        tokio::time::sleep(DRAW_EVERY).await;
        let status = monitor.status();
        match (&mut waiting, status.unread_offsets) {
            (_, 0) => waiting = None,
            (None, _) => waiting = Some(LongWait::new()),
            (Some(waiting), left) => {
                let read = counted(status.rows + status.pending_rows, "record");
                waiting.show(&format!("the table to catch up: {read} read, about {left} left"));
            }
        }
    }
}
