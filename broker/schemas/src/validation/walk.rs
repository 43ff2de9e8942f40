//! Decides for each record of a batch whether it passes, fails, or needs an answer from the registry's coordinator.
//!
//! An answer of any age lets a record pass. Only an answer that is newer than the batch lets it fail, so a schema that
//! was registered a moment ago is never refused.

use std::collections::{HashSet, VecDeque};
use std::time::Instant;

use flowstone_basics::text::printable;
use flowstone_broker_node::records::schema_rules::Failing;
use flowstone_coordination::config::validation::{Demand, Subjects, Validation};
use flowstone_protocol::record::{RecordLayout, headers_at};
use flowstone_protocol::{BatchError, RecordIter};
use flowstone_schemas::wire::{self, KEY_HEADER, Payload, SchemaId, VALUE_HEADER};
use flowstone_schemas::{Format, RecordError, Schema};

use super::cache::{Answer, Fact, Found, Question};
use super::name_taken;

/// Maximum number of questions in one lookup.
pub(super) const QUESTIONS_MAX: usize = 256;
/// Maximum number of failing records that a refusal names.
const FAILING_MAX: usize = 1_000;
/// Maximum length of a cause, in bytes. It may quote the record.
const CAUSE_BYTES_MAX: usize = 600;
/// Maximum length of a record's type name, in bytes. No subject is longer.
const NAME_BYTES_MAX: usize = 1_024;
/// Number of answers that a walk keeps at hand, so that most records need no lock.
const RECENT_MAX: usize = 16;

/// Why a record fails, as the metrics name it.
pub(super) type Reason = &'static str;
const NO_ID: Reason = "no_id";
const NOT_IN_SUBJECT: Reason = "not_in_subject";
const MISMATCH: Reason = "mismatch";

/// What a walk has found. The batch passes if both fields are empty.
#[derive(Default)]
pub(super) struct Outcome {
    pub(super) failing: Vec<(Reason, Failing)>,
    pub(super) questions: HashSet<Question>,
}

/// Why a key or value does not pass.
enum Stop {
    Ask(Question),
    Fail(Reason, String),
}

/// The demand on keys, or that on values.
struct Side {
    is_key: bool,
    demand: Demand,
    /// The whole subject, or what precedes the name of the record's type.
    subject: String,
}

impl Side {
    fn new(topic: &str, is_key: bool, demand: Demand) -> Self {
        let subject = match demand.subjects {
            Subjects::Topic => [topic, if is_key { "-key" } else { "-value" }].concat(),
            Subjects::Record => String::new(),
            Subjects::TopicRecord => [topic, "-"].concat(),
        };
        Self { is_key, demand, subject }
    }

    fn check(&self, schema: &Schema, payload: Payload<'_>) -> Result<(), RecordError> {
        if self.demand.checks_formats { schema.check_with_formats(payload) } else { schema.check(payload) }
    }

    fn header(&self) -> &'static str {
        if self.is_key { KEY_HEADER } else { VALUE_HEADER }
    }

    /// Returns the sentence that a producer gets.
    fn explained(&self, cause: &str) -> String {
        let cause = printable(&cause[..cause.floor_char_boundary(CAUSE_BYTES_MAX)]);
        format!("the {} {cause} (the topic has `{}`)", if self.is_key { "key" } else { "value" }, self.demand.setting)
    }
}

/// One pass over the records of a batch.
pub(super) struct Walk<'a> {
    sides: [Option<Side>; 2],
    answers: Answers<'a>,
}

struct Answers<'a> {
    cached: &'a dyn Fn(&Question) -> Option<Answer>,
    recent: VecDeque<(Question, Option<Answer>)>,
    /// When the broker received the batch.
    received: Instant,
}

impl<'a> Walk<'a> {
    pub(super) fn new(
        topic: &str,
        validation: Validation,
        received: Instant,
        cached: &'a dyn Fn(&Question) -> Option<Answer>,
    ) -> Self {
        let side = |is_key, demand: Option<Demand>| demand.map(|demand| Side::new(topic, is_key, demand));
        let answers = Answers { cached, recent: VecDeque::new(), received };
        Self { sides: [side(true, validation.key), side(false, validation.value)], answers }
    }

    /// Returns whether all records pass. It stops at the first that does not.
    pub(super) fn passes(mut self, mut records: RecordIter) -> bool {
        while let Some(record) = records.next_layout() {
            if !record.is_ok_and(|record| self.record(records.record_bytes(), &record).is_ok()) {
                return false;
            }
        }
        true
    }

