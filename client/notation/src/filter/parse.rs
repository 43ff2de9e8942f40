//! Parses a filter.
//!
//! ```text
//! any    = all { "or" all }
//! all    = single { ["and"] single }
//! single = "not" single | "(" any ")" | field ["as" type] operator text | text
//! ```

use std::cmp::Ordering;

use super::comparison::{Comparison, Right};
use super::decimal::Decimal;
use super::field::{Field, Step};
use super::time::TimeComparison;
use super::{Condition, FilterError, text};
use crate::binary::{TYPES, Type};
use crate::moment;

const BYTES_MAX: usize = 4 << 10;
/// Maximum nesting of `not` and parentheses, and maximum length of a path.
const LEVELS_MAX: usize = 32;
const CONDITIONS_MAX: usize = 64;

/// Each stands before those that it begins with.
const OPERATORS: [&str; 11] = ["==", "!=", "<>", "!~", "=~", "<=", ">=", "=", "<", ">", "~"];
/// Opening and closing quotes. Word processors and chats turn straight ones into the last two pairs.
const QUOTES: [(char, char); 4] = [('\'', '\''), ('"', '"'), ('‘', '’'), ('“', '”')];
const OR: [&str; 2] = ["or", "||"];
const AND: [&str; 2] = ["and", "&&"];

type Parsed<T> = Result<T, FilterError>;

pub(super) fn parse(whole: &str, now_ms: i64) -> Parsed<Condition> {
    let mut parser = Parser { whole, now_ms, rest: whole, levels: 0, conditions: 0 };
    if whole.len() > BYTES_MAX {
        return Err(parser.mistake(format!("the filter has {} bytes; at most {BYTES_MAX} are allowed", whole.len())));
    }
    if parser.skip_space().is_empty() {
        return Ok(Condition::All(Vec::new()));
    }
    let condition = parser.any()?;
    if parser.rest.is_empty() { Ok(condition) } else { Err(parser.mistake("this `)` has no `(` before it")) }
}

/// A copy remembers a position, to return to it or to report a mistake there.
#[derive(Clone, Copy)]
struct Parser<'a> {
    /// The time from which `-1h` counts.
    now_ms: i64,
    whole: &'a str,
    rest: &'a str,
    levels: usize,
    conditions: usize,
}

impl<'a> Parser<'a> {
    fn any(&mut self) -> Parsed<Condition> {
        let mut alternatives = vec![self.all()?];
        while self.keyword(&OR) {
            alternatives.push(self.all()?);
        }
        Ok(joined(alternatives, Condition::Any))
    }

    fn all(&mut self) -> Parsed<Condition> {
        let mut conditions = vec![self.single()?];
        while !(self.skip_space().is_empty() || self.rest.starts_with(')') || { *self }.keyword(&OR)) {
            self.keyword(&AND);
            conditions.push(self.single()?);
        }
        Ok(joined(conditions, Condition::All))
    }

    fn single(&mut self) -> Parsed<Condition> {
        self.skip_space();
        let start = *self;
        let is_negation = self.keyword(&["not"]);
        if !is_negation && !self.symbol("(") {
            return self.word_or_comparison();
        }
        self.levels += 1;
        if self.levels > LEVELS_MAX {
            return Err(start.mistake(format!("the filter has more than {LEVELS_MAX} levels; simplify it")));
        }
        let condition = if is_negation { Condition::Not(Box::new(self.single()?)) } else { self.any()? };
        self.levels -= 1;
        if is_negation || self.symbol(")") { Ok(condition) } else { Err(start.mistake("this `(` is not closed")) }
    }

