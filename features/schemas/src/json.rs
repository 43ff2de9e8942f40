//! JSON as a tree that keeps what `serde_json::Value` drops: the order of members, the digits of numbers, and the
//! position of each value.

pub mod syntax;

use std::fmt::{self, Write as _};

use serde_json::value::RawValue;

use self::syntax::{Malformed, Quoted};
use crate::error::SchemaError;

/// A JSON value. Its `Display` has no whitespace. Equality ignores positions.
#[derive(Clone, Debug)]
pub struct Json {
    /// The value.
    pub kind: Kind,
    /// Offset of its first byte in the parsed text.
    pub at: usize,
}

/// The kinds of JSON values.
#[derive(Clone, Debug, PartialEq)]
pub enum Kind {
    /// `null`.
    Null,
    /// `true` or `false`.
    Bool(bool),
    /// A number as it was written.
    Number(String),
    /// A string, without its escapes.
    String(String),
    /// An array.
    Array(Vec<Json>),
    /// An object's members in their order. A name may occur twice; [`Json::get`] returns the last.
    Object(Vec<(String, Json)>),
}

impl PartialEq for Json {
    fn eq(&self, other: &Self) -> bool {
        self.kind == other.kind
    }
}

impl From<Kind> for Json {
    fn from(kind: Kind) -> Self {
        Self { kind, at: 0 }
    }
}

impl Json {
    /// Parses `text`, in which arrays and objects may be nested `levels_max` deep.
    ///
    /// # Errors
    /// With the line and column of the fault.
    pub fn parse(text: &str, levels_max: usize) -> Result<Self, SchemaError> {
        let (bytes, parser) = (text.as_bytes(), Parser { text, levels_max });
        let fault = match parser.value(syntax::skip_space(bytes, 0), levels_max) {
            Ok((json, end)) if syntax::skip_space(bytes, end) == text.len() => return Ok(json),
            Ok((_, end)) => Fault::Syntax((end, "bytes are left over")),
            Err(fault) => fault,
        };
        // A mistake in the syntax comes first, in the words of `serde_json`. This pass does not recurse.
        serde_json::from_str::<&RawValue>(text).map_err(|error| {
            let line_start: usize = text.split_inclusive('\n').take(error.line().saturating_sub(1)).map(str::len).sum();
            malformed(text, line_start + error.column().saturating_sub(1), &error)
        })?;
        Err(match fault {
            Fault::Syntax((at, cause)) => SchemaError::at(text, at, format!("this is not JSON: {cause}")),
            Fault::Other(error) => *error,
        })
    }

    /// Returns the member `name`, if this is an object that has it.
    pub fn get(&self, name: &str) -> Option<&Self> {
        let Kind::Object(members) = &self.kind else { return None };
        members.iter().rev().find(|(it, _)| it == name).map(|(_, value)| value)
    }

    /// Returns the text of a string.
    pub fn as_str(&self) -> Option<&str> {
        if let Kind::String(text) = &self.kind { Some(text) } else { None }
    }

    /// Sorts the members of all objects by name.
    pub fn sort(&mut self) {
        match &mut self.kind {
            Kind::Array(items) => items.iter_mut().for_each(Self::sort),
            Kind::Object(members) => {
                members.sort_by(|(a, _), (b, _)| a.cmp(b));
                members.iter_mut().for_each(|(_, value)| value.sort());
            }
            _ => {}
        }
    }
}

impl fmt::Display for Json {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let comma = |index| if index == 0 { "" } else { "," };
        match &self.kind {
            Kind::Null => f.write_str("null"),
            Kind::Bool(value) => write!(f, "{value}"),
            Kind::Number(digits) => f.write_str(digits),
            Kind::String(text) => f.write_str(&quoted(text)),
            Kind::Array(items) => {
                f.write_str("[")?;
                items.iter().enumerate().try_for_each(|(index, item)| write!(f, "{}{item}", comma(index)))?;
                f.write_str("]")
            }
            Kind::Object(members) => {
                f.write_str("{")?;
                for (index, (name, value)) in members.iter().enumerate() {
                    write!(f, "{}{}:{value}", comma(index), quoted(name))?;
                }
                f.write_str("}")
            }
        }
    }
}

/// Returns `text` as a JSON string.
pub fn quoted(text: &str) -> String {
    serde_json::to_string(text).expect("every string can be written as JSON")
}

/// Appends `text` as a JSON string.
#[inline(always)]
pub(crate) fn push_quoted(out: &mut String, text: &str) {
    if syntax::skip_plain(text.as_bytes(), 0) < text.len() {
        return out.push_str(&quoted(text));
    }
    out.push('"');
    out.push_str(text);
    out.push('"');
}

/// Appends a number with the fewest digits that stand for it, or else its name as a string.
pub(crate) fn push_double(out: &mut String, value: f64) {
    // The library is several times as fast as `Debug`. They agree where only one text is the shortest, which holds up
    // to 15 digits, and where neither uses an exponent.
    let mut buffer = zmij::Buffer::new();
    if (1e-4..1e14).contains(&value.abs()) {
        let text = buffer.format_finite(value);
        if text.len() <= 16 {
            return out.push_str(text);
        }
    }
    push_fraction(out, value, &value);
}

