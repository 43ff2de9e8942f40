//! Wire encodings of the types that the fields of Kafka messages can have.

use bytes::Bytes;
use bytestring::ByteString;
use uuid::Uuid;

use super::reader::{DecodeError, DecodeReason, Reader};
use super::writer::Writer;
use crate::ErrorCode;

/// A Kafka message or nested structure, encoded as a sequence of fields. Implemented by the types in
/// [`crate::messages`].
pub trait Fields: Sized {
    /// Minimum encoded size of this structure in bytes, over all message versions that contain the structure.
    const BYTES_MIN: usize;

    /// Reads the fields that exist in the message version set on `reader`. All other fields get their default values.
    fn read_fields(reader: &mut Reader) -> Result<Self, DecodeError>;

    /// Writes the fields that exist in the message version set on `writer`.
    fn write_fields(&self, writer: &mut Writer);
}

/// A type that a field of a Kafka message can have, with its wire encoding.
pub trait Value: Sized {
    /// Minimum size of a value in bytes, in any version.
    const BYTES_MIN: usize;

    /// Reads a value of this type.
    fn read(reader: &mut Reader) -> Result<Self, DecodeError>;

    /// Encodes this value in Kafka's wire format, and appends it to `writer`.
    fn write(&self, writer: &mut Writer);
}

/// A value whose encoding can also express null.
pub trait Nullable: Value {
    /// Reads a value that may be null; `None` stands for null.
    fn read_nullable(reader: &mut Reader) -> Result<Option<Self>, DecodeError>;

    /// Writes a value that may be null; `None` stands for null.
    fn write_nullable(value: Option<&Self>, writer: &mut Writer);
}

impl<T: Nullable> Value for Option<T> {
    const BYTES_MIN: usize = 1;

    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        match T::read_nullable(reader)? {
            None if !reader.may_be_null() => Err(reader.error(DecodeReason::Null)),
            value => Ok(value),
        }
    }

    fn write(&self, writer: &mut Writer) {
        if self.is_none() {
            writer.check_null();
        }
        T::write_nullable(self.as_ref(), writer);
    }
}

fn read_not_null<T: Nullable>(reader: &mut Reader) -> Result<T, DecodeError> {
    match T::read_nullable(reader)? {
        Some(value) => Ok(value),
        None => Err(reader.error(DecodeReason::Null)),
    }
}

macro_rules! numbers {
    ($($type:ty)*) => { $(
        impl Value for $type {
            const BYTES_MIN: usize = size_of::<$type>();

            fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
                reader.array().map(Self::from_be_bytes)
            }

            fn write(&self, writer: &mut Writer) {
                writer.put(&self.to_be_bytes());
            }
        }
    )* };
}

numbers! { i8 i16 u16 i32 i64 f64 }

impl Value for bool {
    const BYTES_MIN: usize = 1;

    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(i8::read(reader)? != 0)
    }

    fn write(&self, writer: &mut Writer) {
        i8::from(*self).write(writer);
    }
}

impl Value for ErrorCode {
    const BYTES_MIN: usize = 2;

    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        i16::read(reader).map(Self)
    }

    fn write(&self, writer: &mut Writer) {
        writer.put_code(*self);
    }
}

impl Value for Uuid {
    const BYTES_MIN: usize = 16;

    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        reader.array().map(Self::from_bytes)
    }

    fn write(&self, writer: &mut Writer) {
        writer.put(self.as_bytes());
    }
}

impl Value for ByteString {
    const BYTES_MIN: usize = 1;

    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        read_not_null(reader)
    }

    fn write(&self, writer: &mut Writer) {
        Self::write_nullable(Some(self), writer);
    }
}

impl Nullable for ByteString {
    fn read_nullable(reader: &mut Reader) -> Result<Option<Self>, DecodeError> {
        let Some(length) = reader.string_length()? else { return Ok(None) };
        match Self::try_from(reader.slice(length)?) {
            Ok(text) => Ok(Some(text)),
            Err(error) => Err(reader.error(DecodeReason::NotText(error))),
        }
    }

    fn write_nullable(value: Option<&Self>, writer: &mut Writer) {
        writer.put_string_length(value.map(|text| text.len()));
        if let Some(text) = value {
            writer.put(text.as_bytes());
        }
    }
}

impl Value for Bytes {
    const BYTES_MIN: usize = 1;

    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        read_not_null(reader)
    }

    fn write(&self, writer: &mut Writer) {
        Self::write_nullable(Some(self), writer);
    }
}

impl Nullable for Bytes {
    fn read_nullable(reader: &mut Reader) -> Result<Option<Self>, DecodeError> {
        let Some(length) = reader.length()? else { return Ok(None) };
        reader.slice(length).map(Some)
    }

    fn write_nullable(value: Option<&Self>, writer: &mut Writer) {
        writer.put_length(value.map(Self::len));
        if let Some(bytes) = value {
            writer.put_bytes(bytes);
        }
    }
}

impl<T: Value> Value for Vec<T> {
    const BYTES_MIN: usize = 1;

    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        read_not_null(reader)
    }

    fn write(&self, writer: &mut Writer) {
        Self::write_nullable(Some(self), writer);
    }
}

impl<T: Value> Nullable for Vec<T> {
    fn read_nullable(reader: &mut Reader) -> Result<Option<Self>, DecodeError> {
        let Some(count) = reader.length()? else { return Ok(None) };
        reader.admit_elements(count, T::BYTES_MIN, size_of::<T>())?;
        let mut elements = Self::with_capacity(count);
        for _ in 0..count {
            elements.push(T::read(reader)?);
        }
        Ok(Some(elements))
    }

    fn write_nullable(value: Option<&Self>, writer: &mut Writer) {
        writer.put_length(value.map(Self::len));
        for element in value.into_iter().flatten() {
            element.write(writer);
        }
    }
}

impl<T: Fields> Value for T {
    const BYTES_MIN: usize = <T as Fields>::BYTES_MIN;

    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        T::read_fields(reader)
    }

    fn write(&self, writer: &mut Writer) {
        self.write_fields(writer);
    }
}

/// Encodes a structure that may be null by putting one byte in front: 1 if the structure follows, or -1 for null.
impl<T: Fields> Nullable for T {
    fn read_nullable(reader: &mut Reader) -> Result<Option<Self>, DecodeError> {
        if i8::read(reader)? < 0 { Ok(None) } else { T::read_fields(reader).map(Some) }
    }

    fn write_nullable(value: Option<&Self>, writer: &mut Writer) {
        match value {
            Some(value) => {
                1_i8.write(writer);
                value.write_fields(writer);
            }
            None => (-1_i8).write(writer),
        }
    }
}
