//! Splits encoded messages into their fields, without allocating.

use crate::limits::LEVELS_MAX;

pub(super) const VARINT: u8 = 0;
pub(super) const FIXED64: u8 = 1;
pub(super) const DELIMITED: u8 = 2;
pub(super) const GROUP: u8 = 3;
pub(super) const GROUP_END: u8 = 4;
pub(super) const FIXED32: u8 = 5;

pub(super) const TOO_DEEP: &str = "it is nested more than 64 levels deep";
const _: () = assert!(LEVELS_MAX == 64);
const CUT_OFF: &str = "it ends in the middle of a value";

/// A field's value as it is encoded.
#[derive(Clone, Copy)]
pub(super) enum Value<'a> {
    /// A varint, or the bits of a number of fixed size.
    Number(u64),
    /// What follows a length, or what lies between the tags of a group.
    Bytes(&'a [u8]),
}

impl<'a> Value<'a> {
    pub(super) fn number(self) -> u64 {
        if let Self::Number(number) = self { number } else { 0 }
    }

    pub(super) fn bytes(self) -> &'a [u8] {
        if let Self::Bytes(bytes) = self { bytes } else { &[] }
    }
}

/// As an iterator, it gives the number, wire type and value of each field, and stops at a fault.
pub(super) struct Reader<'a> {
    pub rest: &'a [u8],
}

impl<'a> Reader<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    /// Reads a varint of at most `bytes_max` bytes.
    #[inline]
    pub(super) fn varint(&mut self, bytes_max: usize) -> Result<u64, &'static str> {
        if let [byte @ 0..0x80, rest @ ..] = self.rest {
            self.rest = rest;
            return Ok(u64::from(*byte));
        }
        let mut value = 0;
        for (index, byte) in self.rest.iter().take(bytes_max).enumerate() {
            value |= u64::from(byte & 0x7F) << (7 * index);
            if *byte < 0x80 {
                self.rest = &self.rest[index + 1..];
                return Ok(value);
            }
        }
        Err(if self.rest.len() < bytes_max { CUT_OFF } else { "a varint is too long" })
    }

    /// Reads a field's number and wire type.
    #[inline]
    pub(super) fn tag(&mut self) -> Result<(u32, u8), &'static str> {
        match u32::try_from(self.varint(5)?) {
            Ok(tag @ 8..) => Ok((tag >> 3, tag as u8 & 7)),
            _ => Err("a field has an invalid number"),
        }
    }

    /// Reads the value that follows a tag. Groups may be nested `levels_left` deep.
    #[inline(always)]
    pub(super) fn value(&mut self, number: u32, wire: u8, levels_left: usize) -> Result<Value<'a>, &'static str> {
        match wire {
            VARINT => self.varint(10).map(Value::Number),
            FIXED64 => self.fixed().map(|bytes| Value::Number(u64::from_le_bytes(bytes))),
            FIXED32 => self.fixed().map(|bytes| Value::Number(u32::from_le_bytes(bytes).into())),
            DELIMITED => self.varint(5).and_then(|size| self.bytes(size)).map(Value::Bytes),
            GROUP => self.group(number, levels_left).map(Value::Bytes),
            GROUP_END => Err("a group ends that has not begun"),
            _ => Err("a field has an invalid wire type"),
        }
    }

    #[inline]
    fn bytes(&mut self, size: u64) -> Result<&'a [u8], &'static str> {
        usize::try_from(size).ok().and_then(|size| self.rest.split_off(..size)).ok_or(CUT_OFF)
    }

    #[inline]
    fn fixed<const SIZE: usize>(&mut self) -> Result<[u8; SIZE], &'static str> {
        let (bytes, rest) = self.rest.split_first_chunk().ok_or(CUT_OFF)?;
        self.rest = rest;
        Ok(*bytes)
    }

    #[cold]
    fn group(&mut self, group: u32, levels_left: usize) -> Result<&'a [u8], &'static str> {
        let levels_left = levels_left.checked_sub(1).ok_or(TOO_DEEP)?;
        let start = self.rest;
        loop {
            let body = &start[..start.len() - self.rest.len()];
            match self.tag()? {
                (number, GROUP_END) if number == group => return Ok(body),
                (number, wire) => self.value(number, wire, levels_left)?,
            };
        }
    }
}

impl<'a> Iterator for Reader<'a> {
    type Item = (u32, u8, Value<'a>);

    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        let (number, wire) = self.tag().ok()?;
        Some((number, wire, self.value(number, wire, LEVELS_MAX).ok()?))
    }
}
