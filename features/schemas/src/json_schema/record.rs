//! Parses a record in one pass, into a flat list of values that point into its text.
//!
//! `serde_json` would round the numbers, or allocate for each value, and this runs on the broker's write path.

use std::borrow::Cow;

use super::graph::{ARRAY, BOOLEAN, FRACTION, INTEGER, NULL, NUMBER, OBJECT, STRING, Types};
use super::number::Number;
use crate::error::RecordError;
use crate::json::quoted;
use crate::json::syntax::{self, Malformed, Quoted, skip_space};
use crate::limits::LEVELS_MAX;

/// Index of a value in its record. The whole record is 0. A property's value follows its name.
pub(super) type At = usize;

/// Well-formed JSON of at most [`LEVELS_MAX`] levels.
pub(super) struct Record<'a> {
    text: &'a str,
    /// In the order of the text. The names of properties are values too.
    values: Vec<Value>,
}

#[derive(Clone, Copy)]
struct Value {
    kind: Types,
    has_escapes: bool,
    start: u32,
    end: u32,
    /// Index of the first value that is not inside this one.
    next: u32,
}

const TOO_DEEP: &str = "too deep";

impl<'a> Record<'a> {
    pub(super) fn from_bytes(bytes: &'a [u8]) -> Result<Self, RecordError> {
        Self::parse(str::from_utf8(bytes).map_err(|error| malformed((error.valid_up_to(), "expected UTF-8")))?)
    }

    pub(super) fn parse(text: &'a str) -> Result<Self, RecordError> {
        if u32::try_from(text.len()).is_err() {
            return Err(RecordError::new("the record has more than 4 GiB"));
        }
        let mut record = Self { text, values: Vec::with_capacity((text.len() / 8 + 1).min(1024)) };
        let end = record.value(skip_space(text.as_bytes(), 0), LEVELS_MAX).map_err(malformed)?;
        let end = skip_space(text.as_bytes(), end);
        if end < text.len() { Err(malformed((end, "bytes are left over"))) } else { Ok(record) }
    }

    /// Parses the value at `start`, and returns the offset after it.
    #[inline(always)]
    fn value(&mut self, start: usize, levels_left: usize) -> Result<usize, Malformed> {
        let bytes = self.text.as_bytes();
        let (kind, end) = match bytes.get(start) {
            Some(b'"') => return Ok(self.push_string(syntax::string(bytes, start)?)),
            Some(b'{' | b'[') if levels_left == 0 => return Err((start, TOO_DEEP)),
            Some(b'{') => return self.container(OBJECT, start, levels_left - 1),
            Some(b'[') => return self.container(ARRAY, start, levels_left - 1),
            Some(b'-' | b'0'..=b'9') => number(self.text, start)?,
            Some(b'n') => (NULL, syntax::word(bytes, start)?),
            _ => (BOOLEAN, syntax::word(bytes, start)?),
        };
        self.push(kind, false, start, end);
        Ok(end)
    }

    fn container(&mut self, kind: Types, start: usize, levels_left: usize) -> Result<usize, Malformed> {
        let (bytes, index) = (self.text.as_bytes(), self.values.len());
        self.push(kind, false, start, start);
        let end = syntax::walk(bytes, start, |name, at| {
            if let Some(name) = name {
                self.push_string(name);
            }
            self.value(at, levels_left)
        })?;
        self.values[index].end = end as u32;
        self.values[index].next = self.values.len() as u32;
        Ok(end)
    }

    /// Returns the offset after the string.
    #[inline]
    fn push_string(&mut self, Quoted { start, end, has_escapes }: Quoted) -> usize {
        self.push(STRING, has_escapes, start, end);
        end
    }

    #[inline]
    fn push(&mut self, kind: Types, has_escapes: bool, start: usize, end: usize) {
        let next = self.values.len() as u32 + 1;
        self.values.push(Value { kind, has_escapes, start: start as u32, end: end as u32, next });
    }

    /// Returns the size of the text, in bytes.
    pub(super) fn size(&self) -> usize {
        self.text.len()
    }

    #[inline]
    pub(super) fn kind(&self, at: At) -> Types {
        self.values[at].kind
    }

