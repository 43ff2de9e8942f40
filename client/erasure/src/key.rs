//! A key as a person names it.

use std::fmt;

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use flowstone_basics::text::printable;
use serde::{Deserialize, Serialize};

use crate::json;

/// A key to erase. In JSON it is a string, or `{"base64": "..."}` for exact bytes.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(into = "Written", try_from = "Written")]
pub struct Key {
    /// The bytes whose erasure stands for all forms of the key. Every spelling of a JSON object has the same ones.
    pub(crate) bytes: Bytes,
    /// The key as it was named.
    pub(crate) given: Bytes,
    is_text: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(untagged, deny_unknown_fields, expecting = "a key is a string, or an object with only `base64`")]
enum Written {
    Text(String),
    Bytes { base64: String },
}

impl Key {
    /// Names every stored key that reads as `text`: the text itself, a binary number or UUID, equal JSON, and a key with
    /// a schema that decodes to it.
    pub fn text(text: &str) -> Self {
        let given = Bytes::copy_from_slice(text.as_bytes());
        let canonical = if text.starts_with(['{', '[']) { json::canonical(text) } else { None };
        let bytes = canonical.map_or_else(|| given.clone(), Bytes::from);
        Self { bytes, given, is_text: true }
    }

    /// Names only the key with exactly these bytes.
    pub fn bytes(bytes: impl AsRef<[u8]>) -> Self {
        let given = Bytes::copy_from_slice(bytes.as_ref());
        Self { bytes: given.clone(), given, is_text: false }
    }

    /// Like [`bytes`](Self::bytes), for bytes in base64.
    ///
    /// # Errors
    /// A message for the user.
    pub fn base64(encoded: &str) -> Result<Self, String> {
        BASE64.decode(encoded).map(Self::bytes).map_err(|error| format!("the key is not base64 ({error})"))
    }

    pub(crate) fn as_text(&self) -> Option<&str> {
        if self.is_text { std::str::from_utf8(&self.given).ok() } else { None }
    }

    pub(crate) fn sha256(&self) -> String {
        digest(&SHA256, &self.given).as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
    }
}

/// Writes the text without characters that a terminal would act on, or the bytes in base64.
impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.as_text().map_or_else(|| BASE64.encode(&self.bytes), printable))
    }
}

impl From<Key> for Written {
    fn from(key: Key) -> Self {
        match key.as_text() {
            Some(text) => Self::Text(text.to_owned()),
            None => Self::Bytes { base64: BASE64.encode(&key.bytes) },
        }
    }
}

impl TryFrom<Written> for Key {
    type Error = String;

    fn try_from(written: Written) -> Result<Self, String> {
        match written {
            Written::Text(text) => Ok(Self::text(&text)),
            Written::Bytes { base64 } => Self::base64(&base64),
        }
    }
}
