//! `flowstone cluster compare`: compares a copy with its original.

mod sides;
mod view;

use crate::command_line::args::Common;
use crate::connect::registry::OtherRegistry;
use crate::failure::{Exit, Failure, Outcome};
use crate::output::status::{self, LongWait};
use crate::output::stdio::say;
use crate::output::{self, Format};
use crate::values::{moment, size};
use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use flowstone_compare::{Filter, Options, Progress, Report, Verdict};
use flowstone_inventory::Kind;
use flowstone_mirror::Selection;
use flowstone_mirror::file::{MirrorFile, Names};
use flowstone_notation::name_pattern;
use sides::Cluster;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// Pause between two comparisons of `--wait`.
const REPEAT_AFTER: Duration = Duration::from_secs(1);
/// Number of findings of each kind and verdict in all forms of output but the plain table.
const FINDINGS_MAX: usize = 100;
/// Time after which a promotion goes on without its comparison, as a multiple of `--timeout`.
const PROMOTION_TIMEOUTS: u32 = 3;

#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  flowstone cluster compare prod standby                  # two profiles, each with its login
  flowstone cluster compare 127.0.0.1:7070 127.0.0.1:7170 --topic orders
  flowstone cluster compare prod standby --offsets-only   # quick, but reads no records
  flowstone cluster compare kafka:127.0.0.1:9092 prod --registry http://127.0.0.1:8081
  flowstone cluster compare standby.toml --skip pins --ignore User:copier --wait 1m

Exit codes: 0 equal, 1 different, 7 B is only behind, 8 nothing differs but something is unknown.")]
pub(crate) struct CompareArgs {
    /// The original: a profile, HOST:PORT or unix:PATH; with `kafka:` before it for Kafka. Or a copier's file, without B
    #[arg(value_name = "A")]
    original: String,
    /// The copy, in the same form. The flags for TLS and login apply to addresses; a profile has its own
    #[arg(value_name = "B")]
    copy: Option<String>,
    /// Read all records of both clusters, and compare their checksums. This is the default
    #[arg(long)]
    records: bool,
    /// Compare only the first and last offset of each partition, and not the records between them
    #[arg(long, conflicts_with = "records")]
    offsets_only: bool,
    /// Limit on the uncompressed records that are read from each cluster; 0 for none
    #[arg(long, value_name = "SIZE", default_value = "100MB", value_parser = rate, alias = "rate")]
    bytes_per_second: u64,
    /// Only this topic or pattern, with its groups, queues and subjects; may be repeated
    #[arg(long = "topic", value_name = "TOPIC")]
    selected: Vec<String>,
    /// Compare only these kinds
    #[arg(long, value_name = "KIND,...", value_delimiter = ',', value_parser = kinds())]
    only: Vec<Kind>,
    /// Do not compare these kinds
    #[arg(long, value_name = "KIND,...", value_delimiter = ',', value_parser = kinds(), hide_possible_values = true)]
    skip: Vec<Kind>,
    /// Accept what is found in the item with this name or pattern, and in its parts; may be repeated
    #[arg(long, value_name = "ITEM")]
    ignore: Vec<String>,
    /// Compare again until the clusters are equal, or this time is over
    #[arg(long, value_name = "SPAN", value_parser = moment::parse_span)]
    wait: Option<Duration>,
    /// How a password is sent to Kafka
    #[arg(long, value_name = "NAME", default_value = "SCRAM-SHA-256", ignore_case = true,
          value_parser = ["SCRAM-SHA-256", "SCRAM-SHA-512", "PLAIN"])]
    mechanism: String,
    #[command(flatten)]
    registry: OtherRegistry,
}

fn kinds() -> impl TypedValueParser<Value = Kind> {
    let names = PossibleValuesParser::new(Kind::ALL.iter().map(|kind| kind.name()));
    names.map(|name| Kind::named(&name).expect("a listed name"))
}

fn rate(text: &str) -> Result<u64, &'static str> {
    let bytes = size::parse(text.strip_suffix("/s").unwrap_or(text));
    bytes
        .filter(|bytes| !(1..1000).contains(bytes))
        .ok_or("write a size with its unit, such as 20MB, or 0 for no limit")
}

pub(super) async fn run(args: &CompareArgs, common: &Common) -> Outcome {
    let names = Names::parse(&args.selected).map_err(Failure::usage)?;
    let mut options = options(args, common)?;
    let seen = Arc::new(Mutex::new(BTreeSet::new()));
    if !names.is_empty() {
        let names = names.clone();
        let seen = seen.clone();
        options.topics = Some(Arc::new(move |topic: &str| {
            seen.lock().expect("no panic").insert(topic.to_owned());
            names.matches(topic)
        }));
    }
    let clusters = match &args.copy {
        Some(copy) => sides::named([&args.original, copy], &args.mechanism, &args.registry, common).await?,
        None => {
            let file = sides::file(&args.original, &args.registry, common)?;
            keep_to_file(&mut options, &file);
            sides::of_file(&file, common).await?
        }
    };
    let is_one_cluster = clusters[0].cluster_id == clusters[1].cluster_id && options.prefix.is_empty();
    if is_one_cluster {
        say(format_args!("warning: A and B are the same cluster"));
    }
    let began = Instant::now();
    let report = loop {
        let report = compare(&clusters, &options).await;
        let may_wait = !is_one_cluster && args.wait.is_some_and(|wait| began.elapsed() < wait);
        if report.verdict <= Verdict::Equal || !may_wait {
            break report;
        }
        tokio::time::sleep(REPEAT_AFTER).await;
    };
    let seen = std::mem::take(&mut *seen.lock().expect("no panic"));
    if let Some(item) = names.unmatched(&Vec::from_iter(seen.iter().map(String::as_str))).first()
        && report.is_all_read
    {
        return Err(Failure::new(Exit::NotFound, format!("`{item}` matches no topic of either cluster")));
    }
    let printed = output::print(common.output, &view::Compared { a: &clusters[0], b: &clusters[1], report: &report });
    // A closed stdout must not turn a difference into the exit code 0.
    ending(&report).and(printed)
}

