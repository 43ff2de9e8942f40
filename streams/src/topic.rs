//! Topics with the types of their records, and the codecs of values.

use std::borrow::Cow;
use std::marker::PhantomData;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::BoxError;
use crate::key::Key;
use crate::packing;

/// A value that flows from step to step.
#[diagnostic::on_unimplemented(
    message = "`{Self}` must be `Clone` and `Send` to flow from step to step; does it lack `#[derive(Clone)]`?",
    label = "this needs a `Value`",
    note = "a type of your own needs `#[derive(Clone)]`; use `Arc` in the place of `Rc`"
)]
pub trait Value: Clone + Send + 'static {}

impl<T: Clone + Send + 'static> Value for T {}

/// A value that can be kept as state, or sent to another partition.
///
/// It is stored as MessagePack with the names of its fields. So a later version of the program can drop a field, or add
/// one with `#[serde(default)]`. A value that could not be read back is refused when it is written.
#[diagnostic::on_unimplemented(
    message = "`{Self}` must be `Clone`, `Send`, `Serialize` and `Deserialize` to be kept as state or shuffled",
    label = "this step needs `Data`",
    note = "a type of your own needs `#[derive(Clone, serde::Serialize, serde::Deserialize)]`, and must own its fields"
)]
pub trait Data: Value + Serialize + DeserializeOwned {}

// Without this, a missing derive gives two errors that list hundreds of other types, and not the text above.
#[diagnostic::do_not_recommend]
impl<T: Value + Serialize + DeserializeOwned> Data for T {}

/// Turns the values of a topic into bytes and back.
pub struct Codec<T> {
    pub(crate) encode: fn(&T, &mut Vec<u8>) -> Result<(), BoxError>,
    pub(crate) decode: fn(&[u8]) -> Result<T, BoxError>,
}

impl<T> Codec<T> {
    /// Creates a codec for another format, such as Protobuf. `encode` appends to its buffer.
    pub const fn new(
        encode: fn(&T, &mut Vec<u8>) -> Result<(), BoxError>,
        decode: fn(&[u8]) -> Result<T, BoxError>,
    ) -> Self {
        Self { encode, decode }
    }

    /// Decodes the value of a record. The error is a whole reason to refuse the record.
    #[inline]
    pub(crate) fn of_record(&self, bytes: &[u8]) -> Result<T, String> {
        (self.decode)(bytes).map_err(|error| format!("its value is no `{}`: {error}", short_name::<T>()))
    }
}

impl<T> Clone for Codec<T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T> Copy for Codec<T> {}

/// Returns the codec for JSON.
pub const fn json<T: Serialize + DeserializeOwned>() -> Codec<T> {
    Codec::new(|value, into| Ok(serde_json::to_writer(into, value)?), |bytes| Ok(serde_json::from_slice(bytes)?))
}

/// Returns the codec for UTF-8 text.
pub const fn text() -> Codec<String> {
    Codec::new(
        |value, into| {
            into.extend_from_slice(value.as_bytes());
            Ok(())
        },
        |bytes| Ok(std::str::from_utf8(bytes)?.to_owned()),
    )
}

/// Returns the codec that leaves bytes as they are.
pub const fn bytes() -> Codec<Vec<u8>> {
    Codec::new(
        |value, into| {
            into.extend_from_slice(value);
            Ok(())
        },
        |bytes| Ok(bytes.to_vec()),
    )
}

/// Returns the codec of state and shuffles.
pub(crate) const fn message_pack<T: Serialize + DeserializeOwned>() -> Codec<T> {
    Codec::new(|value, into| packing::encode::<T>(value, into), packing::decode)
}

/// Returns the name of a type without its modules.
pub(crate) fn short_name<T>() -> String {
    let parts = std::any::type_name::<T>().split_inclusive(['<', '(', '[', ' ']);
    parts.map(|part| part.rsplit("::").next().unwrap_or(part)).collect()
}

/// A topic with the types of its keys and values. The same constant is a source, an output and a test's handle.
///
/// ```
/// use flowstone_streams::{Topic, json};
/// const COUNTS: Topic<String, u64> = Topic::new("counts", json());
/// ```
pub struct Topic<K, V> {
    name: Cow<'static, str>,
    pub(crate) codec: Codec<V>,
    key: PhantomData<fn() -> K>,
}

impl<K: Key, V> Topic<K, V> {
    /// Declares a topic. Keys are encoded by their type, values by `codec`.
    pub const fn new(name: &'static str, codec: Codec<V>) -> Self {
        Self { name: Cow::Borrowed(name), codec, key: PhantomData }
    }

    /// Returns a topic with the same types and another name, for example one from the program's configuration.
    #[must_use]
    pub fn named(self, name: impl Into<String>) -> Self {
        Self { name: Cow::Owned(name.into()), ..self }
    }

    /// Returns the topic's name.
    pub fn name(&self) -> &str {
        &self.name
    }
}

impl<K, V> Clone for Topic<K, V> {
    fn clone(&self) -> Self {
        Self { name: self.name.clone(), codec: self.codec, key: PhantomData }
    }
}
