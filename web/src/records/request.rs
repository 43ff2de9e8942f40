//! The parameters of a read, parsed and checked.

use std::collections::BTreeSet;
use std::num::NonZero;
use std::ops::Range;
use std::time::Duration;

use flowstone_client::Isolation;
use flowstone_notation::record_json::Shown;
use flowstone_notation::{Filter, Verdict, moment, position};
use http::{HeaderMap, header};

use super::cursor::{Cursor, PARTITIONS_MAX};
use super::scan::{Form, Scanner};
use crate::failure::Failure;
use crate::query::Query;

pub(super) const PARAMETERS: &[&str] = &[
    "from",
    "until",
    "late",
    "partition",
    "order",
    "cursor",
    "filter",
    "not_decoded",
    "limit",
    "wait",
    "isolation",
    "decode",
    "cut",
    "rate",
    "format",
    "download",
];
/// Maximum number of records in a page, and in a request that writes.
pub(super) const RECORDS_MAX: usize = 10_000;
const PAGE_RECORDS: u64 = 100;
const WAIT_MAX: Duration = Duration::from_secs(60);

/// The lower end of the range.
pub(super) enum From {
    Position(position::From),
    /// The committed offsets of this group.
    Group(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Order {
    Oldest,
    Newest,
    /// Partitions take turns as their records arrive.
    Any,
}

/// The kind of answer.
#[derive(Clone, Copy)]
pub(super) enum Output {
    /// One JSON object. If there are no records, the answer waits for some.
    Page { wait: Duration },
    /// Server-sent events, with at most `rate` records in a second.
    Events { rate: Option<NonZero<u64>> },
    /// The whole range in one body.
    Export { is_attachment: bool },
}

pub(super) struct ReadRequest {
    pub(super) from: From,
    pub(super) until: Option<position::Until>,
    /// In ascending order. Empty for all.
    pub(super) partitions: Vec<i32>,
    pub(super) order: Order,
    pub(super) cursor: Option<Cursor>,
    pub(super) isolation: Isolation,
    pub(super) limit: u64,
    /// The text of the filter. Compiling it may take long, so that waits until the read is allowed.
    pub(super) filter: Option<String>,
    pub(super) scanner: Scanner,
    pub(super) output: Output,
}

impl ReadRequest {
    pub(super) fn parse(query: &Query, headers: &HeaderMap) -> Result<Self, Failure> {
        let from = match query.text("from")?.and_then(|text| text.strip_prefix("group:")) {
            Some(group) => From::Group(group.to_owned()),
            None => From::Position(query.get("from")?.unwrap_or(position::From::Start)),
        };
        let order =
            one_of(query, "order", &[("oldest", Order::Oldest), ("newest", Order::Newest), ("any", Order::Any)])?;
        let cursor = match headers.get("last-event-id").filter(|id| !id.is_empty()) {
            Some(id) => Some(
                id.to_str()
                    .unwrap_or_default()
                    .parse()
                    .map_err(|error| Failure::invalid(format!("the header `Last-Event-ID` is not valid: {error}")))?,
            ),
            None => query.get("cursor")?,
        };
        let until = query.get("until")?;
        let mut scanner = scanner(query)?;
        let output = output(query, headers, scanner.form)?;
        scanner.times = times(query, &from, until, output)?;
        // An export is read back by programs that refuse unknown members.
        scanner.shows_decoded |= !matches!(output, Output::Export { .. });
        let limit = match (query.get::<NonZero<u64>>("limit")?.map(NonZero::get), output) {
            (Some(limit), Output::Page { .. }) if limit > RECORDS_MAX as u64 => {
                let message = format!("a page has {RECORDS_MAX} records at most; lower `limit`, or use `format=jsonl`");
                return Err(Failure::invalid(message));
            }
            (Some(limit), _) => limit,
            (None, Output::Page { .. }) => PAGE_RECORDS,
            (None, _) => u64::MAX,
        };
        let request = Self {
            from,
            until,
            partitions: partitions(query)?,
            order: order.unwrap_or(Order::Oldest),
            cursor,
            isolation: query.get("isolation")?.unwrap_or_default(),
            limit,
            filter: query.text("filter")?.filter(|text| !text.trim().is_empty()).map(str::to_owned),
            scanner,
            output,
        };
        if query.text("rate")?.is_some() && !(request.follows() && matches!(output, Output::Events { .. })) {
            return Err(Failure::invalid("`rate` needs a stream that follows: one without `until` or `order=newest`"));
        }
        Ok(request)
    }

    /// Returns whether the read goes on with records that are written after it began.
    pub(super) fn follows(&self) -> bool {
        let may_wait = match self.output {
            Output::Page { wait } => !wait.is_zero(),
            Output::Events { .. } => true,
            Output::Export { .. } => false,
        };
        may_wait && self.until.is_none() && self.order != Order::Newest
    }
}

pub(super) fn compile_filter(text: &str) -> Result<Filter, Failure> {
    Filter::parse(text).map_err(|error| {
        let message = format!("the filter is not valid at character {}: {}", error.position + 1, error.message);
        Failure::invalid(message).with("position", error.position)
    })
}

/// Returns what the parameters `decode` and `cut` ask for.
pub(super) fn shown(query: &Query) -> Result<Shown, Failure> {
    let cut_bytes = query.get("cut")?.map(NonZero::<usize>::get);
    if cut_bytes.is_some_and(|bytes| i64::try_from(bytes).is_err()) {
        return Err(Failure::invalid("the parameter `cut` is too large; leave it out to get whole records"));
    }
    Ok(Shown { decodes_json: one_of(query, "decode", &[("json", ()), ("schema", ())])?.is_some(), cut_bytes })
}

/// Returns the wanted timestamps if late records are searched for. Only an export does that by default: the cursor of
/// another read would pass the later records, which a script that continues at it must get.
fn times(
    query: &Query,
    from: &From,
    until: Option<position::Until>,
    output: Output,
) -> Result<Option<Range<i64>>, Failure> {
    let by_default = matches!((output, until), (Output::Export { .. }, Some(position::Until::Time(_))));
    match (query.get::<bool>("late")?.unwrap_or(by_default), from, until) {
        (false, ..) => Ok(None),
        (true, From::Position(position::From::Time(from)), Some(position::Until::Time(until))) => {
            Ok(Some(*from..until))
        }
        (true, _, Some(position::Until::Time(until))) => Ok(Some(i64::MIN..until)),
        (true, ..) => Err(Failure::invalid("`late` needs a time in `until`, such as `until=@-1h`")),
    }
}

/// Returns a scanner without the filter and the times.
fn scanner(query: &Query) -> Result<Scanner, Failure> {
    let shown = shown(query)?;
    let form = one_of(query, "format", &[("json", Form::Json), ("jsonl", Form::Lines), ("csv", Form::Csv)])?;
    let shows_decoded = query.text("decode")? == Some("schema");
    if form == Some(Form::Csv) && (shown.decodes_json && !shows_decoded || shown.cut_bytes.is_some()) {
        return Err(Failure::invalid("`decode` and `cut` do not apply to `format=csv`; leave them out"));
    }
    let wanted = if query.flag("not_decoded")? { Verdict::NotDecoded } else { Verdict::Match };
    let has_marks = query.get("isolation")? == Some(Isolation::ReadUncommitted);
    Ok(Scanner {
        filter: None,
        times: None,
        wanted,
        form: form.unwrap_or(Form::Json),
        shown,
        has_marks,
        shows_decoded,
        decoder: None,
    })
}

/// Returns the parameter `wait`.
pub(super) fn wait(query: &Query) -> Result<Option<Duration>, Failure> {
    match query.text("wait")?.map(moment::parse_span).transpose() {
        Ok(Some(wait)) if wait > WAIT_MAX => Err(Failure::invalid(format!("`wait` is {WAIT_MAX:?} at most; lower it"))),
        wait => wait.map_err(|error| Failure::invalid(format!("the parameter `wait` is not valid: {error}"))),
    }
}

fn output(query: &Query, headers: &HeaderMap, form: Form) -> Result<Output, Failure> {
    let is_attachment = query.flag("download")?;
    let mut accepted = headers.get_all(header::ACCEPT).iter().filter_map(|value| value.to_str().ok());
    let wait = wait(query)?;
    let output = if is_attachment || form != Form::Json {
        Output::Export { is_attachment }
    } else if accepted.any(|types| types.to_ascii_lowercase().contains("text/event-stream")) {
        Output::Events { rate: query.get("rate")? }
    } else {
        Output::Page { wait: wait.unwrap_or_default() }
    };
    match (wait, output) {
        (Some(_), Output::Events { .. } | Output::Export { .. }) => {
            Err(Failure::invalid("`wait` applies only to a page, not to a stream or an export; leave it out"))
        }
        _ => Ok(output),
    }
}

fn one_of<T: Copy>(query: &Query, name: &str, choices: &[(&str, T)]) -> Result<Option<T>, Failure> {
    let Some(text) = query.text(name)? else { return Ok(None) };
    choices.iter().find(|(word, _)| *word == text).map(|(_, choice)| Some(*choice)).ok_or_else(|| {
        let words: Vec<_> = choices.iter().map(|(word, _)| *word).collect();
        Failure::invalid(format!("the parameter `{name}` is not valid: write {}", words.join(" or ")))
    })
}

/// Returns the items of a parameter that is repeated, or has commas.
pub(super) fn items<'a>(query: &'a Query, name: &'a str) -> impl Iterator<Item = &'a str> {
    query.all(name).flat_map(|list| list.split(','))
}

/// Returns the partitions that the parameter `partition` names, in ascending order and each once.
pub(super) fn partitions(query: &Query) -> Result<Vec<i32>, Failure> {
    let number = |text: &str| {
        let mistake = || Failure::invalid(format!("the parameter `partition` is not valid: `{text}` is no partition"));
        text.parse().ok().filter(|partition| *partition >= 0).ok_or_else(mistake)
    };
    let partitions = items(query, "partition").map(number).collect::<Result<BTreeSet<i32>, _>>()?;
    if partitions.len() > PARTITIONS_MAX {
        return Err(Failure::invalid(format!("a request covers {PARTITIONS_MAX} partitions at most; name fewer")));
    }
    Ok(partitions.into_iter().collect())
}
