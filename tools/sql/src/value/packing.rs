//! The bytes of rows and keys in state and shuffles: the number of values, then a tag and the content of each.

use flowstone_streams::BoxError;
use serde::de::Visitor;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use smallvec::{Array, SmallVec};

use super::datum::{Datum, Fault};

/// Deeper than any type can be.
const DEPTH_MAX: usize = 128;

const NO_ROW: &str = "the bytes are no row of a query";

const NULL: u8 = 0;
const FALSE: u8 = 1;
const TRUE: u8 = 2;
const INT: u8 = 3;
const WIDE: u8 = 4;
const DOUBLE: u8 = 5;
const TEXT: u8 = 6;
const LIST: u8 = 7;

/// The values of a group or of a join's key, as [`key_of`] packs them.
///
/// A short key lies in the entry of its hash table, which saves an allocation and a cache miss for each row.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Key(SmallVec<[u8; 23]>);

impl Key {
    /// Returns the key of a row that joins nothing. No values are packed like this.
    pub(crate) fn unmatched() -> Self {
        Self(SmallVec::from_slice(&[0xff]))
    }
}

impl flowstone_streams::Key for Key {
    fn name() -> String {
        "bytes".to_owned()
    }

    fn sorts_as_bytes() -> bool {
        true
    }

    #[inline]
    fn encode(&self, into: &mut Vec<u8>) {
        into.extend_from_slice(&self.0);
    }

    #[inline]
    fn decode(bytes: &[u8]) -> Result<Self, BoxError> {
        Ok(Self(SmallVec::from_slice(bytes)))
    }
}

/// A row on its way through the engine.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Tuple(pub(crate) Vec<Datum>);

/// A row as its bytes, for a join that keeps it. It takes a fraction of the memory, and each commit only copies it.
#[derive(Clone)]
pub(crate) struct Packed(SmallVec<[u8; 31]>);

impl Packed {
    #[inline]
    pub(crate) fn of(row: &Tuple) -> Self {
        let mut bytes = SmallVec::new();
        pack(&row.0, false, &mut bytes);
        Self(bytes)
    }

    /// Appends the row's values.
    pub(crate) fn unpack_onto(&self, values: &mut Vec<Datum>) -> Result<(), Fault> {
        let mut bytes = &self.0[..];
        take_values(&mut bytes, 0, values).filter(|()| bytes.is_empty()).ok_or_else(|| NO_ROW.to_owned())
    }
}

/// Returns bytes that are equal if SQL puts the values into one group.
#[inline]
pub(crate) fn key_of(values: &[Datum]) -> Key {
    let mut key = Key::default();
    pack(values, true, &mut key.0);
    key
}

/// Returns the values of a key that [`key_of`] has made.
pub(crate) fn values_of(key: &Key) -> Vec<Datum> {
    unpack(&key.0).expect("the key was packed by this crate")
}

/// Returns `None` if the bytes are no row.
pub(crate) fn unpack(mut bytes: &[u8]) -> Option<Vec<Datum>> {
    take_list(&mut bytes, 0).filter(|_| bytes.is_empty())
}

fn pack(values: &[Datum], is_key: bool, out: &mut SmallVec<impl Array<Item = u8>>) {
    push_number(values.len() as i128, out);
    for value in values {
        match value {
            Datum::Null => out.push(NULL),
            Datum::Bool(is_true) => out.push(if *is_true { TRUE } else { FALSE }),
            Datum::Int(number) => {
                out.push(INT);
                push_number((*number).into(), out);
            }
            Datum::Wide(number) => {
                out.push(WIDE);
                push_number(*number, out);
            }
            Datum::Double(number) => {
                // Adding zero turns -0.0 into 0.0.
                let same = if number.is_nan() { f64::NAN } else { number + 0.0 };
                out.push(DOUBLE);
                out.extend_from_slice(&if is_key { same } else { *number }.to_be_bytes());
            }
            Datum::Text(text) => {
                out.push(TEXT);
                push_number(text.len() as i128, out);
                out.extend_from_slice(text.as_bytes());
            }
            Datum::List(items) => {
                out.push(LIST);
                pack(items, is_key, out);
            }
        }
    }
}

/// Appends a zigzag varint.
#[inline]
fn push_number(number: i128, out: &mut SmallVec<impl Array<Item = u8>>) {
    let mut bits = ((number << 1) ^ (number >> 127)) as u128;
    while bits >= 0x80 {
        out.push(bits as u8 | 0x80);
        bits >>= 7;
    }
    out.push(bits as u8);
}

fn take_number(bytes: &mut &[u8]) -> Option<i128> {
    let mut bits = 0_u128;
    for shift in (0..128).step_by(7) {
        let byte = *bytes.split_off_first()?;
        bits |= u128::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some((bits >> 1) as i128 ^ -((bits & 1) as i128));
        }
    }
    None
}

fn take_length(bytes: &mut &[u8]) -> Option<usize> {
    usize::try_from(take_number(bytes)?).ok().filter(|length| *length <= bytes.len())
}

fn take_list(bytes: &mut &[u8], depth: usize) -> Option<Vec<Datum>> {
    let mut values = Vec::new();
    take_values(bytes, depth, &mut values).map(|()| values)
}

fn take_values(bytes: &mut &[u8], depth: usize, values: &mut Vec<Datum>) -> Option<()> {
    let count = take_length(bytes).filter(|_| depth < DEPTH_MAX)?;
    values.reserve_exact(count.min(1024));
    for _ in 0..count {
        values.push(match *bytes.split_off_first()? {
            NULL => Datum::Null,
            FALSE => Datum::Bool(false),
            TRUE => Datum::Bool(true),
            INT => Datum::Int(take_number(bytes)?.try_into().ok()?),
            WIDE => Datum::Wide(take_number(bytes)?),
            DOUBLE => Datum::Double(f64::from_be_bytes(bytes.split_off(..8)?.try_into().ok()?)),
            TEXT => {
                let length = take_length(bytes)?;
                Datum::Text(str::from_utf8(bytes.split_off(..length)?).ok()?.to_owned())
            }
            LIST => Datum::List(take_list(bytes, depth + 1)?),
            _ => return None,
        });
    }
    Some(())
}

impl Serialize for Tuple {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut bytes = SmallVec::<[u8; 256]>::new();
        pack(&self.0, false, &mut bytes);
        serializer.serialize_bytes(&bytes)
    }
}

impl<'de> Deserialize<'de> for Tuple {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_bytes(Unpacker(|bytes| unpack(bytes).map(Self)))
    }
}

impl Serialize for Packed {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Packed {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_bytes(Unpacker(|bytes| Some(Self(SmallVec::from_slice(bytes)))))
    }
}

/// Reads a row from bytes where they are.
struct Unpacker<T>(fn(&[u8]) -> Option<T>);

impl<T> Visitor<'_> for Unpacker<T> {
    type Value = T;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a row of a query")
    }

    fn visit_bytes<E: serde::de::Error>(self, bytes: &[u8]) -> Result<T, E> {
        (self.0)(bytes).ok_or_else(|| E::custom(NO_ROW))
    }
}
