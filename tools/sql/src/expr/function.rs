//! The functions and operators that give null for null.

use std::sync::Arc;

use super::pattern::{Pattern, Replacement};
use super::sums;
use crate::value::datum::{Datum, Fault};
use crate::value::number;
use crate::value::time::{self, Unit};
use crate::value::types::Type;

/// Most bytes of a text that a function makes. Without a limit, a short query could double a text until memory ends.
const TEXT_BYTES_MAX: usize = 16 << 20;
/// Most parts into which a function cuts a text. Each takes many times the memory of a character.
const PARTS_MAX: usize = 500_000;

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Function {
    Not,
    Add,
    Subtract,
    Multiply,
    Divide,
    Remainder,
    Negate,
    Abs,
    /// To this many digits after the point.
    Round(u8),
    Floor,
    Ceil,

    /// `||`.
    Join,
    Lower,
    Upper,
    /// Of a text in characters, or of a list.
    Length,
    Substring,
    Trim {
        start: bool,
        end: bool,
    },
    Replace,
    Contains,
    StartsWith,
    EndsWith,
    Position,
    Split,
    SplitPart,
    Matches(Pattern),
    /// The text of this group in the first match.
    Extract(Pattern, usize),
    ExtractAll(Pattern, usize),
    Rewrite(Pattern, Replacement),
    /// A list's item, from 1.
    Item,

    /// Adds microseconds.
    Shift(i64),
    /// To the number of units of this many microseconds since 1970.
    ToEpoch(i64),
    FromEpoch(i64),
    Truncate(Unit),
    Part(Unit),
    Format(Arc<str>),
    /// The last multiple of this many microseconds since 1970.
    WindowStart(i64),
    /// The starts of the hopping windows that have a time.
    WindowStarts {
        step: i64,
        size: i64,
    },

    /// What a number adds to a sum, and what the sum is in the end: see [`sums`].
    HighBits,
    LowBits,
    FromBits,
    ToLimbs,
    FromLimbs,
    /// An exact sum, divided by a count.
    Mean,
}

impl Function {
    /// `first` is the type of the first value, and `kind` that of the result. No value is null.
    pub(super) fn apply(&self, values: &[&Datum], first: &Type, kind: &Type) -> Result<Datum, Fault> {
        match (self, values) {
            (Self::Not, [value]) => Ok(Datum::Bool(!value.is_true())),
            (Self::Length, [Datum::List(items)]) => Ok(Datum::Int(items.len() as i64)),
            (Self::Item, [Datum::List(items), Datum::Int(number)]) => {
                Ok(index_of(*number, items.len()).map_or(Datum::Null, |index| items[index].clone()))
            }
            (Self::FromLimbs, [Datum::List(limbs)]) => Ok(Datum::Double(sums::from_limbs(limbs))),
            (Self::ToLimbs, [Datum::Double(number)]) => Ok(Datum::List(sums::to_limbs(*number))),
            (_, [Datum::Text(text), rest @ ..]) => self.of_text(text, rest),
            (_, [Datum::Double(a)]) => Ok(Datum::Double(self.of_doubles(*a, 0.0))),
            (_, [Datum::Double(a), Datum::Double(b)]) => Ok(Datum::Double(self.of_doubles(*a, *b))),
            (_, [Datum::Int(micros)]) if *first == Type::Timestamp || *kind == Type::Timestamp => {
                self.of_time(*micros).ok_or_else(|| "the time is outside the years 1 to 9999".to_owned())
            }
            (Self::Divide | Self::Remainder, [_, divisor]) if divisor.exact() == Some(0) => {
                Err("division by zero; `nullif(divisor, 0)` gives null instead".to_owned())
            }
            _ => {
                let digits = |index: usize| values.get(index).and_then(|value| value.exact()).unwrap_or(0);
                self.of_exact(digits(0), digits(1), first.scale(), kind)
                    .ok_or_else(|| format!("the result does not fit {kind}"))
            }
        }
    }

    fn of_doubles(&self, a: f64, b: f64) -> f64 {
        match self {
            Self::Add => a + b,
            Self::Subtract => a - b,
            Self::Multiply => a * b,
            Self::Divide => a / b,
            Self::Remainder => a % b,
            Self::Negate => -a,
            Self::Abs => a.abs(),
            Self::Floor => a.floor(),
            Self::Ceil => a.ceil(),
            Self::Round(digits) => {
                let unit = number::power(*digits) as f64;
                Some((a * unit).round() / unit).filter(|rounded| rounded.is_finite()).unwrap_or(a)
            }
            _ => unreachable!("{self:?} takes no float"),
        }
    }

