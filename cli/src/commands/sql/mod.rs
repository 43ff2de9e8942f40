//! `flowstone sql`: answers a query over topics, and prints the rows as they come.

mod printer;

use crate::command_line::args::Common;
use crate::connect::connect;
use crate::connect::registry::OtherRegistry;
use crate::failure::{Exit, Failure, Outcome, exit_of};
use crate::output::status::Progress;
use crate::output::stdio::{say, stdout_closed};
use crate::output::{self, Format, Shown, counted};
use crate::signals::StopSignals;
use crate::values::{moment, size};
use clap::Args;
use flowstone_basics::text::{decode, printable};
use flowstone_sql::{Error, ErrorKind, Limits, Mode, Query, Rows, TEXT_BYTES_MAX};
use printer::{Form, Printer};
use serde::Serialize;
use std::fs::File;
use std::io::{self, IsTerminal, Read};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tokio::time::{MissedTickBehavior, interval_at};

/// Longest time for which a table's first rows wait for more, to learn the widths of its columns.
const TICK: Duration = Duration::from_millis(500);
const WARN_OF_LATE_EVERY: Duration = Duration::from_secs(10);

const EXAMPLES: &str = "\
A topic is a table with a column for each field of its values. The query reads the committed records that the topics have at
its start, needs only the permission `read`, and creates nothing.

With -o json, each row is an object on a line of its own. With --follow, a later row replaces an earlier one of the same
group, and `_withdrawn` marks a row that is gone.

Exit code 2: the query is refused. 1: a record does not fit, or sorting needs more memory; the rows so far are not the whole answer.

Examples:
  flowstone sql 'SELECT status, count(*) AS orders FROM orders GROUP BY status'
  flowstone sql 'SELECT * FROM \"shop.public.orders\" LIMIT 10' -o json
  flowstone sql 'SELECT id, total FROM orders WHERE total > 100' --follow
  flowstone sql -f report.sql --csv > report.csv";

/// Answer an SQL query over topics: filters, groups, windows and joins
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct SqlArgs {
    /// A SELECT, after any CREATE TABLE. Without it, or with -, it comes from stdin
    #[arg(value_name = "TEXT")]
    text: Option<String>,

    /// Take the query from this file; - is stdin
    #[arg(short, long, value_name = "FILE", conflicts_with = "text")]
    file: Option<PathBuf>,

    /// Go on with new records, until Ctrl-C
    #[arg(long)]
    follow: bool,

    /// With --follow: how long windows and joins wait for records that are out of order [default: 1m]
    #[arg(long, value_name = "SPAN", requires = "follow", value_parser = moment::parse_span_with_unit)]
    grace: Option<Duration>,

    /// Print CSV. Null is an empty cell, and a text that a spreadsheet would run gets an apostrophe in front
    #[arg(long)]
    csv: bool,

    /// Memory for groups, joins and sorting. Groups and joins beyond it go to a temporary folder
    #[arg(long, value_name = "SIZE", default_value = "256MiB", value_parser = size::within(16 << 20..=u32::MAX))]
    memory: u32,

    /// Only show the query's columns and steps, and the columns that were found in its topics
    #[arg(long, conflicts_with = "csv")]
    explain: bool,

    #[command(flatten)]
    registry: OtherRegistry,
}

impl SqlArgs {
    fn form(&self, format: Format) -> Outcome<Form> {
        Ok(match format {
            Format::Table if self.csv => Form::Csv,
            _ if self.csv => return Err(Failure::usage("--csv and -o cannot be used together")),
            Format::Table | Format::Wide => Form::Table,
            Format::Json => Form::Json,
            Format::Yaml => Form::Yaml,
            Format::Name => Form::FirstColumn,
        })
    }

    fn read_text(&self) -> Outcome<String> {
        match (self.text.as_deref(), self.file.as_deref()) {
            (Some("-"), _) => read("stdin", Ok(io::stdin())),
            (Some(text), _) if text.to_ascii_lowercase().ends_with(".sql") && Path::new(text).is_file() => {
                Err(Failure::usage(format!("{text} is a file; write -f before it")))
            }
            (Some(text), _) => Ok(text.to_owned()),
            (None, Some(path)) if path != Path::new("-") => read(&path.to_string_lossy(), File::open(path)),
            (None, None) if io::stdin().is_terminal() => {
                Err(Failure::usage("give a query, as in: flowstone sql 'SELECT * FROM orders LIMIT 10'"))
            }
            (None, _) => read("stdin", Ok(io::stdin())),
        }
    }
}

fn read(name: &str, source: io::Result<impl Read>) -> Outcome<String> {
    // UTF-16 takes twice the bytes, and a mark.
    const BYTES_MAX: usize = 2 * TEXT_BYTES_MAX + 2;
    let cannot = |why: String| Failure::usage(format!("cannot read the query from {name}: {why}"));
    let mut bytes = Vec::new();
    let read = source.and_then(|source| source.take(BYTES_MAX as u64 + 1).read_to_end(&mut bytes));
    if read.map_err(|error| cannot(error.to_string()))? > BYTES_MAX {
        return Err(cannot(format!("a query may have {}", output::bytes(TEXT_BYTES_MAX as u64))));
    }
    Ok(decode(&bytes).map_err(|error| cannot(error.to_string()))?.into_owned())
}

