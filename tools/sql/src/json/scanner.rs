//! Walks over JSON in one pass, and allocates only for strings with escapes.
//!
//! A query uses few fields of a record, and needs the exact digits of numbers. So there is no tree of values.

use std::borrow::Cow;

use crate::value::datum::{Fault, Parts};

/// Most arrays and objects inside each other.
const DEPTH_MAX: usize = 128;

#[derive(Clone)]
pub(crate) struct Scanner<'a> {
    bytes: &'a [u8],
    at: usize,
    depth: usize,
    /// For the reader of values.
    pub(super) read: Parts,
}

impl<'a> Scanner<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Self { bytes: flowstone_basics::text::without_mark(bytes), at: 0, depth: 0, read: Parts::default() }
    }

    /// Returns the next byte that is no space, or 0 at the end.
    #[inline]
    pub(crate) fn peek(&mut self) -> u8 {
        loop {
            match self.bytes.get(self.at) {
                Some(b' ' | b'\n' | b'\t' | b'\r') => self.at += 1,
                other => return other.copied().unwrap_or(0),
            }
        }
    }

    /// Checks that nothing follows the value.
    pub(crate) fn end(&mut self) -> Result<(), Fault> {
        self.peek();
        if self.at == self.bytes.len() { Ok(()) } else { Err(self.malformed()) }
    }

    #[cold]
    fn malformed(&self) -> Fault {
        format!("it is not valid JSON at byte {}", self.at + 1)
    }

    #[inline]
    fn take(&mut self, byte: u8) -> bool {
        let is_next = self.peek() == byte;
        self.at += usize::from(is_next);
        is_next
    }

    #[inline]
    fn expect(&mut self, byte: u8) -> Result<(), Fault> {
        if self.take(byte) { Ok(()) } else { Err(self.malformed()) }
    }

    /// Reads an object. `each` gets a member's name, and must read its value.
    #[inline]
    pub(crate) fn members(&mut self, mut each: impl FnMut(&mut Self, &[u8]) -> Result<(), Fault>) -> Result<(), Fault> {
        self.parts(*b"{}", |scanner| {
            let name = scanner.string()?;
            scanner.expect(b':')?;
            each(scanner, &name)
        })
    }

    /// Reads an array. `each` must read one item.
    pub(crate) fn items(&mut self, each: impl FnMut(&mut Self) -> Result<(), Fault>) -> Result<(), Fault> {
        self.parts(*b"[]", each)
    }

    #[inline]
    fn parts(
        &mut self,
        [open, close]: [u8; 2],
        mut each: impl FnMut(&mut Self) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        self.expect(open)?;
        if self.take(close) {
            return Ok(());
        }
        if self.depth == DEPTH_MAX {
            return Err(format!("its JSON has more than {DEPTH_MAX} levels"));
        }
        self.depth += 1;
        loop {
            each(self)?;
            if !self.take(b',') {
                self.depth -= 1;
                return self.expect(close);
            }
        }
    }

    /// Reads a string. Its bytes may not be UTF-8.
    #[inline]
    pub(crate) fn string(&mut self) -> Result<Cow<'a, [u8]>, Fault> {
        match self.quoted()? {
            (quoted, false) => Ok(Cow::Borrowed(&quoted[1..quoted.len() - 1])),
            (quoted, true) => self.unescaped(quoted).map(Cow::Owned),
        }
    }

    #[inline(never)]
    fn unescaped(&self, quoted: &[u8]) -> Result<Vec<u8>, Fault> {
        serde_json::from_slice(quoted).map(String::into_bytes).map_err(|_| self.malformed())
    }

    /// Returns a string with its quotes, and whether it has an escape.
    #[inline]
    fn quoted(&mut self) -> Result<(&'a [u8], bool), Fault> {
        self.expect(b'"')?;
        let (start, mut has_escape) = (self.at - 1, false);
        loop {
            self.at = quote_or_backslash(self.bytes, self.at).ok_or_else(|| self.malformed())? + 1;
            if self.bytes[self.at - 1] == b'"' {
                return Ok((&self.bytes[start..self.at], has_escape));
            }
            has_escape = true;
            self.at += 1;
        }
    }

    /// Reads a number, `true`, `false` or `null`.
    #[inline]
    pub(crate) fn word(&mut self) -> Result<&'a [u8], Fault> {
        let first = self.peek();
        let rest = &self.bytes[self.at..];
        let length = match first {
            b't' if rest.starts_with(b"true") => 4,
            b'n' if rest.starts_with(b"null") => 4,
            b'f' if rest.starts_with(b"false") => 5,
            _ => number_length(rest).ok_or_else(|| self.malformed())?,
        };
        self.at += length;
        Ok(&rest[..length])
    }

    /// Passes over any value, and returns its bytes.
    #[inline]
    pub(crate) fn skip(&mut self) -> Result<&'a [u8], Fault> {
        match self.peek() {
            b'"' => Ok(self.quoted()?.0),
            b'{' | b'[' => self.skip_nested(),
            _ => self.word(),
        }
    }

    #[inline(never)]
    fn skip_nested(&mut self) -> Result<&'a [u8], Fault> {
        let start = self.at;
        match self.peek() {
            b'{' => self.members(|scanner, _| scanner.skip().map(drop))?,
            _ => self.items(|scanner| scanner.skip().map(drop))?,
        }
        Ok(&self.bytes[start..self.at])
    }

    /// Reads any value, and returns it in one line without spaces.
    pub(crate) fn compact(&mut self) -> Result<String, Fault> {
        let mut value = Scanner::new(self.skip()?);
        let mut text = Vec::with_capacity(value.bytes.len());
        loop {
            match value.peek() {
                0 => break,
                b'"' => text.extend_from_slice(value.quoted()?.0),
                byte => {
                    text.push(byte);
                    value.at += 1;
                }
            }
        }
        // The text becomes a part of results, so its strings must be valid too.
        let text = String::from_utf8(text).ok();
        text.filter(|text| serde_json::from_str::<serde::de::IgnoredAny>(text).is_ok()).ok_or_else(|| self.malformed())
    }
}

/// Looks at eight bytes at once. Most strings are too short for a call of `memchr` to pay.
#[inline]
fn quote_or_backslash(bytes: &[u8], mut at: usize) -> Option<usize> {
    const ONES: u64 = u64::MAX / 255;
    while let Some(chunk) = bytes.get(at..)?.first_chunk() {
        let [quotes, backslashes] = br#""\"#.map(|byte| u64::from_le_bytes(*chunk) ^ (ONES * u64::from(byte)));
        let zeros = (quotes.wrapping_sub(ONES) & !quotes | backslashes.wrapping_sub(ONES) & !backslashes) & (ONES << 7);
        if zeros != 0 {
            return Some(at + zeros.trailing_zeros() as usize / 8);
        }
        at += 8;
    }
    Some(at + bytes[at..].iter().position(|byte| matches!(byte, b'"' | b'\\'))?)
}

#[inline]
fn number_length(bytes: &[u8]) -> Option<usize> {
    let after_digits = |from: usize| {
        let count = bytes.get(from..)?.iter().take_while(|byte| byte.is_ascii_digit()).count();
        (count > 0).then_some(from + count)
    };
    let mut at = after_digits(usize::from(bytes.first() == Some(&b'-')))?;
    if bytes.get(at) == Some(&b'.') {
        at = after_digits(at + 1)?;
    }
    if matches!(bytes.get(at), Some(b'e' | b'E')) {
        at = after_digits(at + 1 + usize::from(matches!(bytes.get(at + 1), Some(b'+' | b'-'))))?;
    }
    Some(at)
}