    /// `scale` is that of `a`.
    fn of_exact(&self, a: i128, b: i128, scale: u8, kind: &Type) -> Option<Datum> {
        let digits = match self {
            Self::Add => a.checked_add(b)?,
            Self::Subtract => a.checked_sub(b)?,
            Self::Multiply => a.checked_mul(b)?,

            Self::Divide => a.checked_div(b)?,
            // In DuckDB, a remainder fails where its division would.
            Self::Remainder => number::fitted(a.checked_div(b)?, kind).map(|_| a % b)?,
            Self::Negate => a.checked_neg()?,
            Self::Abs => a.checked_abs()?,
            Self::Round(_) => number::rescaled(a, scale, kind.scale())?,
            Self::Floor => a.div_euclid(number::power(scale)),
            Self::Ceil => -(-a).div_euclid(number::power(scale)),
            Self::HighBits => a >> 64,
            Self::LowBits => (a as u64).into(),
            Self::FromBits => (a + (b >> 64)).checked_mul(1 << 64)? | i128::from(b as u64),
            Self::Mean => return Some(Datum::Double(a as f64 / (b as f64 * number::power(scale) as f64))),
            _ => unreachable!("{self:?} takes no exact number"),
        };
        number::fitted(digits, kind)
    }

    fn of_time(&self, micros: i64) -> Option<Datum> {
        let timestamp = |micros: i128| time::checked(micros).map(Datum::Int);
        match *self {
            Self::Shift(by) => timestamp(i128::from(micros) + i128::from(by)),
            // DuckDB rounds, with halves away from zero.
            Self::ToEpoch(unit) => Some(Datum::Int((micros + micros.signum() * (unit / 2)) / unit)),
            Self::FromEpoch(unit) => timestamp(i128::from(micros) * i128::from(unit)),
            Self::Truncate(unit) => timestamp(unit.start(micros)?.into()),
            Self::Part(unit) => Some(Datum::Int(unit.of(micros))),
            Self::Format(ref format) => time::formatted(micros, format).map(Datum::Text),
            Self::WindowStart(size) => timestamp((micros - micros.rem_euclid(size)).into()),
            Self::WindowStarts { step, size } => {
                let last = micros - micros.rem_euclid(step);
                let starts = (0..size / step).map(|number| timestamp((last - number * step).into()));
                starts.collect::<Option<_>>().map(Datum::List)
            }
            _ => unreachable!("{self:?} takes no time"),
        }
    }

    fn of_text(&self, text: &str, rest: &[&Datum]) -> Result<Datum, Fault> {
        let owned = |text: &str| Datum::Text(text.to_owned());
        Ok(match (self, rest) {
            (Self::Join, [Datum::Text(more)]) => {
                let mut both = text.to_owned();
                joined(&mut both, more).map(|()| Datum::Text(both))?
            }
            (Self::Lower, []) => Datum::Text(lower(text)),
            (Self::Upper, []) => Datum::Text(text.chars().map(upper).collect()),
            (Self::Length, []) => Datum::Int(text.chars().count() as i64),
            (Self::Substring, [Datum::Int(from)]) => substring(text, *from, u32::MAX.into())?,
            (Self::Substring, [Datum::Int(from), Datum::Int(length)]) => substring(text, *from, *length)?,
            (Self::Trim { start, end }, _) => {
                let is_trimmed = |letter: char| match rest {
                    [Datum::Text(letters)] => letters.contains(letter),
                    _ => is_space_separator(letter),
                };
                let text = if *start { text.trim_start_matches(is_trimmed) } else { text };
                owned(if *end { text.trim_end_matches(is_trimmed) } else { text })
            }
            (Self::Replace, [Datum::Text(old), _]) if old.is_empty() => owned(text),
            (Self::Replace, [Datum::Text(old), Datum::Text(new)]) => {
                let mut result = String::new();
                for (index, part) in text.split(old.as_str()).enumerate() {
                    joined(&mut result, if index > 0 { new } else { "" })?;
                    result += part;
                }
                Datum::Text(result)
            }
            (Self::Contains, [Datum::Text(part)]) => Datum::Bool(text.contains(part.as_str())),
            (Self::StartsWith, [Datum::Text(part)]) => Datum::Bool(text.starts_with(part.as_str())),
            (Self::EndsWith, [Datum::Text(part)]) => Datum::Bool(text.ends_with(part.as_str())),
            (Self::Position, [Datum::Text(part)]) => {
                Datum::Int(text.find(part.as_str()).map_or(0, |at| text[..at].chars().count() as i64 + 1))
            }
            (Self::Split, [Datum::Text(separator)]) => {
                Datum::List(split(text, separator)?.into_iter().map(owned).collect())
            }
            (Self::SplitPart, [Datum::Text(separator), Datum::Int(number)]) => {
                let parts = split(text, separator)?;
                owned(index_of(*number, parts.len()).map_or("", |index| parts[index]))
            }
            (Self::Matches(pattern), []) => Datum::Bool(pattern.is_in(text)),
            (Self::Extract(pattern, group), []) => owned(pattern.extract(text, *group).next().flatten().unwrap_or("")),
            (Self::ExtractAll(pattern, group), []) => {
                let all = gathered(pattern.extract(text, *group))?;
                Datum::List(all.into_iter().map(|found| found.map_or(Datum::Null, owned)).collect())
            }
            (Self::Rewrite(pattern, replacement), []) => {
                let mut result = String::new();
                pattern.rewrite(text, replacement, |part| joined(&mut result, part))?;
                Datum::Text(result)
            }
            _ => unreachable!("{self:?} does not take {rest:?} after a text"),
        })
    }
}