/// Like [`push_double`], with the digits that 32 bits need.
pub(crate) fn push_float(out: &mut String, value: f32) {
    push_fraction(out, value.into(), &value);
}

fn push_fraction(out: &mut String, value: f64, shortest: &dyn fmt::Debug) {
    match value {
        f64::INFINITY => out.push_str("\"Infinity\""),
        f64::NEG_INFINITY => out.push_str("\"-Infinity\""),
        _ if value.is_nan() => out.push_str("\"NaN\""),
        // Writing to memory cannot fail.
        _ => _ = write!(out, "{shortest:?}"),
    }
}

fn malformed(text: &str, offset: usize, error: &serde_json::Error) -> SchemaError {
    let message = error.to_string();
    let cause = message.rsplit_once(" at line ").map_or(message.as_str(), |(cause, _)| cause);
    SchemaError::at(text, offset, format!("this is not JSON: {cause}"))
}

struct Parser<'a> {
    text: &'a str,
    levels_max: usize,
}

enum Fault {
    Syntax(Malformed),
    Other(Box<SchemaError>),
}

impl From<Malformed> for Fault {
    fn from(malformed: Malformed) -> Self {
        Self::Syntax(malformed)
    }
}

impl Parser<'_> {
    /// Returns the value at `at`, and the offset after it.
    fn value(&self, at: usize, levels_left: usize) -> Result<(Json, usize), Fault> {
        let bytes = self.text.as_bytes();
        let (kind, end) = match bytes.get(at) {
            Some(b'[' | b'{') if levels_left == 0 => {
                let cause = format!("it is nested more than {} levels deep", self.levels_max);
                return Err(Fault::Other(Box::new(SchemaError::at(self.text, at, cause))));
            }
            Some(first @ (b'[' | b'{')) => {
                let (mut items, mut members) = (Vec::new(), Vec::new());
                let end = syntax::walk(bytes, at, |name, start| {
                    let name = name.map(|name| self.string(name, at)).transpose()?;
                    let (json, end) = self.value(start, levels_left - 1)?;
                    match name {
                        Some(name) => members.push((name, json)),
                        None => items.push(json),
                    }
                    Ok::<_, Fault>(end)
                })?;
                (if *first == b'[' { Kind::Array(items) } else { Kind::Object(members) }, end)
            }
            Some(b'"') => {
                let string = syntax::string(bytes, at)?;
                (Kind::String(self.string(string, at)?), string.end)
            }
            Some(b'-' | b'0'..=b'9') => {
                let (_, end) = syntax::number(bytes, at)?;
                (Kind::Number(self.text[at..end].to_owned()), end)
            }
            Some(b'n') => (Kind::Null, syntax::word(bytes, at)?),
            first => (Kind::Bool(first == Some(&b't')), syntax::word(bytes, at)?),
        };
        Ok((Json { kind, at }, end))
    }

    /// Returns the text of a string. Half a surrogate pair is a fault of the value at `at`.
    #[inline]
    fn string(&self, Quoted { start, end, has_escapes }: Quoted, at: usize) -> Result<String, Fault> {
        if !has_escapes {
            return Ok(self.text[start + 1..end - 1].to_owned());
        }
        serde_json::from_str(&self.text[start..end])
            .map_err(|error| Fault::Other(Box::new(malformed(self.text, at, &error))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn order_and_digits_are_kept() {
        let text = "{ \"b\": [1.10, 12345678901234567890123],\r\n \"a\": {\"z\": null, \"y\": \"\\u00e9\\n\"} }";
        let mut json = Json::parse(text, 2).unwrap();
        assert_eq!(json.to_string(), r#"{"b":[1.10,12345678901234567890123],"a":{"z":null,"y":"é\n"}}"#);
        assert_eq!(json.get("a").unwrap().at, text.find("{\"z").unwrap());
        json.sort();
        assert_eq!(json.to_string(), r#"{"a":{"y":"é\n","z":null},"b":[1.10,12345678901234567890123]}"#);
    }

    #[test]
    fn doubles_have_the_digits_of_debug() {
        let mut random = flowstone_basics::random::Random::from_seed(1);
        for _ in 0..20_000 {
            let digits = random.bits() >> random.below(64);
            let decimal: f64 = format!("{digits}e{}", random.index(40) as i32 - 25).parse().unwrap();
            for value in [decimal, -decimal, decimal.next_up(), digits as f64 / 1024.0] {
                let mut out = String::new();
                push_double(&mut out, value);
                assert_eq!(out, format!("{value:?}"));
            }
        }
    }

    #[test]
    fn faults_have_line_and_column() {
        let fault = |text: &str| Json::parse(text, 3).unwrap_err().to_string();
        assert_eq!(fault("{\n \"é\": x}"), "line 2, column 7: this is not JSON: expected value");
        let deep = "[".repeat(100_000) + &"]".repeat(100_000);
        assert_eq!(fault(&deep), "line 1, column 4: it is nested more than 3 levels deep");
        assert!(fault(r#"["\ud800"]"#).starts_with("line 1, column 2: this is not JSON"));
    }
}
