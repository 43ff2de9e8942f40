//! `flowstone consume`: reads records and prints them.

mod ends;
mod group;
mod left_out;
mod reader;

use crate::command_line::args::Common;
use crate::connect::connect;
use crate::connect::registry::OtherRegistry;
use crate::failure::{Exit, Failure, Outcome};
use crate::output::decoded::{Schemas, Undecoded};
use crate::output::print_bytes;
use crate::output::record_form::Form;
use crate::output::stdio::{remark, say, stdout_closed};
use crate::output::template::Template;
use crate::values::moment;
use crate::values::position::{From, Until};
use crate::values::topics::Topics;
use clap::{Args, ValueEnum};
use ends::{Ends, Goal};
use flowstone_client::{Client, Isolation, OffsetSpec, Position, RecordBatch, RecordRef, StartAt, StopAt};
use flowstone_notation::{Decoding, Filter, RecordView, Verdict};
use futures::FutureExt;
use left_out::LeftOut;
use reader::Reader;
use std::collections::HashMap;
use std::ops::Range;
use std::time::{Duration, Instant};

/// Size at which the output buffer is flushed to stdout, even if more records are ready to print.
const PRINT_BYTES: usize = 256 << 10;
/// Interval at which an idle consumer checks whether it has reached the offsets where it should stop.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// How long the command waits for a record before it prints a "waiting for" message.
const PATIENCE: Duration = Duration::from_secs(1);

const EXAMPLES: &str = "\
Examples:
  flowstone consume orders                     All existing and new records, until Ctrl-C
  flowstone consume orders -e                  All existing records, then stop
  flowstone consume orders --from -10 -e       The last 10 records of each partition
  flowstone consume orders --from @-1h -e      The last hour
  flowstone consume 'orders.*' bills           All topics that begin with orders, and bills
  flowstone consume orders -g billing          As a member of the group billing
  flowstone consume orders --filter declined   Only records that have this word
  flowstone consume orders --decode            Avro and Protobuf as JSON
  flowstone consume orders -f '%k: %v\\n'       Keys and values";

/// Read records from topics, and print the value of each on a line
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct ConsumeArgs {
    /// Topics to read: names, or regular expressions for whole names such as 'orders.*'
    #[arg(required = true, value_name = "TOPIC")]
    topics: Vec<String>,

    /// Read only this partition of each topic; may be given several times
    #[arg(short, long = "partition", value_name = "PARTITION", value_parser = clap::value_parser!(i32).range(0..))]
    partitions: Vec<i32>,

    /// Read as a member of this consumer group: its members share the partitions, and reading continues at the group's
    /// committed offsets. Printed records are committed
    #[arg(short, long)]
    group: Option<String>,

    /// Where to begin: start, end, an offset, -N (the last N records of each partition) or @TIME (2026-01-31T12:00:00Z,
    /// milliseconds since 1970, or @-1h for an hour ago). With -g, only for partitions for which the group has no
    /// committed offset
    #[arg(long, value_name = "POSITION", default_value = "start", allow_hyphen_values = true)]
    from: From,

    /// Where to stop: end, an offset or @TIME. The record there is not printed. A partition that ends before the offset
    /// is read to its end; if no partition has the offset yet, the command waits for more records, unless -e is given
    /// too
    #[arg(long, value_name = "POSITION")]
    until: Option<Until>,

    /// With --until @TIME: read to the end, and print exactly the records of these times, also those that arrived late.
    /// On by default, except with -g. --late=false stops at the first later record, which is faster
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true",
          requires = "until", conflicts_with = "group")]
    late: Option<bool>,

    /// Print only the records that match: a word, or comparisons such as "key = o-17" or "value.total > 100 and not
    /// header.source ~ '^test'". -n counts these. With -g, the others are committed too. It sees the fields of
    /// records that name a schema
    #[arg(long, value_name = "FILTER", allow_hyphen_values = true)]
    filter: Option<Filter>,

    /// Stop after COUNT records, over all partitions
    #[arg(short = 'n', long = "count", value_name = "COUNT")]
    count: Option<u64>,

    /// Stop where the partitions end now
    #[arg(short = 'e', long = "to-end")]
    to_end: bool,

    /// Read from replicas in this rack where there are any, rather than from the leaders
    #[arg(long, value_name = "RACK")]
    rack: Option<String>,

    /// Which records of transactions to read
    #[arg(long, value_enum, value_name = "LEVEL", default_value_t)]
    isolation: IsolationArg,

    /// What to print of a record: %t topic, %p partition, %o offset, %k key, %v value, %h headers, %T timestamp in
    /// ms, %% a per cent sign, and \n \t \xNN. No line end is added. %K, %V and %H write binary numbers as text
    #[arg(short, long, value_name = "TEMPLATE")]
    format: Option<Template>,

    /// Print keys and values that name a schema as JSON. One that cannot be decoded is printed as it is stored, with a
    /// warning, and the exit code is 1
    #[arg(long)]
    decode: bool,

    #[command(flatten)]
    other_registry: Box<OtherRegistry>,
}

