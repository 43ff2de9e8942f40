//! Turns positions and a filter into the arguments with which the client sends records again, and its plan into the
//! preview that the command line and the HTTP API show.

use std::ops::Range;
use std::str::FromStr;

use flowstone_client::admin::{Retried, RetryPlan};
use flowstone_client::resend::{Resend, ResendPlan, Resent, Ticket};
use flowstone_client::{Admin, RecordRef, StartAt, StopAt};
use flowstone_registry::{Decoder, Part, Registry};
use serde_json::{Value, json};

use crate::position::{From, Until};
use crate::{Decoding, Filter, FilterError, Verdict, preview};

/// The lower end of a range: a position, or `group:NAME`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Start {
    /// This position in each partition.
    Position(From),
    /// The committed offsets of this group.
    Group(String),
}

impl FromStr for Start {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.strip_prefix("group:") {
            Some(group) => Ok(Self::Group(group.to_owned())),
            None => text.parse().map(Self::Position),
        }
    }
}

/// All timestamps that a record can have.
pub const ALL_TIMES: Range<i64> = i64::MIN..i64::MAX;

/// Limits `resend` to a range, and returns it with the timestamps to select. With `late`, the range goes on to the end,
/// and the timestamps stand for its bounds. That is the default if `until` is a time.
///
/// # Errors
/// A text that says that `late` needs a time in `until`.
pub fn within(
    resend: Resend,
    from: Option<Start>,
    until: Option<Until>,
    late: Option<bool>,
) -> Result<(Resend, Range<i64>), &'static str> {
    let late = late.unwrap_or(matches!(until, Some(Until::Time(_))));
    let (stop_at, times) = match (late, &from, until) {
        (false, _, None | Some(Until::End)) => (StopAt::End, ALL_TIMES),
        (false, _, Some(Until::Offset(offset))) => (StopAt::Offset(offset), ALL_TIMES),
        (false, _, Some(Until::Time(ms))) => (StopAt::Timestamp(ms), ALL_TIMES),
        (true, Some(Start::Position(From::Time(from))), Some(Until::Time(until))) => (StopAt::End, *from..until),
        (true, _, Some(Until::Time(until))) => (StopAt::End, i64::MIN..until),
        (true, ..) => return Err("`late` needs a time in `until`, such as @-1h"),
    };
    Ok((starting(resend.stop_at(stop_at), from), times))
}

fn starting(resend: Resend, from: Option<Start>) -> Resend {
    match from {
        None | Some(Start::Position(From::Start)) => resend,
        Some(Start::Position(From::End)) => resend.start_at(StartAt::Latest),
        Some(Start::Position(From::Offset(offset))) => resend.start_at(StartAt::Offset(offset)),
        Some(Start::Position(From::Last(records))) => resend.start_at(StartAt::FromEnd(records)),
        Some(Start::Position(From::Time(ms))) => resend.start_at(StartAt::Timestamp(ms)),
        Some(Start::Group(group)) => resend.start_at_group(group),
    }
}

/// The result of a call to the cluster, or the failure of the schema registry.
pub type Selected<T> = Result<flowstone_client::Result<T>, flowstone_registry::Error>;

/// Selects records by a filter. One that is made from a ticket selects as the one of its preview did.
#[derive(Debug)]
pub struct Selector {
    filter: Filter,
    wanted: Verdict,
    times: Range<i64>,
    criteria: String,
    /// For each partition, the offset at which a preview of dead letters has ended.
    ends: Option<Vec<i64>>,
    /// Number of records that were left out because the filter could not read them.
    not_decoded: u64,
    /// The decoder, with the parts that the filter decodes.
    decoder: Option<(Decoder, Vec<Part>)>,
    /// How often records may still be read again because they name further schemas.
    repetitions_left: u8,
}

impl Selector {
    /// Selects the matches of `filter`, or with `not_decoded` the records that it cannot read, among those with these
    /// `times`. A time in the filter such as `-1h` counts from `now_ms`.
    ///
    /// # Errors
    /// The mistake in the filter.
    pub fn new(filter: &str, not_decoded: bool, times: Range<i64>, now_ms: i64) -> Result<Self, FilterError> {
        Ok(Self {
            filter: Filter::parse_at(filter, now_ms)?,
            wanted: if not_decoded { Verdict::NotDecoded } else { Verdict::Match },
            criteria: format!("{now_ms} {} {} {not_decoded} {filter}", times.start, times.end),
            times,
            ends: None,
            not_decoded: 0,
            decoder: None,
            repetitions_left: 3,
        })
    }

