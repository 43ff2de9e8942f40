//! Decodes the fields of a Kafka message from a frame, and limits the memory that the decoded message may use.

use std::str::Utf8Error;

use bytes::Bytes;

use super::{Field, Value, Versions};

/// Memory in bytes that any decoded Kafka message may take, on top of an allowance that grows with its encoded size.
pub const FREE_BYTES: usize = 64 << 10;
/// Bytes of memory that a decoded message may use per byte of its encoded frame. Every message may use [`FREE_BYTES`]
/// on top of that.
const BYTES_PER_FRAME_BYTE: usize = 8;

/// Field name to show in a decoding error if a message's tagged fields have a malformed count, tag or length.
const TAGS: &Field = &Field { name: "tagged fields", versions: Versions::ALL, nullable: Versions::ALL };

/// Error for a frame that does not contain a valid message of its API and version.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{field}`: {reason}")]
pub struct DecodeError {
    /// Name of the field that could not be decoded, with its structure, as in `FetchPartition.fetch_offset`.
    pub field: &'static str,
    /// What is wrong with the field.
    pub reason: DecodeReason,
}

/// Maximum total number of array elements in a request. The limit is needed because an element of a few bytes can cause
/// hundreds of bytes in the response.
const REQUEST_ELEMENTS_MAX: usize = 250_000;

/// What is wrong with a field that cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeReason {
    /// The frame ends before the field does.
    #[error("the frame ends before the field does")]
    Truncated,
    /// The field's length is less than -1. The only valid negative length is -1, which means null.
    #[error("its length is {0}")]
    NegativeLength(i32),
    /// A varint does not fit into 32 bits.
    #[error("its length has more than 32 bits")]
    LongNumber,
    /// The field is null, but this version of the message requires a value.
    #[error("null, which this version does not allow")]
    Null,
    /// The string is longer than the protocol allows. Holds the string's length in bytes.
    #[error("a string of {0} bytes, but at most 32767 are allowed")]
    LongString(usize),
    /// The string is not valid UTF-8.
    #[error("not UTF-8: {0}")]
    NotText(Utf8Error),
    /// The array claims more elements than the rest of the frame can contain. Holds the claimed number.
    #[error("claims {0} elements, more than the frame can hold")]
    LongArray(usize),
    /// The decoded message would take too much memory in proportion to its encoded size.
    #[error("the message would take more than 8 times the memory of its frame")]
    TooLarge,
    /// The total number of elements in all arrays of the request exceeds the limit.
    #[error("the request has more than {REQUEST_ELEMENTS_MAX} topics, partitions or other items; send several")]
    TooManyElements,
    /// The value of the tagged field with this number does not end where its length says.
    #[error("field {0} does not end where its length says")]
    TagLength(u32),
    /// The message type does not support this API version.
    #[error("version {0} is not supported")]
    UnsupportedVersion(i16),
}

/// Reads the values of a message from a frame, one after the other.
#[derive(Debug)]
pub struct Reader {
    frame: Bytes,
    position: usize,
    version: i16,
    flexible: bool,
    /// Remaining memory that may be allocated for decoded arrays, in bytes.
    budget: usize,
    /// Number of array elements that the rest of the message may still contain, summed over all its arrays.
    elements_left: usize,
    /// Field that is being read. Errors contain its name.
    field: &'static Field,
}

impl Reader {
    /// Returns a reader of `frame`, which must not contain the frame's length. [`Reader::set_version`] sets the version
    /// and the encoding. Until then, the reader uses version 0 without the flexible encoding.
    pub fn new(frame: Bytes) -> Self {
        let budget = frame.len().saturating_mul(BYTES_PER_FRAME_BYTE).saturating_add(FREE_BYTES);
        Self { frame, position: 0, version: 0, flexible: false, budget, elements_left: usize::MAX, field: TAGS }
    }

    /// Returns a reader of a client's request, which also limits the total number of array elements.
    pub(crate) fn of_request(frame: Bytes) -> Self {
        Self { elements_left: REQUEST_ELEMENTS_MAX, ..Self::new(frame) }
    }

    /// Sets the Kafka API version for decoding the following values, and whether they use Kafka's flexible encoding.
    pub fn set_version(&mut self, version: i16, flexible: bool) {
        (self.version, self.flexible) = (version, flexible);
    }

    /// Reads the value of `field` into `slot`. Leaves `slot` unchanged if the message's version does not have the
    /// field.
    pub fn field<T: Value>(&mut self, slot: &mut T, field: &'static Field) -> Result<(), DecodeError> {
        if field.versions.contains(self.version) {
            self.field = field;
            *slot = T::read(self)?;
        }
        Ok(())
    }