/// Shows on stderr how the `selected` topics of a mirror, and all else, differ from the source. Returns the kinds that
/// are known to differ.
pub(crate) async fn before_promotion(file: &MirrorFile, selected: &Selection, common: &Common) -> Vec<Kind> {
    let mut options = Options::default();
    options.timeout = common.timeout;
    options.topics = Some(selected.clone());
    keep_to_file(&mut options, file);
    let compared = async { Outcome::Ok(compare(&sides::of_file(file, common).await?, &options).await) };
    let why = match tokio::time::timeout(common.timeout.saturating_mul(PROMOTION_TIMEOUTS), compared).await {
        Ok(Ok(report)) => {
            say(format_args!("{}", view::before_promotion(&report)));
            let different = report.kinds.iter().filter(|kind| kind.verdict == Verdict::Different);
            return different.map(|kind| kind.kind).collect();
        }
        Ok(Err(Failure::Error { message, .. })) => message,
        Ok(Err(Failure::OutputClosed)) | Err(_) => {
            "it took too long; `flowstone cluster compare` has no limit".to_owned()
        }
    };
    say(format_args!("warning: the clusters were not compared: {why}"));
    Vec::new()
}

fn options(args: &CompareArgs, common: &Common) -> Outcome<Options> {
    let mut options = Options::default();
    options.bytes_per_second = args.bytes_per_second;
    options.timeout = common.timeout;
    if common.output != Format::Table {
        options.findings_max = FINDINGS_MAX;
    }
    if !args.selected.is_empty() {
        options.keep_to_topics();
        let are_names = args.selected.iter().all(|topic| matches!(name_pattern::parse(topic), Ok(None)));
        options.topic_names = are_names.then(|| args.selected.clone());
    }
    if !args.only.is_empty() {
        options.kinds = args.only.iter().copied().collect();
    }
    options.kinds.retain(|kind| !args.skip.contains(kind));
    options.records = !args.offsets_only && options.kinds.contains(&Kind::Records);
    if args.records && !options.records {
        return Err(Failure::usage("--records needs the kind `records`; correct --only or --skip"));
    }
    // `User:*` and `Ip:*` are names.
    let patterns = Vec::from_iter(args.ignore.iter().filter(|item| !item.contains(":*")).cloned());
    let patterns = Names::parse(&patterns).map_err(Failure::usage)?;
    let items = args.ignore.clone();
    options.ignored =
        Some(Arc::new(move |item: &str| patterns.matches(item) || items.iter().any(|named| named == item)));
    Ok(options)
}

/// Narrows `options` to the topics of a copier's file. With a prefix, the rest of the destination is no copy.
fn keep_to_file(options: &mut Options, file: &MirrorFile) {
    let of_file = file.topics.clone();
    let selected: Option<Filter> = options.topics.take();
    let is_selected =
        move |topic: &str| of_file.matches(topic) && selected.as_ref().is_none_or(|selects| selects(topic));
    options.topics = Some(Arc::new(is_selected));
    options.prefix.clone_from(&file.prefix);
    if !file.prefix.is_empty() {
        options.keep_to_topics();
    }
}

async fn compare([a, b]: &[Cluster; 2], options: &Options) -> Report {
    let waiting = RefCell::new(LongWait::new());
    let show = |Progress { offsets, offsets_total, bytes, .. }: Progress| {
        let text = format!("the records: {offsets} of {offsets_total} offsets compared, {} read", output::bytes(bytes));
        waiting.borrow_mut().show(&text);
    };
    let compared = flowstone_compare::compare([&a.side, &b.side], options, moment::now_ms(), &show);
    if options.records { compared.await } else { status::during("comparing the clusters", compared).await }
}

fn ending(report: &Report) -> Outcome {
    let kinds = report.kinds.iter().filter(|kind| kind.verdict == report.verdict).map(|kind| kind.kind.title());
    let kinds = Vec::from_iter(kinds).join(", ");
    match report.verdict {
        Verdict::Equal => Ok(()),
        Verdict::Different => Err(Failure::failed(format!("the clusters differ in: {kinds}"))),
        Verdict::Behind => Err(Failure::new(Exit::Behind, format!("B is behind in: {kinds}"))),
        Verdict::Unknown => Err(Failure::new(Exit::Unknown, format!("it is unknown whether these are equal: {kinds}"))),
        Verdict::Skipped => Err(Failure::new(Exit::Unknown, "nothing was compared")),
    }
}