    fn word_or_comparison(&mut self) -> Parsed<Condition> {
        let start = *self;
        self.conditions += 1;
        if self.conditions > CONDITIONS_MAX {
            let message = format!("the filter has more than {CONDITIONS_MAX} conditions; join some with `~ 'a|b'`");
            return Err(start.mistake(message));
        }
        if self.keyword(&OR) || self.keyword(&AND) {
            return Err(start.mistake("a word or a comparison is missing here; quote `and` or `or` to search for it"));
        }
        if let Some(field) = self.field()? {
            let name = &start.rest[..start.rest.len() - self.rest.len()];
            let field = self.typed(field)?;
            if let Some(operator) = self.operator() {
                return self.comparison(field, operator);
            }
            if name.contains(['.', '[']) {
                return Err(
                    self.mistake(format!("an operator is missing after `{name}`: = != < <= > >= ~ !~ contains"))
                );
            }
            *self = Self { conditions: self.conditions, ..start };
        }
        let word =
            self.text(|rest| OPERATORS.iter().any(|operator| rest.starts_with(operator)), "a word or a comparison")?;
        if { *self }.operator().is_some() {
            return Err(start.mistake(format!(
                "`{word}` is not a field; write value.{word} for a field of the value, or quote the text to search for it"
            )));
        }
        text::word(&word).map(Condition::Word).map_err(|message| start.mistake(message))
    }

    /// Takes `as TYPE` if an operator follows it. Otherwise these are words to search for.
    fn typed(&mut self, field: Field) -> Parsed<Field> {
        let mut after = *self;
        after.skip_space();
        if !after.keyword(&["as"]) {
            return Ok(field);
        }
        after.skip_space();
        let start = after;
        let name = after.take_until(|next| !next.starts_with(|letter: char| letter.is_ascii_alphanumeric()));
        if { after }.operator().is_none() {
            return Ok(field);
        }
        let Some(&(_, read_as)) = TYPES.iter().find(|(known, _)| known.eq_ignore_ascii_case(name)) else {
            return Err(start.mistake("write short, int, long, float, double or uuid after `as`"));
        };
        if !field.is_bytes() {
            return Err(start.mistake("`as` reads the bytes of a whole key, value or header; leave it out here"));
        }
        *self = after;
        Ok(Field::As(Box::new(field), read_as))
    }

    fn operator(&mut self) -> Option<&'static str> {
        self.skip_space();
        if self.keyword(&["contains"]) { Some("contains") } else { OPERATORS.into_iter().find(|it| self.symbol(it)) }
    }

    fn comparison(&mut self, field: Field, operator: &str) -> Parsed<Condition> {
        self.skip_space();
        let start = *self;
        if self.keyword(&OR) || self.keyword(&AND) || { *self }.operator().is_some_and(|next| next != "contains") {
            return Err(start.mistake(format!("a text or a number is missing after `{operator}`; quote this one")));
        }
        let right = self.text(|_| false, "a text or a number")?;
        let comparison =
            compare_with(&field, operator, right, self.whole, self.now_ms).map_err(|message| start.mistake(message))?;
        let as_time = TimeComparison::of(&comparison, self.now_ms);
        let condition = Condition::Compare(field, comparison, as_time);
        Ok(if matches!(operator, "!=" | "<>" | "!~") { Condition::Not(Box::new(condition)) } else { condition })
    }

    /// Takes a field, or nothing if the text does not begin with the name of one.
    fn field(&mut self) -> Parsed<Option<Field>> {
        let start = *self;
        let root = self.take_until(|next| !next.starts_with(|letter: char| letter.is_ascii_alphabetic()));
        Ok(Some(match root.to_ascii_lowercase().as_str() {
            "key" => Field::Key(self.path()?),
            "value" => Field::Value(self.path()?),
            "header" | "headers" if self.symbol(".") => Field::Header(self.name(&[])?),
            "partition" => Field::Partition,
            "offset" => Field::Offset,
            "timestamp" => Field::Timestamp,
            _ => {
                *self = start;
                return Ok(None);
            }
        }))
    }

    fn path(&mut self) -> Parsed<Vec<Step>> {
        let mut path = Vec::new();
        loop {
            let start = *self;
            if self.symbol("[*]") || self.symbol("[]") {
                path.push(Step::EveryElement);
            } else if self.symbol("[") {
                path.push(Step::Name(self.name(&[']'])?));
                if !self.symbol("]") {
                    return Err(start.mistake("this `[` is not closed"));
                }
            } else if self.symbol(".") {
                path.push(Step::Name(self.name(&['.', '['])?));
            } else {
                return Ok(path);
            }
            if path.len() > LEVELS_MAX {
                return Err(start.mistake(format!("the path has more than {LEVELS_MAX} levels")));
            }
        }
    }

    fn name(&mut self, ends: &[char]) -> Parsed<String> {
        self.text(
            |rest| rest.starts_with(ends) || OPERATORS.iter().any(|operator| rest.starts_with(operator)),
            "a name",
        )
    }

    /// Takes a text in quotes, or one that ends at white space, at a parenthesis or where `ends` says.
    fn text(&mut self, ends: impl Fn(&str) -> bool, wanted: &str) -> Parsed<String> {
        let start = *self;
        let Some((open, close)) = QUOTES.into_iter().find(|(open, _)| self.rest.starts_with(*open)) else {
            let bare = self.take_until(|rest| rest.starts_with(is_separator) || ends(rest));
            if !bare.is_empty() && self.rest.starts_with('(') {
                return Err(start.mistake("there are no functions; quote a text that has parentheses"));
            }
            return if bare.is_empty() {
                Err(start.mistake(format!("{wanted} is missing here")))
            } else {
                Ok(bare.into())
            };
        };
        self.rest = &self.rest[open.len_utf8()..];
        let mut text = String::new();
        loop {
            let (part, rest) = self.rest.split_once(close).ok_or_else(|| start.mistake("this quote is not closed"))?;
            text += part;
            self.rest = rest.strip_prefix(close).unwrap_or(rest);
            if !rest.starts_with(close) {
                return Ok(text);
            }
            text.push(close);
        }
    }

    /// Takes one of these words, in any case, if it stands by itself.
    fn keyword(&mut self, words: &[&str]) -> bool {
        let mut after = *self;
        let word = after.take_until(|rest| rest.starts_with(is_separator));
        let is_keyword = words.iter().any(|keyword| keyword.eq_ignore_ascii_case(word));
        if is_keyword {
            *self = after;
        }
        is_keyword
    }

    fn symbol(&mut self, symbol: &str) -> bool {
        self.rest.strip_prefix(symbol).map(|rest| self.rest = rest).is_some()
    }

    fn take_until(&mut self, ends: impl Fn(&str) -> bool) -> &'a str {
        let end = self.rest.char_indices().map(|(at, _)| at).find(|at| ends(&self.rest[*at..]));
        let (taken, rest) = self.rest.split_at(end.unwrap_or(self.rest.len()));
        self.rest = rest;
        taken
    }

    fn skip_space(&mut self) -> &'a str {
        self.rest = self.rest.trim_start();
        self.rest
    }

    fn mistake(&self, message: impl Into<String>) -> FilterError {
        let position = self.whole[..self.whole.len() - self.rest.len()].chars().count();
        FilterError { position, message: message.into() }
    }
}

