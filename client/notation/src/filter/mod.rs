//! The filter that selects records, in `flowstone consume --filter` and in the HTTP API.
//!
//! ```text
//! declined                        the word is in the key, the value or a header's value, in any case
//! key = o-17                      = != < <= > >=
//! value.total > 100               a field of a JSON value; also key.id, value.items[0], value.items[*].sku, value."a b"
//! header.source ~ '^test'         a regular expression; !~ is its opposite
//! value.note contains ring        a word in one field, in any case
//! value as double > 1.5           bytes as a short, int, long, float, double or uuid
//! timestamp >= -1h                also partition and offset
//! a b or not (c and d)            words side by side mean `and`, which binds more tightly than `or`
//! ```
//!
//! - Quotes only hold a text together. Within them, a quote is written twice, and `\` is an ordinary character.
//! - Numbers are compared exactly, whatever their length. If the right side of `<` is not a number, texts are compared.
//! - A key, value or header that is not text also counts as [the number or UUID](crate::binary::guess) of its length.
//! - A key or value that names a known schema counts as its JSON. `as` reads its bytes, and a word is searched in both.
//!   In that JSON, times are compared as times, and Avro's wrapper in `{"long":1}` need not be named.
//! - What is missing equals `null`. `a != b` is `not a = b`.
//! - A comparison with `[*]`, or with a header that occurs several times, holds if it holds for one of them.
//!
//! A filter is not a program: the time to test a record grows only with the sizes of the filter and of the record.

mod comparison;
mod decimal;
mod field;
mod parse;
#[cfg(test)]
mod tests;
mod text;
mod time;

use std::cell::Cell;
use std::fmt;
use std::str::FromStr;

use flowstone_registry::Part;
use regex::bytes::Regex;

use self::comparison::{Comparison, Right};
use self::field::{Field, FirstNames, Subject};
use self::time::TimeComparison;
use crate::{Decoding, RecordView, binary};

/// A parsed filter.
#[derive(Clone, Debug)]
pub struct Filter {
    condition: Condition,
    names: FirstNames,
}

/// What a filter says of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The filter does not select the record.
    NoMatch,
    /// The answer depends on a field of a key or value that is not JSON, or on bytes of another length than the type
    /// after `as` has, or on a schema that could not be loaded, or on the order of a decoded time and something that is
    /// no such time. The record is not selected.
    NotDecoded,
    /// The filter selects the record.
    Match,
}

/// A mistake in a filter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FilterError {
    /// Number of characters (code points) before the mistake.
    pub position: usize,
    /// What is wrong, and what to write instead.
    pub message: String,
}

#[derive(Clone, Debug)]
enum Condition {
    Word(Regex),
    Compare(Field, Comparison, Option<TimeComparison>),
    Not(Box<Condition>),
    All(Vec<Condition>),
    Any(Vec<Condition>),
}

impl Filter {
    /// Parses a filter of at most 4 KiB, 32 levels and 64 words and comparisons. An empty one selects every record.
    pub fn parse(text: &str) -> Result<Self, FilterError> {
        Self::parse_at(text, crate::moment::now_ms())
    }

    /// Like [`Self::parse`], but a time such as `-1h` counts from `now_ms`.
    pub fn parse_at(text: &str, now_ms: i64) -> Result<Self, FilterError> {
        let (condition, mut names) = (parse::parse(text, now_ms)?, FirstNames::default());
        condition.note_names(&mut names);
        Ok(Self { condition, names })
    }

    /// Tests a record.
    pub fn test(&self, record: &RecordView<'_>) -> Verdict {
        self.test_decoded(&Decoding::new(record, None))
    }

    /// Tests a record whose [parts](Self::parts) may name schemas.
    pub fn test_decoded(&self, decoding: &Decoding<'_>) -> Verdict {
        self.condition.test(&Subject::new(decoding, &self.names))
    }

    /// Returns the parts of a record that the filter would decode.
    pub fn parts(&self) -> Vec<Part> {
        Part::ALL.into_iter().filter(|part| self.condition.decodes(*part)).collect()
    }

    /// Returns keys of which every selected record has one, as for `key = ada and paid`. `key = 17` gives that text,
    /// and the number in each length.
    pub fn only_keys(&self) -> Option<Vec<Vec<u8>>> {
        self.condition.only_keys()
    }

