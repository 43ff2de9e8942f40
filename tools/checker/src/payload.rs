//! Encodes the id of a test value as a record payload, and decodes and verifies such payloads.
//!
//! Format: `flowstone-checker <run id> <value id> <total length> <padding>`. The three numbers are hexadecimal. The
//! padding is derived from the two ids, so that every changed, missing or misplaced byte is detected.

use std::fmt;

use crate::ids::ValueId;

/// Prefix of every record payload that the checker generates.
const MAGIC: &str = "flowstone-checker";

/// Minimum length of a test record's payload in bytes. A payload consists of a header and padding. The padding is
/// derived from the value id in the header. This length leaves enough padding to verify that id.
pub const BYTES_MIN: usize = MAGIC.len() + 1 + 16 + 1 + 16 + 1 + 8 + 1 + 16;

/// Number of padding letters generated from one random number. The letters fill a test record's payload to the
/// requested length.
const LETTERS: usize = 8;

/// Id of a test run. It is embedded in every payload, so that several runs can share a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Run(pub u64);

/// Why a record's payload could not be decoded as a value written by this test run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NotAValue {
    /// Another run or another program has written the record.
    Foreign,
    /// The payload has this test run's prefix but is corrupt. The string describes the damage.
    Damaged(String),
}

impl fmt::Display for NotAValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            NotAValue::Foreign => f.write_str("not a value of this run"),
            NotAValue::Damaged(what) => f.write_str(what),
        }
    }
}

impl Run {
    /// Builds the record payload for `value`. The payload's length is `bytes` or [`BYTES_MIN`], whichever is greater.
    pub fn encode(self, value: ValueId, bytes: usize) -> Vec<u8> {
        let bytes = bytes.clamp(BYTES_MIN, u32::MAX as usize);
        let mut text = Vec::with_capacity(bytes + LETTERS);
        text.extend_from_slice(MAGIC.as_bytes());
        for (number, digits) in [(self.0, 16), (value.get(), 16), (bytes as u64, 8)] {
            text.push(b' ');
            push_hexadecimal(&mut text, number, digits);
        }
        text.push(b' ');
        let mut state = value.get() ^ self.0.rotate_left(32);
        while text.len() < bytes {
            // A linear congruential generator is cheap and gives each value a different filling.
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            let letter = |at: usize| b"abcdefghijklmnopqrstuvwxyz234567"[(state >> (24 + 5 * at)) as usize & 31];
            text.extend_from_slice(&std::array::from_fn::<u8, LETTERS, _>(letter));
        }
        text.truncate(bytes);
        text
    }

    /// Verifies the payload of a test record, and returns the id of the test value that it encodes.
    ///
    /// # Errors
    /// The payload is damaged, or was not written by this test run.
    pub fn decode(self, bytes: &[u8]) -> Result<ValueId, NotAValue> {
        let mut prefix = Vec::with_capacity(BYTES_MIN);
        prefix.extend_from_slice(MAGIC.as_bytes());
        prefix.push(b' ');
        push_hexadecimal(&mut prefix, self.0, 16);
        prefix.push(b' ');
        let Some(rest) = bytes.strip_prefix(prefix.as_slice()) else {
            return Err(NotAValue::Foreign);
        };
        let field = |from: usize, to: usize| {
            rest.get(from..to)
                .and_then(|digits| std::str::from_utf8(digits).ok())
                .and_then(|digits| u64::from_str_radix(digits, 16).ok())
        };
        let (Some(number), Some(length)) = (field(0, 16), field(17, 25)) else {
            return Err(NotAValue::Damaged(format!("wrong bytes: `{}`", beginning(bytes))));
        };
        let value = ValueId::new(number);
        if length != bytes.len() as u64 {
            return Err(NotAValue::Damaged(format!(
                "wrong bytes: value {value} was {length} bytes long, {} came back",
                bytes.len()
            )));
        }
        let written = self.encode(value, bytes.len());
        match written.iter().zip(bytes).position(|(written, read)| written != read) {
            None => Ok(value),
            Some(at) => Err(NotAValue::Damaged(format!(
                "wrong bytes: byte {at} of value {value} was {:#04x} and came back as {:#04x}",
                written[at], bytes[at]
            ))),
        }
    }
}

/// Appends a number in hexadecimal. This is much faster than `format!`, which matters because a simulated run encodes
/// and decodes millions of values.
fn push_hexadecimal(text: &mut Vec<u8>, number: u64, digits: u32) {
    text.extend((0..digits).rev().map(|digit| b"0123456789abcdef"[(number >> (4 * digit)) as usize & 15]));
}

/// Returns the first bytes of a record as text, so that a person can recognize which program wrote the record.
fn beginning(bytes: &[u8]) -> String {
    bytes[..bytes.len().min(80)].escape_ascii().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_byte_is_detected() {
        let run = Run(7);
        for bytes in [0, BYTES_MIN, BYTES_MIN + 1, 100, 1000] {
            let value = ValueId::new(0xfeed_0000_0000_0001);
            let whole = run.encode(value, bytes);
            assert_eq!(whole.len(), bytes.max(BYTES_MIN));
            assert_eq!(run.decode(&whole), Ok(value));
            for at in 0..whole.len() {
                let mut other = whole.clone();
                other[at] ^= 1;
                assert!(run.decode(&other).is_err(), "byte {at} of {bytes}");
            }
            assert!(matches!(run.decode(&whole[..whole.len() - 1]), Err(NotAValue::Damaged(_))));
        }
    }

    #[test]
    fn value_of_other_run_or_program_is_foreign() {
        let value = ValueId::new(1);
        assert_eq!(Run(1).decode(&Run(2).encode(value, 100)), Err(NotAValue::Foreign));
        assert_eq!(Run(1).decode(b"hello"), Err(NotAValue::Foreign));
        assert_eq!(Run(1).decode(b""), Err(NotAValue::Foreign));
    }
}