pub(crate) async fn run(args: SqlArgs, common: &Common) -> Outcome {
    let (form, text) = (args.form(common.output)?, args.read_text()?);
    let registry = args.registry.chosen(&common.other_registry, common.timeout)?;
    let client = connect(common).await?;
    let mode = if args.follow { Mode::Follow } else { Mode::Once };
    let query = flowstone_sql::compile_with(&client, registry, &text, mode).await?;
    if args.explain {
        return output::print(common.output, &Explained::of(&query));
    }
    let may_withdraw = args.follow && query.has_key();
    if may_withdraw && form == Form::FirstColumn {
        return Err(Failure::usage("this query may withdraw rows, which -o name cannot show; use -o json"));
    }
    let mut limits = Limits { memory_bytes: args.memory as usize, ..Limits::default() };
    limits.grace = args.grace.unwrap_or(limits.grace);

    let mut signals = StopSignals::new()?;
    let mut printer = Printer::new(form, query.columns(), may_withdraw);
    let mut rows = query.rows(&client, limits).await?;
    let mut late = Late { told: 0, at: None };
    let printed = tokio::select! {
        biased;
        // Ctrl-C is the usual end of --follow. Otherwise rows are missing.
        () = signals.next() => if args.follow { Ok(()) } else { Err(Failure::failed("interrupted before the end")) },
        () = stdout_closed() => Err(Failure::OutputClosed),
        printed = print_all(&mut rows, &mut printer, &mut late, args.follow) => printed,
    };
    late.tell(rows.late_records());
    rows.stop().await;
    printed
}

async fn print_all(rows: &mut Rows, printer: &mut Printer, late: &mut Late, follows: bool) -> Outcome {
    let (began, progress) = (Instant::now(), if follows { Progress::hidden() } else { Progress::new() });
    let mut ticks = interval_at((began + TICK).into(), TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let mut ended = None;
        tokio::select! {
            batch = rows.next() => match batch {
                Ok(Some(batch)) => printer.add(&batch),
                Ok(None) => ended = Some(Ok(())),
                Err(error) => ended = Some(Err(error)),
            },
            _ = ticks.tick() => {
                printer.release();
                progress.show(|| format!("reading for {} s", began.elapsed().as_secs()));
                if late.at.is_none_or(|at| at.elapsed() >= WARN_OF_LATE_EVERY) {
                    late.tell(rows.late_records());
                }
            }
        }
        match &ended {
            Some(Ok(())) => printer.finish(),
            Some(Err(_)) => printer.release(),
            None => {}
        }
        let bytes = printer.take();
        if !bytes.is_empty() {
            progress.clear();
            // On another thread, so that Ctrl-C works while the reader of stdout is stalled.
            let written = tokio::task::spawn_blocking(move || output::print_bytes(&bytes)).await;
            written.map_err(|error| Failure::failed(format!("cannot write to stdout: {error}")))??;
        }
        if let Some(ended) = ended {
            return Ok(ended?);
        }
    }
}

/// The late records of which the user knows.
struct Late {
    told: u64,
    /// Time of the last warning.
    at: Option<Instant>,
}

impl Late {
    fn tell(&mut self, count: u64) {
        if count > self.told {
            let records = counted(count, "record");
            say(format_args!("warning: {records} came too late, and did not count; a longer --grace waits for them"));
            *self = Late { told: count, at: Some(Instant::now()) };
        }
    }
}

/// What `--explain` prints.
#[derive(Serialize)]
struct Explained {
    columns: Vec<ExplainedColumn>,
    plan: Vec<String>,
    growing_state: Vec<String>,
    declarations: String,
}

#[derive(Serialize)]
struct ExplainedColumn {
    name: String,
    r#type: String,
}

impl Explained {
    fn of(query: &Query) -> Self {
        let columns =
            query.columns().iter().map(|it| ExplainedColumn { name: it.name.clone(), r#type: it.kind.to_string() });
        Self {
            columns: columns.collect(),
            plan: query.plan(),
            growing_state: query.growing_state(),
            declarations: query.declarations(),
        }
    }
}

impl Shown for Explained {
    fn table(&self, _wide: bool) -> String {
        let columns = self.columns.iter().map(|it| vec![it.name.clone(), it.r#type.clone()]);
        let sections = [
            ("Columns", output::aligned(&Vec::from_iter(columns))),
            ("Steps", self.plan.join("\n")),
            ("State that grows", self.growing_state.join("\n")),
            ("Found in the topics", self.declarations.clone()),
        ];
        let shown = sections.iter().filter(|(_, text)| !text.is_empty()).map(|(heading, text)| {
            text.lines().fold(format!("{heading}:\n"), |section, line| section + "  " + &printable(line) + "\n")
        });
        Vec::from_iter(shown).join("\n")
    }

    fn name(&self) -> String {
        Vec::from_iter(self.columns.iter().map(|it| printable(&it.name))).join("\n")
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let exit = match error.kind() {
            ErrorKind::Refused => Exit::Usage,
            ErrorKind::NotFound => Exit::NotFound,
            ErrorKind::Denied => Exit::Denied,
            ErrorKind::Cluster => error.client_error().map_or(Exit::Unreachable, exit_of),
            ErrorKind::BadRecord | ErrorKind::Limit | ErrorKind::Failed => Exit::Failed,
        };
        Failure::new(exit, error.to_string())
    }
}