    /// Checks the records that have not `passed` in an earlier walk, and notes those that pass now.
    pub(super) fn run(mut self, mut records: RecordIter, passed: &mut Vec<bool>) -> Result<Outcome, BatchError> {
        let mut outcome = Outcome::default();
        for index in 0.. {
            let Some(record) = records.next_layout().transpose()? else { break };
            let at = index as usize;
            if at == passed.len() {
                passed.push(false);
            }
            if passed[at] {
                continue;
            }
            match self.record(records.record_bytes(), &record) {
                Ok(()) => passed[at] = true,
                Err(Stop::Ask(question)) => drop(outcome.questions.insert(question)),
                Err(Stop::Fail(why, reason)) => outcome.failing.push((why, Failing { record: index, reason })),
            }
            if outcome.questions.len() == QUESTIONS_MAX || outcome.failing.len() == FAILING_MAX {
                break;
            }
        }
        Ok(outcome)
    }

    fn record(&mut self, bytes: &[u8], record: &RecordLayout) -> Result<(), Stop> {
        for side in self.sides.iter().flatten() {
            let Some((at, length)) = (if side.is_key { record.key } else { record.value }) else { continue };
            let headers = headers_at(bytes, record.headers_at, record.header_count);
            let header = headers.filter(|(name, _)| *name == side.header().as_bytes()).last().and_then(|(_, id)| id);
            let part = &bytes[at..at + length];
            let checked = match wire::split(part, header) {
                Some((id, payload)) => with_id(&mut self.answers, side, id, payload),
                None if header.is_some() => {
                    Err(Stop::Fail(NO_ID, format!("has a header `{}` that is neither an id nor a GUID", side.header())))
                }
                None => without_id(&mut self.answers, side, part),
            };
            match checked {
                Err(Stop::Fail(why, cause)) => return Err(Stop::Fail(why, side.explained(&cause))),
                other => other?,
            }
        }
        Ok(())
    }
}

fn with_id(answers: &mut Answers<'_>, side: &Side, id: SchemaId, payload: Payload<'_>) -> Result<(), Stop> {
    let mismatch = |error| Stop::Fail(MISMATCH, format!("does not match its schema {id}: {error}"));
    let by_name;
    let subject = if side.demand.subjects == Subjects::Topic {
        &side.subject
    } else {
        let name = parsed(answers.find(None, Some(id), true)?.0)?.record_name(payload).map_err(mismatch)?;
        let Some(name) = name.filter(|name| (1..=NAME_BYTES_MAX).contains(&name.len())) else {
            let cause = format!("has the schema {id}, which has no name that a subject can have; name its type");
            return Err(Stop::Fail(NOT_IN_SUBJECT, cause));
        };
        by_name = [side.subject.as_str(), &name].concat();
        &by_name
    };
    let (found, _) = answers.find(Some(subject), Some(id), side.demand.decodes)?;
    if side.demand.decodes { side.check(parsed(found)?, payload).map_err(mismatch) } else { Ok(()) }
}

/// Checks bytes that name no schema. They pass only as plain JSON.
fn without_id(answers: &mut Answers<'_>, side: &Side, bytes: &[u8]) -> Result<(), Stop> {
    if !side.demand.decodes || side.demand.subjects != Subjects::Topic {
        return Err(no_id());
    }
    let (latest, is_new) = answers.find(Some(&side.subject), None, true)?;
    let checked = parsed(latest).and_then(|schema| match schema.format() {
        Format::Json => side.check(schema, Payload::new(bytes)).map_err(|error| {
            let (id, subject) = (latest.id, &side.subject);
            Stop::Fail(MISMATCH, format!("does not match schema {id}, the latest of the subject `{subject}`: {error}"))
        }),
        _ => Err(no_id()),
    });
    match checked {
        // The subject may have a newer version by now.
        Err(_) if !is_new => {
            Err(Stop::Ask(Question { subject: Some(side.subject.clone()), schema: None, parses: true }))
        }
        other => other,
    }
}

fn no_id() -> Stop {
    Stop::Fail(NO_ID, "names no schema; write it with a serializer of the schema registry".to_owned())
}

fn parsed(found: &Found) -> Result<&Schema, Stop> {
    let why = match &found.parsed {
        Some(Ok(schema)) => return Ok(schema),
        Some(Err(why)) => why.as_str(),
        None => "the registry did not send its text",
    };
    Err(Stop::Fail(MISMATCH, format!("cannot be checked, because schema {} cannot be read: {why}", found.id)))
}