    /// Reads the tagged fields at the end of a structure, and calls `known` with each tag. The callback must read the
    /// value if the structure has a field with this tag. If the callback reads nothing, the value is skipped.
    pub fn tags(
        &mut self,
        known: &mut dyn FnMut(&mut Self, u32) -> Result<(), DecodeError>,
    ) -> Result<(), DecodeError> {
        if !self.flexible {
            return Ok(());
        }
        self.field = TAGS;
        // Each tagged field takes at least two bytes, so the frame's length limits the loop, whatever the count is.
        for _ in 0..self.varint()? {
            let tag = self.varint()?;
            let length = self.varint()? as usize;
            if length > self.remaining() {
                return Err(self.error(DecodeReason::Truncated));
            }
            let (start, end) = (self.position, self.position + length);
            known(self, tag)?;
            self.field = TAGS;
            if self.position == start {
                self.position = end;
            } else if self.position != end {
                return Err(self.error(DecodeReason::TagLength(tag)));
            }
        }
        Ok(())
    }

    /// Returns a decoding error with `reason` and the name of the field that is being read.
    pub(super) fn error(&self, reason: DecodeReason) -> DecodeError {
        DecodeError { field: self.field.name, reason }
    }

    /// Returns whether the current field may be null in this version.
    pub(super) fn may_be_null(&self) -> bool {
        self.field.nullable.contains(self.version)
    }

    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        match self.frame[self.position..].first_chunk() {
            Some(bytes) => {
                self.position += N;
                Ok(*bytes)
            }
            None => Err(self.error(DecodeReason::Truncated)),
        }
    }

    pub(super) fn slice(&mut self, length: usize) -> Result<Bytes, DecodeError> {
        if length > self.remaining() {
            return Err(self.error(DecodeReason::Truncated));
        }
        let start = self.position;
        self.position += length;
        Ok(self.frame.slice(start..self.position))
    }

    /// Reads a string's length; `None` stands for null.
    pub(super) fn string_length(&mut self) -> Result<Option<usize>, DecodeError> {
        let length = if self.flexible {
            self.compact_length()?
        } else {
            let length = i16::read(self)?;
            self.old_length(length.into())?
        };
        match length {
            Some(length) if length > super::STRING_BYTES_MAX => Err(self.error(DecodeReason::LongString(length))),
            length => Ok(length),
        }
    }

    /// Reads the length prefix of an array or a byte string; `None` stands for null.
    pub(super) fn length(&mut self) -> Result<Option<usize>, DecodeError> {
        if self.flexible {
            self.compact_length()
        } else {
            let length = i32::read(self)?;
            self.old_length(length)
        }
    }

    /// Checks that an array of `count` elements fits into the rest of the frame, and charges it to the memory budget.
    /// `smallest` is an element's minimum encoded size, and `size` its size in memory.
    pub(super) fn admit_elements(&mut self, count: usize, smallest: usize, size: usize) -> Result<(), DecodeError> {
        if count > self.remaining() / smallest {
            return Err(self.error(DecodeReason::LongArray(count)));
        }
        match count.checked_mul(size).and_then(|bytes| self.budget.checked_sub(bytes)) {
            Some(_) if count > self.elements_left => Err(self.error(DecodeReason::TooManyElements)),
            Some(left) => {
                self.budget = left;
                self.elements_left -= count;
                Ok(())
            }
            None => Err(self.error(DecodeReason::TooLarge)),
        }
    }

    fn remaining(&self) -> usize {
        self.frame.len() - self.position
    }

    fn old_length(&self, length: i32) -> Result<Option<usize>, DecodeError> {
        match usize::try_from(length) {
            Ok(length) => Ok(Some(length)),
            Err(_) if length == -1 => Ok(None),
            Err(_) => Err(self.error(DecodeReason::NegativeLength(length))),
        }
    }

    /// Reads a length of the flexible encoding: the length plus one, or 0 for null.
    fn compact_length(&mut self) -> Result<Option<usize>, DecodeError> {
        Ok((self.varint()? as usize).checked_sub(1))
    }

    /// Reads an unsigned number with seven bits in each byte, the lowest bits first.
    fn varint(&mut self) -> Result<u32, DecodeError> {
        let mut number = 0;
        for shift in [0, 7, 14, 21, 28] {
            let [byte] = self.array()?;
            if shift == 28 && byte > 0x0f {
                break;
            }
            number |= u32::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Ok(number);
            }
        }
        Err(self.error(DecodeReason::LongNumber))
    }
}
