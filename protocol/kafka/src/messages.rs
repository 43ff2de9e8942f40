//! Defines the messages of Kafka's protocol. Each family of APIs has one table of definitions, from which a macro
//! generates the structs with their encoders and decoders.
//!
//! Each line of a table describes a field: the versions that have it, its name, its type, and its default value unless
//! that is zero, empty or null.
//!
//! ```text
//! [0+]          max_wait_ms: i32,            in all versions
//! [3+]          max_bytes: i32 = i32::MAX,   from version 3 on
//! [0-12]        topic: ByteString,           up to version 12
//! [0+ null 7+]  name: Option<ByteString>,    null only from version 7 on; without `null`, in all versions
//! [tag 1, 15+]  state: FetchReplicaState,    tagged field with number 1
//! ```
//!
//! The tables follow Kafka's public description of its protocol, <https://kafka.apache.org/protocol>, which explains
//! the fields. Where Kafka gives the same name to several nested structures, they have different names here.

#![allow(missing_docs)] // Most fields are clear from their names, and the description explains the others.

use bytes::Bytes;
use bytestring::ByteString;
use uuid::Uuid;

use crate::ErrorCode;
use crate::wire::{DecodeError, Field, Fields, Reader, Value, Versions, Writer, bytes_min};

/// Converts a version range in a message definition, such as `3+` or `0-12`, to `Versions`.
macro_rules! versions {
    ($from:literal +) => {
        Versions { from: $from, to: i16::MAX }
    };
    ($from:literal - $to:literal) => {
        Versions { from: $from, to: $to }
    };
}

/// Creates a `Field` from a name and a version annotation such as `[0+ null 7+]`.
macro_rules! field {
    ($name:expr, [tag $tag:literal, $($place:tt)+]) => {
        field!($name, [$($place)+])
    };
    ($name:expr, [$from:literal + null $($nullable:tt)+]) => {
        Field { name: $name, versions: versions!($from +), nullable: versions!($($nullable)+) }
    };
    ($name:expr, [$from:literal - $to:literal null $($nullable:tt)+]) => {
        Field { name: $name, versions: versions!($from - $to), nullable: versions!($($nullable)+) }
    };
    ($name:expr, [$($versions:tt)+]) => {
        Field { name: $name, versions: versions!($($versions)+), nullable: Versions::ALL }
    };
}

/// Creates a `Field` with static lifetime, from the names of the structure and the field.
macro_rules! static_field {
    ($name:ident.$field:ident $place:tt) => {
        const { &field!(concat!(stringify!($name), ".", stringify!($field)), $place) }
    };
}

/// Emits the given code if the field's annotation has a tag, as in `[tag 1, 15+]`; otherwise emits nothing.
macro_rules! tagged {
    ([tag $($place:tt)+] $($tokens:tt)*) => { $($tokens)* };
    ([$($place:tt)+] $($tokens:tt)*) => {};
}

/// Expands to the given code for an untagged field of a Kafka message, and to nothing for a tagged field. The field's
/// annotation shows the kind: `[3+]` is untagged, and `[tag 1, 15+]` is tagged.
macro_rules! untagged {
    ([tag $($place:tt)+] $($tokens:tt)*) => {};
    ([$($place:tt)+] $($tokens:tt)*) => { $($tokens)* };
}

/// Extracts the tag number from a field annotation such as `[tag 1, 15+]`.
macro_rules! tag_number {
    ([tag $tag:literal, $($place:tt)+]) => {
        $tag
    };
}

/// Expands to the minimum encoded size of a field, in bytes. The size of a tagged field is 0, because such a field may
/// be absent.
macro_rules! field_bytes_min {
    ([tag $($place:tt)+] $type:ty) => {
        0
    };
    ([$($place:tt)+] $type:ty) => {
        <$type as Value>::BYTES_MIN
    };
}

/// Expands to a field's default value.
macro_rules! default {
    () => {
        Default::default()
    };
    ($default:expr) => {
        $default
    };
}

/// Generates a struct, with its encoder and decoder, for each message definition.
macro_rules! messages {
    ($(
        $(#[$doc:meta])*
        $name:ident { $( $place:tt $field:ident: $type:ty $(= $default:expr)?, )* }
    )*) => { $(
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq)]
        pub struct $name { $( pub $field: $type, )* }

        impl Default for $name {
            fn default() -> Self {
                Self { $( $field: default!($($default)?), )* }
            }
        }

        // Most structures have no tagged fields.
        #[allow(unused_variables)]
        impl Fields for $name {
            const BYTES_MIN: usize = bytes_min(&[$((field!("", $place).versions, field_bytes_min!($place $type)),)*]);

            fn read_fields(reader: &mut Reader) -> Result<Self, DecodeError> {
                let mut read = Self::default();
                $( untagged! { $place reader.field(&mut read.$field, static_field!($name.$field $place))?; } )*
                reader.tags(&mut |reader, tag| {
                    $( tagged! { $place
                        if tag == tag_number!($place) {
                            return reader.field(&mut read.$field, static_field!($name.$field $place));
                        }
                    } )*
                    Ok(())
                })?;
                Ok(read)
            }

            fn write_fields(&self, writer: &mut Writer) {
                $( untagged! { $place writer.field(&self.$field, static_field!($name.$field $place)); } )*
                let count = writer.begin_tags();
                $( tagged! { $place
                    let field = static_field!($name.$field $place);
                    writer.tag(count, tag_number!($place), &self.$field, &default!($($default)?), field);
                } )*
            }
        }

        #[cfg(test)]
        impl crate::tests::random::RandomFields for $name {
            fn random_fields(source: &mut crate::tests::random::Source) -> Self {
                let mut random = Self::default();
                $( source.field(&mut random.$field, static_field!($name.$field $place)); )*
                random
            }
        }
    )* };
}

mod acls;
mod configs;
mod connection;
mod consumer_groups;
mod consumer_protocol;
mod fetch;
mod groups;
mod metadata;
mod offsets;
mod produce;
mod quorum;
mod quotas;
mod replicas;
mod scram;
mod share_fetch;
mod share_groups;
mod topics;
mod transactions;

pub use acls::*;
pub use configs::*;
pub use connection::*;
pub use consumer_groups::*;
pub use consumer_protocol::*;
pub use fetch::*;
pub use groups::*;
pub use metadata::*;
pub use offsets::*;
pub use produce::*;
pub use quorum::*;
pub use quotas::*;
pub use replicas::*;
pub use scram::*;
pub use share_fetch::*;
pub use share_groups::*;
pub use topics::*;
pub use transactions::*;
