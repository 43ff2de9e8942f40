//! `flowstone produce`: writes one record for each line of the input, and reports the records that were not
//! acknowledged.

mod csv_lines;
mod schemas;
mod sent;

use crate::command_line::args::{Common, key_value};
use crate::connect::connect;
use crate::failure::{Failure, Outcome};
use crate::input::csv_records::CsvArgs;
use crate::input::lines::{Chunk, LINE_BYTES_MAX};
use crate::input::reader::{Input, ReadAhead};
use crate::output::status::Progress;
use crate::output::stdio::{remark, say, waiting_for};
use crate::output::{Format, shell};
use crate::signals::StopSignals;
use crate::values::escape::unescape;
use crate::values::moment;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, ValueEnum};
use csv_lines::CsvLines;
use flowstone_client::queue::{DELAY_MAX, DELIVER_AT_HEADER, check_deliver_at};
use flowstone_client::{
    Ack, Acks, Client, Compression, ErrorCode, Producer, ProducerBuilder, Record, Transaction, TransactionState,
    TransactionalProducer,
};
use flowstone_notation::record_json::{self, Parsed};
use flowstone_registry::Part;
use schemas::{Encoders, SchemaArgs};
use sent::{End, Pending, Sent};
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// Interval at which acknowledgements are polled while the input is idle. The command polls because awaiting an
/// acknowledgement would make the producer send its batch before the batch is full.
const LOOK_INTERVAL: Duration = Duration::from_millis(5);
/// Maximum wait, after a transaction has committed, for its markers to reach all partitions. Only a leaderless
/// partition makes this slow, and a timeout does not undo the commit.
const MARKERS_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the command waits for its first input before it prints a "waiting for lines" message.
const PATIENCE: Duration = Duration::from_secs(1);
/// Timeout for looking up the topic's `max.message.bytes`. The lookup can be slow because it contacts every partition
/// leader of the topic. A tenth of `--timeout` applies if that is longer.
const LIMITS_WITHIN: Duration = Duration::from_secs(1);
/// Minimum size of the producer's buffer. A larger one is used if the topic's `max.message.bytes` requires it.
const BUFFER_BYTES: usize = 64 << 20;
/// Length up to which a line is always sent, so that the broker decides whether it is too large.
const SENT_LINE_BYTES: usize = 8 << 20;
/// Highest value of a broker's `limits.decompressed_bytes`. No larger record is stored, however well it compresses.
const DECOMPRESSED_BYTES_MAX: usize = 128 << 20;
/// Length of the longest JSON escape for one byte, such as `\u0000`.
const ESCAPE_BYTES_MAX: usize = 6;
/// Highest value to which the producer's record size limit can be set.
const RECORD_BYTES_MAX: usize = 1 << 30;

const EXAMPLES: &str = "\
Examples:
  echo 'hello' | flowstone produce greetings       One record
  flowstone produce orders orders.txt -k :         One record per line; the key ends at the first colon
  flowstone produce orders orders.csv --input csv --key-column id
                                                   One JSON object per row of a spreadsheet
  echo 'order-17:' | flowstone produce orders -k : -Z
                                                   A tombstone: compaction deletes the key order-17
  echo 'hello' | flowstone produce jobs --delay 10m
                                                   A job that queues deliver in ten minutes
  echo '{\"total\":3}' | flowstone produce orders --schema latest
                                                   JSON, stored as Avro or Protobuf
  flowstone consume a -e -o json | flowstone produce b --input json --keep-partitions
                                                   Copy a topic, byte for byte";