impl Answers<'_> {
    /// Returns the schema that answers a question, and whether the answer is newer than the batch.
    fn find(&mut self, subject: Option<&str>, schema: Option<SchemaId>, parses: bool) -> Result<(&Found, bool), Stop> {
        let is_it = |it: &Question| it.schema == schema && it.parses == parses && it.subject.as_deref() == subject;
        let at = self.recent.iter().position(|(question, _)| is_it(question)).unwrap_or_else(|| {
            let question = Question { subject: subject.map(str::to_owned), schema, parses };
            let answer = (self.cached)(&question);
            self.recent.truncate(RECENT_MAX - 1);
            self.recent.push_front((question, answer));
            0
        });
        let (question, answer) = &self.recent[at];
        let is_new = answer.as_ref().is_some_and(|answer| answer.asked >= self.received);
        match answer.as_ref().map(|answer| &answer.fact) {
            Some(Fact::Found(found)) => Ok((&**found, is_new)),
            Some(Fact::NameTaken) if is_new => {
                let cause = format!("cannot be checked: {}; {}", name_taken::WHAT, name_taken::remedy());
                Err(Stop::Fail(NOT_IN_SUBJECT, cause))
            }
            Some(fact) if is_new => Err(absent(question, matches!(fact, Fact::NoRegistry))),
            _ => Err(Stop::Ask(question.clone())),
        }
    }
}

fn absent(Question { subject, schema, .. }: &Question, has_no_registry: bool) -> Stop {
    const REMEDY: &str = "register it in this cluster, or run `flowstone schema import`";
    let Some(id) = schema else {
        let subject = subject.as_deref().unwrap_or_default();
        return Stop::Fail(NO_ID, format!("names no schema, and the subject `{subject}` has none; {REMEDY}"));
    };
    let cause = match subject {
        _ if has_no_registry => format!("has the schema {id}, but this cluster's registry has no schemas; {REMEDY}"),
        Some(subject) => format!("has the schema {id}, which is not a version of the subject `{subject}`; {REMEDY}"),
        None => format!("has the schema {id}, which the registry does not know; {REMEDY}"),
    };
    Stop::Fail(NOT_IN_SUBJECT, cause)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use bytes::Bytes;
    use flowstone_protocol::record::records;
    use flowstone_protocol::{Compression, RecordBatchBuilder, Timestamp};

    use super::*;

    const IDS: Validation = Validation {
        key: None,
        value: Some(Demand { decodes: false, checks_formats: false, subjects: Subjects::Topic, setting: "s" }),
    };

    fn with_ids(ids: impl Iterator<Item = i32>) -> RecordIter {
        let mut batch = RecordBatchBuilder::new(Compression::None);
        ids.for_each(|id| batch.append(Timestamp::new(1), None, Some(&wire::prefix(id)), []).expect("fits"));
        records(batch.build(), 1 << 20).expect("a batch")
    }

    fn found() -> Fact {
        Fact::Found(Arc::new(Found { id: 1, identity: Bytes::new(), parsed: None, text_bytes: 0 }))
    }

    #[test]
    fn old_answer_lets_a_record_pass_and_only_a_new_one_lets_it_fail() {
        let old = Instant::now();
        let received = old + Duration::from_nanos(1);
        for (answer, questions_and_failing) in [
            (None, (1, 0)),
            (Some(Answer { asked: old, fact: found() }), (0, 0)),
            (Some(Answer { asked: old, fact: Fact::Absent }), (1, 0)),
            (Some(Answer { asked: old, fact: Fact::NoRegistry }), (1, 0)),
            (Some(Answer { asked: received, fact: Fact::Absent }), (0, 2)),
        ] {
            let cached = |_: &Question| answer.clone();
            let walk = || Walk::new("t", IDS, received, &cached);
            let outcome = walk().run(with_ids([1, 1].into_iter()), &mut Vec::new()).expect("a batch");
            assert_eq!((outcome.questions.len(), outcome.failing.len()), questions_and_failing);
            assert_eq!(walk().passes(with_ids(1..2)), questions_and_failing == (0, 0));
        }
    }

    #[test]
    fn batch_with_many_ids_passes_although_the_cache_keeps_only_the_last_lookup() {
        let (now, mut passed, mut last, mut lookups) = (Instant::now(), Vec::new(), HashSet::new(), Vec::new());
        while lookups.last() != Some(&0) && lookups.len() < 9 {
            let cached = |question: &Question| last.contains(question).then(|| Answer { asked: now, fact: found() });
            let outcome = Walk::new("t", IDS, now, &cached).run(with_ids(0..600), &mut passed).expect("a batch");
            lookups.push(outcome.questions.len());
            last = outcome.questions;
        }
        assert_eq!((lookups, passed), (vec![256, 256, 88, 0], vec![true; 600]));
    }
}