fn joined(mut conditions: Vec<Condition>, join: fn(Vec<Condition>) -> Condition) -> Condition {
    if conditions.len() == 1 { conditions.remove(0) } else { join(conditions) }
}

fn is_separator(letter: char) -> bool {
    letter.is_whitespace() || letter == '(' || letter == ')'
}

/// For `!=` and `!~`, returns the comparison of which they are the opposite.
fn compare_with(field: &Field, operator: &str, right: String, filter: &str, now_ms: i64) -> Result<Comparison, String> {
    let right = match (field, operator) {
        (_, "~" | "=~" | "!~") => return text::pattern(&right, filter).map(Comparison::Matches),
        (_, "contains") => return text::word(&right).map(Comparison::Matches),
        (Field::Timestamp, _) => moment::parse_moment(right.trim_start_matches('@'), now_ms)?.to_string(),
        (Field::Partition | Field::Offset, _) if Decimal::parse(right.as_bytes()).is_none() => {
            return Err(format!("`{right}` is not a number"));
        }
        (Field::As(_, Type::Uuid), _) => right.to_ascii_lowercase(),
        (Field::As(..), _) if right != "null" && Decimal::parse(right.as_bytes()).is_none() => {
            return Err(format!("`{right}` is not a number"));
        }
        _ => right,
    };
    let right = Right::new(right);
    Ok(match operator {
        "<" => Comparison::Ordered(Ordering::is_lt, right),
        "<=" => Comparison::Ordered(Ordering::is_le, right),
        ">" => Comparison::Ordered(Ordering::is_gt, right),
        ">=" => Comparison::Ordered(Ordering::is_ge, right),
        _ => Comparison::Equals(right),
    })
}