    /// Returns whether the filter reads bytes as a type, with `as`.
    pub fn has_types(&self) -> bool {
        self.condition.has_types()
    }
}

impl Condition {
    fn note_names(&self, names: &mut FirstNames) {
        match self {
            Self::Word(_) => {}
            Self::Compare(field, ..) => field.note_name(names),
            Self::Not(condition) => condition.note_names(names),
            Self::All(conditions) | Self::Any(conditions) => conditions.iter().for_each(|it| it.note_names(names)),
        }
    }

    fn decodes(&self, part: Part) -> bool {
        match self {
            Self::Word(_) => true,
            Self::Compare(field, ..) => field.part() == Some(part),
            Self::Not(condition) => condition.decodes(part),
            Self::All(conditions) | Self::Any(conditions) => conditions.iter().any(|it| it.decodes(part)),
        }
    }

    fn has_types(&self) -> bool {
        match self {
            Self::Word(_) => false,
            Self::Compare(field, ..) => matches!(field, Field::As(..)),
            Self::Not(condition) => condition.has_types(),
            Self::All(conditions) | Self::Any(conditions) => conditions.iter().any(Self::has_types),
        }
    }

    fn only_keys(&self) -> Option<Vec<Vec<u8>>> {
        match self {
            // `key = null` also selects records without a key.
            Self::Compare(Field::Key(path), Comparison::Equals(Right { text: key, .. }), _)
                if path.is_empty() && key != "null" =>
            {
                let lower_case = key.to_ascii_lowercase();
                Some(std::iter::once(key.as_bytes().to_vec()).chain(binary::guessed_as(&lower_case)).collect())
            }
            Self::Compare(Field::As(field, read_as), Comparison::Equals(Right { text: key, .. }), _)
                if matches!(**field, Field::Key(_)) =>
            {
                Some(vec![read_as.write(key)?])
            }
            Self::All(conditions) => conditions.iter().find_map(Self::only_keys),
            _ => None,
        }
    }

    fn test(&self, subject: &Subject<'_>) -> Verdict {
        match self {
            Self::Word(word) => {
                let is_found = subject.texts().any(|bytes| {
                    word.is_match(bytes) || binary::guess(bytes).is_some_and(|text| word.is_match(text.as_bytes()))
                });
                let is_unsure = !is_found && Part::ALL.into_iter().any(|part| subject.decoding.is_withheld(part));
                if is_unsure { Verdict::NotDecoded } else { Verdict::of(is_found) }
            }
            Self::Compare(field, comparison, as_time) => {
                let as_time =
                    as_time.filter(|_| field.part().is_some_and(|part| subject.decoding.json(part).is_some()));
                let is_unsure = Cell::new(false);
                let holds = field.any(subject, &|found| {
                    let Some(verdict) = as_time.and_then(|it| it.test(found)) else { return comparison.holds(found) };
                    is_unsure.set(is_unsure.get() || verdict == Verdict::NotDecoded);
                    verdict == Verdict::Match
                });
                holds.filter(|holds| *holds || !is_unsure.get()).map_or(Verdict::NotDecoded, Verdict::of)
            }
            Self::Not(condition) => match condition.test(subject) {
                Verdict::NotDecoded => Verdict::NotDecoded,
                verdict => Verdict::of(verdict == Verdict::NoMatch),
            },
            Self::All(conditions) => Self::test_until(Verdict::NoMatch, conditions, subject),
            Self::Any(conditions) => Self::test_until(Verdict::Match, conditions, subject),
        }
    }

    /// Tests conditions until one has the `decisive` verdict.
    fn test_until(decisive: Verdict, conditions: &[Self], subject: &Subject<'_>) -> Verdict {
        let mut otherwise = Verdict::of(decisive == Verdict::NoMatch);
        for condition in conditions {
            match condition.test(subject) {
                verdict if verdict == decisive => return verdict,
                Verdict::NotDecoded => otherwise = Verdict::NotDecoded,
                _ => {}
            }
        }
        otherwise
    }
}

impl Verdict {
    fn of(is_match: bool) -> Self {
        if is_match { Self::Match } else { Self::NoMatch }
    }
}

impl FromStr for Filter {
    type Err = FilterError;

    fn from_str(text: &str) -> Result<Self, FilterError> {
        Self::parse(text)
    }
}

impl fmt::Display for FilterError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "at character {}: {}", self.position + 1, self.message)
    }
}

impl std::error::Error for FilterError {}