/// Write records to a topic: one for each line of a file or of stdin
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct ProduceArgs {
    /// Topic to write to
    topic: String,

    /// Split each line at the first DELIM: the key is before it, the value after it. \t, \n and \xNN are understood. A
    /// line without DELIM is a value with a null key. For a spreadsheet's file, use --input csv
    #[arg(short, long = "key-delimiter", value_name = "DELIM", value_parser = delimiter)]
    key_delimiter: Option<Delimiter>,

    /// Store an empty value as null: a tombstone, with which compaction deletes the key. With --input json, write
    /// "value": null instead. Without -p, a tombstone goes to each partition of a compacted topic that has its key
    #[arg(short = 'Z', long)]
    tombstone: bool,

    /// Partition for all records. Without it, records with the same key go to the same partition, and records without a
    /// key fill one partition after the other
    #[arg(short, long, value_parser = clap::value_parser!(i32).range(0..))]
    partition: Option<i32>,

    /// Header for all records; may be given several times
    #[arg(short = 'H', long = "header", value_name = "KEY=VALUE", value_parser = key_value)]
    headers: Vec<(String, String)>,

    /// Queues deliver each record only this long after it is sent, at most 7d. Other readers get it at once
    #[arg(long, value_name = "SPAN", value_parser = delay)]
    delay: Option<Duration>,

    /// When a record counts as written
    #[arg(long, value_enum, default_value_t)]
    acks: AcksArg,

    /// How records are compressed
    #[arg(long, default_value_t, value_parser = compression())]
    compression: Compression,

    /// Store each record once, even if it has to be sent again. On by default with --acks quorum, otherwise off
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    idempotent: Option<bool>,

    /// Write the whole input in one transaction: readers get all of it or nothing. ID names this job and stays the same
    /// when it is run again; a producer that still uses the ID is fenced
    #[arg(long, value_name = "ID")]
    transactional_id: Option<String>,

    /// Time after which the cluster aborts the transaction if it is still open
    #[arg(long, value_name = "SPAN", default_value = "5m", value_parser = moment::parse_span, requires = "transactional_id")]
    transaction_timeout: Duration,

    /// What the input holds: values, rows of CSV, or whole records in JSON, as `consume -o json` or `kcat -J` prints
    /// them. Of such a record the key, value, headers and timestamp are used; topic and offset are not
    #[arg(long, value_enum, default_value_t, value_name = "FORM")]
    input: InputForm,

    /// With --input json, write each record to the partition in its field `partition`
    #[arg(long, conflicts_with = "partition")]
    keep_partitions: bool,

    /// Keep every byte of a line. Use this flag if values may contain \r, or if the first value may begin with a byte
    /// order mark. Without this flag, the input is read as text: a leading byte order mark is removed, UTF-16 with such
    /// a mark becomes UTF-8, and lines may end in \r\n. If the input is a pipe, or a file with a NUL near its
    /// beginning, \r\n counts as a line end only if the first line ends in it. A file without \n may be read as lines
    /// that end in \r, with a warning. A compressed file is refused, and so is CSV whose lines are not its rows
    #[arg(long)]
    raw: bool,

    /// File to read; stdin without one
    file: Option<PathBuf>,

    #[command(flatten)]
    csv: Box<CsvArgs>,

    #[command(flatten)]
    schemas: Box<SchemaArgs>,
}

/// What the input holds. The flag `--input` selects it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
enum InputForm {
    /// Each line is a value, or with -k a key and a value.
    #[default]
    Lines,
    /// Each line is a record: {"key": ..., "value": ..., "headers": [...], "timestamp": ...}.
    Json,
    /// Each row is a value: a JSON object whose names are the headings in the first row.
    Csv,
}

impl ProduceArgs {
    fn read_ahead(&self, input: Input, line_bytes_max: usize) -> ReadAhead {
        match self.input {
            InputForm::Csv => input.read_csv_ahead(CsvArgs::clone(&self.csv), line_bytes_max),
            InputForm::Lines | InputForm::Json => input.read_ahead(self.raw, line_bytes_max),
        }
    }

    /// Returns the check for CSV that is read as lines. The key of a schema is JSON, so it may have quotes.
    fn csv_lines(&self) -> Option<CsvLines<'_>> {
        let is_text = self.input == InputForm::Lines && !self.raw && self.schemas.key_schema.is_none();
        CsvLines::of(self.file.as_deref(), self.key_delimiter.as_ref().map(|it| &it.0[..])).filter(|_| is_text)
    }
}

/// Acknowledgement level that `--acks` selects: when a record counts as written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum AcksArg {
    /// At once, without an acknowledgement from the broker.
    None,
    /// When its partition's leader has stored it.
    Leader,
    /// When a majority of its replicas have it on disk.
    #[default]
    Quorum,
}

impl AcksArg {
    pub(crate) fn to_client(self) -> Acks {
        match self {
            AcksArg::None => Acks::None,
            AcksArg::Leader => Acks::Leader,
            AcksArg::Quorum => Acks::Quorum,
        }
    }
}