impl ConsumeArgs {
    /// Returns whether the read goes on to the end, and selects by time. A group would commit the later records.
    fn finds_late_records(&self) -> bool {
        self.late.unwrap_or(self.group.is_none() && matches!(self.until, Some(Until::Time(_))))
    }
}

/// Isolation level chosen with `--isolation`: whether records of open and aborted transactions are read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
#[value(rename_all = "snake_case")]
enum IsolationArg {
    /// Records of committed transactions, and records without a transaction.
    #[default]
    ReadCommitted,
    /// Records of open and aborted transactions too.
    ReadUncommitted,
}

impl IsolationArg {
    fn to_client(self) -> Isolation {
        match self {
            Self::ReadCommitted => Isolation::ReadCommitted,
            Self::ReadUncommitted => Isolation::ReadUncommitted,
        }
    }

    fn is_committed(self) -> bool {
        self == Self::ReadCommitted
    }
}

pub(crate) async fn run(args: ConsumeArgs, common: &Common) -> Outcome {
    let form = Form::choose("consume", args.format.clone(), common.output)?;
    let topics = Topics::parse(&args.topics)?;
    let times = match (args.finds_late_records(), args.from, args.until) {
        (false, ..) => None,
        (true, From::Time(from), Some(Until::Time(until))) => Some(from..until),
        (true, _, Some(Until::Time(until))) => Some(i64::MIN..until),
        (true, ..) => return Err(Failure::usage("--late needs a time in --until, such as --until @-1h")),
    };
    let client = connect(common).await?;
    if !args.isolation.is_committed() {
        say(format_args!("note: records of aborted and open transactions are printed too, and are not marked"));
    }
    let filter = args.filter.clone();
    let registry = (args.decode || filter.is_some()).then(|| common.registry(&args.other_registry, &client));
    let schemas = registry.transpose()?.map(|it| Schemas::new(it, args.decode.then_some(&form), filter.as_ref()));
    let (undecoded, left, printed) = (Undecoded::default(), args.count, Vec::new());
    let printing = Printing { form, filter, times, schemas, undecoded, has_met_undecoded: false, left, printed };
    // The lookup runs beside the read, so that it delays no record. Both see about the same ends.
    let mut looking = std::pin::pin!(futures::future::maybe_done(LeftOut::look_up(&client, &args, &topics)));
    let mut reading = std::pin::pin!(read(&client, &args, &topics, printing, common));
    tokio::select! {
        biased;
        done = &mut reading => done?,
        () = &mut looking => reading.await?,
    }
    if tokio::time::timeout(PATIENCE, &mut looking).await.is_ok()
        && let Some(Ok(left_out)) = looking.take_output()
    {
        left_out.report();
    }
    Ok(())
}

async fn read(
    client: &Client,
    args: &ConsumeArgs,
    topics: &Topics,
    mut printing: Printing,
    common: &Common,
) -> Outcome {
    if let Some(group) = &args.group {
        return group::run(client, args, group, topics, printing, common).await;
    }
    let (reader, ends) = build(client, args, topics).await?;
    let done = tokio::select! {
        biased;
        // Ctrl-C is the usual way to end reading without a limit. With a limit, wanted records are missing, so it is a
        // failure.
        _ = tokio::signal::ctrl_c() => match (args.count, Goal::new(args)) {
            (None, Goal::Never) => Ok(()),
            _ => Err(Failure::failed("interrupted before the end")),
        },
        () = stdout_closed() => Err(Failure::OutputClosed),
        done = print_all(reader, ends, &mut printing, common) => done,
    };
    done.and_then(|()| printing.undecoded.outcome())
}

/// Returns all partitions of these topics, or only the partitions that `--partition` names.
async fn places(client: &Client, args: &ConsumeArgs, topics: &[String]) -> Outcome<Vec<(String, i32)>> {
    let mut places = Vec::new();
    for topic in topics {
        let partitions = match &args.partitions[..] {
            [] => (0..client.partition_count(topic).await?).collect(),
            partitions => partitions.to_vec(),
        };
        places.extend(partitions.into_iter().map(|partition| (topic.clone(), partition)));
    }
    Ok(places)
}

fn start_at(from: From) -> StartAt {
    match from {
        From::Start => StartAt::Earliest,
        From::End => StartAt::Latest,
        From::Offset(offset) => StartAt::Offset(offset),
        From::Last(records) => StartAt::FromEnd(records),
        From::Time(ms) => StartAt::Timestamp(ms),
    }
}