    /// Returns a value as it was written.
    #[inline]
    pub(super) fn raw(&self, at: At) -> &'a str {
        let value = self.values[at];
        &self.text[value.start as usize..value.end as usize]
    }

    /// Returns the text of a string. Half a surrogate pair becomes U+FFFD.
    #[inline(always)]
    pub(super) fn text(&self, at: At) -> Cow<'a, str> {
        let value = self.values[at];
        let inner = &self.text[value.start as usize + 1..value.end as usize - 1];
        if value.has_escapes { Cow::Owned(unescape(inner)) } else { Cow::Borrowed(inner) }
    }

    /// Returns the items of an array, or the values of an object's properties.
    #[inline]
    pub(super) fn children(&self, at: At) -> Children<'_> {
        let value = self.values[at];
        Children { values: &self.values[..value.next as usize], next: at + 1, skip: usize::from(value.kind == OBJECT) }
    }

    /// Returns the record without whitespace.
    pub(super) fn compact(&self) -> Cow<'a, str> {
        // A comma, a colon or a closing bracket follows each value but the whole record.
        let bytes = |(at, value): (At, &Value)| match value.kind {
            OBJECT | ARRAY => 2 + usize::from(value.next as usize == at + 1),
            _ => 1 + (value.end - value.start) as usize,
        };
        if self.values.iter().enumerate().map(bytes).sum::<usize>() == self.size() + 1 {
            return Cow::Borrowed(self.text);
        }
        let mut out = String::with_capacity(self.size());
        self.write(0, &mut out);
        Cow::Owned(out)
    }

    /// Appends a value without whitespace.
    pub(super) fn write(&self, at: At, out: &mut String) {
        let raw = self.raw(at);
        if self.kind(at) & (OBJECT | ARRAY) == 0 {
            return out.push_str(raw);
        }
        out.push_str(&raw[..1]);
        for (index, child) in self.children(at).enumerate() {
            self.write_lead(at, index, child, out);
            self.write(child, out);
        }
        out.push_str(&raw[raw.len() - 1..]);
    }

    /// Appends the comma and the name that come before `child`, which has the position `index` in `parent`.
    pub(super) fn write_lead(&self, parent: At, index: usize, child: At, out: &mut String) {
        if index > 0 {
            out.push(',');
        }
        if self.kind(parent) == OBJECT {
            out.push_str(self.raw(child - 1));
            out.push(':');
        }
    }

    /// Returns JSON that is the same for equal values: `1.0` is `1`, and properties are sorted.
    pub(super) fn identity(&self, at: At) -> Cow<'a, str> {
        let raw = self.raw(at);
        let is_plain = || raw.len() <= 20 && raw.bytes().all(|byte| byte.is_ascii_digit());
        Cow::Owned(match self.kind(at) {
            STRING if self.values[at].has_escapes => quoted(&self.text(at)),
            kind if kind & NUMBER != 0 && !is_plain() => Number::new(raw).to_string(),
            ARRAY => format!("[{}]", self.children(at).map(|item| self.identity(item)).collect::<Vec<_>>().join(",")),
            OBJECT => {
                let member = |at: At| Cow::Owned([self.identity(at - 1), self.identity(at)].join(":"));
                let mut members: Vec<Cow<'_, str>> = self.children(at).map(member).collect();
                members.sort_unstable();
                format!("{{{}}}", members.join(","))
            }
            _ => return Cow::Borrowed(raw),
        })
    }

    /// Returns the child of `parent` that is `target`, has it inside or has it as its name, with its position.
    pub(super) fn child_towards(&self, parent: At, target: At) -> Option<(usize, At)> {
        self.children(parent).enumerate().find(|(_, child)| target < self.values[*child].next as usize)
    }
}

pub(super) struct Children<'a> {
    values: &'a [Value],
    next: At,
    /// 1 if each child follows a name.
    skip: usize,
}

impl Iterator for Children<'_> {
    type Item = At;

    #[inline]
    fn next(&mut self) -> Option<At> {
        let at = self.next + self.skip;
        self.next = self.values.get(at)?.next as usize;
        Some(at)
    }
}

fn malformed((offset, what): Malformed) -> RecordError {
    RecordError::new(match what {
        TOO_DEEP => format!("the record is nested more than {LEVELS_MAX} levels deep"),
        _ => format!("the record is not JSON: {what} at byte {offset}"),
    })
}

/// Returns the type and the end of the number at `start`.
#[inline(always)]
fn number(text: &str, start: usize) -> Result<(Types, usize), Malformed> {
    let (whole_end, end) = syntax::number(text.as_bytes(), start)?;
    let is_integer = match &text.as_bytes()[whole_end..end] {
        [] => true,
        [b'.', digits @ .., b'1'..=b'9'] if digits.iter().all(u8::is_ascii_digit) => false,
        _ => Number::new(&text[start..end]).is_integer(),
    };
    Ok((if is_integer { INTEGER } else { FRACTION }, end))
}

/// `rest` is the inside of a well-formed string.
fn unescape(mut rest: &str) -> String {
    let mut out = String::with_capacity(rest.len());
    while let Some(at) = rest.find('\\') {
        out.push_str(&rest[..at]);
        rest = &rest[at..];
        if rest.starts_with("\\u") {
            let units = std::iter::from_fn(|| {
                let (digits, after) = rest.strip_prefix("\\u")?.split_at(4);
                rest = after;
                u16::from_str_radix(digits, 16).ok()
            });
            out.extend(char::decode_utf16(units).map(|it| it.unwrap_or(char::REPLACEMENT_CHARACTER)));
            continue;
        }
        out.push(match rest.as_bytes()[1] {
            b'b' => '\u{8}',
            b'f' => '\u{c}',
            b'n' => '\n',
            b'r' => '\r',
            b't' => '\t',
            other => char::from(other),
        });
        rest = &rest[2..];
    }
    out + rest
}