/// Returns the parser for the value of `--compression`, which is the name of a codec.
pub(crate) fn compression() -> impl TypedValueParser<Value = Compression> {
    PossibleValuesParser::new(Compression::ALL.map(Compression::as_str)).try_map(|name| name.parse::<Compression>())
}

fn delay(text: &str) -> Result<Duration, String> {
    let delay = Some(moment::parse_span(text)?).filter(|delay| *delay <= DELAY_MAX);
    delay.ok_or_else(|| "a queue delays a record for at most 7d".to_owned())
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Delimiter(Vec<u8>);

fn delimiter(text: &str) -> Result<Delimiter, String> {
    let bytes = unescape(text)?;
    if bytes.is_empty() { Err("the delimiter is empty".to_owned()) } else { Ok(Delimiter(bytes)) }
}

impl Delimiter {
    fn split<'a>(&self, line: &'a [u8]) -> (Option<&'a [u8]>, &'a [u8]) {
        match memchr::memmem::find(line, &self.0) {
            Some(at) => (Some(&line[..at]), &line[at + self.0.len()..]),
            None => (None, line),
        }
    }
}

pub(crate) async fn run(args: ProduceArgs, common: &Common) -> Outcome {
    let idempotent = check(&args, common)?;
    // From here on, a signal aborts the transaction. So the transaction does not block readers until its timeout.
    let mut signals = StopSignals::new()?;
    let Setup { input, client, producer, mut target, line_bytes_max } = tokio::select! {
        biased;
        () = signals.next() => return Err(Failure::failed("interrupted before anything was sent")),
        ready = set_up(&args, common, idempotent) => ready?,
    };
    let began = Instant::now();
    let is_file = input.is_file();
    let lines = args.read_ahead(input, line_bytes_max);
    let mut producer = match producer {
        AnyProducer::Plain(producer) => {
            let (sent, end) = produce(&Sink::Plain(&producer), &args, &mut target, common, lines, &mut signals).await;
            // With `--acks none`, only closing the producer shows that the broker has received the records. Failures
            // were reported above. If records are still pending, a second signal has ended the wait for them. The
            // producer must then not store more records than the printed count.
            let patience = if sent.pending.is_empty() { common.timeout } else { Duration::ZERO };
            let _ = producer.close(patience).await;
            sent.say_stored(&args.topic, is_file, began.elapsed());
            return sent.outcome(end);
        }
        AnyProducer::Transactional(producer) => *producer,
    };
    let id = args.transactional_id.as_deref().unwrap_or_default();
    let transaction = producer.begin().await?;
    let (sent, end) = produce(&Sink::Transaction(&transaction), &args, &mut target, common, lines, &mut signals).await;
    if !matches!(end, End::Input) || !sent.is_whole() {
        let fate = match transaction.abort().await {
            Ok(()) => "the transaction was aborted; none of its records count".to_owned(),
            Err(error) => format!("the transaction is not committed, and its abort failed ({error})"),
        };
        let _ = producer.close(common.timeout).await;
        return Err(sent.outcome(end).err().unwrap_or_else(|| Failure::failed("interrupted")).context(fate));
    }
    let ended = transaction.commit().await;
    // Closing the producer finds out whether the transaction is committed if the commit got no answer.
    let closed = producer.close(common.timeout).await;
    if let Err(error) = ended {
        match closed {
            Err(told) if told.code() == ErrorCode::InvalidTransactionState => {}
            Err(_) if error.code() == ErrorCode::TimedOut => {
                return Err(Failure::from(error).context(format_args!(
                    "it is not known whether the transaction is committed; check with `flowstone txn describe {}` \
                     before you send it again",
                    shell::quoted(id)
                )));
            }
            _ => return Err(Failure::from(error).context("the transaction was not committed")),
        }
    }
    wait_for_markers(&client, id).await;
    sent.say_stored(&args.topic, is_file, began.elapsed());
    sent.outcome(end)
}

/// Everything that the command needs before it sends the first record.
struct Setup {
    input: Input,
    client: Client,
    producer: AnyProducer,
    target: Target,
    line_bytes_max: usize,
}

/// What the records of the topic must fit.
struct Target {
    /// Number of partitions of the topic.
    partitions: i32,
    encoders: Encoders,
}

enum AnyProducer {
    Plain(Producer),
    Transactional(Box<TransactionalProducer>),
}

