//! Why a schema or a record is refused.

use std::fmt;

/// Why a text is not a schema.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SchemaError {
    message: String,
    is_too_large: bool,
}

impl SchemaError {
    pub(crate) fn new(message: impl Into<String>) -> Self {
        Self { message: message.into(), is_too_large: false }
    }

    /// Returns an error whose message begins with the line and column of the byte `offset` in `text`.
    pub(crate) fn at(text: &str, offset: usize, message: impl fmt::Display) -> Self {
        let before = &text[..text.floor_char_boundary(offset)];
        let line = before.matches('\n').count() + 1;
        let column = before.rsplit('\n').next().unwrap_or_default().chars().count() + 1;
        Self::new(format!("line {line}, column {column}: {message}"))
    }

    pub(crate) fn too_large(message: impl Into<String>) -> Self {
        Self { message: message.into(), is_too_large: true }
    }

    /// Marks the error as one in the referenced schema `name`.
    pub(crate) fn in_reference(self, name: &str) -> Self {
        Self { message: format!("in the reference `{name}`: {}", self.message), ..self }
    }

    /// Returns whether the schema has too many bytes, alone or with its references.
    pub fn is_too_large(&self) -> bool {
        self.is_too_large
    }
}

impl fmt::Display for SchemaError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for SchemaError {}

/// Why a record, or its JSON, does not fit a schema. The message names the field where there is one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordError(String);

impl RecordError {
    pub(crate) fn new(message: impl Into<String>) -> Self {
        Self(message.into())
    }

    /// Puts the field `name` before the path with which the message begins.
    pub(crate) fn in_field(self, name: &str) -> Self {
        match self.0.strip_prefix('`') {
            Some(rest) => Self(format!("`{name}.{rest}")),
            None => Self(format!("`{name}`: {self}")),
        }
    }
}

impl fmt::Display for RecordError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for RecordError {}