/// Appends to a text, within the limit.
pub(super) fn joined(text: &mut String, more: &str) -> Result<(), Fault> {
    if text.len() + more.len() > TEXT_BYTES_MAX {
        return Err(format!("the text would have more than {} MiB", TEXT_BYTES_MAX >> 20));
    }
    text.push_str(more);
    Ok(())
}

/// Turns SQL's number of an item into its index. Negative numbers count from the end.
fn index_of(number: i64, count: usize) -> Option<usize> {
    usize::try_from(if number < 0 { number + count as i64 } else { number - 1 }).ok().filter(|index| *index < count)
}

/// DuckDB changes each character by itself, into one character.
pub(crate) fn lower(text: &str) -> String {
    if text.is_ascii() {
        return text.to_ascii_lowercase();
    }
    text.chars().map(|letter| letter.to_lowercase().next().unwrap_or(letter)).collect()
}

fn upper(letter: char) -> char {
    let after = |distance: u32| char::from_u32(u32::from(letter) + distance);
    let mut letters = letter.to_uppercase();
    match letter {
        _ if letters.len() == 1 => letters.next(),
        'ß' => Some('ẞ'),
        'ᾀ'..='ᾇ' | 'ᾐ'..='ᾗ' | 'ᾠ'..='ᾧ' => after(8),
        'ᾳ' | 'ῃ' | 'ῳ' => after(9),
        _ => None,
    }
    .unwrap_or(letter)
}

/// Returns whether a character is in Unicode's category Zs, which has no tab and no line end.
fn is_space_separator(letter: char) -> bool {
    letter.is_whitespace() && !letter.is_control() && !matches!(letter, '\u{2028}' | '\u{2029}')
}

fn gathered<T>(parts: impl Iterator<Item = T>) -> Result<Vec<T>, Fault> {
    let parts: Vec<T> = parts.take(PARTS_MAX + 1).collect();
    if parts.len() > PARTS_MAX {
        return Err(format!("the text has more than {PARTS_MAX} parts"));
    }
    Ok(parts)
}

fn split<'a>(text: &'a str, separator: &str) -> Result<Vec<&'a str>, Fault> {
    if separator.is_empty() && !text.is_empty() {
        return gathered(text.split_inclusive(|_| true));
    }
    if text.is_empty() { Ok(vec![text]) } else { gathered(text.split(separator)) }
}

/// A negative start counts from the end, and a negative length takes the characters before the start.
fn substring(text: &str, from: i64, length: i64) -> Result<Datum, Fault> {
    if [from, length].iter().any(|number| !(-(1 << 32)..1 << 32).contains(number)) {
        return Err("the start or the length has more than 32 bits".to_owned());
    }
    let count = text.chars().count() as i64;
    let start = if from < 0 { count + from } else { from - 1 };
    let [first, after] = [start.min(start + length), start.max(start + length)].map(|at| at.clamp(0, count) as usize);
    Ok(Datum::Text(text.chars().take(after).skip(first).collect()))
}