async fn set_up(args: &ProduceArgs, common: &Common, idempotent: bool) -> Outcome<Setup> {
    let opened = Input::open(args.file.clone());
    let input = waiting_for(|| "waiting for a program that writes to the named pipe".to_owned(), opened).await?;
    let client = connect(common).await?;
    let partitions = check_destination(&client, args).await?;
    let encoders = args.schemas.load(&args.topic, &client, common).await?;
    let target = Target { partitions, encoders };
    let message_bytes_max = message_bytes_max(&client, &args.topic, LIMITS_WITHIN.max(common.timeout / 10)).await;
    let line_bytes_max = line_bytes_max(args, message_bytes_max);
    check_csv_file(args, &input, line_bytes_max)
        .await
        .map_err(|why| Failure::failed(why).context("nothing was written"))?;
    let producer = client
        .producer()
        .acks(args.acks.to_client())
        .idempotent(idempotent)
        .compression(args.compression)
        .delivery_timeout(common.timeout);
    let producer = with_size_limits(producer, message_bytes_max.unwrap_or(0));
    let producer = match &args.transactional_id {
        None => AnyProducer::Plain(producer.build().await?),
        Some(id) => {
            let producer = producer.transactional_id(id).transaction_timeout(args.transaction_timeout);
            AnyProducer::Transactional(Box::new(producer.build().await?))
        }
    };
    Ok(Setup { input, client, producer, target, line_bytes_max })
}

/// Reads a file of CSV to its end, so that a mistake in a late row stores no earlier one. A pipe can be read only once.
async fn check_csv_file(args: &ProduceArgs, input: &Input, line_bytes_max: usize) -> Result<(), String> {
    let mut csv_lines = args.csv_lines();
    let is_csv = args.input == InputForm::Csv || csv_lines.is_some();
    let Some(input) = input.once_more().filter(|_| is_csv) else { return Ok(()) };
    let (mut lines, mut number) = (args.read_ahead(input, line_bytes_max), 0_u64);
    while let Some(chunk) = lines.chunks.recv().await.transpose()? {
        let Some(csv_lines) = &mut csv_lines else { continue };
        number += u64::from(chunk.skipped_bytes.is_some());
        for line in chunk.lines() {
            number += 1;
            csv_lines.check(line).map_err(|why| format!("line {number}: {why}"))?;
        }
    }
    Ok(())
}

/// Returns the length above which a line cannot be stored, and so is not kept in memory. `message_bytes_max` is the
/// topic's limit, if that is known.
fn line_bytes_max(args: &ProduceArgs, message_bytes_max: Option<usize>) -> usize {
    let Some(limit) = message_bytes_max else { return LINE_BYTES_MAX };
    let record = if args.compression == Compression::None { limit } else { limit.max(DECOMPRESSED_BYTES_MAX) };
    let line = if args.input == InputForm::Lines { record } else { record.saturating_mul(ESCAPE_BYTES_MAX) };
    line.clamp(SENT_LINE_BYTES, LINE_BYTES_MAX.max(limit))
}

/// Returns the maximum message size of the topic, or `None` if the cluster does not answer in time.
async fn message_bytes_max(client: &Client, topic: &str, timeout: Duration) -> Option<usize> {
    let described = tokio::time::timeout(timeout, client.admin().describe_topic(topic)).await.ok()?.ok()?;
    described.configs.iter().find(|config| config.key == "max.message.bytes")?.value.parse().ok()
}

/// Raises the producer's size limits, so that the broker, not the producer, decides whether a record is too large. A
/// record above the topic's limit, `message_bytes_max`, may still fit after compression.
fn with_size_limits(producer: ProducerBuilder, message_bytes_max: usize) -> ProducerBuilder {
    // The buffer has space for two of the largest records, so that one can be sent while the next is read.
    let buffer_bytes = BUFFER_BYTES.max(message_bytes_max.saturating_mul(2)).min(u32::MAX as usize);
    producer.record_bytes_max(RECORD_BYTES_MAX).buffer_bytes(buffer_bytes)
}

