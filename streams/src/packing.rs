//! The bytes of a user's value in state, shuffles and pages. What is written can be read back.
//!
//! A value is MessagePack with the names of its fields, its *plain* form. That cannot bring back every value:
//!
//! - Serde reads tagged, untagged and flattened types through a buffer, which expects an address or a UUID as text.
//! - `Some(None)` is written as `None` is.
//! - A field that `skip_serializing_if` has left out needs a default.
//!
//! A walk over the value tells whether it has such a part. Only then is it read back when it is written. If that gives
//! another value, it gets the *exact* form: [`EXACT`], then MessagePack of the list of its [`Token`]s.

mod reader;
#[cfg(test)]
mod tests;
pub(crate) mod tokens;

use std::cell::Cell;
use std::hash::BuildHasher;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::BoxError;
use tokens::{Sink, Token, walk};

/// MessagePack never uses this byte, so no plain form begins with it.
const EXACT: u8 = 0xc1;
/// MessagePack's marker of a list whose length has four bytes.
const LONG_LIST: u8 = 0xdd;

/// Appends the bytes of a value that is read as an `R`.
///
/// # Errors
/// The value cannot be encoded, or could not be read back.
#[inline]
pub(crate) fn encode<R: Serialize + DeserializeOwned>(
    value: &impl Serialize,
    into: &mut Vec<u8>,
) -> Result<(), BoxError> {
    let start = into.len();
    rmp_serde::encode::write_named(into, value)?;
    let mut probe = Probe::default();
    walk(value, &mut probe)?;
    if !probe.has_doubt.get() {
        return Ok(());
    }
    choose_form(&|sink| Ok(walk(value, sink)?), &|bytes, sink| Ok(walk(&decode::<R>(bytes)?, sink)?), into, start)
}

#[inline]
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, BoxError> {
    match bytes {
        [EXACT, tokens @ ..] => Ok(reader::read(&rmp_serde::from_slice::<Vec<Token<'_>>>(tokens)?)?),
        _ => Ok(rmp_serde::from_slice(bytes)?),
    }
}

/// Walks the value that is being written.
type Walk<'a> = &'a dyn Fn(&mut (dyn Sink + 'static)) -> Result<(), BoxError>;
/// Decodes bytes, and walks the result.
type ReadBack<'a> = &'a dyn Fn(&[u8], &mut (dyn Sink + 'static)) -> Result<(), BoxError>;

/// Keeps the plain form that `into` has from `start` on, or replaces it by an exact one.
///
/// A type may itself read another value than it writes, as with `skip_deserializing`. No form is equal then, and the first
/// one that can be read is taken.
fn choose_form(value: Walk<'_>, read_back: ReadBack<'_>, into: &mut Vec<u8>, start: usize) -> Result<(), BoxError> {
    let mut wanted = Digest::default();
    value(&mut wanted)?;
    let is_equal = |bytes: &[u8]| -> Result<bool, BoxError> {
        let mut found = Digest::default();
        read_back(bytes, &mut found)?;
        // A flattened `Option` turns an error into `None`.
        if found.wide < wanted.wide {
            return Err("a number of 128 bits is lost".into());
        }
        Ok(found == wanted)
    };
    let exact = |keeps_skipped| {
        let mut writer = Writer { bytes: vec![EXACT, LONG_LIST, 0, 0, 0, 0], count: 0, keeps_skipped };
        value(&mut writer)?;
        writer.bytes[2..6].copy_from_slice(&writer.count.to_be_bytes());
        Ok::<_, BoxError>(writer.bytes)
    };
    let plain = is_equal(&into[start..]);
    if matches!(plain, Ok(true)) {
        return Ok(());
    }
    let mut bytes = exact(false)?;
    let mut read = is_equal(&bytes);
    if read.is_err() {
        // An empty value stands in for a skipped field. That is right only if the field is skipped again.
        let filled = exact(true)?;
        if matches!(is_equal(&filled), Ok(true)) {
            (bytes, read) = (filled, Ok(true));
        }
    }
    match (plain, read) {
        (Ok(_), Ok(false) | Err(_)) => Ok(()),
        (Err(_), Err(error)) => Err(format!(
            "it could not be read back: {error}. Give skipped fields `#[serde(default)]`, and keep numbers of 128 bits out \
             of tagged, untagged and flattened types"
        )
        .into()),
        (_, Ok(_)) => {
            into.truncate(start);
            into.extend_from_slice(&bytes);
            Ok(())
        }
    }
}

/// Notices the parts that the plain form may not bring back. For a type without them, the compiler removes the walk.
#[derive(Default)]
struct Probe {
    has_doubt: Cell<bool>,
    is_in_some: bool,
}

impl Sink for Probe {
    #[inline]
    fn put(&mut self, token: Token<'_>) {
        match token {
            Token::U128(_) | Token::I128(_) => self.has_doubt.set(true),
            Token::None | Token::Unit if self.is_in_some => self.has_doubt.set(true),
            _ => {}
        }
        self.is_in_some = matches!(token, Token::Some);
    }

    #[inline]
    fn skip(&mut self, _: &str) {
        self.doubt();
    }

    #[inline]
    fn doubt(&self) {
        self.has_doubt.set(true);
    }

    #[inline]
    fn wants_text(&self) -> bool {
        false
    }
}

/// A sum over a value's tokens. Their order does not count, because two equal hash maps differ in it.
#[derive(Default, PartialEq, Eq)]
struct Digest {
    sum: u64,
    /// How many numbers have 128 bits.
    wide: usize,
}

impl Sink for Digest {
    fn put(&mut self, token: Token<'_>) {
        self.sum = self.sum.wrapping_add(foldhash::quality::FixedState::default().hash_one(token));
        self.wide += usize::from(matches!(token, Token::U128(_) | Token::I128(_)));
    }

    fn skip(&mut self, _: &str) {}
}

/// Writes the exact form.
struct Writer {
    bytes: Vec<u8>,
    count: u32,
    keeps_skipped: bool,
}

impl Sink for Writer {
    fn put(&mut self, token: Token<'_>) {
        rmp_serde::encode::write(&mut self.bytes, &token).expect("text and numbers can be written to memory");
        self.count += 1;
    }

    fn skip(&mut self, field: &str) {
        if self.keeps_skipped {
            self.put(Token::Text(field));
            self.put(Token::Skipped);
        }
    }
}