    /// Returns the selector of a ticket.
    ///
    /// # Errors
    /// A text that says that the ticket has no [criteria](Self::criteria) of this form.
    pub fn of(ticket: &Ticket) -> Result<Self, &'static str> {
        Self::from_criteria(ticket.criteria()).ok_or("the ticket was made by another program; preview again")
    }

    /// Returns the selector of a [`retry_ticket`]. It selects no letter that has arrived after the preview.
    pub fn of_retry_ticket(ticket: &str) -> Option<Self> {
        let (ends, criteria) = ticket.split_once(' ')?;
        let ends = ends.split(',').map(|end| end.parse().ok()).collect::<Option<_>>()?;
        Some(Self { ends: Some(ends), ..Self::from_criteria(criteria)? })
    }

    fn from_criteria(criteria: &str) -> Option<Self> {
        let [now_ms, from, until, not_decoded, filter] = criteria.splitn(5, ' ').collect::<Vec<_>>()[..] else {
            return None;
        };
        let times = from.parse().ok()?..until.parse().ok()?;
        Self::new(filter, not_decoded.parse().ok()?, times, now_ms.parse().ok()?).ok()
    }

    /// Returns the argument for [`Resend::criteria`].
    pub fn criteria(&self) -> &str {
        &self.criteria
    }

    /// Previews `resend`. Records that name a schema are read twice: the first pass finds the schemas.
    ///
    /// # Errors
    /// The outer error is that of a registry that cannot be reached.
    pub async fn plan(mut self, admin: &Admin, resend: &Resend, registry: Registry) -> Selected<ResendPlan> {
        self.decoder = Some((Decoder::new(registry), self.filter.parts()));
        loop {
            let mut plan = admin.plan_resend(resend, |record| self.selects(record)).await;
            if !self.load_schemas().await? {
                plan.iter_mut().for_each(|plan| self.warn(&mut plan.warnings));
                return Ok(plan);
            }
        }
    }

    /// Previews the retry of a queue's dead letters.
    ///
    /// # Errors
    /// As [`Self::plan`].
    pub async fn plan_retry(mut self, admin: &Admin, queue: &str, registry: Registry) -> Selected<RetryPlan> {
        self.decoder = Some((Decoder::new(registry), self.filter.parts()));
        loop {
            let mut plan = admin.plan_retry(queue, |record| self.selects(record)).await;
            if !self.load_schemas().await? {
                plan.iter_mut().for_each(|plan| self.warn(&mut plan.expected.warnings));
                return Ok(plan);
            }
        }
    }

    /// Sends the records of `ticket`. A pass that lacks schemas sends nothing, unless it selects as the preview did.
    ///
    /// # Errors
    /// As [`Self::plan`].
    pub async fn send(mut self, admin: &Admin, ticket: &Ticket, registry: Registry) -> Selected<Resent> {
        self.decoder = Some((Decoder::new(registry), self.filter.parts()));
        loop {
            let sent = admin.resend(ticket, |record| self.selects(record)).await;
            if sent.is_ok() || !self.load_schemas().await? {
                return Ok(sent);
            }
        }
    }

    /// Loads the schemas that the last pass has lacked. Returns whether there were any.
    async fn load_schemas(&mut self) -> Result<bool, flowstone_registry::Error> {
        match &mut self.decoder {
            Some((decoder, _)) if decoder.needs_loading() && self.repetitions_left > 0 => {
                (self.not_decoded, self.repetitions_left) = (0, self.repetitions_left - 1);
                decoder.load().await.map(|()| true)
            }
            _ => Ok(false),
        }
    }

    /// Returns whether the record is selected.
    fn selects(&mut self, record: RecordRef<'_>) -> bool {
        if self.times != ALL_TIMES && !self.times.contains(&record.timestamp()) {
            return false;
        }
        let is_later =
            |ends: &Vec<i64>| ends.get(record.partition() as usize).is_none_or(|end| record.offset() >= *end);
        if self.ends.as_ref().is_some_and(is_later) {
            return false;
        }
        if let Some((decoder, parts)) = &mut self.decoder {
            Decoding::note(decoder, record, parts);
        }
        let (record, decoder) = (record.into(), self.decoder.as_ref().map(|(decoder, _)| decoder));
        let verdict = self.filter.test_decoded(&Decoding::new(&record, decoder));
        self.not_decoded += u64::from(verdict == Verdict::NotDecoded && verdict != self.wanted);
        verdict == self.wanted
    }

    /// Adds a warning if records were left out because the filter could not read them.
    fn warn(&self, warnings: &mut Vec<String>) {
        if self.not_decoded > 0 {
            let count = self.not_decoded;
            warnings.push(format!("records that are not JSON are left out, since the filter needs a field: {count}"));
        }
    }
}

/// Returns a plan as an object, with its sample.
pub fn plan_object(plan: &ResendPlan) -> Value {
    let mut object = json!(plan);
    object["sample"] = preview::objects(&plan.sample);
    object
}

/// Returns a retry as an object, with its sample. Without the result `done`, it is a dry run.
pub fn retry_object(plan: &RetryPlan, done: Option<&Retried>) -> Value {
    let mut object = json!(done.unwrap_or(&plan.expected));
    object["sample"] = preview::objects(&plan.sample);
    object["dry_run"] = json!(done.is_none());
    object
}

/// Returns the text that stands for the letters of `plan`, which a selector with these `criteria` has made.
pub fn retry_ticket(criteria: &str, plan: &RetryPlan) -> String {
    format!("{} {criteria}", Vec::from_iter(plan.ends.iter().map(i64::to_string)).join(","))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::RecordView;

    #[test]
    fn relative_time_in_criteria_stays_that_of_the_preview() {
        let previewed = Selector::new("timestamp >= -1h", false, ALL_TIMES, 1_700_003_600_000).expect("valid");
        let later = Selector::from_criteria(previewed.criteria()).expect("valid");
        let matches = |timestamp| {
            let (key, value, headers) = (None, None, Vec::new());
            let record = RecordView { topic: "t", partition: 0, offset: 0, timestamp, key, value, headers };
            later.filter.test(&record) == Verdict::Match
        };
        assert_eq!([1_699_999_999_999, 1_700_000_000_000].map(matches), [false, true]);
        assert!(
            ["", "1 2 3 true", "x 2 3 true a", "1 2 3 true ("]
                .iter()
                .all(|text| Selector::from_criteria(text).is_none())
        );
    }
}