/// Waits until the commit markers of the transaction `id` have reached all partitions, or `MARKERS_TIMEOUT` expires. A
/// `read_committed` consumer that starts right after this command can then see the transaction's records.
async fn wait_for_markers(client: &Client, id: &str) {
    let told = async {
        while let Ok(described) = client.admin().describe_transaction(id).await
            && described.summary.state == TransactionState::PrepareCommit
        {
            tokio::time::sleep(LOOK_INTERVAL).await;
        }
    };
    let _ = tokio::time::timeout(MARKERS_TIMEOUT, told).await;
}

/// The destination to which the command passes records: a producer, or an open transaction.
enum Sink<'a> {
    Plain(&'a Producer),
    Transaction(&'a Transaction<'a>),
}

impl Sink<'_> {
    async fn send(&self, record: Record<'_>) -> flowstone_client::Result<Ack> {
        match self {
            Self::Plain(producer) => producer.send(record).await,
            Self::Transaction(transaction) => transaction.send(record).await,
        }
    }

    /// Sends a tombstone to each partition that has got a value of its key before `arrived_at`.
    async fn send_deletion(&self, record: Record<'_>, arrived_at: Instant) -> flowstone_client::Result<Ack> {
        match self {
            Self::Plain(producer) => producer.send_deletion(record, arrived_at).await,
            Self::Transaction(transaction) => transaction.send_deletion(record, arrived_at).await,
        }
    }

    async fn flush(&self) -> flowstone_client::Result<()> {
        match self {
            Self::Plain(producer) => producer.flush().await,
            Self::Transaction(transaction) => transaction.flush().await,
        }
    }
}

/// Sends the input as records, and waits for their acknowledgements.
async fn produce(
    sink: &Sink<'_>,
    args: &ProduceArgs,
    target: &mut Target,
    common: &Common,
    mut lines: ReadAhead,
    signals: &mut StopSignals,
) -> (Sent, End) {
    let mut sent = Sent::new(common.output == Format::Json);
    // The progress line would overwrite what the user types.
    let progress = if lines.is_typed { Progress::hidden() } else { Progress::new() };
    let mut patience = std::pin::pin!(tokio::time::sleep(PATIENCE));
    let mut is_waiting = true;
    let end = loop {
        let chunk = tokio::select! {
            biased;
            () = signals.next() => break End::Interrupted,
            chunk = lines.chunks.recv() => chunk,
            () = &mut patience, if is_waiting => {
                remark(format_args!("waiting for lines from {}", lines.from));
                is_waiting = false;
                continue;
            }
            () = tokio::time::sleep(LOOK_INTERVAL), if !sent.pending.is_empty() => {
                sent.look();
                if sent.has_fatal_error {
                    break End::Fatal;
                }
                continue;
            }
        };
        is_waiting = false;
        match chunk {
            None => break End::Input,
            Some(Err(error)) => break End::Unreadable(error),
            Some(Ok(chunk)) => {
                // If a broker does not answer, the producer's buffer becomes full, and this call waits for buffer
                // space.
                let fed = tokio::select! {
                    biased;
                    () = signals.next() => break End::Interrupted,
                    fed = feed(sink, args, target, &chunk, &mut sent) => fed,
                };
                if let Err(error) = fed {
                    break End::Unreadable(error);
                }
            }
        }
        sent.look();
        progress.show(|| format!("{} records acknowledged", sent.acknowledged));
        if sent.has_fatal_error {
            break End::Fatal;
        }
    };
    if matches!(end, End::Interrupted) {
        // Wait for the results of the records that were sent. A second signal ends the wait.
        tokio::select! {
            () = sent.settle(sink) => {}
            () = signals.again() => sent.look(),
        }
    } else {
        tokio::select! {
            () = sent.settle(sink) => {}
            () = signals.next() => {
                sent.look();
                return (sent, End::Interrupted);
            }
        }
    }
    (sent, end)
}