async fn build(client: &Client, args: &ConsumeArgs, topics: &Topics) -> Outcome<(Reader, Ends)> {
    // List the topics before the names are resolved, so that a topic created in between counts as new.
    let there = if topics.pattern().is_some() { client.admin().list_topics().await? } else { Vec::new() };
    let names = topics.resolve(client).await?;
    let places = places(client, args, &names).await?;
    let goal = Goal::new(args);
    let mut consumer = client.consumer().start_at(start_at(args.from)).isolation(args.isolation.to_client());
    consumer = consumer.stop_at(match goal {
        Goal::Never => StopAt::Never,
        Goal::End => StopAt::End,
        Goal::Time(ms) => StopAt::Timestamp(ms),
        Goal::Offset(offset) | Goal::OffsetOrEnd(offset) => StopAt::Offset(offset),
    });
    if let Some(rack) = &args.rack {
        consumer = consumer.rack(rack);
    }
    if let From::Offset(offset) = args.from {
        for end in shorter_than(client, offset, &places).await?? {
            consumer = consumer.partition_at(&*end.topic, end.partition, StartAt::Offset(end.offset));
        }
    }
    if args.partitions.is_empty() {
        consumer = consumer.topics(&names);
    } else {
        for (topic, partition) in &places {
            consumer = consumer.partition(topic, *partition);
        }
    }
    let reader = Reader::new(consumer.build().await?);
    if goal == Goal::Never && args.partitions.is_empty() && topics.pattern().is_some() {
        let known: HashMap<_, _> = there
            .into_iter()
            .filter(|topic| names.contains(&topic.name))
            .map(|topic| (topic.name, topic.topic_id))
            .collect();
        let ends = Ends::look_up(client, args, places).await?;
        return Ok((reader.with_later_topics(client, args, topics.clone(), known), ends));
    }
    // The consumer stops on its own, except if it reads up to an offset that some partitions do not reach.
    let places = if matches!(goal, Goal::Offset(_) | Goal::OffsetOrEnd(_)) { places } else { Vec::new() };
    Ok((reader, Ends::look_up(client, args, places).await?))
}

/// Checks that `offset`, given with `--from`, is in range for the given partitions. Returns the high watermark of each
/// partition that ends before `offset`.
///
/// The outer `Result` is an error if the offset lookup fails. The inner `Result` is an error if `offset` is beyond the
/// end of every partition, or below the log start of any partition. A read from such an offset would hang or end at
/// once.
async fn shorter_than(client: &Client, offset: i64, places: &[(String, i32)]) -> Outcome<Outcome<Vec<Position>>> {
    let queries: Vec<_> = places.iter().map(|(topic, number)| (topic.as_str(), *number, OffsetSpec::Start)).collect();
    let found = client.admin().list_offsets(&queries).await?;
    let reaches = |place: &flowstone_client::OffsetInfo| offset <= place.high_watermark;
    let somewhere = found.iter().any(reaches);
    if let Some(place) = found.iter().find(|place| offset < place.log_start || !somewhere) {
        return Ok(Err(Failure::failed(format!(
            "offset {offset} is out of range: {}/{} has {} to {}; choose one of these, or --from start, end, -N, @TIME",
            place.topic, place.partition, place.log_start, place.high_watermark
        ))));
    }
    let shorter = found.iter().filter(|place| !reaches(place));
    Ok(Ok(shorter.map(|place| Position::new(&place.topic, place.partition, place.high_watermark)).collect()))
}

/// Prints records until the limit set by `-n`, `-e` or `--until` is reached.
///
/// If the offsets at which to stop are known, the command fails when no record arrives within `--timeout`, because the
/// remaining records already exist. Otherwise the command keeps waiting, because the topic may simply be idle.
async fn print_all(mut reader: Reader, mut ends: Ends, printing: &mut Printing, common: &Common) -> Outcome {
    let mut waiting_since = None;
    let mut is_wait_reported = false;
    while printing.left != Some(0) {
        let batch = match reader.next_batch().now_or_never() {
            Some(batch) => batch,
            None => {
                // No records are available, so write the buffered output before waiting. Writing may also block, for
                // example if a pager reads the output.
                printing.flush()?;
                let silence = waiting_since.get_or_insert_with(Instant::now).elapsed();
                let known = ends.positions();
                if known.as_ref().is_some_and(|known| !known.is_empty() && reader.has_reached(known)) {
                    return Ok(());
                }
                if known.is_some() && silence >= common.timeout {
                    return Err(Failure::new(
                        Exit::Unreachable,
                        format!(
                            "no records came from {} for {}; is the broker running? `flowstone cluster health` shows other \
                             causes; --timeout waits longer",
                            common.server,
                            moment::span(i64::try_from(common.timeout.as_millis()).unwrap_or(i64::MAX))
                        ),
                    ));
                }
                if known.is_none() && silence >= PATIENCE && !is_wait_reported {
                    remark(format_args!("waiting for {}", ends.waited_for(printing.left)));
                    is_wait_reported = true;
                }
                let look = if ends.are_watched() { LOOK_EVERY } else { PATIENCE.min(common.timeout) };
                match tokio::time::timeout(look, reader.next_batch()).await {
                    Ok(batch) => batch,
                    Err(_) => continue,
                }
            }
        };
        waiting_since = None;
        match batch {
            None => break,
            Some(batch) => {
                let batch = batch.map_err(|error| {
                    // Print the records that came before the error.
                    printing.flush().err().unwrap_or_else(|| Failure::from(error))
                })?;
                printing.load_schemas(&batch).await?;
                printing.take_until(&batch, ends.until(batch.topic(), batch.partition()))?;
            }
        }
    }
    printing.flush()
}

