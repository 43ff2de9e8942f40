//! Writes the values of a message into a frame, without copying the large ones.

use bytes::{BufMut, Bytes, BytesMut};

use super::{Field, Value, Versions};
use crate::{ErrorCode, Frame};

/// Values of at least this many bytes are sent by reference in a vectored write. Smaller ones are cheaper to copy into
/// the frame's buffer.
const OWN_PART_BYTES_MIN: usize = 1 << 10;
/// Initial capacity of the buffer into which a Kafka frame is encoded, in bytes. It is enough for most responses.
const BUFFER_BYTES: usize = 256;
/// Size of a frame's length prefix, in bytes.
const LENGTH_BYTES: usize = 4;

/// Placeholder for the field name in errors that concern the whole frame.
const FRAME: &Field = &Field { name: "frame", versions: Versions::ALL, nullable: Versions::ALL };

/// Error for a message that cannot be expressed in the requested version.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{field}`: {reason}")]
pub struct EncodeError {
    /// Name of the field that could not be encoded, prefixed with the name of its struct:
    /// `FetchPartition.fetch_offset`.
    pub field: &'static str,
    /// Why the message field could not be encoded.
    pub reason: EncodeReason,
}

/// What is wrong with a field that cannot be encoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EncodeReason {
    /// The field is null, but this version of the message requires a value. Holds the version.
    #[error("null, which version {0} does not allow")]
    Null(i16),
    /// The value is longer than the protocol allows. Holds its length: in elements for an array, otherwise in bytes.
    #[error("a length of {0} is more than the protocol allows")]
    TooLong(usize),
    /// The message type does not exist in the requested API version.
    #[error("version {0} is not supported")]
    UnsupportedVersion(i16),
}

/// Encodes the fields of a Kafka message into a new frame. Small values are copied into the field `buffer`. Large
/// values, such as records, are not copied: they are kept in the field `parts`, each with the position in `buffer` at
/// which it belongs (`^` in the diagram).
///
/// ```text
/// buffer  | length | header | fields | fields | fields |
///                                    ^        ^
/// parts                              records  records
/// ```
#[derive(Debug)]
pub struct Writer {
    buffer: BytesMut,
    /// Large values that are kept outside `buffer`. Each value is paired with the position in `buffer` at which it
    /// belongs.
    parts: Vec<(usize, Bytes)>,
    /// Total size of the values in `parts`, in bytes.
    parts_bytes: usize,
    version: i16,
    flexible: bool,
    /// Field that is being written. Errors contain its name.
    field: &'static Field,
    /// First encoding error, if any. Writing continues regardless, and [`Writer::finish`] returns the error.
    error: Option<EncodeError>,
    /// First Kafka error code that was written into the message so far.
    first_code: ErrorCode,
}

impl Default for Writer {
    /// Returns a writer of an empty frame. [`Writer::set_version`] sets the version and the encoding. Until then, the
    /// writer uses version 0 without the flexible encoding.
    fn default() -> Self {
        let mut buffer = BytesMut::with_capacity(BUFFER_BYTES);
        buffer.put_bytes(0, LENGTH_BYTES);
        Self {
            buffer,
            parts: Vec::new(),
            parts_bytes: 0,
            version: 0,
            flexible: false,
            field: FRAME,
            error: None,
            first_code: ErrorCode::NONE,
        }
    }
}

impl Writer {
    /// Sets the version and the encoding of the values that follow.
    pub fn set_version(&mut self, version: i16, flexible: bool) {
        (self.version, self.flexible) = (version, flexible);
    }

    /// Writes `value` as the message field `field`. Does nothing if the API version being encoded does not have that
    /// field.
    pub fn field<T: Value>(&mut self, value: &T, field: &'static Field) {
        if field.versions.contains(self.version) {
            self.field = field;
            value.write(self);
        }
    }

    /// Begins the tagged fields at the end of a structure, by writing their count as 0. Returns the count's position in
    /// the buffer, which [`Writer::tag`] needs to increment the count.
    pub fn begin_tags(&mut self) -> usize {
        let count = self.buffer.len();
        if self.flexible {
            self.buffer.put_u8(0);
        }
        count
    }