/// Checks combinations of flags that clap cannot check. Returns whether the producer is idempotent.
fn check(args: &ProduceArgs, common: &Common) -> Outcome<bool> {
    if args.input != InputForm::Csv && *args.csv != CsvArgs::default() {
        return Err(Failure::usage("--key-column, --number-columns, --columns and --delimiter need --input csv"));
    }
    if args.input == InputForm::Csv && (args.key_delimiter.is_some() || args.tombstone || args.raw) {
        return Err(Failure::usage("-k, -Z and --raw are for lines; with --input csv, --key-column names the keys"));
    }
    if args.input == InputForm::Csv && args.schemas.key_schema.is_some() && args.csv.key_column.is_none() {
        return Err(Failure::usage("--key-schema needs keys; give --key-column"));
    }
    if args.key_delimiter.is_some() && args.input == InputForm::Json {
        return Err(Failure::usage("-k splits lines; records of --input json already have keys"));
    }
    if args.schemas.key_schema.is_some() && args.key_delimiter.is_none() && args.input == InputForm::Lines {
        return Err(Failure::usage("--key-schema needs keys; give -k DELIM or --input json"));
    }
    if args.tombstone && args.input == InputForm::Json {
        return Err(Failure::usage("-Z is for lines; with --input json, write \"value\": null"));
    }
    if args.raw && args.input == InputForm::Json {
        return Err(Failure::usage("--raw is for lines; --input json keeps every byte as it is"));
    }
    if args.keep_partitions && args.input != InputForm::Json {
        return Err(Failure::usage("--keep-partitions needs --input json; -p sets the partition of plain lines"));
    }
    for (_, value) in args.headers.iter().filter(|(key, _)| key == DELIVER_AT_HEADER) {
        if args.delay.is_some() {
            return Err(Failure::usage(format!("--delay sets the header {DELIVER_AT_HEADER}; leave out one of them")));
        }
        check_deliver_at(value.as_bytes()).map_err(|error| Failure::usage(error.message()))?;
    }
    if !matches!(common.output, Format::Table | Format::Json) {
        return Err(Failure::usage("produce prints nothing, or with -o json what was acknowledged; leave -o out"));
    }
    let quorum = args.acks == AcksArg::Quorum;
    if args.transactional_id.is_some() && (!quorum || args.idempotent == Some(false)) {
        return Err(Failure::usage(
            "a transaction needs --acks quorum and idempotence; leave --acks and --idempotent out",
        ));
    }
    match args.idempotent {
        Some(true) if !quorum => Err(Failure::usage(format!(
            "--idempotent=true needs --acks quorum, not {}; leave one of them out",
            args.acks.to_client()
        ))),
        None if !quorum => {
            say(format_args!(
                "warning: with --acks {} the producer is not idempotent: a record may be stored twice; \
                 --idempotent=false silences this",
                args.acks.to_client()
            ));
            Ok(false)
        }
        given => Ok(given.unwrap_or(true)),
    }
}

/// Checks that the topic and the partition exist, before any input is read. Returns the number of partitions.
async fn check_destination(client: &Client, args: &ProduceArgs) -> Outcome<i32> {
    let partitions = client.partition_count(&args.topic).await?;
    match args.partition {
        Some(partition) if partition >= partitions => Err(Failure::no_partition(&args.topic, partition, partitions)),
        _ => Ok(partitions),
    }
}

/// Returns the partition for a record under `--keep-partitions`. The topic has `partitions` partitions.
fn kept_partition(parsed: &Parsed, topic: &str, partitions: i32) -> Result<i32, String> {
    match parsed.partition {
        Some(partition) if partition < partitions => Ok(partition),
        Some(partition) => Err(format!(
            "{topic} has no partition {partition}; give it as many partitions as the original, or leave out \
             --keep-partitions"
        )),
        None => Err("--keep-partitions needs a partition's number in the field `partition`".to_owned()),
    }
}

