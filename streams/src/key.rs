//! Keys of records, and their bytes.

pub(crate) mod order;

use std::any::TypeId;
use std::fmt::Write;
use std::hash::Hash;

use crate::error::BoxError;

use order::Order;

/// The key of a record. One type has one encoding, so all apps write equal keys to the same partition.
///
/// | type | bytes |
/// |---|---|
/// | `String`, `Vec<u8>` | as they are |
/// | `i32`, `u32`, `i64`, `u64` | big-endian, as Kafka's serializers write them |
/// | `(A, B)` | the length of `A` in four bytes, big-endian, then `A`, then `B` |
/// | `()` | written as null; any key is read as `()` |
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be the key of a record",
    label = "this needs a `Key`",
    note = "a key is a `String`, a `Vec<u8>`, an `i32`, `u32`, `i64` or `u64`, a pair of keys, or `()`",
    note = "convert it, for example with `to_string()`, or implement `Key` for a type of your own"
)]
pub trait Key: Clone + Eq + Hash + Ord + Send + Sync + 'static {
    /// Returns the name of the encoding. An app refuses to start if that of a store has changed. With the default,
    /// the name of the type counts.
    fn name() -> String {
        "custom".to_owned()
    }

    /// Returns whether keys compare as their bytes do. If not, a [range](crate::Running::range) reads the whole store.
    fn sorts_as_bytes() -> bool {
        false
    }

    /// Returns how a query of a range finds its way in a store.
    #[doc(hidden)]
    fn order() -> Order {
        if Self::sorts_as_bytes() { Order::Bytes } else { Order::Unknown }
    }

    /// Appends the key's bytes. Different keys must have different bytes.
    fn encode(&self, into: &mut Vec<u8>);

    /// Reads what [`encode`](Self::encode) has written.
    ///
    /// # Errors
    /// The bytes are no key of this type.
    fn decode(bytes: &[u8]) -> Result<Self, BoxError>;
}

impl Key for () {
    fn sorts_as_bytes() -> bool {
        true
    }

    fn name() -> String {
        "()".to_owned()
    }

    fn encode(&self, _: &mut Vec<u8>) {}

    fn decode(_: &[u8]) -> Result<Self, BoxError> {
        Ok(())
    }
}

impl Key for String {
    fn sorts_as_bytes() -> bool {
        true
    }

    fn name() -> String {
        "String".to_owned()
    }

    #[inline]
    fn encode(&self, into: &mut Vec<u8>) {
        into.extend_from_slice(self.as_bytes());
    }

    #[inline]
    fn decode(bytes: &[u8]) -> Result<Self, BoxError> {
        Ok(std::str::from_utf8(bytes)?.to_owned())
    }
}

impl Key for Vec<u8> {
    fn sorts_as_bytes() -> bool {
        true
    }

    fn name() -> String {
        "bytes".to_owned()
    }

    fn encode(&self, into: &mut Vec<u8>) {
        into.extend_from_slice(self);
    }

    fn decode(bytes: &[u8]) -> Result<Self, BoxError> {
        Ok(bytes.to_vec())
    }
}

macro_rules! integer_keys {
    ($($integer:ident),+) => {$(
        impl Key for $integer {
            fn sorts_as_bytes() -> bool {
                Self::MIN == 0
            }

            fn order() -> Order {
                if Self::sorts_as_bytes() { Order::Bytes } else { Order::Signed }
            }

            fn name() -> String {
                stringify!($integer).to_owned()
            }

            #[inline]
            fn encode(&self, into: &mut Vec<u8>) {
                into.extend_from_slice(&self.to_be_bytes());
            }

            #[inline]
            fn decode(bytes: &[u8]) -> Result<Self, BoxError> {
                let wrong = |_| format!("it has {} bytes instead of {}", bytes.len(), size_of::<Self>());
                Ok(Self::from_be_bytes(bytes.try_into().map_err(wrong)?))
            }
        }
    )+};
}

integer_keys!(i32, u32, i64, u64);