#[derive(Debug)]
struct Printing {
    form: Form,
    filter: Option<Filter>,
    /// The wanted timestamps, if late records are searched for.
    times: Option<Range<i64>>,
    /// `None` without `--decode` and `--filter`.
    schemas: Option<Schemas>,
    undecoded: Undecoded,
    /// Whether a record was left out because the filter could not decode it.
    has_met_undecoded: bool,
    /// Number of records left to print before the limit of `-n`; `None` without a limit.
    left: Option<u64>,
    printed: Vec<u8>,
}

impl Printing {
    /// Loads the schemas that the next batch needs. Fails if the registry cannot be reached.
    async fn load_schemas(&mut self, batch: &RecordBatch) -> Outcome {
        let Some(schemas) = &mut self.schemas else { return Ok(()) };
        if schemas.note(batch) {
            // Printed records must not wait in the buffer for the registry.
            print_bytes(&self.printed)?;
            self.printed.clear();
            schemas.decoder.load().await?;
        }
        Ok(())
    }

    /// Prints a batch's records until the offset `until` (exclusive) or the `-n` limit is reached. Returns the offset
    /// of the first unprinted record, or `None` if all were printed.
    fn take_until(&mut self, batch: &RecordBatch, until: i64) -> Outcome<Option<i64>> {
        for record in batch {
            if self.left == Some(0) || record.offset() >= until {
                return Ok(Some(record.offset()));
            }
            if self.times.as_ref().is_some_and(|times| !times.contains(&record.timestamp())) || !self.take(record) {
                continue;
            }
            self.left = self.left.map(|left| left - 1);
            if self.printed.len() >= PRINT_BYTES {
                self.flush()?;
            }
        }
        // Rare matches would otherwise wait in the buffer until a long search ends.
        if self.filter.is_some() || self.times.is_some() {
            self.flush()?;
        }
        Ok(None)
    }

    /// Prints a record to the buffer if the filter selects it. Returns whether it does.
    fn take(&mut self, record: RecordRef<'_>) -> bool {
        let Some(schemas) = &self.schemas else {
            self.form.render(record.value_bytes(), || record.into(), &mut self.printed);
            return true;
        };
        let record = RecordView::from(record);
        let decoding = Decoding::new(&record, Some(&schemas.decoder));
        let verdict = self.filter.as_ref().map_or(Verdict::Match, |filter| filter.test_decoded(&decoding));
        if verdict == Verdict::Match {
            schemas.render(&self.form, &decoding, &mut self.undecoded, &mut self.printed);
        } else if verdict == Verdict::NotDecoded
            && !self.undecoded.leave_out(&decoding)
            && !std::mem::replace(&mut self.has_met_undecoded, true)
        {
            let RecordView { topic, partition, offset, .. } = record;
            let has_types = self.filter.as_ref().is_some_and(Filter::has_types);
            let is_decoded = |part: &flowstone_registry::Part| decoding.json(*part).is_some();
            let what = if has_types {
                "that it cannot decode"
            } else if self.filter.as_ref().is_some_and(|filter| filter.parts().iter().all(is_decoded)) {
                "in which it compares a time with something else"
            } else {
                "that are not JSON"
            };
            let why = decoding.failures().next().map(|(_, error)| format!(" ({error})")).unwrap_or_default();
            say(format_args!("--filter leaves out records {what}, first {topic}/{partition} at {offset}{why}"));
        }
        verdict == Verdict::Match
    }

    fn flush(&mut self) -> Outcome {
        if self.printed.is_empty() {
            return Ok(());
        }
        print_bytes(&self.printed)?;
        self.printed.clear();
        Ok(())
    }
}