/// Sends each line in a chunk of the command's input as one record.
///
/// # Errors
/// An error for a line that is not a valid record.
async fn feed(
    sink: &Sink<'_>,
    args: &ProduceArgs,
    Target { partitions, encoders }: &mut Target,
    chunk: &Chunk,
    sent: &mut Sent,
) -> Result<(), String> {
    if let Some(bytes) = chunk.skipped_bytes {
        sent.line += 1;
        sent.skipped(bytes);
    }
    if args.input == InputForm::Lines {
        sent.carriage_returns_removed += chunk.removed_like_first();
    }
    let arrived_at = Instant::now();
    let mut csv_lines = args.csv_lines();
    for line in chunk.lines() {
        sent.line += 1;
        let mut record = Record::to(&args.topic);
        let number = sent.line;
        let in_line = |error: String| format!("line {number}: {error}");
        // Declared outside the `match`, because the record borrows this value.
        let parsed;
        let mut ignored_partition = None;
        let (mut key_name, mut value_name) = (None, None);
        let is_blank = || line.iter().all(u8::is_ascii_whitespace);
        let (key, value) = match (args.input, &args.key_delimiter) {
            (InputForm::Lines, _) if encoders.are_used()[1] && !args.tombstone && is_blank() => continue,
            (InputForm::Lines, _) if csv_lines.as_ref().is_some_and(|csv| csv.is_empty_row(line)) => continue,
            (InputForm::Lines, delimiter) => {
                csv_lines.as_mut().map_or(Ok(()), |csv| csv.check(line)).map_err(in_line)?;
                sent.carriage_returns += u64::from(!args.raw && line.ends_with(b"\r"));
                let (key, value) = delimiter.as_ref().map_or((None, line), |delimiter| delimiter.split(line));
                let is_null = args.tombstone && value.is_empty();
                (key, (!is_null).then_some(value))
            }
            (InputForm::Json | InputForm::Csv, _) if is_blank() => continue,
            (InputForm::Json | InputForm::Csv, _) => {
                parsed = record_json::parse_for_schemas(line, encoders.are_used())
                    .and_then(Parsed::with_required_value)
                    .map_err(in_line)?;
                if args.keep_partitions {
                    record = record.partition(kept_partition(&parsed, &args.topic, *partitions).map_err(in_line)?);
                } else if args.partition.is_none() {
                    ignored_partition = parsed.partition;
                }
                if parsed.is_decoded {
                    sent.warn_once(
                        number,
                        "was converted from Avro by kcat or by --decode, and is stored as JSON; run kcat without -s for an exact \
                         copy, or give --schema and --key-schema",
                    );
                }
                let is_delay = |name: &[u8]| args.delay.is_some() && name == DELIVER_AT_HEADER.as_bytes();
                for (key, value) in
                    parsed.headers.iter().filter(|(name, _)| !encoders.replaces(name) && !is_delay(name))
                {
                    record = record.header(key, value.as_ref());
                }
                if let Some(timestamp) = parsed.timestamp {
                    record = record.timestamp_millis(timestamp);
                }
                (key_name, value_name) = (parsed.record_names[0].as_deref(), parsed.record_names[1].as_deref());
                (parsed.key.as_deref(), parsed.value.as_deref())
            }
        };
        let encoded_key = encoders.encode(Part::Key, key, key_name).map_err(in_line)?;
        let encoded_value = encoders.encode(Part::Value, value, value_name).map_err(in_line)?;
        if encoders.renames(Part::Key, encoded_key.as_deref(), key_name)
            || encoders.renames(Part::Value, encoded_value.as_deref(), value_name)
        {
            sent.warn_once(
                number,
                "is stored as another type than its `key_record_name` or `value_record_name`; for an exact copy, leave \
                 out --decode and --schema",
            );
        }
        record = record.key(encoded_key.as_deref().or(key)).value(encoded_value.as_deref().or(value));
        if let Some(partition) = args.partition {
            record = record.partition(partition);
        }
        for (key, value) in &args.headers {
            record = record.header(key.as_str(), value.as_str());
        }
        if let Some(delay) = args.delay {
            record = record.delay(delay);
        }
        let bytes = record.value_bytes().map_or(0, <[u8]>::len);
        let queued = if record.value_bytes().is_some() {
            sink.send(record).await
        } else {
            let what = || format!("waiting for {}, which is read to find the keys to delete", args.topic);
            waiting_for(what, sink.send_deletion(record, arrived_at)).await
        };
        match queued {
            Ok(ack) => sent.pending.push_back(Pending { ack, line: sent.line, bytes, ignored_partition }),
            Err(error) => sent.failed(sent.line, &error),
        }
        if sent.has_fatal_error {
            return Ok(());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_splits_at_first_delimiter() {
        let tab = delimiter("\\t").expect("valid");
        assert_eq!(tab.split(b"k\tv\tw"), (Some(&b"k"[..]), &b"v\tw"[..]));
        assert_eq!(tab.split(b"\tv"), (Some(&b""[..]), &b"v"[..]));
        assert_eq!(tab.split(b"no key"), (None, &b"no key"[..]));
        assert_eq!(delimiter("::").expect("valid").split(b"a:b::c"), (Some(&b"a:b"[..]), &b"c"[..]));
        assert!(delimiter("").is_err());
    }
}