impl<A: Key, B: Key> Key for (A, B) {
    fn order() -> Order {
        Order::Pair(Box::new(A::order()), Box::new(B::order()))
    }

    fn name() -> String {
        format!("({}, {})", A::name(), B::name())
    }

    fn encode(&self, into: &mut Vec<u8>) {
        let at = into.len();
        into.extend_from_slice(&[0; 4]);
        self.0.encode(into);
        let bytes = (into.len() - at - 4) as u32;
        into[at..at + 4].copy_from_slice(&bytes.to_be_bytes());
        self.1.encode(into);
    }

    fn decode(bytes: &[u8]) -> Result<Self, BoxError> {
        let split = bytes.split_first_chunk();
        let parts = split.and_then(|(length, rest)| rest.split_at_checked(u32::from_be_bytes(*length) as usize));
        let (first, second) = parts.ok_or("it does not begin with the length of its first part")?;
        Ok((A::decode(first)?, B::decode(second)?))
    }
}

/// Returns a name that tells this type of key from others, also from those that keep the default of [`Key::name`].
pub(crate) fn exact_name<K: Key>() -> String {
    let name = K::name();
    let has_default = name.split(['(', ',', ' ', ')']).any(|part| part == "custom");
    if has_default { crate::topic::short_name::<K>().replace("Vec<u8>", "bytes") } else { name }
}

/// Returns whether records with this type of key have no key.
pub(crate) fn is_absent<K: Key>() -> bool {
    TypeId::of::<K>() == TypeId::of::<()>()
}

/// Returns a key's bytes.
pub(crate) fn bytes_of(key: &impl Key) -> Vec<u8> {
    let mut bytes = Vec::new();
    key.encode(&mut bytes);
    bytes
}

/// Decodes the key of a record. The error is a whole reason to refuse the record.
#[inline]
pub(crate) fn of_record<K: Key>(bytes: Option<&[u8]>) -> Result<K, String> {
    if bytes.is_none() && !is_absent::<K>() {
        return Err("it has no key, which only a topic with the key `()` allows".to_owned());
    }
    K::decode(bytes.unwrap_or_default()).map_err(|error| format!("its key is no `{}`: {error}", K::name()))
}

/// Returns the first bytes of a key for a message: quoted if they are text, otherwise in hexadecimal.
pub(crate) fn shown(key: &[u8]) -> String {
    const SHOWN_MAX: usize = 80;
    let more = if key.len() > SHOWN_MAX { "..." } else { "" };
    match std::str::from_utf8(key) {
        Ok(text) if !text.contains(char::is_control) => {
            format!("{:?}{more}", &text[..text.floor_char_boundary(SHOWN_MAX)])
        }
        _ => {
            let digits = key.iter().take(SHOWN_MAX).fold(String::new(), |mut digits, byte| {
                let _ = write!(digits, "{byte:02x}");
                digits
            });
            format!("0x{digits}{more}")
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn any_bytes_are_refused_or_encode_to_themselves() {
        let mut random = rand::rngs::SmallRng::seed_from_u64(1);
        let mut decoded = 0;
        for _ in 0..20_000 {
            let length = random.random_range(0..16);
            let bytes: Vec<u8> = (0..length).map(|_| [0, 0, 0, 0, 1, 2, 200][random.random_range(0..7)]).collect();
            if let Ok(key) = <(String, u32)>::decode(&bytes) {
                let mut again = Vec::new();
                key.encode(&mut again);
                assert_eq!(again, bytes);
                decoded += 1;
            }
        }
        assert!(decoded > 50, "{decoded}");
    }

    #[test]
    fn shown_key_has_no_control_character_and_is_short() {
        assert_eq!([shown(b"a \"b\""), shown(b"\x1b[0m")], ["\"a \\\"b\\\"\"", "0x1b5b306d"]);
        assert_eq!(shown("\u{20ac}".repeat(30).as_bytes()), format!("\"{}\"...", "\u{20ac}".repeat(26)));
    }
}
