//! Topics with the types of their records, and the codecs of values.

use std::borrow::Cow;
use std::marker::PhantomData;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::BoxError;
use crate::key::Key;
use crate::packing;
#[cfg(feature = "registry")]
use crate::registry::{self, KeySchema, Schema, Schemas};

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
    /// With a schema, the functions are for the plain form of a value, not for the bytes in the topic.
    #[cfg(feature = "registry")]
    schema: Option<Schema>,
}

impl<T> Codec<T> {
    /// Creates a codec for another format, such as Protobuf. `encode` appends to its buffer.
    pub const fn new(
        encode: fn(&T, &mut Vec<u8>) -> Result<(), BoxError>,
        decode: fn(&[u8]) -> Result<T, BoxError>,
    ) -> Self {
        Self {
            encode,
            decode,
            #[cfg(feature = "registry")]
            schema: None,
        }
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

/// Returns the codec for values that name their schema in the registry: Avro, Protobuf or JSON Schema.
///
/// The app reads and writes in the version of the subject `TOPIC-value` that is the latest at its start. It converts records
/// of any compatible version to that one. Declare bytes as `serde_bytes::ByteBuf`; the manual has the other types.
#[cfg(feature = "registry")]
pub const fn registered<T: Serialize + DeserializeOwned>() -> Codec<T> {
    registered_with(Schema::latest())
}

/// As [`registered`], with the app's own schema, another subject or another Protobuf message.
#[cfg(feature = "registry")]
pub const fn registered_with<T: Serialize + DeserializeOwned>(schema: Schema) -> Codec<T> {
    Codec { encode: registry::json::encode, decode: registry::json::decode, schema: Some(schema) }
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
    #[cfg(feature = "registry")]
    key_schema: Option<KeySchema>,
    /// Whether the schemas that its keys name are looked up, and those of its values.
    #[cfg(feature = "registry")]
    pub(crate) names_schemas: (bool, bool),
}

impl<K: Key, V> Topic<K, V> {
    /// Declares a topic. Keys are encoded by their type, values by `codec`.
    pub const fn new(name: &'static str, codec: Codec<V>) -> Self {
        Self {
            name: Cow::Borrowed(name),
            codec,
            key: PhantomData,
            #[cfg(feature = "registry")]
            key_schema: None,
            #[cfg(feature = "registry")]
            names_schemas: (false, false),
        }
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

    /// Returns the topic with keys that name their schema in the registry.
    ///
    /// The bytes of such a key, and so its partition, change with the schema's id. So an app shuffles the topic's records
    /// before each step with state, and keeps its table behind a shuffle.
    #[cfg(feature = "registry")]
    #[must_use]
    pub const fn key_schema(mut self, schema: Schema) -> Self
    where
        K: Serialize + DeserializeOwned,
    {
        self.key_schema = Some(KeySchema {
            schema,
            from_json: |json| Ok(crate::key::bytes_of(&registry::json::decode::<K>(json)?)),
            to_json: |bytes| {
                let mut json = Vec::new();
                registry::json::encode(&K::decode(bytes)?, &mut json).map(|()| json)
            },
        });
        self
    }

    #[cfg(feature = "registry")]
    pub(crate) fn schemas(&self) -> Schemas {
        Schemas { key: self.key_schema.filter(|_| !crate::key::is_absent::<K>()), value: self.codec.schema }
    }
}

impl<K: Key> Topic<K, Vec<u8>> {
    /// Declares a topic whose values stay bytes, for a program that learns their form at run time.
    pub fn raw(name: impl Into<String>) -> Self {
        Self::new("", bytes()).named(name)
    }
}

#[cfg(feature = "registry")]
impl Topic<Vec<u8>, Vec<u8>> {
    /// Makes [`App::records`](crate::App::records) look up the schemas that keys name, for
    /// [`Record::key_schema`](crate::Record::key_schema).
    #[must_use]
    pub fn with_key_schemas(mut self) -> Self {
        self.names_schemas.0 = true;
        self
    }

    /// As [`with_key_schemas`](Self::with_key_schemas), for values.
    #[must_use]
    pub fn with_value_schemas(mut self) -> Self {
        self.names_schemas.1 = true;
        self
    }
}

impl<K, V> Clone for Topic<K, V> {
    fn clone(&self) -> Self {
        Self {
            name: self.name.clone(),
            codec: self.codec,
            key: PhantomData,
            #[cfg(feature = "registry")]
            key_schema: self.key_schema,
            #[cfg(feature = "registry")]
            names_schemas: self.names_schemas,
        }
    }
}