    /// Writes a tagged field, unless `value` equals `default` or the message version lacks the field. `count` is the
    /// buffer position that `begin_tags` returned. Tags must be below 128, and be written in ascending order.
    pub fn tag<T: Value + PartialEq>(&mut self, count: usize, tag: u8, value: &T, default: &T, field: &'static Field) {
        if !self.flexible || !field.versions.contains(self.version) || value == default {
            return;
        }
        self.field = field;
        self.buffer[count] += 1;
        self.buffer.put_u8(tag);
        let (start, parts, parts_bytes) = (self.buffer.len(), self.parts.len(), self.parts_bytes);
        value.write(self);
        // The length precedes the value, but is known only after it. So it is written at the end, and then moved.
        let end = self.buffer.len();
        self.varint(end - start + self.parts_bytes - parts_bytes);
        let length_bytes = self.buffer.len() - end;
        self.buffer[start..].rotate_right(length_bytes);
        for (place, _) in &mut self.parts[parts..] {
            *place += length_bytes;
        }
    }

    /// Returns the finished frame.
    ///
    /// # Errors
    /// If a field could not be written, or the frame is too long for its length field.
    pub fn finish(mut self) -> Result<Frame, EncodeError> {
        let length = self.buffer.len() - LENGTH_BYTES + self.parts_bytes;
        match i32::try_from(length) {
            Ok(length) => self.buffer[..LENGTH_BYTES].copy_from_slice(&length.to_be_bytes()),
            Err(_) => {
                self.field = FRAME;
                self.fail(EncodeReason::TooLong(length));
            }
        }
        match self.error {
            Some(error) => Err(error),
            None => Ok(Frame::new(self.buffer.freeze(), self.parts, self.first_code)),
        }
    }

    pub(super) fn put(&mut self, bytes: &[u8]) {
        self.buffer.put_slice(bytes);
    }

    pub(super) fn put_code(&mut self, code: ErrorCode) {
        if self.first_code == ErrorCode::NONE {
            self.first_code = code;
        }
        self.buffer.put_i16(code.0);
    }

    pub(super) fn put_bytes(&mut self, bytes: &Bytes) {
        if bytes.len() < OWN_PART_BYTES_MIN {
            self.buffer.put_slice(bytes);
        } else {
            self.parts_bytes += bytes.len();
            self.parts.push((self.buffer.len(), bytes.clone()));
        }
    }

    /// Writes a string's length; `None` stands for null.
    pub(super) fn put_string_length(&mut self, length: Option<usize>) {
        match length {
            Some(length) if length > super::STRING_BYTES_MAX => self.fail(EncodeReason::TooLong(length)),
            _ if self.flexible => self.put_length(length),
            Some(length) => self.buffer.put_u16(length as u16),
            None => self.buffer.put_i16(-1),
        }
    }

    /// Writes the length of an array or of bytes; `None` stands for null.
    pub(super) fn put_length(&mut self, length: Option<usize>) {
        match length {
            Some(length) if length > i32::MAX as usize => self.fail(EncodeReason::TooLong(length)),
            _ if self.flexible => self.varint(length.map_or(0, |length| length + 1)),
            Some(length) => self.buffer.put_u32(length as u32),
            None => self.buffer.put_i32(-1),
        }
    }

    /// Stores an encoding error if the field being written must not be null in this version. Called when null is
    /// written.
    pub(super) fn check_null(&mut self) {
        if !self.field.nullable.contains(self.version) {
            self.fail(EncodeReason::Null(self.version));
        }
    }

    /// Writes an unsigned number with seven bits in each byte, the lowest bits first.
    fn varint(&mut self, mut number: usize) {
        while number >= 0x80 {
            self.buffer.put_u8(number as u8 | 0x80);
            number >>= 7;
        }
        self.buffer.put_u8(number as u8);
    }

    fn fail(&mut self, reason: EncodeReason) {
        self.error.get_or_insert(EncodeError { field: self.field.name, reason });
    }
}
